//! A node's sessions, and how it dials.

use core::time::Duration;

/// How often a node pings each relay of a small pool (RP-33), and after how long a ping is overdue in any pool.
pub const SESSION_PING_INTERVAL: Duration = Duration::from_secs(1);

/// The most relays of a small pool, in which each is pinged every second and has a channel of every circuit. A workload has
/// no more voters.
pub const SMALL_POOL_MAX: usize = 5;

/// The pings that a node sends in a second to all relays of a large pool together: as many as to three relays.
pub const LARGE_POOL_PINGS_PER_SECOND: usize = 3;

/// The most seconds between two pings of a session. Even a ping that is a quarter late keeps a NAT's mapping, and stays
/// within [`TCP_STREAM_IDLE_MAX`].
pub const SESSION_PING_SECONDS_MAX: u8 = 12;

/// Pings in a row that must show a much longer or shorter round trip before circuits at rest compare their relays again:
/// jitter hardly ever lasts so long.
pub const SESSION_PINGS_FOR_CHANGE: usize = 7;

/// By how much a ping must be faster than all before it to count as the relay's distance: a third of what makes relays
/// equally near.
pub const SESSION_DISTANCE_STEP: Duration = Duration::from_millis(1);

/// The first wait before a relay is dialled again: one that restarted listens within a fraction of a second.
pub const SESSION_RETRY_MIN: Duration = Duration::from_millis(200);

/// The same in a large pool. Other relays serve meanwhile, so the nodes' handshakes are spread out.
pub const LARGE_POOL_RETRY_MIN: Duration = Duration::from_secs(2);

/// The longest such wait (RP-54): a relay that is back is used within it.
pub const SESSION_RETRY_MAX: Duration = Duration::from_secs(15);

/// The first wait before a refused registration is tried again (RP-32: 0.2 to 0.4 s).
pub const REGISTER_RETRY_MIN: Duration = Duration::from_millis(400);

/// The longest such wait.
pub const REGISTER_RETRY_MAX: Duration = Duration::from_secs(15);

/// The first wait before a channel is requested again that a relay refused: the peer's session is usually a moment
/// late.
pub const CHANNEL_RETRY_MIN: Duration = Duration::from_millis(200);

/// The longest such wait; a missing channel is a lost spare, and a peer that restarts must be reached again well
/// within the time for which its consumers hold connections (RP-34).
pub const CHANNEL_RETRY_MAX: Duration = Duration::from_secs(2);

/// The channels that a circuit has in a large pool beyond the spread of its links, so that a spare is left after a failure.
pub const SPARE_CHANNELS: usize = 2;

/// The channels that such a circuit gains when none of its relays carries it. With the largest spread, its own relay and one
/// that an operator has chosen, it then has the 16 that a circuit may have.
pub const CHANNELS_ADDED_WHEN_STRANDED: usize = 4;

/// Refusals in a row after which a circuit requests its channel from the next relay. A single one may only mean that a
/// snapshot or a session is a moment late.
pub const CHANNEL_REFUSALS_TO_SKIP: u32 = 2;

/// The longest wait before a skipped relay is asked again: the circuit has other channels, or other relays are asked often.
pub const SKIPPED_CHANNEL_RETRY_MAX: Duration = Duration::from_secs(30);

/// How long a move by `relay rebalance` waits for a new channel: less than the control node waits for the answer.
pub const CHANNEL_WANTED_TIMEOUT: Duration = Duration::from_millis(2_500);

/// How often the move checks for that channel.
pub const CHANNEL_WANTED_CHECK_INTERVAL: Duration = Duration::from_millis(20);

/// How long a relay's notice waits before it is offered again to an actor that is too busy: that has handled hundreds
/// of events by then.
pub const PEER_BUSY_PAUSE: Duration = Duration::from_millis(10);

/// The first wait before a circuit or a control node is dialled again.
pub const DIAL_RETRY_MIN: Duration = Duration::from_millis(200);

/// The longest such wait.
pub const DIAL_RETRY_MAX: Duration = Duration::from_secs(10);

/// Relays that one node holds sessions with: twice what 500 nodes need. Each costs memory and a ping now and then.
pub const SESSIONS_MAX: usize = 64;

/// How long a dial may take with resolving the name.
pub const DIAL_TIMEOUT: Duration = Duration::from_secs(8);

/// How long packets over UDP may stay unanswered until TCP is tried: QUIC repeats a packet that needs an answer
/// sooner.
pub const UDP_SILENCE_MAX: Duration = Duration::from_secs(1);

/// How long a host that has answered over TCP may take to answer over UDP: more than any round trip.
pub const UDP_PROBE_TIMEOUT: Duration = Duration::from_millis(500);

/// How often UDP is tried again while it is blocked; a probe has 1,200 bytes.
pub const UDP_PROBE_INTERVAL_MIN: Duration = Duration::from_secs(15);

/// The same where it has worked again and again for a moment only: each attempt costs a second.
pub const UDP_PROBE_INTERVAL_MAX: Duration = Duration::from_mins(15);

/// UDP that is silent again so soon has not really worked.
pub const UDP_FLAPS_WITHIN: Duration = Duration::from_mins(10);

/// How long a connection for packets over TCP may be silent until another one is tried: less than a session bears.
pub const TCP_SILENCE_MAX: Duration = Duration::from_secs(3);

/// How long packets of channels stay on TCP once UDP works again. The session's ping shows the relay the new address within
/// a second.
pub const TCP_LINGER: Duration = Duration::from_secs(3);

/// How long it may take to connect for packets over TCP.
pub const TCP_CONNECT_TIMEOUT: Duration = Duration::from_secs(3);

/// When a second attempt to connect begins beside the first: by then it is known whether TCP is needed.
pub const SECOND_ATTEMPT_AFTER: Duration = Duration::from_secs(2);

/// How often an address is checked while its answers are overdue. No timer runs for an address that answers.
pub const FALLBACK_TICK: Duration = Duration::from_millis(200);

/// A packet that is sent so soon after another has arrived may only acknowledge it, and needs no answer. QUIC delays
/// acknowledgements by up to 25 ms.
pub const FALLBACK_ACK_WITHIN: Duration = Duration::from_millis(100);

/// Addresses of which a node knows whether UDP reaches them: more than it has relays and control nodes.
pub const FALLBACK_ADDRESSES_MAX: usize = 256;

/// Bytes that wait to be written to one such connection. What exceeds that is lost, which slows QUIC down as a full network does.
pub const TCP_QUEUE_BYTES: usize = 256 << 10;

/// The largest packet on such a connection: nodes of earlier releases fill frames of 9,000 bytes.
pub const TCP_PACKET_BYTES_MAX: usize = 9_000;

/// Connections for packets over TCP at one relay; each has a buffer of 32 KiB.
pub const TCP_STREAMS_MAX: usize = 4_096;

/// The same from one host: a site of many nodes may have a single address.
pub const TCP_STREAMS_PER_HOST_MAX: usize = 512;

/// Those of them that one node keeps when room is short: its present one, and some that it has lost.
pub const TCP_STREAMS_PER_NODE_MAX: usize = 4;

/// Packets on such a connection before a node of the cluster has proved itself: joining takes some dozen.
pub const TCP_STRANGER_PACKETS_MAX: usize = 2_000;

/// A relay closes such a connection after this much silence, or if no node of the cluster has proved itself over it by then. Nodes
/// ping more often, and joining takes less.
pub const TCP_STREAM_IDLE_MAX: Duration = Duration::from_secs(20);

/// How often a relay tries to listen on TCP while it cannot.
pub const TCP_LISTEN_RETRY: Duration = Duration::from_secs(15);
