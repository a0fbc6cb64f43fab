//! Limits for connections and requests between two nodes.

use core::time::Duration;

use postroad_core::limits::MESSAGE_BYTES_MAX;

/// Buffer size requested for UDP sockets. The usual default of 212 KiB halves throughput and drops packets during
/// bursts.
pub const UDP_BUFFER_BYTES: usize = 4 << 20;

/// Maximum UDP payload over IPv4. Larger sends fail.
pub const UDP_PAYLOAD_BYTES_MAX: usize = 65_507;

/// Number of packets for which quinn reserves space in each of an endpoint's 32 buffers. The kernel coalesces any
/// number of segments, up to the maximum UDP payload.
pub const RECEIVE_PAYLOADS: usize = UDP_PAYLOAD_BYTES_MAX.div_ceil(super::circuit::CIRCUIT_PACKET_BYTES as usize);

/// Maximum TCP segment size between two nodes. With 40 bytes of IPv6 header and 20 of TCP header, a segment fits an MTU
/// of 1,280.
#[doc(hidden)]
pub const TCP_SEGMENT_BYTES: u32 = 1_220;

/// Maximum number of concurrent requests that one end of a connection may send and the other end handles. A peer with
/// more open requests is stuck.
pub const CALLS_PER_PEER_MAX: usize = 64;

/// Maximum total size of the buffered requests from one peer, regardless of their number. This is twice the maximum
/// message size.
pub const CALL_BYTES_PER_PEER_MAX: usize = 2 * MESSAGE_BYTES_MAX;

/// Maximum time that a request may wait at the peer for its response, regardless of the timeout that the caller asks
/// for.
pub const CALL_TIMEOUT_MAX: Duration = Duration::from_mins(1);

/// Timeout for receiving a complete certificate message. It is longer than a circuit waits for a path, because a stall
/// is not the peer's fault.
pub const CERTIFICATE_MESSAGE_TIMEOUT: Duration = Duration::from_mins(3);

/// Maximum number of half-open handshakes per endpoint. Additional handshakes are ignored, which only costs the peer a
/// retry.
pub const HANDSHAKES_MAX: usize = 1_000;

/// Number of half-open handshakes above which a peer must first validate its address (QUIC Retry).
pub const HANDSHAKES_RETRY: usize = 100;

/// Handshake timeout, at both ends.
pub const HANDSHAKE_TIMEOUT: Duration = Duration::from_secs(5);

/// Maximum length of an endpoint's accept queue. When it is full, handshakes wait for up to [`HANDSHAKE_TIMEOUT`].
pub const ACCEPT_QUEUE_MAX: usize = 64;

/// Maximum number of stateless resets that an endpoint sends per second. A restarted relay notifies all its peers in
/// about a second.
pub const RESETS_PER_SECOND: u64 = 1_000;

/// Maximum burst of stateless resets.
pub const RESETS_BURST: u64 = 2_000;

/// How long a request to a relay or control node may take before the connection is suspected of failure.
pub const CALL_TIMEOUT: Duration = Duration::from_secs(3);
