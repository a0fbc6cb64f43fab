//! Tests the judge with servers that die alone or together, servers that one prober cannot reach, and leader changes.

use core::net::IpAddr;

use postroad_core::time::WallTime;

use super::*;
use crate::{
    capability::{Applied, Entry},
    health::{
        route::routes,
        rules,
        server::{Protocol, ServerSpec},
        view::{ProbeError, ProbeFigures, ProbeReport, ProbeStep},
    },
    id::Version,
};

fn name(text: &str) -> Name {
    text.parse().unwrap()
}

/// A leader, and the state that its proposals change. Server `s3` runs on node 3.
struct Fleet {
    judge: Judge,
    records: HealthRecords,
    now_s: u64,
    counts: BTreeMap<(u64, u64), (u64, u16)>,
    entries: u64,
    /// How many addresses of `s1` are probed, and which node cannot reach which of them.
    addresses: u8,
    blocked: Vec<(u64, u8)>,
}

/// Returns whether a probe from a node to a server fails.
type Fails<'a> = &'a dyn Fn(u64, u64) -> bool;

impl Fleet {
    fn new(nodes: u64) -> Self {
        let spec = |node| ServerSpec {
            node: Some(NodeId(node)),
            address: Some(format!("s{node}:443")),
            routes: [name("web")].into(),
            ..ServerSpec::default()
        };
        let record = |node| ServerRecord {
            spec: spec(node),
            made: WallTime(0),
            changed: Version(1),
            verdict: None,
            mark: None,
            hidden: Vec::new(),
        };
        let servers = (1..=nodes).map(|node| (name(&format!("s{node}")), record(node))).collect();
        let records = HealthRecords { servers, ..HealthRecords::default() };
        let mut fleet = Self {
            judge: Judge::default(),
            records,
            now_s: 1_000,
            counts: BTreeMap::new(),
            entries: 1,
            addresses: 0,
            blocked: Vec::new(),
        };
        fleet.agree(nodes);
        fleet.on(Event::LeadershipChanged { term: Some(1) });
        fleet
    }

    fn agree(&mut self, nodes: u64) {
        let part = |node, kind: &str| Some(name(&format!("{kind}{node}")));
        let domain = |node| FailureDomain {
            host: part(node, "h"),
            power: part(node, "p"),
            network: part(node, "n"),
            zone: Some(name(if node <= nodes / 2 { "de" } else { "us" })),
        };
        let nodes = (1..=nodes).map(|node| (NodeId(node), (name(&format!("n{node}")), domain(node)))).collect();
        let agreed = Agreed {
            servers: self.records.servers.clone(),
            nodes,
            rules: Rules::default(),
            records_unreached: true,
            records_addresses: true,
        };
        self.on(Event::StateChanged { agreed: Box::new(agreed) });
    }

    fn on(&mut self, event: Event) -> Vec<Effect> {
        let mut effects = Vec::new();
        let now = MonotonicTime(self.now_s * 1_000_000_000);
        let turn = Turn { now, wall: WallTime(self.now_s * 1_000), random: 0 };
        self.judge.on(turn, event, &mut effects);
        effects
    }

    /// Runs the fleet. Every node that is not silent probes every 15 s and reports immediately. The leader votes, and
    /// its proposals are applied. Returns the servers whose verdict changed, with the seconds since the start.
    fn run(&mut self, seconds: u64, fails: Fails<'_>, silent: &[u64]) -> Vec<(u64, Vec<String>)> {
        let nodes = self.judge.agreed.nodes.len() as u64;
        let began = self.now_s;
        let mut changes = Vec::new();
        while self.now_s < began + seconds {
            for from in (1..=nodes).filter(|node| !silent.contains(node)) {
                if (self.now_s + 2 * from) % 15 < 5 {
                    let report = self.probe(from, nodes, fails);
                    self.on(Event::Reported { from: NodeId(from), report, sessions: BTreeSet::new() });
                }
            }
            for effect in self.on(Event::VoteTimer) {
                let Effect::Propose { action: HealthAction::Judge { results } } = effect else { continue };
                let before = self.records.events.len();
                self.entries += 1;
                let entry = Entry { version: Version(self.entries), at: WallTime(self.now_s * 1_000) };
                assert_ne!(
                    rules::judge(&mut self.records, entry, results, true),
                    Applied::Unchanged,
                    "the proposal changed nothing"
                );
                let names =
                    self.records.events[before..].iter().map(|event| event.server.to_string()).collect::<Vec<_>>();
                if !names.is_empty() {
                    changes.push((self.now_s - began, names));
                }
                self.agree(nodes);
                self.on(Event::ProposalDone);
            }
            self.now_s += 5;
        }
        changes
    }

    fn probe(&mut self, from: u64, nodes: u64, fails: Fails<'_>) -> HealthReport {
        let mut probes = BTreeMap::new();
        for server in (1..=nodes).filter(|server| *server != from) {
            let (count, failed) = self.counts.entry((from, server)).or_default();
            let fails = fails(from, server);
            *count += 1;
            *failed = (*failed << 1 | u16::from(fails)) & 0x3FF;
            let error = ProbeError { step: ProbeStep::Connect, detail: "timed out".into() };
            let last = if fails { Err(error) } else { Ok(ProbeFigures::default()) };
            let at = |address: u8| {
                (
                    IpAddr::from([192, 0, 2, address]),
                    if self.blocked.contains(&(from, address)) { 0x3FF } else { *failed },
                )
            };
            let addresses = (1..=self.addresses).filter(|_| server == 1).map(at).collect();
            let report =
                ProbeReport { changed: Version(1), count: *count, failed: *failed, last, is_healthy: None, addresses };
            probes.insert(name(&format!("s{server}")), report);
        }
        HealthReport { run: 7, probes, ..HealthReport::default() }
    }

    fn verdict(&self, server: &str) -> Option<Verdict> {
        self.records.servers[&name(server)].verdict.as_ref().map(|verdict| verdict.verdict)
    }
}

// A dead server gets one verdict with evidence, and is restored automatically. MH-23, with
// `only_consecutive_probe_failures_count_as_a_miss`, `broken_path_between_two_nodes_causes_a_lasting_mark` and
// `a_service_that_stops_is_unavailable_until_it_runs_again`.
#[test]
fn dead_server_is_hidden_until_it_recovers() {
    let mut fleet = Fleet::new(6);
    assert_eq!(fleet.run(120, &|_, _| false, &[]), []);
    let dead = |from, server| from == 2 || server == 2;
    let changes = fleet.run(300, &dead, &[2]);
    assert_eq!(changes.len(), 1, "{changes:?}");
    assert!(changes[0].0 < 90 && changes[0].1 == ["s2"], "{changes:?}");
    let event = fleet.records.events.last().unwrap();
    assert!(event.evidence.contains("of 5 independent probers do not reach it"), "{}", event.evidence);
    assert_eq!(event.evidence.matches("(connect: timed out)").count(), 1, "{}", event.evidence);
    assert!(fleet.judge.last.no_data.contains(&name("s2")), "the server's node is not reporting");
    let changes = fleet.run(120, &|_, _| false, &[]);
    assert!(changes.len() == 1 && fleet.verdict("s2").is_none(), "{changes:?}");
    assert!(fleet.records.events.last().unwrap().evidence.contains("reached again by n"), "{:?}", fleet.records.events);
}

#[test]
fn servers_that_fail_together_leave_the_routes_together() {
    let mut fleet = Fleet::new(12);
    fleet.run(120, &|_, _| false, &[]);
    // The last one fails 10 s later.
    let gone = [3, 5, 8];
    fleet.run(10, &|from, server| gone[..2].contains(&from) || gone[..2].contains(&server), &gone[..2]);
    let changes = fleet.run(300, &|from, server| gone.contains(&from) || gone.contains(&server), &gone);
    assert_eq!(changes.len(), 1, "{changes:?}");
    assert_eq!(changes[0].1, ["s3", "s5", "s8"]);
}

// MH-14, MH-18: a broken path between two nodes marks the unreached server but hides no server.
#[test]
fn broken_path_between_two_nodes_causes_a_lasting_mark() {
    let mut fleet = Fleet::new(4);
    fleet.run(300, &|from, server| from + server == 3, &[]);
    for (server, other) in [("s1", "do not reach it: n2"), ("s2", "do not reach it: n1")] {
        assert!(fleet.records.servers[&name(server)].mark.as_ref().unwrap().evidence.contains(other));
    }
    let served = &routes(&fleet.records)[&name("web")];
    assert_eq!(served.iter().map(|server| server.name.as_str()).collect::<Vec<_>>(), ["s3", "s4", "s1", "s2"]);

    let mut fleet = Fleet::new(6);
    assert_eq!(fleet.run(300, &|from, server| (from, server) == (1, 4), &[]), []);
    let mark = fleet.records.servers[&name("s4")].mark.clone().unwrap();
    assert!(mark.evidence.contains("n1 (connect: timed out)") && mark.evidence.contains("reached by"), "{mark:?}");
    assert!(fleet.records.servers.iter().all(|(server, record)| record.mark.is_none() || server.as_str() == "s4"));
    fleet.run(200, &|_, _| false, &[]);
    assert!(fleet.records.servers[&name("s4")].mark.is_some(), "a flaky path must not change routes");
    fleet.run(300, &|_, _| false, &[]);
    assert!(fleet.records.servers[&name("s4")].mark.is_none());
}

// This holds both while it loses packets and while the losses are still in its recent history.
#[test]
fn prober_that_loses_most_probes_marks_no_servers() {
    for (seed, percent) in (1..=8_u64).flat_map(|seed| [(seed, 80), (seed, 100)]) {
        let mut fleet = Fleet::new(5);
        let random = core::cell::Cell::new(seed);
        let is_lost = || {
            random.set(random.get().wrapping_mul(6_364_136_223_846_793_005).wrapping_add(1_442_695_040_888_963_407));
            (random.get() >> 33) % 100 < percent
        };
        fleet.run(150, &|_, _| false, &[]);
        for round in 0..60 {
            fleet.run(15, &|from, _| from == 1 && round < 40 && is_lost(), &[]);
            let marked: Vec<_> = fleet.records.servers.values().filter_map(|record| record.mark.as_ref()).collect();
            assert!(marked.is_empty(), "seed {seed}, {percent} %, round {round}: {marked:?}");
        }
    }
}

#[test]
fn one_lossy_path_marks_the_server_and_many_discard_the_prober() {
    for (lossy, marked, is_discarded) in [(&[2][..], 1, false), (&[2, 3, 4], 0, true)] {
        let mut fleet = Fleet::new(5);
        for round in 0..20 {
            fleet.run(15, &|from, server| from == 1 && lossy.contains(&server) && round % 2 == 0, &[]);
        }
        assert_eq!(fleet.records.servers.values().filter(|record| record.mark.is_some()).count(), marked);
        assert_eq!(fleet.judge.last.discarded.contains_key(&NodeId(1)), is_discarded, "{lossy:?}");
    }
}

// Of two zones with two servers each, one is cut off. The two probers that are left miss each other one way.
// MH-27, with `unreachable_servers_are_removed_from_address_records` and
// `a_route_without_a_working_server_is_failing_in_the_smallest_cluster`.
#[test]
fn servers_that_no_prober_reaches_are_flagged_without_a_verdict() {
    let mut fleet = Fleet::new(4);
    let unreached = |fleet: &Fleet| fleet.records.servers.values().map(ServerRecord::is_unreached).collect::<Vec<_>>();
    fleet.run(120, &|_, server| server == 4, &[2, 3, 4]);
    assert_eq!(unreached(&fleet), [false; 4], "one prober is not enough");
    fleet.run(120, &|from, server| server == 4 && from != 3, &[]);
    assert!(!fleet.records.servers[&name("s4")].is_unreached(), "one prober reaches the server");
    let mut fleet = Fleet::new(4);
    assert_eq!(fleet.run(90, &|_, server| server > 1, &[3, 4]), []);
    assert_eq!(unreached(&fleet), [false, false, true, true]);
    fleet.on(Event::LeadershipChanged { term: Some(2) });
    fleet.run(600, &|_, _| false, &[1, 2, 3, 4]);
    assert_eq!(unreached(&fleet), [false, false, true, true], "missing reports do not restore a server");
    fleet.run(30, &|_, _| false, &[]);
    assert_eq!(unreached(&fleet), [false; 4]);
}

#[test]
fn each_address_of_a_server_is_evaluated_separately() {
    let mut fleet = Fleet::new(6);
    let bad = |fleet: &Fleet| {
        let marks = fleet.records.servers.values().flat_map(|record| &record.mark);
        marks.flat_map(|mark| mark.bad_addresses.keys().map(ToString::to_string)).collect::<Vec<_>>().join(" ")
    };
    let zone = vec![(4, 2), (5, 2), (6, 2)];
    let all = (2..=6).map(|node| (node, 1)).collect::<Vec<_>>();
    for (what, addresses, blocked, expected) in [
        ("one prober is not a quorum", 2, vec![(4, 2)], ""),
        ("a whole zone is a quorum", 2, zone.clone(), "192.0.2.2"),
        ("the address is reachable again", 2, vec![], ""),
        ("the other address is unreachable", 2, all, "192.0.2.1"),
        ("the address was removed from DNS", 0, vec![], ""),
        ("the zone again", 2, zone, "192.0.2.2"),
    ] {
        fleet.addresses = addresses;
        fleet.blocked = blocked;
        assert_eq!(fleet.run(120, &|_, _| false, &[]), [], "{what}");
        assert_eq!(bad(&fleet), expected, "{what}");
    }
    for (term, silent) in [(2, &[1, 2, 3, 4, 5, 6][..]), (3, &[4, 5, 6]), (4, &[])] {
        fleet.on(Event::LeadershipChanged { term: Some(term) });
        let entries = fleet.entries;
        fleet.run(400, &|_, _| false, silent);
        assert_eq!((&*bad(&fleet), fleet.entries), ("192.0.2.2", entries), "unresponsive: {silent:?}");
    }
    fleet.run(120, &|_, server| server == 1, &[]);
    assert_eq!((fleet.verdict("s1"), &*bad(&fleet)), (Some(Verdict::Unreachable), ""));
}

#[test]
fn a_server_whose_addresses_are_blocked_in_different_zones_is_unreachable() {
    let mut fleet = Fleet::new(6);
    fleet.addresses = 2;
    fleet.blocked = vec![(2, 1), (3, 1), (4, 2), (5, 2), (6, 2)];
    assert_eq!(fleet.run(120, &|_, _| false, &[]).len(), 1);
    let expected = "each of its addresses is bad; 2 of 2 independent probers in de do not reach it at one of them; ";
    assert!(fleet.records.events[0].evidence.starts_with(expected), "{:?}", fleet.records.events);
    for (term, silent) in [(2, &[1, 2, 3, 4, 5, 6][..]), (3, &[4, 5, 6]), (4, &[2, 3]), (5, &[])] {
        fleet.on(Event::LeadershipChanged { term: Some(term) });
        assert_eq!(fleet.run(200, &|_, _| false, silent), [], "unresponsive: {silent:?}");
    }
    fleet.blocked.truncate(2);
    assert_eq!(fleet.run(60, &|_, _| false, &[]).len(), 1);
    let mark = fleet.records.servers[&name("s1")].mark.clone().unwrap();
    assert_eq!(mark.bad_addresses, [(IpAddr::from([192, 0, 2, 1]), vec![Some(name("de"))])].into());
}

#[test]
fn bogus_addresses_from_one_prober_do_not_keep_a_server_hidden() {
    for addresses in [0, 2] {
        let mut fleet = Fleet::new(6);
        fleet.addresses = addresses;
        fleet.run(120, &|_, server| server == 1, &[]);
        assert_eq!(fleet.verdict("s1"), Some(Verdict::Unreachable));
        for _ in 0..8 {
            let mut report = fleet.probe(6, 6, &|_, _| false);
            report.probes.get_mut(&name("s1")).unwrap().addresses = [(IpAddr::from([192, 0, 2, 9]), 0x3FF)].into();
            fleet.on(Event::Reported { from: NodeId(6), report, sessions: BTreeSet::new() });
            fleet.run(15, &|_, _| false, &[6]);
        }
        assert_eq!(fleet.verdict("s1"), None);
    }
}

#[test]
fn three_node_fleet_hides_a_server_only_if_two_connected_probers_miss_it() {
    let paths = [(1, 2), (1, 3), (2, 1), (2, 3), (3, 1), (3, 2)];
    for pattern in 0..1 << paths.len() {
        let fails =
            |from, to| paths.iter().enumerate().any(|(bit, path)| *path == (from, to) && pattern >> bit & 1 == 1);
        let mut fleet = Fleet::new(3);
        fleet.run(120, &fails, &[]);
        for (server, one, other) in [(1, 2, 3), (2, 1, 3), (3, 1, 2)] {
            let expected = fails(one, server) && fails(other, server) && !fails(one, other) && !fails(other, one);
            assert_eq!(fleet.verdict(&format!("s{server}")).is_some(), expected, "s{server} in {pattern:06b}");
        }
    }
}

// MH-25
#[test]
fn verdict_change_lists_counted_and_discarded_votes() {
    let mut fleet = Fleet::new(6);
    fleet.run(120, &|from, _| from == 6, &[]);
    fleet.run(120, &|from, server| from == 6 || server == 2, &[]);
    fleet.run(120, &|from, _| from == 6, &[]);
    let [hidden, back] = &fleet.records.events[..] else { panic!("{:?}", fleet.records.events) };
    for (event, votes) in [(hidden, "do not reach it; n"), (back, "reached again by n")] {
        assert!(event.evidence.contains(votes), "{event:?}");
        assert!(event.evidence.contains("not counted: n6, which alone misses "), "{event:?}");
    }
}

// Each change of marks costs a log entry and a new snapshot for every node.
#[test]
fn flapping_paths_do_not_flood_the_log() {
    let mut fleet = Fleet::new(12);
    fleet.run(120, &|_, _| false, &[]);
    let before = fleet.entries;
    // Each minute, a different node fails to reach four servers, so marks change constantly.
    for minute in 0..60 {
        let fails = |from: u64, server: u64| from == 1 + minute % 12 && (server + minute).is_multiple_of(3);
        assert_eq!(fleet.run(60, &fails, &[]), []);
    }
    let entries = fleet.entries - before;
    assert!((1..=60).contains(&entries), "{entries} entries in an hour");
}

// Neither a new leader nor a lack of reports changes a verdict.
#[test]
fn new_leader_changes_no_verdict_until_it_has_enough_reports() {
    let mut fleet = Fleet::new(6);
    let dead = |from, server| from == 2 || server == 2;
    fleet.run(200, &dead, &[2]);
    assert_eq!(fleet.verdict("s2"), Some(Verdict::Unreachable));
    fleet.on(Event::LeadershipChanged { term: None });
    fleet.on(Event::LeadershipChanged { term: Some(3) });
    assert_eq!(fleet.run(300, &dead, &[1, 2, 3, 4, 5, 6]), [], "no node has reported yet");
    assert_eq!(fleet.run(300, &dead, &[2]), []);
    let changes = fleet.run(200, &|_, _| false, &[]);
    assert!(changes.len() == 1 && fleet.verdict("s2").is_none(), "{changes:?}");
}

#[test]
fn ignores_reports_about_servers_that_the_sender_does_not_probe() {
    let mut fleet = Fleet::new(6);
    let report = |server: &str| {
        let last = Ok(ProbeFigures::default());
        let probes = ProbeReport {
            changed: Version(1),
            count: 1,
            failed: 0,
            last,
            is_healthy: Some(false),
            addresses: BTreeMap::new(),
        };
        HealthReport { run: 1, probes: [(name(server), probes)].into(), ..HealthReport::default() }
    };
    fleet.on(Event::Reported { from: NodeId(9), report: report("s1"), sessions: BTreeSet::new() });
    assert!(fleet.judge.probers.is_empty(), "an unknown node must be ignored");
    fleet.on(Event::Reported { from: NodeId(1), report: report("unknown"), sessions: BTreeSet::new() });
    assert!(fleet.judge.probers[&NodeId(1)].probes.is_empty());
    // Only a server's own node can report the state of its service.
    fleet.on(Event::Reported { from: NodeId(1), report: report("s2"), sessions: BTreeSet::new() });
    assert_eq!(fleet.run(10, &|_, _| false, &[1, 2, 3, 4, 5, 6]), []);
    fleet.on(Event::Reported { from: NodeId(2), report: report("s2"), sessions: BTreeSet::new() });
    fleet.run(10, &|_, _| false, &[1, 2, 3, 4, 5, 6]);
    assert_eq!(fleet.verdict("s2"), Some(Verdict::Unavailable));
    fleet.on(Event::LeadershipChanged { term: Some(2) });
    assert_eq!(fleet.run(300, &|_, _| false, &[2]), [], "the server must stay hidden until its node reports");
    assert_eq!(fleet.records.servers[&name("s2")].spec.probe.protocol, Protocol::Tcp);
}
