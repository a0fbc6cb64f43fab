//! Tests relays that die, become unreachable in one direction, or lose their control nodes.

use std::time::Duration;

use postroad_actors::relays::flow::link_test;
use postroad_simulations::network::PathCondition;
use tokio::time::Instant;

use crate::support::{AMS, Fleet, ms, receive, run, seconds, send, until, within};

/// Drops everything in one direction between `web` and the relay that carries its flow.
async fn swallow(fleet: &mut Fleet, to_relay: bool) {
    let mut flow = fleet.open().await;
    let relay = fleet.current_relay();
    let (from, to) = if to_relay { (fleet.web, relay) } else { (relay, fleet.web) };
    let web = fleet.id(fleet.web);
    fleet.cut(from, to, true);
    let began = Instant::now();
    let mut node_noticed = None;
    let mut relay_noticed = None;
    let mut slowest = Duration::ZERO;
    while began.elapsed() < seconds(5) {
        slowest = slowest.max(within("an echo comes back", seconds(5), flow.echo()).await);
        if node_noticed.is_none() && !fleet.session_is_up(fleet.web, relay) {
            node_noticed = Some(began.elapsed());
        }
        if relay_noticed.is_none() && !fleet.service(relay).sessions.contains_key(&web) {
            relay_noticed = Some(began.elapsed());
        }
        tokio::time::sleep(ms(20)).await;
    }
    assert!(slowest < ms(1_000), "the flow stalled for {slowest:?}");
    assert!(node_noticed.is_some(), "the node still reports that its session is up");
    assert!(relay_noticed.is_some(), "the relay still reports that the node has a session");
    assert_ne!(fleet.current_relay(), relay);
    fleet.world.fabric.heal();
    fleet.settled().await;
    within("the flow continues", seconds(2), flow.echo()).await;
}

// After the handshake, packets between a node and a relay are dropped in one direction. Both ends notice within 5 s,
// `status` does not show "up", and the flow continues on another relay.
#[test]
fn one_way_path_is_treated_as_down() {
    run(|| async {
        let mut fleet = Fleet::new(16, PathCondition::default(), 1).await;
        swallow(&mut fleet, true).await;
        swallow(&mut fleet, false).await;
    });
}

/// Removes the relay that carries a busy flow, and returns the application's longest stall.
async fn stall(fleet: &mut Fleet, killed: bool) -> Duration {
    let mut flow = fleet.open().await;
    let relay = fleet.current_relay();
    let vanish = async {
        tokio::time::sleep(ms(200)).await;
        if killed {
            fleet.crash(relay);
        } else {
            for node in [fleet.web, fleet.db] {
                fleet.cut_both(node, relay, true);
            }
        }
    };
    let (slowest, ()) = tokio::join!(flow.busy(seconds(1)), vanish);
    fleet.open().await.echo().await;
    if killed {
        fleet.start(relay).await;
    } else {
        fleet.world.fabric.heal();
    }
    fleet.settled().await;
    slowest
}

// With three relays, the nearest is killed and then black-holed. Open flows stall for less than 150 ms and 300 ms
// respectively, and a new flow opens within 2 s.
#[test]
fn relay_loss_stalls_flows_only_briefly() {
    run(|| async {
        let mut fleet = Fleet::new(10, PathCondition::default(), 2).await;
        for round in 0..4 {
            let slowest = stall(&mut fleet, true).await;
            assert!(slowest < ms(150), "killed, round {round}: {slowest:?}");
            let slowest = stall(&mut fleet, false).await;
            assert!(slowest < ms(300), "black-holed, round {round}: {slowest:?}");
        }
        // The node's own statistics show the same stalls.
        let stalls = fleet.status(fleet.web).flows.stalls;
        assert!(stalls.iter().map(|stall| stall.count).sum::<u64>() >= 8, "{stalls:?}");
        assert!(stalls.iter().all(|stall| stall.within_ms[&300] == stall.count && stall.sum_us > 0), "{stalls:?}");
    });
}

/// Runs flows over paths with 1% loss and reordering. One flow is mostly idle, two exchange messages continuously, and
/// one sends occasional bursts. Returns how often circuits moved, and why.
async fn run_lossy(seed: u64, duration: Duration) -> Vec<String> {
    let lossy = PathCondition { delay: ms(2), jitter: ms(4), loss: 0.01, ..PathCondition::default() };
    let mut fleet = Fleet::new(seed, lossy, 2).await;
    let mut flows = Vec::new();
    for _ in 0..4 {
        flows.push(within("a flow opens", seconds(10), fleet.open()).await);
    }
    let moves = |fleet: &Fleet| -> u64 {
        let circuits = |index| fleet.status(index).circuits.into_iter().map(|circuit| circuit.moves);
        [fleet.web, fleet.db].into_iter().flat_map(circuits).sum()
    };
    let before = moves(&fleet);
    let end = Instant::now() + duration;
    let [idle, busy, chatty, bulk] = &mut flows[..] else { unreachable!() };
    let idle = async {
        while Instant::now() < end {
            idle.echo().await;
            tokio::time::sleep(ms(1_700)).await;
        }
    };
    let chatty = async {
        while Instant::now() < end {
            chatty.echo().await;
            tokio::time::sleep(ms(130)).await;
        }
    };
    let bulk = async {
        let mut sent = 8;
        while Instant::now() < end {
            let number = bulk.number;
            let length = 200_000;
            let write = &mut *bulk.near.write;
            let read = &mut *bulk.far.read;
            let (out, came) = tokio::join!(send(write, number, sent, length), receive(read, number, sent, length));
            assert_eq!((out.is_ok(), came), (true, Ok(())));
            sent += length;
            tokio::time::sleep(seconds(4)).await;
        }
    };
    let ((), slowest, (), ()) = tokio::join!(idle, busy.busy(duration), chatty, bulk);
    println!("seed {seed}: the slowest echo took {slowest:?}");
    let why = |index| {
        let circuits = fleet.status(index).circuits.into_iter();
        let described =
            circuits.map(|circuit| format!("{} moves, the last because {:?}", circuit.moves, circuit.move_reason));
        described.collect::<Vec<_>>().join("; ")
    };
    if moves(&fleet) == before { vec![] } else { [fleet.web, fleet.db].into_iter().map(why).collect() }
}

// Lost and late packets do not cause a move.
#[test]
fn packet_loss_and_jitter_cause_no_failover() {
    for seed in [70, 170].into_iter().take(crate::support::cases(1, 2)) {
        run(
            move || async move { assert_eq!(run_lossy(seed, seconds(240)).await, Vec::<String>::new(), "seed {seed}") },
        );
    }
}

// Relay 1 of 3 is killed under 200 flows. All flows continue, and it gets no new ones until it has proven itself.
#[test]
fn a_dead_relay_is_not_chosen_until_it_has_proven_itself() {
    run(|| async {
        let mut fleet = Fleet::new(7, PathCondition::default(), 2).await;
        let mut flows = Vec::new();
        for _ in 0..200 {
            flows.push(fleet.open().await);
        }
        let dead = fleet.current_relay();
        let dead_id = fleet.id(dead);
        fleet.crash(dead);
        for flow in &mut flows {
            within("every flow continues", seconds(1), flow.echo()).await;
        }
        for _ in 0..20 {
            flows.push(fleet.open().await);
            let circuit = fleet.circuit().expect("the circuit is established");
            assert_ne!(circuit.relay, Some(dead_id));
            let channel = circuit.channels.iter().find(|channel| channel.relay == dead_id);
            assert!(channel.is_none_or(|channel| !channel.candidate), "a dead relay must not be a candidate");
            tokio::time::sleep(ms(200)).await;
        }
        fleet.start(dead).await;
        fleet.settled().await;
        for flow in &mut flows {
            flow.echo().await;
        }
        assert_eq!(fleet.status(fleet.web).flows.open, 220);
    });
}

// A relay that was down for a second resets the sessions of its previous process, so that its nodes reconnect within a
// fraction of a second, including their registrations and channels.
// RP-2, together with `a_dead_relay_is_not_chosen_until_it_has_proven_itself` and
// `workload_links_register_on_all_relays_and_standby_gets_no_traffic`.
#[test]
fn nodes_reconnect_immediately_to_restarted_relay() {
    run(|| async {
        let mut fleet = Fleet::new(22, PathCondition::default(), 1).await;
        let fra = fleet.relays[1];
        fleet.crash(fra);
        tokio::time::sleep(ms(1_000)).await;
        fleet.start(fra).await;
        let web = fleet.id(fleet.web);
        let db = fleet.id(fleet.db);
        let back = until("both nodes have sessions and the endpoint is registered", seconds(3), || {
            let service = fleet.service(fra);
            let sessions = service.sessions.contains_key(&web) && service.sessions.contains_key(&db);
            sessions && service.registrations.len() == 1
        })
        .await;
        assert!(back < ms(1_500), "reconnecting took {back:?}");
        for node in [fleet.web, fleet.db] {
            let end = fleet.session(node, fra).last_error.clone().expect("the former session ended");
            assert!(end.contains("PEER_RESTARTED"), "{end}");
        }
        let settled = until("the relay is a proven path", seconds(3), || {
            let circuit = fleet.circuit();
            circuit.is_some_and(|circuit| circuit.channels.iter().filter(|channel| channel.candidate).count() == 2)
        })
        .await;
        assert!(settled < ms(1_500), "the probe took {settled:?}");
    });
}

// A relay is cut off from the control nodes for ten minutes. No flow moves or closes, and the relay still admits new
// flows.
#[test]
fn relay_keeps_working_without_control_nodes() {
    run(|| async {
        let mut fleet = Fleet::new(8, PathCondition::default(), 1).await;
        let fra = fleet.relays[1];
        // Make the control node's relay distant, so that the other relay carries the flows.
        for index in [fleet.web, fleet.db] {
            let ams = fleet.world.hosts[AMS].host;
            let host = fleet.world.hosts[index].host;
            let far = PathCondition { delay: ms(30), ..PathCondition::default() };
            fleet.world.fabric.set(ams, host, far);
            fleet.world.fabric.set(host, ams, far);
        }
        crate::support::until_slowly("the nearby relay carries the flow", seconds(60), || fleet.current_relay() == fra)
            .await;
        let mut flows = vec![fleet.open().await];
        // An actor's published state may be up to 100 ms old.
        tokio::time::sleep(ms(200)).await;
        let moves = fleet.circuit().map(|circuit| circuit.moves);
        let admitted = fleet.service(fra).counters.admitted;
        fleet.cut_both(AMS, fra, true);
        for round in 1..=6 {
            for flow in &mut flows {
                flow.busy(seconds(1)).await;
            }
            tokio::time::sleep(seconds(100 - flows.len() as u64)).await;
            flows.push(fleet.open().await);
            assert_eq!(fleet.circuit().map(|circuit| circuit.moves), moves, "round {round}");
            assert_eq!(fleet.current_relay(), fra);
        }
        assert!(!fleet.status(fra).controls.iter().any(|control| control.up), "the relay should still be partitioned");
        assert_eq!(fleet.status(fleet.web).flows.open, 7);
        tokio::time::sleep(ms(200)).await;
        assert_eq!(
            fleet.service(fra).counters.admitted,
            admitted + 6,
            "the partitioned relay should admit the new flows"
        );
    });
}

// A link test involves only the link's nodes. It measures latency, throughput, and how a flow survives a relay loss
// that the testing node simulates. A node that may not open tunnels may not run a test either.
#[test]
fn link_test_measures_latency_throughput_and_failover_stall() {
    run(|| async {
        let fleet = Fleet::new(71, PathCondition::default(), 2).await;
        let web = fleet.node(fleet.web).relays();
        let link = postroad_cluster::id::LinkId(1);
        let latency = link_test::latency(web, link, seconds(1)).await.unwrap();
        assert!(latency.exchanges > 50 && latency.p50_us > 1_000 && latency.max_us < 50_000, "{latency:?}");
        let throughput = link_test::throughput(web, link, ms(200)).await.unwrap();
        assert!(throughput.bytes > 1 << 20 && throughput.took_us > 200_000, "{throughput:?}");
        let loss = link_test::relay_loss(web, link).await.unwrap();
        assert!(loss.stall_us > 40_000 && loss.stall_us < 150_000, "{} µs", loss.stall_us);
        assert_eq!((loss.messages, loss.round_trips_us.len()), (1_000, 1_000));
        assert!(loss.to.as_ref().is_some_and(|to| *to != loss.relay));
        assert!(
            fleet.circuits(fleet.web).iter().any(|circuit| circuit.relay_name == loss.to),
            "the circuit should be on the reported relay"
        );
        let db = fleet.node(fleet.db).relays();
        assert!(link_test::latency(db, link, seconds(1)).await.is_err(), "the target's node is not a consumer");
        let is_lost = |relay: &&usize| fleet.node(**relay).context().name.as_str() == loss.relay;
        let lost = fleet.relays.iter().find(is_lost).expect("the relay is in the fleet");
        assert!(fleet.session_is_up(fleet.web, *lost), "the session outlives the test");
    });
}
