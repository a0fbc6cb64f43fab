//! The limits for updates, and the reasons for them.

use core::time::Duration;

/// Maximum number of architectures in one update. A control node keeps the archives of two releases with this many
/// architectures.
pub const ARCHITECTURES_MAX: usize = 4;

/// Maximum number of nodes that are updated concurrently. All of these nodes download the archive from the control
/// nodes at the same time.
pub const BATCH_MAX: u32 = 100;

/// Default time for which the first node of each architecture must run the new binary before the next node is updated.
/// If the new binary keeps crashing during this time, the supervisor rolls back to the previous binary.
pub const OBSERVE_DEFAULT: Duration = Duration::from_secs(30);

/// Maximum observation period for the first node. Relays are not rebalanced while an update is running, so pause the
/// update if you need more time.
pub const OBSERVE_MAX: Duration = Duration::from_hours(1);

/// Maximum length of a note about a node, in characters. Notes are stored in the Raft log, and may quote the node's own
/// message.
pub const NOTE_CHARS_MAX: usize = 500;

/// Timeout for a node to download, verify and test a release. This is enough to download 12 MiB at 200 kbit/s.
pub const PREPARE_TIMEOUT: Duration = Duration::from_mins(15);

/// How long a relay waits for other control nodes and voters to return, and how long it may take to resume voting
/// itself. A restart takes seconds, so a longer wait means that an operator has to step in.
pub const VOTES_TIMEOUT: Duration = Duration::from_mins(3);

/// How long an update waits for flows that cannot be moved off a relay, before the relay disconnects them. This is
/// three times the timeout of a manual drain, because no operator chose when the drain starts.
pub const RELAY_DRAIN_TIMEOUT: Duration = Duration::from_mins(30);

/// How long an update waits for flows to move off a control node's relay. After this time, the node is updated even if
/// its relay still carries flows. Those flows are paused, but not disconnected.
pub const LOCAL_DRAIN_TIMEOUT: Duration = Duration::from_mins(5);

/// Timeout from the order to update a node until the node reports the outcome. This covers all deferred handovers and a
/// rollback.
pub const REPLACE_TIMEOUT: Duration = Duration::from_mins(5);

/// Maximum number of attempts at a handover that the node's connections defer. A peer that is only busy responds within
/// this many attempts.
pub const HANDOVER_TRIES_MAX: u32 = 3;

/// Delay between handover attempts, which lets the connections catch up.
pub const HANDOVER_PAUSE: Duration = Duration::from_secs(5);

/// Interval at which the leader checks the reports, and a node checks its handover, while an update needs it. This
/// delays each phase on each node by at most one interval.
pub const CHECK_INTERVAL: Duration = Duration::from_millis(250);

/// How long a node reports a restart of its worker. The problem clears at most this long after its cause is gone.
pub const RESTARTS_WINDOW: Duration = Duration::from_mins(15);

/// The minimum time for which a worker must run before a crash loop counts as ended. It is many times the supervisor's
/// longest backoff, and longer than a worker takes to start and to be detected as hung.
pub(super) const RESTARTS_QUIET_MIN: Duration = Duration::from_mins(3);

/// Number of worker restarts within the window that is reported as a problem. One or two may be accidental, or caused
/// by an operator.
pub const RESTARTS_MIN: u32 = 3;
