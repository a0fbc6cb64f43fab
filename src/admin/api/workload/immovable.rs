//! Rejects draining a node whose replicas have nowhere to go, and explains how to make room for them.

use postroad_actors::workload::status::{WorkloadState, WorkloadStatus};
use postroad_cluster::{
    id::{Name, Role},
    printable::some,
    state::ClusterState,
};
use postroad_core::time::WallTime;
use postroad_host::output::errors::Failure;

use super::{find, node_name_or_id};

/// Fails if one of `workloads`, which have replicas on `node`, cannot be moved to another node.
pub(super) fn check_drain(
    state: &ClusterState,
    node: &Name,
    workloads: &[WorkloadStatus],
    now: WallTime,
) -> Result<(), Failure> {
    let running = workloads.iter().filter(|status| status.state != WorkloadState::Stopping);
    let mut blocked = running.filter_map(|status| Some((status, status.why_immovable(now)?)));
    let Some((status, mut why)) = blocked.next() else { return Ok(()) };
    let name = status.name.to_string();
    let is_full =
        status.candidates.iter().all(|candidate| status.replicas.iter().any(|replica| replica.node == candidate.node));
    if is_full && status.candidates.len() > 1 && status.data.is_none() {
        "each of its nodes already runs a replica".clone_into(&mut why);
    }
    let others: Vec<String> = blocked.map(|(other, _)| other.name.to_string()).collect();
    let others = if others.is_empty() { String::new() } else { format!("; {} cannot be moved either", some(others)) };
    let message = format!("{node} was not drained, because workload {name} cannot be moved: {why}{others}");

    // Adding a node does not help if a problem with the data blocks the move.
    let may_add_node = status.data.is_none() || is_full;
    let on = find(state, &name).map_or_default(|(_, record)| record.spec.on.as_slice());
    let listed: Vec<String> = on.iter().map(|id| node_name_or_id(state, *id)).collect();
    let mut unlisted = Vec::new();
    for (id, record) in &state.nodes {
        let takes_workloads = record.roles.contains(&Role::Node) && !state.workloads.drained.contains(id);
        if may_add_node && takes_workloads && record.name != *node && !on.is_empty() && !on.contains(id) {
            unlisted.push(record.name.to_string());
        }
    }
    Err(Failure::refused("AVAILABILITY_NO_SPARE", message).hint(hint(&name, &listed, &unlisted)))
}

/// `listed` are the nodes that the workload is allowed on, and `unlisted` are the nodes that could be added.
fn hint(name: &str, listed: &[String], unlisted: &[String]) -> String {
    let stop = format!("Or stop it during the drain: postroad workload stop {name}");
    let (which, node) = match unlisted {
        [] => return format!("See why: postroad workload check {name}. {stop}"),
        [only] => (only.clone(), only.as_str()),
        _ => (format!("one of {}", some(unlisted)), "NODE"),
    };
    let listed = some(listed);
    let add = format!("postroad workload set {name} --on {node}");
    format!("It is allowed only on {listed}. Add {which} to that list, then drain again: {add}. {stop}")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn hint_adds_a_node_only_if_there_is_one() {
        let nodes = ["a", "b", "c"].map(str::to_owned);
        for (listed, command) in
            [(1, "workload set api --on NODE."), (2, "workload set api --on c."), (3, "workload check api.")]
        {
            let text = hint("api", &nodes[..listed], &nodes[listed..]);
            assert!(text.contains(command), "{text}");
        }
    }
}
