//! Tests that flows survive a worker handover on both of their nodes. Either every byte arrives exactly once and in
//! order, or both sockets are reset.

mod failures;
mod peers;
mod workloads;

use std::time::Duration;

use postroad_actors::ports::handover::{Detached, Stragglers};
use postroad_simulations::network::PathCondition;
use postroad_transport::network::{Network as _, TcpRead, TcpStream, TcpWrite};
use tokio::{
    task::JoinHandle,
    time::{Instant, sleep},
};

use crate::support::{
    AMS, End, Fleet, Flow, NEAR_PORT, ended, fill, ms, receive, receive_some, run, seconds, send, shut, until, within,
};

/// How long a node is without a worker. A real worker starts faster.
const GAP: Duration = ms(100);

/// The longest that a reload may pause a flow.
const PAUSE_MAX: Duration = ms(500);

/// Replaces the workers of these hosts concurrently, and returns what each one handed over.
async fn reload(fleet: &mut Fleet, hosts: &[usize]) -> Vec<Detached> {
    let detached = fleet.world.hand_over(hosts, Stragglers::Defer).await;
    let detached = detached.into_iter().map(Result::unwrap).collect();
    sleep(GAP).await;
    for host in hosts {
        fleet.world.take_over(*host).await.unwrap();
    }
    detached
}

/// Sends a chunk every two milliseconds and verifies it at the other end. Returns the longest time without data.
async fn one_way(write: &mut dyn TcpWrite, read: &mut dyn TcpRead, piece: usize, lasts: Duration) -> Duration {
    let bytes = piece * lasts.as_millis() as usize / 2;
    let sending = async {
        for offset in (0..bytes).step_by(piece) {
            send(write, 9, offset, piece).await.unwrap();
            sleep(ms(2)).await;
        }
    };
    let receiving = async {
        let mut offset = 0;
        let mut longest = Duration::ZERO;
        while offset < bytes {
            let began = Instant::now();
            offset += within("the flow continues", seconds(20), receive_some(read, 9, offset)).await.unwrap();
            longest = longest.max(began.elapsed());
        }
        longest
    };
    tokio::join!(sending, receiving).1
}

/// Runs [`one_way`] in both directions in a task, which returns the flow.
fn both_ways(mut flow: Flow, piece: usize, lasts: Duration) -> JoinHandle<(Flow, Duration)> {
    tokio::spawn(async move {
        let Flow { near, far, .. } = &mut flow;
        let up = one_way(&mut *near.write, &mut *far.read, piece, lasts);
        let (up, down) = tokio::join!(up, one_way(&mut *far.write, &mut *near.read, piece, lasts));
        (flow, up.max(down))
    })
}

async fn expect_end(tcp: &mut TcpStream, end: End, limit: Duration) {
    assert_eq!(within("the connection ends", limit, ended(&mut *tcp.read)).await, end);
}

/// Closes both directions, and waits until neither node lists a flow.
async fn close_last(fleet: &Fleet, mut flow: Flow) {
    shut(&mut *flow.near.write).await;
    expect_end(&mut flow.far, End::File, seconds(1)).await;
    shut(&mut *flow.far.write).await;
    expect_end(&mut flow.near, End::File, seconds(1)).await;
    no_flows(fleet).await;
}

async fn no_flows(fleet: &Fleet) {
    let is_empty = |host: &usize| fleet.node(*host).relays().flows.is_empty();
    until("no flow is left", seconds(1), || [fleet.web, fleet.db].iter().all(is_empty)).await;
}

#[test]
fn lane_transfer_and_small_messages_survive_reloads_of_either_or_both_ends() {
    run(|| async {
        let mut fleet = Fleet::new(340, PathCondition::default(), 2).await;
        let web = fleet.web;
        let db = fleet.db;
        let mut bulk = fleet.open().await;
        let mut small = fleet.open().await;
        for hosts in [&[web][..], &[db], &[web, db]] {
            let running = [both_ways(bulk, 8 << 10, seconds(1)), both_ways(small, 10, seconds(1))];
            until("the transfer has lanes", seconds(1), || fleet.node(web).relays().flows.has_lanes()).await;
            for detached in reload(&mut fleet, hosts).await {
                assert_eq!(detached, Detached { kept: 2, reset: 0 }, "{hosts:?}");
            }
            let [first, second] = running;
            let mut pauses = [Duration::ZERO; 2];
            (bulk, pauses[0]) = first.await.unwrap();
            (small, pauses[1]) = second.await.unwrap();
            println!("{hosts:?}: {pauses:?}");
            assert!(pauses.iter().all(|pause| *pause < PAUSE_MAX), "{hosts:?}: {pauses:?}");
            fleet.settled().await;
        }
        bulk.near.write.reset();
        // A reset is delayed for a second after the last bytes.
        expect_end(&mut bulk.far, End::Reset, seconds(2)).await;
        close_last(&fleet, small).await;
    });
}

// The peer's new worker knows nothing about a handshake that its old worker started.
#[test]
fn reload_during_peers_dial_causes_no_extra_pause() {
    run(|| async {
        let mut fleet = Fleet::new(346, PathCondition::default(), 2).await;
        let web = fleet.web;
        let db = fleet.db;
        let mut flow = fleet.open().await;
        for (first, second) in [(web, db), (db, web)] {
            // Each round hits a different point in the dial that follows the first reload.
            for delay in (0..40).map(ms) {
                reload(&mut fleet, &[first]).await;
                sleep(delay).await;
                let began = Instant::now();
                reload(&mut fleet, &[second]).await;
                flow.echo().await;
                let pause = began.elapsed();
                println!("{first} and {second} after {delay:?}: {pause:?}");
                assert!(pause < PAUSE_MAX, "{first} and {second} after {delay:?}: {pause:?}");
                fleet.settled().await;
            }
        }
    });
}

/// The end of the link that dials its circuits, followed by the other end.
fn dialler_and_peer(fleet: &Fleet) -> [usize; 2] {
    let mut ends = [fleet.web, fleet.db];
    ends.sort_by_key(|end| fleet.id(*end));
    ends
}

// The relay that misses the old worker's goodbye keeps its channel until the others have new ones.
#[test]
fn reload_during_peers_dial_is_fast_even_if_a_relay_learns_of_it_late() {
    run(|| async {
        let mut fleet = Fleet::new(347, PathCondition::default(), 2).await;
        let [dialler, peer] = dialler_and_peer(&fleet);
        let mut flow = fleet.open().await;
        for late in fleet.relays.clone() {
            for delay in (26..34).map(ms) {
                reload(&mut fleet, &[dialler]).await;
                sleep(delay).await;
                fleet.cut(peer, late, true);
                reload(&mut fleet, &[peer]).await;
                within("the flow continues", PAUSE_MAX, flow.echo()).await;
                fleet.cut(peer, late, false);
                fleet.settled().await;
            }
        }
    });
}

#[test]
fn crash_during_peers_dial_does_not_block_new_flows() {
    run(|| async {
        let mut fleet = Fleet::new(348, PathCondition::default(), 2).await;
        let [dialler, peer] = dialler_and_peer(&fleet);
        for delay in (26..36).map(ms) {
            reload(&mut fleet, &[dialler]).await;
            sleep(delay).await;
            fleet.world.kill_worker(peer);
            sleep(GAP).await;
            fleet.world.take_over(peer).await.unwrap();
            // If the dial had completed, flows are reset until the dialler has detected the crash.
            sleep(PAUSE_MAX).await;
            within("a new flow opens", PAUSE_MAX, fleet.open()).await.echo().await;
            fleet.settled().await;
        }
    });
}

#[test]
fn reload_preserves_half_close_and_paused_readers_data() {
    run(|| async {
        let mut fleet = Fleet::new(341, PathCondition::default(), 1).await;
        let web = fleet.web;
        let db = fleet.db;
        for near_closes in [true, false] {
            let Flow { near, far, .. } = fleet.open().await;
            let (mut closed, mut open) = if near_closes { (near, far) } else { (far, near) };
            shut(&mut *closed.write).await;
            expect_end(&mut open, End::File, seconds(1)).await;
            let mut sent = fill(&mut *open.write, 5, 0).await;
            for hosts in [&[web][..], &[db, web]] {
                reload(&mut fleet, hosts).await;
                sent += fill(&mut *open.write, 5, sent).await;
            }
            shut(&mut *open.write).await;
            reload(&mut fleet, &[db]).await;
            assert_eq!(within("all data arrives", seconds(5), receive(&mut *closed.read, 5, 0, sent)).await, Ok(()));
            expect_end(&mut closed, End::File, seconds(1)).await;
            no_flows(&fleet).await;
        }
    });
}

#[test]
fn flow_delivers_remaining_data_after_other_end_has_finished() {
    run(|| async {
        let mut fleet = Fleet::new(342, PathCondition::default(), 1).await;
        let web = fleet.web;
        let db = fleet.db;
        for hosts in [[web, web], [db, web]] {
            let Flow { mut near, mut far, .. } = fleet.open().await;
            shut(&mut *near.write).await;
            expect_end(&mut far, End::File, seconds(1)).await;
            send(&mut *far.write, 5, 0, 600_000).await.unwrap();
            shut(&mut *far.write).await;
            until("the target has finished", seconds(2), || fleet.node(db).relays().flows.is_empty()).await;
            for host in hosts {
                assert_eq!(reload(&mut fleet, &[host]).await, [Detached { kept: u64::from(host == web), reset: 0 }]);
                sleep(seconds(1)).await;
            }
            assert_eq!(within("all data arrives", seconds(1), receive(&mut *near.read, 5, 0, 600_000)).await, Ok(()));
            expect_end(&mut near, End::File, seconds(1)).await;
            no_flows(&fleet).await;
        }
    });
}

/// Opens a connection every five milliseconds for `lasts`. Each one sends a request, half-closes, and must receive the
/// response. Returns the highest latency.
fn requests(fleet: &Fleet, lasts: Duration) -> JoinHandle<Duration> {
    let web = &fleet.world.hosts[fleet.web];
    let target = fleet.target();
    let network = web.applications.clone();
    let address = (web.host.ip(), NEAR_PORT).into();
    tokio::spawn(async move {
        let mut clients = tokio::task::JoinSet::new();
        for _ in 0..lasts.as_millis() / 5 {
            let mut near = network.tcp_connect(address).await.expect("no connection is refused");
            clients.spawn(async move {
                let began = Instant::now();
                send(&mut *near.write, 6, 0, 300).await.unwrap();
                shut(&mut *near.write).await;
                assert_eq!(within("the response", seconds(9), receive(&mut *near.read, 7, 0, 300)).await, Ok(()));
                expect_end(&mut near, End::File, seconds(9)).await;
                began.elapsed()
            });
            let accepting = target.accept();
            clients.spawn(async move {
                let mut far = within("the request", seconds(9), accepting).await.unwrap();
                assert_eq!(receive(&mut *far.read, 6, 0, 300).await, Ok(()));
                expect_end(&mut far, End::File, seconds(9)).await;
                send(&mut *far.write, 7, 0, 300).await.unwrap();
                shut(&mut *far.write).await;
                Duration::ZERO
            });
            sleep(ms(5)).await;
        }
        clients.join_all().await.into_iter().max().unwrap()
    })
}

// Connections that arrive while either end replaces its worker are held, and none fails.
#[test]
fn reload_delays_new_connections_without_failing_them() {
    run(|| async {
        let mut fleet = Fleet::new(343, PathCondition::default(), 1).await;
        let web = fleet.web;
        let db = fleet.db;
        for (round, hosts) in [&[web][..], &[db], &[web, db]].into_iter().cycle().take(9).enumerate() {
            let clients = requests(&fleet, ms(400));
            // Each round hits the connections at different points in their life cycle.
            sleep(ms(100 + round as u64)).await;
            assert!(reload(&mut fleet, hosts).await.iter().all(|detached| detached.reset == 0), "{hosts:?}");
            let slowest = clients.await.unwrap();
            assert!(slowest < PAUSE_MAX, "{hosts:?}: {slowest:?}");
            no_flows(&fleet).await;
        }
    });
}

// A restart of the only relay pauses new connections and open flows, and nodes reconnect within a fraction of a second
// after it starts listening. With a second relay, nothing is paused.
// RP-39, RP-46, together with `reload_delays_new_connections_without_failing_them` and
// `links_fail_when_control_node_with_only_relay_is_lost`.
#[test]
fn connections_wait_for_restart_of_the_only_relay() {
    run(|| async {
        for (relays, away, pause_max) in [(0, GAP, seconds(1)), (0, ms(450), ms(1_400)), (1, ms(450), ms(100))] {
            let mut fleet = Fleet::new(344, PathCondition::default(), relays).await;
            let flow = both_ways(fleet.open().await, 10, seconds(2));
            let clients = requests(&fleet, ms(500));
            sleep(ms(100)).await;
            fleet.world.hand_over(&[AMS], Stragglers::Defer).await.remove(0).unwrap();
            sleep(away).await;
            fleet.world.take_over(AMS).await.unwrap();
            let ams = fleet.id(AMS);
            let is_back = |host: &usize| fleet.node(*host).relays().session(ams).is_some();
            until("both nodes are back", ms(900), || [fleet.web, fleet.db].iter().all(is_back)).await;
            let slowest = clients.await.unwrap();
            let (_flow, pause) = flow.await.unwrap();
            println!("{relays} more relays, away for {away:?}: {slowest:?}, {pause:?}");
            assert!(slowest < seconds(3) && pause < pause_max, "{relays} {away:?}: {slowest:?}, {pause:?}");
        }
    });
}

#[test]
fn reload_reattaches_a_thousand_flows_quickly() {
    run(|| async {
        let mut fleet = Fleet::new(345, PathCondition::default(), 1).await;
        let mut flows = Vec::new();
        for _ in 0..1_000 {
            flows.push(fleet.open().await);
        }
        for host in [fleet.web, fleet.db] {
            let began = Instant::now();
            assert_eq!(reload(&mut fleet, &[host]).await, [Detached { kept: 1_000, reset: 0 }]);
            let echo = |mut flow: Flow| async move {
                flow.echo().await;
                flow
            };
            flows = flows.into_iter().map(echo).collect::<tokio::task::JoinSet<_>>().join_all().await;
            assert!(began.elapsed() < PAUSE_MAX, "{:?}", began.elapsed());
        }
    });
}
