//! Describes how each possible failure would affect one workload, for `workload check` and the workload's page. It only
//! formats the node's verdict, and makes no predictions of its own.

use postroad_api::status::workload::{WorkloadStatus, verdict::Verdict};
use postroad_cluster::printable::some;

/// One line for each failure that would have an effect.
pub fn lines(status: &WorkloadStatus) -> Vec<String> {
    let Some(verdict) = &status.verdict else {
        if !status.is_of_earlier_release() {
            return Vec::new();
        }
        return vec!["what each loss would do is unknown, since a node of an earlier release has answered".to_owned()];
    };
    if let Some(line) = lost_majority(status) {
        return vec![line];
    }
    let mut lines = Vec::new();
    if verdict.awaits_start {
        lines.push("it has no healthy replica, so the following holds only once it has one".to_owned());
    }
    for url in &verdict.unserved {
        lines.push(format!("no node is known to serve {url}"));
    }
    lines.extend(host_lines(status, verdict));
    for site in &verdict.sites {
        lines.push(format!("without the site {} {}", site.name, status.describe(site)));
    }
    lines.push(outage_line(status, verdict));
    lines.extend(status.advice_on_outage(verdict).map(str::to_owned));
    lines
}

/// Describes a workload that already cannot renew its lease. Further failures make no difference to it.
fn lost_majority(status: &WorkloadStatus) -> Option<String> {
    let relays = status.voters.iter().map(|voter| &voter.relay);
    let silent: Vec<&String> = relays.filter(|relay| status.unreached.iter().any(|(node, _)| node == *relay)).collect();
    if silent.is_empty() || silent.len() * 2 < status.voters.len() {
        return None;
    }
    Some(format!(
        "it cannot keep its lease without its voting relays {}, so it stops until they are back",
        some(silent)
    ))
}

/// Describes losing all control nodes. It lists the replicas on those hosts, so that this is not mistaken for an outage
/// of only the control plane.
fn outage_line(status: &WorkloadStatus, verdict: &Verdict) -> String {
    let replicas = match verdict.control_nodes.replicas.as_slice() {
        [] => String::new(),
        [node] => format!(", and so without its replica on {node},"),
        nodes => format!(", and so without its replicas on {},", some(nodes)),
    };
    format!("without the hosts of all control nodes{replicas} {}", status.outcome_of_outage(verdict))
}

/// Hosts with the same forecast share a line, because a workload may have hundreds of replicas.
fn host_lines(status: &WorkloadStatus, verdict: &Verdict) -> Vec<String> {
    let mut groups: Vec<(String, Vec<&str>)> = Vec::new();
    for forecast in &verdict.hosts {
        let sentence = status.describe(forecast);
        match groups.iter_mut().find(|(known, _)| *known == sentence) {
            Some((_, places)) => places.push(forecast.place()),
            None => groups.push((sentence, vec![forecast.place()])),
        }
    }
    let mut lines = Vec::new();
    for (sentence, places) in groups {
        let which = if places.len() > 1 { "one of " } else { "" };
        lines.push(format!("without {which}{} {sentence}", some(places)));
    }
    lines.push("it keeps running without any other single host".to_owned());
    lines
}
