//! The QUIC timeouts and flow control windows for each kind of connection. Circuits define their own.

use std::{sync::Arc, time::Duration};

use postroad_cluster::limits::CALLS_PER_PEER_MAX;
use quinn::{TransportConfig, VarInt};

/// The receive window of one stream. A snapshot of a few MiB takes a few round trips, and a slow reader buffers no more
/// than this.
const STREAM_WINDOW_BYTES: u32 = 512 << 10;

/// The limit on incoming request streams: the requests being served, plus the same number of streams that are not fully
/// closed yet.
const STREAMS: u32 = 2 * CALLS_PER_PEER_MAX as u32;

/// The limit on unidirectional streams. A few are enough, because each carries one certificate message.
const ONE_WAY_STREAMS: u32 = 8;

/// The receive window of one connection. It covers all stream windows, so one unread stream cannot block the others.
const WINDOW_BYTES: u32 = (STREAMS + ONE_WAY_STREAMS) * STREAM_WINDOW_BYTES;

/// The connection window for a peer that has not been verified yet. Anyone can connect, and a join request has at most
/// 8 KiB.
const UNCHECKED_WINDOW_BYTES: u32 = 32 << 10;

/// The keepalive interval and idle timeout of a connection.
struct Liveness {
    keep_alive: Duration,
    idle_ms: u32,
}

/// Sessions are monitored with pings (RP-33), so QUIC's own timers are longer than the longest interval between two
/// pings.
const SESSION: Liveness = Liveness { keep_alive: Duration::from_secs(20), idle_ms: 30_000 };

/// Other connections have no pings. Their loss triggers no failover, so they may take longer to time out than a silent
/// session.
const CONTROL: Liveness = Liveness { keep_alive: Duration::from_secs(1), idle_ms: 5_000 };

/// Like `CONTROL`, plus the maximum grace period.
const LONG_IDLE_CONTROL: Liveness = Liveness { keep_alive: Duration::from_secs(5), idle_ms: 25_000 };

/// The timeouts and windows of a connection, for code that does not depend on quinn directly.
pub type Transport = TransportConfig;

fn with_idle(liveness: &Liveness, window_bytes: u32) -> Arc<TransportConfig> {
    let mut config = TransportConfig::default();
    config
        .max_idle_timeout(Some(VarInt::from_u32(liveness.idle_ms).into()))
        .keep_alive_interval(Some(liveness.keep_alive))
        // Retransmit a lost first packet after about 0.3 s instead of 1 s.
        .initial_rtt(Duration::from_millis(100))
        // 1,200 bytes fit every path. Messages gain nothing from a larger MTU, and packet sizes stay constant.
        .initial_mtu(1_200)
        .mtu_discovery_config(None)
        .max_concurrent_bidi_streams(VarInt::from_u32(STREAMS))
        .max_concurrent_uni_streams(VarInt::from_u32(ONE_WAY_STREAMS))
        .stream_receive_window(VarInt::from_u32(STREAM_WINDOW_BYTES))
        .receive_window(VarInt::from_u32(window_bytes))
        .datagram_receive_buffer_size(None);
    Arc::new(config)
}

/// For a session that this node dials (`postroad-relay/1`).
pub fn session() -> Arc<TransportConfig> {
    with_idle(&SESSION, WINDOW_BYTES)
}

/// For a connection to a control node that this node dials (`postroad-control/1`).
pub fn control() -> Arc<TransportConfig> {
    with_idle(&CONTROL, WINDOW_BYTES)
}

/// Like [`control`], for a control node that may be overloaded. QUIC cannot change its timeouts later, so requests need
/// their own.
#[doc(hidden)]
pub fn patient_control() -> Arc<TransportConfig> {
    with_idle(&LONG_IDLE_CONTROL, WINDOW_BYTES)
}

/// For all connections that a listening endpoint accepts. The client's idle timeout applies if it is shorter, and the
/// client's keepalives are sufficient. The window stays small until [`open_window`] is called.
pub fn listener() -> Arc<TransportConfig> {
    with_idle(&SESSION, UNCHECKED_WINDOW_BYTES)
}

/// Raises the receive window to its normal size once the peer's certificate has been verified.
pub(super) fn open_window(quinn: &quinn::Connection) {
    quinn.set_receive_window(VarInt::from_u32(WINDOW_BYTES));
}
