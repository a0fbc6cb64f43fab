//! Credit-based flow control: how far a flow may get ahead of its reader, and how much all flows of a node may buffer.

use core::time::Duration;

/// Total buffer budget for all flows of a node, in addition to [`CREDIT_BYTES_MIN`] per flow. The flows to one peer can
/// use at most half of the budget, so that a stalled or compromised peer cannot exhaust it.
pub const FLOW_BUDGET_BYTES: u64 = 256 << 20;

/// Data that a flow may have in flight even when the budget is exhausted. This is about as much memory as the
/// connection itself uses.
pub const CREDIT_BYTES_MIN: u64 = 8 << 10;

/// Window of a flow with a slow reader while the budget is not exhausted. This is about the size of one read.
pub const CREDIT_BYTES_SLOW: u64 = 64 << 10;

/// Initial window of a flow, which lets most responses complete in a single round trip.
pub const CREDIT_BYTES_FIRST: u64 = 2 << 20;

/// Amount that a reader must consume without pausing to count as fast. Socket buffers absorb half of this even if
/// nothing reads.
pub const FAST_READER_BYTES: u64 = 768 << 10;

/// A window holds the data that its reader consumes in this time plus [`CREDIT_ROUND_TRIPS`] round trips. This covers a
/// failover and a TCP retransmission.
pub const CREDIT_DURATION: Duration = Duration::from_millis(200);

/// See [`CREDIT_DURATION`].
pub const CREDIT_ROUND_TRIPS: u32 = 4;

/// How long a flow whose window is not full waits before it asks for its reader's progress. Most flows finish sooner.
pub const CREDIT_ASK_DELAY: Duration = Duration::from_millis(50);

/// Maximum number of outstanding progress requests per flow. At this limit, the flow stops sending.
pub const CREDIT_ASKS_MAX: usize = 8;

/// Number of stream writes after which a flow asks for its reader's progress. At most 1,024 writes can then queue
/// behind a lost packet. quinn closes the whole connection only if one stream holds more chunks than that.
pub const CREDIT_WRITES_PER_ASK: u32 = 128;

/// Change in a node's budget usage at which it notifies its peers. A smaller change affects a window by less than 1 %.
pub const CREDIT_USAGE_STEP_BYTES: u64 = 2 << 20;

/// Maximum size of the notices queued for a peer. This is more than all flows of a circuit can have outstanding.
pub const CREDIT_NOTICES_BYTES_MAX: usize = 16 << 20;

/// Delay before the stream for notices is reopened. A peer rejects the stream if a network outage delayed its first
/// frame.
pub const CREDIT_STREAM_RETRY: Duration = Duration::from_secs(1);

/// Maximum number of unsent bytes that the kernel buffers for a flow's reader. Without a limit, it would buffer
/// megabytes of unread data.
pub const FLOW_UNSENT_BYTES_MAX: u32 = 256 << 10;

/// Maximum unacknowledged data from large reads, across all flows of a circuit. The rest of the send window is reserved
/// for small messages.
pub const CIRCUIT_BULK_BYTES_MAX: usize = 8 << 20;

/// Reads below this size count as messages, which do not wait for their turn when a circuit is full.
pub const FLOW_MESSAGE_BYTES: usize = 4 << 10;

/// Two nodes count as near if their round-trip time without queueing is below this value.
pub const NEAR_ROUND_TRIP: Duration = Duration::from_millis(5);

/// Divisor for [`CIRCUIT_BULK_BYTES_MAX`] between near nodes. The result still allows 400 MB/s, and the initial data
/// for many slow readers stays in memory for a long time.
pub const NEAR_DIVISOR: usize = 4;
