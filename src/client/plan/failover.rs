//! Plans turning off a workload's failover. Either the workload stays on one node, or the container or project that it
//! adopted is released from the cluster's control (AV-63, AV-65).

use postroad_api::{
    Failure,
    status::workload::{OriginalStatus, WorkloadStatus},
    types::{Workload, WorkloadSpec},
};
use postroad_cluster::{refusal::code, workload::policy::Policy};

use super::{data, draft::Draft};

/// What keeps running after failover is turned off.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Survivor<'a> {
    /// The adopted container or project is released, and the workload is removed.
    Original(&'a OriginalStatus),
    /// The workload keeps one replica, on this node.
    Replica(&'a str),
}

/// Chooses what keeps running. Without `on`, prefers the owner of the data, then the node on which the workload was
/// adopted, and then the most preferred node that is serving.
///
/// # Errors
///
/// Fails if no node is specified and none is serving, or if the node cannot run the workload.
pub fn survivor<'a>(workload: &'a Workload, on: Option<&'a str>) -> Result<Survivor<'a>, Failure> {
    let name = &workload.name;
    let replicas = workload.status.iter().flat_map(WorkloadStatus::serving);
    let running: Vec<&str> = replicas.map(|replica| replica.node.as_str()).collect();
    let adopted = workload.status.as_ref().and_then(|status| status.original.as_ref());
    // Releasing a lost original would leave nothing running, so its node keeps a clone like any other node.
    let original = adopted.filter(|original| !original.is_lost() || original.state.is_ending());
    if let Some(owner) = data::status(workload).map(|data| data.owner.as_str()) {
        let node = on.unwrap_or(owner);
        if node != owner {
            return Err(Failure::refused(
                code::DATA_IN_THE_WAY.as_str(),
                format!("the data of {name} is on {owner}, not on {node}"),
            )
            .hint(format!(
                "To leave it there, use --on {owner}. Otherwise, move it first: postroad workload move {name} {node}"
            )));
        }
        return Ok(original
            .filter(|original| original.node == owner)
            .map_or(Survivor::Replica(owner), Survivor::Original));
    }
    // Repeating the command must choose the same survivor.
    let is_home = |original: &&OriginalStatus| {
        original.state.is_ending() || running.is_empty() || running.contains(&original.node.as_str())
    };
    let home = original.filter(is_home).map(|original| original.node.as_str());
    let preferred = workload.spec.on.iter().map(String::as_str).find(|node| running.contains(node));
    let Some(node) = on.or(home).or(preferred).or(running.first().copied()) else {
        return Err(Failure::usage(format!("{name} is not running, so there is no node to keep it on"))
            .hint(format!("Specify the node: postroad workload disable {name} --on NODE")));
    };
    if let Some(original) = original.filter(|original| original.node == node) {
        return Ok(Survivor::Original(original));
    }
    if let Some(status) = &workload.status {
        let known = status.candidates.iter().find(|candidate| candidate.node == node);
        let obstacle = known.map_or(Some("that node is not on the workload's list"), |known| known.obstacle.as_deref());
        if let Some(obstacle) = obstacle {
            return Err(Failure::refused("AVAILABILITY_NODE_UNFIT", format!("{node} cannot run {name}: {obstacle}"))
                .hint(format!("To see which nodes can run it: postroad workload show {name}")));
        }
    }
    Ok(Survivor::Replica(node))
}

/// A draft that pins the workload to this node, without any option that could move or stop its replica.
pub fn kept_on(workload: &Workload, node: &str) -> Draft {
    // A workload whose data had a standby stays in strict mode.
    let mode = if data::status(workload).is_some() { Policy::STRICT } else { Policy::AVAILABLE };
    let policy = Policy { drain_seconds: workload.spec.policy.drain_seconds, ..mode };
    Draft::new(&workload.name, WorkloadSpec { on: vec![node.to_owned()], policy, ..workload.spec.clone() })
}
