//! `postroad workload check`: reports which failures a workload would survive, and what limits its availability.

pub(super) mod addresses;
mod findings;
pub(super) mod forwarded;
mod losses;
mod promises;
mod report;
pub(super) mod standby;
pub(super) mod stored;

use std::collections::BTreeSet;

use postroad_api::types::Workload;
use postroad_cluster::workload::container::ContainerSpec;

use self::{
    findings::{findings, notes},
    promises::order_of_services,
};
pub(super) use self::{
    promises::promises,
    report::{Report, finding},
};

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

#[cfg(test)]
mod tests {
    use postroad_api::types::WorkloadSpec;
    use postroad_cluster::{
        refusal::Kind,
        workload::{policy::Policy, view::ReplicaUsage},
    };
    use postroad_core::time::WallTime;
    use postroad_host::output::result::{Output, Style};
    use serde_json::json;

    use super::{report::NOT_COVERED, *};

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
