//! Prints workloads for `workload list` and `workload show`.

use postroad_admin::console::grid;
use postroad_api::{
    status::workload::{WorkloadState, WorkloadStatus},
    types::{Workload, WorkloadPage, WorkloadSpec},
};
use postroad_client::options;
use postroad_cluster::{
    printable::printable,
    workload::{container::original::AdoptionState, record::FailoverSpeed, view::ReplicaUsage},
};
use postroad_core::time::WallTime;
use postroad_host::output::{
    format::{bytes, now, relative_time},
    result::Style,
};

use super::text::{data_after_rollback, loopback_warning, nodes, ways_out};
use crate::cli::certificate;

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

pub(super) fn show(workload: &Workload, style: Style) -> String {
    let mut lines = vec![style.heading(&workload.name)];
    let mut line = |word: &str, text: String| lines.push(format!("  {word:<9} {text}"));
    let Workload { spec, status, .. } = workload;
    if let Some(status) = status {
        describe(spec, status, style, &mut line);
    }
    let mut consumers = spec.from.keys();
    for (label, text) in options::workload::lines(spec) {
        let node = if label == "from" { consumers.next() } else { None };
        let closed = status.iter().flat_map(|status| &status.closed).find(|(closed, _)| Some(closed) == node);
        let closed = closed.map_or_else(String::new, |(_, reason)| format!("; {} {reason}", style.bad("not now:")));
        line(label, text + &closed);
        if let ("failback", Some(primary), Some(status)) = (label, spec.on.first(), status) {
            let is_on_backup = status.serving().count() > 0 && status.serving().all(|replica| replica.node != *primary);
            line(
                "primary",
                if is_on_backup { format!("{primary}; on backup {}", nodes(status)) } else { primary.clone() },
            );
        }
    }
    for known in &workload.certificates {
        line("https", certificate::describe(known, now()));
    }
    if let Some((warning, hint)) = loopback_warning(workload) {
        line("note", format!("{}. {hint}", style.warning(warning)));
    }
    line("added", relative_time(workload.made, now()));
    lines.join("\n")
}

/// What a replica uses, where its host counts that.
fn usage(usage: &ReplicaUsage) -> Option<String> {
    let memory = usage.memory_bytes.map(|memory| format!("{} of memory", bytes(memory)));
    let cpu = usage.cpu_percent.map(|percent| format!("{percent} % of a core"));
    let starts = (usage.starts > 1).then(|| format!("started {} times there", usage.starts));
    let parts: Vec<String> = [memory, cpu, starts].into_iter().flatten().collect();
    (!parts.is_empty()).then(|| parts.join(", "))
}

fn describe(spec: &WorkloadSpec, status: &WorkloadStatus, style: Style, line: &mut impl FnMut(&str, String)) {
    let because = status.reason.as_ref().map_or_else(String::new, |reason| format!(": {reason}"));
    line("state", format!("{}{because}", coloured(status, style)));
    if let Some(revision) = status.revision {
        line("revision", revision.to_string());
    }
    if let Some(rollout) = status.open_rollout() {
        let summary = printable(&rollout.summary()).into_owned();
        line("rollout", if rollout.has_failed { style.bad(summary) } else { summary });
        if let Some(note) = data_after_rollback(spec, rollout, None) {
            line("note", note);
        }
    }
    for replica in &status.replicas {
        let is_old = replica.is_old.then(|| "it still runs the workload's previous definition".to_owned());
        let revision = replica.revision.map(|revision| format!("revision {revision}"));
        let missed = replica.failed_check.as_ref().map(|why| format!("its latest health check failed: {why}"));
        let notes = revision
            .into_iter()
            .chain(replica.obstacle.clone().or(missed))
            .chain(replica.is_check_redirected.then(|| style.warning("its health check passes only by a redirect")))
            .chain(is_old)
            .chain(replica.next_slot.clone())
            .chain(usage(&replica.usage));
        let begun =
            format!("on {} since {}, epoch {}", replica.node, relative_time(replica.since, now()), replica.epoch);
        line("replica", [begun].into_iter().chain(notes).collect::<Vec<_>>().join("; "));
        for service in &replica.services {
            let state = if service.has_trouble { style.warning(&service.state) } else { service.state.clone() };
            let original = if service.is_original { "; it is the original" } else { "" };
            let restarts = (service.restarts > 0).then(|| format!("; restarts: {}", service.restarts));
            line("  service", format!("{} {state}{original}{}", service.name, restarts.unwrap_or_default()));
        }
    }
    if let Some(data) = &status.data {
        super::data::describe(&status.name, data, style, line);
    }
    super::data::kept::describe(status, style, line);
    if let Some(original) = &status.original {
        let state = match original.state {
            AdoptionState::Adopting => "is being taken over",
            AdoptionState::Adopted => "was adopted",
            AdoptionState::Closing | AdoptionState::GivingBack => "is being given back",
        };
        let problem = original.problem.as_ref().map(|problem| format!("; {}", style.warning(problem)));
        line("original", format!("{} on {} {state}{}", original.name, original.node, problem.unwrap_or_default()));
        if original.is_lost() {
            line("note", "its engine no longer has the original, so nothing can be given back".to_owned());
        }
    }
    if let Some(ways) = ways_out(status) {
        line("next", ways);
    }
    for (node, why) in &status.unlinked {
        line("unlinked", style.warning(format!("{node}: {why}")));
    }
    let after = match status.failover {
        _ if !status.needs_lease() => spec.policy.replace_after_seconds,
        FailoverSpeed::Fast => 8,
        FailoverSpeed::Normal => 15,
        FailoverSpeed::Slow => 40,
    };
    match (&status.next, status.state) {
        _ if spec.is_unmoved() || status.only_node.is_some() => {
            line(
                "failover",
                format!("none, it stays on {}", status.only_node.clone().unwrap_or_else(|| spec.on.join(", "))),
            );
        }
        _ if status.data.is_some() => {
            let name = &status.name;
            line(
                "failover",
                format!("none, it waits for the owner of its data or a promotion: postroad workload data {name}"),
            );
        }
        // The lines about single points say why.
        (Some(_), _) if status.lacks_majority_for_takeover() => {}
        (Some(next), WorkloadState::Running | WorkloadState::Degraded) if !status.needs_lease() => {
            line("failover", format!("{next} gets the replica of a node that is unreachable for {after} s"));
        }
        (None, WorkloadState::Running | WorkloadState::Degraded) if !status.needs_lease() => {
            line("failover", "no other node could run a further replica now".to_owned());
        }
        (Some(next), WorkloadState::Running) => {
            line("failover", format!("{next} takes over about {after} s after its node dies"));
        }
        (None, WorkloadState::Running) => line("failover", style.warning("no other node could take it over now")),
        _ => {}
    }
    if let Some(without_control) = status.without_control() {
        line("spares", without_control);
    }
    for (node, left) in &status.single_points {
        line("failover", style.warning(format!("none from {node}: without its host, {left}")));
    }
    let ago = |time: WallTime| relative_time(time, now());
    for kill in &status.killed {
        line("killed", style.warning(format!("on {} {}: {}", kill.node, ago(kill.at), kill.reason)));
    }
    for (node, why) in &status.unreached {
        line("unreached", format!("{node}: {why}"));
    }
    for candidate in &status.candidates {
        let obstacle = candidate.obstacle.clone().unwrap_or_else(|| "may run it".to_owned());
        let failed = candidate.failure.as_ref().map_or_else(String::new, |(at, why)| format!("; {}: {why}", ago(*at)));
        let engine = candidate.engine.as_ref().map_or_else(String::new, |engine| format!(" ({engine})"));
        line("node", format!("{}{engine}: {obstacle}{failed}", candidate.node));
    }
    for voter in &status.voters {
        line("relay", format!("{}: {}", voter.relay, voter.vote()));
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn the_list_keeps_its_columns_and_gives_reasons_below() {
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
        assert!(list(&page, Style::default()).starts_with("There is no workload yet. Add one: "));
    }

    // AV-27
    #[test]
    fn av27_the_summary_names_the_primary_and_a_backup_that_serves() {
        for (node, expected) in [("fra", "primary   fra"), ("par", "primary   fra; on backup par")] {
            let usage = ReplicaUsage::default();
            let status = json!({
                "name": "api", "state": "running", "wanted": 1, "failover": "fast", "candidates": [], "voters": [],
                "copies": [{ "node": node, "epoch": 1, "since": 0, "is_old": false, "usage": usage }],
            });
            let spec = json!({ "on": ["fra", "par"], "policy": { "failback_delay_seconds": 300 } });
            let workload = json!({ "name": "api", "spec": spec, "made": 0, "changed": 1, "status": status });
            let text = show(&serde_json::from_value(workload).unwrap(), Style::default());
            assert!(text.lines().any(|line| line.trim() == expected), "{text}");
        }
    }
}
