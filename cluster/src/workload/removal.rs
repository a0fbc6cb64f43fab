//! What happens to workloads when nodes are lost for good: a removal by force, a host that is off or was reinstalled,
//! and a restore.

use std::collections::BTreeSet;

use super::{
    lease::{LeasePolicy, VoterId, Wanted},
    record::{WorkloadRecord, WorkloadRecords},
    rules::data,
};
use crate::{
    capability::Entry,
    id::{Name, NodeId, Version},
};

/// Takes a node out of every workload, and returns what that changes, for people.
///
/// A voter stays in its leases, where it no longer answers, until the leader has replaced it: changing voters at once
/// could give two majorities. The leader also replaces the replicas.
pub(crate) fn take_off(records: &mut WorkloadRecords, entry: Entry, node: NodeId) -> Vec<String> {
    let mut changes = Vec::new();
    records.drained.remove(&node);
    for (name, record) in &mut records.workloads {
        let before = (record.spec.clone(), record.lease.clone());
        if record.spec.consumers.remove(&node).is_some() {
            changes.push(format!("workload {name} has one listener less"));
        }
        if record.spec.on.contains(&node) {
            changes.push(format!("workload {name} {}", disallow(record, node)));
        }
        changes.extend(data::take_off(record, entry, name, node));
        record.standbys.retain(|standby| *standby != node);
        record.moves_to.take_if(|to| *to == node);
        record.lease.candidates.retain(|candidate| *candidate != node);
        if record.lease.wanted == Wanted::OnlyOn(node) {
            record.lease.wanted = Wanted::Running;
        }
        let votes = record.lease.voters.contains(&VoterId::of(node));
        if votes {
            changes.push(format!("workload {name} lacks a voter until a spare relay takes over"));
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

/// Takes a node off a workload's list, and says what is left.
fn disallow(record: &mut WorkloadRecord, node: NodeId) -> String {
    record.spec.on.retain(|listed| *listed != node);
    let left = record.spec.on.len() as u32;
    let policy = &mut record.spec.policy;
    if left < 2 {
        policy.failback_delay_seconds = None;
    }
    if left == 0 {
        // An empty list allows every node, which the operator has not asked for.
        record.lease.wanted = Wanted::Stopped;
        record.history.is_restart_queued = false;
        record.moves_to = None;
        return "has no node left and is stopped; name its nodes with --on before you start it".to_owned();
    }
    if policy.replicas <= left {
        return "has one node less to run on".to_owned();
    }
    policy.replicas = left;
    policy.max_unavailable = policy.max_unavailable.min(left);
    // Its replicas have run side by side, so the last one needs no lease.
    (policy.available_mode, policy.max_surge) = if left == 1 { (true, 0) } else { (false, policy.max_surge.min(left)) };
    format!("has one node less to run on, and its replicas are reduced to {left}")
}

/// The hosts that an operator has declared off.
pub(crate) struct SwitchedOff {
    /// The numbers that they had, which are revoked.
    pub(crate) numbers: BTreeSet<NodeId>,
    /// The nodes that have their places now, and none of their data.
    pub(crate) successors: BTreeSet<NodeId>,
    /// Whether another node was removed by force a moment ago. It may still run on the promises of these hosts.
    pub(crate) follows_removal: bool,
}

/// Forgets the replicas of hosts that are off, without any proof of their end.
pub(crate) fn forget_switched_off(records: &mut WorkloadRecords, entry: Entry, hosts: &SwitchedOff) {
    let mut voters = BTreeSet::new();
    for record in records.workloads.values_mut() {
        let before = record.clone();
        record.placements.retain(|node, _| !hosts.numbers.contains(node));
        record.spares.nodes.retain(|spare| !hosts.numbers.contains(&spare.node));
        record.standbys.retain(|node| !hosts.numbers.contains(node));
        record.lease.candidates.retain(|node| !hosts.numbers.contains(node));
        record.unleased.take_if(|node| hosts.numbers.contains(node));
        if matches!(record.lease.wanted, Wanted::OnlyOn(only) if hosts.numbers.contains(&only)) {
            record.lease.wanted = Wanted::Running;
        }
        data::switched_off::note_lost_disks(record, entry, &hosts.successors);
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

/// Takes a removed link from the containers that reach it by name, so that the name is free again.
pub(crate) fn forget_link(records: &mut WorkloadRecords, entry: Entry, link: &Name) {
    for record in records.workloads.values_mut() {
        if record.spec.links.remove(link).is_some() {
            record.spec.aliases.remove(link);
            record.changed = entry.version;
            record.lease.revision = entry.version.0;
        }
    }
}

/// Puts a node in the place of another in every specification, and returns whether any named it.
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

/// Makes the next replicas of workloads without a lease start above every epoch from before this entry.
pub(crate) fn raise_placement_epochs(records: &mut WorkloadRecords, entry: Entry) {
    for record in records.workloads.values_mut().filter(|record| !record.has_lease()) {
        record.lease.revision = entry.version.0;
    }
}

/// Puts the owner of every workload's data in doubt, until the hosts have reported who owns it.
pub(crate) fn doubt_owners(records: &mut WorkloadRecords, entry: Entry) {
    data::doubt(records, entry);
}

/// Makes new epochs exceed those that a node may have forgotten with its disk.
pub(crate) fn raise_epochs_of(records: &mut WorkloadRecords, entry: Entry, node: NodeId) {
    for record in records.workloads.values_mut() {
        if record.lease.voters.contains(&VoterId::of(node)) || record.targets().any(|target| target == node) {
            record.lease.revision = entry.version.0;
            record.lease.voters_version = entry.version.0.try_into().unwrap_or(u32::MAX);
        }
    }
}

/// Adopts a lease that is newer than the restored backup, and returns whether that changed anything. `is_held` says
/// that [`hold_lease`] has stopped the workload.
pub(crate) fn adopt_lease(record: &mut WorkloadRecord, entry: Entry, newer: &LeasePolicy, is_held: bool) -> bool {
    let lease = &mut record.lease;
    if newer.revision > lease.revision {
        // The lease keeps its revision, so the nodes that have it see no change, and the replica keeps running.
        lease.clone_from(newer);
    } else if newer.voters_version > lease.voters_version {
        // The restored cluster has changed the lease already, but not its voters.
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

/// Stops a restored workload if one of its voters did not know it at the later version `at`, and returns whether it
/// did. In that case the workload was removed after the backup, or has got other voters.
///
/// The revision stays, so that the newer lease replaces this one when a node shows it.
pub(crate) fn hold_lease(record: &mut WorkloadRecord, voter: NodeId, at: Version) -> bool {
    let is_outdated =
        record.lease.voters.contains(&VoterId::of(voter)) && u64::from(record.lease.voters_version) < at.0;
    if !is_outdated || !record.is_wanted() {
        return false;
    }
    record.lease.wanted = Wanted::Stopped;
    true
}
