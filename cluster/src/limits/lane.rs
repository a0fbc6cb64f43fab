//! Lanes: which flows get one, what they hold, and when they are given up.

use core::time::Duration;

/// A flow that sends this many bytes within [`LANE_RATE_INTERVAL`] gets a lane. A lane pays off after a few hundred KB,
/// and such a flow is likely to send as much again.
pub const LANE_AFTER_BYTES: u64 = 1 << 20;

/// The window over which a flow's rate is measured to decide whether it uses a lane.
pub const LANE_RATE_INTERVAL: Duration = Duration::from_secs(1);

/// A flow leaves its lane when it is this many times slower than the rate that earns a lane, so that it does not flap.
pub const LANE_RATE_HYSTERESIS: u64 = 4;

/// A lane ends after this long with nothing under way, however late its node runs or long its path is. Between near nodes
/// that run on time, two of its [`LANE_RATE_INTERVAL`] have ended it by then.
pub(crate) const LANE_EMPTY_MAX: Duration = Duration::from_secs(3);

/// The largest payload of a lane's record. Smaller records cost more system calls, and larger ones exceed the CPU
/// cache.
pub const LANE_RECORD_BYTES_MAX: usize = 256 << 10;

/// The largest payload that a sender puts into a lane's record. The kernel moves TCP in buffers of just under 64 KiB,
/// and a record of the maximum size would need a fifth buffer, which costs 5 % more.
pub const LANE_RECORD_BYTES_FULL: usize = 250 << 10;

/// The payload that a lane's record may hold however slow its path is: as much as a TLS record.
pub const LANE_RECORD_BYTES_MIN: usize = 16 << 10;

/// How long a record may take at the lane's rate, since none of it is delivered before all of it has arrived.
pub const LANE_RECORD_DURATION: Duration = Duration::from_millis(5);

/// Bytes after which the receiving end of a lane sends an acknowledgement. Each acknowledgement wakes three processes.
pub const LANE_ACK_BYTES: u64 = 1 << 20;

/// How long the receiving end of a lane may delay an acknowledgement: half of the shortest silence that counts as a
/// failure. Every lane pays this cost, whatever its rate.
pub const LANE_ACK_DELAY: Duration = Duration::from_millis(25);

/// The smallest window of a lane, which lets the sender continue while an acknowledgement is in flight.
pub const LANE_WINDOW_BYTES_MIN: usize = 2 * LANE_ACK_BYTES as usize;

/// The largest window of a lane: enough for 400 MB/s at a round trip of 80 ms.
pub const LANE_WINDOW_BYTES_MAX: usize = 32 << 20;

/// The most queueing delay that a lane may cause. TCP alone would fill any queue, and a delay of seconds would cost the
/// node its sessions.
pub const LANE_QUEUE_DELAY_MAX: Duration = Duration::from_millis(500);

/// Bytes that a lane may always have in flight, since other traffic may be causing the queue: one second of the slowest
/// lane.
pub const LANE_IN_FLIGHT_BYTES_MIN: u64 = LANE_AFTER_BYTES / LANE_RATE_HYSTERESIS;

/// The receive buffer of a lane. A record may begin anywhere in its first half.
pub const LANE_RECEIVE_BYTES: usize = 2 * LANE_RECORD_BYTES_MAX;

/// The memory of all lanes of a node. When it is used up, further flows stay on their circuits.
pub const LANES_BYTES_MAX: usize = 256 << 20;

/// The memory that the lanes to one peer may take, so that a compromised peer cannot take all of it.
pub const LANES_BYTES_PER_PEER_MAX: usize = LANES_BYTES_MAX / 2;

/// How often the sending end checks a lane while it waits for an acknowledgement.
pub const LANE_TICK: Duration = Duration::from_millis(25);

/// How often the sending end checks an idle lane, and how often the receiving end reports that its application is not
/// reading.
pub const LANE_IDLE_TICK: Duration = Duration::from_millis(250);

/// A lane has stalled when less than [`LANE_PROGRESS_BYTES`] of its waiting data arrives within this time plus a few
/// round trips. TCP has retransmitted a lost packet twice by then.
pub const LANE_STALL_TIMEOUT: Duration = Duration::from_secs(1);

/// Bytes that must arrive within [`LANE_STALL_TIMEOUT`] to count as progress, so that a relay cannot hold a flow by
/// trickling data.
pub const LANE_PROGRESS_BYTES: u64 = 64 << 10;

/// How long a relay may take to join both ends of a lane. The lane's tokens are valid as long.
pub const LANE_OPEN_TIMEOUT: Duration = Duration::from_secs(3);

/// How long a flow waits before it asks again, after its first request for a lane has failed.
pub const LANE_PAUSE: Duration = Duration::from_secs(1);

/// How long a relay gets no new lanes after losing one. By then the circuits' probes show whether it is dead.
pub const LANE_AVOID_LOST: Duration = Duration::from_secs(2);

/// How long a relay gets no new lanes if it answers probes but cannot carry lanes, because of a firewall, an older
/// release or low speed.
pub const LANE_AVOID_USELESS: Duration = Duration::from_secs(30);

/// For lanes, a relay is as good as the nearest if its round trip is at most 1.5 times as long, plus this allowance for
/// noise.
pub const LANE_FARTHER_MAX: Duration = Duration::from_millis(2);

/// The most lanes that one node may request at a relay: more than the node has memory for.
pub const LANES_PER_NODE_MAX: usize = 2 * LANES_BYTES_MAX / LANE_WINDOW_BYTES_MIN;

/// The most lanes of one relay. Each takes two file descriptors.
pub const RELAY_LANES_MAX: usize = 4_096;

/// Beside a trunk, a flow gets a lane of its own once it has sent this many times [`LANE_AFTER_BYTES`] and received nothing
/// meanwhile. Opening the lane then costs little, and the transfer holds up no other flow's answers.
#[doc(hidden)]
pub const LANE_AFTER_BYTES_BESIDE_TRUNK_FACTOR: u64 = 8;

/// A read is large enough for a trunk from this part of [`LANE_AFTER_BYTES`] on: 16 KiB. Smaller messages cost no more on the
/// circuit, where a lost packet delays no other flow.
#[doc(hidden)]
pub const TRUNK_PIECE_DIVISOR: u64 = 64;

/// The pieces of one flow that may wait for its application. With more, the flow goes on on its stream.
#[doc(hidden)]
pub const TRUNK_FLOW_WINDOW_BYTES: u64 = 2 << 20;

/// What a piece takes of that window beyond its bytes, so that tiny pieces take no more memory than large ones.
#[doc(hidden)]
pub const TRUNK_PIECE_WEIGHT_BYTES: u64 = 128;

/// What may wait for a trunk's lane before flows read no more: one record.
#[doc(hidden)]
pub const TRUNK_QUEUE_BYTES: u64 = LANE_RECORD_BYTES_MAX as u64;

/// What one read takes while a circuit has a trunk: half a record, and a whole answer of 100 kB.
#[doc(hidden)]
pub const TRUNK_READ_BYTES: usize = 124 << 10;

/// Small messages wait in a queue once their round trip has grown by this part of it, and by [`super::RANDOM_LOSS_QUEUE_MIN`].
#[doc(hidden)]
pub const MESSAGE_QUEUE_DIVISOR: u32 = 10;
