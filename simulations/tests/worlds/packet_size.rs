//! Tests that packets fit every path with an MTU of 1,280, and that a relay behind a smaller MTU does not break any
//! flow.

use std::sync::{
    Arc,
    atomic::{AtomicUsize, Ordering},
};

use postroad_simulations::network::PathCondition;

use crate::support::{Fleet, Flow, receive, run, seconds, send, until, until_slowly, within};

/// A UDP payload size that is enough for sessions and small probes, but not for a circuit's full packets.
const NARROW_BYTES: usize = 1_200;

/// The UDP payload size for an MTU of 1,280 over IPv6.
const SMALLEST_MTU_BYTES: usize = 1_232;

/// Sends `bytes` bytes over a flow, and verifies them.
async fn transfer(flow: &mut Flow, bytes: usize) {
    let number = flow.number;
    let both = async {
        tokio::join!(send(&mut *flow.near.write, number, 8, bytes), receive(&mut *flow.far.read, number, 8, bytes))
    };
    let (sent, got) = within("a transfer ends", seconds(30), both).await;
    assert_eq!((sent.map_err(|error| error.kind()), got), (Ok(()), Ok(())));
}

// The relay's circuits move, because the other relays still carry full packets.
#[test]
fn flows_survive_relay_that_starts_dropping_full_size_packets() {
    run(|| async {
        let mut fleet = Fleet::new(123, PathCondition::default(), 2).await;
        tokio::time::sleep(seconds(10)).await;
        let mut flow = fleet.open().await;
        let narrow = fleet.current_relay();
        transfer(&mut flow, 200_000).await;
        fleet.narrow(narrow, NARROW_BYTES);
        let began = tokio::time::Instant::now();
        transfer(&mut flow, 3_000_000).await;
        assert!(began.elapsed() < seconds(2), "{:?}", began.elapsed());
        assert_ne!(fleet.current_relay(), narrow);
        until("the low-MTU relay is reported", seconds(60), || {
            fleet.status(fleet.web).problems.iter().any(|problem| problem.code == "PACKETS_TOO_LARGE")
        })
        .await;
        within("the flow continues", seconds(1), flow.echo()).await;
    });
}

#[test]
fn cluster_reports_link_whose_consumer_drops_full_size_packets() {
    run(|| async {
        let mut fleet = Fleet::new(123, PathCondition::default(), 2).await;
        tokio::time::sleep(seconds(10)).await;
        let mut flow = fleet.open().await;
        fleet.narrow(fleet.web, NARROW_BYTES);
        send(&mut *flow.near.write, flow.number, 8, 20_000).await.unwrap();
        let shown = |code: &str| {
            let problems = fleet.fleet_status().problems;
            problems.iter().any(|problem| problem.code == code && problem.message.contains("full-size packets"))
        };
        until_slowly("the link is reported", seconds(60), || shown("LINK_DOWN") && shown("PACKETS_TOO_LARGE")).await;
        fleet.narrow(fleet.web, SMALLEST_MTU_BYTES);
        until_slowly("the problems clear", seconds(60), || !shown("LINK_DOWN") && !shown("PACKETS_TOO_LARGE")).await;
    });
}

#[test]
fn a_fleet_works_where_every_path_has_the_smallest_mtu() {
    run(|| async {
        let condition = PathCondition { payload_bytes_max: SMALLEST_MTU_BYTES, ..PathCondition::default() };
        let mut fleet = Fleet::new(123, condition, 2).await;
        let lost = count_losses(&fleet);
        let mut flow = fleet.open().await;
        for bytes in [100, 2_000, 200_000] {
            transfer(&mut flow, bytes).await;
        }
        assert_eq!(lost.load(Ordering::Relaxed), 0);
    });
}

// Packets that were sent to the dead relay are resent exactly as they were encrypted for the path with the larger MTU.
#[test]
fn failover_to_lower_mtu_path_drops_no_oversized_packets() {
    for icmp in [false, true] {
        run(move || async move {
            let mut fleet = Fleet::new(123, PathCondition { icmp, ..PathCondition::default() }, 2).await;
            let mut flow = fleet.open().await;
            let wide = fleet.current_relay();
            for relay in fleet.relays.iter().filter(|relay| **relay != wide) {
                fleet.narrow(*relay, SMALLEST_MTU_BYTES);
            }
            let lost = count_losses(&fleet);
            transfer(&mut flow, 200_000).await;
            fleet.crash(wide);
            transfer(&mut flow, 200_000).await;
            assert_ne!(fleet.current_relay(), wide);
            assert_eq!(lost.load(Ordering::Relaxed), 0, "ICMP {icmp}");
        });
    }
}

#[test]
fn flow_survives_mtu_drop_on_only_path() {
    run(|| async {
        let mut fleet = Fleet::new(123, PathCondition::default(), 0).await;
        let mut flow = fleet.open().await;
        transfer(&mut flow, 200_000).await;
        let lost = count_losses(&fleet);
        fleet.narrow(fleet.relays[0], SMALLEST_MTU_BYTES);
        transfer(&mut flow, 200_000).await;
        assert_eq!(lost.load(Ordering::Relaxed), 0);

        // This is too small for any QUIC connection, so the packets fall back to TCP.
        fleet.narrow(fleet.relays[0], 1_000);
        transfer(&mut flow, 200_000).await;
    });
}

// The receiving end is idle, and sends nothing that the path would drop.
#[test]
fn idle_flow_survives_mtu_drop_on_only_path() {
    run(|| async {
        let mut fleet = Fleet::new(123, PathCondition::default(), 0).await;
        let mut flow = fleet.open().await;
        tokio::time::sleep(seconds(30)).await;
        fleet.narrow(fleet.relays[0], 1_000);
        within("both ends fall back to TCP", seconds(10), transfer(&mut flow, 20_000)).await;
    });
}

/// Counts the datagrams that are dropped from now on. In these tests, only oversized datagrams are dropped.
fn count_losses(fleet: &Fleet) -> Arc<AtomicUsize> {
    let lost = Arc::new(AtomicUsize::new(0));
    let counter = Arc::clone(&lost);
    fleet.world.fabric.observe(Box::new(move |_, _, _, _, is_lost| {
        counter.fetch_add(usize::from(is_lost), Ordering::Relaxed);
    }));
    lost
}
