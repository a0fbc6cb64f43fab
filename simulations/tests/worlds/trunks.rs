//! Tests responses with sizes typical of web traffic. Busy flows share a trunk, and their data arrives intact whatever
//! happens to the trunk.

use std::{
    future::poll_fn,
    io::IoSlice,
    net::SocketAddr,
    sync::{
        Arc,
        atomic::{AtomicBool, AtomicU64, Ordering},
    },
    time::Duration,
};

use postroad_actors::{ports::handover::Stragglers, relays::status::Lanes};
use postroad_cluster::{
    command::Action,
    limits::{CREDIT_BYTES_FIRST, LANE_ACK_DELAY, TRUNK_FLOW_WINDOW_BYTES},
    relays::drain::Phase,
};
use postroad_core::level::Level;
use postroad_simulations::network::{PathCondition, SimNetwork};
use postroad_transport::network::{Network as _, TcpListener, TcpStream};
use tokio::{
    task::JoinSet,
    time::{Instant, sleep},
};

use crate::support::{End, Fleet, Flow, NEAR_PORT, ended, fill, ms, receive, run, seconds, send, shut, until, within};

/// The response sizes. None is large enough for its own lane, so all lane traffic is trunk traffic.
const ANSWER_BYTES: [usize; 5] = [1_000_000, 100_000, 300_000, 100_000, 150_000];

const CLIENTS: u8 = 6;

/// How long a client waits between two requests.
const THINK_TIME: Duration = ms(200);

/// The offset and length of a request's response in the flow content. Bytes from another response do not match.
const fn answer_to(request: u8) -> (usize, usize) {
    (request as usize * 251, ANSWER_BYTES[request as usize % ANSWER_BYTES.len()])
}

/// Serves one request on each connection.
async fn serve(listener: Arc<dyn TcpListener>) {
    while let Ok(mut tcp) = listener.accept().await {
        tokio::spawn(async move {
            let mut request = [0];
            poll_fn(|context| tcp.read.poll_readable(context)).await.unwrap();
            assert_eq!(tcp.read.try_read(&mut request).unwrap(), 1);
            let (offset, bytes) = answer_to(request[0]);
            send(&mut *tcp.write, 7, offset, bytes).await.unwrap();
            shut(&mut *tcp.write).await;
            ended(&mut *tcp.read).await
        });
    }
}

/// Sends a request on a new connection, verifies the response up to the end of file, and returns the latency.
async fn fetch(network: &SimNetwork, link: SocketAddr, request: u8) -> Duration {
    let began = Instant::now();
    let (offset, bytes) = answer_to(request);
    let TcpStream { mut read, mut write, .. } = network.tcp_connect(link).await.unwrap();
    poll_fn(|context| write.poll_write(context, &[IoSlice::new(&[request])])).await.unwrap();
    assert_eq!(within("the response", seconds(10), receive(&mut *read, 7, offset, bytes)).await, Ok(()));
    assert_eq!(within("end of file", seconds(10), ended(&mut *read)).await, End::File);
    began.elapsed()
}

fn consumer(fleet: &Fleet) -> (SimNetwork, SocketAddr) {
    let web = &fleet.world.hosts[fleet.web];
    (web.applications.clone(), SocketAddr::new(web.host.ip(), NEAR_PORT))
}

/// Clients that fetch one response after another. They take over the target's listener.
struct Clients {
    /// Each task returns its highest latency and its byte count.
    tasks: JoinSet<(Duration, usize)>,
    is_stopping: Arc<AtomicBool>,
}

impl Clients {
    fn start(fleet: &Fleet) -> Self {
        tokio::spawn(serve(fleet.target()));
        let is_stopping = Arc::new(AtomicBool::new(false));
        let client = |number: u8| {
            let (network, link) = consumer(fleet);
            let is_stopping = Arc::clone(&is_stopping);
            async move {
                let mut request = number;
                let mut slowest = Duration::ZERO;
                let mut bytes = 0;
                sleep(ms(3) * number.into()).await;
                while !is_stopping.load(Ordering::Relaxed) {
                    slowest = slowest.max(fetch(&network, link, request).await);
                    bytes += answer_to(request).1;
                    request = request.wrapping_add(CLIENTS);
                    sleep(THINK_TIME).await;
                }
                (slowest, bytes)
            }
        };
        Self { tasks: (0..CLIENTS).map(client).collect(), is_stopping }
    }

    /// Stops the clients, and returns the highest latency and the total number of bytes.
    async fn stop(self) -> (Duration, u64) {
        self.is_stopping.store(true, Ordering::Relaxed);
        let all = self.tasks.join_all().await;
        let slowest = all.iter().map(|(slowest, _)| *slowest).max().unwrap();
        (slowest, all.iter().map(|(_, bytes)| *bytes as u64).sum())
    }
}

/// The lanes of the node that sends the responses.
fn lanes(fleet: &Fleet) -> Lanes {
    fleet.status(fleet.db).flows.lanes
}

/// Waits until a trunk is carrying responses, and returns the host of its relay.
async fn busy_trunk(fleet: &Fleet) -> usize {
    until("a trunk is open", seconds(5), || lanes(fleet).open > 0).await;
    let before = lanes(fleet).sent_bytes;
    until("the trunk carries responses", seconds(5), || lanes(fleet).sent_bytes > before).await;
    let name = lanes(fleet).paths.remove(0).relay;
    fleet.world.hosts.iter().position(|host| host.name.as_str() == name).unwrap()
}

/// The number of datagrams and wake-ups of the link's two nodes in half a minute, once they are idle.
async fn cost_at_rest(fleet: &Fleet) -> [u64; 2] {
    sleep(seconds(130)).await;
    let ends = [fleet.web, fleet.db].map(|end| &fleet.world.hosts[end]);
    let addresses = ends.map(|end| end.host.ip());
    let datagrams = Arc::new(AtomicU64::new(0));
    let counted = Arc::clone(&datagrams);
    fleet.world.fabric.observe(Box::new(move |_, from, _, _, _| {
        counted.fetch_add(addresses.contains(&from.ip()).into(), Ordering::Relaxed);
    }));
    let wake_ups = || ends.iter().map(|end| end.clock.wake_ups()).sum::<u64>();
    let before = wake_ups();
    sleep(seconds(30)).await;
    [datagrams.load(Ordering::Relaxed), wake_ups() - before]
}

#[test]
fn short_flows_share_trunk_that_closes_when_idle() {
    run(|| async {
        let fleet = Fleet::new(520, PathCondition::default(), 1).await;
        let before = cost_at_rest(&fleet).await;
        let clients = Clients::start(&fleet);
        sleep(seconds(3)).await;
        let (_, bytes) = clients.stop().await;
        until("no lane is left", seconds(3), || !fleet.node(fleet.db).relays().flows.has_lanes()).await;
        let Lanes { sent_bytes, ended, .. } = lanes(&fleet);
        assert!(sent_bytes > bytes * 3 / 4, "{sent_bytes} of {bytes}");
        assert!(ended.values().sum::<u64>() <= 2, "expected at most one trunk per circuit: {ended:?}");

        let after = cost_at_rest(&fleet).await;
        assert!(after.iter().zip(before).all(|(after, before)| *after <= before * 11 / 10), "{before:?}, {after:?}");
        for end in [fleet.web, fleet.db] {
            let flows = &fleet.node(end).relays().flows;
            assert!(flows.is_empty() && !flows.has_lanes());
        }
    });
}

#[test]
fn multi_window_uploads_do_not_wait_for_ack_timer() {
    const BYTES: usize = 3 * TRUNK_FLOW_WINDOW_BYTES as usize;
    run(|| async {
        let near = PathCondition { delay: ms(1), jitter: ms(0), ..PathCondition::default() };
        let mut fleet = Fleet::new(528, near, 0).await;
        let mut times = Vec::new();
        for _ in 0..8 {
            let Flow { mut near, mut far, number } = fleet.open().await;
            let began = Instant::now();
            let sent = send(&mut *near.write, number, 0, BYTES);
            assert_eq!(tokio::join!(sent, receive(&mut *far.read, number, 0, BYTES)).1, Ok(()));
            times.push(began.elapsed());
        }
        // The first responses cause the trunk to open, and its lane then speeds up.
        assert!(times[4..].iter().all(|time| *time < 2 * LANE_ACK_DELAY), "{times:?}");
    });
}

#[test]
fn trunk_relay_loss_stalls_briefly_and_loses_no_data() {
    for reason in ["broken", "unreachable", "draining"] {
        run(move || async move {
            let mut fleet = Fleet::new(521, PathCondition::default(), 2).await;
            let clients = Clients::start(&fleet);
            let relay = busy_trunk(&fleet).await;
            match reason {
                "broken" => fleet.world.kill(relay),
                "unreachable" => fleet.cut_both(fleet.db, relay, true),
                _ => {
                    fleet.world.propose(Action::RelayDrain { relay: fleet.id(relay), draining: true }).await.unwrap();
                }
            }
            until("the trunk ends", seconds(2), || lanes(&fleet).ended.contains_key(reason)).await;
            sleep(ms(500)).await;
            assert_ne!(busy_trunk(&fleet).await, relay, "{reason}");
            let (slowest, _) = clients.stop().await;
            assert!(slowest <= ms(500), "{reason}: {slowest:?}");
            if reason == "draining" {
                until("the drain is over", seconds(10), || fleet.phase(relay) == Some(Phase::Over)).await;
            }
        });
    }
}

#[test]
fn busy_keepalive_connections_share_replacement_trunk() {
    run(|| async {
        let mut fleet = Fleet::new(527, PathCondition::default(), 2).await;
        let mut flows = Vec::new();
        for _ in 0..8 {
            flows.push(fleet.open().await);
        }
        for Flow { mut near, mut far, number } in flows {
            tokio::spawn(async move {
                // Each flow is fast enough to qualify for its own lane.
                loop {
                    send(&mut *near.write, number, 0, 1).await.unwrap();
                    assert_eq!(receive(&mut *far.read, number, 0, 1).await, Ok(()));
                    let sent = send(&mut *far.write, number, 0, 100_000);
                    assert_eq!(tokio::join!(sent, receive(&mut *near.read, number, 0, 100_000)).1, Ok(()));
                    sleep(ms(30)).await;
                }
            });
        }
        sleep(ms(800)).await;
        let relay = busy_trunk(&fleet).await;
        fleet.world.propose(Action::RelayDrain { relay: fleet.id(relay), draining: true }).await.unwrap();
        until("the trunk ends", seconds(2), || lanes(&fleet).ended.contains_key("draining")).await;
        sleep(ms(1_500)).await;
        assert!((1..=2).contains(&lanes(&fleet).open), "expected one trunk per circuit: {:?}", lanes(&fleet));
        fleet.world.propose(Action::RelayDrain { relay: fleet.id(relay), draining: false }).await.unwrap();
        for end in [fleet.db, fleet.web] {
            assert_eq!(fleet.world.reload(end).await.unwrap().reset, 0);
            sleep(seconds(3)).await;
            assert!((1..=2).contains(&lanes(&fleet).open), "after a reload of {end}: {:?}", lanes(&fleet));
        }
    });
}

#[test]
fn responses_on_trunk_survive_reload_of_either_or_both_ends() {
    run(|| async {
        let mut fleet = Fleet::new(522, PathCondition::default(), 1).await;
        let clients = Clients::start(&fleet);
        let web = fleet.web;
        let db = fleet.db;
        for hosts in [&[web][..], &[db], &[web, db]] {
            busy_trunk(&fleet).await;
            for detached in fleet.world.hand_over(hosts, Stragglers::Defer).await {
                assert_eq!(detached.unwrap().reset, 0, "{hosts:?}");
            }
            sleep(ms(100)).await;
            for host in hosts {
                fleet.world.take_over(*host).await.unwrap();
            }
        }
        busy_trunk(&fleet).await;
        let (slowest, _) = clients.stop().await;
        assert!(slowest <= seconds(1), "{slowest:?}");
    });
}

#[test]
fn paused_reader_applies_backpressure_without_blocking_other_flows() {
    run(|| async {
        // With one relay all flows have one circuit.
        let mut fleet = Fleet::new(523, PathCondition::default(), 0).await;
        let Flow { mut near, mut far, .. } = fleet.open().await;
        let clients = Clients::start(&fleet);
        busy_trunk(&fleet).await;
        let waiting = fill(&mut *far.write, 5, 0).await;
        shut(&mut *far.write).await;
        // Up to a megabyte is in the two applications' sockets and in pending reads.
        let window = CREDIT_BYTES_FIRST as usize;
        assert!((window / 2..window + (1 << 20)).contains(&waiting), "{waiting}");
        busy_trunk(&fleet).await;
        let (slowest, _) = clients.stop().await;
        assert!(slowest <= ms(100), "{slowest:?}");

        until("the trunk ends", seconds(3), || lanes(&fleet).open == 0).await;
        assert_eq!(within("all data arrives", seconds(5), receive(&mut *near.read, 5, 0, waiting)).await, Ok(()));
        assert_eq!(within("end of file", seconds(1), ended(&mut *near.read)).await, End::File);
    });
}

#[test]
fn small_and_large_writes_stay_ordered_across_stream_and_lane() {
    const WRITES: [usize; 7] = [1, 40_000, 100, 17_000, 3, 120_000, 9_000];
    // Jitter and loss do not apply to lanes, so a piece on the lane can overtake earlier bytes on the stream.
    let uneven = PathCondition { jitter: ms(8), loss: 0.01, ..PathCondition::default() };
    for condition in [PathCondition::default(), uneven] {
        run(move || async move {
            let mut fleet = Fleet::new(524, condition, 0).await;
            let mut flows = JoinSet::new();
            for _ in 0..3 {
                let Flow { mut near, mut far, number } = fleet.open().await;
                // A pause lets the pieces arrive, so that the next small write uses the stream.
                let writes = WRITES.into_iter().cycle().zip([0, 1, 0, 30, 2].into_iter().cycle()).take(105);
                let bytes = writes.clone().map(|(bytes, _)| bytes).sum();
                flows.spawn(async move {
                    let sending = async {
                        let mut offset = 0;
                        for (bytes, pause) in writes {
                            send(&mut *far.write, number, offset, bytes).await.unwrap();
                            offset += bytes;
                            sleep(ms(2 * pause)).await;
                        }
                        shut(&mut *far.write).await;
                    };
                    assert_eq!(tokio::join!(sending, receive(&mut *near.read, number, 0, bytes)).1, Ok(()));
                    assert_eq!(ended(&mut *near.read).await, End::File);
                    bytes as u64
                });
            }
            let bytes: u64 = within("all data arrives", seconds(30), flows.join_all()).await.into_iter().sum();
            let Lanes { sent_bytes, open, ended, .. } = lanes(&fleet);
            assert!((bytes / 2..bytes).contains(&sent_bytes), "{sent_bytes} of {bytes}");
            assert_eq!(open as u64 + ended.values().sum::<u64>(), 1, "no flow should get its own lane: {ended:?}");
        });
    }
}

#[test]
fn a_peer_of_an_earlier_level_gets_no_trunk() {
    run(|| async {
        // The second of the three hosts is the consumer.
        let fleet = Fleet::prepared(525, PathCondition::default(), 0, |world| world.install(1, Level(2))).await;
        let clients = Clients::start(&fleet);
        sleep(ms(700)).await;
        let (_, bytes) = clients.stop().await;
        assert!(bytes > 4 << 20 && !lanes(&fleet).are_used(), "{bytes}: {:?}", lanes(&fleet));
    });
}

#[test]
fn a_megabyte_on_a_lossy_circuit_takes_a_few_round_trips() {
    const ROUND_TRIP: Duration = ms(40);
    run(|| async {
        // A packet crosses two of these paths in each direction.
        let far = PathCondition { delay: ROUND_TRIP / 4, jitter: ms(0), loss: 0.0025, ..PathCondition::default() };
        let fleet = Fleet::new(526, far, 0).await;
        tokio::spawn(serve(fleet.target()));
        let (network, link) = consumer(&fleet);
        let mut times = Vec::new();
        for _ in 0..8 {
            sleep(seconds(2)).await;
            times.push(fetch(&network, link, 0).await);
        }
        assert!(!lanes(&fleet).are_used());
        // If every loss halved the window, each fetch would take about thirty round trips.
        assert!(times.iter().all(|time| *time <= ROUND_TRIP * 10), "{times:?}");
    });
}
