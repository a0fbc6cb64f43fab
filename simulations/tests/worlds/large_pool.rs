//! Tests pools of more than five relays, in which sessions are pinged rarely and a circuit has channels through only a
//! few relays.

use std::{
    collections::{BTreeMap, BTreeSet},
    net::SocketAddr,
    sync::{Arc, Mutex},
    time::Duration,
};

use postroad_actors::relays::status::RelayState;
use postroad_cluster::{
    command::Action,
    id::{NodeId, Role},
    limits::{REBALANCE_AFTER, SESSION_RETRY_MAX},
    relays::{assignment::RelayRole, circuit::MoveReason},
};
use postroad_core::level::Level;
use postroad_simulations::{
    checks::relays::session_of,
    network::{Datagram, PathCondition},
    world::{HostPlan, World},
};
use tokio::time::sleep;

use crate::{
    support::{AMS, FAR_PORT, Fleet, NEAR_PORT, cases, ms, run, seconds, until, until_slowly, within},
    tcp_fallback::{block_udp, over_tcp},
};

/// The default spread and two spares.
const CHANNELS: usize = 4;

/// A circuit also keeps the channel that carries it.
fn are_few(relays: &BTreeSet<usize>) -> bool {
    (CHANNELS..=CHANNELS + 1).contains(&relays.len())
}

async fn join(world: &mut World, name: String, role: Role) -> usize {
    let index = world.add(HostPlan { name: name.leak(), role });
    world.join(index).await.unwrap();
    index
}

/// Adds relays to a running fleet, and waits until all are ready.
async fn grow(fleet: &mut Fleet, relays: usize) {
    for number in fleet.relays.len()..relays {
        let relay = join(&mut fleet.world, format!("relay-{number}"), Role::Relay).await;
        fleet.relays.push(relay);
    }
    let has_all = |node: usize| fleet.node(node).relays().sessions().len() == relays;
    let are_ready = |node: usize| {
        let accepted = fleet.node(node).context().snapshot().unwrap();
        accepted.content.relays.values().all(|relay| relay.ready)
    };
    until("all relays are ready", seconds(20), || {
        [fleet.web, fleet.db].iter().all(|node| has_all(*node) && are_ready(*node))
    })
    .await;
}

async fn pool(seed: u64, relays: usize) -> Fleet {
    let mut fleet = Fleet::new(seed, PathCondition::default(), 2).await;
    grow(&mut fleet, relays).await;
    settles(&fleet, "the circuits have their channels", seconds(10), are_few).await;
    fleet
}

/// The hosts of the proven channels of each circuit between `web` and `db`, at both ends.
fn channels(fleet: &Fleet) -> Vec<BTreeSet<usize>> {
    let connected_circuits = |node: usize| {
        let socket = &fleet.node(node).relays().socket;
        let circuits = socket.circuits().into_iter().filter_map(|key| socket.status(key).ok());
        circuits.filter(|circuit| circuit.connected).collect::<Vec<_>>()
    };
    let circuits = [fleet.web, fleet.db].into_iter().flat_map(connected_circuits);
    let hosts = circuits.map(|circuit| {
        let proven = circuit.channels.iter().filter(|channel| channel.candidate);
        proven.filter_map(|channel| fleet.world.index_of(channel.relay)).collect()
    });
    hosts.collect()
}

/// Waits until the channels of every circuit satisfy `is_right`.
async fn settles(fleet: &Fleet, what: &str, limit: Duration, is_right: impl Fn(&BTreeSet<usize>) -> bool) {
    for _ in 0..limit.as_millis() / 100 {
        let circuits = channels(fleet);
        if circuits.len() >= 2 && circuits.iter().all(&is_right) {
            return;
        }
        sleep(ms(100)).await;
    }
    panic!("timed out after {limit:?}: {what}: {:?} of {:?}\n{:?}", channels(fleet), fleet.relays, fleet.pair());
}

/// The total size of the matching datagrams sent during `time`, including IPv4 and UDP headers.
async fn bytes_sent(fleet: &Fleet, time: Duration, matches: impl Fn(&Datagram) -> bool + Send + 'static) -> u64 {
    let bytes = Arc::new(Mutex::new(0));
    let counting = Arc::clone(&bytes);
    fleet.world.fabric.tamper(Some(Box::new(move |datagram: Datagram| {
        if matches(&datagram) {
            *counting.lock().unwrap() += datagram.bytes.len() as u64 + 28;
        }
        vec![datagram]
    })));
    sleep(time).await;
    fleet.world.fabric.tamper(None);
    *bytes.lock().unwrap()
}

// With `POSTROAD_ALL_CASES`, this also checks that a relay beyond the sixteenth becomes ready.
#[test]
fn idle_traffic_with_many_relays_is_as_low_as_with_three() {
    run(|| async {
        let mut fleet = Fleet::new(410, PathCondition::default(), 2).await;
        let web = fleet.world.hosts[fleet.web].host.ip();
        let many = cases(8, 18);
        let mut rates = Vec::new();
        for relays in [3, many] {
            grow(&mut fleet, relays).await;
            sleep(seconds(30)).await;
            let is_of_web = move |datagram: &Datagram| datagram.from.ip() == web || datagram.to.ip() == web;
            rates.push(bytes_sent(&fleet, seconds(30), is_of_web).await / 30);
        }
        println!("sent and received with 3 and {many} relays: {rates:?} B/s");
        assert!(rates[1] <= rates[0] * 5 / 4, "{rates:?}");
        for relay in &fleet.relays {
            assert_eq!(fleet.service(*relay).counters.dropped, 0);
        }
        let status = fleet.fleet_status();
        let problems: Vec<&str> = status.problems.iter().map(|problem| problem.code.as_str()).collect();
        assert_eq!((status.relays.ready, problems), (many, vec!["CONTROL_FEW_VOTERS"]), "{:#?}", status.problems);

        fleet.crash(fleet.db);
        let is_named = || fleet.status(fleet.web).problems.iter().any(|problem| problem.code == "LINK_DOWN");
        println!(
            "a dead link is named after {:?}",
            until_slowly("the dead link is reported", seconds(30), is_named).await
        );
    });
}

// A relay in a large pool fails, and is later removed permanently.
#[test]
fn dead_relay_is_replaced_immediately_and_not_dialled_after_removal() {
    run(|| async {
        let mut fleet = pool(411, cases(7, 12)).await;
        let mut flow = fleet.open().await;
        if fleet.current_relay() == AMS {
            fleet.world.propose(Action::RelayDrain { relay: fleet.id(AMS), draining: true }).await.unwrap();
        }
        sleep(seconds(20)).await;
        let relay = fleet.current_relay();
        let id = fleet.id(fleet.current_relay());
        fleet.crash(relay);
        let slowest = flow.busy(ms(4_900)).await;
        assert!(slowest < ms(150), "{slowest:?}");
        assert!(!fleet.session_is_up(fleet.web, relay), "the node should have detected the dead relay");
        let is_replaced = |relays: &BTreeSet<usize>| are_few(relays) && !relays.contains(&relay);
        settles(&fleet, "another relay takes over the channels", seconds(5), is_replaced).await;
        let state =
            || fleet.fleet_status().relays.list.into_iter().find(|known| known.id == id).map(|known| known.state);
        until_slowly("the fleet status is updated", seconds(15), || state() == Some(RelayState::Unreachable)).await;

        fleet.world.propose(Action::NodeRemove { node: id }).await.unwrap();
        sleep(seconds(10)).await;
        let address = fleet.world.hosts[relay].host.ip();
        assert_eq!(bytes_sent(&fleet, SESSION_RETRY_MAX * 2, move |datagram| datagram.to.ip() == address).await, 0);
        within("the flow survives", ms(50), flow.echo()).await;
    });
}

#[test]
fn nodes_find_common_relays_without_control_node() {
    run(|| async {
        let mut fleet = pool(412, 12).await;
        let mut flow = fleet.open().await;
        fleet.crash(AMS);
        // In the worst case, every relay that the pair has chosen becomes unreachable from one of the two nodes.
        let used: BTreeSet<usize> = channels(&fleet).into_iter().flatten().chain([AMS]).collect();
        let others = fleet.relays.iter().copied().filter(|relay| !used.contains(relay));
        let common: BTreeSet<usize> = others.take(3).collect();
        for relay in fleet.relays.iter().filter(|relay| !common.contains(relay)) {
            fleet.cut_both(if relay % 2 == 0 { fleet.web } else { fleet.db }, *relay, true);
        }
        println!("the flow continued after {:?}", within("the flow continues", seconds(10), flow.echo()).await);
        settles(&fleet, "all common relays are used", seconds(20), |relays| *relays == common).await;

        sleep(seconds(30)).await;
        fleet.world.stop(fleet.db).await;
        sleep(seconds(5)).await;
        fleet.start(fleet.db).await;
        settles(&fleet, "the restarted node is found", seconds(4), |relays| *relays == common).await;
        fleet.open().await;
    });
}

#[test]
fn channels_prefer_near_relays_leave_draining_ones_and_allow_manual_moves() {
    run(|| async {
        let mut fleet = pool(413, 12).await;
        let near: BTreeSet<usize> = fleet.relays[8..].iter().copied().collect();
        for relay in &fleet.relays[..8] {
            for node in [fleet.web, fleet.db] {
                let node = fleet.world.hosts[node].host;
                let relay = fleet.world.hosts[*relay].host;
                fleet.world.fabric.set(relay, node, PathCondition { delay: ms(30), ..PathCondition::default() });
            }
        }
        settles(&fleet, "nearby relays are found while idle", seconds(90), |relays| *relays == near).await;

        let mut flow = fleet.open().await;
        for relay in &near {
            fleet.world.propose(Action::RelayDrain { relay: fleet.id(*relay), draining: true }).await.unwrap();
        }
        let slowest = flow.busy(seconds(3)).await;
        assert!(slowest < ms(200) && !near.contains(&fleet.current_relay()), "{slowest:?}");
        let has_left = |relays: &BTreeSet<usize>| are_few(relays) && relays.is_disjoint(&near);
        settles(&fleet, "the draining relays have no channels", seconds(10), has_left).await;

        let used: BTreeSet<usize> = channels(&fleet).into_iter().flatten().collect();
        let unused = *fleet.relays[..8].iter().find(|relay| !used.contains(relay)).unwrap();
        let relays = fleet.node(fleet.web).relays();
        let key = relays.flows.views()[0].circuit.unwrap();
        relays.open_channel(key, fleet.id(unused)).await;
        relays.socket.move_to(key, fleet.id(unused), MoveReason::Assigned).unwrap();
        flow.busy(seconds(5)).await;
        assert_eq!(fleet.current_relay(), unused);
    });
}

#[test]
fn all_relays_learn_a_new_address_without_waiting_for_their_pings() {
    run(|| async {
        let mut fleet = pool(416, cases(9, 15)).await;
        let mut flow = fleet.open().await;
        let web = fleet.world.hosts[fleet.web].host.ip();
        let outside = SocketAddr::from(([10, 0, 250, 1], 4_000));
        let mut inside = None;
        fleet.world.fabric.tamper(Some(Box::new(move |datagram: Datagram| match inside {
            _ if datagram.from.ip() == web => {
                inside = Some(datagram.from);
                vec![Datagram { from: outside, ..datagram }]
            }
            Some(to) if datagram.to == outside => vec![Datagram { to, ..datagram }],
            _ if datagram.to.ip() == web => Vec::new(),
            _ => vec![datagram],
        })));
        within("the flow continues from the new address", seconds(3), flow.echo()).await;
        let knows = |relay: &usize| {
            let session = fleet.service(*relay).sessions[&fleet.id(fleet.web)];
            fleet
                .node(*relay)
                .context()
                .connections
                .get(session)
                .is_some_and(|connection| connection.remote_address() == outside)
        };
        until("every relay has the new address", seconds(2), || fleet.relays.iter().all(knows)).await;
    });
}

// Otherwise a relay would send channel packets to a TCP connection that the node has closed.
#[test]
fn relays_detect_return_to_udp_before_next_ping() {
    run(|| async {
        let fleet = pool(419, cases(9, 15)).await;
        let web = fleet.web;
        let relays = fleet.relays.len();
        block_udp(&fleet.world, web, true);
        until_slowly("all traffic uses TCP", seconds(40), || over_tcp(&fleet, web) == relays).await;
        sleep(seconds(5)).await;
        block_udp(&fleet.world, web, false);
        until_slowly("all traffic uses UDP", seconds(60), || over_tcp(&fleet, web) == 0).await;
        let address = fleet.world.hosts[web].host.ip();
        let knows = |relay: &usize| {
            let session = fleet.service(*relay).sessions[&fleet.id(web)];
            let connection = fleet.node(*relay).context().connections.get(session);
            connection.is_some_and(|connection| connection.remote_address().ip() == address)
        };
        until("every relay has the new address", seconds(2), || fleet.relays.iter().all(knows)).await;
    });
}

#[test]
fn connection_right_after_start_opens_no_extra_circuit() {
    run(|| async {
        let mut fleet = pool(417, 8).await;
        for _ in 0..cases(2, 4) {
            fleet.world.stop(fleet.web).await;
            fleet.start(fleet.web).await;
            until("a circuit is established", seconds(2), || !channels(&fleet).is_empty()).await;
            let _flow = fleet.open().await;
            sleep(seconds(8)).await;
            assert_eq!(fleet.circuits(fleet.web).len(), 2, "{:?}", fleet.pair());
        }
    });
}

/// The relays that each pair of these nodes has assigned.
fn assigned(fleet: &Fleet, nodes: &[usize]) -> BTreeMap<(usize, usize), BTreeSet<NodeId>> {
    let pairs = nodes.iter().flat_map(|one| nodes.iter().map(move |other| (*one, *other)));
    let pair_relays = |(one, other): (usize, usize)| {
        let node = fleet.node(one);
        let ratings = node.relays().circuits.pairs.ratings(node.context().now(), fleet.id(other)).into_iter();
        ((one, other), ratings.filter(|rating| rating.role <= RelayRole::Backup).map(|rating| rating.relay).collect())
    };
    pairs.filter(|(one, other)| one < other).map(pair_relays).collect()
}

#[test]
fn pairs_spread_over_pool_and_replacing_a_relay_moves_only_its_own_pairs() {
    run(|| async {
        let mut fleet = pool(414, 12).await;
        let mut nodes = Vec::new();
        for number in 0..7 {
            let node = join(&mut fleet.world, format!("node-{number}"), Role::Node).await;
            if !nodes.is_empty() {
                fleet.world.link(&format!("to-{number}"), &nodes, NEAR_PORT + number, node, FAR_PORT).await.unwrap();
            }
            nodes.push(node);
        }
        sleep(seconds(15)).await;
        let mut ends = BTreeMap::<NodeId, usize>::new();
        for circuit in nodes.iter().flat_map(|node| fleet.status(*node).circuits) {
            assert!((CHANNELS..=CHANNELS + 1).contains(&circuit.channels.len()), "{circuit:#?}");
            *ends.entry(circuit.relay.unwrap()).or_default() += 1;
        }
        let all: usize = ends.values().sum();
        assert!(all >= 21 * 2 * 2 && ends.len() >= 10 && ends.values().all(|count| *count <= all / 5), "{ends:?}");

        // The remainder takes longer than everything above, and the ranking's unit tests cover it without a fleet.
        if cases(0, 1) == 0 {
            return;
        }
        let before = assigned(&fleet, &nodes);
        let removed = *ends.keys().next_back().unwrap();
        fleet.world.propose(Action::NodeRemove { node: removed }).await.unwrap();
        join(&mut fleet.world, "added".to_owned(), Role::Relay).await;
        sleep(REBALANCE_AFTER + seconds(5)).await;
        let after = assigned(&fleet, &nodes);
        assert!(before.len() == 21 && before.values().flatten().any(|relay| *relay == removed), "{before:?}");
        for (pair, relays) in &before {
            let lost: Vec<_> = relays.difference(&after[pair]).collect();
            assert!(lost.iter().eq(relays.get(&removed).iter()), "{pair:?}: {relays:?}, then {:?}", after[pair]);
            assert_eq!(after[pair].len(), 2, "{pair:?}");
        }
    });
}

#[test]
fn sessions_with_older_release_relay_stay_up() {
    run(|| async {
        let mut world = World::new(415, PathCondition::default(), None);
        world.add(HostPlan { name: "ams", role: Role::Control });
        world.install(AMS, Level::FIRST);
        world.init_cluster(AMS).await.unwrap();
        for number in 1..12 {
            join(&mut world, format!("relay-{number}"), Role::Relay).await;
        }
        sleep(seconds(30)).await;
        for host in &world.hosts {
            let session = session_of(host, world.hosts[AMS].id.unwrap()).unwrap();
            assert!(session.is_up() && session.rare_ping_seconds == Some(4), "{session:?}");
            assert!(session.round_trip_us.is_some() && session.last_error.is_none(), "{session:?}");
        }
    });
}
