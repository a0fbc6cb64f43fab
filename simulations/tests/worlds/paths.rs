//! Tests paths that change, and ends of a path that freeze or die.

use std::time::Duration;

use postroad_cluster::limits::FLOW_WAIT_DEFAULT_SECONDS;
use postroad_simulations::{
    faults::{Fault, ScheduledFault},
    network::PathCondition,
    run::run as simulate,
    scenario::Scenario,
    world::World,
};
use tokio::time::{Instant, sleep, timeout};

use crate::support::{AMS, End, Fleet, Flow, NEAR_PORT, ended, ms, receive_some, run, seconds, send, within};

/// Gives the path between `web` and the relay this round-trip time, loss and bandwidth.
fn reroute(fleet: &Fleet, round_trip: Duration, loss: f64, bytes_per_second: u64) {
    let condition =
        PathCondition { delay: round_trip / 2, jitter: ms(0), loss, bytes_per_second, ..PathCondition::default() };
    let web = fleet.world.hosts[fleet.web].host;
    let relay = fleet.world.hosts[AMS].host;
    fleet.world.fabric.set(web, relay, condition);
    fleet.world.fabric.set(relay, web, condition);
}

/// Sends as fast as possible. Calls `change` after two seconds, and returns the bytes per second in the last five of
/// the following `lasts` seconds.
async fn rate(flow: &mut Flow, lasts: u64, change: impl FnOnce()) -> usize {
    let Flow { near, far, .. } = flow;
    let receiving = async {
        let mut offset = 0;
        let mut receive_for = async |duration| {
            let before = offset;
            let reading = async {
                loop {
                    offset += receive_some(&mut *far.read, 9, offset).await.unwrap();
                }
            };
            let _: Result<(), _> = timeout(duration, reading).await;
            offset - before
        };
        receive_for(seconds(2)).await;
        change();
        receive_for(seconds(lasts - 5)).await;
        receive_for(seconds(5)).await / 5
    };
    tokio::select! {
        biased;
        rate = receiving => rate,
        sent = send(&mut *near.write, 9, 0, usize::MAX) => panic!("the flow ended: {sent:?}"),
    }
}

#[test]
fn circuit_regains_its_speed_after_its_path_becomes_long_and_lossy() {
    const BANDWIDTH: u64 = 1_000_000;
    for (before_ms, after_ms) in [(2, 150), (40, 70)] {
        let rate = run(move || async move {
            let mut fleet = Fleet::prepared(301, PathCondition::default(), 0, World::forbid_lanes).await;
            reroute(&fleet, ms(before_ms), 0.0, BANDWIDTH);
            let mut flow = fleet.open().await;
            rate(&mut flow, 20, || reroute(&fleet, ms(after_ms), 0.01, BANDWIDTH)).await
        });
        println!("{before_ms} to {after_ms} ms: {rate} B/s");
        // If every loss counts as congestion, the rate is far below the bandwidth.
        assert!(rate as u64 > BANDWIDTH / 2, "{before_ms} to {after_ms} ms: {rate} B/s");
    }
}

#[test]
fn new_connection_to_dead_target_waits_as_long_as_an_open_one() {
    run(|| async {
        let mut fleet = Fleet::new(303, PathCondition::default(), 1).await;
        fleet.open().await.echo().await;
        fleet.crash(fleet.db);
        let died = Instant::now();
        sleep(seconds(1)).await;
        let mut near = fleet.connect(NEAR_PORT).await;
        let wait = seconds(FLOW_WAIT_DEFAULT_SECONDS);
        assert_eq!(within("the reset", wait + seconds(5), ended(&mut *near.read)).await, End::Reset);
        assert!(died.elapsed() >= wait, "the flow was reset after {:?}", died.elapsed());
    });
}

#[test]
fn frozen_node_does_not_report_that_its_peers_restarted() {
    run(|| async {
        let mut fleet = Fleet::new(304, PathCondition::default(), 1).await;
        fleet.world.pause(fleet.db, seconds(40));
        sleep(seconds(45)).await;
        for relay in &fleet.relays {
            let error = fleet.session(fleet.db, *relay).last_error.clone().expect("the session timed out");
            assert!(!error.contains("PEER_RESTARTED"), "{error}");
        }
    });
}

#[test]
fn cluster_survives_broken_pair_and_longer_path() {
    let faults = vec![
        ScheduledFault { at_ms: 1_000, fault: Fault::BrokenPair { one: 0, other: 1, for_ms: 22_000 } },
        ScheduledFault {
            at_ms: 3_000,
            fault: Fault::Reroute { host: 4, delay_ms: 75, loss_percent: 1, for_ms: 15_000 },
        },
    ];
    let report = simulate(&Scenario { flows: 4, faults, ..Scenario::without_faults(8, 25) }, false);
    assert!(report.is_good(), "{report}");
}
