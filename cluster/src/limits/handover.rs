//! Limits for detaching flows during a handover, buffering their data, and reattaching them.

use core::time::Duration;

use super::{FLOWS_PER_CIRCUIT, LANE_WINDOW_BYTES_MAX};

/// Timeout for a peer to agree to a reload, after which the reload is deferred. During this time, open flows keep
/// running and new connections wait.
pub const DETACH_AGREE_TIMEOUT: Duration = Duration::from_secs(1);

/// Timeout for a peer without flows to agree to a reload. A peer that is down must not delay the reload, and a peer
/// that is up responds sooner.
pub const DETACH_IDLE_TIMEOUT: Duration = Duration::from_millis(250);

/// Timeout for in-flight data to arrive, after which the reload is deferred. Applications are paused during this time.
pub const DETACH_TIMEOUT: Duration = Duration::from_secs(2);

/// Interval at which the outgoing worker checks whether it can continue. Every check adds to the pause of all its
/// flows.
pub const DETACH_CHECK_INTERVAL: Duration = Duration::from_millis(1);

/// Maximum size of a message in the detach exchange. It has nine bytes for each stream that either end of a circuit may
/// have opened.
pub const DETACH_MESSAGE_BYTES_MAX: usize = 2 * 9 * FLOWS_PER_CIRCUIT as usize + 16;

/// How long the outgoing worker waits for its peers to close their circuits. This allows for one retransmission on a
/// short path.
pub const LEAVE_TIMEOUT: Duration = Duration::from_millis(100);

/// Maximum data that a flow buffers for an application that is not reading. Each reload adds the data that was in
/// flight. If a flow would exceed the limit, the reload is deferred.
pub const FLOW_PENDING_BYTES_MAX: usize = 2 * LANE_WINDOW_BYTES_MAX;

/// How long requests for a peer that is replacing its worker are retried rapidly. After that, the normal backoff
/// applies.
pub const RETURN_EXPECTED: Duration = Duration::from_secs(4);

/// Minimum delay between these retries, and between two attempts to attach a flow.
pub const RETURN_RETRY_MIN: Duration = Duration::from_millis(10);

/// Maximum delay between these retries.
pub const RETURN_RETRY_MAX: Duration = Duration::from_millis(500);

/// Interval at which the target of a detached flow asks whether the consumer still has the flow. Nearly all flows are
/// reattached sooner.
pub const ATTACH_INQUIRY_INTERVAL: Duration = Duration::from_secs(2);
