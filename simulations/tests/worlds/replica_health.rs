//! Tests how a node handles a replica that is unhealthy, never becomes ready or keeps exiting, and what it reports to
//! the leader.

use std::{future::poll_fn, io::IoSlice, net::SocketAddr, sync::atomic::Ordering};

use postroad_cluster::workload::{
    WorkloadAction, change::ReplicaOrder, check_plan::CheckSpec, planner::Planner, policy::Policy,
    record::WorkloadSpec, report::ReplicaCondition, restart::RestartBackoff, settings::ProcessSignal,
};
use postroad_simulations::{
    replicas::{Defect, SimProgram},
    world::{World, host},
};
use postroad_transport::network::Network as _;
use tokio::time::{Instant, sleep};

use crate::{
    readiness::program,
    support::{ms, run, seconds, until, within},
    workload::{
        AMS, DB, INGRESS, PAR, PORT, WEB, api, change, connect, moved, next_byte, order, place, record, spec,
        world_with,
    },
};

mod reloads;

const TWO: Policy = Policy { replicas: 2, ..Policy::STRICT };

fn good(version: &str) -> SimProgram {
    SimProgram::good(version, Some(PORT))
}

/// A workload with an HTTP check, to which `ams` and `web` connect.
async fn world(seed: u64, on: &[usize], program: &SimProgram, edit: impl FnOnce(&mut WorkloadSpec)) -> World {
    let world = world_with(seed, on).await;
    let consumers = [AMS, WEB].map(|index| (world.hosts[index].id.unwrap(), format!("0.0.0.0:{INGRESS}"))).into();
    let mut spec = WorkloadSpec { port: Some(PORT), consumers, health: Some("/up".to_owned()), ..spec(&world, on, "") };
    spec.program.command = program.command();
    edit(&mut spec);
    change(&world, WorkloadAction::Put { name: api(), spec: Box::new(spec), changed: None }).await;
    world
}

async fn update(world: &World, program: &SimProgram) {
    let known = record(world);
    let mut spec = known.spec;
    spec.program.command = program.command();
    change(world, WorkloadAction::Put { name: api(), spec: Box::new(spec), changed: Some(known.changed) }).await;
}

/// The replica condition that a host last reported to the leader.
fn reported_condition(world: &World, index: usize) -> ReplicaCondition {
    let registry = &world.hosts[AMS].node.as_ref().unwrap().context().registry;
    let (planner, _) = registry.find::<Planner, ()>("node/planner").unwrap().published().unwrap();
    let report = planner.reports.get(&world.hosts[index].id.unwrap());
    report.and_then(|heard| heard.report.conditions.get(&api()).cloned()).unwrap_or_default()
}

async fn proven(world: &World) {
    let is_done = || record(world).history().rollout().is_some_and(|rollout| !rollout.state.is_under_way());
    until("the rollout ends", seconds(90), is_done).await;
}

/// Sends a request from a host, and returns the complete response.
async fn request(world: &World, from: usize) -> String {
    let address = SocketAddr::new(host(from).ip(), INGRESS);
    let mut tcp = world.hosts[from].applications.tcp_connect(address).await.unwrap();
    poll_fn(|waker| tcp.write.poll_write(waker, &[IoSlice::new(b"POST / HTTP/1.1\r\n\r\n")])).await.unwrap();
    let mut response = String::new();
    while let Some(byte) = within("a response", seconds(10), next_byte(&mut tcp)).await {
        response.push(byte.into());
    }
    response
}

// The preferred nodes do not pass the workload back and forth either.
#[test]
fn strict_replica_that_never_becomes_healthy_moves_to_next_node() {
    run(|| async {
        let world = world(920, &[WEB, DB, PAR], &SimProgram::good("v1", None), |_| {}).await;
        let switches = [PAR, WEB, DB].map(|index| (index, program(&world, index)));
        for (_, is_healthy) in &switches {
            is_healthy.store(false, Ordering::Relaxed);
        }
        moved(&world, WEB, seconds(10)).await;
        let mut tried = vec![host(WEB)];
        for count in [2, 3] {
            let took = until("another replica starts", seconds(130), || world.replicas.started() == count).await;
            assert!(took >= seconds(119), "each replica should get its start period: {took:?}");
            let next = place(&world).unwrap();
            assert!(!tried.contains(&next), "{next:?} after {tried:?}");
            tried.push(next);
        }
        let failure = reported_condition(&world, WEB).failure.expect("the failure should be reported");
        assert!(failure.reason.ends_with("start period of 120 s: GET /up responded with status 503"), "{failure:?}");
        let (last, is_healthy) = switches.iter().find(|(index, _)| host(*index) == tried[2]).unwrap();
        is_healthy.store(true, Ordering::Relaxed);
        assert_eq!(connect(&world, AMS).await.map(|(_, by)| by), Some(*last));
        assert_eq!((world.replicas.started(), world.replicas.doubles()), (3, vec![]));
    });
}

// Each kind of check, with and without a lease.
#[test]
fn a_revision_that_turns_unhealthy_after_40_s_is_rolled_back_within_5_s() {
    let command = || Some(CheckSpec { command: Some(vec!["/srv/check".to_owned()]), ..CheckSpec::default() });
    for (seed, policy, check, defect) in [
        (921, Policy::STRICT, None, Defect::Unhealthy),
        (922, TWO, None, Defect::Hang),
        (923, Policy::STRICT, command(), Defect::Hang),
        (924, TWO, command(), Defect::Unhealthy),
    ] {
        run(move || async move {
            let world = world(seed, &[WEB, DB], &good("v1"), |spec| {
                spec.health.take_if(|_| check.is_some());
                spec.policy = policy;
                spec.check = check;
            })
            .await;
            proven(&world).await;
            update(&world, &good("v2").with(defect, seconds(40))).await;
            until("the replica becomes unhealthy", seconds(60), || {
                world.replicas.all(&api()).iter().any(|replica| !replica.is_well)
            })
            .await;
            // A hung replica fails its first check only after the timeout.
            let limit = if defect == Defect::Hang { seconds(7) } else { seconds(4) };
            let rollout = || record(&world).history().rollout().unwrap().clone();
            until(&format!("the rollback begins in {seed}"), limit, || rollout().is_rollback()).await;
            let rollout = rollout();
            assert!(rollout.first_error().unwrap().reason.starts_with("it failed its health check: "), "{rollout:?}");
            assert!(rollout.output.contains("v2 starts") && !rollout.output.contains("v1"), "{rollout:?}");
        });
    }
}

// This must hold without any control node, and although the replica is slow to stop.
#[test]
fn unhealthy_replica_gets_no_new_requests() {
    run(|| async {
        let check = CheckSpec { interval_seconds: Some(2), threshold: Some(1), ..CheckSpec::default() };
        let mut world = world(925, &[WEB, DB], &good("v1"), |spec| {
            spec.policy = TWO;
            spec.check = Some(check);
            spec.prove_after_seconds = Some(1);
        })
        .await;
        proven(&world).await;
        until("both replicas are healthy", seconds(5), || {
            [WEB, DB].iter().all(|node| reported_condition(&world, *node).is_healthy())
        })
        .await;
        world.crash(AMS);
        world.replicas.set_ends_after(seconds(20));
        world.replicas.afflict(&api(), host(WEB), Some(Defect::Unhealthy));
        sleep(ms(2_050)).await;
        for _ in 0..20 {
            let response = request(&world, WEB).await;
            assert!(response.starts_with("HTTP/1.1 200"), "{response}");
            sleep(ms(100)).await;
        }
        assert!(
            world.replicas.all(&api()).iter().any(|replica| !replica.is_well),
            "the unhealthy replica should still be running"
        );
    });
}

// A program that has been told to stop may drop connections that it accepts afterwards, so it gets no new ones.
#[test]
fn replacing_replica_loses_no_requests() {
    for (seed, policy) in [(926, Policy::STRICT), (927, TWO)] {
        run(move || async move {
            let edit = |spec: &mut WorkloadSpec| {
                spec.policy = policy;
                spec.prove_after_seconds = Some(1);
            };
            let world = world(seed, &[WEB, DB], &good("v1"), edit).await;
            proven(&world).await;
            world.replicas.set_ends_after(seconds(3));
            update(&world, &good("v2")).await;
            let began = Instant::now();
            let mut last = String::new();
            while began.elapsed() < seconds(30) {
                for from in [AMS, WEB] {
                    last = request(&world, from).await;
                    assert!(last.starts_with("HTTP/1.1 200"), "{seed} after {:?}: {last}", began.elapsed());
                    let is_late = policy.has_lease() && began.elapsed() > seconds(2);
                    assert!(!is_late || last.contains("v2"), "a stopping replica received a request");
                }
                sleep(ms(100)).await;
            }
            assert!(last.contains("v2"), "{last}");
        });
    }
}

// Otherwise a revision that fails only on real requests would be proven without having seen any.
#[test]
fn replica_on_trial_gets_requests_soon_after_slow_stop_of_old_replica() {
    run(|| async {
        let world = world(931, &[WEB, DB], &good("v1"), |spec| spec.policy = TWO).await;
        proven(&world).await;
        world.replicas.set_ends_after(seconds(28));
        update(&world, &good("v2")).await;
        let began = Instant::now();
        let mut started = None;
        while !request(&world, AMS).await.contains("v2") {
            assert!(began.elapsed() < seconds(60), "the new revision did not start");
            if world.replicas.all(&api()).iter().any(|replica| replica.command[1] == "v2") {
                let waited = started.get_or_insert_with(Instant::now).elapsed();
                assert!(waited < seconds(5), "the new replica has had no request for {waited:?}");
            }
            sleep(ms(100)).await;
        }
    });
}

#[test]
fn a_crashed_replica_waits_for_its_restart_delay() {
    for (seed, on, policy) in [(928, &[WEB, DB][..], Policy::STRICT), (929, &[WEB], Policy::AVAILABLE)] {
        run(move || async move {
            let restart = RestartBackoff { delay_seconds: Some(3), delay_max_seconds: Some(5) };
            let world = world(seed, on, &good("v1"), |spec| {
                spec.policy = policy;
                spec.restart = restart;
            })
            .await;
            moved(&world, WEB, seconds(10)).await;
            for (count, delay) in [(1, 3), (2, 5)] {
                sleep(seconds(5)).await;
                world.replicas.exit(&api());
                let is_reported =
                    || reported_condition(&world, WEB).failure.is_some_and(|failure| failure.count == count);
                let took = until("the failure is reported", ms(500), is_reported).await;
                let took = took + moved(&world, WEB, seconds(delay + 1)).await;
                assert!(took >= seconds(delay) && took < seconds(delay + 1), "{seed}: {took:?}");
            }
            assert_eq!((world.replicas.started(), world.replicas.doubles()), (3, vec![]));
        });
    }
}

#[test]
fn a_reload_reaches_each_replica_once() {
    run(|| async {
        let signal: ProcessSignal = "HUP".parse().unwrap();
        let mut world = world(930, &[WEB, DB], &good("v1"), |spec| {
            spec.policy = TWO;
            spec.program.settings.reload_signal = Some(signal);
            spec.prove_after_seconds = Some(1);
        })
        .await;
        proven(&world).await;
        order(&world, ReplicaOrder::Reload).await;
        let entry = record(&world).reloaded;
        let has_reloaded =
            |index: &usize| reported_condition(&world, *index).running.is_some_and(|running| running.reloaded == entry);
        until("both replicas report the reload", seconds(2), || [WEB, DB].iter().all(has_reloaded)).await;
        world.kill(DB);
        world.start(DB).await.unwrap();
        sleep(seconds(10)).await;
        let reloads: Vec<_> = world.replicas.all(&api()).into_iter().map(|replica| replica.reloads).collect();
        assert_eq!(
            (reloads, world.replicas.started()),
            (vec![vec![signal]; 2], 2),
            "a node restart must not repeat the reload"
        );
    });
}
