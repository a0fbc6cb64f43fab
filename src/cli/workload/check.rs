//! `postroad workload check`: reports which failures a workload would survive, and what limits its availability.

pub(super) mod addresses;
pub(super) mod forwarded;
mod losses;
pub(super) mod standby;
pub(super) mod stored;

use std::collections::BTreeSet;

use postroad_api::{
    status::workload::{WorkloadState, WorkloadStatus, verdict::Reason},
    types::{Obstacle, Workload},
};
use postroad_client::plan::data;
use postroad_cluster::{
    id::Name,
    printable::{printable, some},
    refusal::Kind,
    workload::{Mode, WorkloadKind, container::ContainerSpec, data::DataRoot, lease::Terms},
};
use postroad_host::output::{
    format,
    result::{Output, Style},
};
use serde::Serialize;
use serde_json::json;

/// The risks that no policy covers (AV-55).
const NOT_COVERED: &str = "not checked: the contents of its data, the databases that it uses, and your DNS records";

/// The result of a check.
#[derive(Default, Serialize)]
pub(super) struct Report {
    pub(super) promises: Vec<String>,
    /// The obstacles. If there are any, the exit status is non-zero.
    pub(super) found: Vec<Obstacle>,
    /// Things that the operator should know about, but may have chosen deliberately.
    pub(super) notes: Vec<Obstacle>,
    /// Whether `promises` lists a failure that the workload would not survive. This alone is not an obstacle.
    #[serde(skip)]
    pub(super) has_outage: bool,
    /// The data that a previewed change would create.
    #[serde(skip)]
    pub(super) to_create: BTreeSet<DataRoot>,
}

pub(super) fn finding(code: &str, message: String, hint: impl Into<String>) -> Obstacle {
    Obstacle { code: code.to_owned(), message, hint: hint.into() }
}

impl Report {
    pub(super) fn output(&self, name: &Name, style: Style) -> Output {
        let mut lines = vec![style.heading(name)];
        lines.extend(self.promises.iter().map(|promise| format!("  {}", printable(promise))));
        lines.push(format!("  {NOT_COVERED}"));
        for (sign, all) in [(style.dim("note:"), &self.notes), (style.warning("!"), &self.found)] {
            for Obstacle { code, message, hint } in all {
                lines.push(format!("  {sign} {} ({code})\n    {hint}", printable(message)));
            }
        }
        if self.found.is_empty() && self.has_outage {
            lines.push("  no current problems, but it would not survive some of the failures above".to_owned());
        } else if self.found.is_empty() && !self.notes.is_empty() {
            lines.push("  no current problems, but see the notes above".to_owned());
        } else if self.found.is_empty() {
            lines.push(format!("  {} no problems found", style.good("✓")));
        }
        let exit = (!self.found.is_empty()).then_some(Kind::Failed);
        Output { exit, ..Output::new(json!(self), lines.join("\n")) }
    }
}

/// For a strict workload, only the status shows this. A dry run has no status, so the node list is used instead.
fn has_no_failover(workload: &Workload) -> bool {
    workload.has_no_failover() || workload.status.is_none() && workload.spec.on.len() == 1
}

/// Reports all obstacles, and how long a failover takes (AV-4, AV-54).
pub(super) fn report(workload: &Workload) -> Report {
    let found = workload.status.as_ref().map_or_default(|status| findings(workload, status));
    let redirect = super::text::redirected_check(workload);
    let redirect = redirect.map(|(message, hint)| finding("AVAILABILITY_CHECK_REDIRECTED", message, hint));
    let mut notes: Vec<_> = notes(workload).into_iter().chain(redirect).collect();
    let loopback = super::text::loopback_warning(workload);
    notes.extend(loopback.map(|(message, hint)| finding("AVAILABILITY_LOOPBACK", message, hint)));
    let mut promises = promises(workload);
    notes.extend(workload.status.as_ref().and_then(super::room::shortage));
    match workload.status.as_ref().and_then(super::room::for_failover) {
        Some(Ok(capacity)) => promises.push(capacity),
        Some(Err(note)) => notes.push(note),
        None => {}
    }
    promises.extend(order_of_services(workload));
    if forwarded::has_urls(&workload.spec)
        && workload.status.as_ref().is_some_and(|status| status.loopback == Some(false))
    {
        promises.push(format!("{}. {}", forwarded::EFFECT, forwarded::REMEDY));
    }
    let anchor =
        workload.spec.containers.as_ref().and_then(ContainerSpec::anchor).filter(|_| workload.spec.on.len() == 1);
    promises.extend(anchor.map(|anchor| format!("it cannot fail over to another node, because it {}", anchor.reason)));
    Report { promises, found, notes, has_outage: losses::has_outage(workload), to_create: BTreeSet::new() }
}

/// Describes the delay that dependencies between a project's services add to each start, and therefore to a failover.
fn order_of_services(workload: &Workload) -> Option<String> {
    let services = &workload.status.as_ref()?.replicas.first()?.services;
    let seconds = services.iter().map(|service| service.waits_seconds_max).max().filter(|seconds| *seconds > 0);
    let one_offs = some(services.iter().filter(|service| service.is_one_off).map(|service| &service.name));
    let waits = seconds.map(|seconds| format!("up to {seconds} s for health checks"));
    let runs = (!one_offs.is_empty()).then(|| format!("until {one_offs} has finished"));
    let parts: Vec<String> = waits.into_iter().chain(runs).collect();
    (!parts.is_empty())
        .then(|| format!("on every start and failover, services wait for dependencies: {}", parts.join(", and ")))
}

/// Returns notes on where a container workload is less available than its kind allows.
fn notes(workload: &Workload) -> Vec<Obstacle> {
    let name = &workload.name;
    let spec = &workload.spec;
    let Some(containers) = &spec.containers else { return Vec::new() };
    let kind = WorkloadKind::new(spec.kind());
    let could_overlap = match kind {
        WorkloadKind::Deployment | WorkloadKind::Compose => true,
        WorkloadKind::Process | WorkloadKind::Container => false,
    };
    let mut notes = Vec::new();
    // A workload with data cannot have a second replica, and only a deployment can run two on the same node.
    let is_free = containers.anchor().is_none();
    let update = if kind.has_services() { "each update of a service that cannot overlap" } else { "each update" };
    if is_free
        && spec.policy.mode().needs_lease()
        && could_overlap
        && !(kind.has_services() && has_no_failover(workload))
    {
        let message = format!("{update} causes brief downtime, because strict mode stops the old replica first");
        let hint = format!("If replicas can safely overlap: postroad workload set {name} --mode available");
        notes.push(finding("AVAILABILITY_UPDATE_GAP", message, hint));
    } else if is_free && kind.has_services() && has_no_failover(workload) {
        let message = format!("{update} causes brief downtime, because no other node may run the new version");
        let hint = "If a service can safely run twice, set deploy.update_config.order: start-first for it";
        notes.push(finding("AVAILABILITY_UPDATE_GAP", message, hint));
    }
    if containers.is_untied {
        let message = "two replicas can run if a node and its keeper both die, because its containers keep running \
            when the keeper is killed";
        let hint = format!("Unless you need to attach a debugger, run: postroad workload set {name} --tie on");
        notes.push(finding("AVAILABILITY_UNTIED", message.to_owned(), hint));
    }
    let candidates = workload.status.iter().flat_map(|status| &status.candidates);
    let podman: Vec<_> =
        candidates.filter(|host| host.engine.as_ref().is_some_and(|engine| engine.starts_with("Podman"))).collect();
    if !podman.is_empty() {
        let nodes = some(podman.iter().map(|candidate| &candidate.node));
        let message =
            format!("the engine on {nodes} is Podman, which only runs a container's own health check under systemd");
        let hint = format!("Add a Postroad health check: postroad workload set {name} --port 80 --health /healthz");
        notes.push(finding("AVAILABILITY_PODMAN", message, hint));
    }
    notes
}

/// Describes how failures affect the workload's clients: the rules of its mode, then the forecast for each failure.
pub(super) fn promises(workload: &Workload) -> Vec<String> {
    let mut promises = rules_of_mode(workload);
    if let Some(status) = &workload.status {
        promises.extend(postroad_admin::model::losses::lines(status));
    }
    promises
}

/// Returns the rules that follow from the spec alone. The verdict covers whether the cluster can actually fail over.
fn rules_of_mode(workload: &Workload) -> Vec<String> {
    let spec = &workload.spec;
    if has_no_failover(workload) {
        let only_node = workload.status.as_ref().and_then(|status| status.only_node.clone());
        return vec![
            format!("it has no failover: it runs only on {}", only_node.unwrap_or_else(|| spec.on.join(", "))),
            "it needs no lease, so it keeps running if that node is cut off, and restarts after a reboot without a \
             control node"
                .to_owned(),
        ];
    }
    let replacement =
        format!("a replica is replaced once its node is unreachable for {} s", spec.policy.replace_after_seconds);
    match spec.policy.mode() {
        Mode::Available => {
            let update = if WorkloadKind::new(spec.kind()).updates_in_second_slot() {
                "an update starts next to the old replica on the same node, and gets the connections once it is ready"
            } else {
                "a change starts the new replica before it stops the old one, if another node is free"
            };
            let overlap = "two replicas may write concurrently, because a cut-off node keeps running its replica";
            vec![replacement, update.to_owned(), overlap.to_owned()]
        }
        Mode::Replicated => vec![replacement],
        Mode::Strict => rules_of_lease(workload),
    }
}

/// Returns the rules of strict mode, which follow from the lease terms.
fn rules_of_lease(workload: &Workload) -> Vec<String> {
    let terms: Terms = workload.spec.failover.terms();
    let takeover = if data::status(workload).is_some() || data::has_standby(&workload.spec) {
        "it runs only on the owner of its data, so failover requires a promotion".to_owned()
    } else {
        let seconds = terms.duration.as_secs();
        format!("failover takes {seconds} s for the failed node's lease to expire, plus the workload's startup time")
    };
    let tolerated_outage = format::duration(terms.usable().saturating_sub(terms.ending()));
    vec![
        takeover,
        format!(
            "a node stops its replica if it cannot reach a majority of the workload's relays for {tolerated_outage}"
        ),
    ]
}

fn findings(workload: &Workload, status: &WorkloadStatus) -> Vec<Obstacle> {
    let name = &workload.name;
    let mut found = Vec::new();
    let mut add = |code, message: String, hint: String| found.push(finding(code, message, hint));
    let details_hint = || format!("For details: postroad workload show {name}");
    if !matches!(status.state, WorkloadState::Running | WorkloadState::Stopped) {
        let reason = status.reason.clone().unwrap_or_default();
        add("AVAILABILITY_NOT_REACHED", format!("it is {}: {reason}", status.state.as_str()), details_hint());
    }
    for candidate in &status.candidates {
        if let Some(obstacle) = &candidate.obstacle {
            add("AVAILABILITY_NODE_UNFIT", format!("{} cannot run it: {obstacle}", candidate.node), details_hint());
        }
    }
    for voter in &status.voters {
        if let Some(obstacle) = &voter.obstacle {
            add(
                "AVAILABILITY_FEW_RELAYS",
                format!("relay {} cannot vote on it: {obstacle}", voter.relay),
                details_hint(),
            );
        }
    }
    if losses::has_no_spare(workload, status) {
        let hint = if status.candidates.iter().any(|candidate| candidate.is_preparing) {
            format!("Wait until another node has the images: postroad workload show {name}")
        } else if workload.spec.on.is_empty() && workload.spec.containers.is_some() {
            "Enable containers on another host: set run = \"on\" and engine under [workload] in its postroad.toml"
                .to_owned()
        } else if workload.spec.on.is_empty() {
            "Enable workloads on another host: set run = \"on\" under [workload] in its postroad.toml".to_owned()
        } else {
            format!(
                "Allow another node: postroad workload set {name} --on NODE. If it must stay on its host, disable \
                 failover instead: postroad workload disable {name}"
            )
        };
        add("AVAILABILITY_NO_SPARE", "no other node can currently run it".to_owned(), hint);
    }
    for (node, left) in &status.single_points {
        let missing = status.voters.iter().find(|voter| voter.obstacle.is_some());
        let hint = if status.unreached.is_empty()
            && let Some(voter) = missing
        {
            format!("Find out why {} is not voting: postroad workload show {name}", voter.relay)
        } else if status.unreached.is_empty() {
            "Failover requires three separate hosts. Bring back any that are down, or add one: postroad node add TARGET"
                .to_owned()
        } else if loses_control_quorum(status, node) {
            "Bring back the control nodes that are down: postroad control list".to_owned()
        } else {
            format!("Bring back {}: postroad status", some(status.unreached.iter().map(|(node, _)| node)))
        };
        add("AVAILABILITY_SINGLE_POINT", format!("it cannot survive losing the host of {node}: {left}"), hint);
    }
    if let Some(original) = &status.original
        && let Some(problem) = &original.problem
    {
        let message = format!("its original {} on {}: {problem}", original.name, original.node);
        add("AVAILABILITY_ORIGINAL", message, details_hint());
    }
    let is_untied = workload.spec.containers.as_ref().is_some_and(|containers| containers.is_untied);
    for replica in &status.replicas {
        if let Some(gap) = &replica.gap {
            let hint = if is_untied {
                format!("Have the kernel kill the containers with their keeper: postroad workload set {name} --tie on")
            } else if workload.spec.containers.is_some() {
                "Run its node as root, on a host with only cgroup v2 and with kernel.yama.ptrace_scope below 3"
                    .to_owned()
            } else {
                "Run its node as root, on a host with cgroup v2".to_owned()
            };
            add("AVAILABILITY_WEAK_HOST", format!("on {}, {gap}", replica.node), hint);
        }
    }
    found
}

/// Returns whether losing this node's host breaks the quorum of the control nodes rather than of the voting relays.
fn loses_control_quorum(status: &WorkloadStatus, node: &str) -> bool {
    let forecasts = status.verdict.iter().flat_map(|verdict| &verdict.hosts);
    let mut node_forecasts =
        forecasts.filter(|forecast| forecast.name == node || forecast.replicas.iter().any(|on| on == node));
    node_forecasts.any(|forecast| {
        let lost_majority = forecast.reasons.iter().find(|reason| reason.is_lost_majority());
        matches!(lost_majority, Some(Reason::TooFewControlNodes { .. }))
    })
}

#[cfg(test)]
mod tests {
    use postroad_api::types::WorkloadSpec;
    use postroad_cluster::workload::{policy::Policy, view::ReplicaUsage};
    use postroad_core::time::WallTime;

    use super::*;

    fn output(workload: &Workload, style: Style) -> Output {
        report(workload).output(&workload.name, style)
    }

    // Every obstacle is listed with its code, including the missing second node.
    #[test]
    fn every_obstacle_has_a_code() {
        let status = json!({
            "name": "api", "state": "down", "wanted": 1, "failover": "fast", "copies": [],
            "candidates": [{ "node": "web-1", "obstacle": "it is unreachable" }],
            "voters": [{ "relay": "fra-1", "obstacle": "it is unreachable" }],
            "single_points": [["web-1", "1 of 3 relays would be left"]],
        });
        let workload = json!({ "name": "api", "spec": {}, "made": WallTime(0), "changed": 1, "status": status });
        let checked = output(&serde_json::from_value(workload).unwrap(), Style::default());
        assert_eq!(checked.exit, Some(Kind::Failed));
        for code in ["_NOT_REACHED", "_NODE_UNFIT", "_FEW_RELAYS", "_NO_SPARE", "_SINGLE_POINT"] {
            assert!(checked.human.contains(&format!("(AVAILABILITY{code})")), "{}", checked.human);
        }
    }

    #[test]
    fn single_point_advice_names_group_that_lost_quorum() {
        for (kind, advice) in [("too-few-control-nodes", "postroad control list"), ("too-few-voters", "Bring back r")] {
            let reasons = json!([{ "kind": kind, "left": 1, "all": 3 }]);
            let forecast = json!({ "name": "a", "replicas": ["a"], "outcome": "stops", "reasons": reasons });
            let mut workload = running(&json!({ "hosts": [forecast] }));
            let status = workload.status.as_mut().unwrap();
            status.single_points = vec![("a".to_owned(), "too few would be left".to_owned())];
            status.unreached = vec![("r".to_owned(), "it is unreachable".to_owned())];
            let checked = output(&workload, Style::default());
            assert!(checked.human.contains(advice), "{}", checked.human);
        }
    }

    #[test]
    fn workload_without_voter_quorum_is_not_reported_as_surviving() {
        for (silent, keeps_running) in [(&["b"][..], true), (&["b", "c"], false)] {
            let mut workload = running(&json!({}));
            let status = workload.status.as_mut().unwrap();
            status.voters =
                serde_json::from_value(json!(["a", "b", "c"].map(|relay| json!({ "relay": relay })))).unwrap();
            status.unreached = silent.iter().map(|node| ((*node).to_owned(), String::new())).collect();
            let text = output(&workload, Style::default()).human;
            let survives = row("if any one host fails:", "it keeps running");
            assert_eq!(text.contains(&survives), keeps_running, "{text}");
            assert_eq!(text.contains("it stops until the voting relays b, c are back"), !keeps_running, "{text}");
        }
    }

    /// A row of the survival forecast, padded to the width of "if all control node hosts fail:".
    fn row(failure: &str, effect: &str) -> String {
        format!("{failure:<31} {effect}")
    }

    /// A strict workload that runs on `a`.
    fn running(verdict: &serde_json::Value) -> Workload {
        let replica = json!({ "node": "a", "epoch": 1, "since": 0, "is_old": false, "usage": ReplicaUsage::default() });
        let status = json!({
            "name": "api", "state": "running", "wanted": 1, "failover": "fast", "copies": [replica], "next": "b",
            "candidates": [], "voters": [], "verdict": verdict,
        });
        serde_json::from_value(json!({ "name": "api", "spec": {}, "made": 0, "changed": 1, "status": status })).unwrap()
    }

    #[test]
    fn prints_outcome_of_each_failure_scenario() {
        let few_voters = json!([{ "kind": "too-few-voters", "left": 1, "all": 3 }]);
        let verdict = json!({
            "hosts": [{ "replicas": ["a"], "outcome": "taken-over", "successors": ["b"], "after_seconds": 9 }],
            "sites": [{ "name": "ams", "outcome": "stops", "reasons": few_voters }],
            "control_nodes": { "outcome": "keeps-serving" },
            "during_outage": { "nodes": ["b"] },
        });
        let checked = output(&running(&verdict), Style::default());
        for line in [
            row("if a fails:", "it fails over to b after about 9 s"),
            row(
                "if site ams fails:",
                "it stops, because its lease would lose quorum (1 of 3 voting relays left, 2 required)",
            ),
            row("if all control node hosts fail:", "it keeps running, and can still fail over to b"),
        ] {
            assert!(checked.human.contains(&line), "{}", checked.human);
        }
        assert_eq!(checked.exit, None);
    }

    #[test]
    fn last_line_reports_when_a_failure_would_stop_the_workload() {
        for (outcome, ending) in [("keeps-serving", "no problems found"), ("stops", "some of the failures above")] {
            let checked = output(&running(&json!({ "control_nodes": { "outcome": outcome } })), Style::default());
            assert!(checked.human.ends_with(ending), "{}", checked.human);
            assert_eq!(checked.exit, None);
            assert!(checked.data.get("has_outage").is_none());
        }
    }

    #[test]
    fn reports_data_owner_on_control_node_as_the_cause() {
        let reasons = json!([{ "kind": "standby-lost" }, { "kind": "too-few-control-nodes", "left": 0, "all": 3 }]);
        let mut workload = running(&json!({
            "control_nodes": { "replicas": ["a"], "outcome": "stops", "reasons": reasons },
            "advice": "its votes move",
        }));
        workload.status.as_mut().unwrap().data = Some(Box::default());
        let text = output(&workload, Style::default()).human;
        assert!(
            text.contains("its replica on a is lost; it stops, because a promotion requires the control nodes"),
            "{text}"
        );
        assert!(text.contains("keep its data on a host that is not") && !text.contains("its votes move"), "{text}");
    }

    #[test]
    fn busy_cpu_still_counts_as_failover_capacity() {
        for (taken, is_explained) in [(200, true), (0, false)] {
            let mut workload = running(&serde_json::Value::Null);
            let status = workload.status.as_mut().unwrap();
            let capacity = json!({
                "total": { "memory_bytes": 0, "cpu_percent": 200 },
                "taken": { "memory_bytes": 0, "cpu_percent": taken },
            });
            status.candidates = serde_json::from_value(json!([{ "node": "b", "capacity": capacity }])).unwrap();
            status.need.cpu_percent = 10;
            let text = output(&workload, Style::default()).human;
            assert!(text.contains("there is enough capacity for a failover"), "{text}");
            assert_eq!(text.contains("a busy CPU would only slow it down"), is_explained, "{text}");
        }
    }

    #[test]
    fn omits_failover_forecast_when_node_runs_an_older_release() {
        let text = output(&running(&serde_json::Value::Null), Style::default()).human;
        assert!(text.contains("responding node runs an older release") && !text.contains("it fails over"), "{text}");
    }

    // A deliberate choice by the operator is a note, not an obstacle.
    #[test]
    fn adds_notes_for_strict_deployment_and_untied_containers() {
        let spec = json!({ "containers": { "kind": "deployment", "is_untied": true } });
        let workload = json!({ "name": "api", "spec": spec, "made": 0, "changed": 1 });
        let checked = output(&serde_json::from_value(workload).unwrap(), Style::default());
        let codes: Vec<_> = checked.data["notes"].as_array().unwrap().iter().map(|note| &note["code"]).collect();
        assert_eq!(codes, ["AVAILABILITY_UPDATE_GAP", "AVAILABILITY_UNTIED"]);
        assert!(checked.human.ends_with("see the notes above"), "{}", checked.human);
        assert_eq!(checked.exit, None);
    }

    #[test]
    fn suggests_loopback_off_or_trusted_proxy_setting_as_appropriate() {
        for (in_effect, chosen, is_noted, names_trust) in [
            (Some(true), None, true, false),
            (Some(true), Some(true), false, false),
            (Some(false), None, false, true),
            (None, None, false, false),
        ] {
            let mut workload = running(&serde_json::Value::Null);
            workload.spec.port = Some(80);
            workload.spec.from.insert("a".to_owned(), "https://a.test".to_owned());
            workload.spec.loopback = chosen;
            workload.status.as_mut().unwrap().loopback = in_effect;
            let text = output(&workload, Style::default()).human;
            assert_eq!(text.contains("postroad workload set api --loopback off"), is_noted, "{text}");
            assert_eq!(text.contains("FORWARDED_ALLOW_IPS=*"), names_trust, "{text}");
        }
    }

    // AV-54: the check states what is guaranteed and what is not.
    #[test]
    fn av54_reported_guarantees_follow_from_the_policy() {
        let mut workload = Workload {
            name: "api".parse().unwrap(),
            spec: WorkloadSpec::default(),
            made: WallTime(0),
            changed: 1,
            status: None,
            certificates: Vec::new(),
            rollouts: Vec::new(),
            as_of: 1,
            entry: None,
            default_stop_timeout_seconds: None,
        };
        let text = output(&workload, Style::default()).human;
        assert!(text.contains("failover takes 8 s") && text.contains("workload's relays for 3 s"), "{text}");
        workload.spec.policy.replicas = 3;
        let text = output(&workload, Style::default()).human;
        assert!(text.contains("is unreachable for 15 s"), "{text}");
        workload.spec.policy = Policy::AVAILABLE;
        let text = output(&workload, Style::default()).human;
        assert!(text.contains("two replicas may write"), "{text}");
        assert!(text.contains("a replica is replaced") && text.contains(NOT_COVERED), "{text}");
        workload.spec.on = vec!["web-1".to_owned()];
        let text = output(&workload, Style::default()).human;
        assert!(text.contains("no failover: it runs only on web-1"), "{text}");
    }
}
