//! Formats workloads for `workload list` and `workload show`.

mod placements;
pub(super) mod problems;
mod survival;

use postroad_admin::console::grid;
use postroad_api::{
    status::workload::{WorkloadState, WorkloadStatus},
    types::{Workload, WorkloadPage, WorkloadSpec},
};
use postroad_client::options;
use postroad_cluster::{printable::printable, workload::container::original::AdoptionState};
use postroad_host::output::{
    format::{now, relative_time},
    result::Style,
};

use super::text::{data_after_rollback, loopback_warning, recovery_options};
use crate::cli::certificate;

/// The label of the definition lines that are shown as addresses.
const ADDRESS: &str = "from";

fn coloured(status: &WorkloadStatus, style: Style) -> String {
    let word = status.state.as_str();
    match status.state {
        WorkloadState::Running => style.good(word),
        WorkloadState::Down => style.bad(word),
        WorkloadState::Degraded | WorkloadState::Stopping | WorkloadState::Unknown => style.warning(word),
        WorkloadState::Stopped => style.dim(word),
    }
}

pub(super) fn list(page: &WorkloadPage, style: Style) -> String {
    let columns = ["workload", "state", "replicas", "revision", "nodes", "since", "could take over"];
    grid::workload::workloads(page).select(&columns).list(style)
}

/// Formats a workload in the same order as its console page. `verbose` adds epochs, votes and promises.
pub(super) fn show(workload: &Workload, problems: &[problems::Line], verbose: bool, style: Style) -> String {
    let mut lines = vec![style.heading(&workload.name)];
    let mut line = |word: &str, text: String| lines.push(format!("  {word:<9} {text}"));
    if let Some(status) = &workload.status {
        describe_state(status, style, &mut line);
    }
    for (label, text) in problems {
        line(label, text.clone());
    }
    describe_addresses(workload, style, &mut line);
    survival::describe(workload, verbose, style, &mut line);
    if let Some(status) = &workload.status {
        describe_operation(&workload.spec, status, style, &mut line);
        describe_original(status, style, &mut line);
        placements::describe(&workload.spec, status, verbose, style, &mut line);
        describe_copies(status, style, &mut line);
    }
    describe_definition(workload, &mut line);
    lines.join("\n")
}

fn describe_state(status: &WorkloadStatus, style: Style, line: &mut impl FnMut(&str, String)) {
    let because = status.reason.as_ref().map_or_else(String::new, |reason| format!(": {reason}"));
    line("state", format!("{}{because}", coloured(status, style)));
    if let Some(revision) = status.revision {
        line("revision", revision.to_string());
    }
}

fn describe_addresses(workload: &Workload, style: Style, line: &mut impl FnMut(&str, String)) {
    // The definition has one such line per node, sorted by node name.
    let addresses = options::workload::lines(&workload.spec).into_iter().filter(|(label, _)| *label == ADDRESS);
    for (node, (label, text)) in workload.spec.from.keys().zip(addresses) {
        let closed = workload.status.iter().flat_map(|status| &status.closed).find(|(closed, _)| closed == node);
        match closed {
            Some((_, reason)) => line(label, format!("{text}; {} {reason}", style.bad("currently unavailable:"))),
            None => line(label, text),
        }
    }
    for known in &workload.certificates {
        line("https", certificate::describe(known, now()));
    }
    if let Some((warning, hint)) = loopback_warning(workload) {
        line("note", format!("{}. {hint}", style.warning(warning)));
    }
}

/// Prints a running or failed rollout, a change of the data's owner, and a restore.
fn describe_operation(spec: &WorkloadSpec, status: &WorkloadStatus, style: Style, line: &mut impl FnMut(&str, String)) {
    if let Some(rollout) = status.open_rollout() {
        let summary = printable(&rollout.summary()).into_owned();
        line("rollout", if rollout.has_failed { style.bad(summary) } else { summary });
        if let Some(note) = data_after_rollback(spec, rollout, None) {
            line("note", note);
        }
    }
    if let Some(change) = status.data.as_ref().and_then(|data| data.change.as_ref()) {
        line("now", change.summary());
    }
    if let Some(restore) = &status.restore {
        line("now", restore.summary());
    }
}

/// Prints the container or project that the workload has adopted, is adopting or is giving back.
fn describe_original(status: &WorkloadStatus, style: Style, line: &mut impl FnMut(&str, String)) {
    let Some(original) = &status.original else { return };
    let state = match original.state {
        AdoptionState::Adopting => "is being adopted",
        AdoptionState::Adopted => "was adopted",
        AdoptionState::Closing | AdoptionState::GivingBack => "is being given back",
    };
    let problem = original.problem.as_ref().map(|problem| format!("; {}", style.warning(problem)));
    line("original", format!("{} on {} {state}{}", original.name, original.node, problem.unwrap_or_default()));
    if original.is_lost() {
        line("note", "the original cannot be given back, because it no longer exists in the engine".to_owned());
    }
    if let Some(ways) = recovery_options(status) {
        line("next", ways);
    }
}

fn describe_copies(status: &WorkloadStatus, style: Style, line: &mut impl FnMut(&str, String)) {
    if let Some(data) = &status.data {
        super::data::describe(&status.name, data, style, line);
    }
    super::data::kept::describe(status, style, line);
}

fn describe_definition(workload: &Workload, line: &mut impl FnMut(&str, String)) {
    for (label, text) in options::workload::lines(&workload.effective_spec()) {
        if label != ADDRESS {
            line(label, text);
        }
    }
    line("added", relative_time(workload.made, now()));
}

#[cfg(test)]
mod tests {
    use postroad_cluster::workload::view::ReplicaUsage;
    use postroad_core::time::WallTime;
    use serde_json::{Value, json};

    use super::*;

    #[test]
    fn list_keeps_columns_aligned_and_prints_reasons_below() {
        let replica = |node, obstacle: Option<&str>| json!({ "node": node, "epoch": 1, "since": 0, "obstacle": obstacle, "is_old": false, "usage": ReplicaUsage::default() });
        let workload = json!({
            "name": "api", "state": "degraded", "reason": "one is not ready", "wanted": 2, "failover": "fast",
            "revision": 4, "copies": [replica("fra", None), replica("par", Some("not ready"))], "candidates": [], "voters": [],
        });
        let mut page =
            WorkloadPage { now: WallTime(60_000), workloads: vec![serde_json::from_value(workload).unwrap()] };
        let expected = "workload  state     replicas  revision  nodes       since      could take over\n\
                        api       degraded  1 of 2    4         fra, (par)  1 min ago  no other node\n\
                        api is degraded: one is not ready";
        assert_eq!(list(&page, Style::default()), expected);
        page.workloads.clear();
        assert!(list(&page, Style::default()).starts_with("No workloads yet. Add one: "));
    }

    /// Returns a strict workload that runs on fra, with `more` merged into its status.
    fn strict_workload(more: &Value) -> Workload {
        let mut status = json!({
            "name": "api", "state": "running", "wanted": 1, "failover": "fast", "next": "par",
            "copies": [{ "node": "fra", "epoch": 7, "since": 0, "is_old": false, "usage": ReplicaUsage::default() }],
            "candidates": [{ "node": "fra" }], "voters": [{ "relay": "ams", "supports": "fra", "left_ms": 5_000 }],
            "verdict": { "hosts": [
                { "name": "fra", "replicas": ["fra"], "outcome": "taken-over", "successors": ["par"], "after_seconds": 9 },
            ] },
        });
        status.as_object_mut().unwrap().extend(more.as_object().unwrap().clone());
        let spec = json!({ "on": ["fra", "par"], "port": 80, "from": { "ams": "127.0.0.1:9000" } });
        let workload = json!({ "name": "api", "spec": spec, "made": 0, "changed": 1, "status": status });
        serde_json::from_value(workload).unwrap()
    }

    #[test]
    fn sections_appear_in_the_expected_order() {
        let more = json!({ "data": { "owner": "fra", "change": { "to": "par" } }, "backup": {} });
        let text = show(&strict_workload(&more), &[], false, Style::default());
        let order = ["state", "from", "failover", "now", "replica", "node", "owner", "backup", "port", "added"];
        let mut labels: Vec<&str> = text.lines().filter_map(|line| line.split_whitespace().next()).collect();
        labels.retain(|label| order.contains(label));
        labels.dedup();
        assert_eq!(labels, order, "{text}");
    }

    #[test]
    fn epochs_votes_and_guarantees_are_shown_only_when_verbose() {
        let workload = strict_workload(&json!({}));
        let brief = show(&workload, &[], false, Style::default());
        let verbose = show(&workload, &[], true, Style::default());
        for detail in [", epoch 7", "ams: votes for fra for another 5 s", "for the failed node's lease to expire"] {
            assert!(!brief.contains(detail), "{brief}");
            assert!(verbose.contains(detail), "{verbose}");
        }
    }

    #[test]
    fn failover_forecast_and_problems_are_always_shown() {
        let stop = json!({ "name": "fra", "outcome": "stops", "reasons": [{ "kind": "no-other-node" }] });
        for (more, expected) in [
            (json!({}), "failover  if fra fails:                   it fails over to par after about 9 s"),
            (json!({ "verdict": null }), "failover  par takes over about 8 s after its node fails"),
            (json!({ "verdict": { "hosts": [stop] } }), "weakness  no other node can take over"),
            (json!({ "voters": [{ "relay": "ams", "obstacle": "it is unreachable" }] }), "ams: it is unreachable"),
            (json!({ "voters": [{ "relay": "ams" }] }), "relay     ams: votes for no node"),
            (
                json!({ "closed": [["ams", "its port is busy"]] }),
                "127.0.0.1:9000; currently unavailable: its port is busy",
            ),
        ] {
            let text = show(&strict_workload(&more), &[], false, Style::default());
            assert!(text.contains(expected), "{expected} is not in {text}");
        }
    }

    // AV-27
    #[test]
    fn av27_summary_shows_primary_and_active_backup_node() {
        for (node, expected) in [("fra", "primary   fra"), ("par", "primary   fra; on backup par")] {
            let usage = ReplicaUsage::default();
            let status = json!({
                "name": "api", "state": "running", "wanted": 1, "failover": "fast", "candidates": [], "voters": [],
                "copies": [{ "node": node, "epoch": 1, "since": 0, "is_old": false, "usage": usage }],
            });
            let spec = json!({ "on": ["fra", "par"], "policy": { "failback_delay_seconds": 300 } });
            let workload = json!({ "name": "api", "spec": spec, "made": 0, "changed": 1, "status": status });
            let text = show(&serde_json::from_value(workload).unwrap(), &[], false, Style::default());
            assert!(text.lines().any(|line| line.trim() == expected), "{text}");
        }
    }
}
