//! Limits on the cluster state and on the reports that nodes send.

use core::time::Duration;

/// Maximum number of nodes in a cluster. Together with the limits on links, this ensures that the cluster state fits in
/// one message.
pub const CLUSTER_NODES_MAX: usize = 4_000;

/// Maximum number of control nodes. Each control node receives every log entry, and having more than 7 adds no safety.
pub const CONTROLS_MAX: usize = 15;

/// Maximum number of links in a cluster, so that the cluster state fits in one message.
pub const LINKS_MAX: usize = 4_000;

/// Maximum number of consumers across all links, so that the cluster state fits in one message.
pub const LINK_CONSUMERS_MAX: usize = 40_000;

/// Maximum number of consumers per link. At the default spread, the circuits of this many consumers and their
/// replacements use all channels of the target's sessions.
pub const CONSUMERS_PER_LINK_MAX: usize = 1_000;

/// Maximum number of unused join tokens. Each token lets a host join, so a higher number indicates a mistake.
pub const TOKENS_OPEN_MAX: usize = 1_000;

/// Maximum number of join tokens on record, including used and expired tokens, so that a joining host can be told why
/// it was rejected. The oldest records are dropped first.
pub const TOKENS_REMEMBERED_MAX: usize = 2_000;

/// Maximum number of audit log entries in the cluster state. Older entries are available only in the logs.
pub const AUDIT_LINES_MAX: usize = 1_000;

/// Maximum number of audit log entries for events that the cluster detected, so that a flapping server cannot push out
/// the record of user actions.
pub const AUDIT_LINES_FOUND_MAX: usize = AUDIT_LINES_MAX / 5;

/// Maximum number of audit log entries from one node that is neither a control node nor an operator, so that it cannot
/// push out other entries.
pub const AUDIT_LINES_OF_A_NODE_MAX: usize = 20;

/// Maximum number of audit log entries from all nodes that are neither control nodes nor operators. This is half of the
/// audit log.
pub const AUDIT_LINES_OF_NODES_MAX: usize = AUDIT_LINES_MAX / 2;

/// Maximum number of changes that a node may propose to one control node within [`PROPOSALS_WINDOW`], unless it is a
/// control node or an operator.
pub const PROPOSALS_PER_NODE_MAX: usize = AUDIT_LINES_OF_A_NODE_MAX;

/// The window in which a node's proposed changes are counted.
pub const PROPOSALS_WINDOW: Duration = Duration::from_mins(1);

/// Maximum number of removed nodes that are recorded as revoked. A node's certificate expires long before this many
/// other nodes are removed.
pub const REVOKED_NODES_MAX: usize = 10_000;

/// Maximum length of an address. This allows a 253-byte DNS name, a colon and a port.
pub const ADDRESS_BYTES_MAX: usize = 259;

/// Maximum length of the reason given for a change, in bytes.
pub const REASON_BYTES_MAX: usize = 200;

/// Maximum number of consecutive attempts by a node to report its changed address or failure domain to the cluster. The
/// node tries again with each later snapshot.
pub const DESCRIPTION_TRIES_MAX: u32 = 8;

/// The number of control nodes that each node stays connected to.
pub const CONTROL_CONNECTIONS: usize = 2;

/// Maximum number of connections between a control node and one node. This allows the current connection, one for a
/// command, and two that are dead but have not timed out. Each may buffer about 80 MiB of requests.
pub const CONTROL_CONNECTIONS_PER_NODE_MAX: usize = 4;

/// Minimum time before a node may fetch the same snapshot again, after it was lost or rejected. The control node has to
/// compute a signature for each fetch.
pub const SNAPSHOT_AGAIN_AFTER: Duration = Duration::from_millis(500);

/// Maximum number of versions by which a node's snapshot may be ahead of a control node or relay. A snapshot that is
/// further ahead is assumed to be signed by a compromised control node that has since been removed.
pub const VERSION_AHEAD_MAX: u64 = 64;

/// How long a leader must have been in office when a drain ends in order to know what the relay still carried. This is
/// three times [`REPORT_INTERVAL_DRAINING`], plus a hop through another control node.
pub const DRAIN_REPORTED_AFTER: Duration = Duration::from_millis(1_500);

/// Interval at which a node reports to the control nodes.
pub const REPORT_INTERVAL: Duration = Duration::from_secs(5);

/// Report interval while a draining relay still carries traffic for the node, so that users can follow the progress.
pub const REPORT_INTERVAL_DRAINING: Duration = Duration::from_millis(400);

/// Interval at which a node checks whether it has reached a pending relay, so that a new relay is ready within about a
/// second.
pub const REPORT_INTERVAL_PENDING: Duration = Duration::from_secs(1);

/// Head start of a node's main control connection over the spare connection, for snapshots and reports. It covers an
/// intercontinental round trip, so the spare connection is used only if the main connection has failed.
pub const SPARE_DELAY: Duration = Duration::from_millis(300);

/// How long a control node waits for the leader to accept a forwarded report. The node's own request must not time out
/// first, or every node would reconnect when a leader fails.
pub const REPORT_FORWARD_TIMEOUT: Duration = Duration::from_secs(2);

/// Size at which a control node stops adding reports to a batch for the leader. This holds the reports of about 500
/// nodes.
pub const REPORT_BATCH_BYTES_MAX: usize = 512 << 10;

/// Time without a report after which a node is considered unreachable. This is three consecutive missed reports.
pub const REPORT_STALE: Duration = Duration::from_secs(15);

/// A node that has stopped reporting is considered unreachable sooner if most of its relays have had no session with it
/// for this long. A restart takes less time than this.
#[doc(hidden)]
pub const SESSIONS_LOST_AFTER: Duration = Duration::from_secs(5);

/// A node that reports the same outdated snapshot for this long is considered stuck. A snapshot normally arrives within
/// a second.
pub const SNAPSHOT_LAG_MAX: Duration = Duration::from_secs(10);

/// Maximum length of the release name that is stored for a node. This is enough for a version number and a commit hash.
pub const RELEASE_CHARS_MAX: usize = 64;

/// How long all nodes must have supported the next format level before the level is raised automatically. Until then,
/// any node can be downgraded. The wait covers a full daily load cycle.
pub const LEVEL_RAISE_WAIT: Duration = Duration::from_hours(24);

/// Maximum number of circuits that a node reports individually. Additional circuits are only counted, to keep the
/// report small.
pub const REPORT_CIRCUITS_MAX: usize = 256;

/// Maximum number of failing targets, and of failing listeners, that a node reports. Each takes about 200 bytes.
pub const REPORT_TARGETS_MAX: usize = 32;

/// Maximum size of a stored node report. This is enough for a node on which every workload fails. A report can be ten
/// times as large in JSON, and other control nodes receive all reports in one message.
pub const REPORT_BYTES_MAX: usize = 256 << 10;

/// Maximum number of links with revoked routes that are kept on record, newest first. Each record adds about 30 bytes
/// to every snapshot.
pub const REVOCATIONS_MAX: usize = 5_000;

/// How long a revocation is kept on record. This is the maximum lifetime of a grant plus the maximum policy lease.
pub const REVOCATION_RETENTION: Duration = Duration::from_hours(224 + 168);

/// A relay that has not applied a revocation within this time is considered stale for the affected routes (RP-35).
pub const REVOCATION_STALE_AFTER: Duration = Duration::from_secs(90);

/// How long a node waits for a relay to receive revocations directly before the node forwards them.
pub const REVOCATION_FORWARD_DELAY_MIN: Duration = Duration::from_secs(2);

/// Jitter for forwarding revocations, so that usually only one node has to forward them.
pub const REVOCATION_FORWARD_JITTER: Duration = Duration::from_secs(8);

/// How long connections that cannot be moved may stay on a draining relay (RP-40).
pub const DRAIN_TIMEOUT: Duration = Duration::from_mins(10);

/// Interval at which the leader renews the policy leases.
pub const POLICY_LEASE_RENEW_INTERVAL: Duration = Duration::from_mins(1);

/// Policy age at which a relay has missed two renewals, and the audit log records that it ran on its last policy
/// (RP-29).
pub const POLICY_STALE_AFTER: Duration = Duration::from_secs(150);

/// Time without contact after which the leader records a remote relay as offline, along with the expiry of its policy
/// (RP-48).
pub const RELAY_OFFLINE_AFTER: Duration = Duration::from_secs(90);

/// Long-poll timeout of a request for the next snapshot, after which the control node responds that there is none.
pub const SNAPSHOT_POLL: Duration = Duration::from_secs(20);

/// Maximum number of circuits that are moved in one round of rebalancing. The remaining circuits are handled in the
/// next round.
pub const REBALANCE_MOVES_MAX: usize = 32;
