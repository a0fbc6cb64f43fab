//! `postroad workload explain`: explains why a workload runs on its nodes and not on others, and what would happen
//! next.

use postroad_api::{
    status::workload::{CandidateStatus, ReplicaStatus, WorkloadState, WorkloadStatus},
    types::{Workload, WorkloadSpec},
};
use postroad_host::output::{
    format::{now, relative_time},
    result::{Output, Style},
};
use serde_json::json;

use super::{check::promises, room};

/// A node, whether it runs the workload, and why.
type Reason = (String, bool, String);

pub(super) fn output(workload: &Workload, style: Style) -> Output {
    let Some(status) = &workload.status else {
        return Output::new(
            json!(null),
            format!("{}: this control node has no status for the workload yet", workload.name),
        );
    };
    let reasons = reasons(&workload.spec, status);
    let next = promises(workload);
    let mut lines = vec![style.heading(&workload.name)];
    lines.extend(room::need(status).map(|need| format!("  {need}")));
    for (node, runs, why) in &reasons {
        let place = if *runs {
            "on"
        } else if is_unobserved(status, node) {
            "possibly on"
        } else {
            "not on"
        };
        lines.push(format!("  {place} {node}: {why}"));
        lines.extend(room::capacity(status, node).map(|host| {
            format!("    {}{}", room::free(host), if host.holds(status.need) { "" } else { ", which is not enough" })
        }));
    }
    lines.extend(status.reason.iter().map(|reason| format!("  it is {}: {reason}", status.state.as_str())));
    if let Some(rollout) = status.open_rollout() {
        lines.push(format!("  {}", rollout.summary()));
    }
    lines.extend(next.iter().map(|next| format!("  {next}")));
    let node = |(node, runs, why): &Reason| json!({ "node": node, "runs": runs, "why": why, "capacity": room::capacity(status, node) });
    let nodes: Vec<_> = reasons.iter().map(node).collect();
    Output::new(json!({ "nodes": nodes, "next": next, "need": status.need }), lines.join("\n"))
}

fn reasons(spec: &WorkloadSpec, status: &WorkloadStatus) -> Vec<Reason> {
    let here =
        status.replicas.iter().map(|replica| (replica.node.clone(), true, placement_reason(spec, status, replica)));
    let runs = |node: &str| status.replicas.iter().any(|replica| replica.node == node);
    let others = status.candidates.iter().filter(|candidate| !runs(&candidate.node));
    here.chain(others.map(|candidate| (candidate.node.clone(), false, rejection_reason(status, candidate)))).collect()
}

/// Returns whether the workload's state is unknown and the control node has no report from this node.
fn is_unobserved(status: &WorkloadStatus, node: &str) -> bool {
    status.state == WorkloadState::Unknown
        && status.candidates.iter().any(|candidate| candidate.node == node && !candidate.is_reporting)
}

/// Returns whether this node has the workload's data, in which case no other node may run the replica.
fn has_data(status: &WorkloadStatus, node: &str) -> bool {
    match &status.data {
        Some(data) => data.owner == node,
        None => status.has_data,
    }
}

/// Explains why a replica is on its node rather than on a preferred one.
fn placement_reason(spec: &WorkloadSpec, status: &WorkloadStatus, replica: &ReplicaStatus) -> String {
    let since = relative_time(replica.since, now());
    let runs = |node: &str| status.replicas.iter().any(|replica| replica.node == node);
    let mut before = spec.on.iter().take_while(|node| **node != replica.node).filter(|node| !runs(node));
    let why = match before.next() {
        _ if has_data(status, &replica.node) => "it has the data".to_owned(),
        None if spec.on.is_empty() => "any node can run it, and a healthy replica is not moved".to_owned(),
        _ if spec.unordered => "its nodes are unordered, and a healthy replica is not moved".to_owned(),
        None => "it is the first free node in the workload's list".to_owned(),
        Some(first) if is_unobserved(status, first) => format!("{first} is preferred, but its state is unknown"),
        Some(first) => {
            let known = status.candidates.iter().find(|candidate| candidate.node == *first);
            match (known.and_then(|known| known.obstacle.as_ref()), spec.policy.failback_delay_seconds) {
                (Some(obstacle), _) => format!("{first} is preferred, but {obstacle}"),
                (None, Some(delay)) => {
                    format!(
                        "{first} is preferred, and the workload fails back once that node has been healthy for {delay} \
                         s"
                    )
                }
                (None, None) => {
                    format!("{first} is preferred, but the workload only returns there with a move or --failback")
                }
            }
        }
    };
    format!("since {since}; {why}")
}

fn rejection_reason(status: &WorkloadStatus, candidate: &CandidateStatus) -> String {
    if is_unobserved(status, &candidate.node) {
        return "it is unknown whether a replica runs there".to_owned();
    }
    if let Some(obstacle) = &candidate.obstacle {
        return obstacle.clone();
    }
    if let Some(data) = &status.data
        && data.owner != candidate.node
    {
        let is_standby = data.standby.as_ref() == Some(&candidate.node);
        let role = if is_standby { "it is the standby, and " } else { "" };
        return format!("{role}only the owner of the data, {}, can run a replica", data.owner);
    }
    if let Some((at, failure)) = &candidate.failure {
        return format!("its last replica stopped {}: {failure}", relative_time(*at, now()));
    }
    if !status.is_wanted() {
        return "the workload is not supposed to be running".to_owned();
    }
    if status.data.is_some() {
        return "it has the data, but its replica is not running".to_owned();
    }
    if status.replicas.is_empty() {
        return "no replica has started there".to_owned();
    }
    match status.wanted {
        1 => "only one replica runs at a time".to_owned(),
        wanted => format!("only {wanted} replicas are requested"),
    }
}

#[cfg(test)]
mod tests {
    use postroad_cluster::workload::view::ReplicaUsage;
    use serde_json::Value;

    use super::*;

    /// Returns the explanation for a workload whose data is on fra-1, with ams-1 as its standby.
    fn explain(state: &str, replicas: &Value, owner: &Value) -> String {
        let status = json!({
            "name": "db", "state": state, "wanted": 1, "failover": "fast", "copies": replicas, "voters": [],
            "candidates": [owner, { "node": "ams-1", "is_reporting": true }],
            "data": { "owner": "fra-1", "standby": "ams-1" },
        });
        let workload = json!({ "name": "db", "spec": {}, "made": 0, "changed": 1, "status": status });
        let workload: Workload = serde_json::from_value(workload).unwrap();
        output(&workload, Style::default()).human
    }

    #[test]
    fn explains_placement_by_data_ownership() {
        let owner = json!({ "node": "fra-1", "is_reporting": true });
        let text = explain("down", &json!([]), &owner);
        assert!(text.contains("not on fra-1: it has the data, but"), "{text}");
        assert!(text.contains("not on ams-1: it is the standby, and only the owner of the data, fra-1,"), "{text}");

        let usage = ReplicaUsage::default();
        let replicas = json!([{ "node": "fra-1", "epoch": 1, "since": 0, "is_old": false, "usage": usage }]);
        let text = explain("running", &replicas, &owner);
        assert!(text.contains("; it has the data"), "{text}");
    }

    #[test]
    fn replica_on_unreachable_node_is_unknown_without_a_leader() {
        let owner = json!({ "node": "fra-1", "obstacle": "it is unreachable" });
        let text = explain("unknown", &json!([]), &owner);
        assert!(text.contains("possibly on fra-1: it is unknown whether a replica runs there"), "{text}");
        let text = explain("down", &json!([]), &owner);
        assert!(text.contains("not on fra-1: it is unreachable"), "{text}");
    }
}
