//! How long the keepers of a workload may let it run, and how the node shortens that.
//!
//! The node's `until` of a keeper rises before an extension is sent, and falls only by the keeper's answer. It may
//! then lack a renewal, which the voters' promises cover in any case.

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
    /// Revokes the distant deadlines that the workload's keepers have got before `now`.
    pub(in crate::workload) fn shorten_deadlines(&self, workload: &Name, now: MonotonicTime) {
        for replica in lock(&self.running).both_mut(workload) {
            shorten(&*replica.handle, &mut replica.until, now);
        }
        for kept in lock(&self.one_offs).following(workload) {
            shorten(&*kept.keeper, &mut kept.until, now);
        }
    }

    /// Until when a replica or a one-off of the workload may run here.
    pub(in crate::workload) fn latest_deadline(&self, workload: &Name) -> MonotonicTime {
        // The replicas come first, because no one-off with a distant deadline is listed once theirs are near.
        let of_replicas = lock(&self.running).both(workload).map(|replica| replica.until).max();
        let of_one_offs = lock(&self.one_offs).latest_deadline(workload);
        of_replicas.max(of_one_offs).unwrap_or(MonotonicTime::ZERO)
    }
}

/// Takes note of a keeper's answer, or asks for one. A keeper that gives none is asked until its deadline is near.
fn shorten(keeper: &dyn ReplicaHandle, until: &mut MonotonicTime, now: MonotonicTime) {
    if is_distant(*until, now)
        && let Some(answer) = keeper.shortened()
    {
        *until = answer.applied_to(*until);
    }
    if is_distant(*until, now) {
        keeper.order(Order::Shorten { below: now.saturating_add(OUTLIVES_NODE) });
    }
}
