//! Every bound of supervision, mailboxes, journals and messages, with its reason.

use core::time::Duration;

/// Restarts of a supervisor's children within [`SUPERVISION_WINDOW`] before the supervisor itself fails. More restarts
/// are unlikely to help.
pub const SUPERVISION_RESTARTS_MAX: usize = 5;

/// The window in which restarts of actors are counted, and the uptime after which an actor's backoff is reset.
pub const SUPERVISION_WINDOW: Duration = Duration::from_mins(1);

/// The shortest wait before an actor is restarted, so that a single failure goes unnoticed.
pub const SUPERVISION_BACKOFF_MIN: Duration = Duration::from_millis(100);

/// The longest wait before an actor is restarted. A longer wait would itself be an outage.
pub const SUPERVISION_BACKOFF_MAX: Duration = Duration::from_secs(10);

/// How long a killed actor may take to exit. Killing takes microseconds, unless the actor is stuck in an event.
pub const SUPERVISION_KILL_WITHIN: Duration = Duration::from_secs(1);

/// How long an actor may take to stop before it is killed. Stopping does not wait for I/O.
pub const ACTOR_STOP_WITHIN: Duration = Duration::from_secs(5);

/// How long a supervisor may take to stop all its children one by one.
pub const SUPERVISOR_STOP_WITHIN: Duration = Duration::from_mins(1);

/// The most children of one supervisor: ten thousand, with headroom.
pub const SUPERVISOR_CHILDREN_MAX: usize = 16_384;

/// The most requests that wait in an actor's mailbox; more are refused as busy. A slow actor needs about a second for
/// them.
pub const MAILBOX_REQUESTS_MAX: usize = 1_024;

/// The most state updates with different keys that wait in an actor's mailbox. An actor may follow a few thousand
/// objects.
pub const MAILBOX_STATES_MAX: usize = 4_096;

/// The most timers, exits and results that wait in an actor's mailbox. The actor requested them itself, so more is a
/// defect and fails the actor.
pub const MAILBOX_RESERVED_MAX: usize = 8_192;

/// Events that an actor handles in one batch, before it checks for a stop and lets other actors run.
pub const MAILBOX_BATCH: usize = 32;

/// The most tasks that one actor has under way. More indicate a leak.
pub const ACTOR_TASKS_MAX: usize = 1_024;

/// The most timers that one actor has set.
pub const ACTOR_TIMERS_MAX: usize = 4_096;

/// The most outside callers that wait for an answer from one actor.
pub const ACTOR_ASKS_MAX: usize = 256;

/// Events that an actor's journal keeps; enough to see what led to a failure.
pub const JOURNAL_ENTRIES_MAX: usize = 256;

/// Events between two checkpoints of an actor's journal, and so the most that a replay has to repeat.
pub const JOURNAL_CHECKPOINT_EVERY: usize = 64;

/// Bytes of events and effects in one journal: the journals of 10,000 actors stay under 1 GiB. Checkpoints come on top, at
/// most [`JOURNAL_ENTRIES_MAX`] / [`JOURNAL_CHECKPOINT_EVERY`].
pub const JOURNAL_BYTES_MAX: usize = 64 << 10;

/// How far an actor's published state may lag behind its real state. People notice no shorter delay, and each update
/// costs a copy.
pub const PUBLISH_EVERY: Duration = Duration::from_millis(100);

/// How often in a row an actor that was idle may publish its state at once. A timer's event and the answer that follows it
/// then need no further wake-up to be published.
pub const PUBLISH_BURST: u32 = 4;

/// Restarts that are remembered for each actor.
pub const RESTART_HISTORY_MAX: usize = 16;

/// Bytes of an actor's state before a failure that are kept as text with the restart. The journal has the whole state.
pub const RESTART_STATE_BYTES_MAX: usize = 16 << 10;

/// Permanently failed actors whose state and journal are kept for inspection.
pub const POST_MORTEMS_MAX: usize = 64;

/// Steps of sampled traces that a node keeps in addition to the journals: a few minutes of continuous tracing.
pub const TRACE_STEPS_MAX: usize = 1_024;

/// The largest message that a node reads, so that a sender cannot fill its memory.
pub const MESSAGE_BYTES_MAX: usize = 8 << 20;
