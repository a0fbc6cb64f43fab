//! Credit: how far a flow may be ahead of its reader, and what all flows of a node may hold.

use core::time::Duration;

/// What the flows of a node may hold together, beyond [`CREDIT_BYTES_MIN`] each. Those with one peer get half of it, so
/// that a stalled or compromised peer cannot take all of it.
pub const FLOW_BUDGET_BYTES: u64 = 256 << 20;

/// What a flow may have under way even when the budget is used up. It is about the cost of the connection itself.
pub const CREDIT_BYTES_MIN: u64 = 8 << 10;

/// The window of a flow whose reader is slow, while the budget is free: about one read.
pub const CREDIT_BYTES_SLOW: u64 = 64 << 10;

/// The window of a new flow, with which most answers take a single round trip.
pub const CREDIT_BYTES_FIRST: u64 = 2 << 20;

/// What a reader must take without a pause to count as fast. Sockets take half of it even if nobody reads.
pub const FAST_READER_BYTES: u64 = 768 << 10;

/// A window holds what its reader takes within this time and [`CREDIT_ROUND_TRIPS`] round trips. That covers a failover,
/// and a packet that TCP sends again.
pub const CREDIT_DURATION: Duration = Duration::from_millis(200);

/// See [`CREDIT_DURATION`].
pub const CREDIT_ROUND_TRIPS: u32 = 4;

/// How long a flow with room in its window waits before it asks how far its reader is. Most flows end sooner.
pub const CREDIT_ASK_DELAY: Duration = Duration::from_millis(50);

/// The open questions of one flow. With so many it sends no more.
pub const CREDIT_ASKS_MAX: usize = 8;

/// A flow asks after so many writes to its stream. So at most 1,024 wait behind a lost packet, and quinn ends a whole
/// connection only if one stream holds more chunks than that.
pub const CREDIT_WRITES_PER_ASK: u32 = 128;

/// A node tells its peers of a change of this size in its use of the budget. Less changes a window by under 1 %.
pub const CREDIT_USAGE_STEP_BYTES: u64 = 2 << 20;

/// The notices that may wait for a peer: more than all flows of a circuit can have open.
pub const CREDIT_NOTICES_BYTES_MAX: usize = 16 << 20;

/// The pause before the stream for notices is opened again. A peer refuses it if a cut has delayed its first frame.
pub const CREDIT_STREAM_RETRY: Duration = Duration::from_secs(1);

/// The unsent bytes that the kernel keeps for a flow's reader. It would otherwise take megabytes that nobody has read.
pub const FLOW_UNSENT_BYTES_MAX: u32 = 256 << 10;

/// What large reads of all flows may leave unacknowledged in one circuit. The rest of its send window is for small messages.
pub const CIRCUIT_BULK_BYTES_MAX: usize = 8 << 20;

/// A read below this size is a message, which waits for no turn in a circuit that is full.
pub const FLOW_MESSAGE_BYTES: usize = 4 << 10;

/// Two nodes are near if their round trip is shorter than this while no queue stands.
pub const NEAR_ROUND_TRIP: Duration = Duration::from_millis(5);

/// Between near nodes, [`CIRCUIT_BULK_BYTES_MAX`] and the share of new flows are so many times smaller. That still is
/// 400 MB/s, and what a slow crowd takes at first stays in memory for long.
pub const NEAR_DIVISOR: usize = 4;
