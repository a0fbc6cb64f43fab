//! Tests malicious nodes with valid credentials, and outsiders that eavesdrop. Neither can do more than deny service to
//! itself. Malicious relays are tested in `hostile_relay.rs`.

use std::{
    net::SocketAddr,
    sync::{
        Arc, Mutex,
        atomic::{AtomicU64, Ordering},
    },
    time::Duration,
};

use postroad_actors::relays::status::Circuit;
use postroad_cluster::{
    control::wire::control::ControlResponse,
    id::{CircuitId, Generation, LinkId, NodeId, Role, TunnelId},
    limits::{ADMISSION_BATCH_MAX, CALL_TIMEOUT, CHANNELS_PER_PAIR_MAX},
    relays::{
        grant::SignedGrant,
        wire::{
            flow::OpenFrame,
            session::{NodeRequest, NodeResponse, RelayRequest, RelayResponse},
        },
    },
};
use postroad_core::codec;
use postroad_simulations::{
    network::{Datagram, Host, PathCondition},
    world::{HostPlan, PORT},
};
use postroad_transport::{
    connection::Connection,
    node_socket::CircuitKey,
    packet::{HEADER_BYTES, Header, PacketType},
    switch::SwitchCounters,
};
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};

use crate::support::{Fleet, Flow, ms, run, seconds, until, within};

/// The port on which the mole, the malicious node, listens for the link that it may use.
const OWN_PORT: u16 = 7_432;

/// A fleet with an additional node that has its own link to `db`, and therefore a session, a grant and a circuit.
pub(crate) async fn with_attacker(seed: u64, relays: usize) -> (Fleet, usize) {
    let mut fleet = Fleet::new(seed, PathCondition::default(), relays).await;
    let attacker = fleet.world.add(HostPlan { name: "mole", role: Role::Node });
    fleet.world.join(attacker).await.unwrap();
    fleet.world.link("own", &[attacker], OWN_PORT, fleet.db, 8_432).await.unwrap();
    let db = fleet.id(fleet.db);
    until("the attacker has its own circuit", seconds(30), || fleet.node(attacker).relays().circuit(db).is_some())
        .await;
    until("the attacker has sessions", seconds(30), || {
        fleet.relays.iter().all(|relay| fleet.session_is_up(attacker, *relay))
    })
    .await;
    (fleet, attacker)
}

/// The node's session with a relay, as the node's own process holds it.
fn session(fleet: &Fleet, node: usize, relay: usize) -> Connection {
    fleet.node(node).relays().session(fleet.id(relay)).expect("the session is established").connection
}

async fn ask(session: &Connection, request: NodeRequest) -> NodeResponse {
    session.call::<NodeRequest, NodeResponse>(&request, CALL_TIMEOUT).await.expect("the relay should respond")
}

/// The error code of a rejection, or an empty string for any other response.
fn code(response: &NodeResponse) -> &str {
    match response {
        NodeResponse::Refused(refusal) => refusal.code.as_str(),
        _ => "",
    }
}

fn address(fleet: &Fleet, index: usize) -> SocketAddr {
    (fleet.world.hosts[index].host.ip(), PORT).into()
}

fn switch(fleet: &Fleet, relay: usize) -> SwitchCounters {
    fleet.node(relay).relays().switch.as_ref().expect("the node is a relay").counters()
}

pub(crate) fn host(fleet: &Fleet, index: usize) -> Host {
    fleet.world.hosts[index].host
}

pub(crate) fn is_of(address: SocketAddr, host: Host) -> bool {
    Host::of(address.ip()) == Some(host)
}

/// The circuit of the link between `web` and `db`, as one of the two sees it.
pub(crate) fn circuit(fleet: &Fleet, node: usize) -> Circuit {
    fleet.circuit_at(node).expect("the circuit exists")
}

fn forged(fleet: &Fleet, node: usize) -> u64 {
    let line = circuit(fleet, node);
    let key = CircuitKey { peer: line.peer, circuit: CircuitId(line.circuit) };
    fleet.node(node).relays().socket.status(key).expect("the circuit exists").counters.forged
}

/// The header of a datagram, if it belongs to a channel.
pub(crate) fn header(bytes: &[u8]) -> Option<Header> {
    Header::parse(bytes).filter(|_| bytes.len() > HEADER_BYTES)
}

/// Captures the next channel datagram from one host to another.
async fn capture_datagram(fleet: &Fleet, flow: &mut Flow, from: usize, to: usize) -> Datagram {
    let from = host(fleet, from);
    let to = host(fleet, to);
    let heard: Arc<Mutex<Option<Datagram>>> = Arc::default();
    let into = Arc::clone(&heard);
    fleet.world.fabric.tamper(Some(Box::new(move |datagram| {
        let data = header(&datagram.bytes).is_some_and(|header| header.packet_type == PacketType::Data);
        if data && is_of(datagram.from, from) && is_of(datagram.to, to) {
            into.lock().unwrap().get_or_insert_with(|| datagram.clone());
        }
        vec![datagram]
    })));
    flow.echo().await;
    fleet.world.fabric.tamper(None);
    let heard = heard.lock().unwrap().take();
    heard.expect("a datagram should have been captured")
}

// A member node floods a relay with packets for unknown tokens, packets on its own channel at an excessive rate, and
// endless requests. Other flows are not affected, and the relay retains no state from it.
#[test]
fn flooding_node_does_not_affect_other_flows() {
    run(|| async {
        let (mut fleet, attacker) = with_attacker(90, 1).await;
        // Wait until the mole's pair has all its circuits too.
        tokio::time::sleep(seconds(10)).await;
        let mut flow = fleet.open().await;
        let relay = fleet.current_relay();
        let before = switch(&fleet, relay);
        let from = address(&fleet, attacker);
        let to = address(&fleet, relay);
        for round in 0..20_u64 {
            for packet in 0..1_000_u64 {
                let token = round << 32 | packet;
                let kind = [PacketType::Data, PacketType::Probe, PacketType::Challenge][(packet % 3) as usize];
                let head = Header { packet_type: kind, flags: 0, generation: 1, mac: [0; 4], token };
                let bytes = [&head.encode()[..], &[7; 200]].concat();
                fleet.world.fabric.inject(Datagram { from, to, bytes, late: Duration::ZERO });
            }
            let slowest = within("an echo comes back", seconds(2), flow.echo()).await;
            // Packets that the flood pushes out of a full socket buffer are retransmitted, as on any congested path.
            assert!(slowest < ms(200), "{slowest:?}");
        }
        let after = switch(&fleet, relay);
        let dropped = |counters: &SwitchCounters| counters.drops.unknown_token + counters.drops.malformed;
        assert!(dropped(&after) - dropped(&before) > 1_000, "{:?}", after.drops);
        assert_eq!(after.channels, before.channels);

        // Send more requests than the relay handles concurrently, each for a made-up circuit.
        let session = session(&fleet, attacker, relay);
        let peer = fleet.id(fleet.db);
        let calls = (0..500_u64).map(|number| {
            let session = session.clone();
            tokio::spawn(async move {
                let request = NodeRequest::ChannelOpen { circuit: CircuitId(1 << 40 | number), peer };
                session.call::<NodeRequest, NodeResponse>(&request, CALL_TIMEOUT).await
            })
        });
        let calls: Vec<_> = calls.collect();
        let slowest = flow.busy(seconds(3)).await;
        assert!(slowest < ms(100), "{slowest:?}");
        let mut refused = 0;
        for call in calls {
            refused += usize::from(!matches!(call.await.unwrap(), Ok(NodeResponse::ChannelOpened { .. })));
        }
        assert!(refused >= 500 - CHANNELS_PER_PAIR_MAX, "{refused} requests were rejected");
        let channels = fleet.service(relay).channels.keys().filter(|key| key.high == fleet.id(attacker)).count();
        assert!(channels <= CHANNELS_PER_PAIR_MAX, "the attacker has {channels} channels");
        assert_eq!(fleet.current_relay(), relay, "the flow had no reason to move");
    });
}

// A node uses its valid session and circuit to request the routes, registrations and channels of other nodes. Every
// request is rejected, both at the relay and at the target.
#[test]
fn node_cannot_use_routes_of_other_nodes() {
    run(|| async {
        let (mut fleet, attacker) = with_attacker(91, 1).await;
        let mut flow = fleet.open().await;
        let relay = fleet.relays[1];
        let web = fleet.id(fleet.web);
        let db = fleet.id(fleet.db);
        let sql = LinkId(1);
        let view = fleet.node(fleet.web).relays().link(sql).expect("web consumes the link");
        let stolen = view.grants.last().cloned().expect("web has a grant");
        let generation = view.generation;
        let endpoint: SignedGrant = {
            let links = fleet.node(fleet.db).relays().link(sql).expect("db serves the link");
            links.grants.last().cloned().expect("db has a grant")
        };
        let to_relay = session(&fleet, attacker, relay);
        let tunnel = TunnelId(77);
        let registered = fleet.service(relay).registrations.clone();
        let own = LinkId(2);
        let own_grant = fleet
            .node(attacker)
            .relays()
            .link(own)
            .and_then(|link| link.grants.last().cloned())
            .expect("the node has its own grant");
        let ahead = |count, grant: SignedGrant| {
            let link = if grant == own_grant { own } else { sql };
            NodeRequest::AdmitBatch { tunnels: (0..count).map(TunnelId).collect(), link, generation, grant }
        };
        for (request, expected) in [
            (NodeRequest::Admit { tunnel, link: sql, generation, grant: stolen.clone() }, "somebody else's grant"),
            (ahead(1, stolen.clone()), "somebody else's grant, ahead of need"),
            (ahead(0, own_grant.clone()), "no tunnels ahead"),
            (ahead(ADMISSION_BATCH_MAX as u64 + 1, own_grant.clone()), "more than a batch"),
            (ahead(100_000, own_grant.clone()), "far more than a batch"),
            (NodeRequest::Register { link: sql, generation, grant: endpoint.clone() }, "somebody else's endpoint"),
            (NodeRequest::Register { link: sql, generation: Generation(99), grant: endpoint }, "a newer generation"),
            (NodeRequest::ChannelOpen { circuit: CircuitId(5), peer: web }, "no link joins the two"),
            (NodeRequest::ChannelOpen { circuit: CircuitId(5), peer: NodeId(999) }, "nobody"),
        ] {
            let response = ask(&to_relay, request).await;
            assert!(!code(&response).is_empty(), "{expected}: {response:?}");
        }
        // These requests get a response but close nothing.
        for request in [
            NodeRequest::Unregister { link: sql, generation: Generation(u64::MAX) },
            NodeRequest::ChannelClose { circuit: CircuitId(circuit(&fleet, fleet.web).circuit), peer: db },
            NodeRequest::ChannelClose { circuit: CircuitId(circuit(&fleet, fleet.web).circuit), peer: web },
        ] {
            ask(&to_relay, request).await;
        }
        tokio::time::sleep(ms(300)).await;
        assert_eq!(fleet.service(relay).registrations, registered);

        // Repeat the attack directly at the target, on the mole's own circuit, for which it has a grant.
        let (_, own_circuit) = fleet.node(attacker).relays().circuit(db).expect("the attacker has its own circuit");
        let refused = fleet.status(fleet.db).flows.refused;
        let garbage = SignedGrant { signature: vec![0; 64], ..own_grant.clone() };
        let frames = [
            OpenFrame { tunnel, link: sql, generation, grant: stolen },
            OpenFrame { tunnel, link: sql, generation, grant: own_grant.clone() },
            OpenFrame { tunnel, link: own, generation: Generation(9), grant: own_grant },
            OpenFrame { tunnel, link: own, generation: Generation(1), grant: garbage },
        ];
        let count = frames.len() as u64;
        for frame in frames {
            // The relay admits every frame, which does not make an invalid grant valid.
            send_admission(&fleet, relay, fleet.db, tunnel, frame.link, frame.generation, fleet.id(attacker)).await;
            let (mut out, mut back) = own_circuit.quinn().open_bi().await.unwrap();
            let bytes = codec::encode(&frame);
            out.write_all(&(bytes.len() as u32).to_be_bytes()).await.unwrap();
            out.write_all(&bytes).await.unwrap();
            let end = within("the stream is reset", seconds(12), back.read_to_end(64)).await;
            assert!(end.is_err(), "{:?} was accepted: {end:?}", frame.link);
        }
        // Instead of a frame, send an oversized length followed by nothing.
        let (mut out, mut back) = own_circuit.quinn().open_bi().await.unwrap();
        out.write_all(&u32::MAX.to_be_bytes()).await.unwrap();
        assert!(within("the stream is reset", seconds(12), back.read_to_end(64)).await.is_err());
        assert_eq!(fleet.status(fleet.db).flows.refused, refused + count + 1);
        assert_eq!(fleet.status(fleet.db).flows.open, 1, "web's");
        flow.echo().await;
    });
}

/// Makes a relay notify a target node that it has admitted a tunnel, whether or not it has.
pub(crate) async fn send_admission(
    fleet: &Fleet,
    relay: usize,
    target: usize,
    tunnel: TunnelId,
    link: LinkId,
    generation: Generation,
    consumer: NodeId,
) {
    let number = fleet.service(relay).sessions[&fleet.id(target)];
    let connection = fleet.node(relay).context().connections.get(number).expect("the target's session");
    let request = RelayRequest::Admission { tunnel, link, generation, consumer };
    let response = connection.call::<RelayRequest, RelayResponse>(&request, CALL_TIMEOUT).await;
    assert_eq!(response.ok(), Some(RelayResponse::Done), "the target accepts the notice");
}

// An intercepted channel token is useless from another address, regardless of the payload.
#[test]
fn packets_with_stolen_token_are_dropped() {
    run(|| async {
        let (mut fleet, attacker) = with_attacker(92, 1).await;
        let mut flow = fleet.open().await;
        let relay = fleet.current_relay();
        let stolen = capture_datagram(&fleet, &mut flow, fleet.web, relay).await;
        let before = switch(&fleet, relay);
        let received = circuit(&fleet, fleet.db).received_bytes;
        let mut resting = received;
        for attempt in 0..1_000_u16 {
            let from = (fleet.world.hosts[attacker].host.ip(), 1_024 + attempt).into();
            fleet.world.fabric.inject(Datagram { from, ..stolen.clone() });
        }
        tokio::time::sleep(ms(20)).await;
        let after = switch(&fleet, relay);
        assert!(after.drops.wrong_source - before.drops.wrong_source >= 500, "{:?}", after.drops);
        // In the meantime, the target receives only a small amount of the circuit's own traffic.
        resting = circuit(&fleet, fleet.db).received_bytes - resting;
        assert!(resting < 20_000, "{resting} bytes");
        flow.echo().await;
        assert_eq!(fleet.current_relay(), relay);
    });
}

// An attacker who knows a channel uses it to claim a newer path. That may be a node without the circuit's key, or the
// relay itself. The claim is counted, but neither end follows it.
#[test]
fn spoofed_move_is_ignored() {
    run(|| async {
        let (mut fleet, _) = with_attacker(93, 2).await;
        let mut flow = fleet.open().await;
        let carrying = fleet.current_relay();
        let evil = fleet.relays.iter().copied().find(|relay| *relay != carrying).expect("there are three relays");
        // Packets that the malicious relay forwards to `db` claim that the newest path is through that relay.
        let evil_host = host(&fleet, evil);
        let to = host(&fleet, fleet.db);
        let claimed = Arc::new(AtomicU64::new(0));
        let claims = Arc::clone(&claimed);
        fleet.world.fabric.tamper(Some(Box::new(move |mut datagram| {
            if is_of(datagram.from, evil_host)
                && is_of(datagram.to, to)
                && let Some(head) = header(&datagram.bytes)
            {
                let number = claims.fetch_add(1, Ordering::Relaxed);
                let head = Header { generation: 900 + number as u16, mac: [number as u8; 4], flags: 1, ..head };
                datagram.bytes[..HEADER_BYTES].copy_from_slice(&head.encode());
            }
            vec![datagram]
        })));
        let before = forged(&fleet, fleet.db);
        let slowest = flow.busy(seconds(10)).await;
        assert!(claimed.load(Ordering::Relaxed) > 5, "too few probes were intercepted");
        assert!(forged(&fleet, fleet.db) > before, "the forged packets should be counted");
        assert!(slowest < ms(60), "{slowest:?}");
        assert_eq!((fleet.current_relay(), circuit(&fleet, fleet.db).relay), (carrying, Some(fleet.id(carrying))));
    });
}

// An attacker replays a node's packets from another address so that they arrive before the originals. The relay
// migrates the session, as QUIC does, but sends no channel packet there. At worst, the flow switches relays.
#[test]
fn replayed_packet_does_not_redirect_channels_to_attacker() {
    run(|| async {
        let mut fleet = Fleet::new(101, PathCondition::default(), 1).await;
        let mut flow = fleet.open().await;
        let web = host(&fleet, fleet.web);
        let relay = host(&fleet, fleet.current_relay());
        // An address outside the cluster.
        let stranger: SocketAddr = "10.0.250.1:4000".parse().unwrap();
        let hit = Arc::new(AtomicU64::new(0));
        let drawn = Arc::new(AtomicU64::new(0));
        let hits = Arc::clone(&hit);
        let draws = Arc::clone(&drawn);
        fleet.world.fabric.tamper(Some(Box::new(move |datagram| {
            if datagram.to == stranger {
                let is_channel_packet = header(&datagram.bytes).is_some();
                let counter = if is_channel_packet { &hits } else { &draws };
                counter.fetch_add(1, Ordering::Relaxed);
            }
            if is_of(datagram.from, web) && is_of(datagram.to, relay) {
                return vec![Datagram { from: stranger, ..datagram.clone() }, Datagram { late: ms(5), ..datagram }];
            }
            vec![datagram]
        })));
        let slowest = flow.busy(seconds(10)).await;
        assert!(slowest < seconds(2), "{slowest:?}");
        assert!(drawn.load(Ordering::Relaxed) > 0, "the attacker should have received a challenge");
        assert_eq!(hit.load(Ordering::Relaxed), 0, "channel packets were sent to the attacker");
    });
}

// A node's address changes, as it does behind a restarted router. The node responds to the relays' challenges, which
// only the receiver at that address can do, and its channels follow by its next ping. The sessions and the flow
// survive.
#[test]
fn new_address_is_accepted_once_node_responds_to_challenge() {
    run(|| async {
        let mut fleet = Fleet::new(102, PathCondition::default(), 1).await;
        let mut flow = fleet.open().await;
        let web = host(&fleet, fleet.web);
        let outside: SocketAddr = "10.0.250.1:4000".parse().unwrap();
        let generations: Vec<Generation> =
            fleet.relays.iter().map(|relay| fleet.session(fleet.web, *relay).generation).collect();
        let mut inside = None;
        fleet.world.fabric.tamper(Some(Box::new(move |datagram| {
            if is_of(datagram.from, web) && datagram.to.port() == PORT {
                inside = Some(datagram.from);
                return vec![Datagram { from: outside, ..datagram }];
            }
            match inside {
                Some(node) if datagram.to == outside => vec![Datagram { to: node, ..datagram }],
                // The path to the old address is gone.
                _ if is_of(datagram.to, web) => Vec::new(),
                _ => vec![datagram],
            }
        })));
        within("the flow continues from the new address", seconds(4), flow.echo()).await;
        let slowest = flow.busy(seconds(5)).await;
        assert!(slowest < ms(200), "{slowest:?}");
        for (relay, generation) in fleet.relays.iter().zip(generations) {
            assert_eq!(
                fleet.session(fleet.web, *relay).generation,
                generation,
                "the session should not have reconnected"
            );
        }
    });
}

#[test]
fn control_node_rejects_command_tunnel_request_from_plain_node() {
    run(|| async {
        let (fleet, attacker) = with_attacker(1, 1).await;
        let (control, connection) = fleet.node(attacker).control().connections().pop_first().unwrap();
        for node in [control, fleet.id(fleet.db)] {
            let mut tunnel = connection.open_tunnel().await.unwrap();
            let mut response = Vec::new();
            tunnel.write_u64(node.0).await.unwrap();
            tunnel.read_to_end(&mut response).await.unwrap();
            let response: ControlResponse = codec::decode(&response[2..]).unwrap();
            assert!(
                matches!(&response, ControlResponse::Refused(refusal) if refusal.code.as_str() == "NOT_CONTROL"),
                "{response:?}"
            );
        }
    });
}
