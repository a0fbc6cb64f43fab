//! Tests mesh health on complete nodes. Servers probe each other, and unreachable ones are removed from their routes.

use std::{collections::BTreeMap, sync::Arc, time::Duration};

use postroad_actors::{
    control::status::leader_facts,
    health::status::{ServerHealth, ServerState, Sight},
    ports::resources::ResourceMeter,
    problem::{Problem, ProblemAges, Severity},
    status::status,
};
use postroad_cluster::{
    capabilities::CapabilityAction,
    command::Action,
    health::{
        HealthAction,
        dns::{Effect, Event, Responder},
        server::{HealthRecords, ServerSpec},
    },
    id::{Name, Role},
    relays::shedding::Resources,
    setting::Setting,
    vote::Verdict,
    workload::view::{Amount, Capacity},
};
use postroad_core::{
    behavior::{Behavior, Turn},
    time::MonotonicTime,
};
use postroad_runtime::inspect::ROWS_SECONDS;
use postroad_simulations::{
    clock::{SimClock, Skew},
    network::PathCondition,
    world::{HostPlan, World},
};
use tokio::{task::JoinHandle, time::Instant};

use crate::support::{listen, run, seconds, until};

/// The names of hosts and their servers; the first one is the control node.
const NAMES: [&str; 10] = ["ams", "ber", "cph", "dub", "edi", "fra", "got", "hel", "ist", "kyiv"];

/// The port that clients dial.
const PORT: u16 = 443;

/// The deadline for every verdict, with probes every 10 s.
const FOUND_WITHIN: Duration = seconds(35);

/// The time within which successful probes bring a server back.
const BACK_WITHIN: Duration = seconds(60);

/// Long enough for any incorrect verdict to appear.
const LONG_ENOUGH: Duration = seconds(90);

/// A cluster with a server on each host, all on one route.
struct Mesh {
    world: World,
    services: BTreeMap<usize, JoinHandle<()>>,
}

fn name(text: &str) -> Name {
    text.parse().unwrap()
}

impl Mesh {
    /// Creates a mesh with a host in each of these zones. `prepare` can adjust the hosts first.
    async fn new(seed: u64, zones: &[&str], prepare: impl FnOnce(&mut World)) -> Self {
        let mut world = World::new(seed, PathCondition::default(), None);
        for (index, zone) in zones.iter().enumerate() {
            let role = if index == 0 { Role::Control } else { Role::Node };
            world.add(HostPlan { name: NAMES[index], role });
            world.domain(index).zone = Some(name(zone));
        }
        prepare(&mut world);
        world.init_cluster(0).await.unwrap();
        for index in 1..zones.len() {
            world.join(index).await.unwrap();
        }
        world.propose(Action::SettingSet { setting: Setting::HealthProbeSeconds(10) }).await.unwrap();
        let mut mesh = Self { world, services: BTreeMap::new() };
        for (index, text) in NAMES[..zones.len()].iter().enumerate() {
            mesh.serve(index);
            let spec = ServerSpec {
                node: mesh.world.hosts[index].id,
                address: Some(format!("{text}:{PORT}")),
                local: Some(format!("{text}:{PORT}")),
                routes: [name("front")].into(),
                ..ServerSpec::default()
            };
            mesh.change(HealthAction::Add { name: name(text), spec: Box::new(spec) }).await;
        }
        // Wait until every prober has a result for every server.
        tokio::time::sleep(seconds(40)).await;
        assert_eq!((mesh.hidden(), mesh.marked()), (vec![], vec![]), "{:#?}", mesh.records());
        mesh
    }

    async fn change(&self, action: HealthAction) {
        self.world.propose(Action::Capability(CapabilityAction::Health(action))).await.unwrap();
    }

    /// Starts the service of a host.
    fn serve(&mut self, index: usize) {
        let listener = listen(&self.world, index, PORT);
        let accepting = async move { while listener.accept().await.is_ok() {} };
        self.services.insert(index, tokio::spawn(accepting));
    }

    async fn stop(&mut self, index: usize) {
        let service = self.services.remove(&index).expect("the service is running");
        service.abort();
        assert!(service.await.unwrap_err().is_cancelled());
    }

    /// Starts hosts that have crashed, with their services.
    async fn start(&mut self, hosts: impl IntoIterator<Item = usize>) {
        for index in hosts {
            self.world.start(index).await.unwrap();
            self.serve(index);
        }
    }

    /// Cuts the path between two hosts, or restores it.
    fn cut(&self, one: usize, other: usize, cut: bool) {
        let one = self.world.hosts[one].host;
        let other = self.world.hosts[other].host;
        for (from, to) in [(one, other), (other, one)] {
            self.world.fabric.set(from, to, PathCondition { cut, ..PathCondition::default() });
        }
    }

    fn records(&self) -> HealthRecords {
        let control = self.world.hosts[0].node.as_ref().expect("the control node runs").control();
        control.consensus.as_ref().expect("the node is a Raft member").state().health.clone()
    }

    /// A server's health as the leader reports it to operators.
    fn server_health(&self, index: usize) -> ServerHealth {
        let control = self.world.hosts[0].node.as_ref().expect("the control node runs");
        let servers = control.components().health.servers().expect("the node is the leader");
        servers.into_iter().find(|server| server.name == NAMES[index]).expect("the server exists")
    }

    fn verdict(&self, index: usize) -> Option<Verdict> {
        self.records().servers[&name(NAMES[index])].verdict.as_ref().map(|verdict| verdict.verdict)
    }

    /// The hosts whose servers get no connections.
    fn hidden(&self) -> Vec<usize> {
        let records = self.records();
        (0..self.world.hosts.len()).filter(|index| records.servers[&name(NAMES[*index])].verdict.is_some()).collect()
    }

    /// The hosts whose servers are marked, so that other servers are preferred.
    fn marked(&self) -> Vec<usize> {
        let records = self.records();
        (0..self.world.hosts.len()).filter(|index| records.servers[&name(NAMES[*index])].mark.is_some()).collect()
    }

    /// The servers that clients get from the node on a host.
    fn served_by(&self, index: usize) -> Vec<String> {
        let node = self.world.hosts[index].node.as_ref().expect("the node runs");
        let served = node.components().health.route(&name("front")).expect("the route exists");
        let mut names: Vec<String> = served.into_iter().map(|server| server.name.to_string()).collect();
        names.sort();
        names
    }

    /// The servers that are omitted from address records, according to the node on a host.
    fn unreached_at(&self, index: usize) -> Vec<String> {
        let node = self.world.hosts[index].node.as_ref().expect("the node runs");
        let served = node.components().health.route(&name("front")).expect("the route exists");
        served.into_iter().filter(|server| server.unreached).map(|server| server.name.to_string()).collect()
    }

    fn problem(&self, code: &str) -> Option<Problem> {
        let node = self.world.hosts[0].node.as_ref().expect("the control node runs");
        let seen = ProblemAges::default();
        let facts = leader_facts(node.control(), &seen);
        let problems = status(node.components(), facts, &node.registry().rows(ROWS_SECONDS), &seen).problems;
        problems.into_iter().find(|problem| problem.code == code)
    }

    /// Waits until exactly these hosts are hidden, and returns how long that took.
    async fn hides(&self, hosts: &[usize], limit: Duration) -> Duration {
        until(&format!("{hosts:?} are hidden"), limit, || self.hidden() == hosts).await
    }

    /// Asserts that exactly these hosts stay hidden for the given duration.
    async fn hides_only(&self, hosts: &[usize], for_: Duration) {
        let end = Instant::now() + for_;
        while Instant::now() < end {
            assert_eq!(self.hidden(), hosts, "{:#?}", self.records().events);
            tokio::time::sleep(seconds(1)).await;
        }
    }
}

// One of two sites with five servers each dies. All its servers are promptly removed from the routes, although each
// survivor has lost half of its neighbors. They return automatically.
#[test]
fn dead_site_is_removed_from_routes_in_one_change_and_returns() {
    run(|| async {
        let zones = ["de", "de", "de", "de", "de", "us", "us", "us", "us", "us"];
        let mut mesh = Mesh::new(102, &zones, |_| {}).await;
        let dead = [5, 6, 7, 8, 9];
        for index in dead {
            mesh.world.crash(index);
        }
        mesh.hides(&dead, FOUND_WITHIN).await;
        let events = mesh.records().events;
        assert_eq!(events.len(), dead.len());
        assert!(events.iter().all(|event| event.at == events[0].at), "expected a single route change: {events:#?}");
        assert!(events[0].evidence.contains("independent probers"), "{}", events[0].evidence);
        until("only the remaining servers are served", seconds(10), || {
            mesh.served_by(1) == ["ams", "ber", "cph", "dub", "edi"]
        })
        .await;
        mesh.hides_only(&dead, LONG_ENOUGH).await;
        assert!(mesh.server_health(5).no_data, "the server's node is not reporting");
        mesh.start(dead).await;
        mesh.hides(&[], BACK_WITHIN).await;
        until("all servers are served", seconds(10), || mesh.served_by(1).len() == NAMES.len()).await;
    });
}

#[test]
fn vote_can_be_traced_across_nodes_ten_minutes_later() {
    run(|| async {
        let mut mesh = Mesh::new(103, &["de"; 4], |_| {}).await;
        mesh.stop(3).await;
        mesh.hides(&[3], FOUND_WITHIN).await;
        tokio::time::sleep(seconds(600)).await;
        let turns = crate::timeline::traced_turns(&mesh.world, mesh.records().events[0].trace.unwrap());
        for turn in ["ams node/judge vote-timer", "ber node/self snapshot", "cph node/self snapshot"] {
            assert!(turns.contains(turn), "{turn} is not in {turns:#?}");
        }
    });
}

// Three servers behind one uplink count as one vote, so they cannot hide a server that the uplink no longer reaches.
// When the uplink goes down, the two other servers hide them.
#[test]
fn servers_behind_one_uplink_count_as_one_vote() {
    run(|| async {
        let behind = [2, 3, 4];
        let share = move |world: &mut World| {
            for index in behind {
                world.domain(index).network = Some(name("uplink"));
            }
        };
        let mesh = Mesh::new(102, &["de"; 5], share).await;
        for index in behind {
            mesh.cut(index, 1, true);
        }
        mesh.hides_only(&[], LONG_ENOUGH).await;
        until("the server is marked", LONG_ENOUGH, || mesh.marked().contains(&1)).await;
        for index in behind {
            mesh.cut(index, 0, true);
        }
        mesh.hides(&behind, FOUND_WITHIN).await;
        mesh.hides_only(&behind, LONG_ENOUGH).await;
        assert!(mesh.server_health(2).no_data);
    });
}

// Wall clocks that are 3 min slow, are 10 min fast, or jump do not change any verdict.
#[test]
fn wall_clock_skew_does_not_affect_verdicts() {
    run(|| async {
        let clocks = |world: &mut World| {
            for (index, wall_offset_ms) in [(1, -180_000), (2, 600_000)] {
                let skew = Skew { boot_offset_ns: 1_000_000_000, wall_offset_ms, rate_ppm: 0 };
                world.hosts[index].clock = SimClock::new(Instant::now(), skew);
            }
        };
        let mut mesh = Mesh::new(103, &["de"; 6], clocks).await;
        mesh.world.hosts[3].clock.suspend(Duration::from_mins(30));
        mesh.hides_only(&[], LONG_ENOUGH).await;
        mesh.world.crash(5);
        mesh.hides(&[5], FOUND_WITHIN).await;
        mesh.hides_only(&[5], LONG_ENOUGH).await;
    });
}

// Two servers cannot reach each other. Each is marked with the other's name, and neither is hidden.
#[test]
fn servers_that_cannot_reach_each_other_are_marked_but_not_hidden() {
    run(|| async {
        let mesh = Mesh::new(104, &["de", "de", "de", "us", "us"], |_| {}).await;
        mesh.cut(1, 3, true);
        mesh.hides_only(&[], LONG_ENOUGH).await;
        until("both servers are marked", LONG_ENOUGH, || mesh.marked() == [1, 3]).await;
        let shown = mesh.server_health(3);
        assert_eq!(shown.state, ServerState::Marked);
        assert!(shown.evidence.as_ref().is_some_and(|evidence| evidence.contains("ber (")), "{shown:?}");
        assert_eq!(mesh.served_by(2).len(), 5, "a marked server should still get connections");
    });
}

// A server is hidden, and then no report arrives for ten minutes. No server is removed from the routes or returns.
#[test]
fn missing_reports_do_not_change_verdicts() {
    run(|| async {
        let mut mesh = Mesh::new(105, &["de"; 6], |_| {}).await;
        mesh.world.crash(5);
        mesh.hides(&[5], FOUND_WITHIN).await;
        for index in 1..5 {
            mesh.cut(0, index, true);
        }
        mesh.hides_only(&[5], Duration::from_mins(10)).await;
        for index in 1..5 {
            mesh.cut(0, index, false);
        }
        mesh.hides_only(&[5], LONG_ENOUGH).await;
    });
}

// A server's own node reports that its service has stopped. The verdict stands while the node is unreachable, and is
// lifted when the service runs again. If all servers are down, clients still get the least bad ones.
#[test]
fn a_service_that_stops_is_unavailable_until_it_runs_again() {
    run(|| async {
        let mut mesh = Mesh::new(106, &["de"; 5], |_| {}).await;
        mesh.stop(2).await;
        let unavailable = Some(Verdict::Unavailable);
        until("the server is unavailable", BACK_WITHIN, || mesh.verdict(2) == unavailable).await;
        let events = mesh.records().events;
        let found = events.iter().any(|event| event.evidence.contains("its own node finds the service down"));
        assert!(found, "{events:#?}");
        for other in [0, 1, 3, 4] {
            mesh.cut(2, other, true);
        }
        tokio::time::sleep(LONG_ENOUGH).await;
        assert_eq!((mesh.verdict(2), mesh.server_health(2).no_data), (unavailable, true));
        mesh.world.fabric.heal();
        mesh.serve(2);
        mesh.hides(&[], BACK_WITHIN).await;
        let last = mesh.records().events.pop().expect("an event should be recorded");
        assert_eq!((last.server, last.verdict), (name(NAMES[2]), None));

        for index in 0..5 {
            mesh.stop(index).await;
        }
        mesh.hides(&[0, 1, 2, 3, 4], BACK_WITHIN).await;
        tokio::time::sleep(seconds(20)).await;
        assert!(!mesh.served_by(3).is_empty(), "a route is never empty");
        let problem = mesh.problem("ROUTE_DOWN").expect("the route should be reported");
        assert_eq!((problem.severity, problem.subject.as_str()), (Severity::Failing, "route front"));
    });
}

// MH-13: one zone cannot reach a server that all others reach. The server is hidden, and the verdict names the zone.
#[test]
fn mh13_verdict_reports_the_zone_that_cannot_reach_the_server() {
    run(|| async {
        let mesh = Mesh::new(107, &["de", "de", "de", "us", "us", "us"], |_| {}).await;
        for index in [3, 4, 5] {
            mesh.cut(index, 1, true);
        }
        mesh.hides(&[1], FOUND_WITHIN).await;
        let shown = mesh.server_health(1);
        let evidence = shown.evidence.unwrap_or_default();
        assert!(evidence.contains(" independent probers in us do not reach it"), "{evidence}");
        assert!(evidence.contains("reached by ams"), "{evidence}");
        assert!(shown.clears.is_some_and(|clears| clears.contains("a prober in us reaches the server")));
        mesh.hides_only(&[1], LONG_ENOUGH).await;
        mesh.world.fabric.heal();
        mesh.hides(&[], BACK_WITHIN).await;
    });
}

// One of two zones with two servers each is cut off. The two remaining probers are too few for the raised quorum.
#[test]
fn unreachable_servers_are_removed_from_address_records() {
    run(|| async {
        let mesh = Mesh::new(108, &["de", "de", "us", "us"], |_| {}).await;
        mesh.world.propose(Action::SettingSet { setting: Setting::HealthZoneQuorum(3) }).await.unwrap();
        for (one, other) in [(0, 2), (0, 3), (1, 2), (1, 3)] {
            mesh.cut(one, other, true);
        }
        until("only the remaining servers are served", BACK_WITHIN, || mesh.unreached_at(1) == ["cph", "dub"]).await;
        assert_eq!((mesh.hidden(), mesh.problem("ROUTE_DOWN")), (vec![], None));
        mesh.world.fabric.heal();
        until("the servers are reachable again", BACK_WITHIN, || mesh.unreached_at(1).is_empty()).await;
    });
}

// Probers that are not independent cannot reach a verdict either, but the route is still reported as failing.
#[test]
fn a_route_without_a_working_server_is_failing_in_the_smallest_cluster() {
    run(|| async {
        let mut mesh =
            Mesh::new(109, &["de"; 2], |world| (0..2).for_each(|index| world.domain(index).host = Some(name("one"))))
                .await;
        let address = Some(format!("ams:{PORT}"));
        let routes = [name("outside")].into();
        let spec = Box::new(ServerSpec { address, routes, ..ServerSpec::default() });
        mesh.change(HealthAction::Remove { name: name("ams") }).await;
        mesh.change(HealthAction::Add { name: name("web"), spec }).await;
        tokio::time::sleep(seconds(40)).await;
        assert_eq!(mesh.problem("ROUTE_DOWN"), None);
        mesh.stop(0).await;
        until("the problem is reported", LONG_ENOUGH, || {
            mesh.problem("ROUTE_DOWN").is_some_and(|problem| problem.subject == "route outside")
        })
        .await;
    });
}

// Only the node knows that its local address used to work. The front end that the others probe stays up.
#[test]
fn a_service_that_does_not_come_up_after_a_reboot_is_unavailable() {
    run(|| async {
        let mut mesh = Mesh::new(120, &["de", "de"], |_| {}).await;
        let server = name("ber");
        let record = mesh.records().servers[&name("ber")].clone();
        let spec = Box::new(ServerSpec { address: Some(format!("ams:{PORT}")), ..record.spec });
        mesh.change(HealthAction::Set { name: server, spec, changed: record.changed }).await;
        tokio::time::sleep(seconds(20)).await;
        mesh.world.crash(1);
        mesh.world.start(1).await.unwrap();
        mesh.hides(&[1], FOUND_WITHIN).await;
        assert_eq!(mesh.verdict(1), Some(Verdict::Unavailable));
        // The first failures after another restart must not count as a healthy report.
        mesh.world.crash(1);
        mesh.world.start(1).await.unwrap();
        mesh.hides_only(&[1], FOUND_WITHIN).await;
        mesh.serve(1);
        mesh.hides(&[], BACK_WITHIN).await;
    });
}

#[test]
fn two_hosts_of_three_agree_that_the_third_is_dead() {
    run(|| async {
        let mut mesh = Mesh::new(121, &["de", "nl", "us"], |_| {}).await;
        mesh.cut(1, 2, true);
        mesh.hides_only(&[], LONG_ENOUGH).await;
        mesh.world.fabric.heal();
        mesh.world.crash(2);
        mesh.hides(&[2], FOUND_WITHIN).await;
        assert!(mesh.server_health(2).evidence.unwrap().starts_with("2 of 2 independent probers do not reach it"));
        until("only the remaining servers are served", seconds(10), || mesh.served_by(1) == ["ams", "ber"]).await;
        until("the server has no data", LONG_ENOUGH, || mesh.server_health(2).no_data).await;

        // The only remaining prober can mark the server.
        mesh.world.crash(1);
        mesh.hides_only(&[2], LONG_ENOUGH).await;
        assert_eq!(mesh.marked(), [1]);
        mesh.start([1, 2]).await;
        mesh.hides(&[], BACK_WITHIN).await;

        // Without a server on the control node, the session shows that the two reach each other.
        mesh.change(HealthAction::Remove { name: name("ams") }).await;
        mesh.world.crash(2);
        until("the server is hidden", FOUND_WITHIN, || mesh.verdict(2) == Some(Verdict::Unreachable)).await;
        until("the server has no data", LONG_ENOUGH, || mesh.server_health(2).no_data).await;
        mesh.world.start(2).await.unwrap();
        until("the node reports again", FOUND_WITHIN, || !mesh.server_health(2).no_data).await;
        assert!(mesh.verdict(2).is_some(), "a report alone must not clear the verdict");
    });
}

// MH-28
#[test]
fn server_addresses_are_removed_and_restored_individually() {
    run(|| async {
        let mut mesh = Mesh::new(122, &["de"; 3], |_| {}).await;
        let addresses = [1, 2].map(|index| mesh.world.hosts[index].host.ip());
        mesh.world.fabric.name_addresses("two", &addresses);
        let address = Some(format!("two:{PORT}"));
        let routes = [name("web")].into();
        let spec = Box::new(ServerSpec { address, routes, ..ServerSpec::default() });
        mesh.change(HealthAction::Add { name: name("two"), spec }).await;
        let served = |mesh: &Mesh| {
            let server = mesh.world.hosts[1].node.as_ref()?.components().health.route(&name("web"))?.pop()?;
            Some((server.verdict, server.bad_addresses))
        };
        mesh.stop(1).await;
        until("one address is bad", BACK_WITHIN, || served(&mesh) == Some((None, vec![addresses[0]]))).await;
        let routes = mesh.world.hosts[1].node.as_ref().unwrap().components().health.all_routes();
        let resolved = Event::Resolved { host: format!("two:{PORT}"), found: Ok(addresses.to_vec()) };
        let mut responder = Responder::default();
        let mut effects = Vec::new();
        for event in [Event::Started { routes }, resolved] {
            responder.on(Turn::default(), event, &mut effects);
        }
        assert_eq!(effects.pop(), Some(Effect::Readdress { server: name("two"), addresses: vec![addresses[1]] }));
        mesh.stop(2).await;
        until("all addresses are bad", BACK_WITHIN, || served(&mesh) == Some((Some(Verdict::Unreachable), vec![])))
            .await;
        mesh.serve(1);
        until("the server has recovered", BACK_WITHIN, || served(&mesh).is_some_and(|(verdict, _)| verdict.is_none()))
            .await;
        assert_eq!(served(&mesh), Some((None, vec![addresses[1]])), "the dead address must not be served");
    });
}

#[derive(Debug)]
struct QuarterUsed;

impl ResourceMeter for QuarterUsed {
    fn measure(&self, _: MonotonicTime) -> Option<Resources> {
        None
    }

    fn host(&self) -> Option<Capacity> {
        let [total, taken] = [4, 1].map(|parts| Amount { memory_bytes: parts << 30, cpu_percent: parts * 100 });
        Some(Capacity { total, taken })
    }
}

// MH-1, MH-22: one other prober cannot reach a verdict, so every verdict here comes from the server's own report.
#[test]
fn node_reports_its_listener_service_and_host_metrics() {
    run(|| async {
        let mut mesh = Mesh::new(123, &["de", "de"], |world| world.meter(1, Arc::new(QuarterUsed))).await;
        let backend = |mesh: &Mesh| {
            let listener = listen(&mesh.world, 1, 8080);
            tokio::spawn(async move { while listener.accept().await.is_ok() {} })
        };
        backend(&mesh);
        let record = mesh.records().servers[&name("ber")].clone();
        let spec = Box::new(ServerSpec { local: Some("ber:8080".to_owned()), ..record.spec });
        mesh.change(HealthAction::Set { name: name("ber"), spec, changed: record.changed }).await;
        mesh.hides_only(&[], seconds(20)).await;
        let host = mesh.server_health(1).host.unwrap();
        assert_eq!((host.figures.load_percent, host.figures.memory_free_bytes, host.stale), (25, 3 << 30, false));

        mesh.world.crash(1);
        mesh.hides_only(&[], LONG_ENOUGH).await;
        let shown = mesh.server_health(1);
        assert!(shown.no_data && shown.host.is_some_and(|host| host.stale && host.age_ms > 80_000), "{shown:?}");

        // After the reboot, only the service comes up.
        mesh.world.start(1).await.unwrap();
        let service = backend(&mesh);
        mesh.hides(&[1], FOUND_WITHIN).await;
        assert!(mesh.server_health(1).evidence.unwrap().contains("at the clients' address: connection refused"));
        mesh.serve(1);
        mesh.hides(&[], BACK_WITHIN).await;
        service.abort();
        mesh.hides(&[1], FOUND_WITHIN).await;
        let since = mesh.server_health(1).since;
        mesh.world.crash(1);
        mesh.hides_only(&[1], LONG_ENOUGH).await;
        let shown = mesh.server_health(1);
        assert_eq!((shown.state, shown.since, shown.no_data), (ServerState::Unavailable, since, true));
    });
}

// MH-10: the first fault has the same period as the probes, so without jitter it could always fall between them.
#[test]
fn intermittent_fault_is_marked_lossy_and_only_long_outage_hides_server() {
    run(|| async {
        let mut mesh = Mesh::new(124, &["de"; 3], |_| {}).await;
        let has_failed: fn(&Sight) -> bool = |sight| sight.error.is_some();
        for (down, up, has_noticed) in [(5, 5, has_failed), (7, 7, |sight| sight.lossy)] {
            let began = Instant::now();
            let mut unaware = vec!["ams", "ber"];
            while !unaware.is_empty() {
                assert!(began.elapsed() < Duration::from_mins(20), "{unaware:?}, down for {down} s");
                mesh.stop(2).await;
                mesh.hides_only(&[], seconds(down)).await;
                unaware.retain(|prober| !has_noticed(&mesh.server_health(2).probers[*prober]));
                mesh.serve(2);
                mesh.hides_only(&[], seconds(up)).await;
            }
        }
        until("the server is marked", LONG_ENOUGH, || mesh.marked() == [2]).await;
        mesh.world.crash(2);
        assert!(mesh.hides(&[2], FOUND_WITHIN).await >= seconds(15));
    });
}

// MH-15
#[test]
fn checker_blocks_server_unless_contradicted_or_unreliable() {
    run(|| async {
        let mesh = Mesh::new(125, &["de"; 4], |_| {}).await;
        let set_checker = async |text: &str, checker| {
            let record = mesh.records().servers[&name(text)].clone();
            let spec = Box::new(ServerSpec { checker, ..record.spec });
            mesh.change(HealthAction::Set { name: name(text), spec, changed: record.changed }).await;
        };
        set_checker("ber", true).await;
        // The cut affects both directions, but the checker is not hidden.
        mesh.cut(1, 3, true);
        until("only the remaining servers are served", BACK_WITHIN, || mesh.served_by(2) == ["ams", "ber", "cph"])
            .await;
        assert!(mesh.problem("SERVER_BLOCKED").unwrap().hint.contains("Replace its address"));
        set_checker("ams", true).await;
        mesh.hides(&[], BACK_WITHIN).await;
        let evidence = mesh.server_health(3).evidence.unwrap();
        assert!(evidence.contains("checkers disagree"), "{evidence}");
        set_checker("ams", false).await;
        mesh.hides(&[3], FOUND_WITHIN).await;
        mesh.cut(1, 2, true);
        until("the prober is marked unreliable", FOUND_WITHIN, || mesh.server_health(3).probers["ber"].doubt.is_some())
            .await;
        mesh.hides(&[], BACK_WITHIN).await;
    });
}
