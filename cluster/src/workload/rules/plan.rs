//! Applies the steps that the leader has planned for workloads.

use std::collections::{BTreeMap, BTreeSet};

use postroad_core::{collect::Collect, level::Level};

use super::{
    adoption, begin_lease, data, deploy, end_lease, forget_other_nodes, order, refusals::name_of, restore, scheduling,
    spares, voters_version,
};
use crate::{
    capability::{Applied, ClusterInfo, Entry},
    id::{Name, NodeId},
    workload::{
        change::{AdoptionStep, Change, Step},
        lease::{LeasePolicy, VoterId, Wanted},
        record::{PlacementRecord, Stopped, WorkloadRecord, WorkloadRecords},
        spec::mode::Scheduling,
    },
};

/// Applies each step that was planned for the current revision of its workload's lease policy, and ignores outdated
/// steps.
pub(crate) fn apply(
    records: &mut WorkloadRecords,
    entry: Entry,
    steps: BTreeMap<Name, Step>,
    cluster: &dyn ClusterInfo,
) -> Applied {
    let mut has_changed = false;
    let mut audit_lines = Vec::new();
    for (name, step) in steps {
        let known = records.workloads.get_mut(&name).filter(|known| known.lease.revision == step.revision);
        let Some(known) = known.filter(|known| !leaves_data(known, &step.change)) else { continue };
        has_changed = true;
        match step.change {
            Change::Candidates(candidates) => set_candidates(&mut known.lease, candidates, cluster),
            Change::VoterAdded(voter) => {
                change_voters(known, entry, |voters| _ = voters.insert(voter));
                audit_lines.push(format!("{} votes on workload {name}", name_of(voter.relay(), cluster)));
            }
            Change::VoterRemoved(voter) => {
                change_voters(known, entry, |voters| _ = voters.remove(&voter));
                audit_lines.push(format!("{} votes no longer on workload {name}", name_of(voter.relay(), cluster)));
            }
            Change::VotersReplaced(voters) => {
                change_voters(known, entry, |present| *present = voters.into_iter().collect_set());
                known.former_voters.clone_from(&known.lease.voters);
                audit_lines.push(format!("workload {name} has new voters, since most of its voters were removed"));
            }
            Change::LeaseGivenUp(nodes) => {
                end_lease_with_proofs(known, &nodes);
                known.unleased = None;
                audit_lines.push(format!("workload {name} gives its lease up, since most of its voters are gone"));
            }
            Change::AnyNode => known.lease.wanted = Wanted::Running,
            Change::Placed(nodes) => {
                let candidates = known.lease.candidates.clone();
                end_lease_with_proofs(known, &candidates);
                for node in &nodes {
                    deploy::place(known, entry, *node);
                }
                let is_strict = known.spec.policy.mode().needs_lease() && cluster.check_level(Level(3)).is_ok();
                known.unleased = nodes.first().copied().filter(|_| is_strict);
                let nodes: Vec<String> = nodes.iter().map(|node| name_of(*node, cluster)).collect();
                audit_lines.push(format!("workload {name} gets a replica on {}", nodes.join(", ")));
            }
            Change::Leaving(node) => {
                known.placements.entry(node).or_default().is_leaving = true;
                audit_lines.push(format!("workload {name} leaves {}", name_of(node, cluster)));
            }
            Change::Vacated(node) => {
                known.placements.remove(&node);
                // Make the node a standby for now, so that it keeps the images until the leader has chosen the
                // standbys.
                if known.needs_preparation() && !known.standbys.contains(&node) {
                    known.standbys.push(node);
                }
            }
            Change::Standbys(nodes) => known.standbys = nodes,
            Change::MoveBegun => {
                if let Some(node) = known.moves_to.take() {
                    order::begin_move(known, entry, node);
                }
            }
            Change::MoveGivenUp => {
                let node = known.moves_to.take().map(|node| name_of(node, cluster));
                audit_lines
                    .extend(node.map(|node| format!("workload {name} does not move to {node}, which cannot start it")));
            }
            Change::Adoption(AdoptionStep::GivenBack) => {
                records.workloads.remove(&name);
                audit_lines.push(format!("workload {name} has given its original back, and is removed"));
                continue;
            }
            Change::Adoption(step) => {
                audit_lines.extend(adoption::advance(known, entry, step).map(|what| format!("workload {name} {what}")));
            }
            Change::Renewed(node) => deploy::renew(known, entry, node),
            Change::Returned(node) => {
                match known.scheduling() {
                    Scheduling::Lease => known.lease.wanted = Wanted::OnlyOn(node),
                    Scheduling::Placements => deploy::place(known, entry, node),
                }
                audit_lines.push(format!("workload {name} returns to {}", name_of(node, cluster)));
            }
            Change::Leased(last) => {
                let spec = known.spec.clone();
                // The leader proposes this again once there are enough relays.
                if begin_lease(entry, known, &spec, last, cluster).is_err() {
                    continue;
                }
                audit_lines.push(format!("workload {name} has a single replica from now on"));
            }
            Change::LeasedInPlace => {
                let node = lease_in_place(known, entry, cluster).map(|node| name_of(node, cluster));
                audit_lines
                    .extend(node.map(|node| format!("workload {name} gets a lease, and keeps running on {node}")));
            }
            Change::LeaseConfirmed => {
                known.unleased = None;
                // A lease does not imply failover, because a workload with data runs only on its owner. Entries below
                // format level 4 keep the old message, so that they replay with the same result.
                if cluster.check_level(Level(4)).is_ok() {
                    audit_lines.push(format!("workload {name} runs only under its lease from now on"));
                } else {
                    audit_lines.push(format!("workload {name} can fail over from now on"));
                }
            }
            Change::StopProved { last } => {
                if scheduling(&known.spec, known.ownership.as_deref(), cluster) == Scheduling::Placements {
                    end_lease(known);
                }
                known.stopped = Some(Stopped { at: entry.at, last });
                forget_other_nodes(known, cluster);
                audit_lines.push(format!("workload {name} has stopped"));
                continue;
            }
            Change::Spares(step) => {
                audit_lines
                    .extend(spares::advance(known, entry, step, cluster).map(|what| format!("workload {name} {what}")));
                continue;
            }
            Change::Data { revision, step } => {
                let what = data::steps::advance(known, entry, revision, step, cluster);
                audit_lines.extend(what.map(|what| format!("workload {name} {what}")));
                continue;
            }
            Change::Restore { id, step } => {
                if known.restores.current.as_ref().is_some_and(|restore| restore.id == id) {
                    audit_lines
                        .extend(restore::advance(known, entry, step).map(|what| format!("workload {name} {what}")));
                }
                continue;
            }
            Change::ImageHost(node) => {
                // Backups may have been turned off since the leader chose the node.
                if known.backups.password.is_some() {
                    known.backups.image_host = Some(node);
                    audit_lines.push(format!("{} backs up the images of workload {name}", name_of(node, cluster)));
                }
                continue;
            }
            // The lease's revision changes only if the replicas change, so that proving a revision does not delay an
            // election.
            Change::Rollout(step) => {
                audit_lines
                    .extend(deploy::advance(known, entry, step, cluster).map(|what| format!("workload {name} {what}")));
                continue;
            }
        }
        known.lease.revision = entry.version.0;
    }
    match (has_changed, audit_lines.is_empty()) {
        (false, _) => Applied::Unchanged,
        (true, true) => Applied::Changed { audit: None },
        (true, false) => Applied::Found { audit: audit_lines.join(". ") },
    }
}

/// Whether a step would place a replica away from the data, or end a lease that an owner change needs.
fn leaves_data(known: &WorkloadRecord, change: &Change) -> bool {
    let Some(ownership) = &known.ownership else { return false };
    matches!(change, Change::Placed(nodes) if !nodes.iter().all(|node| ownership.is_settled_on(*node)))
}

/// Ends a lease, and gives each of `nodes` a placement that is leaving. Any of them may still be running the only
/// replica, so each must confirm that it has stopped.
fn end_lease_with_proofs(known: &mut WorkloadRecord, nodes: &[NodeId]) {
    let revision = known.history.active();
    let leaving = PlacementRecord { is_leaving: true, revision, ..PlacementRecord::default() };
    known.placements.extend(nodes.iter().map(|node| (*node, leaving)));
    end_lease(known);
}

/// Gives a running strict replica a lease without restarting it, and returns its node.
fn lease_in_place(known: &mut WorkloadRecord, entry: Entry, cluster: &dyn ClusterInfo) -> Option<NodeId> {
    let node = known.unleased?;
    let spec = known.spec.clone();
    let placement = *known.placements.get(&node).filter(|_| known.placements.len() == 1)?;
    begin_lease(entry, known, &spec, Some(node), cluster).ok()?;
    known.unleased = Some(node);
    known.replica_version = placement.replica_version;
    Some(node)
}

/// Sets the candidates. If these are the lease's first candidates, only the best one may start the replica. Otherwise,
/// the lease would go to whichever node gets its snapshot or images first.
fn set_candidates(lease: &mut LeasePolicy, candidates: Vec<NodeId>, cluster: &dyn ClusterInfo) {
    if let ([], [best, _, ..], Wanted::Running) = (&lease.candidates[..], &candidates[..], lease.wanted)
        && cluster.check_level(Level(3)).is_ok()
    {
        lease.wanted = Wanted::OnlyOn(*best);
    }
    lease.candidates = candidates;
}

fn change_voters(known: &mut WorkloadRecord, entry: Entry, change: impl FnOnce(&mut BTreeSet<VoterId>)) {
    known.former_voters.clone_from(&known.lease.voters);
    change(&mut known.lease.voters);
    known.lease.voters_version = voters_version(entry.version);
}
