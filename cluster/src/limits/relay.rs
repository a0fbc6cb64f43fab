//! Limits on a relay's sessions, requests and forwarding.

use core::time::Duration;

use super::{CALLS_PER_PEER_MAX, SESSIONS_MAX};

/// Maximum number of QUIC bytes queued between a relay's switch and its endpoint.
pub const SWITCH_QUEUE_BYTES: usize = 4 << 20;

/// Maximum number of QUIC buffers queued between a relay's switch and its endpoint.
pub const SWITCH_QUEUE_BUFFERS: usize = 4_096;

/// How long a relay still accepts a replaced address or session, for packets that are in flight.
pub const SWITCH_LINGER: Duration = Duration::from_secs(5);

/// Minimum interval between the challenges that a relay sends to new addresses of one session. At 16 bytes each, they
/// cannot flood anyone, and a node whose address changed recovers within a second.
pub const CHALLENGE_INTERVAL: Duration = Duration::from_millis(500);

/// Timeout for a node to respond to a relay's address challenge.
pub const CHALLENGE_TIMEOUT: Duration = Duration::from_secs(5);

/// Maximum number of address challenges that a node responds to per second. Each relay sends at most two, so any more
/// are forged.
pub const CHALLENGE_ANSWERS_PER_SECOND: u32 = 2 * SESSIONS_MAX as u32;

/// Maximum number of channels per session on a relay.
pub const SESSION_CHANNELS_MAX: usize = 4_096;

/// Rate limit for one channel, and for one session, on a relay. This is 10 Gbit/s.
pub const CHANNEL_BYTES_PER_SECOND: u64 = 1_250_000_000;

/// Burst that a channel may send above its rate limit.
pub const CHANNEL_BURST_BYTES: u64 = 32 << 20;

/// Maximum number of connections per relay. At about 60 KiB per connection, the total stays below 1 GiB.
pub const RELAY_SESSIONS_MAX: usize = 10_000;

/// Maximum number of connections from one node to a relay. A node that restarts often leaves old connections behind
/// until they time out.
pub const RELAY_CONNECTIONS_PER_NODE_MAX: usize = 8;

/// Number of stale hellos, each while the current session is active, that prove that a node runs on two machines.
#[doc(hidden)]
pub const DUPLICATE_HELLOS_MIN: u32 = 3;

/// How long a hello counts as evidence that a node runs on two machines. A rejected machine dials at least twice in
/// this time.
#[doc(hidden)]
pub const DUPLICATE_WINDOW: Duration = Duration::from_secs(45);

/// Maximum number of addresses of one node's copies that a relay remembers.
#[doc(hidden)]
pub const DUPLICATE_COPIES_MAX: usize = 32;

/// How long a relay prefers the first of a node's two machines after it last saw both. This covers a slow reboot.
#[doc(hidden)]
pub const DUPLICATE_MEMORY: Duration = Duration::from_mins(10);

/// Maximum number of link endpoints that one node registers with a relay. This is slightly more than the maximum number
/// of links in a cluster.
pub const REGISTRATIONS_PER_SESSION_MAX: usize = 4_096;

/// Maximum number of concurrent registrations from a node to a relay. This is a quarter of a connection's request
/// limit, so that pings and admissions are not blocked.
pub const REGISTRATIONS_AT_ONCE: usize = CALLS_PER_PEER_MAX / 4;

/// Maximum number of channels per pair of nodes on a relay. This is enough for 8 circuits and their replacements.
pub const CHANNELS_PER_PAIR_MAX: usize = 64;

/// Maximum number of requests for the same channel that wait for the peer. This allows one request from each end, and a
/// retry of each.
pub const CHANNEL_WAITERS_MAX: usize = 4;

/// Maximum number of requests that wait on a relay for a policy or a registration. A longer queue would only hide that
/// none is coming.
pub const RELAY_WAITING_MAX: usize = 1_024;

/// Maximum number of notices that a relay queues for one node before it disconnects the node. This is enough to close
/// all of the node's channels at once, plus pings and drains.
pub const NOTICES_PER_SESSION_MAX: usize = SESSION_CHANNELS_MAX + 256;

/// Maximum number of notices in flight from a relay to one node. This is half of a connection's request limit, so that
/// other requests are not blocked.
pub const NOTICES_AT_ONCE: usize = CALLS_PER_PEER_MAX / 2;

/// Maximum number of concurrent lease calls from a node to one relay, so that its other requests are not blocked.
pub const LEASE_CALLS_AT_ONCE: usize = CALLS_PER_PEER_MAX / 2;

/// Maximum number of lease requests in one call. The requests of all workloads fit in a few calls, so no request waits
/// for more than a round trip.
pub const LEASE_BATCH_MAX: usize = 64;

/// Maximum number of lease requests queued for one relay. This allows several per workload.
pub const LEASE_REQUESTS_WAITING_MAX: usize = 1_024;

/// Maximum number of outstanding requests from a relay to nodes.
pub const RELAY_ASKS_MAX: usize = 8_192;

/// Maximum number of pending requests per session on a relay, so that one node cannot starve the others.
pub const RELAY_PENDING_PER_SESSION_MAX: u32 = 256;

/// How long a grant, or a node, waits for the policy that covers it (RP-32).
pub const POLICY_TIMEOUT: Duration = Duration::from_secs(10);

/// How long a tunnel waits for its endpoint to be registered. This is longer than a reconnect takes, and short enough
/// that another relay is tried within 2 s.
pub const ENDPOINT_TIMEOUT: Duration = Duration::from_secs(1);

/// How long a relay keeps the registrations of a node that announced its restart (RP-34).
pub const RESTART_GRACE: Duration = Duration::from_secs(15);

/// Time without traffic after which a relay pings a node that should ping every second. By then, the node has missed
/// one ping.
pub const RELAY_PINGS_AFTER: Duration = Duration::from_millis(1_500);

/// Time without traffic after which a relay drops the session of a node that should ping every second (RP-33). A node
/// that pings less often has the same time to respond to the relay's ping.
pub const SESSION_SILENCE_MAX: Duration = Duration::from_millis(3_500);

/// How long a relay must be unreachable for most nodes before the other nodes stop assigning it (RP-18). After a relay
/// restarts, a node reconnects within 15 s and reports the connection within another 5 s.
pub const RELAY_VERDICT_AFTER: Duration = Duration::from_secs(20);

/// Minimum interval between two checks of a relay's sessions and pending requests. Timeouts fire at most this much
/// late.
pub const RELAY_SWEEP_INTERVAL: Duration = Duration::from_millis(250);

/// How long a node sends to one relay in a load test (RP-70). The test finishes before the control node's request times
/// out, and is too short to make other flows on the relay time out.
pub const LOAD_TEST_DURATION: Duration = Duration::from_secs(2);

/// Number of lanes per node in a load test. A single TCP connection cannot saturate a high-latency path with packet
/// loss.
pub const LOAD_TEST_LANES: usize = 4;

/// Maximum number of nodes that send in one load test. This is half of a control node's limit on concurrent requests to
/// nodes.
pub const LOAD_TEST_NODES_MAX: usize = 16;

/// Minimum interval between two measurements of a relay's resources. Only requests trigger a measurement, so an idle
/// relay takes none.
pub const RESOURCES_INTERVAL: Duration = Duration::from_secs(1);

/// Percentage of its available CPUs at which a relay is considered low on CPU (RP-20).
pub const SHORTAGE_CPU_PERCENT: u8 = 90;

/// Minimum period over which a relay's CPU usage is averaged, so that a burst does not cause rejections.
pub const SHORTAGE_CPU_WINDOW: Duration = Duration::from_secs(5);

/// A relay is considered low on memory or file descriptors when less than this percentage is free (RP-20).
pub const SHORTAGE_LEFT_PERCENT: u64 = 10;

/// A relay with this much free memory is never considered low on memory. On a large host, a database may be using all
/// the rest.
pub const SHORTAGE_MEMORY_BYTES_MAX: u64 = 64 << 20;

/// A relay with this many free file descriptors is never considered low on them, because they are enough for hundreds
/// of lanes.
pub const SHORTAGE_DESCRIPTORS_MAX: u64 = 1_024;

/// During a shortage, reserved links are admitted until the free amount falls to the shortage threshold divided by this
/// number (RP-20).
pub const RESERVED_SHARE_DIVISOR: u64 = 4;
