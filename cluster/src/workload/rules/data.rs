//! Rules for data ownership: how it starts, and how it constrains the lease and the placements.
//!
//! `spec` validates workloads with data, `order` applies operators' orders, and `steps` applies the leader's steps.

use std::collections::BTreeSet;

use super::{backup, refusals::name_of, restore};
use crate::{
    capability::{ClusterInfo, Entry, holds},
    id::{Name, NodeId, Version},
    refusal::{Refusal, code},
    workload::{
        data::{ChangeCause, ChangeOutcome, ChangeStep, OwnerChange, Ownership},
        lease::Wanted,
        record::{WorkloadRecord, WorkloadRecords, WorkloadSpec},
    },
};

pub(crate) mod order;
pub(super) mod spec;
pub(super) mod steps;
pub(super) mod successor;
pub(crate) mod switched_off;

/// The initial owner, if this is the workload's first spec with data and several nodes.
pub(super) fn first_owner(known: Option<&WorkloadRecord>, spec: &WorkloadSpec) -> Option<NodeId> {
    let has_data = spec.has_data() || known.is_some_and(WorkloadRecord::has_data);
    if spec.on.len() < 2 || !has_data || known.is_some_and(|known| known.ownership.is_some()) {
        return None;
    }
    let before = known.into_iter().flat_map(|known| &known.spec.on);
    before.chain(&spec.on).copied().find(|node| spec.on.contains(node))
}

pub(super) fn begin(known: &mut WorkloadRecord, entry: Entry, owner: NodeId, cluster: &dyn ClusterInfo) {
    let mut ownership = Ownership::new(owner, entry.version);
    if cluster.is_restored_since(known.added) {
        // The cluster was restored from a backup, and the data may have had other owners after that backup was taken.
        // Their terms cannot be lower than the entry that added the workload, so start from that term and let the
        // hosts' reports determine the owner.
        ownership.term = known.added.0;
        ownership.since = known.added.0;
        ownership.is_doubted = true;
    }
    known.ownership = Some(Box::new(ownership));
    if known.has_lease() {
        restrict_to_owner(known, entry);
    } else if known.placements.len() == 1 && known.placements.get(&owner).is_some_and(|placement| !placement.is_leaving)
    {
        // Record that the replica already runs on the owner, so that it gets its lease without a restart. This also
        // covers an adopted container, and a replica in available mode.
        known.unleased = Some(owner);
    }
}

/// Restores the data invariants of all workloads after any rule has changed a node list, a lease or a drain.
pub(crate) fn settle(records: &mut WorkloadRecords, entry: Entry) {
    let WorkloadRecords { workloads, drained, .. } = records;
    for known in workloads.values_mut() {
        restore::settle(known, entry);
        let was_promoting = known.is_promoting_for_restore();
        settle_ownership(known, entry, drained);
        if was_promoting {
            restore::settle(known, entry);
        }
        backup::settle(known);
    }
}

fn settle_ownership(known: &mut WorkloadRecord, entry: Entry, drained: &BTreeSet<NodeId>) {
    let Some(ownership) = known.ownership.as_deref() else { return };
    let is_doubted = ownership.is_doubted;
    if let Some(reason) = abort_reason(known, ownership, drained) {
        end_change(known, entry, Some(reason.to_owned()));
    }
    // After a cluster restore, the lease's only candidate may come from the nodes' reports and be the true owner. Keep
    // that candidate until the owner is known, so that its replica keeps running.
    if !is_doubted || known.lease.candidates.len() > 1 {
        restrict_to_owner(known, entry);
    }
    settle_receivers(known, entry, drained);
}

/// Returns the reason to abort the owner change in progress, or `None` if it may continue.
fn abort_reason(known: &WorkloadRecord, ownership: &Ownership, drained: &BTreeSet<NodeId>) -> Option<&'static str> {
    let OwnerChange { to, cause, step, .. } = ownership.change?;
    if !known.spec.on.contains(&to) {
        Some("its node is no longer listed")
    } else if is_move(cause) && !known.spec.on.contains(&ownership.owner) {
        Some("the owner was removed from the cluster")
    } else if to != ownership.owner && drained.contains(&to) {
        Some("its node was drained")
    } else if (cause, step) == (ChangeCause::Drain, ChangeStep::Copying) && !drained.contains(&ownership.owner) {
        Some("the owner is no longer drained")
    } else {
        None
    }
}

const fn is_move(cause: ChangeCause) -> bool {
    matches!(cause, ChangeCause::Move | ChangeCause::Drain)
}

/// Allows only the owner to run a replica. If the owner is missing from the workload's node list, it was removed from
/// the cluster, and the lease gets no candidate.
fn restrict_to_owner(known: &mut WorkloadRecord, entry: Entry) {
    let Some(owner) = known.ownership.as_ref().map(|ownership| ownership.owner) else { return };
    let is_candidate = known.has_lease() && known.spec.on.contains(&owner);
    let candidates = if is_candidate { vec![owner] } else { Vec::new() };
    let mut has_changed = known.lease.candidates != candidates;
    known.lease.candidates = candidates;
    if matches!(known.lease.wanted, Wanted::OnlyOn(only) if only != owner) {
        known.lease.wanted = Wanted::Running;
        has_changed = true;
    }
    for (_, placement) in
        known.placements.iter_mut().filter(|(node, placement)| **node != owner && !placement.is_leaving)
    {
        placement.is_leaving = true;
        has_changed = true;
    }
    if has_changed {
        known.lease.revision = entry.version.0;
    }
}

/// Assigns a standby if there is none. A standby that was removed from the node list keeps its role if a listed node
/// could take over from it, because the leader replaces it only after that node has a copy.
fn settle_receivers(known: &mut WorkloadRecord, entry: Entry, drained: &BTreeSet<NodeId>) {
    let Some(ownership) = known.ownership.as_deref().filter(|ownership| !ownership.is_doubted) else { return };
    let mut possible = known.spec.on.iter().copied().filter(|node| known.may_get_copies(*node));
    let next = ownership.next_standby.filter(|node| known.may_get_copies(*node));
    // Also keep the standby if the owner was removed, because the standby may have the only copy.
    let is_needed = possible.clone().next().is_some() || !known.spec.on.contains(&ownership.owner);
    let standby = ownership.standby.filter(|_| is_needed).or(next);
    let standby = standby.or_else(|| possible.find(|node| !drained.contains(node)));
    if let Some(ownership) = &mut known.ownership {
        set_receivers(ownership, entry, standby, next);
    }
}

fn set_receivers(ownership: &mut Ownership, entry: Entry, standby: Option<NodeId>, next: Option<NodeId>) {
    let next = next.filter(|next| Some(*next) != standby);
    if ownership.standby != standby {
        ownership.standby = standby;
        ownership.standby_since = entry.at;
        ownership.revision = entry.version.0;
    }
    if ownership.next_standby != next {
        ownership.next_standby = next;
        ownership.revision = entry.version.0;
    }
}

fn begin_change(known: &mut WorkloadRecord, entry: Entry, to: NodeId, cause: ChangeCause) {
    let Some(ownership) = &mut known.ownership else { return };
    let step = if is_move(cause) { ChangeStep::Copying } else { ChangeStep::Closing };
    if !is_move(cause) {
        known.lease.revision = entry.version.0;
    } else if ownership.standby != Some(to) {
        let standby = ownership.standby.or(Some(to));
        set_receivers(ownership, entry, standby, Some(to));
    }
    ownership.change = Some(OwnerChange { id: entry.version, began: entry.at, to, cause, step });
    ownership.revision = entry.version.0;
}

/// Ends the owner change in progress. If the change was keeping replicas from running, they may run again.
fn end_change(known: &mut WorkloadRecord, entry: Entry, failure: Option<String>) {
    if known.is_closed() {
        known.lease.revision = entry.version.0;
    }
    if let Some(ownership) = &mut known.ownership
        && let Some(change) = ownership.change.take()
    {
        ownership.outcome = Some(ChangeOutcome { change, ended: entry.at, failure });
        ownership.revision = entry.version.0;
    }
}

/// Describes a change, such as `move to par-1`.
fn describe(change: &OwnerChange, cluster: &dyn ClusterInfo) -> String {
    let to = name_of(change.to, cluster);
    if is_move(change.cause) { format!("move to {to}") } else { format!("promotion of {to}") }
}

fn in_progress(name: &Name, change: &OwnerChange, cluster: &dyn ClusterInfo) -> Refusal {
    Refusal::new(
        code::DATA_CHANGE_IN_PROGRESS,
        format!("the workload {name} is waiting for the {}", describe(change, cluster)),
        format!(
            "Check its progress: postroad workload data {name}. To cancel it: postroad workload move {name} --cancel"
        ),
    )
}

/// Removes a permanently lost node from an ownership. If it was the owner, returns what the operator must do next.
pub(crate) fn remove_node(known: &mut WorkloadRecord, entry: Entry, name: &Name, node: NodeId) -> Option<String> {
    let ownership = known.ownership.as_deref_mut().filter(|ownership| ownership.nodes().any(|named| named == node))?;
    let [standby, next] =
        [ownership.standby, ownership.next_standby].map(|standby| standby.filter(|other| *other != node));
    set_receivers(ownership, entry, standby.or(next), next);
    ownership.replaced.remove(&node);
    ownership.discarding.remove(&node);
    ownership.revision = entry.version.0;
    if ownership.owner != node {
        return None;
    }
    // The owner is lost, so cancel all discards: those nodes may have the only remaining data.
    ownership.discarding.clear();
    Some(format!("workload {name} loses its data, and waits for a promotion: postroad workload promote {name}"))
}

/// Replaces one node with another, and returns whether the ownership referred to it.
pub(crate) fn replace_node(known: &mut WorkloadRecord, old: NodeId, new: NodeId) -> bool {
    let Some(ownership) = known.ownership.as_deref_mut() else { return false };
    let is_named = ownership.nodes().any(|node| node == old);
    let changes = ownership.change.iter_mut().chain(ownership.outcome.iter_mut().map(|outcome| &mut outcome.change));
    let nodes = ownership.standby.iter_mut().chain(&mut ownership.next_standby).chain([&mut ownership.owner]);
    let nodes = nodes.chain(changes.map(|change| &mut change.to)).chain(&mut known.lease.candidates);
    for node in nodes.filter(|node| **node == old) {
        *node = new;
    }
    if known.lease.wanted == Wanted::OnlyOn(old) {
        known.lease.wanted = Wanted::OnlyOn(new);
    }
    if let Some(at) = ownership.replaced.remove(&old) {
        ownership.replaced.insert(new, at);
    }
    if ownership.discarding.remove(&old) {
        ownership.discarding.insert(new);
    }
    is_named
}

/// After a cluster restore, marks the owner of each workload's data as uncertain until the hosts have reported. The
/// leases keep their revisions from the backup, so that any newer lease that the nodes have replaces them.
pub(crate) fn mark_owners_uncertain(records: &mut WorkloadRecords, entry: Entry) {
    backup::wait_for_next_night(records, entry);
    // Abort any data restore that was in progress when the backup was taken, so that it does not overwrite the data a
    // second time.
    for known in records.workloads.values_mut() {
        restore::end(known, entry, Err("the cluster was restored from a backup".to_owned()));
    }
    for ownership in records.workloads.values_mut().filter_map(|known| known.ownership.as_deref_mut()) {
        if let Some(change) = ownership.change.take() {
            let failure = Some("the cluster was restored from a backup".to_owned());
            ownership.outcome = Some(ChangeOutcome { change, ended: entry.at, failure });
        }
        // A node that was told to discard its data may since have received a copy, or become the owner.
        ownership.discarding.clear();
        ownership.is_doubted = true;
        ownership.revision = entry.version.0;
    }
}

/// Rejects removing a node that still has data, even if the workload no longer lists it.
pub(super) fn check_removal(workload: &Name, known: &WorkloadRecord, node: NodeId, name: &Name) -> Result<(), Refusal> {
    if known.ownership.as_ref().is_none_or(|ownership| ownership.nodes().all(|named| named != node)) {
        return Ok(());
    }
    Err(Refusal::new(
        code::NODE_HAS_WORKLOADS,
        format!("{name} still has data of workload {workload}"),
        format!(
            "Save anything that you need from that data, then delete it: postroad workload data {workload} --discard \
             {name}. If that host is gone for good, give up its data: postroad node remove {name} --force"
        ),
    ))
}

/// Checks that an ownership is consistent with its record.
pub(super) fn check(name: &Name, known: &WorkloadRecord, cluster: &dyn ClusterInfo) -> Result<(), String> {
    let Some(ownership) = known.ownership.as_deref() else {
        return holds(known.spec.on.len() < 2 || !known.has_data(), || format!("the data of {name} has no owner"));
    };
    let Ownership { owner, since, term, revision, .. } = *ownership;
    let is_ordered = since <= term && term <= revision && Version(revision) <= cluster.version();
    holds(is_ordered, || format!("the terms of {name} are out of order"))?;
    let is_listed = known.spec.on.contains(&owner) || cluster.node_name(owner).is_none();
    holds(is_listed, || format!("{name} does not list the owner of its data"))?;
    let is_apart = |node: NodeId| !ownership.replaced.contains_key(&node) && !ownership.discarding.contains(&node);
    let has_one_role = is_apart(owner)
        && ownership.receivers().all(|node| node != owner && is_apart(node))
        && ownership.next_standby.is_none_or(|next| ownership.standby.is_some_and(|standby| standby != next));
    holds(has_one_role, || format!("a node has two roles for the data of {name}"))?;
    let may_get = |to: NodeId| ownership.accepts_files_of(to) || ownership.receivers().any(|node| node == to);
    let is_possible =
        ownership.change.is_none_or(|change| may_get(change.to) && !ownership.discarding.contains(&change.to));
    holds(is_possible, || format!("the data of {name} is being transferred to an ineligible node"))?;
    let placed = known.placements.iter().filter(|(_, placement)| !placement.is_leaving).map(|(node, _)| node);
    // Ignore nodes that are no longer members. If a successor has replaced a node, that node's placement ends
    // automatically.
    let mut runners = known.lease.candidates.iter().chain(placed).filter(|node| cluster.node_name(**node).is_some());
    let stays = ownership.is_doubted || runners.all(|node| *node == owner);
    holds(stays, || format!("{name} is allowed to run on a node that does not own its data"))
}
