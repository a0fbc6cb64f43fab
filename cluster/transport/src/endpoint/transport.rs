//! Timeouts and windows of each kind of connection but circuits, which have their own.

use std::{sync::Arc, time::Duration};

use postroad_cluster::limits::CALLS_PER_PEER_MAX;
use quinn::{TransportConfig, VarInt};

/// Bytes in flight on one stream: a snapshot of some MiB takes a few round trips, a slow reader holds no more.
const STREAM_WINDOW_BYTES: u32 = 512 << 10;

/// Requests that may be open towards this end: those that are answered, and as many whose end has not arrived yet.
const STREAMS: u32 = 2 * CALLS_PER_PEER_MAX as u32;

/// One-way streams for certificate messages: a few, since each is one message.
const ONE_WAY_STREAMS: u32 = 8;

/// Bytes in flight on one connection. It covers the windows of its streams, so that one unread stream stops no other.
const WINDOW_BYTES: u32 = (STREAMS + ONE_WAY_STREAMS) * STREAM_WINDOW_BYTES;

/// The same of a peer that nobody has checked yet: anybody may connect, and a join request has 8 KiB.
const UNCHECKED_WINDOW_BYTES: u32 = 32 << 10;

/// When a connection without traffic sends a keepalive, and when it ends.
struct Liveness {
    keep_alive: Duration,
    idle_ms: u32,
}

/// Pings watch a session (RP-33). QUIC's own timers stay beyond the longest pause between two of them.
const SESSION: Liveness = Liveness { keep_alive: Duration::from_secs(20), idle_ms: 30_000 };

/// The other connections have no pings. Nothing moves when one ends, so it may outlast a session's silence.
const CONTROL: Liveness = Liveness { keep_alive: Duration::from_secs(1), idle_ms: 5_000 };

/// The same with the largest grace on top.
const PATIENT_CONTROL: Liveness = Liveness { keep_alive: Duration::from_secs(5), idle_ms: 25_000 };

/// The timeouts and windows of a connection, for code that does not name the library.
pub type Transport = TransportConfig;

fn with_idle(liveness: &Liveness, window_bytes: u32) -> Arc<TransportConfig> {
    let mut config = TransportConfig::default();
    config
        .max_idle_timeout(Some(VarInt::from_u32(liveness.idle_ms).into()))
        .keep_alive_interval(Some(liveness.keep_alive))
        // A lost first packet is sent again after about 0.3 s, not 1 s.
        .initial_rtt(Duration::from_millis(100))
        // 1,200 bytes pass everywhere; messages gain nothing from more, and the packets' lengths stay constant.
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

/// The same where the control node may be overloaded. QUIC cannot change its timeouts later, so requests must have their own.
#[doc(hidden)]
pub fn patient_control() -> Arc<TransportConfig> {
    with_idle(&PATIENT_CONTROL, WINDOW_BYTES)
}

/// For the connections that a listening endpoint accepts, whatever their protocol: the dialler's idle timeout counts
/// where it is shorter, and the dialler's keepalives are enough. Their window is small until [`open_window`].
pub fn listener() -> Arc<TransportConfig> {
    with_idle(&SESSION, UNCHECKED_WINDOW_BYTES)
}

/// Lets a peer whose certificate was checked send as much as any.
pub(super) fn open_window(quinn: &quinn::Connection) {
    quinn.set_receive_window(VarInt::from_u32(WINDOW_BYTES));
}
