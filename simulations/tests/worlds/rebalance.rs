//! Tests the moves that `relay rebalance` requests, from the nodes' reports through to the circuits' new relays.

use postroad_actors::relays::status::Relays;
use postroad_cluster::{
    command::Action,
    id::{CircuitId, NodeId},
    limits::REBALANCE_AFTER,
    relays::rebalance::{self, CircuitLoad, CircuitMove, RelayTopology},
};
use postroad_simulations::network::PathCondition;
use postroad_transport::node_socket::CircuitKey;
use tokio::time::sleep;

use crate::support::{AMS, Fleet, ms, run, seconds, until_slowly, within};

/// The circuits with flows, as the leader knows them.
fn loads(fleet: &Fleet, relays: &Relays) -> Vec<CircuitLoad> {
    let mut loads = Vec::new();
    for known in relays.circuits.iter().filter(|known| known.flows > 0) {
        let Some(relay) = &known.relay else { continue };
        loads.push(CircuitLoad {
            node: id(fleet, &known.between[0]),
            peer: id(fleet, &known.between[1]),
            circuit: CircuitId(known.circuit.parse().unwrap()),
            relay: id(fleet, relay),
            flows: known.flows,
        });
    }
    loads
}

fn id(fleet: &Fleet, name: &str) -> NodeId {
    fleet.world.hosts.iter().find(|host| host.name.as_str() == name).unwrap().id.unwrap()
}

fn flows_on(fleet: &Fleet, relay: NodeId) -> u64 {
    let loads = loads(fleet, &fleet.fleet_status().relays);
    loads.iter().filter(|load| load.relay == relay).map(|load| load.flows).sum()
}

fn plan(fleet: &Fleet) -> Vec<CircuitMove> {
    let relays = fleet.fleet_status().relays;
    let mut topology = RelayTopology::default();
    for relay in &relays.list {
        topology.usable.push(relay.id);
        for (node, round_trip_us) in &relay.reachable_from {
            topology.round_trips_us.insert((id(fleet, node), relay.id), *round_trip_us);
        }
    }
    rebalance::plan(&loads(fleet, &relays), &topology)
}

#[test]
fn rebalance_spreads_flows_after_drain_and_stays_stable() {
    run(|| async {
        let mut fleet = Fleet::new(371, PathCondition::default(), 1).await;
        let ams = fleet.id(AMS);
        let fra = fleet.id(1);
        let mut flows = Vec::new();
        for _ in 0..12 {
            flows.push(fleet.open().await);
        }
        for draining in [true, false] {
            fleet.world.propose(Action::RelayDrain { relay: fra, draining }).await.unwrap();
            sleep(seconds(20)).await;
            assert_eq!(flows_on(&fleet, ams), 12, "flows must not move back automatically");
        }

        let moves = plan(&fleet);
        let [next] = &moves[..] else { panic!("{moves:?}") };
        assert_eq!((next.circuit.relay, next.to, next.circuit.flows), (ams, fra, 6));
        let chooser = if next.circuit.node == fleet.id(fleet.web) { fleet.web } else { fleet.db };
        let relays = fleet.node(chooser).relays();
        let key = CircuitKey { peer: next.circuit.peer, circuit: next.circuit.circuit };
        relays.move_circuit(key, fra).await.unwrap();
        for flow in &mut flows {
            within("each flow continues", ms(100), flow.echo()).await;
        }

        until_slowly("the leader sees the moved flows", seconds(20), || flows_on(&fleet, fra) == 6).await;
        sleep(2 * REBALANCE_AFTER).await;
        assert_eq!(relays.socket.status(key).unwrap().relay, Some(fra));
        assert_eq!((flows_on(&fleet, ams), flows_on(&fleet, fra), plan(&fleet)), (6, 6, Vec::new()));
        let recorded = *relays.circuits.pairs.moves(key.peer).last().unwrap();
        assert_eq!((recorded.from, recorded.to, recorded.reason), (Some(ams), fra, None));
    });
}
