//! The limits for supervision, mailboxes, journals and messages, and the reasons for them.

use core::time::Duration;

/// Maximum number of restarts of a supervisor's children within [`SUPERVISION_WINDOW`] before the supervisor itself
/// fails. More restarts are unlikely to help.
pub const SUPERVISION_RESTARTS_MAX: usize = 5;

/// The window in which restarts of actors are counted, and the uptime after which an actor's backoff is reset.
pub const SUPERVISION_WINDOW: Duration = Duration::from_mins(1);

/// Minimum delay before an actor is restarted. It is short, so that a single failure goes unnoticed.
pub const SUPERVISION_BACKOFF_MIN: Duration = Duration::from_millis(100);

/// Maximum delay before an actor is restarted. A longer delay would itself be an outage.
pub const SUPERVISION_BACKOFF_MAX: Duration = Duration::from_secs(10);

/// How long a killed actor may take to exit. Killing takes microseconds, unless the actor is stuck in an event.
pub const SUPERVISION_KILL_WITHIN: Duration = Duration::from_secs(1);

/// How long an actor may take to stop before it is killed. Stopping does not wait for I/O.
pub const ACTOR_STOP_WITHIN: Duration = Duration::from_secs(5);

/// How long a supervisor may take to stop all its children one by one.
pub const SUPERVISOR_STOP_WITHIN: Duration = Duration::from_mins(1);

/// Maximum number of children per supervisor. This allows ten thousand, with headroom.
pub const SUPERVISOR_CHILDREN_MAX: usize = 16_384;

/// Maximum number of requests in an actor's mailbox. Additional requests are rejected as busy. A slow actor needs about
/// a second to handle this many.
pub const MAILBOX_REQUESTS_MAX: usize = 1_024;

/// Maximum number of state updates with distinct keys in an actor's mailbox. An actor may watch a few thousand objects.
pub const MAILBOX_STATES_MAX: usize = 4_096;

/// Maximum number of timers, exits and results in an actor's mailbox. The actor requested these itself, so exceeding
/// the limit is a bug and fails the actor.
pub const MAILBOX_RESERVED_MAX: usize = 8_192;

/// Number of events that an actor handles in one batch, before it checks for a stop request and yields to other actors.
pub const MAILBOX_BATCH: usize = 32;

/// Maximum number of running tasks per actor. More tasks indicate a leak.
pub const ACTOR_TASKS_MAX: usize = 1_024;

/// Maximum number of active timers per actor.
pub const ACTOR_TIMERS_MAX: usize = 4_096;

/// Maximum number of external callers that wait for a response from one actor.
pub const ACTOR_ASKS_MAX: usize = 256;

/// Number of events that an actor's journal keeps. This is enough to see what led to a failure.
pub const JOURNAL_ENTRIES_MAX: usize = 256;

/// Number of events between two checkpoints in an actor's journal, which is also the most that a replay has to repeat.
pub const JOURNAL_CHECKPOINT_EVERY: usize = 64;

/// Maximum size of the events and effects in one journal, so that the journals of 10,000 actors stay below 1 GiB. This
/// excludes checkpoints, of which there are at most [`JOURNAL_ENTRIES_MAX`] / [`JOURNAL_CHECKPOINT_EVERY`].
pub const JOURNAL_BYTES_MAX: usize = 64 << 10;

/// How far an actor's published state may lag behind its actual state. Users do not notice a delay this short, and each
/// update costs a copy.
pub const PUBLISH_EVERY: Duration = Duration::from_millis(100);

/// How many times in a row a previously idle actor may publish its state immediately. A timer event and the response
/// that follows it can then be published without another wake-up.
pub const PUBLISH_BURST: u32 = 4;

/// Number of restarts that are kept in each actor's history.
pub const RESTART_HISTORY_MAX: usize = 16;

/// Maximum size of the text dump of an actor's state before a failure, which is stored with the restart. The journal
/// has the complete state.
pub const RESTART_STATE_BYTES_MAX: usize = 16 << 10;

/// Maximum number of permanently failed actors whose state and journal are kept for inspection.
pub const POST_MORTEMS_MAX: usize = 64;

/// Maximum number of steps from sampled traces that a node keeps in addition to the journals. This covers the takeovers
/// of all workloads of a lost host, at about six steps each.
pub const TRACE_STEPS_MAX: usize = 4_096;

/// Maximum size of a message that a node reads, so that a sender cannot exhaust its memory.
pub const MESSAGE_BYTES_MAX: usize = 8 << 20;
