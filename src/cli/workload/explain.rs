//! `postroad workload explain`: why a workload runs where it does, why not elsewhere, and what would happen next.

use postroad_api::{
    status::workload::{CandidateStatus, ReplicaStatus, WorkloadStatus},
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
        return Output::new(json!(null), format!("{}: this control node has no status for it yet", workload.name));
    };
    let reasons = reasons(&workload.spec, status);
    let next = promises(workload);
    let mut lines = vec![style.heading(&workload.name)];
    lines.extend(room::need(status).map(|need| format!("  {need}")));
    for (node, runs, why) in &reasons {
        lines.push(format!("  {} {node}: {why}", if *runs { "on" } else { "not on" }));
        lines.extend(room::capacity(status, node).map(|host| {
            format!("    {}{}", room::free(host), if host.holds(status.need) { "" } else { ", which is too little" })
        }));
    }
    lines.extend(status.reason.iter().map(|reason| format!("  it is {}: {reason}", status.state.as_str())));
    lines.extend(next.iter().map(|next| format!("  {next}")));
    let node = |(node, runs, why): &Reason| json!({ "node": node, "runs": runs, "why": why, "capacity": room::capacity(status, node) });
    let nodes: Vec<_> = reasons.iter().map(node).collect();
    Output::new(json!({ "nodes": nodes, "next": next, "need": status.need }), lines.join("\n"))
}

fn reasons(spec: &WorkloadSpec, status: &WorkloadStatus) -> Vec<Reason> {
    let here = status.replicas.iter().map(|replica| (replica.node.clone(), true, why_here(spec, status, replica)));
    let runs = |node: &str| status.replicas.iter().any(|replica| replica.node == node);
    let others = status.candidates.iter().filter(|candidate| !runs(&candidate.node));
    here.chain(others.map(|candidate| (candidate.node.clone(), false, why_not(status, candidate)))).collect()
}

/// Why a replica is on its node and not on one that comes before it.
fn why_here(spec: &WorkloadSpec, status: &WorkloadStatus, replica: &ReplicaStatus) -> String {
    let since = relative_time(replica.since, now());
    let runs = |node: &str| status.replicas.iter().any(|replica| replica.node == node);
    let mut before = spec.on.iter().take_while(|node| **node != replica.node).filter(|node| !runs(node));
    let why = match before.next() {
        None if spec.on.is_empty() => "any node may run it, and it stays where it is healthy".to_owned(),
        _ if spec.unordered => "its nodes have no order, and it stays where it is healthy".to_owned(),
        None => "no free node comes before it in the workload's order".to_owned(),
        Some(first) => {
            let known = status.candidates.iter().find(|candidate| candidate.node == *first);
            match (known.and_then(|known| known.obstacle.as_ref()), spec.policy.failback_delay_seconds) {
                (Some(obstacle), _) => format!("{first} is preferred, but {obstacle}"),
                (None, Some(delay)) => {
                    format!("{first} is preferred, and gets it back after being healthy for {delay} s")
                }
                (None, None) => format!("{first} is preferred, but gets it back only by a move or with --failback"),
            }
        }
    };
    format!("since {since}; {why}")
}

fn why_not(status: &WorkloadStatus, candidate: &CandidateStatus) -> String {
    if let Some(obstacle) = &candidate.obstacle {
        return obstacle.clone();
    }
    if let Some((at, failure)) = &candidate.failure {
        return format!("its last replica stopped {}: {failure}", relative_time(*at, now()));
    }
    match status.wanted {
        1 => "one replica runs at a time".to_owned(),
        wanted => format!("{wanted} replicas are wanted"),
    }
}
