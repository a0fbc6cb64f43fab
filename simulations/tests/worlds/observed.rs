//! Tests that `status` and alerts follow what clients experience: dead addresses, lost sites, and maintenance.

use std::time::Duration;

use postroad_actors::{
    control::status::leader_facts,
    problem::{ProblemAges, Severity},
    status::{Status, status},
    workload::routing::{
        forward::{Forwarder, HttpRoute},
        stream::ReplicaStream,
    },
};
use postroad_cluster::{
    alert::{
        maintenance::{self, MAINTENANCE_MAX},
        message::{self, Problem},
        notifier::Causes,
    },
    id::Role,
    workload::{WorkloadAction, change::ReplicaOrder, check_plan::CheckSpec, record::WorkloadSpec, route},
};
use postroad_simulations::{
    network::PathCondition,
    world::{HostPlan, World, host},
};
use postroad_transport::network::Network as _;
use tokio::time::sleep;

use crate::{
    support::{Fleet, run, seconds},
    workload::{
        AMS, FRA, INGRESS, PAR, PORT, WEB, answer, api, change, connect, cut, drain, order, spec, three_controls,
    },
};

/// Three control nodes that run workloads, and the plain node `web`.
struct Watched {
    world: World,
    seen: ProblemAges,
}

impl Watched {
    async fn new(seed: u64) -> Self {
        let mut world = three_controls(seed, ["ams", "fra", "par"]).await;
        world.add(HostPlan { name: "web", role: Role::Node });
        world.join(WEB).await.unwrap();
        sleep(seconds(15)).await;
        Self { world, seen: ProblemAges::default() }
    }

    async fn add(&self, on: &[usize], consumer: usize, address: &str) {
        self.add_with_check(on, consumer, address, None).await;
    }

    async fn add_with_check(&self, on: &[usize], consumer: usize, address: &str, check: Option<CheckSpec>) {
        let consumers = [(self.world.hosts[consumer].id.unwrap(), address.to_owned())].into();
        let spec = WorkloadSpec { port: Some(PORT), consumers, check, ..spec(&self.world, on, "one") };
        change(&self.world, WorkloadAction::Put { name: api(), spec: Box::new(spec), changed: None }).await;
    }

    /// Passes the leader's problems to its notifier every 5 s, as the API of a real node does. Returns the last status.
    async fn watch(&self, time: Duration) -> Status {
        let mut last = None;
        for _ in 0..time.as_secs() / 5 {
            sleep(seconds(5)).await;
            let Some(node) = self.world.leader().and_then(|leader| self.world.hosts[leader].node.as_ref()) else {
                continue;
            };
            let found = status(node.components(), leader_facts(node.control(), &self.seen), &[], &self.seen);
            node.components().alert.observe(found.problems.iter().map(|problem| (problem.clone(), None)));
            last = Some(found);
        }
        last.expect("there is a leader")
    }

    /// The problems in the alerts after the first `skipped` messages.
    fn alerts(&self, skipped: usize) -> Vec<Problem> {
        let messages = self.world.receiver.messages().split_off(skipped);
        messages.into_iter().flat_map(|outgoing| outgoing.message.items).map(|item| item.problem).collect()
    }

    /// Connects to the port on `web` every 5 s.
    fn start_clients(&self) {
        let network = self.world.hosts[WEB].applications.clone();
        tokio::spawn(async move {
            let mut open = Vec::new();
            loop {
                open.push(network.tcp_connect((host(WEB).ip(), INGRESS).into()).await);
                sleep(seconds(5)).await;
            }
        });
    }
}

fn severity_of(status: &Status, code: &str) -> Option<Severity> {
    status.problems.iter().find(|problem| problem.code == code).map(|problem| problem.severity)
}

fn port() -> String {
    format!("0.0.0.0:{INGRESS}")
}

#[test]
fn consumer_that_reaches_one_voter_is_reported_without_any_client() {
    run(|| async {
        let fleet = Watched::new(9_901).await;
        answer(&fleet.world, AMS);
        cut(&fleet.world, WEB, &[FRA, PAR], true);
        sleep(seconds(10)).await;
        fleet.add(&[AMS, FRA], WEB, &port()).await;
        let found = fleet.watch(seconds(60)).await;
        assert_eq!(severity_of(&found, "WORKLOAD_CLOSED"), Some(Severity::Degraded), "{:#?}", found.problems);
        assert_eq!(found.workloads[0].closed[0].0, "web");
        assert!(fleet.alerts(0).iter().any(|problem| problem.key() == "WORKLOAD_CLOSED workload api"));
        assert!(connect(&fleet.world, WEB).await.is_none());

        cut(&fleet.world, WEB, &[FRA, PAR], false);
        let found = fleet.watch(seconds(40)).await;
        assert!(found.severity < Severity::Degraded, "{:#?}", found.problems);
        assert!(connect(&fleet.world, WEB).await.is_some());
    });
}

#[test]
fn program_that_crashes_once_a_minute_is_reported_until_it_stays_up() {
    run(|| async {
        let fleet = Watched::new(9_931).await;
        answer(&fleet.world, AMS);
        fleet.add(&[AMS], WEB, &port()).await;
        for _ in 0..3 {
            assert_eq!(severity_of(&fleet.watch(seconds(65)).await, "WORKLOAD_CRASH_LOOP"), None);
            fleet.world.replicas.exit(&api());
        }
        let found = fleet.watch(seconds(90)).await;
        assert_eq!(severity_of(&found, "WORKLOAD_CRASH_LOOP"), Some(Severity::Degraded), "{:#?}", found.problems);
        assert!(fleet.alerts(0).iter().any(|problem| problem.key() == "WORKLOAD_CRASH_LOOP workload api"));
        assert_eq!(severity_of(&fleet.watch(seconds(120)).await, "WORKLOAD_CRASH_LOOP"), None);
    });
}

// The program closes its port, but its health command keeps passing. Only failed connections reveal the problem.
#[test]
fn port_whose_connections_fail_is_reported_until_the_workload_is_stopped() {
    run(|| async {
        let fleet = Watched::new(9_902).await;
        let listener = answer(&fleet.world, AMS);
        let check = Some(CheckSpec { command: Some(vec!["/srv/check".to_owned()]), ..CheckSpec::default() });
        fleet.add_with_check(&[AMS, FRA], WEB, &port(), check).await;
        fleet.start_clients();
        assert_eq!(severity_of(&fleet.watch(seconds(90)).await, "ADDRESS_FAILING"), None);

        listener.abort();
        let found = fleet.watch(seconds(75)).await;
        assert_eq!(severity_of(&found, "ADDRESS_FAILING"), Some(Severity::Failing), "{:#?}", found.problems);
        fleet.watch(seconds(35)).await;
        assert!(fleet.alerts(0).iter().any(|problem| problem.key() == "ADDRESS_FAILING workload api"));

        order(&fleet.world, ReplicaOrder::Stop).await;
        let found = fleet.watch(seconds(90)).await;
        assert!(found.severity < Severity::Degraded, "{:#?}", found.problems);
    });
}

// Clients that give up while the ingress is still looking for a replica show that none is reachable. They say nothing
// about the program.
#[test]
fn abandoned_requests_count_against_the_program_only_if_they_reached_it() {
    for has_reached in [false, true] {
        run(move || async move {
            let fleet = Watched::new(9_907).await;
            answer(&fleet.world, AMS);
            fleet.add(&[AMS, FRA], WEB, "http://shop.test").await;
            sleep(seconds(30)).await;
            let node = fleet.world.hosts[WEB].node.as_ref().unwrap();
            let routing = &node.components().workload.routing;
            let forwarder = Forwarder::<ReplicaStream>::new(routing, true, false);
            let snapshot = node.context().snapshot().unwrap();
            let view = &snapshot.content.workloads;
            let route = HttpRoute::new(view, route::find(view, "shop.test", "/").unwrap());
            forwarder.watch(&route, "GET", "/").responded(200);
            for _ in 0..30 {
                let mut request = forwarder.watch(&route, "GET", "/");
                if has_reached {
                    request.reached_replica();
                }
                sleep(seconds(2)).await;
            }
            let address = routing.check_addresses().remove(0);
            assert!(address.failure.as_ref().is_some_and(|why| why.contains("failing for clients")), "{address:?}");
            assert_eq!(address.is_program_failing, has_reached);
        });
    }
}

#[test]
fn first_alert_about_a_sites_only_host_includes_the_outage() {
    for (on, consumer, code) in [(&[PAR][..], PAR, "WORKLOAD_DOWN"), (&[AMS, FRA], PAR, "ADDRESS_FAILING")] {
        run(move || async move {
            let mut fleet = Watched::new(9_903).await;
            answer(&fleet.world, on[0]);
            fleet.add(on, consumer, "http://shop.test").await;
            fleet.watch(seconds(90)).await;
            let before = fleet.world.receiver.messages().len();
            fleet.world.crash(PAR);
            fleet.watch(seconds(90)).await;
            let alerts = fleet.alerts(before);
            assert_eq!(alerts[0].code, "CONTROL_SILENT", "{alerts:#?}");
            assert_eq!(alerts[0].consequences.worst[0].code, code, "{alerts:#?}");
        });
    }
}

#[test]
fn alert_about_a_dead_host_mentions_the_failover() {
    run(|| async {
        let mut fleet = Watched::new(9_906).await;
        answer(&fleet.world, PAR);
        answer(&fleet.world, FRA);
        fleet.add(&[PAR, FRA], WEB, &port()).await;
        let found = fleet.watch(seconds(90)).await;
        assert_eq!(found.workloads[0].replicas[0].node, "par");
        let before = fleet.world.receiver.messages().len();
        fleet.world.crash(PAR);
        fleet.watch(seconds(90)).await;
        let alerts = fleet.alerts(before);
        let lost = alerts.iter().find(|problem| problem.key() == "CONTROL_SILENT control par");
        assert!(lost.is_some_and(|problem| problem.hint.starts_with("api failed over to fra.")), "{alerts:#?}");
    });
}

#[test]
fn drained_host_raises_no_alert_unless_it_stays_offline() {
    run(|| async {
        let mut fleet = Watched::new(9_904).await;
        answer(&fleet.world, AMS);
        fleet.add(&[AMS, FRA, PAR], WEB, &port()).await;
        drain(&fleet.world, PAR, true).await;
        fleet.watch(seconds(90)).await;
        let before = fleet.world.receiver.messages().len();

        fleet.world.crash(PAR);
        let found = fleet.watch(seconds(100)).await;
        assert_eq!(found.severity, Severity::AtRisk, "{:#?}", found.problems);
        assert!(found.problems.iter().all(|problem| !problem.hint.contains("recover")), "{:#?}", found.problems);
        fleet.world.start(PAR).await.unwrap();
        fleet.watch(seconds(90)).await;
        assert_eq!(fleet.alerts(before), []);

        // The same problem raises an alert once the host has been offline for too long.
        let state = fleet.world.hosts[AMS].node.as_ref().unwrap().control().group().unwrap().state();
        let offline = Problem {
            code: "CONTROL_SILENT".into(),
            subject: "control par".into(),
            severity: message::Severity::Degraded,
            since: found.now,
            message: String::new(),
            hint: String::new(),
            consequences: message::Consequences::default(),
        };
        for (after, expected) in [(MAINTENANCE_MAX / 2, 0), (MAINTENANCE_MAX, 1)] {
            let mut problems = vec![offline.clone()];
            let drained = state.drained_nodes().map(|(_, name)| name);
            maintenance::withhold(&mut problems, &Causes::new(), drained, found.now.after(after));
            assert_eq!(problems.len(), expected);
        }
    });
}

#[test]
fn status_names_a_links_target_and_its_only_reachable_relay() {
    run(|| async {
        let fleet = Fleet::new(9_905, PathCondition::default(), 2).await;
        let index = |name: &str| fleet.world.hosts.iter().position(|host| host.name.as_str() == name).unwrap();
        let risks = || {
            let risks = fleet.fleet_status().relays.link_risks;
            risks.into_iter().map(|risk| (risk.node, risk.is_target)).collect::<Vec<_>>()
        };
        sleep(seconds(15)).await;
        assert_eq!(risks(), [("db".to_owned(), true)]);
        cut(&fleet.world, index("web"), &[FRA, PAR], true);
        sleep(seconds(30)).await;
        assert_eq!(risks(), [("ams".to_owned(), false), ("db".to_owned(), true)]);
    });
}
