//! Builds the flow statistics for `status`: open and ended flows, rejections by reason, and stalls.

pub use postroad_api::status::relays::{Flows, Stall};
use postroad_cluster::{histogram::Histogram, limits::STALL_BOUNDS_MS, relays::stall::StallCause};

use super::lanes::lanes;
use crate::{component::StatusInput, relays::RelaysContext};

fn stall((cause, histogram): (StallCause, &Histogram)) -> Stall {
    Stall {
        cause: cause.to_string(),
        count: histogram.count(),
        sum_us: histogram.sum().as_micros() as u64,
        within_ms: histogram.within_ms(&STALL_BOUNDS_MS),
    }
}

pub(super) fn flows(context: &RelaysContext, input: &StatusInput<'_>) -> Flows {
    let flows = &context.flows;
    let reported = input.reports.values().map(|report| report.flows).sum::<u64>();
    Flows {
        open: flows.len() as u64,
        ended: flows.ended(),
        refused: flows.refusals.total(),
        refused_by_reason: flows.refusals.by_reason(),
        stalls: context.flows.stalls.get().causes().map(stall).collect(),
        buffered_bytes: context.circuits.budget.used_bytes(),
        lanes: lanes(context, input),
        fleet: (!input.reports.is_empty()).then_some(reported.div_ceil(2)),
    }
}
