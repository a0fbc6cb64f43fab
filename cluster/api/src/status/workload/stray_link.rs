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
    /// Describes the problem, as a sentence without a full stop.
    #[must_use]
    pub fn summary(&self) -> String {
        let Self { place, path, target } = self;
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
