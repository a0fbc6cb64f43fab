//! The limits for alerts, and the reasons for them.

use core::time::Duration;

pub use crate::deprecated::in_alert_limits::*;

/// Maximum number of open alerts. A larger number points to a common cause, and `status` has the same limit.
pub const OPEN_MAX: usize = 100;

/// Maximum number of open alerts that are reported by only one node. This is half of what an alert message can hold, so
/// a compromised node cannot crowd out other alerts.
pub const OPEN_PER_NODE_MAX: usize = 5;

/// Maximum number of problems that are tracked from one node's own reports. Additional problems wait until older
/// problems are dropped.
pub const OBSERVED_PER_NODE_MAX: usize = 500;

/// Maximum number of problems described in an alert message, most severe first, so that it fits on a phone screen.
/// Additional problems are only counted.
pub const ALERT_PROBLEMS_MAX: usize = 10;
const _: () = assert!(2 * OPEN_PER_NODE_MAX <= ALERT_PROBLEMS_MAX, "one node must not be able to fill an alert");

/// Maximum number of alert messages queued for delivery. Even a cluster with problems produces only a few per hour, and
/// old messages are not useful.
pub const OUTBOX_MAX: usize = 20;

/// Maximum length of a problem's code or subject in an alert, in characters.
pub const SUBJECT_CHARACTERS_MAX: usize = 200;

/// Maximum length of a problem's message or hint in an alert, in characters.
pub const MESSAGE_CHARACTERS_MAX: usize = 600;

/// Maximum number of consequences described in an alert, most severe first. Additional consequences are only counted.
pub const CONSEQUENCES_MAX: usize = 8;

/// Maximum length of a consequence's message in an alert, in characters. `status` shows the full message.
pub const CONSEQUENCE_CHARACTERS_MAX: usize = 240;

/// How long before its cause a problem may appear and still count as a consequence. A node is considered unreachable
/// after 15 s, but the loss of its relay is detected sooner.
pub const CAUSE_LAG_MAX: Duration = Duration::from_secs(20);

/// How long after its cause a problem may start and still count as a consequence. Later problems get their own alert.
/// The slowest consequence is the verdict on a server.
pub const CONSEQUENCE_LAG_MAX: Duration = Duration::from_mins(3);

/// Maximum gap between two observations of a problem for it to count as continuous.
pub const OBSERVATION_GAP_MAX: Duration = Duration::from_secs(15);

/// Timeout for one attempt to deliver an alert. Connecting to a distant mail server takes a few seconds.
pub const DELIVERY_TIMEOUT: Duration = Duration::from_secs(15);

/// The delay before the first retry of a failed alert delivery.
pub const RETRY_MIN: Duration = Duration::from_secs(5);

/// Maximum delay between retries of an alert delivery. A receiver that has recovered gets its messages within this
/// time.
pub const RETRY_MAX: Duration = Duration::from_mins(5);

/// Maximum number of attempts to deliver an alert message. They span about seven hours, because a receiver may be down
/// overnight.
pub const ATTEMPTS_MAX: u32 = 100;

/// Maximum number of attempts to deliver an alert message that some receivers already have. They span about twenty
/// minutes, which outlasts greylisting.
pub const PARTIAL_ATTEMPTS_MAX: u32 = 12;

/// Maximum number of recipients of an alert email. RFC 5321 requires every mail server to accept this many.
pub const RECIPIENTS_MAX: usize = 100;

/// Maximum number of Alertmanager instances that alerts are sent to. A typical Alertmanager cluster has two to five.
pub const ALERTMANAGERS_MAX: usize = 16;

/// Interval between heartbeats. Heartbeat monitoring services work with intervals of minutes.
pub const HEARTBEAT_INTERVAL: Duration = Duration::from_mins(1);

/// Interval at which open alerts are resent to Alertmanager, which otherwise expires them.
pub const REMINDER_INTERVAL: Duration = Duration::from_mins(1);

/// How long a resolved alert is resent to Alertmanager, as Alertmanager expects of its clients.
pub const END_REPEATED: Duration = Duration::from_mins(5);

/// Maximum length of the stored error for a failed alert delivery, in characters.
pub const ERROR_CHARACTERS_MAX: usize = 300;
