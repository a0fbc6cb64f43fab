//! Rate-limits the logging of rejected connections. The first of each kind is logged immediately, and later ones are
//! summarized in one line with a count.

use std::{fmt::Display, sync::Arc};

use postroad_cluster::{limits::REFUSAL_LOG_INTERVAL, refusal::Code};

use crate::{
    ports::sleep,
    relays::{RelaysContext, flow_stats::FlowSide},
};

/// Counts and logs a rejected connection. `about` names the link or node concerned.
pub(super) fn refused(context: &Arc<RelaysContext>, side: FlowSide, code: Code, about: &dyn Display, reason: &str) {
    if !context.flows.refusals.count(side, code) {
        return;
    }
    tracing::warn!(%about, %code, reason, "the connection was reset");
    let clock = context.node.clock.clone();
    let context = Arc::downgrade(context);
    tokio::spawn(async move {
        sleep(&*clock, REFUSAL_LOG_INTERVAL).await;
        let more = context.upgrade().map_or(0, |context| context.flows.refusals.end_burst(side, code));
        if more > 0 {
            let seconds = REFUSAL_LOG_INTERVAL.as_secs();
            tracing::warn!(%code, more, seconds, "more connections were reset for the same reason");
        }
    });
}
