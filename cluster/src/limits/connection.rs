//! Connections and requests between two nodes.

use core::time::Duration;

use postroad_core::limits::MESSAGE_BYTES_MAX;

/// Buffer size requested for UDP sockets; the usual 212 KiB halves throughput and loses packets in bursts.
pub const UDP_BUFFER_BYTES: usize = 4 << 20;

/// The largest UDP payload over IPv4; a larger send fails.
pub const UDP_PAYLOAD_BYTES_MAX: usize = 65_507;

/// How many packets quinn makes room for in each of the 32 buffers of an endpoint: a kernel joins segments up to the
/// largest UDP payload, however many they are.
pub const RECEIVE_PAYLOADS: usize = UDP_PAYLOAD_BYTES_MAX.div_ceil(super::circuit::CIRCUIT_PACKET_BYTES as usize);

/// The largest TCP segment between two nodes: with 40 bytes of IPv6 and 20 of TCP, it fits an MTU of 1,280.
#[doc(hidden)]
pub const TCP_SEGMENT_BYTES: u32 = 1_220;

/// Requests that one end of a connection may have open, and that the other answers at a time; a peer with more is
/// stuck.
pub const CALLS_PER_PEER_MAX: usize = 64;

/// Bytes of a peer's requests that are held at a time: two of the largest messages, whatever their number.
pub const CALL_BYTES_PER_PEER_MAX: usize = 2 * MESSAGE_BYTES_MAX;

/// The longest that a request may wait for its answer at the peer, whatever its caller requests.
pub const CALL_TIMEOUT_MAX: Duration = Duration::from_mins(1);

/// How long a certificate message may take to arrive completely. Longer than a circuit waits for a path, since a
/// stall is no fault of the peer.
pub const CERTIFICATE_MESSAGE_TIMEOUT: Duration = Duration::from_mins(3);

/// Handshakes that an endpoint has half open; further ones are ignored, which costs nothing but their retry.
pub const HANDSHAKES_MAX: usize = 1_000;

/// Half-open handshakes past which a peer must first show that it receives at its address (QUIC Retry).
pub const HANDSHAKES_RETRY: usize = 100;

/// How long a handshake may take, at either end.
pub const HANDSHAKE_TIMEOUT: Duration = Duration::from_secs(5);

/// Connections that wait to be accepted from an endpoint; past it handshakes wait within [`HANDSHAKE_TIMEOUT`].
pub const ACCEPT_QUEUE_MAX: usize = 64;

/// Stateless resets that an endpoint sends in a second: a restarted relay wakes all its peers in about that time.
pub const RESETS_PER_SECOND: u64 = 1_000;

/// Stateless resets that it sends at once.
pub const RESETS_BURST: u64 = 2_000;

/// How long a request to a relay or control node may take before its connection is in doubt.
pub const CALL_TIMEOUT: Duration = Duration::from_secs(3);
