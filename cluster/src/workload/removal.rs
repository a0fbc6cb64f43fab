//! Updates workloads when nodes are permanently lost: after a forced removal, after a host is marked as lost (`--off`)
//! or reinstalled, or after a cluster restore.

use std::collections::BTreeSet;

use super::{
    lease::{LeasePolicy, VoterId, Wanted},
    record::{WorkloadRecord, WorkloadRecords},
    rules::data,
};
use crate::{
    capability::{Entry, Impact, SideEffect},
    id::{Name, NodeId, Version},
};

/// Removes a node from every workload, and returns the side effects.
///
/// A voter stays in its leases, as an unresponsive voter, until the leader replaces it. Changing the voters immediately
/// could create two majorities. The leader also replaces the replicas.
pub(crate) fn remove_node(records: &mut WorkloadRecords, entry: Entry, node: NodeId) -> Vec<SideEffect> {
    let mut changes = Vec::new();
    records.drained.remove(&node);
    for (name, record) in &mut records.workloads {
        let before = (record.spec.clone(), record.lease.clone());
        if record.spec.consumers.remove(&node).is_some() {
            changes.push(SideEffect::minor(format!("workload {name} has one listener less")));
        }
        if record.spec.on.contains(&node) {
            changes.push(disallow(record, name, node));
        }
        let lost_data = data::remove_node(record, entry, name, node);
        changes.extend(lost_data.map(|text| SideEffect::new(Impact::DataLost, text)));
        record.standbys.retain(|standby| *standby != node);
        record.drained_hosts.retain(|host| *host != node);
        record.moves_to.take_if(|to| *to == node);
        record.lease.candidates.retain(|candidate| *candidate != node);
        if record.lease.wanted == Wanted::OnlyOn(node) {
            record.lease.wanted = Wanted::Running;
        }
        let votes = record.lease.voters.contains(&VoterId::of(node));
        if votes {
            changes.push(SideEffect::minor(format!("workload {name} lacks a voter until a spare relay takes over")));
        }
        if record.spec != before.0 {
            record.changed = entry.version;
        }
        if votes || (&record.spec, &record.lease) != (&before.0, &before.1) {
            record.lease.revision = entry.version.0;
        }
    }
    data::settle(records, entry);
    changes
}

/// Removes a node from a workload's node list, and describes the result.
fn disallow(record: &mut WorkloadRecord, name: &Name, node: NodeId) -> SideEffect {
    record.spec.on.retain(|listed| *listed != node);
    let left = record.spec.on.len() as u32;
    let policy = &mut record.spec.policy;
    if left < 2 {
        policy.failback_delay_seconds = None;
    }
    if left == 0 {
        // Stop the workload, because an empty list would let it run on any node, which the operator did not ask for.
        record.lease.wanted = Wanted::Stopped;
        record.history.is_restart_queued = false;
        record.moves_to = None;
        let text =
            format!("workload {name} has no node left and is stopped; name its nodes with --on before you start it");
        return SideEffect::new(Impact::Stopped, text);
    }
    if policy.replicas <= left {
        return SideEffect::minor(format!("workload {name} has one node less to run on"));
    }
    policy.replicas = left;
    policy.max_unavailable = policy.max_unavailable.min(left);
    // If only one replica is left, use available mode. The replicas were already allowed to run concurrently, so the
    // last replica does not need a lease.
    (policy.available_mode, policy.max_surge) = if left == 1 { (true, 0) } else { (false, policy.max_surge.min(left)) };
    SideEffect::minor(format!("workload {name} has one node less to run on, and its replicas are reduced to {left}"))
}

/// The hosts that an operator has marked as lost (`--off`).
pub(crate) struct SwitchedOff {
    /// The hosts' former node IDs, which are revoked.
    pub(crate) numbers: BTreeSet<NodeId>,
    /// The nodes that have replaced the lost hosts. Their disks have none of the lost hosts' data.
    pub(crate) successors: BTreeSet<NodeId>,
    /// Whether another node was just removed by force. That node may still be running a replica on lease promises that
    /// these hosts gave it.
    pub(crate) follows_removal: bool,
}

/// Removes the replicas on hosts that were marked as lost, without requiring proof that they have stopped.
pub(crate) fn forget_switched_off(records: &mut WorkloadRecords, entry: Entry, hosts: &SwitchedOff) {
    let mut voters = BTreeSet::new();
    for record in records.workloads.values_mut() {
        let before = record.clone();
        record.placements.retain(|node, _| !hosts.numbers.contains(node));
        record.spares.nodes.retain(|spare| !hosts.numbers.contains(&spare.node));
        record.standbys.retain(|node| !hosts.numbers.contains(node));
        record.drained_hosts.retain(|node| !hosts.numbers.contains(node));
        record.lease.candidates.retain(|node| !hosts.numbers.contains(node));
        record.unleased.take_if(|node| hosts.numbers.contains(node));
        if matches!(record.lease.wanted, Wanted::OnlyOn(only) if hosts.numbers.contains(&only)) {
            record.lease.wanted = Wanted::Running;
        }
        data::switched_off::record_lost_disks(record, entry, &hosts.successors);
        if *record != before {
            record.lease.revision = entry.version.0;
        }
        voters.extend(record.lease.voters.iter().map(|voter| voter.relay()));
    }
    if !hosts.follows_removal {
        records.switched_off.extend(&hosts.numbers);
    }
    records.switched_off.retain(|node| voters.contains(node));
    data::settle(records, entry);
}

/// Removes a deleted link from the containers that use it by name, so that the name becomes available again.
pub(crate) fn forget_link(records: &mut WorkloadRecords, entry: Entry, link: &Name) {
    for record in records.workloads.values_mut() {
        if record.spec.links.remove(link).is_some() {
            record.spec.aliases.remove(link);
            record.changed = entry.version;
            record.lease.revision = entry.version.0;
        }
    }
}

/// Replaces one node with another in every spec, and returns whether any spec referred to it.
pub(crate) fn replace_node(records: &mut WorkloadRecords, old: NodeId, new: NodeId) -> bool {
    let mut is_named = false;
    records.drained.remove(&old);
    for record in records.workloads.values_mut() {
        is_named |= data::replace_node(record, old, new);
        let spec = &mut record.spec;
        for listed in spec.on.iter_mut().filter(|listed| **listed == old) {
            *listed = new;
            is_named = true;
        }
        if let Some(listen) = spec.consumers.remove(&old) {
            spec.consumers.insert(new, listen);
            is_named = true;
        }
    }
    is_named
}

/// Ensures that new replicas of workloads without a lease get a higher epoch than any issued before this entry.
pub(crate) fn raise_placement_epochs(records: &mut WorkloadRecords, entry: Entry) {
    for record in records.workloads.values_mut().filter(|record| !record.has_lease()) {
        record.lease.revision = entry.version.0;
    }
}

/// Marks the owner of every workload's data as uncertain, until the hosts have reported who owns it.
pub(crate) fn doubt_owners(records: &mut WorkloadRecords, entry: Entry) {
    data::mark_owners_uncertain(records, entry);
}

/// Ensures that new epochs exceed any epoch that a node may have lost along with its disk.
pub(crate) fn raise_epochs_of(records: &mut WorkloadRecords, entry: Entry, node: NodeId) {
    for record in records.workloads.values_mut() {
        if record.lease.voters.contains(&VoterId::of(node)) || record.targets().any(|target| target == node) {
            record.lease.revision = entry.version.0;
            record.lease.voters_version = entry.version.0.try_into().unwrap_or(u32::MAX);
        }
    }
}

/// After a cluster restore, adopts a lease that is newer than the backup's lease, and returns whether that changed
/// anything. `is_held` means that [`hold_lease`] has stopped the workload.
pub(crate) fn adopt_lease(record: &mut WorkloadRecord, entry: Entry, newer: &LeasePolicy, is_held: bool) -> bool {
    let lease = &mut record.lease;
    if newer.revision > lease.revision {
        // The lease keeps its revision, so the nodes that have it see no change, and the replica keeps running.
        lease.clone_from(newer);
    } else if newer.voters_version > lease.voters_version {
        // The restored cluster has already changed the lease, but the reported lease has a newer voter set, so adopt
        // only its voters.
        lease.revision = entry.version.0;
        lease.voters_version = newer.voters_version;
        lease.voters.clone_from(&newer.voters);
        if is_held && newer.wanted != Wanted::Stopped {
            lease.wanted = Wanted::Running;
        }
    } else {
        return false;
    }
    record.former_voters.clone_from(&newer.voters);
    if record.is_wanted() {
        record.stopped = None;
    }
    true
}

/// After a cluster restore, stops a workload whose lease is outdated, and returns whether it was stopped. `voter` had
/// no record of the workload at the later version `at`. If the backup lists it as a voter, the workload was therefore
/// removed after the backup, or its voters changed.
///
/// The revision is left unchanged, so that the newer lease replaces this lease when a node reports it.
pub(crate) fn hold_lease(record: &mut WorkloadRecord, voter: NodeId, at: Version) -> bool {
    let is_outdated =
        record.lease.voters.contains(&VoterId::of(voter)) && u64::from(record.lease.voters_version) < at.0;
    if !is_outdated || !record.is_wanted() {
        return false;
    }
    record.lease.wanted = Wanted::Stopped;
    true
}
