//! Tests a transfer over an uplink that is too slow for a lane, behind a modem that queues packets for seconds.

use postroad_simulations::network::PathCondition;
use tokio::time::Instant;

use crate::support::{Fleet, ms, receive, run, seconds, send, within};

// A node that is merely busy keeps its sessions.
#[test]
fn saturating_slow_uplink_loses_no_sessions() {
    let uplinks = [(125_000, seconds(12)), (240_000, seconds(6))];
    for (seed, (bytes_per_second, queue_delay_max)) in (220..226).flat_map(|seed| uplinks.map(|uplink| (seed, uplink)))
    {
        run(move || async move {
            let mut fleet = Fleet::new(seed, PathCondition::default(), 1).await;
            let mut transfer = fleet.open().await;
            let mut messages = fleet.open().await;
            for relay in &fleet.relays {
                let slow = PathCondition {
                    bytes_per_second,
                    is_uplink: true,
                    queue_delay_max,
                    jitter: ms(0),
                    ..PathCondition::default()
                };
                fleet.world.fabric.set(fleet.world.hosts[fleet.web].host, fleet.world.hosts[*relay].host, slow);
            }
            let generations = || fleet.relays.iter().map(|relay| fleet.session(fleet.web, *relay).generation);
            let before: Vec<_> = generations().collect();

            let began = Instant::now();
            let bytes = 30 * bytes_per_second as usize;
            let sending = send(&mut *transfer.near.write, 9, 0, bytes);
            let receiving = async {
                assert_eq!(receive(&mut *transfer.far.read, 9, 0, bytes).await, Ok(()));
                began.elapsed()
            };
            let all = async { tokio::join!(sending, receiving, messages.busy(seconds(30))) };
            let (sent, took, slowest) = within("the transfer arrives", seconds(300), all).await;
            sent.unwrap();
            println!("{bytes_per_second} B/s, {queue_delay_max:?}: it took {took:?}, a message {slowest:?}");
            assert_eq!(generations().collect::<Vec<_>>(), before, "no session was lost");
            // Probes use part of the uplink, and the queue may fill up once before its delay is detected.
            assert!(
                took < seconds(45) && slowest < seconds(7),
                "the transfer took {took:?}, the slowest message {slowest:?}"
            );
        });
    }
}
