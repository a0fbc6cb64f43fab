//! Limits for backups, restores and re-enrollment.

use core::time::Duration;

/// Maximum size of a backup that can be read. A backup contains the cluster state and the keys for its secrets, encoded
/// in base64.
pub const BACKUP_BYTES_MAX: usize = 24 << 20;

/// The scrypt work factor for a backup's passphrase, as a power of two. It needs 256 MiB and about a second, and is the
/// value that `age` uses.
pub const BACKUP_WORK_FACTOR: u8 = 18;

/// Highest work factor that is accepted from a file. It needs 1 GiB.
pub const BACKUP_WORK_FACTOR_MAX: u8 = 20;

/// Number of versions that a restore skips per second of the backup's age, in addition to the jump in every recovery.
/// On average, a cluster commits less than one entry per second. The rate is kept low because an epoch stores the
/// version in 32 bits.
pub const RESTORE_VERSIONS_PER_SECOND: u64 = 4;

/// Number of node numbers that a restore skips, in addition to one per second of the backup's age. Nodes that joined
/// after the backup already use these numbers.
pub const RESTORE_NODES_SKIPPED: u64 = 1_000;

/// Maximum number of changes since a backup that a restore reports. The report is stored in the cluster state.
pub const RESTORE_FINDINGS_MAX: usize = 500;

/// Interval at which a node that cannot reach a control node asks a relay for one, and at which a restored control node
/// announces its address to the relays. This matches the maximum delay between attempts to connect to a control node.
pub const CONTROL_SEARCH_INTERVAL: Duration = Duration::from_secs(10);

/// How long a node that was re-enrolled on an empty disk neither votes on leases nor requests one. The node has lost
/// the record of its earlier votes, which are binding for up to 40 s.
pub const REENROLMENT_LEASE_PAUSE: Duration = Duration::from_secs(45);

/// How long a control node that is being re-enrolled has to show that it is still running. The joining host waits
/// during this time.
#[doc(hidden)]
pub const REENROLMENT_SILENCE: Duration = Duration::from_secs(2);

/// Minimum interval between audit log entries in which a control node reports that it re-pinned the keys of the other
/// control nodes. A compromised control node can trigger this at will, and must not be able to flood the audit log.
pub const PINNING_AUDIT_INTERVAL: Duration = Duration::from_mins(10);

/// Maximum number of entries in `link.allowed_targets`. Every new connection is checked against all entries.
pub const ALLOWED_TARGETS_MAX: usize = 256;
