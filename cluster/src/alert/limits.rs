//! Every bound of the alerts and its reason.

use core::time::Duration;

pub use crate::deprecated::in_alert_limits::*;

/// The most alerts that are open at a time. More than this have a common cause, and `status` shows no more.
pub const OPEN_MAX: usize = 100;

/// The most open alerts that only one node reports. This is half of an alert message, so a compromised node cannot
/// crowd out other alerts.
pub const OPEN_PER_NODE_MAX: usize = 5;

/// The most problems that are remembered from one node's own reports. Further problems wait until older ones are
/// forgotten.
pub const OBSERVED_PER_NODE_MAX: usize = 500;

/// The most problems that an alert message describes, worst first, so that it fits a phone's screen. The others are
/// counted.
pub const ALERT_PROBLEMS_MAX: usize = 10;
const _: () = assert!(2 * OPEN_PER_NODE_MAX <= ALERT_PROBLEMS_MAX, "no node fills an alert");

/// The most alert messages that wait for delivery. A fleet in trouble produces a few an hour, and old messages are of
/// no use.
pub const OUTBOX_MAX: usize = 20;

/// The longest code or subject of a problem in an alert, in characters.
pub const SUBJECT_CHARACTERS_MAX: usize = 200;

/// The longest message or hint of a problem in an alert, in characters.
pub const MESSAGE_CHARACTERS_MAX: usize = 600;

/// The most consequences that an alert describes, worst first. The others are counted.
pub const CONSEQUENCES_MAX: usize = 8;

/// The longest message of a consequence in an alert, in characters. `status` shows the whole message.
pub const CONSEQUENCE_CHARACTERS_MAX: usize = 240;

/// How long before its cause a problem may appear and still count as a consequence. A node counts as unreachable after
/// 15 s, but its relay is missed sooner.
pub const CAUSE_LAG_MAX: Duration = Duration::from_secs(20);

/// How long after its cause a problem may begin and still count as a consequence; later problems get their own alert.
/// The slowest consequence is the verdict on a server.
pub const CONSEQUENCE_LAG_MAX: Duration = Duration::from_mins(3);

/// The longest gap between two observations across which a problem counts as having lasted.
pub const OBSERVATION_GAP_MAX: Duration = Duration::from_secs(15);

/// How long one delivery of an alert may take. Connecting to a distant mail server takes a few seconds.
pub const DELIVERY_TIMEOUT: Duration = Duration::from_secs(15);

/// The delay before the first retry of a failed alert delivery.
pub const RETRY_MIN: Duration = Duration::from_secs(5);

/// The longest delay between retries of an alert delivery. A receiver that is back gets its messages within this time.
pub const RETRY_MAX: Duration = Duration::from_mins(5);

/// Attempts to deliver an alert message. They span about seven hours, since a receiver may be down for a night.
pub const ATTEMPTS_MAX: u32 = 100;

/// Attempts to deliver an alert message that some receivers already have. They span about twenty minutes, which
/// outlasts greylisting.
pub const PARTIAL_ATTEMPTS_MAX: u32 = 12;

/// The most recipients of an alert mail. Every mail server must accept this many (RFC 5321).
pub const RECIPIENTS_MAX: usize = 100;

/// The most Alertmanager instances that alerts are sent to. A typical cluster has two to five.
pub const ALERTMANAGERS_MAX: usize = 16;

/// How often a heartbeat is sent. Services that watch for them count in minutes.
pub const HEARTBEAT_INTERVAL: Duration = Duration::from_mins(1);

/// How often open alerts are sent again to Alertmanager, which otherwise forgets them.
pub const REMINDER_INTERVAL: Duration = Duration::from_mins(1);

/// How long a resolved alert is sent again to Alertmanager, as it asks of its clients.
pub const END_REPEATED: Duration = Duration::from_mins(5);

/// The longest error text that is kept of a failed alert delivery, in characters.
pub const ERROR_CHARACTERS_MAX: usize = 300;
