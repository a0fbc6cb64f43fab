//! Tests one-off commands. The command before a rollout runs exactly once, whatever happens to the leaders and its
//! node.

use postroad_actors::ports::command::{CommandRequest, StartedCommand};
use postroad_cluster::workload::change::ReplicaOrder;

use super::*;
use crate::workload::{cut, order};

const A: usize = HOSTS[0];

/// A command that exits with `status` after `takes` seconds.
fn command(takes: u64, status: i32) -> Vec<String> {
    vec!["/srv/migrate".to_owned(), takes.to_string(), status.to_string()]
}

async fn deploy(world: &World, next: &SimProgram, before_rollout: Vec<String>) {
    let known = record(world);
    let spec = Box::new(WorkloadSpec { program: program(next), before_rollout, ..known.spec });
    change(world, WorkloadAction::Put { name: api(), spec, changed: Some(known.changed) }).await;
}

/// The revision and the exit status of each run.
fn runs(world: &World) -> Vec<(String, Option<i32>)> {
    world.replicas.one_offs(&api()).into_iter().map(|run| (run.version, run.status)).collect()
}

fn ran(version: &str, status: Option<i32>) -> (String, Option<i32>) {
    (version.to_owned(), status)
}

/// Waits for a condition. Meanwhile, asserts that no runs overlap and that no revision starts before its command
/// succeeds.
async fn expect(world: &World, what: &str, limit: u64, is: impl Fn() -> bool) {
    let began = Instant::now();
    while !is() {
        let runs = runs(world);
        assert!(began.elapsed() < seconds(limit), "timed out: {what}\n{runs:?}\n{:#?}", record(world));
        assert!(runs.iter().filter(|(_, status)| status.is_none()).count() <= 1, "{runs:?}");
        let is_early = |version: &String| version != "v1" && !runs.contains(&ran(version, Some(0)));
        assert!(!versions(world).iter().any(is_early), "{runs:?}");
        sleep(ms(50)).await;
    }
    assert_eq!(world.replicas.doubles(), Vec::<String>::new());
}

async fn await_start(world: &World, count: usize) {
    expect(world, "the command begins", 40, || runs(world).len() == count).await;
}

async fn ends_as(world: &World, state: RolloutState) {
    expect(world, &format!("the rollout is {state:?}"), 120, || rollout(world).state == state).await;
}

#[track_caller]
fn assert_failed(world: &World, reason: &str) {
    let rollout = rollout(world);
    let [failure] = &rollout.failures[..] else { panic!("{rollout:?}") };
    assert!(failure.kind == FailureKind::BeforeRollout && failure.reason.contains(reason), "{failure:?}");
}

#[test]
fn command_runs_once_across_leader_changes_and_not_on_restart_or_rollback() {
    for policy in [Policy::STRICT, THREE] {
        run(move || async move {
            let mut world = running(460, policy, Level::NEWEST).await;
            let before = replicas(&world);
            deploy(&world, &second(), command(20, 0)).await;
            // Kill the leader before the run is in the log, just after that, and just before the run finishes.
            for (count, wait) in [(0, 0), (1, 0), (1, 8)] {
                await_start(&world, count).await;
                sleep(seconds(wait)).await;
                expect(&world, "a leader is elected", 20, || world.leader().is_some()).await;
                assert_eq!(replicas(&world), before);
                let leader = world.leader().unwrap();
                world.kill(leader);
                sleep(seconds(3)).await;
                world.start(leader).await.unwrap();
                if count == 0 {
                    await_start(&world, 1).await;
                }
            }
            ends_as(&world, RolloutState::Done).await;
            assert_eq!(versions(&world), vec!["v2"; policy.replicas as usize]);

            let updated = replicas(&world);
            order(&world, ReplicaOrder::Restart).await;
            expect(&world, "the replicas restart", 90, || {
                replicas(&world).iter().all(|replica| !updated.contains(replica))
            })
            .await;
            change(&world, WorkloadAction::Rollback { name: api(), revision: 1 }).await;
            ends_as(&world, RolloutState::RolledBack).await;
            assert_eq!(runs(&world), [ran("v2", Some(0))]);
        });
    }
}

#[test]
fn command_failure_rolls_back_without_stopping_replicas() {
    run(|| async {
        let world = running(461, Policy::STRICT, Level::NEWEST).await;
        let before = replicas(&world);
        deploy(&world, &second(), command(2, 3)).await;
        await_start(&world, 1).await;
        ends_as(&world, RolloutState::RolledBack).await;
        assert_failed(&world, "exited with status 3");
        assert_eq!((rollout(&world).output.as_str(), replicas(&world)), ("v2 migrates", before));
    });
}

#[test]
fn running_command_defers_reload_and_node_restart_fails_rollout() {
    for policy in [Policy::STRICT, THREE] {
        run(move || async move {
            let mut world = running(462, policy, Level::NEWEST).await;
            let before = replicas(&world);
            deploy(&world, &second(), command(600, 0)).await;
            await_start(&world, 1).await;
            let deferred = world.reload(A).await.expect_err("the command runs");
            assert!(deferred.contains("--before-rollout"), "{deferred}");
            world.kill(A);
            world.start(A).await.unwrap();
            ends_as(&world, RolloutState::RolledBack).await;
            assert_failed(&world, "its node has restarted");
            assert_eq!((runs(&world), replicas(&world)), (vec![ran("v2", Some(137))], before));
        });
    }
}

#[test]
fn command_stops_when_partitioned_node_loses_lease_and_is_not_rerun() {
    run(|| async {
        let world = running(463, Policy::STRICT, Level::NEWEST).await;
        deploy(&world, &second(), command(600, 0)).await;
        await_start(&world, 1).await;
        sleep(seconds(20)).await;
        assert_eq!(runs(&world), [ran("v2", None)], "the command should outlast its first deadline");
        cut(&world, A, &[0, 1, 2], true);
        ends_as(&world, RolloutState::RolledBack).await;
        assert_failed(&world, "its node became unreachable");
        cut(&world, A, &[0, 1, 2], false);
        sleep(seconds(20)).await;
        assert_eq!((runs(&world), versions(&world)), (vec![ran("v2", Some(0))], vec!["v1".to_owned()]));
    });
}

#[test]
fn command_survives_replica_crash_but_is_aborted_by_move() {
    run(|| async {
        let world = running(464, Policy::STRICT, Level::NEWEST).await;
        deploy(&world, &second(), command(20, 0)).await;
        await_start(&world, 1).await;
        world.replicas.exit(&api());
        sleep(seconds(15)).await;
        assert_eq!((runs(&world), replicas(&world)), (vec![ran("v2", None)], vec![]));
        ends_as(&world, RolloutState::Done).await;

        deploy(&world, &SimProgram::good("v3", Some(PORT)), command(600, 0)).await;
        await_start(&world, 2).await;
        let other = HOSTS.into_iter().find(|index| host(*index) != replicas(&world)[0].host).unwrap();
        order(&world, ReplicaOrder::MoveTo(world.hosts[other].id.unwrap())).await;
        ends_as(&world, RolloutState::RolledBack).await;
        // The command exited with status 0 in response to its stop signal.
        assert_failed(&world, "was stopped with the replica");
        assert_eq!(versions(&world), ["v2"]);
    });
}

#[test]
fn newer_update_stops_running_command_first_and_workload_stop_waits_for_it() {
    run(|| async {
        let world = running(465, THREE, Level::NEWEST).await;
        deploy(&world, &second(), command(600, 0)).await;
        await_start(&world, 1).await;
        deploy(&world, &SimProgram::good("v3", Some(PORT)), command(15, 0)).await;
        await_start(&world, 2).await;
        assert_eq!(versions(&world), ["v1"; 3]);
        order(&world, ReplicaOrder::Stop).await;
        expect(&world, "the workload has stopped", 30, || record(&world).stopped.is_some()).await;
        assert!(runs(&world).iter().all(|(_, status)| status.is_some()));

        order(&world, ReplicaOrder::Start).await;
        await_start(&world, 3).await;
        sleep(seconds(10)).await;
        assert_eq!(replicas(&world), []);
        ends_as(&world, RolloutState::Done).await;
        assert_eq!((runs(&world).len(), versions(&world)), (3, vec!["v3".to_owned(); 3]));
    });
}

#[test]
fn first_replica_waits_for_command_and_retry_reruns_it() {
    for policy in [Policy::STRICT, THREE] {
        run(move || async move {
            let world = running(466, policy, Level::NEWEST).await;
            let spec = record(&world).spec;
            order(&world, ReplicaOrder::Stop).await;
            expect(&world, "the workload has stopped", 30, || record(&world).stopped.is_some()).await;
            change(&world, WorkloadAction::Remove { name: api(), is_vouched: false }).await;
            let spec = Box::new(WorkloadSpec { program: program(&second()), before_rollout: command(1, 1), ..spec });
            change(&world, WorkloadAction::Put { name: api(), spec, changed: None }).await;
            ends_as(&world, RolloutState::Failed).await;
            assert_failed(&world, "exited with status 1");
            sleep(seconds(20)).await;
            assert_eq!((runs(&world).len(), replicas(&world)), (1, vec![]));

            order(&world, ReplicaOrder::Retry).await;
            await_start(&world, 2).await;
            ends_as(&world, RolloutState::Failed).await;
            deploy(&world, &second(), command(5, 0)).await;
            ends_as(&world, RolloutState::Done).await;
            assert_eq!((runs(&world).len(), replicas(&world).len()), (3, policy.replicas as usize));
        });
    }
}

#[test]
fn update_fixes_crash_looping_strict_workload() {
    run(|| async {
        let world = running(467, Policy::STRICT, Level::NEWEST).await;
        let broken = SimProgram::good("v1", Some(PORT)).with(Defect::Crash, seconds(5));
        deploy(&world, &broken, Vec::new()).await;
        ends_as(&world, RolloutState::Done).await;
        deploy(&world, &second(), command(10, 0)).await;
        expect(&world, "the update is done", 200, || versions(&world) == ["v2"]).await;

        let always_crashing = SimProgram::good("v1", Some(PORT)).with(Defect::Crash, Duration::ZERO);
        let spec =
            WorkloadSpec { program: program(&always_crashing), before_rollout: Vec::new(), ..record(&world).spec };
        order(&world, ReplicaOrder::Stop).await;
        expect(&world, "the workload has stopped", 30, || record(&world).stopped.is_some()).await;
        change(&world, WorkloadAction::Remove { name: api(), is_vouched: false }).await;
        change(&world, WorkloadAction::Put { name: api(), spec: Box::new(spec), changed: None }).await;
        sleep(seconds(10)).await;
        deploy(&world, &SimProgram::good("v3", Some(PORT)), command(10, 0)).await;
        ends_as(&world, RolloutState::Done).await;
        assert_eq!(runs(&world), [ran("v2", Some(0)), ran("v3", Some(0))]);
    });
}

#[test]
fn a_command_that_hangs_is_stopped_after_an_hour() {
    run(|| async {
        let world = running(468, Policy::AVAILABLE, Level::NEWEST).await;
        let before = replicas(&world);
        deploy(&world, &second(), command(9_000, 0)).await;
        sleep(seconds(3_590)).await;
        assert_eq!(runs(&world), [ran("v2", None)]);
        ends_as(&world, RolloutState::RolledBack).await;
        assert_failed(&world, "was stopped after 60 min");
        assert_eq!(replicas(&world), before);
    });
}

async fn run_on(world: &World, index: usize, words: Vec<String>) -> Result<StartedCommand, String> {
    let workloads = &world.hosts[index].node.as_ref().unwrap().components().workload;
    workloads.run_one_off(&api(), CommandRequest { words, ..CommandRequest::default() }).await
}

#[test]
fn operator_command_stops_when_client_disconnects_or_replica_stops() {
    for policy in [Policy::STRICT, Policy::AVAILABLE] {
        run(move || async move {
            let world = running(469, policy, Level::NEWEST).await;
            let refused = run_on(&world, HOSTS[1], command(0, 0)).await.err();
            assert_eq!(refused.as_deref(), Some("no replica of api is running on this node"));
            assert_eq!(run_on(&world, A, command(20, 7)).await.unwrap().control.ended().await, Ok(7));
            drop(run_on(&world, A, command(600, 0)).await.unwrap());
            let _kept = run_on(&world, A, command(600, 0)).await.unwrap();
            sleep(seconds(1)).await;
            assert_eq!(runs(&world), [ran("v1", Some(7)), ran("v1", Some(137)), ran("v1", None)]);
            order(&world, ReplicaOrder::MoveTo(world.hosts[HOSTS[1]].id.unwrap())).await;
            expect(&world, "the command finishes", 60, || runs(&world)[2] == ran("v1", Some(0))).await;
        });
    }
}
