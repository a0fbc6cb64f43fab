//! Errors that several workload rules share, and a helper that formats node names for them.

use crate::{
    capability::ClusterInfo,
    id::{Name, NodeId},
    refusal::{Refusal, code},
    workload::{container::original::Adoption, record::WorkloadRecord},
};

pub(super) fn name_of(node: NodeId, cluster: &dyn ClusterInfo) -> String {
    cluster.node_name(node).map_or_else(|| node.to_string(), ToString::to_string)
}

pub(super) fn unknown(name: &Name) -> Refusal {
    Refusal::new(
        code::WORKLOAD_UNKNOWN,
        format!("there is no workload {name}"),
        "See all workloads: postroad workload list",
    )
}

pub(super) fn invalid<T>(found: String, hint: impl Into<String>) -> Result<T, Refusal> {
    Err(Refusal::new(code::WORKLOAD_INVALID, found, hint.into()))
}

/// Rejects any change while an adopted container or project is being taken over or given back (AV-62, AV-63).
pub(super) fn check_idle(name: &Name, known: &WorkloadRecord) -> Result<(), Refusal> {
    let Some(Adoption { original, state, .. }) = known.adoption_under_way() else { return Ok(()) };
    let (code, what) = if state.is_ending() {
        (code::AVAILABILITY_DISABLE_IN_PROGRESS, format!("is giving back {}", original.name))
    } else {
        (code::AVAILABILITY_ADOPTION_IN_PROGRESS, format!("has not taken over {} yet", original.name))
    };
    let hint = format!("See what it is waiting for: postroad workload show {name}");
    Err(Refusal::new(code, format!("the workload {name} {what}"), hint))
}

/// The error for moving a replica to a drained node.
pub(super) fn drained(node: NodeId, cluster: &dyn ClusterInfo) -> Refusal {
    let node = name_of(node, cluster);
    Refusal::new(
        code::AVAILABILITY_NODE_DRAINED,
        format!("{node} is drained"),
        format!("Allow it to run workloads again: postroad node resume {node}"),
    )
}

pub(super) fn not_listed(name: &Name, node: NodeId, cluster: &dyn ClusterInfo) -> Refusal {
    let node = name_of(node, cluster);
    Refusal::new(
        code::AVAILABILITY_NODE_NOT_LISTED,
        format!("workload {name} is not allowed to run on {node}"),
        format!("Add {node} to its list of nodes, then try again: postroad workload set {name} --on {node}"),
    )
}
