//! Tracks the deadlines of a workload's keepers, and shortens them.
//!
//! The node tracks an upper bound (`until`) on each keeper's deadline. It raises the bound before it sends an
//! extension, and lowers it only when the keeper responds. The lowered bound may miss a lease renewal, which is safe
//! because the voters have promised that time to this node anyway.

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
    /// Asks the workload's keepers to shorten any deadline that is far in the future, and that they received before
    /// `now`.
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
        // Read the replicas first. Once their deadlines are short, a one-off with a distant deadline can no longer be
        // added, so the second read cannot miss one.
        let replica_deadline = lock(&self.running).both(workload).map(|replica| replica.until).max();
        let one_off_deadline = lock(&self.one_offs).latest_deadline(workload);
        replica_deadline.max(one_off_deadline).unwrap_or(MonotonicTime::ZERO)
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
