//! Symbolic links whose targets are not included in any copy, as shown by `check` and in the status.

use postroad_cluster::{limits::REASON_BYTES_MAX, printable::cleaned, workload::archivist::view::StrayLink};
use serde::{Deserialize, Serialize};

/// A symbolic link in the data that points to files outside the data.
#[doc(hidden)]
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
#[non_exhaustive]
pub struct StrayLinkStatus {
    /// The volume or directory that contains the link.
    pub place: String,
    /// The link's path within that volume or directory. If it is empty, `place` is a single database file, and `target`
    /// is the suffix of its journal.
    pub path: String,
    /// The link's target. If it is empty, `path` names a kind of volatile data in `place`.
    pub target: String,
}

impl From<&StrayLink> for StrayLinkStatus {
    /// Sanitizes the strings, because they come from another host whose programs control the file names.
    fn from(link: &StrayLink) -> Self {
        Self {
            place: cleaned(&link.root.to_string(), REASON_BYTES_MAX),
            path: cleaned(&link.path, REASON_BYTES_MAX),
            target: cleaned(&link.target, REASON_BYTES_MAX),
        }
    }
}

impl StrayLinkStatus {
    /// Whether this is data that a database keeps only across a clean shutdown. It raises no alert, because caches use
    /// such data on purpose.
    #[doc(hidden)]
    #[must_use]
    pub const fn is_volatile(&self) -> bool {
        self.target.is_empty()
    }

    /// Whether this is the journal of a single-file database.
    #[must_use]
    pub const fn is_journal(&self) -> bool {
        self.path.is_empty() && !self.is_volatile()
    }

    /// Names the volatile data that is lost.
    pub(super) fn volatile_loss(&self) -> &'static str {
        if self.path == StrayLink::UNLOGGED_TABLES {
            "all rows of unlogged tables"
        } else {
            "all Redis writes since its last snapshot"
        }
    }

    /// Describes the problem, as a sentence without a full stop.
    #[must_use]
    pub fn summary(&self) -> String {
        let Self { place, path, target } = self;
        if self.is_volatile() {
            let cause = if path == StrayLink::UNLOGGED_TABLES {
                "has unlogged PostgreSQL tables"
            } else {
                "has no Redis append-only file"
            };
            return format!("{place} {cause}, so a promotion or a restore loses {}", self.volatile_loss());
        }
        if path.is_empty() {
            return format!(
                "{place} is a single SQLite file, and its {target} file is not copied, so a copy can miss committed \
                 rows or be corrupt"
            );
        }
        format!("{path} in {place} is a symbolic link to {target}, and the files there are not copied")
    }

    /// Returns the hint for fixing this entry.
    #[doc(hidden)]
    #[must_use]
    pub fn remedy(&self, workload: &str, has_containers: bool) -> String {
        if self.is_volatile() {
            let step = if self.path == StrayLink::UNLOGGED_TABLES {
                "To keep a table's rows in later copies and backups, run ALTER TABLE NAME SET LOGGED"
            } else {
                // Redis starts empty if the setting is only changed in its configuration.
                "To keep those writes, run CONFIG SET appendonly yes in the running Redis and wait for the rewrite to \
                 finish. Only then add that setting to its configuration"
            };
            return step.to_owned();
        }
        if !self.path.is_empty() {
            return Self::next_step(workload, has_containers);
        }
        let step = if has_containers { "mount that directory" } else { "pass that directory to --data-in" };
        format!(
            "Keep the database and its journal in one directory, and {step} instead of the file. To move the database, \
             stop the writes and export it with SQLite's .backup command inside the workload, because the file alone \
             may be incomplete"
        )
    }

    /// Returns the hint for fixing such a link.
    #[must_use]
    pub fn next_step(workload: &str, has_containers: bool) -> String {
        let flag = if has_containers { "--mount NAME=data" } else { "--data-in DIRECTORY" };
        format!(
            "Stop the workload and replace the link with those files, or include them in the copies: postroad \
             workload set {workload} {flag}"
        )
    }
}
