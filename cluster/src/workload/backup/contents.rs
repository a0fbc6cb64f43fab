//! Summarizes the contents of a backup, and detects when most of the data has been lost since the previous backup.
//!
//! The copier makes the same checks for each copy to a standby. They are repeated for backups, because a workload on a
//! single host has no standby.

use postroad_core::time::WallTime;
use serde::{Deserialize, Serialize};

use crate::{
    id::{NodeId, Version},
    printable::cleaned,
    workload::{archivist::stray_link::StrayLink, data::DataRoot},
};

/// Below this size, a drop in bytes counts as a loss only if files were also lost, because a small status file can
/// shrink a lot in normal use.
const LOSS_BYTES_MIN: u64 = 1 << 20;

/// Below this count, a drop in files counts as a loss only if bytes were also lost, because lock files come and go.
const LOSS_FILES_MIN: u64 = 100;

/// The maximum number of stray links that the log stores per workload, and the maximum length of their paths.
pub const STRAY_LINKS_MAX: usize = 3;
const LINK_BYTES_MAX: usize = 200;

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Totals {
    pub files: u64,
    pub bytes: u64,
}

/// The size of one volume or directory in a backup.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct RootSize {
    pub root: DataRoot,
    pub all: Totals,
    /// The totals excluding the files that [`is_transient`] recognizes.
    pub lasting: Totals,
    /// Identifies the directory. The value changes if a different directory is at the same path, such as the empty
    /// mount point of an unmounted disk.
    pub identity: u64,
}

/// What a host reports about the files of a backup.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Contents {
    pub roots: Vec<RootSize>,
    /// A sample of the symbolic links whose targets are not in the backup.
    pub stray_links: Vec<StrayLink>,
    /// The run of the previous backup, as recorded on the host's own disk.
    pub previous_run: Option<Version>,
    /// The sizes in the previous backup, if that backup was made below format level 5. They have no identities.
    pub previous_roots: Vec<RootSize>,
}

/// A backup that later backups are compared with.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Baseline {
    pub snapshot: String,
    pub taken: WallTime,
    pub run: Version,
    pub node: NodeId,
    pub contents: Contents,
}

/// The last backup before a data loss. Retention keeps it until the operator releases it or the data is recovered.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct HeldBackup {
    pub backup: Baseline,
    /// When the loss was detected.
    pub since: WallTime,
    pub loss: DataLoss,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum DataLoss {
    /// A root lost most of its data. `root` is `None` if only the total over all roots shrank, for example after a
    /// volume was renamed.
    Shrunk { root: Option<DataRoot>, before: Totals, after: Totals },
    /// A root was replaced by a much smaller directory.
    Replaced { root: DataRoot, before: Totals, after: Totals },
    /// The host's disk was rolled back to a state from before the previous backup.
    SetBack,
}

/// Whether a database routinely truncates or deletes this file. `path` is relative to its root.
///
/// Such files are backed up like any other. They are only excluded from the comparison, because they can be far larger
/// than the data itself, and sizes alone cannot distinguish a checkpoint from a deletion.
#[must_use]
pub fn is_transient(path: &str) -> bool {
    const DIRECTORIES: [&str; 8] =
        ["pg_wal", "pg_xlog", "pgsql_tmp", "pg_stat_tmp", "#innodb_redo", "#innodb_temp", "journal", "diagnostic.data"];
    const PREFIXES: [&str; 6] = ["ib_logfile", "ibtmp", "aria_log.", "undo0", "undo_0", "temp-"];
    const SUFFIXES: [&str; 8] = [".aof", "-wal", "-shm", "-journal", ".wal", ".log", ".tmp", ".pid"];

    let (directories, name) = path.rsplit_once('/').unwrap_or(("", path));
    // The binary logs of MySQL and MariaDB can have any name, followed by six digits.
    let is_binary_log = name.rsplit_once('.').is_some_and(|(stem, number)| {
        stem.contains("bin") && number.len() == 6 && number.bytes().all(|digit| digit.is_ascii_digit())
    });
    is_binary_log
        || directories.split('/').any(|directory| DIRECTORIES.contains(&directory))
        || PREFIXES.iter().any(|prefix| name.starts_with(prefix))
        || SUFFIXES.iter().any(|suffix| name.ends_with(suffix))
}

impl Totals {
    #[must_use]
    pub const fn plus(self, other: Self) -> Self {
        Self { files: self.files.saturating_add(other.files), bytes: self.bytes.saturating_add(other.bytes) }
    }

    /// Whether this has at least 90 % of the files and of the bytes of `earlier`.
    const fn has_recovered(self, earlier: Self) -> bool {
        self.files >= earlier.files - earlier.files / 10 && self.bytes >= earlier.bytes - earlier.bytes / 10
    }
}

/// Whether most of the data was lost. Each argument holds the totals of all files and of the non-transient files.
fn has_lost_most([all_before, before]: [Totals; 2], [all_after, after]: [Totals; 2]) -> bool {
    let is_emptied = all_before.bytes > 0 && all_after.files == 0;
    let has_lost_files = after.files.saturating_mul(2) < before.files;
    let has_lost_bytes = after.bytes.saturating_mul(2) < before.bytes;
    // A vacuum can halve a database, so a drop in bytes alone counts only if less than a tenth is left.
    let has_collapsed = after.bytes.saturating_mul(10) < before.bytes && before.bytes >= LOSS_BYTES_MIN;
    is_emptied || has_collapsed || (has_lost_files && (has_lost_bytes || before.files >= LOSS_FILES_MIN))
}

impl RootSize {
    #[must_use]
    pub fn empty(root: DataRoot) -> Self {
        Self { root, all: Totals::default(), lasting: Totals::default(), identity: 0 }
    }

    /// Counts a file. `path` is relative to the root.
    pub fn add_file(&mut self, path: &str, bytes: u64) {
        let file = Totals { files: 1, bytes };
        self.all = self.all.plus(file);
        if !is_transient(path) {
            self.lasting = self.lasting.plus(file);
        }
    }
}

impl Contents {
    #[must_use]
    pub fn total(&self) -> Totals {
        self.roots.iter().fold(Totals::default(), |sum, size| sum.plus(size.all))
    }

    fn persistent_total(&self) -> Totals {
        self.roots.iter().fold(Totals::default(), |sum, size| sum.plus(size.lasting))
    }

    fn size_of(&self, root: &DataRoot) -> Option<&RootSize> {
        self.roots.iter().find(|size| size.root == *root)
    }

    /// Removes the sizes of the previous backup, and returns them as that backup's contents.
    pub(in crate::workload) fn take_previous(&mut self) -> Self {
        Self { roots: core::mem::take(&mut self.previous_roots), ..Self::default() }
    }

    /// Limits the size of a host's report, and drops anything that is not about the workload's roots.
    pub(in crate::workload) fn sanitized(self, roots: &[DataRoot]) -> Self {
        let sizes = roots.iter().filter_map(|root| self.size_of(root).cloned()).collect();
        let links = self.stray_links.into_iter().filter(|link| roots.contains(&link.root)).take(STRAY_LINKS_MAX);
        let stray_links = links.map(|link| StrayLink {
            path: cleaned(&link.path, LINK_BYTES_MAX),
            target: cleaned(&link.target, LINK_BYTES_MAX),
            root: link.root,
        });
        Self { roots: sizes, stray_links: stray_links.collect(), previous_run: self.previous_run, ..Self::default() }
    }
}

impl Baseline {
    /// Returns the data loss since an earlier backup, if any. `is_in_place` means that the data has stayed on its own
    /// disk since then, with no copy from another host and no restore.
    #[must_use]
    pub fn loss_since(&self, earlier: &Self, is_in_place: bool) -> Option<DataLoss> {
        let is_same_disk = is_in_place && self.node == earlier.node;
        for before in &earlier.contents.roots {
            let Some(after) = self.contents.size_of(&before.root) else { continue };
            let root = before.root.clone();
            // Check for a replaced directory by its identity and size, and not by its file count. A database
            // reinitializes an empty directory, and may then have as many files as before.
            let has_halved = after.lasting.bytes.saturating_mul(2) < before.lasting.bytes
                || after.all.bytes.saturating_mul(2) < before.all.bytes;
            if is_same_disk && after.identity != before.identity && has_halved {
                return Some(DataLoss::Replaced { root, before: before.all, after: after.all });
            }
            if has_lost_most([before.all, before.lasting], [after.all, after.lasting]) {
                return Some(DataLoss::Shrunk { root: Some(root), before: before.all, after: after.all });
            }
        }
        let before = earlier.contents.total();
        let after = self.contents.total();
        if has_lost_most([before, earlier.contents.persistent_total()], [after, self.contents.persistent_total()]) {
            return Some(DataLoss::Shrunk { root: None, before, after });
        }
        let is_rolled_back = is_same_disk && self.contents.previous_run.is_some_and(|run| run < earlier.run);
        is_rolled_back.then_some(DataLoss::SetBack)
    }
}

impl HeldBackup {
    /// Whether a later backup contains the data again, for example after a restore or after the disk was mounted.
    #[must_use]
    pub fn is_superseded_by(&self, later: &Contents) -> bool {
        let is_back = |held: &RootSize| {
            let Some(size) = later.size_of(&held.root) else { return false };
            // If the data is mostly a log, as with Redis, an empty database has as many non-transient bytes as a full
            // one. In that case, the total size must have recovered too.
            let is_mostly_log = held.lasting.bytes < held.all.bytes / 2;
            size.lasting.has_recovered(held.lasting) && (!is_mostly_log || size.all.has_recovered(held.all))
        };
        let roots = &self.backup.contents.roots;
        self.loss != DataLoss::SetBack && !roots.is_empty() && roots.iter().all(is_back)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const KIB: u64 = 1 << 10;
    const MIB: u64 = 1 << 20;

    /// Each entry has a path, the number of such files, and the size of each.
    type Files<'a> = &'a [(&'a str, u64, u64)];

    fn backup(volume: &str, identity: u64, files: Files<'_>) -> Baseline {
        let mut size = RootSize { identity, ..RootSize::empty(DataRoot::Volume(volume.to_owned())) };
        for (path, count, bytes) in files {
            for _ in 0..*count {
                size.add_file(path, *bytes);
            }
        }
        let contents = Contents { roots: vec![size], previous_run: Some(Version(5)), ..Contents::default() };
        Baseline { snapshot: "0123abcd".to_owned(), taken: WallTime(0), run: Version(5), node: NodeId(1), contents }
    }

    #[test]
    fn deletion_counts_as_data_loss_but_routine_maintenance_does_not() {
        let redis: Files<'_> = &[("appendonlydir/a.1.base.rdb", 1, 89), ("appendonlydir/a.1.incr.aof", 1, 64 * MIB)];
        let cases: [(&str, Files<'_>, Files<'_>, bool); 12] = [
            (
                "Redis rewrites",
                redis,
                &[("appendonlydir/a.2.base.rdb", 1, KIB), ("appendonlydir/a.2.incr.aof", 1, 0)],
                false,
            ),
            ("Redis 6 rewrites", &[("appendonly.aof", 1, 64 * MIB)], &[("appendonly.aof", 1, KIB)], false),
            (
                "SQLite checkpoints",
                &[("db", 1, 4 * KIB), ("db-wal", 1, 9 * MIB), ("db-shm", 1, 32 * KIB)],
                &[("db", 1, 8 * KIB)],
                false,
            ),
            ("SQLite vacuums", &[("db", 1, 90 * MIB)], &[("db", 1, 30 * MIB)], false),
            (
                "PostgreSQL recycles",
                &[("base/1", 900, 24 * KIB), ("pg_wal/01", 64, 16 * MIB)],
                &[("base/1", 900, 24 * KIB), ("pg_wal/02", 2, 16 * MIB)],
                false,
            ),
            (
                "MariaDB purges",
                &[("a.ibd", 90, 64 * KIB), ("mysql-bin.000001", 200, 9 * MIB)],
                &[("a.ibd", 90, 64 * KIB)],
                false,
            ),
            ("a status file gets shorter", &[("status", 1, 100)], &[("status", 1, 2)], false),
            ("the data was empty", &[], &[], false),
            ("Redis is deleted", redis, &[], true),
            ("a few small files are deleted", &[("a", 3, 10)], &[("a", 1, 1)], true),
            ("SQLite starts again", &[("db", 1, 9 * MIB)], &[("db", 1, 12 * KIB)], true),
            ("uploads are deleted", &[("db", 1, 90 * MIB), ("a.jpg", 999, KIB)], &[("db", 1, 90 * MIB)], true),
        ];
        for (what, before, after, expected) in cases {
            let loss = backup("db", 1, after).loss_since(&backup("db", 1, before), true);
            assert_eq!(loss.is_some(), expected, "{what}");
        }
    }

    #[test]
    fn new_database_on_an_empty_mount_point_is_data_loss_until_the_disk_returns() {
        let full = backup("db", 1, &[("base/1", 1_000, 100 * KIB)]);
        let fresh = backup("db", 2, &[("base/1", 950, 24 * KIB)]);
        let loss = fresh.loss_since(&full, true).unwrap();
        assert!(matches!(loss, DataLoss::Replaced { .. }), "{loss:?}");
        assert_eq!(fresh.loss_since(&full, false), None);
        assert_eq!(backup("db", 2, &[("base/1", 1_000, 100 * KIB)]).loss_since(&full, true), None);

        let held = HeldBackup { backup: full.clone(), since: WallTime(0), loss };
        assert!(!held.is_superseded_by(&fresh.contents));
        assert!(held.is_superseded_by(&full.contents));
    }

    #[test]
    fn renamed_volume_and_reverted_disk_count_as_data_loss() {
        let full = backup("db", 1, &[("db", 1, 9 * MIB)]);
        assert!(matches!(backup("data", 2, &[]).loss_since(&full, true), Some(DataLoss::Shrunk { root: None, .. })));
        let mut older = full.clone();
        older.contents.previous_run = Some(Version(4));
        assert_eq!(older.loss_since(&full, true), Some(DataLoss::SetBack));
        assert_eq!(older.loss_since(&full, false), None);
    }
}
