//! Chooses the one operation that would help a workload, so that its button can stand out.

use maud::{Markup, html};
use postroad_api::status::workload::{WorkloadState, WorkloadStatus};
use postroad_cluster::workload::rollout::RolloutState;
use postroad_core::{collect::StableSort, time::WallTime};

use super::buttons::has_no_owner;
use crate::{
    console::{
        grid::backups::is_data_busy,
        html::operation::primary_button,
        operate::catalog::{self, Operation},
    },
    model::usage::Point,
};

/// A revision counts as slower if it multiplies the latency by this factor. Latencies are histogram bounds, and noise
/// can move them by one bound.
const SLOWDOWN_FACTOR: u64 = 4;

/// A lower latency than this is not worth a rollback.
const SLOW_MS: u64 = 250;

/// How many points are compared on each side of a deploy. Their median ignores a single spike.
const POINTS_COMPARED: usize = 5;

/// The operation that resolves the workload's problem, with its label. `None` if the workload needs nothing, if the
/// cluster is already working on it, or if no operation is known to help.
pub(super) fn choose(status: &WorkloadStatus) -> Option<(&'static str, Operation)> {
    if is_data_busy(status) || status.original.as_ref().is_some_and(|original| original.state.is_ending()) {
        return None;
    }
    if status.awaits_restore {
        return Some(("Restore", catalog::RESTORE));
    }
    if !status.is_wanted() {
        return None;
    }
    // Promotion loses the latest writes, so it is not recommended while a replica may still be serving.
    if let Some(data) = &status.data
        && has_no_owner(data)
    {
        let should_promote = data.promotable().is_some() && status.serving().next().is_none();
        return should_promote.then_some(("Promote", catalog::PROMOTE));
    }
    let has_crashed = status.state == WorkloadState::Down && status.last_failure().is_some();
    if has_crashed || status.failed_command().is_some() {
        return Some(("Retry", catalog::RETRY));
    }
    let is_rolled_back = status.failed_rollout().is_some_and(|rollout| rollout.state == RolloutState::RolledBack);
    is_rolled_back.then_some(("Accept the rollback", catalog::ACCEPT_ROLLBACK))
}

/// The button for an alert about the workload. It is empty if no operation is known to help.
pub(in crate::console::html) fn button(status: &WorkloadStatus) -> Markup {
    html! {
        @if let Some((label, operation)) = choose(status) { (primary_button(label, &operation, status.name.as_str())) }
    }
}

/// A rise in latency that followed the latest deploy. Health checks do not detect it, so it raises no alert.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Slowdown {
    pub(super) revision: u32,
    pub(super) deployed: WallTime,
    pub(super) before_ms: u64,
    pub(super) after_ms: u64,
}

/// Compares the current latency with the latency just before the latest deploy.
pub(super) fn slowdown(status: &WorkloadStatus, points: &[Point]) -> Option<Slowdown> {
    let rollout = status.rollout.as_ref().filter(|rollout| rollout.rollback_began.is_none())?;
    let (before, after) = points.split_at(points.partition_point(|point| point.at <= rollout.began));
    // The last of these points includes the deploy, so it may have requests to both revisions.
    let before_ms = recent_latency(before.split_last()?.1)?;
    let after_ms = recent_latency(after)?;
    let slowdown = Slowdown { revision: rollout.revision, deployed: rollout.began, before_ms, after_ms };
    (after_ms >= SLOW_MS.max(before_ms.saturating_mul(SLOWDOWN_FACTOR))).then_some(slowdown)
}

/// The median latency of the last points that have requests.
fn recent_latency(points: &[Point]) -> Option<u64> {
    let mut latencies: Vec<u64> =
        points.iter().rev().filter_map(|point| point.latency_ms).take(POINTS_COMPARED).collect();
    latencies.stable_sort();
    latencies.get(latencies.len().checked_sub(1)? / 2).copied()
}
