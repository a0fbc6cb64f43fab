//! Tests backpressure. Slow and stalled readers receive every byte, use a bounded amount of their nodes' memory, and do
//! not affect other flows.

use postroad_cluster::limits::{CIRCUIT_BULK_BYTES_MAX, CREDIT_BYTES_MIN, FLOW_BUDGET_BYTES, LANE_WINDOW_BYTES_MIN};
use postroad_core::level::Level;
use postroad_simulations::network::PathCondition;
use tokio::{
    task::JoinSet,
    time::{Duration, Instant, sleep},
};

use crate::support::{Fleet, Flow, fill, ms, receive, run, seconds, send, until, within};

/// The socket buffer space of a flow's two applications in one direction.
const SOCKETS_BYTES: usize = 2 * (256 << 10);

/// A round trip through a relay takes 40 ms.
fn far_apart() -> PathCondition {
    PathCondition { delay: ms(10), jitter: ms(0), ..PathCondition::default() }
}

/// The buffer budget in use on the receiving node and on the sending node.
fn buffered(fleet: &Fleet) -> [u64; 2] {
    [fleet.web, fleet.db].map(|host| fleet.node(host).relays().circuits.budget.used_bytes())
}

async fn download(flow: &mut Flow, bytes: usize) -> Duration {
    let began = Instant::now();
    let both =
        async { tokio::join!(send(&mut *flow.far.write, 7, 0, bytes), receive(&mut *flow.near.read, 7, 0, bytes)) };
    let (_, received) = within("the download", seconds(30), both).await;
    assert_eq!(received, Ok(()));
    began.elapsed()
}

/// Opens flows whose readers stop after `after_bytes`. Returns each flow with the number of bytes that are still
/// unread.
async fn stall(fleet: &mut Fleet, count: usize, after_bytes: usize) -> Vec<(Flow, usize)> {
    let mut stalling = JoinSet::new();
    for _ in 0..count {
        let mut flow = fleet.open().await;
        stalling.spawn(async move {
            let reading = receive(&mut *flow.near.read, 7, 0, after_bytes);
            let (sent, received) = tokio::join!(fill(&mut *flow.far.write, 7, 0), reading);
            assert_eq!(received, Ok(()));
            (flow, sent - after_bytes)
        });
    }
    stalling.join_all().await
}

/// Sends messages of mixed sizes to a reader that pauses, and returns whether the reader receives all of them.
async fn outlasts_a_pause(fleet: &mut Fleet) -> bool {
    let Flow { mut near, mut far, .. } = fleet.open().await;
    let sizes = [1_000, 40, 40].repeat(1_500);
    let bytes = sizes.iter().sum();
    tokio::spawn(async move {
        let mut offset = 0;
        for size in sizes {
            send(&mut *far.write, 7, offset, size).await.ok()?;
            offset += size;
            sleep(ms(1)).await;
        }
        std::future::pending::<Option<()>>().await
    });
    sleep(seconds(10)).await;
    within("the messages", seconds(20), receive(&mut *near.read, 7, 0, bytes)).await.is_ok()
}

#[test]
fn paused_subscriber_gets_every_message_and_circuit_stays_open() {
    run(|| async {
        let mut fleet = Fleet::new(620, far_apart(), 0).await;
        let mut other = fleet.open().await;
        assert!(outlasts_a_pause(&mut fleet).await);
        within("the other flow", seconds(1), other.echo()).await;
        until("idle flows release their buffers", seconds(5), || buffered(&fleet) == [0, 0]).await;
    });
}

#[test]
fn stalled_readers_are_counted_in_budgets_and_do_not_block_transfers() {
    const TRANSFER_BYTES: usize = 40 << 20;
    for (count, after_bytes) in [(120, 0), (20, 1 << 20)] {
        run(move || async move {
            let mut fleet = Fleet::new(621, far_apart(), 1).await;
            let alone = download(&mut fleet.open().await, TRANSFER_BYTES).await;
            let mut stalled = stall(&mut fleet, count, after_bytes).await;
            until("stalled flows release their lanes", seconds(5), || !fleet.node(fleet.db).relays().flows.has_lanes())
                .await;

            // Compute the buffered bytes from the applications' side, independently of the nodes' accounting.
            let in_nodes = stalled.iter().map(|(_, unread)| (unread - SOCKETS_BYTES) as u64);
            let held: u64 = in_nodes.map(|bytes| bytes.saturating_sub(CREDIT_BYTES_MIN)).sum();
            let [at_reader, at_sender] = buffered(&fleet);
            assert_eq!(at_reader, held);
            assert!((held..FLOW_BUDGET_BYTES / 6).contains(&at_sender), "{held}, {at_sender}");

            let mut reader = fleet.open().await;
            let beginning = download(&mut reader, 5 << 20).await;
            let beside = download(&mut reader, TRANSFER_BYTES).await;
            assert!(
                beginning < seconds(2) && beside < alone * 11 / 10,
                "first: {beginning:?}, concurrent: {beside:?}, alone: {alone:?}"
            );

            for (flow, unread) in stalled.iter_mut().step_by(2) {
                let rest = receive(&mut *flow.near.read, 7, after_bytes, *unread);
                assert_eq!(within("the remaining data", seconds(5), rest).await, Ok(()));
            }
            drop(stalled);
            until("all buffers are released", seconds(5), || buffered(&fleet) == [0, 0]).await;
        });
    }
}

#[test]
fn lane_window_does_not_shrink_due_to_its_own_flows_notices() {
    run(|| async {
        // With this jitter, the circuit's packets often appear to be queued.
        let jittery = PathCondition { jitter: ms(5), ..far_apart() };
        let mut fleet = Fleet::new(625, jittery, 1).await;
        let mut flow = fleet.open().await;
        download(&mut flow, 40 << 20).await;
        for _ in 0..8 {
            download(&mut flow, 10 << 20).await;
            let window_bytes = fleet.status(fleet.db).flows.lanes.memory_bytes;
            assert!(window_bytes > LANE_WINDOW_BYTES_MIN * 3 / 2, "{window_bytes}");
        }
    });
}

#[test]
fn saturating_flows_queue_in_their_sockets_and_do_not_block_small_messages() {
    const ANSWER_BYTES: usize = 100_000;
    run(|| async {
        let slow = PathCondition { bytes_per_second: 5_000_000, jitter: ms(0), ..PathCondition::default() };
        let mut fleet = Fleet::prepared(624, slow, 0, |world| {
            // This also keeps responses to the ingress off trunks.
            world.forbid_lanes();
        })
        .await;
        let mut other = fleet.open().await;
        let mut crowd = Vec::new();
        for _ in 0..300 {
            crowd.push(fleet.open().await);
        }
        let mut downloads = JoinSet::new();
        for mut flow in crowd {
            downloads.spawn(async move { download(&mut flow, ANSWER_BYTES).await });
        }
        for _ in 0..10 {
            sleep(ms(100)).await;
            let [_, at_sender] = buffered(&fleet);
            assert!(at_sender < 2 * CIRCUIT_BULK_BYTES_MAX as u64, "{at_sender}");
            within("a message", seconds(1), other.echo()).await;
        }
        downloads.join_all().await;
    });
}

#[test]
fn stalled_flow_survives_reloads_and_still_counts_against_budget() {
    run(|| async {
        let mut fleet = Fleet::new(622, PathCondition::default(), 1).await;
        let (mut flow, unread) = stall(&mut fleet, 1, 0).await.remove(0);
        sleep(seconds(3)).await;
        let [before, _] = buffered(&fleet);
        assert!(before > 1 << 20, "{before}");
        for host in [fleet.web, fleet.db] {
            assert_eq!(fleet.world.reload(host).await.unwrap().reset, 0);
            until("the backlog is counted", seconds(3), || buffered(&fleet)[0] >= before).await;
        }
        assert_eq!(within("the remaining data", seconds(5), receive(&mut *flow.near.read, 7, 0, unread)).await, Ok(()));
        until("all buffers are released", seconds(5), || buffered(&fleet) == [0, 0]).await;
    });
}

#[test]
fn peer_without_credit_support_is_limited_by_stream_flow_control() {
    run(|| async {
        // The second of the three hosts is the consumer.
        let mut fleet = Fleet::prepared(623, PathCondition::default(), 0, |world| world.install(1, Level(3))).await;
        let (mut flow, unread) = stall(&mut fleet, 1, 0).await.remove(0);
        assert!(unread < 8 << 20, "{unread}");
        assert_eq!(within("the remaining data", seconds(5), receive(&mut *flow.near.read, 7, 0, unread)).await, Ok(()));
    });
}
