//! Tracks the deadlines of a workload's keepers, and shortens them.
//!
//! The node raises its `until` for a keeper before it sends an extension, and lowers it only when the keeper responds.
//! The lowered value may miss a renewal, but the voters' promises cover that renewal anyway.

use postroad_cluster::{
    id::Name,
    workload::{
        lease::keeper::{Order, is_distant},
        limits::OUTLIVES_NODE,
    },
};
use postroad_core::time::MonotonicTime;
use postroad_runtime::locks::lock;

use super::Replicas;
use crate::ports::replica::ReplicaHandle;

impl Replicas {
    /// Revokes the distant deadlines that the workload's keepers received before `now`.
    pub(in crate::workload) fn shorten_deadlines(&self, workload: &Name, now: MonotonicTime) {
        for replica in lock(&self.running).both_mut(workload) {
            shorten(&*replica.handle, &mut replica.until, now);
        }
        for kept in lock(&self.one_offs).following(workload) {
            shorten(&*kept.keeper, &mut kept.until, now);
        }
    }

    /// The latest time until which a replica or one-off of the workload may run here.
    pub(in crate::workload) fn latest_deadline(&self, workload: &Name) -> MonotonicTime {
        // The replicas are read first, because no one-off with a distant deadline is added once their deadlines are
        // near.
        let of_replicas = lock(&self.running).both(workload).map(|replica| replica.until).max();
        let of_one_offs = lock(&self.one_offs).latest_deadline(workload);
        of_replicas.max(of_one_offs).unwrap_or(MonotonicTime::ZERO)
    }
}

/// Applies a keeper's response, or requests one. An unresponsive keeper is asked repeatedly until its deadline is near.
fn shorten(keeper: &dyn ReplicaHandle, until: &mut MonotonicTime, now: MonotonicTime) {
    if is_distant(*until, now)
        && let Some(response) = keeper.shortened()
    {
        *until = response.applied_to(*until);
    }
    if is_distant(*until, now) {
        keeper.order(Order::Shorten { below: now.saturating_add(OUTLIVES_NODE) });
    }
}
