//! Applies an operator's orders for a workload's replicas: start, stop, move, restart and reload.

use super::{
    adoption, container, data, deploy, deploy_command, only_node, order_stop,
    refusals::{check_idle, drained, name_of, not_listed, unknown},
    voters_version,
};
use crate::{
    capability::{Applied, ClusterInfo, Entry},
    id::{Name, NodeId, Role},
    refusal::{Refusal, code},
    workload::{
        change::ReplicaOrder,
        lease::Wanted,
        limits::CANDIDATES_MAX,
        record::{WorkloadRecord, WorkloadRecords},
        spec::mode::Scheduling,
    },
};

pub(crate) fn apply(
    records: &mut WorkloadRecords,
    entry: Entry,
    name: &Name,
    order: ReplicaOrder,
    cluster: &dyn ClusterInfo,
) -> Result<Applied, Refusal> {
    let known = records.workloads.get_mut(name).ok_or_else(|| unknown(name))?;
    if let Some(queued) = adoption::queue(name, known, order) {
        return Ok(queued);
    }
    check_idle(name, known)?;
    let what = match order {
        ReplicaOrder::Start if known.is_wanted() && known.restores.is_awaited => {
            known.restores.is_awaited = false;
            format!("workload {name} is to run on the files that its new host has")
        }
        ReplicaOrder::Start if known.is_wanted() => return Ok(Applied::Unchanged),
        ReplicaOrder::Start => {
            let last = known.stopped.take().and_then(|stopped| stopped.last);
            let last = last.filter(|last| known.lease.candidates.contains(last));
            known.lease.wanted = last.map_or(Wanted::Running, Wanted::OnlyOn);
            for (node, placement) in &mut known.placements {
                placement.is_leaving |= records.drained.contains(node);
            }
            deploy::start_with_current(known, entry);
            // Make sure that new epochs are higher than any epoch that a node may have claimed before.
            known.lease.voters_version = voters_version(entry.version);
            format!("workload {name} is to run")
        }
        ReplicaOrder::Stop if !known.is_wanted() => return Ok(Applied::Unchanged),
        ReplicaOrder::Stop => {
            order_stop(known);
            format!("workload {name} is to stop")
        }
        ReplicaOrder::MoveTo(node) if known.ownership.is_some() => {
            return data::order::begin_move(known, &records.drained, entry, name, node, cluster);
        }
        ReplicaOrder::MoveTo(_) | ReplicaOrder::Restart | ReplicaOrder::Retry | ReplicaOrder::Reload
            if !known.is_wanted() =>
        {
            return Err(Refusal::new(
                code::AVAILABILITY_STOPPED,
                format!("the workload {name} is stopped"),
                format!("Start it: postroad workload start {name}"),
            ));
        }
        // There is nothing to change, because the leader places the workload on its only node anyway, once it has
        // stopped everywhere else.
        ReplicaOrder::MoveTo(node) if !known.has_lease() && only_node(&known.spec, cluster).is_some() => {
            return admit(name, known, node, cluster).map(|()| Applied::Unchanged);
        }
        ReplicaOrder::MoveTo(_) if known.is_switching_scheduling() => {
            return Err(Refusal::new(
                code::AVAILABILITY_DISABLE_IN_PROGRESS,
                format!("the workload {name} is switching between running with and without a lease"),
                format!("Wait for the switch to finish, then try again: postroad workload show {name}"),
            ));
        }
        ReplicaOrder::MoveTo(_) if !known.spec.policy.mode().can_be_moved() => {
            return Err(Refusal::new(
                code::AVAILABILITY_SEVERAL_COPIES,
                format!("workload {name} has multiple replicas, but this command supports only a single replica"),
                format!(
                    "List the nodes that should run them, preferred node first: postroad workload set {name} --on NODE"
                ),
            ));
        }
        ReplicaOrder::MoveTo(node) if records.drained.contains(&node) => return Err(drained(node, cluster)),
        ReplicaOrder::MoveTo(node) => {
            container::check_move(name, &known.spec, node)?;
            admit(name, known, node, cluster)?;
            if known.needs_preparation() {
                known.moves_to = Some(node);
            } else {
                begin_move(known, entry, node);
            }
            format!("workload {name} is to move to {}", name_of(node, cluster))
        }
        ReplicaOrder::Retry => {
            deploy_command::reopen(known, entry);
            known.changed = entry.version;
            format!("workload {name} is tried again where it has failed")
        }
        ReplicaOrder::Restart if known.history.is_updating() => {
            known.history.is_restart_queued = true;
            deploy::guard_restart(known, cluster);
            return Ok(Applied::audited(format!("workload {name} is to restart after its rollout")));
        }
        ReplicaOrder::Restart => {
            deploy::restart(known, entry);
            deploy::guard_restart(known, cluster);
            format!("workload {name} is to restart")
        }
        ReplicaOrder::Reload if known.spec.program.settings.reload_signal.is_none() => {
            return Err(Refusal::new(
                code::WORKLOAD_INVALID,
                format!("the workload {name} has no reload signal"),
                format!("Set the signal that its program expects: postroad workload set {name} --reload-signal HUP"),
            ));
        }
        ReplicaOrder::Reload => {
            known.reloaded = entry.version;
            return Ok(Applied::audited(format!("workload {name} is to reload")));
        }
    };
    known.lease.revision = entry.version.0;
    Ok(Applied::audited(what))
}

pub(super) fn begin_move(known: &mut WorkloadRecord, entry: Entry, node: NodeId) {
    match known.scheduling() {
        Scheduling::Lease => {}
        Scheduling::Placements => deploy::place(known, entry, node),
    }
    known.lease.wanted = Wanted::OnlyOn(node);
}

/// Checks that a node may run the workload, and adds it to the lease's candidates if necessary.
fn admit(name: &Name, known: &mut WorkloadRecord, node: NodeId, cluster: &dyn ClusterInfo) -> Result<(), Refusal> {
    cluster.check_role(node, Role::Node)?;
    if known.lease.candidates.contains(&node) {
        return Ok(());
    }
    if !known.spec.on.is_empty() && !known.spec.on.contains(&node) {
        return Err(not_listed(name, node, cluster));
    }
    // For containers, the leader updates the candidates, because it knows which candidate must stay until the move.
    if known.has_lease() && !known.needs_preparation() {
        known.lease.candidates.truncate(CANDIDATES_MAX - 1);
        known.lease.candidates.push(node);
    }
    Ok(())
}
