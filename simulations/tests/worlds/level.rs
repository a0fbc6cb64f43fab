//! Tests mixed-release clusters: how the format level rises, which nodes can be rolled back, and how outdated nodes are
//! reported.

use std::{sync::Arc, time::Duration};

use postroad_actors::{
    control::status::leader_facts,
    problem::{Problem, ProblemAges},
    start::NodeHandle,
    status::{Status, status},
};
use postroad_cluster::{
    command::Action,
    control::{
        releases::Release,
        wire::control::{ControlRequest, ControlResponse},
    },
    id::Role,
    limits::RELEASE_CHARS_MAX,
    refusal::{Refusal, code},
    report::FleetReport,
};
use postroad_core::level::Level;
use postroad_raft::check_level;
use postroad_simulations::{
    disk::SimDisk,
    faults::Fault,
    network::PathCondition,
    scenario::Scenario,
    world::{HostPlan, PORT, World, host},
};
use postroad_store::{Databases, StoreError, WriteMode};
use postroad_transport::{
    endpoint::{Endpoint, EndpointOptions, ExpectedPeer, transport},
    network::Network,
    node_socket::NodeSocket,
    tls::Protocol,
};
use tokio::time::sleep;

use crate::support::{run, seconds, until};

const OLD: Level = Level(1);
const NEW: Level = Level(2);
const WEB: usize = 3;
const ALL: [usize; 4] = [0, 1, 2, WEB];

/// The delay before the level rises in these simulations.
const WAIT: Duration = seconds(40);

/// Three control nodes and `web`.
struct MixedFleet {
    world: World,
    seen: [ProblemAges; 4],
}

impl MixedFleet {
    /// These hosts run the old release, so the cluster starts at its level.
    async fn new(old: &[usize]) -> Self {
        let mut world = World::new(7, PathCondition::default(), None);
        for (name, role) in
            [("ams", Role::Control), ("fra", Role::Control), ("par", Role::Control), ("web", Role::Node)]
        {
            let index = world.add(HostPlan { name, role });
            world.install(index, if old.contains(&index) { OLD } else { NEW });
        }
        world.raise_level_after(WAIT);
        world.init_cluster(0).await.unwrap();
        for index in 1..=WEB {
            world.join(index).await.unwrap();
            if index != WEB {
                world.promote(index).await.unwrap();
            }
        }
        sleep(seconds(6)).await;
        Self { world, seen: Default::default() }
    }

    fn node(&self, index: usize) -> &NodeHandle {
        self.world.hosts[index].node.as_ref().unwrap()
    }

    async fn restart(&mut self, index: usize, level: Level) {
        self.world.stop(index).await;
        self.world.install(index, level);
        self.world.start(index).await.unwrap();
        sleep(seconds(7)).await;
    }

    fn status(&self, index: usize) -> Status {
        let leader = self.world.leader().filter(|_| index != WEB);
        let facts = leader.and_then(|leader| leader_facts(self.node(leader).control(), &self.seen[leader]));
        status(self.node(index).components(), facts, &[], &self.seen[index])
    }

    fn problem(&self, index: usize, code: &str) -> Option<Problem> {
        self.status(index).problems.into_iter().find(|problem| problem.code == code)
    }

    fn is_at(&self, level: Level) -> bool {
        ALL.iter().all(|index| self.node(*index).stored_level() == Ok(level) && self.status(*index).level == level)
    }

    async fn raise(&self, index: usize) -> Result<(Level, Level), Refusal> {
        self.node(index).service().unwrap().raise_level().await
    }

    /// Adds a link, and waits until it has reached `web`.
    async fn reaches_web(&self, name: &str, port: u16) {
        let link = self.world.link(name, &[WEB], port, 0, port).await.unwrap();
        let has_link =
            || self.node(WEB).context().snapshot().is_some_and(|snapshot| snapshot.content.links.contains_key(&link));
        until("web has the link", seconds(10), has_link).await;
    }
}

// Relays on an older release admit and carry new links while the other nodes are upgraded.
#[test]
fn level_rises_automatically_after_all_nodes_upgrade_and_delay_passes() {
    run(|| async {
        let mut fleet = MixedFleet::new(&ALL).await;
        for (port, index) in (5_000..).zip([WEB, 1, 0, 2]) {
            fleet.restart(index, NEW).await;
            fleet.reaches_web(&format!("link-{port}"), port).await;
            assert!(fleet.is_at(OLD), "after the upgrade of host {index}");
        }
        for index in 0..WEB {
            let nodes = fleet.status(index).nodes;
            assert!(
                nodes.iter().all(|node| node.release.as_deref() == Some("0.2.0") && node.level == Some(NEW)),
                "{nodes:?}"
            );
        }
        sleep(WAIT / 2).await;
        assert!(fleet.is_at(OLD), "a downgrade should still be possible");
        until("the level rises", WAIT, || fleet.node(0).control().level() == NEW).await;
        fleet.reaches_web("later", 6_000).await;
        for index in [0, WEB] {
            fleet.restart(index, NEW).await;
        }
        assert!(fleet.is_at(NEW));
        assert_eq!(fleet.raise(1).await, Ok((NEW, NEW)));
    });
}

#[test]
fn rejects_action_that_needs_next_level_and_lists_outdated_nodes() {
    run(|| async {
        let mut fleet = MixedFleet::new(&[2, WEB]).await;
        let behind = "par (release 0.1.0, level 1), web (release 0.1.0, level 1)";
        for index in [0, 1] {
            // Level 3 comes after level 2, so this action requires a level that the cluster has not reached yet.
            let action = Action::LevelRaise { level: NEW.next(), last_node: fleet.node(WEB).context().me };
            let proposed = fleet.node(index).service().unwrap().propose(action, None).await;
            for refusal in [proposed.unwrap_err(), fleet.raise(index).await.unwrap_err()] {
                assert_eq!(refusal.code, code::LEVEL_TOO_LOW);
                assert!(refusal.message.ends_with(behind) && refusal.hint.contains("0.2.0"), "{refusal}");
            }
        }
        fleet.restart(2, NEW).await;
        fleet.restart(WEB, NEW).await;
        fleet.world.stop(WEB).await;
        sleep(WAIT * 2).await;
        let silent = fleet.raise(1).await.unwrap_err();
        assert!(silent.message.ends_with("web (has not reported its release recently)"), "{silent}");
        fleet.restart(WEB, NEW).await;
        fleet.raise(1).await.unwrap();
        until("the level has risen", seconds(2), || fleet.is_at(NEW)).await;
    });
}

#[test]
fn downgrade_is_allowed_only_until_level_rises() {
    run(|| async {
        let mut fleet = MixedFleet::new(&[WEB]).await;
        fleet.restart(WEB, NEW).await;
        for (port, index) in [(5_000, 0), (5_001, WEB)] {
            fleet.restart(index, OLD).await;
            sleep(WAIT + seconds(10)).await;
            fleet.reaches_web(&format!("link-{port}"), port).await;
            assert!(fleet.is_at(OLD));
            fleet.restart(index, NEW).await;
        }
        assert_eq!(fleet.raise(0).await, Ok((OLD, NEW)));
        until("the level has risen", seconds(2), || fleet.is_at(NEW)).await;
        for index in [1, WEB] {
            fleet.world.kill(index);
            let files = |world: &World| {
                ["log.redb", "state.redb", "node.redb"].map(|file| world.hosts[index].disk.content(file))
            };
            let before = files(&fleet.world);
            fleet.world.install(index, OLD);
            let error = fleet.world.start(index).await.unwrap_err();
            assert!(error.contains("LEVEL_UNSUPPORTED") && error.contains("release 0.2.0 or later"), "{error}");
            assert!(!error.contains("empty") && !error.contains("remove"), "{error}");
            assert!(files(&fleet.world) == before, "the data was changed");
            fleet.restart(index, NEW).await;
        }
        fleet.reaches_web("later", 6_000).await;
    });
}

#[test]
fn node_downgraded_just_before_level_raise_is_reported_until_upgraded() {
    for index in [2, WEB] {
        run(move || async move {
            let mut fleet = MixedFleet::new(&[index]).await;
            fleet.restart(index, NEW).await;
            fleet.world.stop(index).await;
            let refusal = fleet.raise(0).await.expect_err("the node has not announced its release again");
            assert!(refusal.message.ends_with("(has not reported its release recently)"), "{refusal}");
            // This is the entry of a leader that received the report just in time.
            let action = Action::LevelRaise { level: NEW, last_node: fleet.world.hosts[WEB].id.unwrap() };
            fleet.world.propose(action).await.unwrap();
            fleet.restart(index, OLD).await;
            fleet.world.link("sql", &[WEB], 5_000, 0, 5_000).await.unwrap();
            let problem = fleet.problem(0, "NODE_LEVEL_BEHIND").expect("the problem should be reported");
            assert_eq!(problem.subject, format!("node {}", fleet.world.hosts[index].name));
            assert!(problem.hint.contains("release 0.2.0 or later"), "{problem:?}");
            assert_eq!(fleet.node(index).stored_level(), Ok(OLD), "the node must not store an unreadable level");
            assert_eq!(fleet.problem(index, "SNAPSHOT_REFUSED"), None, "the problem should not be reported yet");
            sleep(seconds(11)).await;
            assert!(fleet.problem(index, "SNAPSHOT_REFUSED").unwrap().message.contains("format level 2"));
            fleet.restart(index, NEW).await;
            assert!(fleet.is_at(NEW));
            assert_eq!(fleet.problem(0, "NODE_LEVEL_BEHIND"), None);
        });
    }
}

#[test]
fn a_new_cluster_has_the_newest_level_and_an_older_release_cannot_join_it() {
    run(|| async {
        let mut fleet = MixedFleet::new(&[]).await;
        assert!(fleet.is_at(NEW));
        let late = fleet.world.add(HostPlan { name: "late", role: Role::Node });
        let token = fleet.world.token(Role::Node, seconds(600)).await.unwrap();
        fleet.world.install(late, OLD);
        let error = fleet.world.enrolment(late, token.clone()).unwrap().await.unwrap_err();
        assert_eq!(error.code(), "LEVEL_UNSUPPORTED");
        assert!(error.to_string().contains("release 0.2.0 or later"), "{error}");
        fleet.world.install(late, NEW);
        fleet.world.enrolment(late, token).unwrap().await.expect("the token is still unused");
    });
}

#[test]
fn reports_connected_node_that_applies_no_snapshots() {
    run(|| async {
        let mut fleet = MixedFleet::new(&[]).await;
        // While changes keep arriving, every report is slightly out of date.
        for port in 5_000..5_020 {
            fleet.world.link(&format!("link-{port}"), &[WEB], port, 0, port).await.unwrap();
            assert_eq!(fleet.problem(1, "NODE_SNAPSHOT_BEHIND"), None);
            sleep(seconds(1)).await;
        }
        let web = Arc::clone(fleet.node(WEB).context());
        fleet.world.crash(WEB);
        let network: Arc<dyn Network> = Arc::new(fleet.world.fabric.boot(host(WEB)));
        let udp = network.udp_bind(web.settings.outbound).unwrap();
        let (socket, _events) = NodeSocket::with_tcp(udp, network, web.clock.clone(), Arc::clone(&web.entropy));
        let options = EndpointOptions {
            clock: web.clock.clone(),
            entropy: Arc::clone(&web.entropy),
            identity: web.credentials.identity.clone(),
            trust: web.credentials.trust.clone(),
            protocols: Vec::new(),
            transport: transport::listener(),
            transport_of: None,
            secret: [7; 32],
        };
        let endpoint = Endpoint::new(socket, options).unwrap();
        let address = (host(0).ip(), PORT).into();
        let expect = ExpectedPeer { node: None, role: Role::Control };
        let connection = endpoint.connect(address, Protocol::Control, expect, transport::control()).await.unwrap();
        fleet.world.link("missed", &[WEB], 6_000, 0, 6_000).await.unwrap();
        let report = FleetReport { snapshot: web.snapshot().unwrap().header.version, ..FleetReport::default() };
        let release = Release { version: "\u{1b}[2J".repeat(1_000), level: Level(200) };
        let request = ControlRequest::AnnouncedReport { release, report };
        for round in 0..4 {
            assert_eq!(connection.call(&request, seconds(1)).await, Ok(ControlResponse::Done));
            let found = fleet.problem(1, "NODE_SNAPSHOT_BEHIND");
            assert_eq!(found.map(|problem| problem.subject).as_deref(), (round >= 2).then_some("node web"), "{round}");
            sleep(seconds(6)).await;
        }
        let shown = fleet.status(1).nodes.pop().unwrap().release.unwrap();
        assert_eq!(
            shown,
            "·[2J".repeat(RELEASE_CHARS_MAX / 4),
            "a peer's announcement should be sanitized and truncated"
        );
    });
}

#[test]
fn log_entry_with_unknown_level_is_reported_as_unsupported_not_corrupt() {
    let databases = Databases::open(&SimDisk::new(), WriteMode::Inline).unwrap();
    databases.log.append(vec![(0, vec![1, 0]), (1, vec![200, 0]), (2, vec![1, 0])], Box::new(|_| {})).unwrap();
    let error = check_level(&databases.log, &databases.state, Level::NEWEST).unwrap_err();
    assert_eq!(error.code(), code::LEVEL_UNSUPPORTED);
    assert!(matches!(error, StoreError::Newer { file: "log.redb", level: Level(200), .. }), "{error}");
}

#[test]
fn some_seeds_of_the_sweep_have_nodes_of_level_1() {
    let is_mixed = |seed: &u64| {
        Scenario::draw(*seed, None).faults.iter().any(|planned| matches!(planned.fault, Fault::Upgrade { .. }))
    };
    assert!((25..=60).contains(&(0..200).filter(is_mixed).count()));
}
