//! Tests a compromised relay that reads, alters, replays, delays and forges packets and admissions. It can do no more
//! than deny its own service.

use std::sync::{
    Arc,
    atomic::{AtomicBool, AtomicU64, Ordering},
};

use postroad_cluster::{
    id::{LinkId, TunnelId},
    relays::wire::flow::OpenFrame,
};
use postroad_core::codec;
use postroad_simulations::network::{Datagram, PathCondition};
use postroad_transport::{
    network::TcpStream,
    packet::{HEADER_BYTES, Header, PacketType},
};

use crate::{
    hostile::{circuit, header, host, is_of, send_admission, with_attacker},
    support::{Fleet, ms, receive, run, seconds, send, until, within},
};

/// What a compromised relay does with the channel packets that it forwards.
#[derive(Clone, Copy, Debug)]
enum Attack {
    Reads,
    Alters,
    Replays,
    Delays,
    Swallows,
}

/// The outcome of an attack by a relay.
struct AttackOutcome {
    /// The relay that carried the flow.
    relay: usize,
    /// How many packets it has attacked.
    attacked: u64,
    /// Whether the relay saw any plaintext.
    seen: bool,
}

/// Opens a flow and makes its relay attack it during a large transfer in both directions.
async fn attacked_flow(fleet: &mut Fleet, attack: Attack) -> AttackOutcome {
    let mut flow = fleet.open().await;
    let relay = fleet.current_relay();
    let evil = host(fleet, relay);
    let count = Arc::new(AtomicU64::new(0));
    let seen = Arc::new(AtomicBool::new(false));
    let attacks = Arc::clone(&count);
    let saw = Arc::clone(&seen);
    // The content repeats, so that a fragment is recognizable regardless of packet boundaries.
    const PIECE: usize = 16;
    let marker = [0x5a; PIECE];
    fleet.world.fabric.tamper(Some(Box::new(move |datagram| {
        let is_data =
            |datagram: &Datagram| header(&datagram.bytes).is_some_and(|header| header.packet_type == PacketType::Data);
        if is_of(datagram.to, evil) || is_of(datagram.from, evil) {
            saw.fetch_or(datagram.bytes.windows(PIECE).any(|window| window == marker), Ordering::Relaxed);
        }
        if !is_of(datagram.from, evil) || !is_data(&datagram) {
            return vec![datagram];
        }
        let number = attacks.fetch_add(1, Ordering::Relaxed);
        match attack {
            Attack::Reads => vec![datagram],
            Attack::Alters => {
                let mut altered = datagram;
                let last = altered.bytes.len() - 1;
                altered.bytes[HEADER_BYTES.max(last - (number % 20) as usize)] ^= 1 << (number % 8);
                vec![altered]
            }
            Attack::Replays => {
                let again = |late: u64| Datagram { late: ms(late), ..datagram.clone() };
                vec![again(0), again(1), again(40), again(3_000)]
            }
            Attack::Delays => vec![Datagram { late: ms(250), ..datagram }],
            Attack::Swallows => Vec::new(),
        }
    })));
    for round in 0..3_usize {
        let work = async {
            let up = &mut flow.near;
            let down = &mut flow.far;
            let marked = vec![0x5a; 64 << 10];
            let (sent, got) = tokio::join!(put(up, &marked), get(down, marked.len()));
            assert_eq!(got, marked);
            sent.unwrap();
            let (sent, got) = tokio::join!(
                send(&mut *flow.far.write, 9, round * 300_000, 300_000),
                receive(&mut *flow.near.read, 9, round * 300_000, 300_000)
            );
            assert_eq!((sent.map_err(|error| error.kind()), got), (Ok(()), Ok(())), "the data must arrive intact");
        };
        within(&format!("all data arrives despite {attack:?}"), seconds(60), work).await;
    }
    tokio::time::sleep(seconds(4)).await;
    within("the flow continues", seconds(5), flow.echo()).await;
    fleet.world.fabric.tamper(None);
    AttackOutcome { relay, attacked: count.load(Ordering::Relaxed), seen: seen.load(Ordering::Relaxed) }
}

async fn put(to: &mut TcpStream, bytes: &[u8]) -> std::io::Result<()> {
    let mut sent = 0;
    while sent < bytes.len() {
        let slices = [std::io::IoSlice::new(&bytes[sent..])];
        sent += std::future::poll_fn(|context| to.write.poll_write(context, &slices)).await?;
    }
    Ok(())
}

async fn get(from: &mut TcpStream, length: usize) -> Vec<u8> {
    let mut got = vec![0; length];
    let mut filled = 0;
    while filled < length {
        std::future::poll_fn(|context| from.read.poll_readable(context)).await.expect("the connection is open");
        match from.read.try_read(&mut got[filled..]) {
            Ok(0) => panic!("ended after {filled} of {length} bytes"),
            Ok(more) => filled += more,
            Err(error) => assert_eq!(error.kind(), std::io::ErrorKind::WouldBlock),
        }
    }
    got
}

// A relay inspects the packets that it forwards, and cannot read any application data.
#[test]
fn relay_cannot_read_application_data() {
    run(|| async {
        let mut fleet = Fleet::new(94, PathCondition::default(), 1).await;
        let AttackOutcome { attacked, seen, .. } = attacked_flow(&mut fleet, Attack::Reads).await;
        assert!(attacked > 500, "{attacked} packets passed");
        assert!(!seen, "content passed in the clear");
    });
}

// A relay alters, drops or delays every data packet while probes work as usual, or it replays every packet both
// immediately and later. The applications' data is unchanged, and the relay only denies its own service.
#[test]
fn relay_that_alters_replays_or_delays_packets_cannot_corrupt_flows() {
    run(|| async {
        for (seed, attack) in
            [(95, Attack::Alters), (96, Attack::Swallows), (97, Attack::Replays), (98, Attack::Delays)]
        {
            let mut fleet = Fleet::new(seed, PathCondition::default(), 1).await;
            let AttackOutcome { relay, attacked, .. } = attacked_flow(&mut fleet, attack).await;
            assert!(attacked > 3, "{attack:?}: {attacked}");
            if matches!(attack, Attack::Alters | Attack::Swallows) {
                assert_ne!(fleet.current_relay(), relay, "{attack:?}: the circuit should leave the relay");
            }
        }
    });
}

// A relay that forges responses to the probes it drops does not become a candidate.
#[test]
fn relay_cannot_forge_probe_responses() {
    run(|| async {
        let mut fleet = Fleet::new(99, PathCondition::default(), 1).await;
        let mut flow = fleet.open().await;
        let carrying = fleet.current_relay();
        let other = fleet.relays.iter().copied().find(|relay| *relay != carrying).expect("there are two relays");
        let evil = host(&fleet, other);
        let node = host(&fleet, fleet.web);
        let invented = Arc::new(AtomicU64::new(0));
        let count = Arc::clone(&invented);
        // The token that the malicious relay uses to reach `web`. It is known once the relay has forwarded a packet.
        let mut reaches = None;
        fleet.world.fabric.tamper(Some(Box::new(move |mut datagram| {
            let Some(head) = header(&datagram.bytes) else { return vec![datagram] };
            if is_of(datagram.from, evil) && is_of(datagram.to, node) {
                reaches = Some((head.token, datagram.from));
                return if head.packet_type == PacketType::Echo { Vec::new() } else { vec![datagram] };
            }
            if !is_of(datagram.from, node) || !is_of(datagram.to, evil) || head.packet_type != PacketType::Probe {
                return vec![datagram];
            }
            let Some((token, from)) = reaches else { return vec![datagram] };
            count.fetch_add(1, Ordering::Relaxed);
            let echo = Header { packet_type: PacketType::Echo, token, ..head };
            datagram.bytes[..HEADER_BYTES].copy_from_slice(&echo.encode());
            vec![Datagram { from, to: datagram.from, ..datagram }]
        })));
        let id = fleet.id(other);
        let candidate = |fleet: &Fleet| {
            circuit(fleet, fleet.web).channels.iter().any(|channel| channel.relay == id && channel.candidate)
        };
        until("the relay is no longer a candidate", seconds(15), || !candidate(&fleet)).await;
        for _ in 0..20 {
            tokio::time::sleep(ms(500)).await;
            assert!(!candidate(&fleet));
        }
        assert!(invented.load(Ordering::Relaxed) > 10, "the relay should have forged responses");
        flow.echo().await;
        assert_eq!(fleet.current_relay(), carrying);
    });
}

// A relay admits tunnels that no grant allows, and tunnels for another consumer. The target accepts none of them.
#[test]
fn target_rejects_forged_admissions_from_relay() {
    run(|| async {
        let (fleet, attacker) = with_attacker(100, 1).await;
        let evil = fleet.relays[1];
        let sql = LinkId(1);
        let db = fleet.id(fleet.db);
        let (_, own_circuit) = fleet.node(attacker).relays().circuit(db).expect("the attacker has its own circuit");
        let generation = fleet.node(fleet.web).relays().link(sql).expect("web consumes the link").generation;
        let grant = fleet.node(attacker).relays().link(LinkId(2)).and_then(|link| link.grants.last().cloned());
        let open = fleet.status(fleet.db).flows.open;
        let refused = fleet.status(fleet.db).flows.refused;
        for (number, consumer) in [fleet.id(fleet.web), fleet.id(attacker)].into_iter().enumerate() {
            let tunnel = TunnelId(number as u64 + 500);
            send_admission(&fleet, evil, fleet.db, tunnel, sql, generation, consumer).await;
            let frame =
                OpenFrame { tunnel, link: sql, generation, grant: grant.clone().expect("the node has its own grant") };
            let (mut out, mut back) = own_circuit.quinn().open_bi().await.unwrap();
            let bytes = codec::encode(&frame);
            out.write_all(&[&(bytes.len() as u32).to_be_bytes()[..], &bytes].concat()).await.unwrap();
            assert!(within("the stream is reset", seconds(12), back.read_to_end(64)).await.is_err());
        }
        assert_eq!(fleet.status(fleet.db).flows.open, open);
        assert_eq!(fleet.status(fleet.db).flows.refused, refused + 2);
    });
}
