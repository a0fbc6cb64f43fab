//! Tests that each relay fault is detected by its own check and produces one step.

use std::time::Duration;

use postroad_actors::{
    problem::{Problem, Severity},
    relays::status::{Relay, RelayService, RelayState, Relays},
    status::CanLose,
};
use postroad_cluster::{failure_domain::FailureDomain, id::NodeId, relays::view::RelayView};

use super::{Diagnosis, Verdict, diagnose};
use crate::model::{
    fleet_checks::tests::card,
    node_stats::{NodeStats, SessionStats},
    overview::{NodeCard, Overview},
};

const NAMES: [&str; 5] = ["ams", "fra", "par", "web", "db"];

/// A healthy cluster with the control node `ams`, the relays `fra` and `par`, and the nodes `web` and `db`.
pub(crate) fn fleet() -> Overview {
    let relay = |(id, name): (u64, &&str)| {
        let address = format!("{name}:9443");
        let domain = FailureDomain::default();
        let view = RelayView {
            name: name.parse().unwrap(),
            address,
            domain,
            local: id == 1,
            ready: true,
            draining: false,
            is_unreachable: false,
            awaits_promotion: false,
        };
        Relay::agreed(NodeId(id), &view)
    };
    let session = |relay| SessionStats {
        relay: NodeId(relay),
        up: true,
        over_tcp: false,
        round_trip_us: Some(900),
        last_error: None,
    };
    let node = |(id, name): (u64, &str)| {
        let mut card = NodeCard { id: NodeId(id), ..card(name, 0) };
        let stats = card.heard.stats.as_mut().unwrap();
        stats.ways = (1..=3).map(session).collect();
        stats.relay = (id <= 3).then(RelayService::default);
        card
    };
    let cards: Vec<NodeCard> = (1..).zip(NAMES).map(node).collect();
    Overview {
        cluster: "harbour".to_owned(),
        node: "ams".to_owned(),
        now: cards[0].current().unwrap().now,
        severity: Severity::Ok,
        sentence: String::new(),
        can_lose: CanLose::default(),
        problems: Vec::new(),
        control: None,
        relays: Relays { list: (1..).zip(&NAMES[..3]).map(relay).collect(), ..Relays::default() },
        links: 1,
        health: postroad_actors::health::status::HealthSummary::default(),
        flows: postroad_actors::relays::status::Flows::default(),
        cards,
    }
}

pub(crate) fn stats<'a>(overview: &'a mut Overview, node: &str) -> &'a mut NodeStats {
    overview.cards.iter_mut().find(|card| card.name == node).unwrap().heard.stats.as_mut().unwrap()
}

/// Breaks a node's session with a relay.
pub(crate) fn cut(overview: &mut Overview, node: &str, relay: &str, reason: &str) {
    let session = &mut stats(overview, node).ways[NAMES.iter().position(|name| *name == relay).unwrap()];
    session.up = false;
    session.last_error = Some(reason.to_owned());
}

fn cut_all(overview: &mut Overview, reason: &str) {
    for node in NAMES {
        cut(overview, node, "fra", reason);
    }
}

fn silence(overview: &mut Overview) {
    overview.cards[1].heard.silence = Some("no answer".to_owned());
}

fn problem(code: &str, severity: Severity, message: &str) -> Problem {
    let code = code.to_owned();
    let subject = "link sql".to_owned();
    let since = postroad_core::time::WallTime(0);
    Problem { severity, code, subject, since, message: message.to_owned(), hint: "Mend it".to_owned(), local: false }
}

fn distrust(overview: &mut Overview) {
    let marked = problem("RELAY_DISTRUSTS_CLUSTER", Severity::Degraded, "it does not trust any");
    overview.problems.push(Problem { subject: "relay fra".to_owned(), ..marked });
    silence(overview);
    cut_all(overview, "n1 was revoked (CERTIFICATE_REVOKED)");
}

fn refuse_snapshots(overview: &mut Overview) {
    stats(overview, "fra").alerts.push(problem("SNAPSHOT_REFUSED", Severity::Degraded, "it is too new"));
}

fn lose_local_relay(overview: &mut Overview) {
    overview.relays.list[1].local = true;
    silence(overview);
    cut_all(overview, "no answer");
}

fn after(fault: fn(&mut Overview)) -> Diagnosis {
    let mut overview = fleet();
    fault(&mut overview);
    diagnose(&overview)
}

// RP-68, with `each_relay_fault_fails_its_check_first_and_suggests_saving_evidence_then_one_fix`,
// `unresolved_problems_fail_later_checks` and
// `bundle_includes_logs_of_affected_nodes_and_works_when_node_is_down`.
#[test]
fn a_healthy_fleet_passes_every_check_in_order() {
    let found = after(|_| {});
    let checks: Vec<&str> = found.checks.iter().map(|result| result.check.as_str()).collect();
    let expected = "relay process, identity, authorization, advertised address, listener, policy freshness, \
                    reachability, reconnects, links, database bindings, flows, assignments, warnings";
    assert_eq!(checks.join(", "), expected);
    assert!(found.checks.iter().all(|result| result.verdict == Verdict::Ok) && found.steps.is_empty(), "{found:#?}");
}

/// A fault, the first check that it fails, and part of the expected advice.
type Case = (fn(&mut Overview), &'static str, &'static str);

// A failure in one network should be fixed there, not by changing identities.
#[test]
fn each_relay_fault_fails_its_check_first_and_suggests_saving_evidence_then_one_fix() {
    let cases: [Case; 13] = [
        (|overview| _ = (silence(overview), cut_all(overview, "no answer")), "relay process", "On its host"),
        (
            |overview| _ = (silence(overview), cut_all(overview, "n2 shows another key")),
            "identity",
            "relay re-enroll fra",
        ),
        (|overview| stats(overview, "fra").watch.certificate_expires.0 = 1, "identity", "relay renew-certificate fra"),
        (
            |overview| stats(overview, "fra").watch.certificate_failure = Some("no".into()),
            "identity",
            "renew-certificate fra",
        ),
        (lose_local_relay, "relay process", "postroad node re-enroll fra"),
        (distrust, "authorization", "does not trust any of the cluster's policy signing keys. Mend it"),
        (refuse_snapshots, "authorization", "it is too new. Mend it"),
        (|overview| cut_all(overview, "no answer"), "advertised address", "port forward"),
        (|overview| overview.relays.list[1].state = RelayState::Pending, "advertised address", "relay.advertised"),
        (
            |overview| stats(overview, "fra").relay.as_mut().unwrap().tcp_failure = Some("in use".into()),
            "listener",
            "TCP port",
        ),
        (silence, "policy freshness", "cannot reach the control nodes"),
        (
            |overview| stats(overview, "fra").watch.snapshot_issued = Some(overview.now.before(Duration::from_mins(9))),
            "policy freshness",
            "9 min old",
        ),
        (|overview| cut(overview, "web", "fra", "CERTIFICATE_EXPIRED"), "reachability", "Do not change any identities"),
    ];
    for (fault, check, advice) in cases {
        let found = after(fault);
        let first = found.checks.iter().find(|result| result.verdict == Verdict::Failed);
        assert_eq!(first.map(|result| result.check.as_str()), Some(check), "{advice}: {found:#?}");
        let [save, step, again] = &found.steps[..] else { panic!("{advice}: {found:#?}") };
        assert!(save.starts_with("Before you restart anything") && again.starts_with("Afterwards"), "{found:#?}");
        assert!(step.contains(advice), "{advice}: {step}");
    }
}

// The sessions of a worker that just started are down, and the network is not to blame.
#[test]
fn restarting_worker_is_reported_as_only_cause() {
    for (subject, node) in [("node fra", "fra"), ("node web", "web"), ("node web on web", "web")] {
        let mut overview = fleet();
        let found = problem("WORKER_RESTARTS", Severity::Degraded, "it was restarted");
        overview.problems.push(Problem { subject: subject.to_owned(), ..found });
        cut(&mut overview, "web", "fra", "no answer");
        cut(&mut overview, node, "par", "no answer");
        let steps = diagnose(&overview).steps.join("\n");
        assert!(steps.contains("it was restarted. Mend it") && !steps.contains("firewall"), "{steps}");
    }
}

#[test]
fn unresolved_problems_fail_later_checks() {
    for (code, severity, check, verdict) in [
        ("NODE_SILENT", Severity::Degraded, "reconnects", Verdict::Failed),
        ("LINK_DOWN", Severity::Failing, "links", Verdict::Failed),
        ("BALANCER_ERROR", Severity::Degraded, "database bindings", Verdict::Failed),
        ("CIRCUIT_NO_SPARE", Severity::AtRisk, "flows", Verdict::Warning),
        ("REBALANCE_FAILED", Severity::Degraded, "assignments", Verdict::Failed),
        ("CONTROL_FEW_VOTERS", Severity::AtRisk, "warnings", Verdict::Warning),
    ] {
        let found = diagnose(&Overview { problems: vec![problem(code, severity, "it is so")], ..fleet() });
        let bad: Vec<_> = found.checks.iter().filter(|result| result.verdict != Verdict::Ok).collect();
        assert_eq!(
            bad.iter().map(|result| (result.check.as_str(), result.verdict)).collect::<Vec<_>>(),
            [(check, verdict)]
        );
        assert_eq!(found.steps, ["it is so. Mend it"]);
    }
}

#[test]
fn outage_is_listed_before_dead_relay_and_consequences_get_no_steps() {
    let mut overview = fleet();
    silence(&mut overview);
    cut_all(&mut overview, "no answer");
    let about = |subject: &str, problem| Problem { subject: subject.to_owned(), ..problem };
    overview.problems = vec![
        problem("LINK_LISTEN_FAILED", Severity::Failing, "the port is taken"),
        about("node fra", problem("NODE_SILENT", Severity::Degraded, "it is silent")),
        about("relay fra", problem("RELAY_UNREACHABLE", Severity::Degraded, "it is unreachable")),
        about("relays", problem("RELAYS_ONE", Severity::AtRisk, "one is left")),
        about("relays", problem("ONE_DOMAIN_CARRIES_ALL", Severity::Ok, "one carries all")),
    ];
    let steps = diagnose(&overview).steps;
    let [_, outage, relay, _] = &steps[..] else { panic!("{steps:#?}") };
    assert!(outage.starts_with("the port is taken") && relay.starts_with("relay fra: "), "{steps:#?}");
    assert_eq!(super::notes(&overview), ["one carries all. Mend it"]);
}

#[test]
fn stale_response_from_lost_relay_does_not_count_as_running() {
    let mut overview = fleet();
    cut_all(&mut overview, "no answer");
    overview.cards[1].heard.age_ms = Some(60_000);
    overview
        .problems
        .push(Problem { subject: "node fra".to_owned(), ..problem("NODE_SILENT", Severity::Degraded, "") });
    let steps = diagnose(&overview).steps;
    assert!(steps[1].contains("its process or host is down"), "{steps:#?}");
}

#[test]
fn lost_relay_gets_no_advice_about_its_disk_without_a_leader() {
    let mut overview = fleet();
    silence(&mut overview);
    cut_all(&mut overview, "no answer");
    assert!(diagnose(&overview).steps.join("\n").contains("If its disk is lost"));
    overview.problems.push(problem("CONTROL_NO_LEADER", Severity::Failing, "there is no leader"));
    let steps = diagnose(&overview).steps.join("\n");
    assert!(steps.contains("On its host, run: postroad status") && !steps.contains("If its disk is lost"), "{steps}");
}
