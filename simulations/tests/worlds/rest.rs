//! Tests an idle fleet: how much its nodes send, and that being idle neither slows failover nor hides a dead link.

use std::{
    net::SocketAddr,
    sync::{Arc, Mutex},
    time::Duration,
};

use postroad_actors::status::Status;
use postroad_cluster::{
    id::Role,
    limits::{CIRCUIT_IDLE_TIMEOUT, FLOW_WAIT_DEFAULT_SECONDS, REBALANCE_AFTER},
};
use postroad_simulations::{
    network::{Datagram, PathCondition},
    world::HostPlan,
};
use postroad_transport::{
    network::Network as _,
    packet::{self, Header, PacketType},
};
use tokio::time::{Instant, sleep};

use crate::support::{
    AMS, End, FAR_PORT, Fleet, Flow, NEAR_PORT, cases, ended, ms, run, seconds, until, until_slowly, within,
};

/// Longer than the time for which a circuit measures its relays after a change.
const SETTLE_TIME: Duration = seconds(40);

/// Long enough for two renewals of the snapshot's lease.
const COUNTED: Duration = seconds(120);

/// The size of the IPv4 and UDP headers, which providers also bill for.
const HEADERS_BYTES: u64 = 28;

/// What one host has sent.
#[derive(Clone, Copy, Debug, Default)]
struct Sent {
    packets: u64,
    bytes: u64,
    /// Circuit probes and their responses.
    probes: u64,
    /// The number of times that its timers woke it.
    wake_ups: u64,
}

/// Counts what hosts send once the fleet is idle.
async fn sent_at_rest<const N: usize>(fleet: &Fleet, hosts: [usize; N]) -> [Sent; N] {
    sleep(SETTLE_TIME).await;
    let addresses = hosts.map(|index| fleet.world.hosts[index].host.ip());
    let counts = Arc::new(Mutex::new([Sent::default(); N]));
    let counting = Arc::clone(&counts);
    fleet.world.fabric.tamper(Some(Box::new(move |datagram: Datagram| {
        if let Some(position) = addresses.iter().position(|address| *address == datagram.from.ip()) {
            let packet_type = Header::parse(&datagram.bytes).map(|header| header.packet_type);
            let sent = &mut counting.lock().unwrap()[position];
            sent.packets += 1;
            sent.bytes += datagram.bytes.len() as u64 + HEADERS_BYTES;
            sent.probes += u64::from(matches!(packet_type, Some(PacketType::Probe | PacketType::Echo)));
        }
        vec![datagram]
    })));
    let wake_ups = |position: usize| fleet.world.hosts[hosts[position]].clock.wake_ups();
    let before: [u64; N] = std::array::from_fn(wake_ups);
    sleep(COUNTED).await;
    fleet.world.fabric.tamper(None);
    let counts = *counts.lock().unwrap();
    std::array::from_fn(|position| Sent { wake_ups: wake_ups(position) - before[position], ..counts[position] })
}

/// Prints a table row, and returns whether the rates are within these per-second limits.
fn is_quiet(what: &str, sent: Sent, bytes_max: u64, packets_max: u64, wake_ups_max: u64) -> bool {
    let seconds = COUNTED.as_secs();
    let Sent { packets, bytes, probes, wake_ups } = sent;
    let [packet_rate, wake_up_rate] = [packets, wake_ups].map(|count| count as f64 / seconds as f64);
    println!(
        "{what}: {} B/s, {packet_rate:.1} packets/s, {probes} probes, {wake_up_rate:.1} wake-ups/s",
        bytes / seconds
    );
    bytes <= bytes_max * seconds
        && packets <= packets_max * seconds
        && probes == 0
        && wake_ups <= wake_ups_max * seconds
}

async fn join(fleet: &mut Fleet, name: &'static str) -> usize {
    let index = fleet.world.add(HostPlan { name, role: Role::Node });
    fleet.world.join(index).await.unwrap();
    index
}

#[test]
fn idle_node_uses_little_bandwidth() {
    run(|| async {
        let mut fleet = Fleet::new(400, PathCondition::default(), 2).await;
        let alone = join(&mut fleet, "alone").await;
        // A circuit that the pair does not need closes meanwhile.
        sleep(CIRCUIT_IDLE_TIMEOUT).await;
        let hosts = [alone, fleet.web, fleet.db, fleet.relays[1], AMS];
        let [alone, web, db, relay, control] = sent_at_rest(&fleet, hosts).await;
        let rows = [
            is_quiet("no link", alone, 750, 9, 2),
            is_quiet("one idle link, consumer", web, 750, 9, 2),
            is_quiet("one idle link, target", db, 750, 9, 2),
            is_quiet("a relay of 6 nodes", relay, 1_300, 17, 4),
            is_quiet("their control node", control, 2_000, 25, 5),
        ];
        assert_eq!(rows, [true; 5]);
    });
}

#[test]
fn node_with_20_idle_peers_and_100_idle_connections_uses_little_bandwidth() {
    run(|| async {
        let mut fleet = Fleet::new(401, PathCondition::default(), 2).await;
        let mut consumers = vec![fleet.web];
        for number in 1..20 {
            let name: &'static str = format!("web-{number}").leak();
            let consumer = join(&mut fleet, name).await;
            fleet.world.link(name, &[consumer], NEAR_PORT, fleet.db, FAR_PORT).await.unwrap();
            consumers.push(consumer);
        }
        sleep(seconds(10)).await;
        let mut flows = Vec::new();
        for (number, consumer) in (0..100).zip(consumers.iter().cycle()) {
            let host = &fleet.world.hosts[*consumer];
            let near = host.applications.tcp_connect(SocketAddr::new(host.host.ip(), NEAR_PORT)).await.unwrap();
            let far = within("the target gets the connection", seconds(1), fleet.accept()).await;
            let mut flow = Flow { near, far, number };
            flow.echo().await;
            flows.push(flow);
        }
        let [db] = sent_at_rest(&fleet, [fleet.db]).await;
        assert!(is_quiet("20 idle peers, 100 idle connections", db, 1_200, 14, 7));
        assert!(fleet.status(fleet.db).circuits.len() >= 40, "each peer has a circuit at two relays");
        for flow in &mut flows {
            within("an idle connection still works", ms(50), flow.echo()).await;
        }
    });
}

// The circuit's last packet is never acknowledged, which must not trigger probes.
#[test]
fn closing_surplus_circuit_triggers_no_extra_probes() {
    run(|| async {
        let mut fleet = Fleet::new(408, PathCondition::default(), 1).await;
        sleep(SETTLE_TIME).await;
        assert_eq!(fleet.circuits(fleet.web).len(), 2);
        fleet.crash(fleet.relays[1]);
        let ends = sent_at_rest(&fleet, [fleet.web, fleet.db]).await;
        assert_eq!(fleet.circuits(fleet.web).len(), 1);
        assert!(ends.iter().all(|sent| sent.probes <= 4), "{ends:?}");
    });
}

// Each response is acknowledged with a delay, which on a 20 ms path is long enough to trigger probes.
#[test]
fn one_small_message_per_second_uses_little_bandwidth() {
    run(|| async {
        let mut fleet = Fleet::new(409, PathCondition { delay: ms(5), ..PathCondition::default() }, 2).await;
        let mut flow = fleet.open().await;
        let heartbeats = async {
            loop {
                flow.echo().await;
                sleep(seconds(1)).await;
            }
        };
        let ends = tokio::select! {
            biased;
            ends = sent_at_rest(&fleet, [fleet.web, fleet.db]) => ends,
            () = heartbeats => unreachable!("heartbeats never end"),
        };
        let rates = ends.map(|sent| sent.bytes / COUNTED.as_secs());
        println!("a small message each second: {rates:?} B/s");
        assert!(rates.iter().all(|rate| *rate <= 2_500), "{ends:?}");
    });
}

// The relay dies at different times before the message: just before it, too recently for a ping to be overdue, too
// recently for the session to have closed, and long before.
#[test]
fn first_message_after_idle_fails_over_quickly_from_dead_relay() {
    for icmp in [false, true] {
        run(move || async move {
            let mut fleet = Fleet::new(402, PathCondition { icmp, ..PathCondition::default() }, 2).await;
            let mut flow = fleet.open().await;
            for dead_ms in [0, 700, 1_700, 3_000, 60_000].into_iter().step_by(cases(3, 1)) {
                for _ in 0..cases(1, 2) {
                    // The ends take turns sending first.
                    std::mem::swap(&mut flow.near, &mut flow.far);
                    sleep(SETTLE_TIME).await;
                    let relay = fleet.current_relay();
                    fleet.crash(relay);
                    sleep(ms(dead_ms)).await;
                    let took = within("the response arrives", seconds(5), flow.echo()).await;
                    println!("ICMP {icmp}, dead for {dead_ms} ms: answered after {took:?}");
                    assert!(took < ms(150), "ICMP {icmp}, dead for {dead_ms} ms: {took:?}");
                    fleet.start(relay).await;
                    fleet.settled().await;
                }
            }
        });
    }
}

#[test]
fn first_connection_after_idle_fails_over_quickly_from_dead_relay() {
    let all = [(false, 0), (false, 1), (false, 2), (true, 0), (true, 1), (true, 2)];
    for (icmp, relay) in all.into_iter().take(cases(3, 6)) {
        run(move || async move {
            let mut fleet = Fleet::new(403, PathCondition { icmp, ..PathCondition::default() }, 2).await;
            sleep(SETTLE_TIME).await;
            fleet.crash(fleet.relays[relay]);
            let began = Instant::now();
            fleet.open().await;
            assert!(began.elapsed() < ms(150), "ICMP {icmp}, relay {relay}: {:?}", began.elapsed());
        });
    }
}

// The relay's packets are dropped without a reset, so idle circuits can only learn of it from the sessions.
#[test]
fn idle_circuits_leave_partitioned_relay_within_5_s() {
    for (is_consumer, is_outward) in [(true, true), (true, false), (false, true), (false, false)] {
        run(move || async move {
            let fleet = Fleet::new(404, PathCondition::default(), 2).await;
            sleep(SETTLE_TIME).await;
            let node = if is_consumer { fleet.web } else { fleet.db };
            let relay = fleet.current_relay();
            let (from, to) = if is_outward { (node, relay) } else { (relay, node) };
            fleet.cut(from, to, true);
            let id = fleet.id(relay);
            let has_left = |end: usize| {
                fleet.circuits(end).iter().all(|circuit| {
                    circuit.relay != Some(id)
                        && circuit.channels.iter().all(|channel| channel.relay != id || !channel.candidate)
                })
            };
            until("both ends have left the relay", seconds(5), || has_left(fleet.web) && has_left(fleet.db)).await;
        });
    }
}

#[test]
fn idle_circuits_leave_relay_whose_latency_increases() {
    run(|| async {
        let fleet = Fleet::new(405, PathCondition::default(), 2).await;
        sleep(SETTLE_TIME).await;
        let relay = fleet.current_relay();
        for node in [fleet.web, fleet.db] {
            let node = fleet.world.hosts[node].host;
            let relay = fleet.world.hosts[relay].host;
            fleet.world.fabric.set(relay, node, PathCondition { delay: ms(30), ..PathCondition::default() });
        }
        let id = fleet.id(relay);
        let is_left = || fleet.circuits(fleet.web).iter().all(|circuit| circuit.relay != Some(id));
        let is_unused = || is_left() && !fleet.assigned_relays().contains(&id);
        // Such a sudden delay may look like an outage, in which case circuits leave without the rebalancing delay.
        until_slowly("no circuit uses the relay", seconds(20) + REBALANCE_AFTER, is_unused).await;
    });
}

// Either the target's host dies, or the relays keep their sessions but forward nothing. The status is checked on both
// the consumer and the control node.
#[test]
fn status_reports_idle_link_failure_within_30_s() {
    for (host_dies, asks_consumer) in [(true, true), (true, false), (false, true), (false, false)] {
        run(move || async move {
            let mut fleet = Fleet::new(406, PathCondition::default(), 2).await;
            sleep(SETTLE_TIME).await;
            let is_named = |fleet: &Fleet| {
                let status: Status = if asks_consumer { fleet.status(fleet.web) } else { fleet.fleet_status() };
                status.problems.iter().any(|problem| problem.code == "LINK_DOWN" && problem.subject == "link sql")
            };
            assert!(!is_named(&fleet));
            if host_dies {
                fleet.crash(fleet.db);
            } else {
                fleet.world.fabric.tamper(Some(Box::new(|datagram: Datagram| {
                    if packet::is_channel_packet(datagram.bytes[0]) { Vec::new() } else { vec![datagram] }
                })));
            }
            let took = until_slowly("the dead link is reported", seconds(30), || is_named(&fleet)).await;
            println!("host dies: {host_dies}, on the consumer: {asks_consumer}: named after {took:?}");
        });
    }
}

#[test]
fn an_idle_connection_whose_peer_is_gone_waits_and_is_then_reset() {
    run(|| async {
        let mut fleet = Fleet::new(407, PathCondition::default(), 2).await;
        let mut flow = fleet.open().await;
        sleep(SETTLE_TIME).await;
        fleet.crash(fleet.db);
        let began = Instant::now();
        let wait = seconds(FLOW_WAIT_DEFAULT_SECONDS);
        assert_eq!(within("duplication should stop", wait + seconds(5), ended(&mut *flow.near.read)).await, End::Reset);
        assert!(began.elapsed() >= wait, "{:?}", began.elapsed());
    });
}
