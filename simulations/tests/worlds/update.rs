//! Simulates updates of complete nodes, with real handovers, drains, elections and leases.

use std::{sync::Arc, time::Duration};

use postroad_actors::{
    control::status::leader_facts,
    problem::ProblemAges,
    status::status,
    update::status::{self as update_status, RunStatus},
};
use postroad_cluster::{
    command::Action,
    id::Role,
    limits::{ARCHIVE_PART_BYTES, REPORT_STALE},
    state::ClusterState,
    update::{
        UpdateAction,
        record::{Options, Phase, RunState},
    },
    workload::{WorkloadAction, lease::Wanted},
};
use postroad_runtime::inspect::ROWS_SECONDS;
use postroad_simulations::{
    faults::{Fault, ScheduledFault},
    network::PathCondition,
    run::run as run_world,
    scenario::Scenario,
    update::{ReleaseDefect, SimReleases},
    world::{HostPlan, World},
};
use postroad_transport::network::Network as _;
use tokio::time::{Instant, sleep};

use crate::{
    support::{FAR_PORT, Flow, NEAR_PORT, listen, ms, run, seconds, until, within},
    workload::{api, change, moved, record, spec},
};

const OLD: &str = "0.6.0";
const NEW: &str = "0.7.0";

/// Control nodes, relays, and then `web` and `db`, which run workloads.
struct Updated {
    world: World,
    web: usize,
    db: usize,
    /// The hosts, in the order in which they were updated.
    replaced: Vec<usize>,
}

impl Updated {
    async fn new(seed: u64, controls: usize, relays: usize) -> Self {
        let mut world = World::new(seed, PathCondition::default(), None);
        let controls = ["ams", "ber", "cph"].into_iter().take(controls).map(|name| (name, Role::Control));
        let relays = ["fra", "par"].into_iter().take(relays).map(|name| (name, Role::Relay));
        for (name, role) in controls.chain(relays).chain([("web", Role::Node), ("db", Role::Node)]) {
            let index = world.add(HostPlan { name, role });
            world.run_releases(index);
            if role == Role::Node {
                world.run_workloads(index);
            }
            if index == 0 {
                world.init_cluster(index).await.unwrap();
                continue;
            }
            world.join(index).await.unwrap();
            if role == Role::Control {
                world.promote(index).await.unwrap();
            }
        }
        let db = world.hosts.len() - 1;
        world.link("sql", &[db - 1], NEAR_PORT, db, FAR_PORT).await.unwrap();
        sleep(seconds(6)).await;
        Self { world, web: db - 1, db, replaced: Vec::new() }
    }

    async fn open(&self) -> Flow {
        let target = listen(&self.world, self.db, FAR_PORT);
        let web = &self.world.hosts[self.web];
        let near = web.applications.tcp_connect((web.host.ip(), NEAR_PORT).into()).await.unwrap();
        let far = within("the flow opens", seconds(2), target.accept()).await.unwrap();
        Flow { near, far, number: 1 }
    }

    fn state(&self) -> Arc<ClusterState> {
        let controls = self.world.hosts.iter().filter_map(|host| host.node.as_ref()?.control().consensus.as_ref());
        controls.map(postroad_raft::Consensus::state).max_by_key(|state| state.version).unwrap()
    }

    fn run(&self) -> RunStatus {
        update_status::run(&self.state()).unwrap()
    }

    fn step(&self, index: usize) -> (Phase, String) {
        let node = self.run().nodes.into_iter().find(|node| Some(node.id) == self.world.hosts[index].id).unwrap();
        (node.phase, node.note)
    }

    fn releases(&self, index: usize) -> &SimReleases {
        self.world.hosts[index].releases.as_ref().unwrap()
    }

    fn versions(&self) -> Vec<&str> {
        (0..=self.db).map(|index| self.world.version(index)).collect()
    }

    fn problems(&self) -> Vec<String> {
        let leader = self.world.hosts[self.world.leader().unwrap()].node.as_ref().unwrap();
        let seen = ProblemAges::default();
        let problems = status(leader.components(), leader_facts(leader.control(), &seen), &[], &seen).problems;
        problems.into_iter().map(|problem| problem.code).filter(|code| code.starts_with("UPDATE")).collect()
    }

    async fn propose(&self, action: UpdateAction) {
        self.world.propose(Action::Capability(action.into())).await.unwrap();
    }

    async fn start_with(&mut self, bytes: u64, observe_seconds: u64) {
        let archives = vec![self.world.upload_release_of(NEW, bytes)];
        self.propose(UpdateAction::Start { archives, options: Options { batch: 1, observe_seconds, force: false } })
            .await;
    }

    async fn start(&mut self) {
        self.start_with(1_000, 0).await;
    }

    async fn retry(&self) {
        self.propose(UpdateAction::Retry { skip: [].into(), force: false }).await;
    }

    /// Acts as the nodes' supervisors until a condition holds.
    async fn drive(&mut self, what: &str, limit: Duration, mut is: impl FnMut(&Self) -> bool) {
        let began = Instant::now();
        while !is(self) {
            assert!(began.elapsed() < limit, "timed out after {limit:?}: {what}: {:#?}", self.run());
            self.replaced.extend(self.world.supervise().await);
            sleep(ms(50)).await;
        }
    }

    async fn ends(&mut self, state: RunState) {
        self.drive("the run ends", seconds(120), |fleet| !fleet.run().is_active()).await;
        assert_eq!(self.run().state, state, "{:#?}", self.run());
        assert!(self.state().nodes.values().all(|node| node.drain.is_none()), "a node is still draining");
    }
}

#[test]
fn fleets_of_every_shape_are_updated_in_order_and_keep_their_flows() {
    for (controls, relays) in [(1, 0), (1, 1), (2, 0), (2, 1), (3, 0), (3, 1)] {
        run(move || async move {
            let shape = format!("{controls} control nodes and {relays} relays");
            let mut fleet = Updated::new(controls as u64, controls, relays).await;
            let mut flow = fleet.open().await;
            let leader = fleet.world.leader().unwrap();
            flow.echo().await;
            fleet.start().await;
            let mut drained = Vec::new();
            while fleet.run().is_active() {
                assert!(fleet.world.age() < seconds(150), "{shape}: {:#?}", fleet.run());
                let state = fleet.state();
                let leads = fleet.world.leader();
                for index in fleet.world.supervise().await {
                    assert!(
                        controls == 1 || leads != Some(index),
                        "{shape}: host {index} was replaced while it was the leader"
                    );
                    drained.extend(state.nodes[&fleet.world.hosts[index].id.unwrap()].drain.map(|_| index));
                    fleet.replaced.push(index);
                }
                within(&format!("{shape}: the flow echoes"), seconds(5), flow.echo()).await;
                sleep(ms(100)).await;
            }
            fleet.ends(RunState::Finished).await;
            assert!(fleet.versions().iter().all(|version| *version == NEW), "{shape}");
            let followers = (0..controls).filter(|index| *index != leader);
            let order: Vec<usize> = (controls..=fleet.db).chain(followers).chain([leader]).collect();
            assert_eq!(fleet.replaced, order, "{shape}");
            for relay in 0..controls + relays {
                let (_, note) = fleet.step(relay);
                assert_eq!(
                    note.contains("without a drain"),
                    !drained.contains(&relay),
                    "{shape}, host {relay}: {note}"
                );
                assert!(relays == 0 || drained.contains(&relay), "{shape}, host {relay}: {note}");
            }
            assert!(controls + relays > 1 || fleet.step(0).1.ends_with("no other relay is ready and connected"));
        });
    }
}

#[test]
fn an_update_waits_for_a_missing_vote_and_restarts_no_replica() {
    run(|| async {
        let mut fleet = Updated::new(7, 1, 2).await;
        let fra = 1;
        let par = 2;
        let spec = Box::new(spec(&fleet.world, &[fleet.web, fleet.db], "one"));
        change(&fleet.world, WorkloadAction::Put { name: api(), spec, changed: None }).await;
        moved(&fleet.world, fleet.web, seconds(10)).await;
        until("the lease is open", seconds(10), || record(&fleet.world).lease.wanted == Wanted::Running).await;
        // The relay keeps reporting normally, and only the lease holder knows that its vote is missing.
        crate::workload::cut(&fleet.world, fleet.web, &[par], true);
        sleep(seconds(12)).await;
        fleet.start().await;
        fleet.drive("fra is held", seconds(10), |fleet| fleet.step(fra).0 == Phase::Held).await;
        let began = Instant::now();
        fleet.drive("time passes", seconds(21), |_| began.elapsed() > seconds(20)).await;
        let reason = "the lease of api would lose a second vote; waiting for par to vote";
        assert_eq!((fleet.step(fra), &fleet.replaced), ((Phase::Held, reason.to_owned()), &Vec::new()));
        assert!(fleet.state().updates.drains().is_empty());
        crate::workload::cut(&fleet.world, fleet.web, &[par], false);
        fleet.ends(RunState::Finished).await;
        assert_eq!(fleet.versions(), [NEW; 5]);
        assert_eq!((fleet.world.replicas.started(), fleet.world.replicas.doubles()), (1, vec![]));
    });
}

#[test]
fn a_release_that_fails_on_the_first_node_touches_no_other() {
    run(|| async {
        let mut fleet = Updated::new(8, 1, 1).await;
        let fra = 1;
        let mut flow = fleet.open().await;
        let failed = |fleet: &Updated, code: &str| {
            let (phase, note) = fleet.step(fra);
            assert!(phase == Phase::Failed && note.contains(code), "{phase:?}: {note}");
            assert_eq!(fleet.versions(), [OLD; 4]);
            assert!([0, fleet.web, fleet.db].iter().all(|index| !fleet.releases(*index).is_touched()), "{code}");
            assert_eq!(fleet.problems(), ["UPDATE_FAILED"]);
        };
        fleet.releases(fra).set_defect(Some(ReleaseDefect::FullDisk));
        fleet.start_with(1_000, 10).await;
        fleet.ends(RunState::Failed).await;
        failed(&fleet, "RELEASE_NO_SPACE");

        fleet.releases(fra).set_defect(Some(ReleaseDefect::NotStarting));
        fleet.retry().await;
        fleet.ends(RunState::Failed).await;
        failed(&fleet, "RELEASE_NOT_STARTING");

        fleet.releases(fra).set_defect(None);
        fleet.retry().await;
        fleet.drive("fra is observed", seconds(20), |fleet| fleet.step(fra).0 == Phase::Observing).await;
        sleep(seconds(7)).await;
        fleet.world.roll_back(fra).await.unwrap();
        fleet.ends(RunState::Failed).await;
        failed(&fleet, "RELEASE_NOT_STARTING");

        fleet.retry().await;
        fleet.ends(RunState::Finished).await;
        assert_eq!((fleet.versions(), fleet.problems()), (vec![NEW; 4], vec![]));
        fleet.propose(UpdateAction::Restore { force: false }).await;
        fleet.ends(RunState::Finished).await;
        assert_eq!(fleet.versions(), [OLD; 4]);
        within("the flow echoes", seconds(5), flow.echo()).await;
    });
}

#[test]
fn restart_during_observation_fails_update_but_reload_does_not() {
    run(|| async {
        let mut fleet = Updated::new(11, 1, 1).await;
        let fra = 1;
        fleet.start_with(1_000, 30).await;
        // The second attempt replaces nothing, and the worker hangs before it is killed.
        for (lives, hangs) in [(20, 0), (22, 10)] {
            fleet.drive("fra is observed", seconds(20), |fleet| fleet.step(fra).0 == Phase::Observing).await;
            sleep(seconds(lives)).await;
            fleet.world.kill_worker(fra);
            sleep(seconds(hangs)).await;
            fleet.world.take_over(fra).await.unwrap();
            fleet.ends(RunState::Failed).await;
            let (phase, note) = fleet.step(fra);
            assert!(phase == Phase::Failed && note.contains("restarted"), "{phase:?}: {note}");
            assert!([0, fleet.web, fleet.db].iter().all(|index| !fleet.releases(*index).is_touched()));
            fleet.retry().await;
        }
        fleet.drive("fra is observed", seconds(20), |fleet| fleet.step(fra).0 == Phase::Observing).await;
        sleep(seconds(5)).await;
        fleet.world.reload(fra).await.unwrap();
        fleet.ends(RunState::Finished).await;
    });
}

#[test]
fn crash_after_observation_fails_update_still_in_progress() {
    run(|| async {
        let mut fleet = Updated::new(12, 1, 1).await;
        let fra = 1;
        fleet.start_with(1_000, 5).await;
        fleet.drive("fra is done", seconds(40), |fleet| fleet.step(fra).0 == Phase::Done).await;
        sleep(seconds(3)).await;
        fleet.world.kill_worker(fra);
        fleet.world.take_over(fra).await.unwrap();
        until("the run fails", seconds(10), || fleet.step(fra).0 == Phase::Failed).await;
        fleet.retry().await;
        fleet.ends(RunState::Finished).await;
    });
}

#[test]
fn an_absent_node_is_skipped_and_offered_the_update_when_it_is_back() {
    run(|| async {
        let mut fleet = Updated::new(9, 1, 1).await;
        fleet.world.stop(fleet.web).await;
        sleep(REPORT_STALE).await;
        fleet.start().await;
        fleet.ends(RunState::Finished).await;
        let (phase, note) = fleet.step(fleet.web);
        assert_eq!(phase, Phase::Absent);
        assert!(note.starts_with("it is not connected, and is updated on reconnect"), "{note}");
        assert_eq!((fleet.versions(), fleet.problems()), (vec![NEW, NEW, OLD, NEW], vec![]));
        fleet.world.start(fleet.web).await.unwrap();
        until("the update is offered again", seconds(10), || fleet.problems() == ["UPDATE_NODE_BEHIND"]).await;
        fleet.replaced.clear();
        fleet.retry().await;
        fleet.ends(RunState::Finished).await;
        assert_eq!((fleet.versions(), &fleet.replaced, fleet.problems()), (vec![NEW; 4], &vec![fleet.web], vec![]));

        let turns = |fleet: &Updated| -> u64 {
            let rows =
                fleet.world.hosts.iter().flat_map(|host| host.node.as_ref().unwrap().registry().rows(ROWS_SECONDS));
            rows.filter(|row| ["node/coordinator", "node/installer"].contains(&&*row.path)).map(|row| row.handled).sum()
        };
        sleep(seconds(2)).await;
        let before = turns(&fleet);
        let version = fleet.state().version;
        sleep(seconds(15)).await;
        // The coordinator is notified of each log entry.
        assert!(
            before > 0 && turns(&fleet) - before <= fleet.state().version.0 - version.0,
            "the coordinator should be idle"
        );
    });
}

// Only control nodes serve archives. A draining control node still does, and a download resumes after the node's
// replacement interrupts it.
#[test]
fn archive_download_from_draining_control_node_resumes_after_its_restart() {
    run(|| async {
        let mut fleet = Updated::new(10, 1, 1).await;
        let fra = 1;
        let bytes = 4 * ARCHIVE_PART_BYTES;
        let ams = fleet.world.hosts[0].id.unwrap();
        fleet.world.propose(Action::RelayDrain { relay: ams, draining: true }).await.unwrap();
        fleet.start_with(bytes, 0).await;
        while fleet.releases(fra).received_bytes() == 0 {
            assert!(fleet.world.age() < seconds(60), "{:#?}", fleet.run());
            sleep(ms(1)).await;
        }
        fleet.world.kill_worker(0);
        sleep(seconds(2)).await;
        assert!(fleet.releases(fra).received_bytes() < bytes, "the fetch was not interrupted");
        fleet.world.take_over(0).await.unwrap();
        fleet.drive("fra is done", seconds(60), |fleet| fleet.step(fra).0 == Phase::Done).await;
        assert_eq!(fleet.releases(fra).received_bytes(), bytes);
        assert!(fleet.state().nodes[&ams].drain.is_some());
    });
}

#[test]
fn update_survives_leader_crash_in_every_phase() {
    for phase in [Phase::Preparing, Phase::Draining, Phase::Replacing, Phase::Rejoining] {
        run(move || async move {
            let mut fleet = Updated::new(phase as u64, 3, 1).await;
            let fra = 3;
            fleet.start().await;
            fleet.drive("fra reaches the phase", seconds(20), |fleet| fleet.step(fra).0 == phase).await;
            let leader = fleet.world.leader().unwrap();
            fleet.world.crash(leader);
            let is_held = |fleet: &Updated| fleet.run().nodes.iter().any(|node| node.note.contains("majority"));
            fleet.drive("the control nodes are held", seconds(90), is_held).await;
            assert_eq!(fleet.versions(), [OLD, OLD, OLD, NEW, NEW, NEW], "{phase:?}");
            fleet.world.start(leader).await.unwrap();
            fleet.ends(RunState::Finished).await;
            assert_eq!((fleet.versions(), fleet.replaced.len()), (vec![NEW; 6], 6), "{phase:?}");
        });
    }
}

// About one seed in ten includes this fault among its others.
#[test]
fn crashing_release_reaches_only_one_host_under_traffic() {
    let faults = vec![ScheduledFault { at_ms: 1_000, fault: Fault::Update { crashes_after_ms: Some(6_000) } }];
    let report = run_world(&Scenario { flows: 3, faults, ..Scenario::without_faults(7, 10) }, true);
    assert!(report.is_good(), "{report}");
    assert_eq!(report.event_log.text.iter().filter(|line| line.contains("the worker of nyc crashes")).count(), 3);
}
