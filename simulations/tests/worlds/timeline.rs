//! Tests the workload timeline on complete nodes: each event is recorded once, with its observed times and its outcome.

use std::collections::BTreeSet;

use postroad_cluster::workload::{
    WorkloadAction,
    change::ReplicaOrder,
    policy::Policy,
    record::WorkloadSpec,
    timeline::{Cause, Kind, Outcome, TimelineEntry},
};
use postroad_core::{time::WallTime, trace::TraceId};
use postroad_simulations::world::{World, host};
use tokio::time::sleep;

use crate::{
    support::{run, seconds, until},
    workload::{
        AMS, DB, FRA, PAR, WEB, api, change, cut, drain, moved, order, place, record, running, spec, three_controls,
        world_with,
    },
};

/// Long enough for a change to finish and be reported.
const SETTLED: std::time::Duration = seconds(40);

fn entries(world: &World) -> Vec<TimelineEntry> {
    let controls = world.hosts.iter().filter_map(|host| host.node.as_ref()?.control().consensus.clone());
    let state = controls.map(|consensus| consensus.state()).max_by_key(|state| state.version).unwrap();
    state.workloads.timelines[&api()].entries.clone()
}

/// Each entry as `Kind from>to Outcome`.
fn summary(world: &World) -> Vec<String> {
    let line = |entry: &TimelineEntry| {
        let [from, to] = [&entry.from, &entry.to].map(|node| node.as_deref().unwrap_or("-"));
        format!("{:?} {from}>{to} {:?}", entry.kind, entry.outcome)
    };
    entries(world).iter().map(line).collect()
}

fn wall(world: &World, index: usize) -> WallTime {
    world.hosts[index].node.as_ref().unwrap().context().wall()
}

/// The turns of a trace on all running nodes, as `node actor event`.
pub(crate) fn traced_turns(world: &World, trace: TraceId) -> BTreeSet<String> {
    let mut turns = BTreeSet::new();
    for host in &world.hosts {
        let Some(node) = &host.node else { continue };
        for (path, turn) in node.registry().traced(trace, 1_000).0 {
            turns.insert(format!("{} {path} {}", host.name, turn.kind));
        }
    }
    turns
}

async fn add(world: &World, spec: WorkloadSpec) {
    change(world, WorkloadAction::Put { name: api(), spec: Box::new(spec), changed: None }).await;
    sleep(SETTLED).await;
}

#[test]
fn failover_has_observed_times_and_can_be_traced_ten_minutes_later() {
    run(|| async {
        let mut world = running(901).await;
        sleep(SETTLED).await;
        assert_eq!(entries(&world), [], "the first start is part of the deploy");
        let crashed = wall(&world, AMS);
        world.crash(WEB);
        moved(&world, DB, seconds(15)).await;
        let started = wall(&world, AMS);
        sleep(seconds(600)).await;

        assert_eq!(summary(&world), ["Failover web>db Healthy"]);
        let failover = &entries(&world)[0];
        assert_eq!(failover.cause, Cause::Unreachable { has_reported: true });
        assert!(failover.began <= crashed && crashed.since(failover.began) <= seconds(6), "{failover:?}");
        let ended = failover.ended.unwrap();
        assert!(ended.since(started).max(started.since(ended)) < seconds(1), "{failover:?} at {started:?}");
        let turns = traced_turns(&world, failover.trace.unwrap());
        for turn in ["db node/claimants/api written", "db node/claimants/api answered", "fra node/voters/api asked"] {
            assert!(turns.contains(turn), "{turn} is not in {turns:#?}");
        }
    });
}

#[test]
fn failover_and_restart_without_a_lease_can_be_traced_ten_minutes_later() {
    run(|| async {
        let mut world = world_with(911, &[WEB, DB]).await;
        let policy = Policy { available_mode: true, ..Policy::STRICT };
        add(&world, WorkloadSpec { policy, ..spec(&world, &[WEB, DB], "one") }).await;
        world.crash(WEB);
        sleep(3 * SETTLED).await;
        world.replicas.exit(&api());
        sleep(seconds(600)).await;

        assert_eq!(summary(&world), ["Failover web>db Healthy", "Restart db>db Healthy"]);
        let entries = entries(&world);
        let failover = traced_turns(&world, entries[0].trace.unwrap());
        for turn in ["ams node/planner plan-timer", "db node/self snapshot"] {
            assert!(failover.contains(turn), "{turn} is not in {failover:#?}");
        }
        let restart = traced_turns(&world, entries[1].trace.unwrap());
        assert!(restart.contains("db node/placements/api written"), "{restart:#?}");
    });
}

#[test]
fn timeline_survives_the_loss_of_the_leader_that_ran_the_replica() {
    run(|| async {
        let mut world = three_controls(902, ["ams", "fra", "par"]).await;
        add(&world, spec(&world, &[AMS, FRA], "one")).await;
        order(&world, ReplicaOrder::Restart).await;
        sleep(SETTLED).await;
        assert!(world.hosts[AMS].node.as_ref().unwrap().control().consensus.as_ref().unwrap().is_leader());
        world.crash(AMS);
        sleep(SETTLED).await;
        assert_eq!(summary(&world), ["Restart ->- Healthy", "Failover ams>fra Healthy"]);
    });
}

#[test]
fn takeover_without_a_leader_is_recorded_with_its_own_time() {
    run(|| async {
        let mut world = running(903).await;
        sleep(SETTLED).await;
        world.crash(AMS);
        world.crash(WEB);
        moved(&world, DB, seconds(15)).await;
        let started = wall(&world, DB);
        sleep(seconds(300)).await;
        world.start(AMS).await.unwrap();
        sleep(SETTLED).await;
        assert_eq!(summary(&world), ["Failover web>db Healthy"]);
        let failover = &entries(&world)[0];
        assert!(failover.ended.unwrap().since(started) < seconds(1), "{failover:?} at {started:?}");
    });
}

#[test]
fn planned_changes_are_not_mistaken_for_failures() {
    run(|| async {
        let world = running(904).await;
        sleep(SETTLED).await;
        order(&world, ReplicaOrder::MoveTo(world.hosts[DB].id.unwrap())).await;
        sleep(SETTLED).await;
        drain(&world, DB, true).await;
        sleep(SETTLED).await;
        let spec = Box::new(spec(&world, &[WEB, DB], "two"));
        change(&world, WorkloadAction::Put { name: api(), spec, changed: Some(record(&world).changed) }).await;
        sleep(SETTLED).await;
        for next in [ReplicaOrder::Stop, ReplicaOrder::Start] {
            order(&world, next).await;
            sleep(SETTLED).await;
        }
        assert_eq!(summary(&world), ["Move web>db Healthy", "Move db>web Healthy"]);
        let causes: Vec<Cause> = entries(&world).into_iter().map(|entry| entry.cause).collect();
        assert_eq!(causes, [Cause::Operator, Cause::Drain]);
    });
}

#[test]
fn move_to_a_dead_node_is_recorded_as_failed() {
    run(|| async {
        let mut world = running(905).await;
        sleep(SETTLED).await;
        world.crash(DB);
        order(&world, ReplicaOrder::MoveTo(world.hosts[DB].id.unwrap())).await;
        sleep(2 * SETTLED).await;
        assert_eq!(place(&world), Some(host(WEB)));
        let entries = entries(&world);
        assert!(
            matches!(&entries[..], [TimelineEntry { kind: Kind::Move, outcome: Outcome::Failed(_), .. }]),
            "{entries:#?}"
        );
    });
}

#[test]
fn failover_and_failback_are_recorded_in_both_modes() {
    for available_mode in [false, true] {
        run(move || async move {
            let mut world = world_with(906, &[WEB, DB]).await;
            let policy = Policy { available_mode, failback_delay_seconds: Some(30), ..Policy::STRICT };
            add(&world, WorkloadSpec { policy, ..spec(&world, &[WEB, DB], "one") }).await;
            world.crash(WEB);
            sleep(3 * SETTLED).await;
            world.start(WEB).await.unwrap();
            sleep(3 * SETTLED).await;
            assert_eq!(summary(&world), ["Failover web>db Healthy", "Failback db>web Healthy"], "{policy:?}");
        });
    }
}

#[test]
fn lost_replica_among_several_is_recorded_once() {
    run(|| async {
        let mut world = world_with(907, &[PAR, WEB, DB]).await;
        let policy = Policy { replicas: 2, ..Policy::STRICT };
        add(&world, WorkloadSpec { policy, ..spec(&world, &[WEB, DB, PAR], "one") }).await;
        order(&world, ReplicaOrder::Restart).await;
        sleep(3 * SETTLED).await;
        world.crash(WEB);
        sleep(3 * SETTLED).await;
        assert_eq!(summary(&world), ["Restart ->- Healthy", "Failover web>par Healthy"]);
    });
}

#[test]
fn repeated_crashes_share_one_entry() {
    run(|| async {
        let world = running(908).await;
        for _ in 0..3 {
            sleep(2 * SETTLED).await;
            world.replicas.exit(&api());
        }
        sleep(SETTLED).await;
        assert_eq!(summary(&world), ["Restart web>web Healthy"]);
        assert!(matches!(entries(&world)[0].cause, Cause::ReplicaFailed { count: 3, .. }), "{:?}", entries(&world));
    });
}

#[test]
fn node_that_only_lost_the_leader_leaves_no_failover() {
    run(|| async {
        let world = running(909).await;
        sleep(SETTLED).await;
        cut(&world, WEB, &[AMS], true);
        until("the outage is recorded", SETTLED, || summary(&world) == ["Failover web>- Pending"]).await;
        cut(&world, WEB, &[AMS], false);
        sleep(2 * SETTLED).await;
        assert_eq!((entries(&world), world.replicas.started()), (vec![], 1));
    });
}

#[test]
fn steady_workload_adds_nothing_to_the_log() {
    run(|| async {
        let world = running(910).await;
        sleep(seconds(30)).await;
        let registry = world.hosts[AMS].node.as_ref().unwrap().registry();
        let journal = registry.journal("node/planner", 256).unwrap();
        let recorded = journal.iter().rfind(|turn| turn.kind == "recorded").expect("the first replica was recorded");
        assert!(wall(&world, AMS).since(WallTime(recorded.wall_ms)) > seconds(20), "{recorded:?}");
    });
}
