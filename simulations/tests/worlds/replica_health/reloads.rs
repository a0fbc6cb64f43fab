//! Tests replicas while their node replaces its worker or stops.

use std::time::Duration;

use postroad_actors::ports::handover::Stragglers;
use postroad_cluster::{command::Action, workload::lease::Wanted};
use postroad_transport::network::TcpStream;
use rand::{RngExt as _, SeedableRng as _, rngs::StdRng};

use super::*;
use crate::{
    rollouts::unanswered,
    workload::{FRA, cut},
};

/// A proven strict workload that runs on `db`, and that `par` could take over.
async fn strict(seed: u64) -> World {
    let world = world(seed, &[DB, PAR], &good("v1"), |spec| spec.prove_after_seconds = Some(1)).await;
    proven(&world).await;
    until("failover is enabled", seconds(20), || record(&world).lease.wanted == Wanted::Running).await;
    sleep(seconds(2)).await;
    assert_eq!(place(&world), Some(host(DB)));
    world
}

/// Stops the workers of these hosts together, and starts the next workers after `gap`.
async fn reload_with_gap(world: &mut World, hosts: &[usize], gap: Duration) {
    for detached in world.hand_over(hosts, Stragglers::Defer).await {
        detached.unwrap();
    }
    sleep(gap).await;
    for index in hosts {
        world.take_over(*index).await.unwrap();
    }
}

/// A connection through `ams` that has reached a replica, and has not sent its request yet.
async fn open(world: &World) -> TcpStream {
    let tcp = world.hosts[AMS].applications.tcp_connect(SocketAddr::new(host(AMS).ip(), INGRESS)).await.unwrap();
    sleep(seconds(1)).await;
    tcp
}

async fn is_answered(mut tcp: TcpStream) -> bool {
    let sent = poll_fn(|waker| tcp.write.poll_write(waker, &[IoSlice::new(b"POST / HTTP/1.1\r\n\r\n")])).await;
    sent.is_ok() && within("a response", seconds(10), next_byte(&mut tcp)).await == Some(b'H')
}

#[test]
fn strict_replica_serves_through_reloads_of_holder_voters_and_consumer() {
    run(|| async {
        let mut world = strict(940).await;
        let client = world.hosts[WEB].applications.clone();
        let reloads = async {
            for hosts in [&[DB][..], &[AMS], &[FRA], &[PAR], &[WEB], &[DB, WEB]] {
                reload_with_gap(&mut world, hosts, ms(100)).await;
                sleep(seconds(3)).await;
            }
            // The holder and all voters are down together. The holder hands over first, because it needs a relay to
            // notify its consumer, and would correctly defer its reload without one.
            world.hand_over(&[DB], Stragglers::Defer).await.remove(0).unwrap();
            reload_with_gap(&mut world, &[AMS, FRA, PAR], ms(100)).await;
            world.take_over(DB).await.unwrap();
            sleep(seconds(3)).await;
        };
        assert_eq!(unanswered(client, Box::pin(reloads)).await, []);
        assert_eq!((place(&world), world.replicas.started()), (Some(host(DB)), 1));

        reload_with_gap(&mut world, &[DB], ms(100)).await;
        let began = Instant::now();
        assert!(request(&world, WEB).await.starts_with("HTTP/1.1 200"));
        assert!(began.elapsed() < ms(500), "the first request waited for {:?}", began.elapsed());
    });
}

// AV-50
#[test]
fn lease_survives_slow_handover_and_rollback_but_expires_without_worker() {
    run(|| async {
        let mut world = strict(941).await;
        reload_with_gap(&mut world, &[DB], seconds(9)).await;
        sleep(seconds(20)).await;
        // The new worker dies before it has renewed anything.
        reload_with_gap(&mut world, &[DB], seconds(3)).await;
        world.kill_worker(DB);
        sleep(seconds(3)).await;
        world.take_over(DB).await.unwrap();
        sleep(seconds(20)).await;
        assert_eq!((place(&world), world.replicas.started()), (Some(host(DB)), 1));

        world.hand_over(&[DB], Stragglers::Defer).await.remove(0).unwrap();
        let took = moved(&world, PAR, seconds(17)).await;
        assert!(took > seconds(14), "the longer promises hold: {took:?}");
        world.take_over(DB).await.unwrap();
        sleep(seconds(20)).await;

        // Shortly after a reload, a takeover is as fast as usual, even if a voter has restarted since.
        world.reload(PAR).await.unwrap();
        sleep(seconds(10)).await;
        world.reload(FRA).await.unwrap();
        world.crash(PAR);
        moved(&world, DB, seconds(10)).await;
        assert_eq!((world.replicas.started(), world.replicas.doubles()), (3, vec![]));
    });
}

#[test]
fn connections_to_multiple_replicas_survive_slow_handover() {
    run(|| async {
        let edit = |spec: &mut WorkloadSpec| {
            spec.policy = TWO;
            spec.prove_after_seconds = Some(1);
        };
        let mut world = world(942, &[DB, WEB], &good("v1"), edit).await;
        proven(&world).await;
        // The second connection goes to the replica that has none.
        let connections = [open(&world).await, open(&world).await];
        reload_with_gap(&mut world, &[DB], seconds(5)).await;
        for tcp in connections {
            assert!(is_answered(tcp).await);
        }
    });
}

#[test]
fn reload_sends_no_requests_to_unready_replica() {
    run(|| async {
        let program = good("v1").with(Defect::Hang, Duration::ZERO).only_on(host(WEB));
        let mut world = world(943, &[WEB, DB], &program, |spec| spec.policy = TWO).await;
        until("both replicas run", seconds(20), || {
            world.replicas.started() == 2 && reported_condition(&world, DB).is_healthy()
        })
        .await;
        let client = world.hosts[WEB].applications.clone();
        let reloading = async {
            world.reload(WEB).await.unwrap();
            sleep(seconds(5)).await;
        };
        assert_eq!(unanswered(client, Box::pin(reloading)).await, []);
    });
}

#[test]
fn trial_progress_and_failure_record_survive_reloads() {
    run(|| async {
        let mut world = world(944, &[DB, PAR], &good("v1"), |spec| spec.prove_after_seconds = Some(20)).await;
        until("the replica is healthy", seconds(20), || reported_condition(&world, DB).is_healthy()).await;
        let since = reported_condition(&world, DB).running.unwrap().healthy_since;
        for _ in 0..5 {
            world.reload(DB).await.unwrap();
            sleep(seconds(5)).await;
        }
        assert_eq!(record(&world).history().last_proven(), Some(1), "the trial should continue across reloads");
        assert_eq!(reported_condition(&world, DB).running.unwrap().healthy_since, since);

        world.replicas.exit(&api());
        until("the failure is reported", seconds(5), || reported_condition(&world, DB).failure.is_some()).await;
        let failure = reported_condition(&world, DB).failure;
        sleep(seconds(2)).await;
        world.reload(DB).await.unwrap();
        sleep(seconds(10)).await;
        assert_eq!(reported_condition(&world, DB).failure, failure);

        // Health checks also continue.
        world.replicas.afflict(&api(), host(DB), Some(Defect::Unhealthy));
        until("the replica is restarted", seconds(120), || world.replicas.started() == 3).await;
    });
}

#[test]
fn a_reload_does_not_cut_a_planned_stop_short() {
    run(|| async {
        let mut world = strict(945).await;
        world.replicas.set_ends_after(seconds(18));
        change(&world, WorkloadAction::Drain { node: world.hosts[DB].id.unwrap(), is_drained: true }).await;
        sleep(seconds(3)).await;
        let deferred = world.reload(DB).await.expect_err("the stop takes longer than a reload waits");
        assert!(deferred.contains("the strict replica of api is stopping"), "{deferred}");
        world.reload(DB).await.expect("the stop ends while the reload waits");
        moved(&world, PAR, seconds(4)).await;
        assert_eq!((world.replicas.killed(), world.replicas.doubles()), (0, vec![]));
    });
}

#[test]
fn stopping_replica_gets_no_requests_after_reload() {
    run(|| async {
        let check = CheckSpec { interval_seconds: Some(2), threshold: Some(1), ..CheckSpec::default() };
        let mut world = world(946, &[WEB, DB], &good("v1"), |spec| {
            spec.policy = TWO;
            spec.check = Some(check);
            spec.prove_after_seconds = Some(1);
        })
        .await;
        proven(&world).await;
        world.replicas.afflict(&api(), host(WEB), Some(Defect::Hang));
        until("the failure is reported", seconds(20), || reported_condition(&world, WEB).failure.is_some()).await;
        let client = world.hosts[WEB].applications.clone();
        let reloading = async {
            world.reload(WEB).await.unwrap();
            until("the replica is replaced", seconds(40), || world.replicas.started() == 3).await;
        };
        assert_eq!(unanswered(client, Box::pin(reloading)).await, []);
    });
}

#[test]
fn stopping_node_waits_for_in_flight_requests_until_timeout() {
    for (request_takes, is_kept) in [(seconds(3), true), (seconds(8), false)] {
        run(move || async move {
            let mut world = strict(947).await;
            let tcp = open(&world).await;
            let began = Instant::now();
            let asking = async {
                sleep(request_takes).await;
                is_answered(tcp).await
            };
            let stopping = async {
                world.stop(DB).await;
                began.elapsed()
            };
            let (was_answered, took) = tokio::join!(biased; asking, stopping);
            assert!(was_answered == is_kept && took < request_takes.min(seconds(5)) + seconds(2), "{took:?}");
        });
    }
}

/// Injects a random event, such as a worker handover, a worker crash or a partition.
async fn inject_fault(world: &mut World, rng: &mut StdRng) {
    let index = [DB, DB, PAR, PAR, AMS, FRA][rng.random_range(0..6)];
    let is_up = world.hosts[index].node.is_some();
    match rng.random_range(0..8) {
        0..3 if is_up => _ = world.hand_over(&[index], Stragglers::Reset).await,
        3 if is_up => world.kill_worker(index),
        4 => cut(world, DB, &[AMS, FRA, PAR][..rng.random_range(1..=3)], true),
        5 => world.replicas.exit(&api()),
        6 => {
            let order = ReplicaOrder::MoveTo(world.hosts[[DB, PAR][rng.random_range(0..2)]].id.unwrap());
            let action = Action::Capability(WorkloadAction::Order { name: api(), order }.into());
            // The proposal is rejected if the control node has no worker, or if it is not valid in this state.
            let _ = tokio::time::timeout(seconds(2), world.propose(action)).await;
        }
        _ => world.fabric.heal(),
    }
    sleep(ms(rng.random_range(0..8_000))).await;
}

#[test]
fn two_replicas_never_run_during_random_worker_restarts() {
    // `.ci/run release` runs more seeds.
    for seed in 0..std::env::var("RELOAD_SEEDS").map_or(1, |count| count.parse().unwrap()) {
        run(move || async move {
            let mut world = strict(seed).await;
            let mut rng = StdRng::seed_from_u64(seed);
            for step in (0..40).rev() {
                inject_fault(&mut world, &mut rng).await;
                for index in [AMS, FRA, PAR, DB] {
                    if world.hosts[index].node.is_none() && (step == 0 || rng.random_bool(0.5)) {
                        world.take_over(index).await.unwrap();
                    }
                }
            }
            world.fabric.heal();
            sleep(seconds(45)).await;
            assert_eq!((place(&world).is_some(), world.replicas.doubles()), (true, vec![]), "seed {seed}");
            assert!(world.replicas.started() > 2, "seed {seed} caused no move");
        });
    }
}
