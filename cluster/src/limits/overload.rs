//! Overload handling: how a node detects that it is lagging (its lateness), how much it extends its timeouts (the grace
//! period), and how it limits retries.

use core::time::Duration;

/// Number of recent pings from which a node estimates its lateness, which covers about two seconds. It samples the same
/// number of timers.
pub const LATENESS_PINGS: usize = 7;

/// Number of sampled pings that must be late. If only one of two relays is slow, this number is not reached.
pub const LATENESS_PINGS_LATE: usize = 5;

/// Delay at which a ping counts as late. This is half of the minimum acknowledgement timeout.
pub const LATENESS_MIN: Duration = Duration::from_millis(25);

/// How long the lateness of the last ping stays valid. This is longer than any interval between two pings.
pub const LATENESS_VALID_FOR: Duration = Duration::from_secs(30);

/// A session's minimum round-trip time is used as the baseline for one to two times this period. After that, a path
/// that has become longer no longer counts as late.
pub const ROUND_TRIP_BASE_FOR: Duration = Duration::from_secs(30);

/// Ratio of the grace period to the lateness. A peer's response passes through twice as many queues as a ping, and the
/// queues may double before the next ping detects it.
pub const GRACE_FACTOR: u32 = 4;

/// Delay at which a timer counts as late. On a host with an idle CPU, the delay is a tenth of this.
pub const WAKEUP_LATE_MIN: Duration = Duration::from_millis(2);

/// Ratio of the grace period to the lateness of timers. The scheduler favours tasks that use little CPU, so a relay on
/// a saturated host lags far more than a timer.
pub const WAKEUP_GRACE_FACTOR: u32 = 100;

/// Maximum grace period based on late timers. Beyond this, only answered pings show that waiting longer helps.
pub const WAKEUP_GRACE_MAX: Duration = Duration::from_secs(2);

/// How long the grace period from late timers lasts. Timers recover as soon as it takes effect, but the relays' queues
/// take longer to drain.
pub const WAKEUP_GRACE_FOR: Duration = Duration::from_secs(5);

/// How long a node keeps a grace period after its own relay lagged heavily. This is as long as its pings to other
/// relays may wait in that relay's queue. Their responses then show whether the queue remains.
pub(crate) const OWN_RELAY_GRACE_FOR: Duration = GRACE_MAX;

/// For this long after a relay's last response, late probes through other relays give a circuit a grace period.
#[doc(hidden)]
pub const PROBE_GRACE_WITHIN: Duration = Duration::from_secs(5);

/// Ratio of the grace period to a late probe's delay. The queues have only started to grow at that point.
#[doc(hidden)]
pub const PROBE_GRACE_FACTOR: u32 = 16;

/// Maximum grace period based on late probes, and also how long it lasts. By then, the node's pings can detect the same
/// lag.
#[doc(hidden)]
pub const PROBE_GRACE_MAX: Duration = Duration::from_secs(2);

/// How long a slow relay may send no reply at all while one is overdue. Pings overlap, so replies keep arriving while a
/// queue grows or a lost packet is retransmitted. After a longer gap, the relay has probably dropped the session.
#[doc(hidden)]
pub const PING_REPLY_GAP_MAX: Duration = Duration::from_secs(6);

/// Grace period at which a node is considered overloaded, and postpones work that no flow is waiting for.
pub const OVERLOADED_GRACE: Duration = Duration::from_millis(400);

/// Interval at which an overloaded node logs its state.
pub const OVERLOAD_LOG_INTERVAL: Duration = Duration::from_mins(1);

/// Multiple of the grace period that a request or connection attempt gets. The busiest node lags far more than most,
/// and timing out only adds to its load.
pub const TIMEOUT_GRACE_FACTOR: u32 = 4;

/// Maximum time that is added to a peer's timeout. QUIC closes a session after 30 s without traffic.
pub const GRACE_MAX: Duration = Duration::from_secs(20);

/// Maximum extra time for a process that wakes up late from a timeout. It gets as much time as it was late to read the
/// data that arrived in the meantime.
pub const CATCH_UP_MAX: Duration = Duration::from_secs(1);

/// How long an overloaded node postpones comparing the relays for a pair of nodes. Round-trip times are unreliable
/// during overload.
pub const LATE_ASSIGNMENT_PAUSE: Duration = Duration::from_secs(20);

/// The window in which a node counts its retries.
pub const RETRY_SLOT: Duration = Duration::from_millis(100);

/// Maximum number of connection attempts, registrations and channel requests that a node retries per window. This is
/// 500 per second, enough for 100 lost peers. A lagging node retries 20 per second.
pub const RETRIES_PER_SLOT: u32 = 50;

/// Maximum delay that the rate limit adds to a retry. It matters only if retries are repeatedly scheduled and then
/// dropped.
pub const RETRY_DELAY_MAX: Duration = Duration::from_mins(1);
