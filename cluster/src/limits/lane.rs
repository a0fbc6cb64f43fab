//! Limits that determine which flows get a lane, how much a lane buffers, and when it is closed.

use core::time::Duration;

/// A flow that sends this many bytes within [`LANE_RATE_INTERVAL`] gets a lane. A lane pays off after a few hundred KB,
/// and a flow this fast is likely to send as much again.
pub const LANE_AFTER_BYTES: u64 = 1 << 20;

/// The window over which a flow's rate is measured to decide whether it uses a lane.
pub const LANE_RATE_INTERVAL: Duration = Duration::from_secs(1);

/// A flow leaves its lane when its rate falls below the threshold for a lane divided by this number. The hysteresis
/// prevents flapping.
pub const LANE_RATE_HYSTERESIS: u64 = 4;

/// A lane is closed after this long with no data in flight, regardless of the node's lag or the path's latency. Between
/// near nodes without lag, it has already been closed after twice [`LANE_RATE_INTERVAL`].
pub(crate) const LANE_EMPTY_MAX: Duration = Duration::from_secs(3);

/// Maximum payload of a lane record. Smaller records need more system calls, and larger records exceed the CPU cache.
pub const LANE_RECORD_BYTES_MAX: usize = 256 << 10;

/// Maximum payload that a sender puts in a lane record. The kernel handles TCP data in buffers of just under 64 KiB, so
/// a maximum-size record would need a fifth buffer, which costs 5 % more.
pub const LANE_RECORD_BYTES_FULL: usize = 250 << 10;

/// Payload size that is always allowed for a lane record, however slow the path is. This is the size of a TLS record.
pub const LANE_RECORD_BYTES_MIN: usize = 16 << 10;

/// Maximum time to transmit one record at the lane's rate, because a record is delivered only when it has fully
/// arrived.
pub const LANE_RECORD_DURATION: Duration = Duration::from_millis(5);

/// Bytes after which the receiving end of a lane sends an acknowledgement. Each acknowledgement wakes three processes.
pub const LANE_ACK_BYTES: u64 = 1 << 20;

/// How long the receiving end of a lane may delay an acknowledgement. This is half of the minimum acknowledgement
/// timeout. Every lane pays this cost, regardless of its rate.
pub const LANE_ACK_DELAY: Duration = Duration::from_millis(25);

/// Minimum window of a lane, which lets the sender continue while an acknowledgement is in flight.
pub const LANE_WINDOW_BYTES_MIN: usize = 2 * LANE_ACK_BYTES as usize;

/// Maximum window of a lane. This is enough for 400 MB/s at a round-trip time of 80 ms.
pub const LANE_WINDOW_BYTES_MAX: usize = 32 << 20;

/// Maximum queueing delay that a lane may cause. TCP alone would fill any queue, and a delay of seconds would make the
/// node's sessions time out.
pub const LANE_QUEUE_DELAY_MAX: Duration = Duration::from_millis(500);

/// Data that a lane may always have in flight, because other traffic may be causing the queue. This is one second of
/// data at the minimum rate of a lane.
pub const LANE_IN_FLIGHT_BYTES_MIN: u64 = LANE_AFTER_BYTES / LANE_RATE_HYSTERESIS;

/// Size of a lane's receive buffer. A record may start anywhere in the first half.
pub const LANE_RECEIVE_BYTES: usize = 2 * LANE_RECORD_BYTES_MAX;

/// Memory budget for all lanes of a node. When it is exhausted, additional flows stay on their circuits.
pub const LANES_BYTES_MAX: usize = 256 << 20;

/// Memory budget for the lanes to one peer, so that a compromised peer cannot exhaust the node's budget.
pub const LANES_BYTES_PER_PEER_MAX: usize = LANES_BYTES_MAX / 2;

/// How often the sending end checks a lane while it waits for an acknowledgement.
pub const LANE_TICK: Duration = Duration::from_millis(25);

/// How often the sending end checks an idle lane, and how often the receiving end reports that its application is not
/// reading.
pub const LANE_IDLE_TICK: Duration = Duration::from_millis(250);

/// A lane is considered stalled if less than [`LANE_PROGRESS_BYTES`] of its pending data arrives within this time plus
/// a few round trips. By then, TCP has retransmitted a lost packet twice.
pub const LANE_STALL_TIMEOUT: Duration = Duration::from_secs(1);

/// Bytes that must arrive within [`LANE_STALL_TIMEOUT`] to count as progress, so that a relay cannot hold a flow by
/// trickling data.
pub const LANE_PROGRESS_BYTES: u64 = 64 << 10;

/// Timeout for a relay to connect both ends of a lane. The lane's tokens are valid for the same time.
pub const LANE_OPEN_TIMEOUT: Duration = Duration::from_secs(3);

/// Delay before a flow retries after its first request for a lane failed.
pub const LANE_PAUSE: Duration = Duration::from_secs(1);

/// How long a relay is avoided for new lanes after it loses a lane. By then, the circuits' probes show whether it is
/// down.
pub const LANE_AVOID_LOST: Duration = Duration::from_secs(2);

/// How long a relay is avoided for new lanes if it responds to probes but cannot carry lanes, because of a firewall, an
/// older release or low speed.
pub const LANE_AVOID_USELESS: Duration = Duration::from_secs(30);

/// Allowance for noise when a relay is chosen for a lane. A relay is as good as the nearest relay if its round-trip
/// time is at most 1.5 times as long, plus this allowance.
pub const LANE_FARTHER_MAX: Duration = Duration::from_millis(2);

/// Maximum number of lanes that one node may request from a relay. This is more than the node has memory for.
pub const LANES_PER_NODE_MAX: usize = 2 * LANES_BYTES_MAX / LANE_WINDOW_BYTES_MIN;

/// Maximum number of lanes per relay. Each lane uses two file descriptors.
pub const RELAY_LANES_MAX: usize = 4_096;

/// While a trunk exists, a flow gets its own lane after it has sent this many times [`LANE_AFTER_BYTES`] without
/// receiving anything. At that point, opening a lane is relatively cheap, and keeps the transfer from delaying the
/// responses of other flows.
#[doc(hidden)]
pub const LANE_AFTER_BYTES_BESIDE_TRUNK_FACTOR: u64 = 8;

/// A read is sent on a trunk if it is at least [`LANE_AFTER_BYTES`] divided by this number, which is 16 KiB. Smaller
/// messages are just as cheap on the circuit, where a lost packet does not delay other flows.
#[doc(hidden)]
pub const TRUNK_PIECE_DIVISOR: u64 = 64;

/// Maximum size of the trunk pieces that are buffered for one flow's application. Above this, the flow continues on its
/// own stream.
#[doc(hidden)]
pub const TRUNK_FLOW_WINDOW_BYTES: u64 = 2 << 20;

/// Overhead that each piece counts against the flow's trunk window, so that tiny pieces do not use more memory than
/// large pieces.
#[doc(hidden)]
pub const TRUNK_PIECE_WEIGHT_BYTES: u64 = 128;

/// Data that may be queued for a trunk's lane before flows stop reading. This is one record.
#[doc(hidden)]
pub const TRUNK_QUEUE_BYTES: u64 = LANE_RECORD_BYTES_MAX as u64;

/// Size of one read while a circuit has a trunk. This is half a record, and holds a complete 100 kB response.
#[doc(hidden)]
pub const TRUNK_READ_BYTES: usize = 124 << 10;

/// Small messages are considered queued once their round-trip time has grown by one divided by this number, and by at
/// least [`super::RANDOM_LOSS_QUEUE_MIN`].
#[doc(hidden)]
pub const MESSAGE_QUEUE_DIVISOR: u32 = 10;
