//! Limits for the Raft group.

use core::time::Duration;

use postroad_core::limits::MESSAGE_BYTES_MAX;

/// Maximum size of a command that the control plane accepts. An entry is sent and stored in one piece. Real commands
/// are smaller than 20 KiB.
pub const RAFT_COMMAND_BYTES_MAX: usize = 512 << 10;

/// Maximum total size of the log entries in one Raft message, unless a single entry is larger. A slow path can carry
/// this much within an election timeout.
pub const RAFT_APPEND_BYTES_MAX: usize = 1 << 20;

/// Maximum number of log entries in one Raft message.
pub const RAFT_APPEND_ENTRIES_MAX: u64 = 256;

/// The size of the chunks in which a Raft snapshot is sent.
pub const RAFT_CHUNK_BYTES: usize = 1 << 20;

/// Maximum size of a state snapshot. It is decoded as one message, and a member reassembles one snapshot at a time in
/// memory.
pub const RAFT_SNAPSHOT_BYTES_MAX: usize = MESSAGE_BYTES_MAX;

/// Timeout for acknowledging one chunk of a Raft snapshot. For the last chunk, this includes installing the snapshot.
pub const RAFT_CHUNK_TIMEOUT: Duration = Duration::from_secs(10);

/// Number of chunk retries before the transfer of a Raft snapshot starts over.
pub const RAFT_CHUNK_RETRIES: u32 = 8;

/// How long a proposal waits before its outcome is reported as unknown.
pub const RAFT_PROPOSE_TIMEOUT: Duration = Duration::from_secs(10);

/// Maximum number of pending proposals. Additional proposals are rejected immediately.
pub const RAFT_PROPOSALS_MAX: usize = 1_024;

/// How long a read waits for this control node to apply everything that was acknowledged before the read.
pub const RAFT_READ_TIMEOUT: Duration = Duration::from_secs(5);

/// How long a membership change waits to be committed before its outcome is reported as unknown.
pub const RAFT_CHANGE_TIMEOUT: Duration = Duration::from_secs(15);

/// Maximum number of log entries by which a control node may lag when it becomes a voter. A larger lag would delay
/// every commit.
pub const RAFT_PROMOTE_LAG_MAX: u64 = 64;

/// Maximum number of voting control nodes. With more voters, every change would wait for more disks, with little gain
/// in safety.
pub const CONTROL_VOTERS_MAX: usize = 7;

/// Number of log entries after which a Raft snapshot is taken, so that older entries can be deleted.
pub const RAFT_SNAPSHOT_ENTRIES: u64 = 4_096;

/// Number of log entries from before a snapshot that are kept, so that a restarted member does not need a full
/// snapshot.
pub const RAFT_KEEP_ENTRIES: u64 = 1_024;

/// Maximum number of messages and calls queued for the Raft group's task.
pub const RAFT_QUEUE_MAX: u64 = 1_024;

/// Highest Raft term or index that is accepted. No real cluster reaches it, and the next number must not overflow.
pub const RAFT_NUMBER_MAX: u64 = 1 << 62;

/// Amount by which the cluster's version jumps when a single control node recovers the cluster. The jump is larger than
/// anything the lost control nodes could have committed, so that nodes accept the new versions.
pub const RECOVERY_VERSION_JUMP: u64 = 1 << 20;

/// How long a command waits for a leader. An election takes a few seconds, and a joining node must get a response
/// before it times out.
pub const AWAIT_LEADER_TIMEOUT: Duration = Duration::from_secs(8);
