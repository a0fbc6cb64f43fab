//! Limits for a media balancer's sessions.

use std::time::Duration;

/// Maximum number of client sessions. At 1 Mbit/s per client, this many clients saturate a 10 Gbit/s port.
pub(super) const CLIENTS_MAX: usize = 10_000;

/// Maximum number of client sessions from one address, which a whole mobile network may share.
pub(super) const CLIENTS_PER_ADDRESS_MAX: usize = 1_250;

/// Maximum number of handshakes with unvalidated addresses. Additional clients must validate their address first, which
/// costs a round trip.
pub(super) const UNVALIDATED_MAX: usize = 256;

/// Maximum number of open requests per session. This is enough for every track of a large conference.
pub(super) const REQUESTS_MAX: u32 = 128;

/// Maximum number of open object streams per session.
pub(super) const OBJECT_STREAMS_MAX: u32 = 256;

/// Maximum data in flight to a peer. This allows 80 Mbit/s at a round-trip time of 100 ms. More would only delay the
/// video for a slow viewer.
pub(super) const SEND_WINDOW_BYTES: u64 = 1 << 20;

/// Maximum unread data that a peer may send on one stream before flow control blocks it.
pub(super) const STREAM_WINDOW_BYTES: u32 = 512 << 10;

/// Maximum unread data per session. It is larger than the stream window, so that some streams can be blocked while
/// others continue.
pub(super) const SESSION_WINDOW_BYTES: u32 = 4 * STREAM_WINDOW_BYTES;

/// Size of the datagram queue in each direction of a session. When it is full, the oldest datagrams are dropped.
pub(super) const DATAGRAM_BUFFER_BYTES: usize = 128 << 10;

/// Maximum buffered size of a partially received message. It needs its own limit, because buffered bytes no longer
/// count against flow control.
pub(super) const MESSAGE_BYTES_MAX: usize = 20 << 10;

/// Maximum number of requests over a session's lifetime, because quinn keeps a few bytes for each cancelled request.
/// This allows one FETCH per second for three days.
pub(super) const TOTAL_REQUESTS_MAX: usize = 250_000;

/// Maximum number of open requests per client that are sent to every relay.
pub(super) const SPLIT_REQUESTS_MAX: usize = 32;

/// Memory limit for the namespaces that are announced to one request, enough for a few thousand. Additional namespaces
/// are omitted.
pub(super) const NAMES_BYTES_MAX: usize = 2 << 20;

/// Rate limit (count and period) on relay handshakes for one client, because a client can trigger them at no cost to
/// itself.
pub(super) const DIALS_PER_CLIENT_MAX: (u32, Duration) = (10, Duration::from_secs(10));

/// Timeout for a client's handshake and SETUP, and for the first message on a stream.
pub(super) const SETUP_TIMEOUT: Duration = Duration::from_secs(10);

/// Idle timeout of a client. This gives a phone time to switch networks.
pub(super) const CLIENT_IDLE_TIMEOUT: Duration = Duration::from_secs(20);

/// How long a session with an unresponsive relay is kept, in case there is no other relay and this relay recovers.
pub(super) const RELAY_IDLE_TIMEOUT: Duration = Duration::from_secs(4);

/// Timeout for the handshake with a relay.
pub(super) const DIAL_TIMEOUT: Duration = Duration::from_secs(3);

/// How often the balancer's own session pings a relay.
pub(super) const PING_INTERVAL: Duration = Duration::from_millis(50);

/// A relay is considered lost after it has been unresponsive for this long plus two round trips. This covers several
/// consecutive pings, and is half of the one second that viewers may have to wait.
pub(super) const UNRESPONSIVE_MAX: Duration = Duration::from_millis(350);

/// How long a request waits for its relay, which may have to ask a publisher. After this time, the request is rejected
/// (CA-13).
pub(super) const RESPONSE_TIMEOUT: Duration = Duration::from_secs(10);

/// Maximum delay between a message and the objects that it describes. They travel on different streams, so either may
/// arrive first.
pub(super) const REORDER_MAX: Duration = Duration::from_secs(3);

/// After a relay ends a request or a session, how long to wait for the routing to show whether the whole relay is going
/// away.
pub(super) const ROUTING_DELAY: Duration = Duration::from_millis(250);

/// How long a subscription that lost its relay looks for a new one. Its publisher may also be moving.
pub(super) const MOVE_TIMEOUT: Duration = Duration::from_secs(5);

/// How long the old and new relays may overlap during a move. This is the length of the longest typical group.
pub(super) const OVERLAP_MAX: Duration = Duration::from_secs(10);

/// Maximum number of concurrent handshakes with one relay. A thousand of them would keep it from responding to pings,
/// and it would be considered down.
pub(super) const HANDSHAKES_MAX: usize = 48;

/// How long a subscription that lost its relay waits if the next relay is known and has not rejected it. This is long
/// because it may be queued behind all other moving subscriptions.
pub(super) const MOVE_QUEUE_TIMEOUT: Duration = Duration::from_secs(30);

/// Rate limit (count and period) on attempts to move subscriptions, which spreads the load on the relay that receives
/// them.
pub(super) const MOVES_MAX: (u32, Duration) = (100, Duration::from_millis(20));

/// Rate limit (count and period) on the moves of one subscription, excluding moves away from a relay that is down.
pub(super) const MOVES_PER_SUBSCRIPTION_MAX: (u32, Duration) = (6, Duration::from_secs(30));

/// How long a client may stay connected after the GOAWAY for a reload. Its next session cannot start until this worker
/// has exited, and QUIC retransmits that session's first packet after a second.
pub(super) const RELOAD_GOAWAY_TIMEOUT: Duration = Duration::from_millis(300);
