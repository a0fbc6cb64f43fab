//! Tests that a pair of nodes has one circuit for each relay that takes their new connections.

use std::{
    collections::{BTreeMap, BTreeSet},
    net::SocketAddr,
};

use postroad_actors::relays::status::Circuit;
use postroad_cluster::{
    command::Action,
    id::{Generation, LinkId, NodeId},
    limits::{CALL_TIMEOUT, CIRCUIT_IDLE_TIMEOUT, SPREAD_DEFAULT},
    relays::wire::session::{NodeRequest, NodeResponse},
};
use postroad_simulations::network::PathCondition;
use postroad_transport::network::Network as _;

use crate::support::{End, Fleet, Flow, NEAR_PORT, ended, listen, ms, receive, run, seconds, send, until, within};

/// The consumer port of a link in the reverse direction. The target uses the next port.
const BACK: u16 = NEAR_PORT + 10;

/// The sorted relays of the pair's circuits. Empty while the two ends disagree about which circuits exist.
fn circuit_relays(fleet: &Fleet) -> Vec<NodeId> {
    let relays_by_circuit = |node: usize| -> BTreeMap<u64, Option<NodeId>> {
        let established = fleet.circuits(node).into_iter().filter(|circuit| circuit.connected);
        established.map(|circuit| (circuit.circuit, circuit.relay)).collect()
    };
    let web = relays_by_circuit(fleet.web);
    let db = relays_by_circuit(fleet.db);
    if !web.keys().eq(db.keys()) {
        return Vec::new();
    }
    let mut relays: Vec<NodeId> = web.into_values().flatten().collect();
    relays.sort_unstable();
    relays
}

fn flows(fleet: &Fleet) -> BTreeMap<u64, u64> {
    fleet.circuits(fleet.web).into_iter().map(|circuit| (circuit.circuit, circuit.flows)).collect()
}

fn admitted(fleet: &Fleet) -> BTreeMap<NodeId, u64> {
    let count = |relay: &usize| (fleet.id(*relay), fleet.service(*relay).counters.admitted);
    fleet.relays.iter().map(count).collect()
}

async fn assert_flows_work(flows: &mut [Flow]) {
    for flow in flows {
        within("every flow continues", seconds(1), flow.echo()).await;
    }
}

// The closest relays take new connections, each on its own circuit, and a flow is carried by the relay that admitted
// it. When a relay dies, its whole circuit moves and another relay takes new connections.
#[test]
fn each_relay_that_takes_new_connections_has_a_circuit() {
    run(|| async {
        let mut fleet = Fleet::new(110, PathCondition::default(), 2).await;
        // A circuit that was opened before all relays were known closes after a minute.
        until("each assigned relay has a circuit", seconds(70), || circuit_relays(&fleet) == fleet.assigned_relays())
            .await;
        assert_eq!(fleet.assigned_relays().len(), usize::from(SPREAD_DEFAULT));
        let before = admitted(&fleet);
        let mut open = Vec::new();
        for _ in 0..10 {
            open.push(fleet.open().await);
        }
        assert_eq!(flows(&fleet).into_values().collect::<Vec<_>>(), [5, 5]);
        tokio::time::sleep(ms(200)).await;
        for (relay, admitted) in admitted(&fleet) {
            let carried: u64 = fleet
                .circuits(fleet.web)
                .iter()
                .filter(|circuit| circuit.relay == Some(relay))
                .map(|circuit| circuit.flows)
                .sum();
            let admitted = admitted - before[&relay];
            assert!(
                admitted >= carried,
                "{relay} carries {carried} flows and admitted {admitted}, including prefetched tunnels"
            );
            assert_eq!(admitted > 0, carried > 0, "{relay} should carry flows only if it admitted some");
        }
        let link = fleet.status(fleet.web).links.into_iter().next().expect("the link exists");
        assert_eq!(link.flows_by_circuit.len(), 2);
        assert!(link.flows_by_circuit.values().all(|on| on.flows == 5 && on.relay.is_some() && on.why.is_some()));

        let dead = fleet.current_relay();
        fleet.crash(dead);
        assert_flows_work(&mut open).await;
        until("another relay is assigned", seconds(15), || {
            let assigned = fleet.assigned_relays();
            assigned.len() == usize::from(SPREAD_DEFAULT) && !assigned.contains(&fleet.id(dead))
        })
        .await;
        until("each assigned relay has a circuit", seconds(15), || {
            let there: BTreeSet<NodeId> = fleet
                .circuits(fleet.web)
                .iter()
                .filter(|circuit| circuit.connected)
                .filter_map(|circuit| circuit.relay)
                .collect();
            fleet.assigned_relays().iter().all(|relay| there.contains(relay))
        })
        .await;
        assert_flows_work(&mut open).await;
        fleet.open().await.echo().await;
    });
}

// A link's spread sets how many relays receive its new connections. An increase takes effect within seconds. A decrease
// takes effect after 30 s, when the open flows move. If a pair has several links, the largest spread applies.
// RP-10, together with `link_spread_must_be_within_bounds` and
// `pair_uses_the_largest_spread_of_its_links`.
#[test]
fn link_spread_sets_the_number_of_relays() {
    run(|| async {
        let mut fleet = Fleet::new(115, PathCondition::default(), 2).await;
        let spread = |link, spread| Action::LinkSpread { link, spread };
        fleet.world.propose(spread(LinkId(1), 3)).await.unwrap();
        until("three relays are assigned", seconds(15), || fleet.assigned_relays().len() == 3).await;
        fleet.settled().await;
        let mut open = Vec::new();
        for _ in 0..9 {
            open.push(fleet.open().await);
        }
        assert_eq!(flows(&fleet).into_values().collect::<Vec<_>>(), [3, 3, 3]);
        let carry: BTreeSet<Option<NodeId>> =
            fleet.circuits(fleet.web).into_iter().map(|circuit| circuit.relay).collect();
        assert_eq!(carry.len(), 3, "each circuit should use a different relay");
        assert_eq!(fleet.status(fleet.web).links[0].spread, 3);

        fleet.world.propose(spread(LinkId(1), 1)).await.unwrap();
        let took = until("only one relay is assigned", seconds(35), || fleet.assigned_relays().len() == 1).await;
        assert!(took >= seconds(30), "{took:?}");
        assert!(circuit_relays(&fleet).iter().all(|relay| fleet.assigned_relays() == [*relay]));
        assert_flows_work(&mut open).await;
        drop(open);
        until("one circuit is left", seconds(90), || circuit_relays(&fleet) == fleet.assigned_relays()).await;
        let mut open = vec![fleet.open().await, fleet.open().await];

        let web = fleet.web;
        let db = fleet.db;
        let back = fleet.world.link("back", &[db], BACK, web, BACK + 1).await.unwrap();
        until("the other link's spread applies", seconds(15), || fleet.assigned_relays().len() == 2).await;
        fleet.world.propose(Action::LinkRemove { link: back }).await.unwrap();
        until("the removed link's spread no longer applies", seconds(35), || fleet.assigned_relays().len() == 1).await;
        assert_flows_work(&mut open).await;
    });
}

// A drain moves each of the relay's circuits without affecting their flows. Surplus circuits then close at both ends
// after 60 s without a flow, and one circuit remains. When the relay is back in service, it gets a circuit again.
#[test]
fn a_surplus_circuit_closes_after_a_minute_without_a_flow() {
    run(|| async {
        let mut fleet = Fleet::new(111, PathCondition::default(), 1).await;
        let mut open = vec![fleet.open().await, fleet.open().await];
        let drained = fleet.current_relay();
        let id = fleet.id(drained);
        let drain = |draining| Action::RelayDrain { relay: id, draining };
        fleet.world.propose(drain(true)).await.unwrap();
        until("all circuits have left the relay", seconds(2), || !circuit_relays(&fleet).contains(&id)).await;
        assert_flows_work(&mut open).await;
        tokio::time::sleep(seconds(100)).await;
        assert_eq!(fleet.circuits(fleet.web).len(), 2, "both circuits still have flows");
        assert_flows_work(&mut open).await;

        drop(open.pop());
        tokio::time::sleep(seconds(55)).await;
        assert_eq!(circuit_relays(&fleet).len(), 2);
        until("the empty circuit is closed", seconds(12), || fleet.circuits(fleet.web).len() == 1).await;
        until("the target closes the circuit too", seconds(2), || fleet.circuits(fleet.db).len() == 1).await;
        assert_flows_work(&mut open).await;
        drop(open.pop());
        tokio::time::sleep(seconds(120)).await;
        assert_eq!(circuit_relays(&fleet).len(), 1, "the last circuit should stay open");

        fleet.world.propose(drain(false)).await.unwrap();
        until("the relay has a circuit again", seconds(20), || circuit_relays(&fleet).contains(&id)).await;
        fleet.settled().await;
        for _ in 0..4 {
            open.push(fleet.open().await);
        }
        assert_eq!(flows(&fleet).into_values().collect::<Vec<_>>(), [2, 2]);
        assert_flows_work(&mut open).await;
    });
}

// A relay that rejects a flow is skipped immediately. The target confirms that it has not connected, and the flow opens
// exactly once on another circuit. Data that the application sent in the meantime arrives intact and exactly once.
#[test]
fn rejected_flow_opens_exactly_once_on_another_circuit() {
    run(|| async {
        let fleet = Fleet::new(112, PathCondition::default(), 1).await;
        let circuits: Vec<Circuit> = fleet.circuits(fleet.web);
        let refusing = circuits[0].relay.expect("the circuit has a relay");
        let session = fleet.node(fleet.db).relays().session(refusing).expect("the session is established").connection;
        let gone = NodeRequest::Unregister { link: LinkId(1), generation: Generation(u64::MAX) };
        let mut held = Vec::new();
        for number in 0..6_u64 {
            let done = session.call::<NodeRequest, NodeResponse>(&gone, CALL_TIMEOUT).await;
            assert_eq!(done.ok(), Some(NodeResponse::Done));
            let mut near = fleet.connect(NEAR_PORT).await;
            send(&mut *near.write, number, 0, 60_000).await.unwrap();
            let mut far = within("the target accepts the connection", seconds(5), fleet.accept()).await;
            assert_eq!(receive(&mut *far.read, number, 0, 60_000).await, Ok(()));
            assert_eq!(fleet.circuit().and_then(|circuit| circuit.relay), circuits[1].relay);
            let second = tokio::time::timeout(seconds(15), fleet.accept()).await;
            assert!(second.is_err(), "the target got a duplicate connection");
            send(&mut *far.write, number, 0, 100).await.unwrap();
            assert_eq!(receive(&mut *near.read, number, 0, 100).await, Ok(()));
            // This keeps the fewest flows on the rejecting relay's circuit, so that it is tried first each time.
            held.push((near, far));
        }
    });
}

// If the only relay rejects tunnels, it is retried with one tunnel per second regardless of how many are waiting. All
// of them open as soon as the relay admits again. A tunnel that waits too long fails with the relay's reason.
// RP-21, together with `rejecting_relay_is_tried_last_with_increasing_backoff` and
// `overloaded_relay_keeps_its_flows_and_new_flows_open_elsewhere`.
#[test]
fn retries_to_the_only_relay_are_rate_limited() {
    run(|| async {
        let fleet = Fleet::new(114, PathCondition::default(), 0).await;
        let only = fleet.relays[0];
        let id = fleet.id(only);
        let drain = |draining| Action::RelayDrain { relay: id, draining };
        let refused = || fleet.service(only).counters.refused.get("RELAY_DRAINING").copied().unwrap_or_default();
        fleet.world.propose(drain(true)).await.unwrap();
        until("the nodes are notified", seconds(2), || fleet.node(fleet.web).relays().is_draining(id)).await;

        let mut late = fleet.connect(NEAR_PORT).await;
        assert_eq!(within("the connection is reset", seconds(9), ended(&mut *late.read)).await, End::Reset);
        tokio::time::sleep(ms(200)).await;
        let counted = fleet.status(fleet.web).flows.refused_by_reason;
        assert_eq!(counted["consumer"]["RELAY_DRAINING"], 1, "{counted:?}");
        let before = refused();
        assert!((5..=9).contains(&before), "{before} rejections in 8 s");
        let status = fleet.status(fleet.web);
        assert!(
            status.circuits.iter().all(|circuit| circuit.takes_flows.contains("is draining")),
            "{:?}",
            status.circuits
        );

        let mut waiting = Vec::new();
        for number in 0..40_u64 {
            let mut near = fleet.connect(NEAR_PORT).await;
            send(&mut *near.write, number, 0, 100).await.unwrap();
            waiting.push(near);
        }
        tokio::time::sleep(seconds(5)).await;
        let asked = refused() - before;
        assert!((3..=6).contains(&asked), "40 tunnels made {asked} requests in 5 s");
        fleet.world.propose(drain(false)).await.unwrap();
        let began = tokio::time::Instant::now();
        until("the status shows why flows are waiting", seconds(1), || {
            let status = fleet.status(fleet.web);
            let shows_refusal =
                |circuit: &Circuit| circuit.takes_flows.contains("rejected connections (RELAY_DRAINING)");
            status.circuits.iter().any(shows_refusal)
        })
        .await;
        let mut held = Vec::new();
        for _ in &waiting {
            held.push(within("each flow opens", seconds(2), fleet.accept()).await);
        }
        println!("all open {:?} after the relay's return was agreed", began.elapsed());
        assert!(began.elapsed() < seconds(2));
    });
}

// If the other end opens a flow on a circuit that is closing, the flow is rejected before anything is connected, and
// opens exactly once on another circuit.
#[test]
fn flow_opened_on_closing_circuit_is_retried_on_another() {
    run(|| async {
        let slow = PathCondition { delay: ms(100), ..PathCondition::default() };
        let fleet = Fleet::new(113, slow, 1).await;
        let web = fleet.web;
        let db = fleet.db;
        let target = listen(&fleet.world, web, BACK + 1);
        fleet.world.link("back", &[db], BACK, web, BACK + 1).await.unwrap();
        let drained = fleet.assigned_relays()[0];
        fleet.world.propose(Action::RelayDrain { relay: drained, draining: true }).await.unwrap();
        let surplus = || fleet.pair().is_some_and(|pair| pair.circuits.values().any(|known| known.surplus));
        until("a circuit is surplus", seconds(20), surplus).await;
        // The close notice takes 200 ms to reach the other end, and flows opened in the meantime take as long.
        tokio::time::sleep(CIRCUIT_IDLE_TIMEOUT.saturating_sub(ms(60))).await;
        assert_eq!(fleet.circuits(db).len(), 2);
        let host = &fleet.world.hosts[db];
        let address = SocketAddr::new(host.host.ip(), BACK);
        let mut near = Vec::new();
        for _ in 0..2 {
            let mut tcp = host.applications.tcp_connect(address).await.unwrap();
            send(&mut *tcp.write, 7, 0, 30_000).await.unwrap();
            near.push(tcp);
        }
        tokio::time::sleep(ms(150)).await;
        assert!(
            fleet.pair().is_some_and(|pair| pair.circuits.values().any(|known| known.closing)),
            "a circuit should be closing"
        );
        let mut held = Vec::new();
        for _ in 0..2 {
            let mut far = within("the target accepts the connection", seconds(5), target.accept()).await.unwrap();
            assert_eq!(receive(&mut *far.read, 7, 0, 30_000).await, Ok(()));
            send(&mut *far.write, 8, 0, 100).await.unwrap();
            held.push(far);
        }
        for near in &mut near {
            let response = receive(&mut *near.read, 8, 0, 100);
            assert_eq!(within("the response arrives", seconds(5), response).await, Ok(()));
        }
        let third = tokio::time::timeout(seconds(15), target.accept()).await;
        assert!(third.is_err(), "the target got a duplicate connection");
        until("the surplus circuit is closed", seconds(5), || fleet.circuits(web).len() == 1).await;
        assert!(
            fleet.circuits(db).iter().all(|circuit| circuit.flows == 2),
            "both flows should use the remaining circuit"
        );
    });
}
