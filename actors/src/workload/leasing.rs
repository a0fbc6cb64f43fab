//! Puts a strict replica under a lease while it keeps running, if it was started without one.
//!
//! Without a lease, the keepers of the replica and its one-offs have deadlines far in the future. The node stops
//! extending those deadlines, and asks the keepers to shorten them. It confirms the lease once the voters' promises
//! extend beyond every deadline that a keeper may still have. An unresponsive keeper therefore only delays the
//! confirmation.

use std::collections::BTreeMap;

use postroad_cluster::{
    id::Name,
    workload::{
        lease::{
            Terms, Wanted,
            keeper::{Deadline, Order},
        },
        view::{WorkloadItem, WorkloadView},
    },
};
use postroad_core::{collect::Collect, time::MonotonicTime};

use super::{Workloads, placement};
use crate::addresses;

impl Workloads {
    /// Passes the replica of a placement that has ended to the workload's claimant. Returns false if the node may not
    /// run the workload, or has no claimant for it.
    pub(super) fn pass_to_lease(&self, view: &WorkloadView, workload: &Name) -> bool {
        let may_run = view.workloads.get(workload).is_some_and(|item| item.replica.is_some());
        if !may_run || addresses::claimant(&self.node.registry, workload).is_none() {
            return false;
        }
        // Use the lease's short grace period. With a longer one, the keeper would start stopping the replica before the
        // voters' promises extend past this deadline.
        let Terms { grace, kill, .. } = Terms::FAST;
        let last = Deadline { grace, kill, ..placement::deadline(self.node.now()) };
        self.replicas.order(workload, Order::Extend(last));
        true
    }

    /// Shortens the distant deadlines of a workload. This runs after each lease renewal, so no deadline is shortened
    /// before a quorum supports the replica.
    pub(super) fn shorten_deadlines(&self, workload: &Name) {
        // Read the time before the snapshot. If a later snapshot ends the lease, the new deadlines are then based on a
        // later time, and this request does not revoke them.
        let now = self.node.now();
        let Some(accepted) = self.node.snapshot() else { return };
        let view = &accepted.content.workloads;
        let only_here = Wanted::OnlyOn(self.node.me);
        let may_be_unconfirmed = view.workloads.get(workload).is_some_and(|item| item.lease.wanted == only_here);
        if may_be_unconfirmed && !view.placements.contains_key(workload) {
            self.replicas.shorten_deadlines(workload, now);
        }
    }

    /// The revision of each lease that this node confirms, which the leader may be waiting for. A lease is confirmed
    /// once every local replica and one-off is certain to stop before it expires, even if the node restarts.
    pub(super) fn confirmed_leases(&self) -> BTreeMap<Name, u64> {
        let Some(accepted) = self.node.snapshot() else { return BTreeMap::new() };
        let registry = &self.node.registry;
        let is_confirmed = |workload: &Name, WorkloadItem { lease, .. }: &WorkloadItem| {
            let claimant = || addresses::claimant(registry, workload)?.published();
            let promised = || claimant().map_or(MonotonicTime::ZERO, |(claimant, _)| claimant.until);
            [Wanted::OnlyOn(self.node.me), Wanted::Stopped].contains(&lease.wanted)
                && self.node.stored_version().0 >= lease.revision
                && addresses::placement(registry, workload).is_none()
                && self.replicas.latest_deadline(workload) <= promised()
        };
        let leases = accepted.content.workloads.workloads.iter().filter(|(name, item)| is_confirmed(name, item));
        leases.map(|(name, item)| (name.clone(), item.lease.revision)).collect_map()
    }
}
