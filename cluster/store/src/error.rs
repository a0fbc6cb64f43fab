//! The errors of the store. Each message gives the operation, the cause and the next step.

use std::{fmt, io};

use postroad_cluster::refusal::{Code, code};
use postroad_core::level::Level;

/// Why a store operation failed.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum StoreError {
    /// The disk failed, and the database is now closed. See [`StoreError::Closed`].
    Disk {
        file: &'static str,
        tried: &'static str,
        /// The system's error.
        found: String,
    },
    /// The disk is full. The node database reopens once there is free space. The other databases stay closed, unless
    /// they were told to wait for free space.
    Full {
        file: &'static str,
        tried: &'static str,
        /// The system's error.
        found: String,
    },
    /// An earlier failure closed this database, because it is unknown how much of the failed write reached the disk. A
    /// restart recovers from whatever is on disk.
    Closed {
        file: &'static str,
        /// The first failure.
        reason: String,
    },
    /// The file is a Postroad database, but its content is corrupt.
    Corrupt { file: &'static str, found: String },
    /// The file is not a Postroad database, or is the wrong kind of Postroad database.
    Foreign { file: &'static str, found: String },
    /// The file has a format level that this release cannot read.
    Newer {
        file: &'static str,
        level: Level,
        /// The first release that can read the file, if the header records it.
        release: Option<String>,
    },
    /// The file is missing, although the node's other files exist.
    Missing { file: &'static str },
    /// The writer thread's queue is full, and nothing was written. Retry later.
    Busy { file: &'static str },
    /// A key, value, entry or snapshot exceeds its size limit, and nothing was written.
    TooLarge {
        /// What is too large.
        what: &'static str,
        /// Its size in bytes.
        bytes: usize,
        /// The limit in bytes.
        bytes_max: usize,
    },
    /// The entries are not contiguous with the log, and nothing was written.
    OutOfOrder {
        /// The next index of the log.
        expected: u64,
        /// The index that was given.
        found: u64,
    },
    /// The caller stopped waiting for a slow disk. The write is still queued, and may complete later.
    #[doc(hidden)]
    Pending { file: &'static str },
}

impl StoreError {
    /// The stable code of the error.
    #[must_use]
    pub const fn code(&self) -> Code {
        match self {
            Self::Disk { .. } | Self::Full { .. } => code::STORE_DISK_FAILED,
            Self::Closed { .. } => code::STORE_CLOSED,
            Self::Corrupt { .. } => code::STORE_CORRUPT,
            Self::Foreign { .. } => code::STORE_FOREIGN_FILE,
            Self::Newer { .. } => code::LEVEL_UNSUPPORTED,
            Self::Missing { .. } => code::STORE_FILE_MISSING,
            Self::Busy { .. } | Self::Pending { .. } => code::STORE_BUSY,
            Self::TooLarge { .. } => code::STORE_TOO_LARGE,
            Self::OutOfOrder { .. } => code::STORE_OUT_OF_ORDER,
        }
    }

    #[must_use]
    pub const fn is_full(&self) -> bool {
        matches!(self, Self::Full { .. })
    }

    pub(crate) fn disk(file: &'static str, tried: &'static str, error: &io::Error) -> Self {
        let found = error.to_string();
        match error.kind() {
            io::ErrorKind::StorageFull | io::ErrorKind::QuotaExceeded => Self::Full { file, tried, found },
            _ => Self::Disk { file, tried, found },
        }
    }

    /// Converts a sync error. The result is never [`Self::Full`], because a failed sync reports an earlier failed write
    /// whose pages Linux may already have dropped.
    pub(crate) fn sync(file: &'static str, tried: &'static str, error: &io::Error) -> Self {
        Self::Disk { file, tried, found: error.to_string() }
    }
}

impl fmt::Display for StoreError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Disk { file, tried, found } => write!(
                f,
                "{file}: cannot {tried}: {found}; check that the data directory's disk is healthy and has free space, \
                 then restart the node"
            ),
            Self::Full { file, tried, found } => {
                write!(f, "{file}: cannot {tried}: {found}; free up space on the data directory's disk")
            }
            // The cause comes last, where `shortened` preserves it.
            Self::Closed { file, reason } => write!(
                f,
                "{file}: closed for reads and writes after a failure; fix the cause, then restart the node: {reason}"
            ),
            Self::Corrupt { file, found } => write!(
                f,
                "{file}: damaged: {found}; remove the node from the cluster, move its data directory away to keep \
                 its projects' files, and join it again"
            ),
            Self::Foreign { file, found } => write!(
                f,
                "{file}: not this node's database: {found}; give the node its own data directory (--data), or move \
                 this file away if the node is new"
            ),
            Self::Newer { file, level, release } => {
                let needs =
                    release.as_ref().map_or_else(|| level.releases(), |release| format!("release {release} or later"));
                write!(
                    f,
                    "{file}: has format level {level}, which this binary cannot read; the data is intact and was not \
                     changed; start the node with {needs}"
                )
            }
            Self::Missing { file } => write!(
                f,
                "{file}: missing, although the node's other files exist; put it back, or remove the node from the \
                 cluster, move its data directory away, and join it again"
            ),
            Self::Busy { file } => {
                write!(f, "{file}: the write queue is full because the disk is too slow; try again in a second")
            }
            Self::Pending { file } => {
                write!(f, "{file}: the disk is stalled; the write stays queued, and completes when the disk recovers")
            }
            Self::TooLarge { what, bytes, bytes_max } => {
                write!(f, "a {what} of {bytes} bytes exceeds the limit of {bytes_max}; make it smaller")
            }
            Self::OutOfOrder { expected, found } => write!(
                f,
                "expected log entry {expected}, but got entry {found}; entries must be appended without gaps, after \
                 truncating any entries that they replace"
            ),
        }
    }
}

impl std::error::Error for StoreError {}

#[cfg(test)]
mod tests {
    use postroad_cluster::{limits::REASON_BYTES_MAX, printable::shortened};

    use super::*;

    #[test]
    fn closed_database_error_keeps_its_cause_when_truncated() {
        let reason = "cannot write: No space left on device (os error 28)".to_owned();
        let error = StoreError::Closed { file: "log.redb", reason };
        let restarts = "gave up after 5 restarts in 60 s: ".repeat(4);
        let shown = shortened(&format!("{restarts}{error}"), REASON_BYTES_MAX);
        assert!(shown.contains("No space left on device"), "{shown}");
    }
}
