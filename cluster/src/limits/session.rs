//! Limits for a node's relay sessions, reconnects and TCP fallback.

use core::time::Duration;

/// Interval at which a node pings each relay in a small pool (RP-33), and the time after which a ping is overdue in a
/// pool of any size.
pub const SESSION_PING_INTERVAL: Duration = Duration::from_secs(1);

/// Maximum number of relays in a small pool, in which each relay is pinged every second and has a channel for every
/// circuit. This is also the maximum number of voters for a workload.
pub const SMALL_POOL_MAX: usize = 5;

/// Total number of pings per second that a node sends to the relays in a large pool. This is the same rate as for three
/// relays.
pub const LARGE_POOL_PINGS_PER_SECOND: usize = 3;

/// Maximum interval between a session's pings, in seconds. Even a ping that is late by a quarter of the interval keeps
/// a NAT mapping alive, and arrives within [`TCP_STREAM_IDLE_MAX`].
pub const SESSION_PING_SECONDS_MAX: u8 = 12;

/// Number of consecutive pings that must show a much longer or shorter round-trip time before idle circuits compare
/// their relays again. Jitter rarely lasts this long.
pub const SESSION_PINGS_FOR_CHANGE: usize = 7;

/// How much faster than all earlier pings a ping must be to update the relay's distance. This is a third of the margin
/// within which relays count as equally near.
pub const SESSION_DISTANCE_STEP: Duration = Duration::from_millis(1);

/// Initial delay before reconnecting to a relay. A restarted relay is listening again within a fraction of a second.
pub const SESSION_RETRY_MIN: Duration = Duration::from_millis(200);

/// Initial delay before reconnecting to a relay in a large pool. Other relays carry the traffic in the meantime, so the
/// nodes' handshakes can be spread out.
pub const LARGE_POOL_RETRY_MIN: Duration = Duration::from_secs(2);

/// Maximum delay before reconnecting to a relay (RP-54). A relay that has recovered is used again within this time.
pub const SESSION_RETRY_MAX: Duration = Duration::from_secs(15);

/// Initial delay before a rejected registration is retried (RP-32: 0.2 to 0.4 s).
pub const REGISTER_RETRY_MIN: Duration = Duration::from_millis(400);

/// Maximum delay before a rejected registration is retried.
pub const REGISTER_RETRY_MAX: Duration = Duration::from_secs(15);

/// Initial delay before a rejected channel request is retried. Usually the peer's session is just slightly late.
pub const CHANNEL_RETRY_MIN: Duration = Duration::from_millis(200);

/// Maximum delay before a rejected channel request is retried. A missing channel means one spare fewer, and a
/// restarting peer must be reached again well within the time for which its consumers hold connections (RP-34).
pub const CHANNEL_RETRY_MAX: Duration = Duration::from_secs(2);

/// Number of channels that a circuit in a large pool has in addition to the spread of its links, so that a spare
/// remains after a failure.
pub const SPARE_CHANNELS: usize = 2;

/// Number of channels that a circuit in a large pool adds when none of its relays carries it. With the maximum spread,
/// its own relay and a relay that an operator selected, it then reaches the limit of 16 channels.
pub const CHANNELS_ADDED_WHEN_STRANDED: usize = 4;

/// Number of consecutive rejections after which a circuit requests its channel from the next relay. A single rejection
/// may only mean that a snapshot or a session is slightly late.
pub const CHANNEL_REFUSALS_TO_SKIP: u32 = 2;

/// Maximum delay before a skipped relay is tried again. It can be long, because the circuit either has other channels
/// or retries other relays frequently.
pub const SKIPPED_CHANNEL_RETRY_MAX: Duration = Duration::from_secs(30);

/// How long a move by `relay rebalance` waits for a new channel. This is less than the control node waits for the
/// response.
pub const CHANNEL_WANTED_TIMEOUT: Duration = Duration::from_millis(2_500);

/// Interval at which a move checks for its new channel.
pub const CHANNEL_WANTED_CHECK_INTERVAL: Duration = Duration::from_millis(20);

/// Delay before a relay's notice is redelivered to an actor that was too busy. By then, the actor has handled hundreds
/// of events.
pub const PEER_BUSY_PAUSE: Duration = Duration::from_millis(10);

/// Initial delay before reconnecting a circuit or reconnecting to a control node.
pub const DIAL_RETRY_MIN: Duration = Duration::from_millis(200);

/// Maximum delay before reconnecting a circuit or reconnecting to a control node.
pub const DIAL_RETRY_MAX: Duration = Duration::from_secs(10);

/// Maximum number of relays that one node has sessions with. This is twice as many as 500 nodes need. Each session
/// costs memory and an occasional ping.
pub const SESSIONS_MAX: usize = 64;

/// Timeout for a connection attempt, including name resolution.
pub const DIAL_TIMEOUT: Duration = Duration::from_secs(8);

/// How long UDP packets may go unanswered before TCP is tried. QUIC retransmits an unacknowledged packet sooner than
/// this.
pub const UDP_SILENCE_MAX: Duration = Duration::from_secs(1);

/// How long a host that responded over TCP may take to respond over UDP. This is longer than any round trip.
pub const UDP_PROBE_TIMEOUT: Duration = Duration::from_millis(500);

/// Minimum interval at which UDP is retried while it is blocked. Each probe is 1,200 bytes.
pub const UDP_PROBE_INTERVAL_MIN: Duration = Duration::from_secs(15);

/// Maximum interval at which UDP is retried, used if it repeatedly works only briefly. Each attempt costs a second.
pub const UDP_PROBE_INTERVAL_MAX: Duration = Duration::from_mins(15);

/// If UDP fails again within this time, it is considered to be flapping.
pub const UDP_FLAPS_WITHIN: Duration = Duration::from_mins(10);

/// How long a TCP fallback connection may be unresponsive before another connection is tried. This is less than the
/// session timeout.
pub const TCP_SILENCE_MAX: Duration = Duration::from_secs(3);

/// How long channel packets stay on TCP after UDP recovers. The session's ping tells the relay the new address within a
/// second.
pub const TCP_LINGER: Duration = Duration::from_secs(3);

/// Timeout for opening a TCP fallback connection.
pub const TCP_CONNECT_TIMEOUT: Duration = Duration::from_secs(3);

/// Delay before a second connection attempt starts in parallel with the first. By then, it is known whether TCP is
/// needed.
pub const SECOND_ATTEMPT_AFTER: Duration = Duration::from_secs(2);

/// Interval at which an address is checked while its responses are overdue. No timer runs for an address that responds.
pub const FALLBACK_TICK: Duration = Duration::from_millis(200);

/// A packet that is sent within this time after another packet arrived may be only an acknowledgement, and needs no
/// response. QUIC delays acknowledgements by up to 25 ms.
pub const FALLBACK_ACK_WITHIN: Duration = Duration::from_millis(100);

/// Maximum number of addresses for which a node tracks UDP reachability. This is more than it has relays and control
/// nodes.
pub const FALLBACK_ADDRESSES_MAX: usize = 256;

/// Size of the write queue of a TCP fallback connection. Excess packets are dropped, which slows QUIC down as a
/// congested network would.
pub const TCP_QUEUE_BYTES: usize = 256 << 10;

/// Maximum packet size on a TCP fallback connection. Nodes on earlier releases send frames of up to 9,000 bytes.
pub const TCP_PACKET_BYTES_MAX: usize = 9_000;

/// Maximum number of TCP fallback connections per relay. Each connection has a 32 KiB buffer.
pub const TCP_STREAMS_MAX: usize = 4_096;

/// Maximum number of TCP fallback connections from one host. Many nodes at one site may share a single address.
pub const TCP_STREAMS_PER_HOST_MAX: usize = 512;

/// Number of TCP fallback connections that one node keeps when the relay runs out of slots. This covers its current
/// connection and a few dead ones.
pub const TCP_STREAMS_PER_NODE_MAX: usize = 4;

/// Maximum number of packets on a TCP fallback connection before a cluster node authenticates. Joining takes a few
/// dozen.
pub const TCP_STRANGER_PACKETS_MAX: usize = 2_000;

/// A relay closes a TCP fallback connection that has been idle for this long, or on which no cluster node has
/// authenticated within this time. Nodes ping more often than this, and joining takes less time.
pub const TCP_STREAM_IDLE_MAX: Duration = Duration::from_secs(20);

/// Interval at which a relay retries listening on its TCP port.
pub const TCP_LISTEN_RETRY: Duration = Duration::from_secs(15);
