//! Limits for on-disk storage and clocks.

use core::time::Duration;

use postroad_core::limits::MESSAGE_BYTES_MAX;

/// Maximum number of operations per database that are queued for the disk. A disk that syncs in 10 ms handles them in
/// one commit.
pub const STORE_QUEUE_OPERATIONS: usize = 8_192;

/// Interval at which a node retries writing to a full disk. Each attempt reads the whole database.
pub const STORE_RETRY_INTERVAL: Duration = Duration::from_secs(5);

/// Maximum number of bytes per database that are buffered in memory until they are synced to disk.
pub const STORE_QUEUE_BYTES: usize = 32 << 20;

/// How long a blocking call waits for the disk. The write stays queued after a timeout, and the database stays open,
/// because cloud disks can stall for minutes and then recover.
pub const STORE_TIMEOUT: Duration = Duration::from_secs(30);

/// How long a write may be pending before the disk is reported as stalled. A busy disk syncs within a few seconds.
#[doc(hidden)]
pub const STORE_STALLED_AFTER: Duration = Duration::from_secs(10);

/// How long a stop or a reload waits for pending writes. A stop then continues without them, and a reload is deferred.
#[doc(hidden)]
pub const STORE_FLUSH_TIMEOUT: Duration = Duration::from_secs(5);

/// Interval at which a node measures its disks. A measurement takes two system calls per path.
#[doc(hidden)]
pub const DISK_MEASURE_INTERVAL: Duration = Duration::from_secs(10);

/// A disk with a smaller percentage of free bytes or inodes is low on space. Copies of data stop at 5% at the earliest,
/// so the warning comes first.
#[doc(hidden)]
pub const DISK_LOW_PERCENT: u64 = 10;

/// A disk with at most this much free space is full. The free space rarely stays at zero, because programs remove their
/// partial files after a failed write.
#[doc(hidden)]
pub const DISK_FULL_BYTES: u64 = 16 << 20;

/// Like [`DISK_FULL_BYTES`], for inodes.
#[doc(hidden)]
pub const DISK_FULL_INODES: u64 = 16;

/// Maximum number of file systems that a node reports. Most hosts have one or two.
#[doc(hidden)]
pub const DISKS_MAX: usize = 16;

/// Maximum number of workloads that are listed for one file system, which keeps reports small.
#[doc(hidden)]
pub const DISK_WORKLOADS_MAX: usize = 8;

/// Size of the Raft log's page cache, from which lagging control nodes are served.
pub const STORE_LOG_CACHE_BYTES: usize = 32 << 20;

/// Size of the page cache for the state and node databases, which are read at startup and rarely afterwards.
pub const STORE_CACHE_BYTES: usize = 8 << 20;

/// Chunk size of a stored snapshot. It is one page less than 1 MiB, so that no space is wasted in the database, whose
/// page sizes are powers of two.
pub const STORE_CHUNK_BYTES: usize = (1 << 20) - 4_096;

/// Maximum size of a stored snapshot with its metadata. This is 16 times the maximum message size.
pub const STORE_SNAPSHOT_BYTES_MAX: usize = 16 * MESSAGE_BYTES_MAX;

/// Maximum key size in a node's own tables. Keys are names and numbers.
pub const STORE_KEY_BYTES_MAX: usize = 1_024;

/// Maximum value size in a node's own tables. The largest value is an accepted snapshot, which arrived as one message.
pub const STORE_VALUE_BYTES_MAX: usize = MESSAGE_BYTES_MAX;

/// How far the wall clock may drift from the boot clock before a control node has to confirm it.
pub const TIME_JUMP_MAX: Duration = Duration::from_mins(5);
