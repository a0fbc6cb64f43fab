//! Describes how each possible failure would affect one workload, for `workload check` and the workload's page. It only
//! formats the node's verdict, and makes no predictions of its own.

use postroad_api::status::workload::{WorkloadStatus, verdict::Verdict};
use postroad_cluster::printable::some;

/// The limit for padding the first column, so that one long list of hosts does not widen every row.
const FAILURE_COLUMNS_MAX: usize = 40;

/// A table with one line for each failure that would have an effect: the failure, then its effect. Notes come before
/// and after it. Each line is also complete on its own, because the console and the JSON output list them separately.
pub fn lines(status: &WorkloadStatus) -> Vec<String> {
    let Some(verdict) = &status.verdict else {
        if !status.is_of_earlier_release() {
            return Vec::new();
        }
        return vec!["no forecast is available, because the responding node runs an older release".to_owned()];
    };
    if let Some(line) = lost_quorum(status) {
        return vec![line];
    }
    let mut lines = Vec::new();
    if verdict.awaits_start {
        lines.push("it has no healthy replica; this forecast only applies once it has one".to_owned());
    }
    for url in &verdict.unserved {
        lines.push(format!("no node is known to serve {url}"));
    }
    let mut rows = host_rows(status, verdict);
    for site in &verdict.sites {
        rows.push((format!("if site {} fails:", site.name), status.describe(site)));
    }
    rows.push(("if all control node hosts fail:".to_owned(), outage_effect(status, verdict)));
    let width = rows.iter().map(|(failure, _)| failure.len()).max().unwrap_or_default().min(FAILURE_COLUMNS_MAX);
    lines.extend(rows.iter().map(|(failure, effect)| format!("{failure:<width$} {effect}")));
    lines.extend(status.advice_on_outage(verdict).map(str::to_owned));
    lines
}

/// Describes a workload that already cannot renew its lease. Further failures make no difference to it.
fn lost_quorum(status: &WorkloadStatus) -> Option<String> {
    let relays = status.voters.iter().map(|voter| &voter.relay);
    let unreachable: Vec<&String> =
        relays.filter(|relay| status.unreached.iter().any(|(node, _)| node == *relay)).collect();
    if unreachable.is_empty() || unreachable.len() * 2 < status.voters.len() {
        return None;
    }
    Some(format!("it stops until the voting relays {} are back, because its lease has lost quorum", some(unreachable)))
}

/// Describes losing all control nodes. It lists the replicas on those hosts, so that this is not mistaken for an outage
/// of only the control plane.
fn outage_effect(status: &WorkloadStatus, verdict: &Verdict) -> String {
    let replicas = match verdict.control_nodes.replicas.as_slice() {
        [] => String::new(),
        [node] => format!("its replica on {node} is lost; "),
        nodes => format!("its replicas on {} are lost; ", some(nodes)),
    };
    format!("{replicas}{}", status.outcome_of_outage(verdict))
}

/// Returns each failure with its effect. Hosts with the same forecast share a row, because a workload may have hundreds
/// of replicas.
fn host_rows(status: &WorkloadStatus, verdict: &Verdict) -> Vec<(String, String)> {
    let mut groups: Vec<(String, Vec<&str>)> = Vec::new();
    for forecast in &verdict.hosts {
        let sentence = status.describe(forecast);
        match groups.iter_mut().find(|(known, _)| *known == sentence) {
            Some((_, places)) => places.push(forecast.place()),
            None => groups.push((sentence, vec![forecast.place()])),
        }
    }
    let mut rows = Vec::new();
    for (sentence, places) in groups {
        let failure = match places.as_slice() {
            [only] => format!("if {only} fails:"),
            [first, second] => format!("if {first} or {second} fails:"),
            several => format!("if one of {} fails:", some(several)),
        };
        rows.push((failure, sentence));
    }
    let others = if rows.is_empty() { "if any one host fails:" } else { "if any other host fails:" };
    rows.push((others.to_owned(), "it keeps running".to_owned()));
    rows
}
