//! The limits that apply to copying data, and the reasons for them.

use std::time::Duration;

/// The unit in which files are compared and sent.
pub(crate) const BLOCK: u64 = 64 << 10;
pub(crate) const SECOND: i64 = 1_000_000_000;
/// How long after a change a file can change again without getting a new stamp, either within one tick of the file
/// system's clock or through an asynchronous write.
pub(crate) const RACY_STAMP_WINDOW: i64 = 2 * SECOND;
/// A move rereads files that changed within this time, because there is no later copy to pick up a missed write.
pub(crate) const MOVE_REREAD_WINDOW: i64 = 3600 * SECOND;
/// Largest backward clock step that is tolerated. A smaller step cannot repeat a stamp that was already too old to
/// count as young.
pub(crate) const CLOCK_STEP_MAX: i64 = SECOND;

/// Maximum lengths of a path and of a file name on Linux.
pub(crate) const PATH_BYTES_MAX: usize = 4095;
pub(crate) const NAME_BYTES_MAX: usize = 255;
/// Maximum file size on ext4.
pub(crate) const FILE_BYTES_MAX: u64 = (16 << 40) - 4096;
/// Maximum size of one file's extended attributes, which must fit in a frame.
pub(crate) const ATTRIBUTES_BYTES_MAX: usize = 256 << 10;

/// A batch is complete when its operations or its blocks reach these sizes, which are large enough to be worth a job on
/// a thread.
pub(crate) const BATCH_HEAD_BYTES: usize = 128 << 10;
pub(crate) const BATCH_BYTES: usize = 1 << 20;
/// Maximum sizes of a frame's head and body. They hold a batch plus the largest operation that can complete it.
pub(crate) const HEAD_BYTES_MAX: usize = 512 << 10;
pub(crate) const BODY_BYTES_MAX: usize = BATCH_BYTES + BLOCK as usize;

/// Approximate memory that the index uses per file, excluding its path, and per block.
pub(crate) const ENTRY_WEIGHT: u64 = 320;
pub(crate) const BLOCK_WEIGHT: u64 = 48;
/// Maximum size of an index, for any workload or peer. This is enough for two million files, or a terabyte.
pub(crate) const INDEX_WEIGHT_MAX: u64 = 1 << 30;
/// A standby's listing may be twice the size of the owner's index, plus this allowance.
pub(crate) const LISTING_WEIGHT_SPARE: u64 = 64 << 20;

/// Amount that a thread reads in one job. A job takes milliseconds, so a pause ends on time.
pub(crate) const JOB_BYTES: u64 = 2 << 20;
/// Maximum number of concurrent jobs. This keeps two cores busy while the result of the oldest job is processed.
pub(crate) const JOBS_MAX: usize = 3;
/// Cost of opening a file, expressed as the number of bytes that can be hashed in about the same time.
pub(crate) const OPEN_COST: u64 = 32 << 10;
/// Maximum number of files that are synced individually. Above this, one sync of the file system is cheaper than a
/// device flush per file.
pub(crate) const SINGLE_SYNCS_MAX: usize = 128;

/// Maximum number of passes before the final pass. Each pass must be a quarter smaller than the previous pass, so more
/// would gain little.
pub(crate) const PASSES_MAX: usize = 6;
/// After a pass this small, another pass would not shorten the pause.
pub(crate) const SMALL_PASS: u64 = 4 << 20;
/// Size of the in-memory part of the spool, so that most copies write no blocks to the owner's disk.
pub(crate) const SPOOL_MEMORY: u64 = 16 << 20;
/// Maximum size of the spool. This is more than can be written during a pause of a few seconds.
pub(crate) const SPOOL_BYTES_MAX: u64 = 8 << 30;

/// Fraction of a file system that is kept free for the programs that use it, and the upper bound on that reserve.
pub(crate) const RESERVE_DIVISOR: u64 = 20;
pub(crate) const RESERVE_BYTES_MAX: u64 = 2 << 30;
/// Free space is checked again after this many bytes, because other programs also write to the disk.
pub(crate) const SPACE_CHECK_BYTES: u64 = 4 << 20;
/// Disk space used by a file's name and the unused rest of its last page.
pub(crate) const ENTRY_DISK_BYTES: u64 = 4096;
/// Interval at which a first copy is flushed to disk, so that disk writes overlap with the network transfer.
pub(crate) const WRITE_BACK_BYTES: u64 = 256 << 20;
/// Interval at which a single file in any copy is flushed to disk. It evenly divides a 16 MiB PostgreSQL WAL segment.
pub(crate) const WRITE_BEHIND_BYTES: u64 = 4 << 20;

/// The allocation unit of a file system.
pub(crate) const PAGE: u64 = 4096;
/// Maximum number of files with the same first block that are compared with a new file to detect a rename.
pub(crate) const RENAME_CANDIDATES_MAX: usize = 16;
/// Number of renames that fit in one message, even with maximum-length paths.
pub(crate) const RENAMES_PER_MESSAGE: usize = 48;

/// Earlier copies that are not held are dropped when the vault reaches this multiple of the data's size.
pub(crate) const EARLIER_SPACE_FACTOR: u64 = 2;
/// Maximum number of held copies. Each is listed in every report, and may use as much disk space as all of the data.
pub(crate) const HELD_MAX: usize = 8;
/// Above these thresholds, a root is considered to have lost most of its data if either its size or its number of files
/// has halved.
pub(crate) const DELETION_BYTES_MIN: u64 = 1 << 20;
pub(crate) const DELETION_FILES_MIN: u64 = 100;
/// Below this many files, routine maintenance may rewrite or remove nearly all of them. SQLite has three per database.
pub(crate) const MANY_FILES: u64 = 20;
/// Maintenance leaves at least this fraction of many files unchanged. `VACUUM FULL` of every database leaves a quarter.
pub(crate) const UNCHANGED_FILES_DIVISOR: u64 = 10;
/// How many copies from before routine shrinking are kept. Redis may compact its files many times a day.
pub(crate) const BEFORE_SHRINKAGE_MAX: usize = 3;
/// Maximum amount that a host copies into its vault before it becomes the owner. This delays a move by about a minute.
pub(crate) const COMPLETED_BYTES_MAX: u64 = 8 << 30;
/// How long the loss of an incomplete held copy is reported. There is nothing to fix, and no copy left to release.
pub(crate) const INCOMPLETE_REPORTED_FOR: Duration = Duration::from_hours(24);
/// Number of hashes, or of block locations, that fit in one message.
pub(crate) const HASHES_PER_FRAME: usize = 8_192;
pub(crate) const LOCATIONS_PER_MESSAGE: usize = 8_192;
/// Limits on the symbolic links that point outside the data, which are listed in reports.
pub(crate) const OUTWARD_LINKS_MAX: usize = 32;
pub(crate) const LINK_TEXT_CHARS_MAX: usize = 200;

/// Maximum number of frames queued in each direction. The queue lets the disks and the network work concurrently.
pub(crate) const FRAMES_QUEUED_MAX: usize = 4;
/// Keepalive interval of a host that is busy with its files.
pub(crate) const KEEPALIVE_INTERVAL: Duration = Duration::from_secs(5);
/// Timeout for an unresponsive peer. This is longer than a relay failover, and longer than several lost keepalives.
pub(crate) const IDLE_TIMEOUT: Duration = Duration::from_secs(30);
/// How long a peer may send nothing but keepalives. This is enough to hash the largest supported data on a slow disk.
pub(crate) const STALL_TIMEOUT: Duration = Duration::from_hours(6);
/// Timeout for the last frame to arrive.
pub(crate) const CLOSE_TIMEOUT: Duration = Duration::from_secs(5);
/// Maximum length of a message text from a peer, which is included in reports and logs.
pub(crate) const MESSAGE_CHARS_MAX: usize = 500;
