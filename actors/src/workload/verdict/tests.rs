//! Table-driven tests of verdicts for fleets, workloads and losses. Each letter is a node.

use postroad_cluster::{failure_domain::FailureDomain, workload::view::Capacity};

use super::{
    facts::{FreeNodes, Lease, Spares, Standby, Succession, Voters},
    *,
};

fn nodes(letters: &str) -> Vec<String> {
    letters.chars().map(String::from).collect()
}

/// A dash stands for a voter that is down.
fn voters(letters: &str) -> Voters {
    Voters { all: letters.len(), working: nodes(&letters.replace('-', "")) }
}

/// The nodes a to g, each on its own host.
fn fleet(controls: &str, relays: &str) -> Fleet {
    Fleet {
        nodes: nodes("abcdefg").into_iter().map(|node| (node, FailureDomain::default())).collect(),
        control_nodes: nodes(controls),
        control_voters: voters(controls),
        relays: nodes(relays),
        missed: BTreeMap::new(),
    }
}

fn with_domain(mut fleet: Fleet, members: &str, edit: impl Fn(&mut FailureDomain)) -> Fleet {
    for member in nodes(members) {
        edit(fleet.nodes.get_mut(&member).unwrap());
    }
    fleet
}

/// The host is named like its first node.
fn with_shared_host(fleet: Fleet, members: &str) -> Fleet {
    with_domain(fleet, members, |domain| domain.host = members[..1].parse().ok())
}

fn free(letters: &str) -> FreeNodes {
    FreeNodes { ready: nodes(letters), pending: Vec::new() }
}

fn workload(replicas: &str, succession: Succession) -> Workload {
    Workload {
        replicas: nodes(replicas),
        awaits_start: false,
        lease: None,
        succession,
        waits_seconds: 15,
        need: Amount::default(),
        capacities: BTreeMap::new(),
        consumers: Vec::new(),
        urls: Vec::new(),
    }
}

fn with_lease(workload: Workload, relays: &str) -> Workload {
    Workload { lease: Some(Lease { voters: voters(relays), supporters: voters(relays) }), ..workload }
}

fn strict(holder: &str, others: &str, relays: &str) -> Workload {
    with_lease(workload(holder, Succession::ByLease(free(others))), relays)
}

/// The first two free nodes are its spares.
fn placed(replicas: &str, others: &str, relays: &str) -> Workload {
    let spares = Spares { nodes: nodes(others).into_iter().take(2).collect(), voters: voters(relays) };
    workload(replicas, Succession::ByPlacement { free: free(others), prefers_capacity: true, spares: Ok(spares) })
}

/// The owner is d, and the standby e has a copy that may be promoted automatically.
fn with_data(edit: impl FnOnce(&mut Standby)) -> Workload {
    let mut standby = Standby {
        node: Some("e".to_owned()),
        can_start: true,
        is_lease_confirmed: true,
        loss_seconds: 60,
        max_loss_seconds: Some(60),
    };
    edit(&mut standby);
    with_lease(workload("d", Succession::ByPromotion(standby)), "abc")
}

fn verdict_on(fleet: &Fleet, workload: Workload) -> Verdict {
    judge(fleet, &[workload]).remove(0)
}

fn line(forecast: &Forecast) -> String {
    let reasons: Vec<String> = forecast.reasons.iter().map(|reason| format!("{reason:?}")).collect();
    let text = format!("{:?} {} {}", forecast.outcome, forecast.successors.concat(), reasons.join(" "));
    text.split_whitespace().collect::<Vec<_>>().join(" ")
}

fn lines(forecasts: &[Forecast]) -> Vec<String> {
    forecasts.iter().map(|forecast| format!("{}: {}", forecast.name, line(forecast))).collect()
}

#[track_caller]
fn assert_hosts(fleet: &Fleet, workload: Workload, expected: &[&str]) {
    assert_eq!(lines(&verdict_on(fleet, workload).hosts), expected);
}

#[test]
fn lease_failover_needs_another_candidate_and_a_voter_quorum() {
    let apart = fleet("abc", "abc");
    assert_hosts(&apart, strict("a", "bc", "abc"), &["a: TakenOver b"]);
    assert_hosts(&apart, strict("d", "", "abc"), &["d: Stops NoOtherNode"]);
    assert_hosts(
        &apart,
        strict("a", "d", "ab-"),
        &["a: Stops TooFewVoters { left: 1, all: 3 }", "b: Stops TooFewVoters { left: 1, all: 3 }"],
    );
    assert_hosts(&fleet("a", "abc"), strict("a", "b", "abc"), &["a: TakenOver b"]);

    let waiting = Succession::ByLease(FreeNodes { ready: Vec::new(), pending: nodes("e") });
    assert_hosts(&apart, with_lease(workload("d", waiting), "abc"), &["d: Stops NotReadyYet"]);
}

#[test]
fn voter_that_does_not_support_the_holder_does_not_count_for_its_lease() {
    let lease = Lease { voters: voters("abc"), supporters: voters("ab-") };
    let cut_off = Workload { lease: Some(lease), ..strict("a", "d", "abc") };
    assert_hosts(&fleet("abc", "abc"), cut_off, &["a: TakenOver d", "b: TakenOver d TooFewVoters { left: 1, all: 3 }"]);
}

#[test]
fn forecast_uses_only_the_paths_that_work() {
    let behind_firewall =
        |relays: &str| Fleet { missed: [("g".to_owned(), nodes(relays))].into(), ..fleet("abc", "abc") };
    let used_by_g = |workload: Workload| Workload { consumers: nodes("g"), ..workload };
    let cut_off = "CutOff { node: \"g\" }";
    for (missed, workload, lost, expected) in [
        ("bc", used_by_g(placed("d", "e", "abc")), "a", Some(format!("Unreachable {cut_off}"))),
        ("bc", used_by_g(placed("d", "e", "abc")), "b", None),
        ("c", used_by_g(strict("d", "e", "abc")), "a", None),
        ("c", used_by_g(strict("a", "e", "abc")), "a", Some(format!("Unreachable e {cut_off}"))),
        ("c", strict("a", "g", "abc"), "a", Some(format!("Stops {cut_off}"))),
        ("c", strict("a", "ge", "abc"), "a", Some("TakenOver e".to_owned())),
        ("bc", placed("a", "g", "abc"), "a", Some(format!("Stops {cut_off}"))),
        ("bc", placed("g", "e", "abc"), "a", Some(format!("TakenOver e {cut_off}"))),
    ] {
        let verdict = verdict_on(&behind_firewall(missed), workload);
        assert_eq!(verdict.hosts.iter().find(|forecast| forecast.name == lost).map(line), expected);
    }
}

#[test]
fn nodes_on_one_host_fail_together() {
    for (members, workload, expected) in [
        ("de", strict("d", "ef", "abc"), vec!["d: TakenOver f"]),
        ("de", strict("d", "e", "abc"), vec!["d: Stops NoOtherNode"]),
        ("de", placed("de", "", "abc"), vec!["d: Stops NoOtherNode"]),
        ("de", with_data(|_| {}), vec!["d: Stops StandbyLost"]),
        ("ab", strict("d", "e", "abc"), vec!["a: Stops TooFewVoters { left: 1, all: 3 }", "d: TakenOver e"]),
    ] {
        assert_hosts(&with_shared_host(fleet("abc", "abc"), members), workload, &expected);
    }
}

#[test]
fn replica_is_replaced_by_the_leader_or_by_spares_without_a_leader() {
    let three = fleet("abc", "abc");
    assert_hosts(&three, placed("a", "bc", "abc"), &["a: TakenOver b"]);
    assert_hosts(&three, placed("ab", "c", "abc"), &["a: KeepsServing c", "b: KeepsServing c"]);
    assert_hosts(&three, placed("ab", "", "abc"), &["a: FewerReplicas NoOtherNode", "b: FewerReplicas NoOtherNode"]);

    let single = fleet("a", "abc");
    let stepped_in = verdict_on(&single, placed("a", "b", "abc"));
    assert_eq!(lines(&stepped_in.hosts), ["a: TakenOver b"]);
    assert_eq!(stepped_in.hosts[0].after_seconds, Some(20));
    assert_hosts(
        &single,
        placed("a", "b", "ab-"),
        &["a: Stops TooFewControlNodes { left: 0, all: 1 } TooFewSpareVoters { left: 1, all: 3 }"],
    );

    let without_spares =
        || Succession::ByPlacement { free: free("c"), prefers_capacity: true, spares: Err(Reason::TooFewRelays) };
    let stops = "a: Stops TooFewControlNodes { left: 0, all: 1 } TooFewRelays";
    assert_hosts(&single, workload("a", without_spares()), &[stops]);
    assert_hosts(&single, workload("b", without_spares()), &["b: TakenOver c"]);
}

#[test]
fn promotion_needs_a_ready_standby_both_quorums_and_a_recent_copy() {
    let three = fleet("abc", "abc");
    for (workload, expected) in [
        (with_data(|_| {}), "d: Promoted e"),
        (with_data(|standby| standby.loss_seconds = 61), "d: Stops e CopyTooOld"),
        (with_data(|standby| standby.max_loss_seconds = None), "d: Stops e NeedsPromotion"),
        (with_data(|standby| standby.node = None), "d: Stops NoCopy"),
        (with_data(|standby| standby.can_start = false), "d: Stops StandbyUnfit"),
        (with_data(|standby| standby.is_lease_confirmed = false), "d: Stops NotReadyYet"),
    ] {
        assert_hosts(&three, workload, &[expected]);
    }
    assert_hosts(&fleet("d", "abc"), with_data(|_| {}), &["d: Stops TooFewControlNodes { left: 0, all: 1 }"]);
}

#[test]
fn hosts_sharing_power_or_network_fail_together_as_a_site() {
    let east = with_domain(fleet("abc", "abc"), "abd", |domain| {
        domain.power = "east".parse().ok();
        domain.network = "east".parse().ok();
    });
    let uplink = with_domain(east, "ef", |domain| domain.network = "uplink".parse().ok());
    let sites = with_domain(uplink, "g", |domain| domain.power = "alone".parse().ok());
    for (workload, expected) in [
        (strict("g", "c", "abc"), vec!["east: Stops TooFewVoters { left: 1, all: 3 }"]),
        (strict("e", "fg", "ceg"), vec!["uplink: TakenOver g"]),
        (placed("efg", "c", "abc"), vec!["uplink: FewerReplicas c NoOtherNode"]),
        (placed("d", "ag", "cef"), vec!["east: TakenOver g"]),
    ] {
        assert_eq!(lines(&verdict_on(&sites, workload).sites), expected);
    }
}

// AV-50
#[test]
fn surviving_the_loss_of_all_control_nodes_needs_relays_on_other_hosts() {
    let few_voters = Reason::TooFewVoters { left: 1, all: 3 };
    let no_leader = Reason::TooFewControlNodes { left: 0, all: 3 };
    for (workload, outcome, successors, reason) in [
        (strict("f", "g", "abd"), "Stops TooFewVoters { left: 1, all: 3 }", "", Some(few_voters.clone())),
        (strict("f", "ag", "ade"), "KeepsServing", "g", None),
        (strict("a", "bg", "ade"), "TakenOver g", "g", None),
        (strict("d", "g", "ade"), "KeepsServing", "", Some(few_voters)),
        (placed("af", "ge", "ade"), "KeepsServing g", "ge", None),
        (placed("f", "ab", "ade"), "KeepsServing", "", Some(Reason::NoSpare)),
        (placed("d", "g", "ade"), "KeepsServing", "", Some(Reason::TooFewSpareVoters { left: 1, all: 3 })),
        (with_lease(with_data(|_| {}), "efg"), "KeepsServing", "", Some(no_leader)),
        (workload("f", Succession::Never(Reason::OnlyNode)), "KeepsServing", "", Some(Reason::OnlyNode)),
    ] {
        let verdict = verdict_on(&fleet("abc", "abcde"), workload);
        assert_eq!(line(&verdict.control_nodes), outcome);
        assert_eq!(verdict.during_outage.nodes, nodes(successors), "{outcome}");
        assert_eq!(verdict.during_outage.reasons.last(), reason.as_ref(), "{outcome}");
    }
}

#[test]
fn clients_need_a_node_that_serves_the_url_and_a_relay() {
    let served_by = |consumers: &str| Workload {
        consumers: nodes(consumers),
        urls: vec![("http://*".to_owned(), nodes(consumers))],
        ..placed("de", "f", "abc")
    };
    let with_replicas = |first: &'static str| [first, "d: KeepsServing f", "e: KeepsServing f"];
    let one_relay = fleet("a", "a");
    assert_hosts(&one_relay, served_by("de"), &["d: KeepsServing f", "e: KeepsServing f"]);
    assert_hosts(&one_relay, served_by("bc"), &with_replicas("a: Unreachable NoRelay"));
    assert_hosts(
        &fleet("abc", "abc"),
        served_by("b"),
        &with_replicas("b: Unreachable NoIngress { url: \"http://*\" }"),
    );
    assert_eq!(verdict_on(&one_relay, served_by("")).unserved, ["http://*"]);
}

#[test]
fn failover_capacity_is_shared_and_only_a_leader_tries_other_nodes() {
    let need = Amount { memory_bytes: 6, cpu_percent: 0 };
    let capacity = Capacity { total: Amount { memory_bytes: 11, cpu_percent: 100 }, ..Capacity::default() };
    let sized = |workload: Workload| Workload {
        need,
        capacities: nodes("ef").into_iter().map(|node| (node, capacity)).collect(),
        ..workload
    };
    let workloads = [strict("d", "ef", "abc"), placed("d", "ef", "abc"), strict("d", "ef", "abc")].map(sized);
    let verdicts = judge(&fleet("abc", "abc"), &workloads);
    let found: Vec<String> = verdicts.iter().map(|verdict| line(&verdict.hosts[0])).collect();
    assert_eq!(found, ["TakenOver e", "TakenOver f", "TakenOver e NoRoom"]);
}
