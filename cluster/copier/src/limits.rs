//! Every bound of a copy, with its reason.

use std::time::Duration;

/// The unit in which files are compared and sent.
pub(crate) const BLOCK: u64 = 64 << 10;
pub(crate) const SECOND: i64 = 1_000_000_000;
/// A file may change again without a new stamp: within one tick of its file system, or by an asynchronous write.
pub(crate) const YOUNG: i64 = 2 * SECOND;
/// A move has no later copy that would mend a missed write, so it reads again what has changed within this time.
pub(crate) const MOVE_DOUBT: i64 = 3600 * SECOND;
/// A clock that is set back by less than this cannot repeat a stamp that was no longer young.
pub(crate) const CLOCK_STEP_MAX: i64 = SECOND;

/// What Linux allows.
pub(crate) const PATH_BYTES_MAX: usize = 4095;
pub(crate) const NAME_BYTES_MAX: usize = 255;
/// What ext4 allows.
pub(crate) const FILE_BYTES_MAX: u64 = (16 << 40) - 4096;
/// The extended attributes of one file must fit into a frame.
pub(crate) const ATTRIBUTES_BYTES_MAX: usize = 256 << 10;

/// A batch ends when its operations or its blocks have this size: large enough to make a thread's job worthwhile.
pub(crate) const BATCH_HEAD_BYTES: usize = 128 << 10;
pub(crate) const BATCH_BYTES: usize = 1 << 20;
/// A batch and the largest operation that may end it.
pub(crate) const HEAD_BYTES_MAX: usize = 512 << 10;
pub(crate) const BODY_BYTES_MAX: usize = BATCH_BYTES + BLOCK as usize;

/// About how much memory the index takes for a file, apart from its path, and for a block.
pub(crate) const ENTRY_WEIGHT: u64 = 320;
pub(crate) const BLOCK_WEIGHT: u64 = 48;
/// No workload and no peer makes an index larger: two million files, or a terabyte.
pub(crate) const INDEX_WEIGHT_MAX: u64 = 1 << 30;
/// A standby may list this much more than twice what the owner has.
pub(crate) const LISTING_WEIGHT_SPARE: u64 = 64 << 20;

/// What a thread reads in one job. It takes milliseconds, so a pause ends on time.
pub(crate) const JOB_BYTES: u64 = 2 << 20;
/// Two cores stay busy while the oldest job's result is used.
pub(crate) const JOBS_MAX: usize = 3;
/// Opening a file takes about as long as hashing this much.
pub(crate) const OPEN_COST: u64 = 32 << 10;
/// Beyond this number of files, one sync of their file system is cheaper than a flush of the device for each.
pub(crate) const SINGLE_SYNCS_MAX: usize = 128;

/// Passes before the last. Each must be a quarter smaller than the one before, so more would gain little.
pub(crate) const PASSES_MAX: usize = 6;
/// After a pass this small, another would not shorten the pause.
pub(crate) const SMALL_PASS: u64 = 4 << 20;
/// The start of the spool is memory, so that most copies write no block on the owner's disk.
pub(crate) const SPOOL_MEMORY: u64 = 16 << 20;
/// More than any pause of a few seconds can write.
pub(crate) const SPOOL_BYTES_MAX: u64 = 8 << 30;

/// The part of a file system that stays free for the programs that run there.
pub(crate) const RESERVE_DIVISOR: u64 = 20;
pub(crate) const RESERVE_BYTES_MAX: u64 = 2 << 30;
/// Others write too, so the free space is asked again after this much.
pub(crate) const ROOM_STEP: u64 = 4 << 20;
/// What a name and the rest of its last page take on a disk.
pub(crate) const ENTRY_ROOM: u64 = 4096;
/// A first copy is written back in steps of this size, so that the disk works while the network does.
pub(crate) const WRITE_BACK_BYTES: u64 = 256 << 20;
/// The same for one file of any copy. It divides the 16 MiB of a segment of PostgreSQL's log.
pub(crate) const WRITE_BEHIND_BYTES: u64 = 4 << 20;

/// What a file system allocates at a time.
pub(crate) const PAGE: u64 = 4096;
/// How many files with the same first block are compared with a new one, to find the one that was renamed.
pub(crate) const RENAME_CANDIDATES_MAX: usize = 16;
/// So many renames with the longest paths still fit into one message.
pub(crate) const RENAMES_PER_MESSAGE: usize = 48;

/// Earlier copies that are not held give way when the vault has this many times the size of the data.
pub(crate) const EARLIER_ROOM_FACTOR: u64 = 2;
/// Each held copy is in every report, and may take the room of the whole data.
pub(crate) const HELD_MAX: usize = 8;
/// Above these, a root has lost most of its data if either its size or its number of files has halved.
pub(crate) const DELETION_BYTES_MIN: u64 = 1 << 20;
pub(crate) const DELETION_FILES_MIN: u64 = 100;
/// Below this many files, routine maintenance may rewrite or remove nearly all of them. SQLite has three per database.
pub(crate) const MANY_FILES: u64 = 20;
/// Maintenance leaves at least this fraction of many files unchanged. `VACUUM FULL` of every database leaves a quarter.
pub(crate) const UNCHANGED_FILES_DIVISOR: u64 = 10;
/// How many copies from before routine shrinking are kept. Redis may compact its files many times a day.
pub(crate) const BEFORE_SHRINKAGE_MAX: usize = 3;
/// What a host copies into its vault before it becomes the owner. That delays a move by about a minute.
pub(crate) const COMPLETED_BYTES_MAX: u64 = 8 << 30;
/// How long the loss of an incomplete held copy is reported. There is nothing to fix, and no copy left to release.
pub(crate) const INCOMPLETE_REPORTED_FOR: Duration = Duration::from_hours(24);
/// So many hashes, or locations of blocks, fit into one message.
pub(crate) const HASHES_PER_FRAME: usize = 8_192;
pub(crate) const LOCATIONS_PER_MESSAGE: usize = 8_192;
/// The links that lead out of the data go into reports.
pub(crate) const OUTWARD_LINKS_MAX: usize = 32;
pub(crate) const LINK_TEXT_CHARS_MAX: usize = 200;

/// Frames that wait in each direction, which lets disks and the network work at once.
pub(crate) const FRAMES_QUEUED_MAX: usize = 4;
/// A host that works on its files says so this often.
pub(crate) const ALIVE_EVERY: Duration = Duration::from_secs(5);
/// Longer than a change of relay, and than several lost keepalives.
pub(crate) const SILENCE_MAX: Duration = Duration::from_secs(30);
/// How long a peer may only say that it is alive: enough to hash the largest data on a slow disk.
pub(crate) const STALL_MAX: Duration = Duration::from_hours(6);
/// How long the last frame may take to arrive.
pub(crate) const CLOSING_MAX: Duration = Duration::from_secs(5);
/// A peer's sentence goes into reports and logs.
pub(crate) const SENTENCE_CHARS_MAX: usize = 500;
