//! Rules for taking nodes out of service by draining or removing them.

use postroad_core::level::Level;

use super::{data, refusals::name_of};
use crate::{
    capability::{Applied, ClusterInfo, Entry},
    id::{Name, NodeId, Role},
    printable::some,
    refusal::{Refusal, code},
    workload::{
        lease::{VoterId, Wanted},
        record::{WorkloadRecord, WorkloadRecords},
    },
};

/// Records whether a node is drained. The leader moves its replicas, because only the leader knows which nodes could
/// take them.
pub(crate) fn set(
    records: &mut WorkloadRecords,
    node: NodeId,
    is_drained: bool,
    cluster: &dyn ClusterInfo,
) -> Result<Applied, Refusal> {
    cluster.check_role(node, Role::Node)?;
    let has_changed = if is_drained { records.drained.insert(node) } else { records.drained.remove(&node) };
    if !has_changed {
        return Ok(Applied::Unchanged);
    }
    records.drained.retain(|node| cluster.node_name(*node).is_some());
    if is_drained && cluster.check_level(Level(6)).is_ok() {
        for record in records.workloads.values_mut() {
            record.note_drain(node, &records.drained);
        }
    }
    let what = if is_drained { "is drained of workloads" } else { "may run workloads again" };
    Ok(Applied::audited(format!("node {} {what}", name_of(node, cluster))))
}

/// If this entry chose a drained node to start the only replica, chooses another candidate instead. Otherwise, the
/// replica would have to move immediately.
pub(crate) fn divert_starts(records: &mut WorkloadRecords, entry: Entry) {
    let WorkloadRecords { workloads, drained, .. } = records;
    let movable = workloads.values_mut().filter(|record| record.adoption_under_way().is_none());
    for lease in movable.map(|record| &mut record.lease) {
        if lease.revision == entry.version.0
            && matches!(lease.wanted, Wanted::OnlyOn(only) if drained.contains(&only))
            && let Some(other) = lease.candidates.iter().find(|node| !drained.contains(node))
        {
            lease.wanted = Wanted::OnlyOn(*other);
        }
    }
}

/// Rejects removing a node that a workload needs.
pub(crate) fn check_removal(records: &WorkloadRecords, node: NodeId, name: &Name) -> Result<(), Refusal> {
    for (workload, record) in &records.workloads {
        if record.adoption_under_way().is_some_and(|adoption| adoption.original.node == node) {
            return Err(Refusal::new(
                code::NODE_HAS_WORKLOADS,
                format!("workload {workload} is still taking over or giving back its original on {name}"),
                format!(
                    "Bring {name} back, and let that finish. If its host is gone for good, give up the workload and \
                     its settings: postroad workload remove {workload} --force"
                ),
            ));
        }
        if record.spec.on.contains(&node) {
            let listing = records.workloads.iter().filter(|(_, other)| other.spec.on.contains(&node));
            let listing: Vec<&str> = listing.map(|(other, _)| other.as_str()).collect();
            return Err(still_listed(&listing, name, &removal_hint(workload, record, name)));
        }
        data::check_removal(workload, record, node, name)?;
        if record.spec.consumers.contains_key(&node) {
            return Err(Refusal::new(
                code::NODE_HAS_WORKLOADS,
                format!("{name} has a listener for workload {workload}"),
                format!("Remove that listener first: postroad workload set {workload} --no-from {name}"),
            ));
        }
        if record.lease.voters.contains(&VoterId::of(node)) {
            return Err(Refusal::new(
                code::NODE_VOTES,
                format!("{name} votes on which node runs the workload {workload}"),
                format!(
                    "If its host was reinstalled, re-enroll it: postroad node re-enroll {name}. Otherwise, a relay \
                     that is not yet a voter must take over. If there is none, add one: postroad node role NAME relay \
                     --advertise HOST:9443. Then drain this relay: postroad relay drain {name}"
                ),
            ));
        }
    }
    Ok(())
}

/// The error for removing a node that is in the node lists of `workloads`. `first_step` is the hint that explains how
/// to remove the node from the first workload.
fn still_listed(workloads: &[&str], name: &Name, first_step: &str) -> Refusal {
    let (noun, repeat) =
        if workloads.len() > 1 { ("workloads", "Do this for each workload. ") } else { ("workload", "") };
    Refusal::new(
        code::NODE_HAS_WORKLOADS,
        format!("{name} is in the list of nodes of {noun} {}", some(workloads)),
        format!("{first_step}. {repeat}Then move any remaining replicas off the node: postroad node drain {name}"),
    )
}

/// The hint that tells an operator how to remove a node from a workload.
fn removal_hint(workload: &Name, record: &WorkloadRecord, name: &Name) -> String {
    let others = record.spec.on.len() - 1;
    if others == 0 && (record.has_data() || record.ownership.is_some()) {
        return format!(
            "Add another node, then move the data there: postroad workload set {workload} --on NODE, postroad workload \
             move {workload} NODE"
        );
    }
    if others == 0 {
        return format!("Allow other nodes to run {workload} first: postroad workload set {workload} --on any");
    }
    let replicas =
        if record.spec.policy.replicas as usize > others { format!(" --replicas {others}") } else { String::new() };
    format!("Remove it from {workload} first: postroad workload set {workload} --off {name}{replicas}")
}
