//! Tests flows with blocked readers, half-closes, targets that refuse connections, and temporary or permanent path
//! loss.

use postroad_cluster::limits::{FLOW_READ_BYTES, FLOW_WINDOW_BYTES};
use postroad_simulations::network::PathCondition;
use tokio::time::{Duration, Instant};

use crate::support::{
    AMS, End, FAR_PORT, Fleet, NEAR_PORT, ended, fill, half_close, ms, receive, run, seconds, send, shut, within,
};

/// The most that one direction of a flow may buffer between two applications: the stream window, a read that is waiting
/// for the window, data taken from the window to be written, and the 256 KiB socket buffers at both ends.
const HELD_MAX: usize = FLOW_WINDOW_BYTES as usize + 4 * FLOW_READ_BYTES + 2 * (256 << 10) + (2 << 20);

/// The number of bytes that a flow carries in one direction over a slow path.
const BULK: usize = 64 << 20;

// Bulk data arrives intact over a path with 100 ms and 10 Mbit/s. A receiver that reads nothing for a minute blocks the
// sender. The flow stays open, and its buffers are bounded.
#[test]
fn slow_path_delivers_all_data_and_idle_reader_blocks_sender() {
    run(|| async {
        let slow =
            PathCondition { delay: ms(25), jitter: ms(0), bytes_per_second: 1_250_000, ..PathCondition::default() };
        let mut fleet = Fleet::new(1, slow, 1).await;
        let mut flow = fleet.open().await;
        let began = Instant::now();
        let (sent, got) = within("all data arrives", seconds(100), async {
            tokio::join!(send(&mut *flow.near.write, 7, 0, BULK), receive(&mut *flow.far.read, 7, 0, BULK))
        })
        .await;
        assert!(sent.is_ok());
        assert_eq!(got, Ok(()));
        assert!(
            began.elapsed() > Duration::from_secs_f64(BULK as f64 / 1.25e6),
            "the path carries no more than 10 Mbit/s"
        );

        let held = fill(&mut *flow.near.write, 7, BULK).await;
        assert!(held > 256 << 10, "an application may write ahead: {held}");
        assert!(held < HELD_MAX, "{held} bytes are held for an idle reader");
        tokio::time::sleep(seconds(60)).await;
        assert_eq!(fill(&mut *flow.near.write, 7, BULK + held).await, 0);
        assert_eq!((fleet.status(fleet.web).flows.open, fleet.status(fleet.db).flows.open), (1, 1));
        let got = within("the held bytes arrive", seconds(20), receive(&mut *flow.far.read, 7, BULK, held)).await;
        assert_eq!(got, Ok(()));
        within("the flow continues", seconds(2), flow.echo()).await;
    });
}

// Both directions are full when the relay dies. When both ends start reading, all data arrives in order.
#[test]
fn full_windows_in_both_directions_survive_relay_failure() {
    run(|| async {
        let mut fleet = Fleet::new(2, PathCondition::default(), 1).await;
        let mut flow = fleet.open().await;
        let mut up = 0;
        let mut down = 0;
        let rounds = crate::support::cases(15, 50);
        for round in 0..rounds {
            let (more_up, more_down) =
                tokio::join!(fill(&mut *flow.near.write, 5, up), fill(&mut *flow.far.write, 6, down));
            assert!(more_up < HELD_MAX && more_down < HELD_MAX, "{more_up} and {more_down} bytes are held");
            let relay = fleet.current_relay();
            fleet.crash(relay);
            let moved = within("the transfer should resume", seconds(10), async {
                tokio::join!(
                    receive(&mut *flow.far.read, 5, up, more_up),
                    receive(&mut *flow.near.read, 6, down, more_down)
                )
            })
            .await;
            assert_eq!(moved, (Ok(()), Ok(())), "round {round}");
            up += more_up;
            down += more_down;
            fleet.start(relay).await;
            fleet.settled().await;
        }
        assert!(up > rounds << 20 && down > rounds << 20);
    });
}

// Whichever end closes first, the other direction stays intact, even if the relay dies between the two closes.
#[test]
fn a_half_close_ends_one_direction_only() {
    run(|| async {
        let mut fleet = Fleet::new(3, PathCondition::default(), 1).await;
        for near_first in [true, false] {
            half_close(fleet.open().await, near_first).await;
        }
        for near_first in [true, false] {
            let mut flow = fleet.open().await;
            let relay = fleet.current_relay();
            fleet.crash(relay);
            within("the flow moves", seconds(2), flow.echo()).await;
            half_close(flow, near_first).await;
            fleet.start(relay).await;
            fleet.settled().await;
        }
        for index in [fleet.web, fleet.db] {
            assert_eq!(fleet.status(index).flows.open, 0, "no flow should remain open");
        }
    });
}

// If the target refuses the connection, the consumer sees a reset and never an empty success. The next flow works.
#[test]
fn connection_refused_by_target_resets_the_client() {
    run(|| async {
        let mut fleet = Fleet::new(4, PathCondition::default(), 0).await;
        fleet.target_stops();
        let mut near = fleet.connect(NEAR_PORT).await;
        send(&mut *near.write, 1, 0, 100).await.unwrap();
        assert_eq!(within("the rejection", seconds(2), ended(&mut *near.read)).await, End::Reset);
        assert!(fleet.status(fleet.db).flows.refused > 0);
        let again = crate::support::listen(&fleet.world, fleet.db, FAR_PORT);
        let mut near = fleet.connect(NEAR_PORT).await;
        send(&mut *near.write, 1, 0, 100).await.unwrap();
        let mut far = within("the target accepts", seconds(2), again.accept()).await.unwrap();
        assert_eq!(receive(&mut *far.read, 1, 0, 100).await, Ok(()));
        // A reset by either application is propagated to the other.
        far.write.reset();
        assert_eq!(within("the reset", seconds(1), ended(&mut *near.read)).await, End::Reset);
    });
}

// The data needs about five seconds: more than the fixed delay of a reset, and less than its wait for a confirmation.
#[test]
fn reset_does_not_overtake_data_on_a_slow_path() {
    const BYTES: usize = 28 << 10;
    run(|| async {
        let slow = PathCondition { bytes_per_second: 20_000, ..PathCondition::default() };
        let mut fleet = Fleet::new(4, slow, 1).await;
        let mut flow = fleet.open().await;
        send(&mut *flow.far.write, 3, 0, BYTES).await.unwrap();
        tokio::time::sleep(ms(100)).await;
        flow.far.write.reset();
        let received = within("the data arrives", seconds(10), receive(&mut *flow.near.read, 3, 0, BYTES)).await;
        assert_eq!(received, Ok(()));
        assert_eq!(within("the reset arrives", seconds(2), ended(&mut *flow.near.read)).await, End::Reset);
    });
}

// If no relay is reachable, flows wait for at least 60 s. Both sockets are then reset, so that no application mistakes
// the failure for a normal close.
// RP-1, together with `a_dead_relay_is_not_chosen_until_it_has_proven_itself`,
// `full_windows_in_both_directions_survive_relay_failure`, `connections_to_a_lost_node_wait_and_are_then_reset` and
// `connections_fail_over_to_other_replicas_when_relays_drop_node`.
#[test]
fn without_a_relay_flows_wait_a_minute_and_are_then_reset() {
    run(|| async {
        let mut fleet = Fleet::new(5, PathCondition::default(), 1).await;
        let mut flow = fleet.open().await;
        let began = Instant::now();
        fleet.crash(fleet.relays[1]);
        fleet.crash(AMS);
        send(&mut *flow.near.write, 1, 0, 1_000).await.unwrap();
        tokio::time::sleep(seconds(5)).await;
        let mut late = fleet.connect(NEAR_PORT).await;
        let (near, far, late) = within("all flows are reset", seconds(70), async {
            tokio::join!(
                async { (ended(&mut *flow.near.read).await, began.elapsed()) },
                async { (ended(&mut *flow.far.read).await, began.elapsed()) },
                async { (ended(&mut *late.read).await, began.elapsed()) }
            )
        })
        .await;
        for (end, after) in [near, far] {
            assert_eq!(end, End::Reset);
            assert!(after >= seconds(60) && after < seconds(65), "{after:?}");
        }
        // A client that connects in the meantime also waits, on the same circuit.
        assert_eq!(late.0, End::Reset);
        assert!(late.1 >= seconds(60) && late.1 < seconds(70), "{:?}", late.1);
    });
}

// A relay that returns during the wait is found automatically, and the flows resume where they stopped.
#[test]
fn flows_resume_when_relay_returns_in_time() {
    run(|| async {
        let mut fleet = Fleet::new(6, PathCondition::default(), 1).await;
        let mut flow = fleet.open().await;
        let fra = fleet.relays[1];
        fleet.crash(AMS);
        fleet.crash(fra);
        send(&mut *flow.near.write, 1, 0, 300_000).await.unwrap();
        tokio::time::sleep(seconds(35)).await;
        fleet.start(fra).await;
        let got = within("the written data arrives", seconds(20), receive(&mut *flow.far.read, 1, 0, 300_000)).await;
        assert_eq!(got, Ok(()));
        within("the flow continues", seconds(2), flow.echo()).await;
    });
}

// Short flows leak neither flows nor tasks. A tenth of them vanish without an end of file, as when a host dies and TCP
// keepalive resets the connection a minute later.
#[test]
fn short_flows_leak_no_flows_or_tasks() {
    run(|| async {
        let mut fleet = Fleet::new(44, PathCondition::default(), 1).await;
        let tasks = || tokio::runtime::Handle::current().metrics().num_alive_tasks();
        let mut before = 0;
        let rounds = crate::support::cases(4, 11);
        for round in 0..rounds {
            let mut vanished = Vec::new();
            for number in 0..200 {
                let mut flow = fleet.open().await;
                if number % 10 == 0 {
                    vanished.push(flow);
                    continue;
                }
                shut(&mut *flow.near.write).await;
                assert_eq!(ended(&mut *flow.far.read).await, End::File);
                shut(&mut *flow.far.write).await;
                assert_eq!(ended(&mut *flow.near.read).await, End::File);
            }
            assert_eq!(fleet.status(fleet.web).flows.open, 20, "an idle flow must stay open");
            tokio::time::sleep(seconds(60)).await;
            for flow in &mut vanished {
                flow.near.write.reset();
                assert_eq!(within("the target is notified", seconds(1), ended(&mut *flow.far.read)).await, End::Reset);
            }
            drop(vanished);
            tokio::time::sleep(seconds(1)).await;
            for index in [fleet.web, fleet.db] {
                assert_eq!(fleet.status(index).flows.open, 0, "round {round}");
            }
            // The first round warms up the state that later rounds reuse.
            if round == 0 {
                before = tasks();
            }
        }
        assert!(tasks() * 10 <= before * 11, "{} tasks, {before} before", tasks());
        assert_eq!(fleet.status(fleet.web).flows.ended, 200 * rounds as u64);
    });
}
