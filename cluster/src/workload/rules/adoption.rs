//! Rules for adopting an existing container or Compose project (the *original*), and for giving it back, which returns
//! it to the engine's control.

use postroad_core::level::Level;

use super::{
    add, data, deploy, order_stop,
    refusals::{drained, name_of, unknown},
};
use crate::{
    capability::{Applied, ClusterInfo, Entry},
    id::{Name, NodeId, Role},
    refusal::{Refusal, code},
    workload::{
        change::{AdoptionStep, ReplicaOrder},
        container::original::{Adoption, AdoptionState, Original},
        lease::Wanted,
        limits::{CANDIDATES_MAX, SERVICES_MAX, SPEC_BYTES_OF_ALL_MAX},
        record::{WorkloadRecord, WorkloadRecords, WorkloadSpec},
        routing::links,
        spec::mode::Scheduling,
    },
};

/// Adds a workload whose first replica is the adopted container or project. The replica stays on the node where it
/// already runs, even if another node is preferred (AV-10, AV-13).
pub(super) fn adopt(
    records: &mut WorkloadRecords,
    entry: Entry,
    name: &Name,
    spec: WorkloadSpec,
    original: Original,
    cluster: &dyn ClusterInfo,
) -> Result<Applied, Refusal> {
    check(records, name, &spec, &original, cluster)?;
    // The data is on the adopted container's node, even if a removed workload with this name left its data elsewhere.
    records.last_owners.remove(name);
    // The same applies to removed workloads with other names, so hide those from the check for outdated copies.
    let last_owners = core::mem::take(&mut records.last_owners);
    let added = add(records, entry, name.clone(), spec, cluster);
    records.last_owners = last_owners;
    added?;
    let known = records.workloads.get_mut(name).ok_or_else(|| unknown(name))?;
    let audit = format!("workload {name} adopts {} on {}", original.name, name_of(original.node, cluster));
    if let Some(ownership) = &mut known.ownership {
        ownership.owner = original.node;
    }
    match known.scheduling() {
        Scheduling::Lease => restrict_lease_to(known, original.node),
        Scheduling::Placements => deploy::place(known, entry, original.node),
    }
    known.adoption = Some(Adoption { original, state: AdoptionState::Adopting, is_stop_queued: false });
    Ok(Applied::audited(audit))
}

fn check(
    records: &WorkloadRecords,
    name: &Name,
    spec: &WorkloadSpec,
    original: &Original,
    cluster: &dyn ClusterInfo,
) -> Result<(), Refusal> {
    cluster.check_role(original.node, Role::Node)?;
    let node = name_of(original.node, cluster);
    if !original.is_valid() {
        return Err(Refusal::new(
            code::WORKLOAD_INVALID,
            format!("{node} did not report 1 to {SERVICES_MAX} containers with valid names, IDs and policies"),
            format!("See what the node found: postroad workload check {name}"),
        ));
    }
    if !spec.on.is_empty() && !spec.on.contains(&original.node) {
        return Err(Refusal::new(
            code::AVAILABILITY_NODE_NOT_LISTED,
            format!("{} runs on {node}, but workload {name} is not allowed to run there", original.name),
            format!("Allow that node too: --on {node}"),
        ));
    }
    if records.drained.contains(&original.node) {
        return Err(drained(original.node, cluster));
    }
    let adopted =
        || records.workloads.iter().filter_map(|(name, record)| Some((name, &record.adoption.as_ref()?.original)));
    // Two workloads must not adopt the same name or container. Each would start its own replacement container (clone),
    // or stop the other workload's replacement.
    let overlaps = |other: &Original| {
        let has = |id: &String| original.containers.iter().any(|own| own.id == *id);
        other.node == original.node
            && (other.name == original.name || other.containers.iter().any(|container| has(&container.id)))
    };
    if let Some((owner, _)) = adopted().find(|(_, other)| overlaps(other)) {
        return Err(Refusal::new(
            code::NAME_TAKEN,
            format!("workload {owner} has already adopted {} on {node}", original.name),
            format!("Inspect that workload: postroad workload show {owner}"),
        ));
    }
    if adopted().map(|(_, other)| other.bytes()).sum::<usize>() + original.bytes() > SPEC_BYTES_OF_ALL_MAX / 4 {
        let found = "the cluster has reached its size limit for records of adopted containers";
        return Err(Refusal::new(code::TOO_MANY, found, "Add the workload without adopting: postroad workload add"));
    }
    Ok(())
}

/// Lets only this node hold the lease.
fn restrict_lease_to(known: &mut WorkloadRecord, node: NodeId) {
    if !known.lease.candidates.contains(&node) {
        known.lease.candidates.truncate(CANDIDATES_MAX - 1);
        known.lease.candidates.push(node);
    }
    known.lease.wanted = Wanted::OnlyOn(node);
}

/// Starts giving the adopted container or project back. This does not need a healthy replica, and is idempotent (AV-63,
/// AV-65).
pub(crate) fn release_original(
    records: &mut WorkloadRecords,
    entry: Entry,
    name: &Name,
    cluster: &dyn ClusterInfo,
) -> Result<Applied, Refusal> {
    links::rules::check_unused(records, name, "cannot be given back")?;
    let known = records.workloads.get_mut(name).ok_or_else(|| unknown(name))?;
    data::order::check_release_original(name, known, cluster)?;
    let has_lease = known.has_lease();
    let is_wanted = known.is_wanted();
    let Some(adoption) = &mut known.adoption else {
        return Err(Refusal::new(
            code::WORKLOAD_INVALID,
            format!("workload {name} has no adopted containers to give back"),
            format!("Keep it on one node: postroad workload disable {name} --on NODE"),
        ));
    };
    if adoption.state.is_ending() {
        return Ok(Applied::Unchanged);
    }
    let node = adoption.original.node;
    cluster.check_role(node, Role::Node)?;
    let mut is_exclusive = has_lease;
    if !known.spec.policy.mode().allows_overlap() && cluster.check_level(Level(3)).is_ok() {
        for (_, placement) in known.placements.iter_mut().filter(|(other, _)| **other != node) {
            placement.is_leaving = true;
            is_exclusive = true;
        }
    }
    let may_run_elsewhere = is_exclusive && adoption.state == AdoptionState::Adopted && known.stopped.is_none();
    adoption.state = if may_run_elsewhere { AdoptionState::Closing } else { AdoptionState::GivingBack };
    adoption.is_stop_queued = false;
    let audit = format!("workload {name} is to give {} back on {}", adoption.original.name, name_of(node, cluster));
    if has_lease && is_wanted {
        restrict_lease_to(known, node);
    }
    known.moves_to = None;
    known.lease.revision = entry.version.0;
    Ok(Applied::audited(audit))
}

/// Queues a stop until the takeover completes, or cancels a queued stop (AV-61). An adopted container cannot be stopped
/// until a keeper (the watchdog process) supervises it.
pub(super) fn queue(name: &Name, known: &mut WorkloadRecord, order: ReplicaOrder) -> Option<Applied> {
    let adoption = known.adoption.as_mut().filter(|adoption| adoption.state == AdoptionState::Adopting)?;
    let (is_stop, what) = match order {
        ReplicaOrder::Stop => (true, "is to stop after its adoption"),
        ReplicaOrder::Start => (false, "is to run"),
        _ => return None,
    };
    let has_changed = core::mem::replace(&mut adoption.is_stop_queued, is_stop) != is_stop;
    Some(if has_changed { Applied::audited(format!("workload {name} {what}")) } else { Applied::Unchanged })
}

/// Applies a step from the leader, and returns the audit message for the workload.
pub(super) fn advance(known: &mut WorkloadRecord, entry: Entry, step: AdoptionStep) -> Option<String> {
    let adoption = known.adoption.as_mut()?;
    match (step, adoption.state) {
        (AdoptionStep::TakenOver, AdoptionState::Adopting) => {
            adoption.state = AdoptionState::Adopted;
            let audit_text = format!("has taken {} over", adoption.original.name);
            if core::mem::take(&mut adoption.is_stop_queued) {
                order_stop(known);
            }
            // The adopted container has already been serving, so mark its revision as proven. An update that follows
            // immediately then has a rollback target (AV-12).
            deploy::prove(known, entry, known.history.current);
            Some(audit_text)
        }
        (AdoptionStep::Closed, AdoptionState::Closing) => {
            adoption.state = AdoptionState::GivingBack;
            None
        }
        _ => None,
    }
}
