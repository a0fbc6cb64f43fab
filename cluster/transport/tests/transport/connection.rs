//! Tests of open connections: request deadlines and limits, certificate renewal and revocation, and deterministic
//! packets for a given random seed.

use std::{
    future::pending,
    sync::{
        Arc,
        atomic::{AtomicUsize, Ordering},
    },
    time::Duration,
};

use postroad_cluster::{
    control::wire::control::{ControlRequest, ControlResponse},
    id::{Generation, NodeId, Role, Version},
    limits::{CALLS_PER_PEER_MAX, CERTIFICATE_LIFETIME},
    refusal::{Refusal, code},
    relays::wire::session::{NodeRequest, NodeResponse, RelayRequest, RelayResponse},
};
use postroad_core::{limits::MESSAGE_BYTES_MAX, time::MonotonicTime};
use postroad_transport::{
    connection::{CallFailure, CloseCode, Connection},
    endpoint::{ExpectedPeer, transport},
    tls::Protocol,
};
use quinn::{TransportConfig, VarInt};

use crate::support::quic::{Node, Packet, World, accept, paused};

const RELAY: ExpectedPeer = ExpectedPeer { node: None, role: Role::Relay };

struct Pair {
    world: World,
    relay: Node,
    node: Node,
    dialled: Connection,
    taken: Connection,
}

/// This connection has no pings, so it uses the keepalives of a control connection.
async fn pair(seed: u64) -> Pair {
    let world = World::new(seed);
    let relay = world.node(1, &[Role::Relay, Role::Control], &[Protocol::Relay, Protocol::Control]);
    let node = world.node(2, &[Role::Node], &[Protocol::Flow]);
    let dialled = node.endpoint.connect(relay.address, Protocol::Relay, RELAY, transport::control()).await.unwrap();
    let taken = accept(&relay).await;
    Pair { world, relay, node, dialled, taken }
}

fn ping(sequence: u64) -> NodeRequest {
    NodeRequest::Ping { sequence }
}

/// Serves pings on `connection`, but responds only to the even ones.
fn serve_even(connection: &Connection) {
    let connection = connection.clone();
    tokio::spawn(async move {
        connection
            .serve(|request| async move {
                match request {
                    NodeRequest::Ping { sequence } if sequence % 2 == 0 => NodeResponse::Done,
                    NodeRequest::Hello { session } => NodeResponse::Welcome { policy: Version(session.0) },
                    _ => pending().await,
                }
            })
            .await
    });
}

async fn settle() {
    tokio::time::sleep(Duration::from_millis(200)).await;
}

#[test]
fn both_ends_can_send_requests_and_respond() {
    paused(|| async {
        let pair = pair(1).await;
        serve_even(&pair.taken);
        let node_end = pair.dialled.clone();
        tokio::spawn(async move {
            let refusal = || RelayResponse::Refused(Refusal::new(code::TOO_MANY, "no", ""));
            node_end.serve(move |_: RelayRequest| async move { refusal() }).await
        });
        let wait = Duration::from_secs(1);
        let hello = NodeRequest::Hello { session: Generation(7) };
        let welcome: NodeResponse = pair.dialled.call(&hello, wait).await.unwrap();
        assert_eq!(welcome, NodeResponse::Welcome { policy: Version(7) });
        let response: RelayResponse = pair.taken.call(&RelayRequest::Ping { sequence: 1 }, wait).await.unwrap();
        assert!(matches!(response, RelayResponse::Refused(_)));
        settle().await;
        assert_eq!((pair.dialled.counts().calls, pair.dialled.counts().served), (1, 1));
    });
}

#[test]
fn call_without_response_times_out_at_both_ends() {
    paused(|| async {
        let pair = pair(2).await;
        serve_even(&pair.taken);
        pair.dialled.set_peer_name("fra".parse().unwrap());
        let begin = tokio::time::Instant::now();
        let wait = Duration::from_millis(700);
        let error = pair.dialled.call::<_, NodeResponse>(&ping(1), wait).await.unwrap_err();
        assert_eq!(error.code(), "TIMED_OUT", "{error}");
        // Timers have a resolution of 1 ms.
        assert!((wait..=wait + Duration::from_millis(1)).contains(&begin.elapsed()), "{:?}", begin.elapsed());
        let text = error.to_string();
        assert!(text.starts_with("sent n1 (fra) a session request of a node: no response within 700 ms"), "{text}");
        settle().await;
        assert_eq!((pair.taken.counts().abandoned, pair.taken.counts().served), (1, 0));
        // The connection still works.
        assert!(pair.dialled.call::<_, NodeResponse>(&ping(2), wait).await.is_ok());
        assert_eq!(pair.dialled.counts().calls_failed, 1);
    });
}

#[test]
fn server_receives_deadline_and_dropped_call_cancels_handler() {
    paused(|| async {
        let pair = pair(3).await;
        let deadlines = Arc::new(AtomicUsize::new(0));
        let server = pair.taken.clone();
        let seen = Arc::clone(&deadlines);
        let clock = Arc::clone(&pair.world.clock);
        tokio::spawn(async move {
            server
                .serve_until(move |_: NodeRequest, until: MonotonicTime| {
                    let left = until.duration_since(postroad_core::time::Clock::now(&*clock));
                    seen.store(left.as_millis() as usize, Ordering::Relaxed);
                    pending::<NodeResponse>()
                })
                .await
        });
        let request = ping(1);
        let call = pair.dialled.call::<_, NodeResponse>(&request, Duration::from_secs(30));
        assert!(tokio::time::timeout(Duration::from_millis(300), call).await.is_err());
        settle().await;
        assert_eq!(deadlines.load(Ordering::Relaxed), 30_000);
        assert_eq!(pair.taken.counts().abandoned, 1);
    });
}

#[test]
fn calls_beyond_the_concurrency_limit_fail_with_busy() {
    paused(|| async {
        let pair = pair(4).await;
        serve_even(&pair.taken);
        let mut waiting = tokio::task::JoinSet::new();
        for _ in 0..CALLS_PER_PEER_MAX {
            let connection = pair.dialled.clone();
            waiting.spawn(async move { connection.call::<_, NodeResponse>(&ping(1), Duration::from_secs(5)).await });
        }
        settle().await;
        let error = pair.dialled.call::<_, NodeResponse>(&ping(2), Duration::from_secs(5)).await.unwrap_err();
        assert_eq!(error.code(), "BUSY", "{error}");
        while let Some(result) = waiting.join_next().await {
            assert_eq!(result.unwrap().unwrap_err().code(), "TIMED_OUT");
        }
        assert!(pair.dialled.call::<_, NodeResponse>(&ping(2), Duration::from_secs(5)).await.is_ok());
    });
}

#[test]
fn server_does_not_read_requests_beyond_its_concurrency_limit() {
    paused(|| async {
        let pair = pair(5).await;
        let running = Arc::new(AtomicUsize::new(0));
        let server = pair.taken.clone();
        let count = Arc::clone(&running);
        tokio::spawn(async move {
            server
                .serve(move |_: NodeRequest| {
                    count.fetch_add(1, Ordering::Relaxed);
                    pending::<NodeResponse>()
                })
                .await
        });
        // A peer that ignores its own limit by opening raw streams, each with a complete request.
        let mut streams = Vec::new();
        for _ in 0..CALLS_PER_PEER_MAX + 20 {
            let (mut send, receive) = pair.dialled.quinn().open_bi().await.unwrap();
            send.write_all(&frame(&postroad_core::codec::encode(&ping(1)), 60_000)).await.unwrap();
            send.finish().unwrap();
            streams.push((send, receive));
        }
        settle().await;
        assert_eq!(running.load(Ordering::Relaxed), CALLS_PER_PEER_MAX);
    });
}

fn frame(message: &[u8], wait_ms: u32) -> Vec<u8> {
    let mut bytes = (message.len() as u32).to_be_bytes().to_vec();
    bytes.extend_from_slice(&wait_ms.to_be_bytes());
    bytes.extend_from_slice(message);
    bytes
}

#[test]
fn malformed_request_resets_only_its_own_stream() {
    paused(|| async {
        let pair = pair(6).await;
        serve_even(&pair.taken);
        let good = postroad_core::codec::encode(&ping(2));
        let mut longer = frame(&good, 1_000);
        longer.push(0);
        let mut newer = good.clone();
        newer[0] = 99;
        let cases: Vec<Vec<u8>> = vec![
            Vec::new(),
            vec![1, 2, 3],
            frame(&[], 1_000),
            frame(&[7; 40], 1_000),
            frame(&good, 1_000)[..9].to_vec(),
            [(MESSAGE_BYTES_MAX as u32 + 1).to_be_bytes(), [0; 4]].concat(),
            longer,
            frame(&newer, 1_000),
        ];
        for (number, bytes) in cases.iter().enumerate() {
            let (mut send, mut receive) = pair.dialled.quinn().open_bi().await.unwrap();
            send.write_all(bytes).await.unwrap();
            send.finish().unwrap();
            let error = receive.read_to_end(100).await.unwrap_err();
            assert_eq!(error, quinn::ReadToEndError::Read(quinn::ReadError::Reset(VarInt::from_u32(2))), "{number}");
            settle().await;
            assert_eq!(pair.taken.counts().malformed, number as u64 + 1, "{bytes:?}");
        }
        // A response of the wrong type is an error only for the caller. A request of the wrong type is malformed at the
        // server.
        let error = pair.dialled.call::<_, RelayResponse>(&ping(2), Duration::from_secs(1)).await.unwrap_err();
        assert_eq!(error.code(), "MALFORMED", "{error}");
        let foreign = ControlRequest::Raft { message: vec![9; 300] };
        let error = pair.dialled.call::<_, ControlResponse>(&foreign, Duration::from_secs(1)).await.unwrap_err();
        assert_eq!(error.code(), "MALFORMED", "{error}");
        assert!(pair.dialled.call::<_, NodeResponse>(&ping(2), Duration::from_secs(1)).await.is_ok());
    });
}

#[test]
fn handler_panic_fails_only_its_own_call() {
    paused(|| async {
        let pair = pair(7).await;
        let server = pair.taken.clone();
        tokio::spawn(async move {
            server
                .serve(|request: NodeRequest| async move {
                    assert_ne!(request, ping(13), "unlucky");
                    NodeResponse::Done
                })
                .await
        });
        let error = pair.dialled.call::<_, NodeResponse>(&ping(13), Duration::from_secs(1)).await.unwrap_err();
        assert_eq!(error.failure, CallFailure::Failed);
        assert!(pair.dialled.call::<_, NodeResponse>(&ping(1), Duration::from_secs(1)).await.is_ok());
    });
}

#[test]
fn accepts_maximum_size_message_and_rejects_larger_one() {
    paused(|| async {
        let pair = pair(8).await;
        let server = pair.taken.clone();
        tokio::spawn(async move {
            server
                .serve(|request| async move {
                    let ControlRequest::Raft { message } = request else { return ControlResponse::Done };
                    ControlResponse::Raft { message }
                })
                .await
        });
        let message = vec![7; MESSAGE_BYTES_MAX - 100];
        let request = ControlRequest::Raft { message: message.clone() };
        let response: ControlResponse = pair.dialled.call(&request, Duration::from_mins(1)).await.unwrap();
        assert_eq!(response, ControlResponse::Raft { message });
        let request = ControlRequest::Raft { message: vec![7; MESSAGE_BYTES_MAX] };
        let error = pair.dialled.call::<_, ControlResponse>(&request, Duration::from_mins(1)).await.unwrap_err();
        assert_eq!(error.code(), "MALFORMED", "{error}");
    });
}

#[test]
fn close_reports_reason_and_fails_pending_calls() {
    paused(|| async {
        let pair = pair(9).await;
        serve_even(&pair.taken);
        let caller = pair.dialled.clone();
        let waiting =
            tokio::spawn(async move { caller.call::<_, NodeResponse>(&ping(1), Duration::from_secs(9)).await });
        settle().await;
        pair.taken.close(CloseCode::Stopping, "n1 stops");
        let error = waiting.await.unwrap().unwrap_err();
        assert_eq!(error.code(), "CLOSED");
        assert!(error.to_string().contains("closed by the peer: n1 stops (STOPPING)"), "{error}");
        assert_eq!(pair.taken.closed().await.to_string(), "closed here: n1 stops (STOPPING)");
        let error = pair.dialled.call::<_, NodeResponse>(&ping(2), Duration::from_secs(9)).await.unwrap_err();
        assert_eq!(error.code(), "CLOSED");
    });
}

// A dead host is dropped after about 5 s, but an idle host is not.
#[test]
fn unreachable_peer_times_out_but_idle_peer_does_not() {
    paused(|| async {
        let pair = pair(10).await;
        tokio::time::sleep(Duration::from_mins(1)).await;
        assert_eq!(pair.taken.close_reason(), None);
        let begin = tokio::time::Instant::now();
        pair.world.fabric.cut(pair.node.address);
        assert_eq!(pair.taken.closed().await.code, "SILENT");
        // The 5 s timeout runs from the last packet, which arrived up to a second earlier.
        assert!((3_900..=5_100).contains(&begin.elapsed().as_millis()), "{:?}", begin.elapsed());
        assert_eq!(pair.dialled.closed().await.code, "SILENT");
    });
}

#[test]
fn dropping_the_last_handle_closes_the_connection() {
    paused(|| async {
        let Pair { dialled, taken, node, relay, .. } = pair(11).await;
        let other = dialled.clone();
        drop(dialled);
        settle().await;
        assert_eq!(taken.close_reason(), None);
        drop(other);
        assert_eq!(taken.closed().await.code, "DONE");
        drop((node, relay));
    });
}

// A peer that restarted without its state resets the connection immediately, because its secret survived the restart.
#[test]
fn relay_restart_is_detected_immediately() {
    paused(|| async {
        let Pair { world, relay, dialled, taken, node } = pair(12).await;
        world.fabric.cut(relay.address);
        drop((relay, taken));
        tokio::time::sleep(Duration::from_millis(100)).await;
        world.fabric.heal();
        let _again = world.node(1, &[Role::Relay], &[Protocol::Relay]);
        let begin = tokio::time::Instant::now();
        let closed = dialled.closed().await;
        assert_eq!(closed.code, "PEER_RESTARTED", "{closed}");
        assert!(begin.elapsed() < Duration::from_millis(1_500), "{:?}", begin.elapsed());
        drop(node);
    });
}

/// A transport that sends few packets, so that virtual days pass quickly.
fn low_traffic_config() -> Arc<TransportConfig> {
    let mut config = TransportConfig::default();
    config
        .max_idle_timeout(Some(VarInt::from_u32(1_800_000).into()))
        .keep_alive_interval(Some(Duration::from_mins(10)))
        .mtu_discovery_config(None);
    Arc::new(config)
}

const HOUR: Duration = Duration::from_hours(1);

/// A relay whose certificate is valid for 192 h, and a node whose certificate is valid for 96 h.
async fn low_traffic_pair(seed: u64) -> Pair {
    let world = World::new(seed);
    let mine = world.identity(1, &[Role::Relay], CERTIFICATE_LIFETIME * 2);
    let relay = world.node_with(1, mine, &[Protocol::Relay], low_traffic_config());
    let node = world.node_with(2, world.identity(2, &[Role::Node], 96 * HOUR), &[Protocol::Flow], low_traffic_config());
    let dialled = node.endpoint.connect(relay.address, Protocol::Relay, RELAY, low_traffic_config()).await.unwrap();
    let taken = accept(&relay).await;
    Pair { world, relay, node, dialled, taken }
}

// Renewals keep a connection open for 200 hours, although each certificate is valid for only 96.
#[test]
fn renewed_certificates_keep_a_connection_open() {
    paused(|| async {
        let pair = low_traffic_pair(13).await;
        for _ in 0..2 {
            tokio::time::sleep(90 * HOUR).await;
            pair.node.identity.replace(pair.world.identity(2, &[Role::Node], 96 * HOUR));
        }
        tokio::time::sleep(20 * HOUR).await;
        assert_eq!(pair.taken.close_reason(), None);
        assert_eq!(pair.dialled.close_reason(), None);
        assert_eq!(pair.taken.counts().proofs, 2);
        assert_eq!(*pair.taken.peer().get(), {
            let mut newest = pair.node.identity.current().peer_identity().clone();
            newest.expires = pair.taken.peer().get().expires;
            newest
        });
        // The renewed one expires too.
        tokio::time::sleep(80 * HOUR).await;
        assert_eq!(pair.taken.close_reason().unwrap().code, "CERTIFICATE_EXPIRED");
    });
}

#[test]
fn connection_closes_when_certificate_expires_without_renewal() {
    paused(|| async {
        let pair = low_traffic_pair(14).await;
        tokio::time::sleep(95 * HOUR + Duration::from_secs(3_595)).await;
        assert_eq!(pair.taken.close_reason(), None);
        tokio::time::sleep(Duration::from_secs(6)).await;
        assert_eq!(pair.taken.close_reason().unwrap().code, "CERTIFICATE_EXPIRED");
        assert_eq!(pair.dialled.closed().await.code, "CERTIFICATE_EXPIRED");
    });
}

// A wall clock jump closes no connection, because the expiry is tracked on the monotonic clock.
#[test]
fn wall_clock_jump_does_not_close_connections() {
    paused(|| async {
        let pair = low_traffic_pair(15).await;
        pair.world.clock.jump(97 * 3_600_000);
        pair.relay.trust.replace(pair.world.anchors());
        tokio::time::sleep(HOUR).await;
        assert_eq!(pair.taken.close_reason(), None);
    });
}

#[test]
fn untrusted_renewal_is_accepted_once_its_authority_is_known() {
    paused(|| async {
        let pair = low_traffic_pair(16).await;
        // The certificate comes from another authority of the cluster, which the relay learns about later.
        let next = World::named("prod", 99, pair.world.fabric.clone());
        pair.node.identity.replace(next.identity(2, &[Role::Node], 192 * HOUR));
        tokio::time::sleep(50 * HOUR).await;
        assert_eq!(pair.taken.close_reason(), None);
        let mut anchors = pair.world.anchors();
        anchors.authorities.extend(next.anchors().authorities);
        pair.relay.trust.replace(anchors);
        tokio::time::sleep(100 * HOUR).await;
        assert_eq!(pair.taken.close_reason(), None);
    });
}

#[test]
fn a_renewal_for_another_node_closes_the_connection() {
    paused(|| async {
        let pair = low_traffic_pair(17).await;
        pair.node.identity.replace(pair.world.identity(3, &[Role::Node], 96 * HOUR));
        let closed = pair.dialled.closed().await;
        assert_eq!(closed.code, "SIGNER_UNKNOWN", "{closed}");
        assert_eq!(pair.taken.node(), NodeId(2));
    });
}

// A revocation closes the affected connections immediately at both ends, and leaves other connections open.
#[test]
fn revocation_closes_open_connections_immediately() {
    paused(|| async {
        let pair = pair(18).await;
        let bystander = pair.world.node(3, &[Role::Node], &[]);
        let others =
            bystander.endpoint.connect(pair.relay.address, Protocol::Relay, RELAY, transport::session()).await.unwrap();
        let mut anchors = pair.world.anchors();
        anchors.revoked_nodes.insert(NodeId(2));
        pair.relay.trust.replace(anchors);
        settle().await;
        assert_eq!(pair.taken.close_reason().unwrap().code, "CERTIFICATE_REVOKED");
        let closed = pair.dialled.close_reason().unwrap();
        assert_eq!(closed.code, "CERTIFICATE_REVOKED");
        assert!(closed.reason.contains("n2"), "{closed}");
        assert_eq!(others.close_reason(), None);
    });
}

#[test]
fn garbage_on_unidirectional_stream_closes_the_connection() {
    paused(|| async {
        let pair = pair(19).await;
        let mut stream = pair.dialled.quinn().open_uni().await.unwrap();
        stream.write_all(b"garbage").await.unwrap();
        stream.finish().unwrap();
        assert_eq!(pair.dialled.closed().await.code, "PROTOCOL");
    });
}

#[expect(
    clippy::disallowed_methods,
    reason = "each run begins on a fresh thread, so that no thread-local state is left over"
)]
fn run(seed: u64) -> Vec<Packet> {
    let run = move || {
        paused(|| async {
            let pair = pair(seed).await;
            serve_even(&pair.taken);
            for sequence in 0..20 {
                let _ = pair.dialled.call::<_, NodeResponse>(&ping(sequence), Duration::from_millis(150)).await;
            }
            pair.node.identity.replace(pair.world.identity(2, &[Role::Node], CERTIFICATE_LIFETIME));
            tokio::time::sleep(Duration::from_secs(10)).await;
            drop((pair.dialled, pair.taken));
            settle().await;
            pair.world.fabric.packets()
        })
    };
    std::thread::spawn(run).join().unwrap()
}

#[test]
fn same_seed_produces_identical_packets() {
    for seed in [1, 2, 3] {
        let first = run(seed);
        let second = run(seed);
        assert!(first.len() > 80, "{}", first.len());
        assert_eq!(first, second);
    }
}
