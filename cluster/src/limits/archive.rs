//! Limits on the size, distribution and retention of release archives.

use core::time::Duration;

/// Maximum size of a release archive. A real archive is about a twentieth of this size, and a debug build is about
/// half.
pub const ARCHIVE_BYTES_MAX: u64 = 256 << 20;

/// Maximum size of the binary in an archive, so that a small file cannot decompress to an unlimited size.
pub const PROGRAM_BYTES_MAX: u64 = 512 << 20;

/// Maximum size of a `.minisig` file. The signature is stored in the Raft log, and is typically 300 bytes.
pub const SIGNATURE_BYTES_MAX: usize = 4 << 10;

/// Maximum number of public keys in `update.keys`. A node lists the keys in every report.
pub const TRUSTED_KEYS_MAX: usize = 8;

/// Maximum number of complete or partial archives that a node keeps. A new archive replaces the oldest. The limit
/// allows two releases with four architectures each.
pub const ARCHIVES_KEPT_MAX: usize = 8;

/// Disk space that must remain free after a release is stored, so that the node can still write to its own databases.
pub const RELEASE_FREE_BYTES_MIN: u64 = 64 << 20;

/// Size of the archive chunk that one request downloads. A node requests one chunk at a time, so reports and votes on
/// the same connection never queue behind more data than this.
pub const ARCHIVE_PART_BYTES: u64 = 256 << 10;

/// Timeout for downloading one chunk from a control node. This allows for connections as slow as 100 kbit/s.
pub const ARCHIVE_PART_TIMEOUT: Duration = Duration::from_secs(25);

/// How long a node keeps retrying if no control node sends it a chunk. This is longer than a control node takes to
/// restart.
pub const ARCHIVE_STALL_MAX: Duration = Duration::from_mins(1);

/// Timeout for a binary to print its version in the trial run, allowing for a busy host.
pub const PROGRAM_TRIAL_TIMEOUT: Duration = Duration::from_secs(20);
