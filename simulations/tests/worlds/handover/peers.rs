//! Tests handovers with peers that run an earlier release or violate the handover protocol.

use postroad_actors::ports::handover::{Detached, Stragglers};
use postroad_cluster::{
    id::Role::{Control, Node},
    limits::DETACH_MESSAGE_BYTES_MAX,
    relays::{
        handover::Position,
        wire::{
            detach::{AttachFrame, DetachFrame, DetachMessage},
            flow::ResetCode,
        },
    },
};
use postroad_core::{
    codec::{self, Message},
    level::Level,
};
use postroad_simulations::{
    network::PathCondition,
    world::{HostPlan, World},
};
use postroad_transport::{
    connection::Connection,
    flow::{Receiver, Sender},
    network::Network as _,
};

use super::expect_end;
use crate::{
    hostile::with_attacker,
    support::{End, FAR_PORT, Flow, NEAR_PORT, listen, run, seconds, within},
};

#[test]
fn flows_with_a_peer_of_an_earlier_release_are_counted_beforehand_and_reset() {
    run(|| async {
        let mut world = World::new(360, PathCondition::default(), None);
        let [ams, new, old] =
            [("ams", Control), ("new", Node), ("old", Node)].map(|(name, role)| world.add(HostPlan { name, role }));
        world.install(old, Level::FIRST);
        world.init_cluster(ams).await.unwrap();
        let mut flows = Vec::new();
        for (target, name, port) in [(new, "one", NEAR_PORT), (old, "two", NEAR_PORT + 1)] {
            world.join(target).await.unwrap();
            world.link(name, &[ams], port, target, FAR_PORT).await.unwrap();
            let listener = listen(&world, target, FAR_PORT);
            tokio::time::sleep(seconds(3)).await;
            let host = &world.hosts[ams];
            let near = host.applications.tcp_connect((host.host.ip(), port).into()).await.unwrap();
            let far = within("the flow opens", seconds(2), listener.accept()).await.unwrap();
            let mut flow = Flow { near, far, number: 1 };
            flow.echo().await;
            flows.push(flow);
        }
        assert_eq!(world.hosts[ams].node.as_ref().unwrap().relays().flows_without_handover(), 1);
        assert_eq!(world.reload(ams).await, Ok(Detached { kept: 1, reset: 1 }));
        within("the flow with the newer peer continues, though the cluster has level 1", seconds(1), flows[0].echo())
            .await;
        expect_end(&mut flows[1].near, End::Reset, seconds(1)).await;
        expect_end(&mut flows[1].far, End::Reset, seconds(1)).await;
    });
}

async fn write(send: &mut Sender, message: &impl Message) {
    let bytes = codec::encode(message);
    send.write_all(&[&(bytes.len() as u32).to_be_bytes()[..], &bytes].concat()).await.unwrap();
}

async fn open(circuit: &Connection, frame: &impl Message) -> (Sender, Receiver) {
    let (mut send, receive) = circuit.quinn().open_bi().await.unwrap();
    write(&mut send, frame).await;
    (send, receive)
}

#[test]
fn node_cannot_attach_another_nodes_flow() {
    run(|| async {
        let (mut fleet, attacker) = with_attacker(361, 1).await;
        let mut flow = fleet.open().await;
        let view = fleet.node(fleet.web).relays().flows.views().remove(0);
        fleet.world.hand_over(&[fleet.web], Stragglers::Defer).await.remove(0).unwrap();
        let (_, circuit) = fleet.node(attacker).relays().circuit(fleet.id(fleet.db)).unwrap();
        for position in [Some(view.counters.position()), Some(Position { sent: 0, received: 0 }), None] {
            let (_send, mut receive) = open(&circuit, &AttachFrame { tunnel: view.tunnel.unwrap(), position }).await;
            let code = within("the rejection", seconds(1), receive.received_reset()).await.unwrap();
            assert_eq!(code, Some((ResetCode::PeerReset as u32).into()), "{position:?}");
        }
        fleet.world.take_over(fleet.web).await.unwrap();
        within("the flow's real consumer can still use it", seconds(1), flow.echo()).await;
    });
}

#[test]
fn peer_that_aborts_handover_loses_only_its_own_circuit() {
    run(|| async {
        let (mut fleet, attacker) = with_attacker(362, 1).await;
        let mut flow = fleet.open().await;
        let (_, circuit) = fleet.node(attacker).relays().circuit(fleet.id(fleet.db)).unwrap();

        let (mut send, mut receive) = open(&circuit, &DetachFrame).await;
        send.write_all(&(DETACH_MESSAGE_BYTES_MAX as u32 + 1).to_be_bytes()).await.unwrap();
        within("an oversized message ends the exchange", seconds(1), receive.read_to_end(100)).await.unwrap();

        let (mut send, _receive) = open(&circuit, &DetachFrame).await;
        write(&mut send, &DetachMessage::Streams((0..1_000).collect())).await;
        write(&mut send, &DetachMessage::Complete).await;
        let closed = within("the circuit is closed", seconds(1), circuit.closed()).await;
        assert!(closed.to_string().contains("the peer aborted"), "{closed}");
        within("same-numbered streams on other circuits continue", seconds(1), flow.echo()).await;
        assert_eq!(fleet.world.reload(fleet.db).await, Ok(Detached { kept: 1, reset: 0 }));
    });
}
