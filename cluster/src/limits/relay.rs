//! What a relay serves and forwards.

use core::time::Duration;

use super::{CALLS_PER_PEER_MAX, SESSIONS_MAX};

/// QUIC bytes that wait between a relay's switch and its endpoint.
pub const SWITCH_QUEUE_BYTES: usize = 4 << 20;

/// QUIC buffers that wait between a relay's switch and its endpoint.
pub const SWITCH_QUEUE_BUFFERS: usize = 4_096;

/// How long a relay still accepts a replaced address or session, for packets that are in flight.
pub const SWITCH_LINGER: Duration = Duration::from_secs(5);

/// The shortest time between two challenges that a relay sends to new addresses of one session. At 16 bytes each they
/// flood nobody, and a node whose address has changed is back within a second.
pub const CHALLENGE_INTERVAL: Duration = Duration::from_millis(500);

/// How long a node has to answer a relay's address challenge.
pub const CHALLENGE_TIMEOUT: Duration = Duration::from_secs(5);

/// The most address challenges that a node answers in a second. Each relay sends at most two, so more are forged.
pub const CHALLENGE_ANSWERS_PER_SECOND: u32 = 2 * SESSIONS_MAX as u32;

/// The most channels of one session at a relay.
pub const SESSION_CHANNELS_MAX: usize = 4_096;

/// Bytes a second that one channel, and one session, may send through a relay: 10 Gbit/s.
pub const CHANNEL_BYTES_PER_SECOND: u64 = 1_250_000_000;

/// Bytes that a channel may send at once beyond its rate.
pub const CHANNEL_BURST_BYTES: u64 = 32 << 20;

/// The most connections that a relay keeps. At about 60 KiB each, they stay under 1 GiB.
pub const RELAY_SESSIONS_MAX: usize = 10_000;

/// The most connections of one node at a relay. A node that restarts often leaves old connections behind until they
/// time out.
pub const RELAY_CONNECTIONS_PER_NODE_MAX: usize = 8;

/// The most link endpoints that one node registers at a relay: slightly more than a cluster can have links.
pub const REGISTRATIONS_PER_SESSION_MAX: usize = 4_096;

/// The most registrations that a node has under way at a relay: a quarter of a connection's open requests, so that
/// pings and admissions continue.
pub const REGISTRATIONS_AT_ONCE: usize = CALLS_PER_PEER_MAX / 4;

/// The most channels of one pair of nodes at a relay: enough for 8 circuits and their replacements.
pub const CHANNELS_PER_PAIR_MAX: usize = 64;

/// The most requests for the same channel that wait for the peer: one from each end, and a retry of each.
pub const CHANNEL_WAITERS_MAX: usize = 4;

/// The most requests that wait at a relay for a policy or a registration. A longer queue would only hide that none is
/// coming.
pub const RELAY_WAITING_MAX: usize = 1_024;

/// The most notices that a relay queues for one node before it disconnects the node: enough to close all its channels
/// at once, plus pings and drains.
pub const NOTICES_PER_SESSION_MAX: usize = SESSION_CHANNELS_MAX + 256;

/// The most notices that a relay has under way to one node: half of a connection's open requests, so that other
/// requests continue.
pub const NOTICES_AT_ONCE: usize = CALLS_PER_PEER_MAX / 2;

/// The most calls about leases that a node has under way to one relay, so that its other requests continue.
pub const LEASE_CALLS_AT_ONCE: usize = CALLS_PER_PEER_MAX / 2;

/// The most requests about leases in one call. Those of all workloads fit into a few calls, so none waits for more than a
/// round trip.
pub const LEASE_BATCH_MAX: usize = 64;

/// The most requests about leases that wait for a call to one relay: several for each workload.
pub const LEASE_REQUESTS_WAITING_MAX: usize = 1_024;

/// The most requests to nodes for which a relay awaits an answer.
pub const RELAY_ASKS_MAX: usize = 8_192;

/// The most unanswered requests of one session at a relay, so that one node cannot crowd out the others.
pub const RELAY_PENDING_PER_SESSION_MAX: u32 = 256;

/// How long a grant, or a node, waits for the policy that covers it (RP-32).
pub const POLICY_TIMEOUT: Duration = Duration::from_secs(10);

/// How long a tunnel waits for its endpoint to be registered: longer than a reconnect takes, and short enough that
/// another relay is tried within 2 s.
pub const ENDPOINT_TIMEOUT: Duration = Duration::from_secs(1);

/// How long a relay keeps the registrations of a node that announced its restart (RP-34).
pub const RESTART_GRACE: Duration = Duration::from_secs(15);

/// After how much silence a relay pings a node whose own pings are due each second: one of them is missing by then.
pub const RELAY_PINGS_AFTER: Duration = Duration::from_millis(1_500);

/// After how much silence a relay drops such a session (RP-33). A node that pings rarely has as long to answer the relay's ping.
pub const SESSION_SILENCE_MAX: Duration = Duration::from_millis(3_500);

/// The shortest time between two checks of a relay's sessions and waiting requests. Its timeouts fire at most this much late.
pub const RELAY_SWEEP_INTERVAL: Duration = Duration::from_millis(250);
