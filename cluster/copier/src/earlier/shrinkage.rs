//! Distinguishes a mass deletion from routine database maintenance.
//!
//! Both make a root much smaller, but maintenance leaves evidence that a deletion does not. A database with few files,
//! such as Redis or SQLite, keeps at least one file name. A database with many files, such as PostgreSQL, leaves most
//! of them in place. The rules do not depend on specific file names, so they also apply to unknown programs.

use crate::{
    index::{Index, Totals},
    limits::{DELETION_BYTES_MIN, DELETION_FILES_MIN, MANY_FILES, UNCHANGED_FILES_DIVISOR},
    operation::{Key, Shape},
};

/// The likely reason that a root lost most of its data.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Shrinkage {
    /// Maintenance can explain it, so the previous copy is kept without an alert.
    MaybeRoutine,
    Deletion,
}

/// Counts the files of a root that still exist after a copy.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct Survivors {
    /// Files that still exist under the same name, whatever their content.
    by_name: u64,
    /// Files that also have the same content and metadata.
    unchanged: u64,
}

impl Survivors {
    pub(crate) fn count(before: &Index, after: &Index, root: usize) -> Self {
        let mut survivors = Self::default();
        for (key, old) in before.entries.range(Key::top(root)..Key::top(root + 1)) {
            if old.item.shape != Shape::Directory
                && let Some(new) = after.entries.get(key)
            {
                survivors.by_name += 1;
                survivors.unchanged += u64::from(new.has_same_content(old));
            }
        }
        survivors
    }
}

const fn has_lost_most_files(before: Totals, after: Totals) -> bool {
    after.files.saturating_mul(2) < before.files
}

/// Whether a root has lost more than half of its size or of its files.
///
/// Either loss alone counts only above a minimum, so that a status file that gets shorter is ignored.
pub(crate) const fn has_lost_most(before: Totals, after: Totals) -> bool {
    let has_lost_files = has_lost_most_files(before, after);
    let has_lost_bytes = after.bytes.saturating_mul(2) < before.bytes;
    if has_lost_bytes {
        has_lost_files || before.bytes >= DELETION_BYTES_MIN
    } else {
        has_lost_files && before.files >= DELETION_FILES_MIN
    }
}

/// Classifies a root for which [`has_lost_most`] is true.
pub(crate) const fn classify(before: Totals, after: Totals, survivors: Survivors) -> Shrinkage {
    let is_deletion = if before.files >= MANY_FILES {
        // A database that reinitializes an empty directory recreates the same names, but leaves no file unchanged.
        has_lost_most_files(before, after) || survivors.unchanged < before.files / UNCHANGED_FILES_DIVISOR
    } else {
        survivors.by_name == 0
    };
    if is_deletion { Shrinkage::Deletion } else { Shrinkage::MaybeRoutine }
}

#[cfg(test)]
mod tests {
    use super::*;

    const MIB: u64 = 1 << 20;

    #[test]
    fn distinguishes_deletions_from_maintenance_and_normal_writes() {
        let deletion = Some(Shrinkage::Deletion);
        let routine = Some(Shrinkage::MaybeRoutine);
        // The files and bytes before and after, and how many files survive by name and unchanged.
        for (what, before, after, (by_name, unchanged), expected) in [
            ("a few small files are deleted", (3, 30), (0, 0), (0, 0), deletion),
            ("a few files are deleted and a new one is written", (4, 400), (1, 1), (0, 0), deletion),
            ("the uploads next to a database are deleted", (1_000, 100 * MIB), (1, 90 * MIB), (1, 1), deletion),
            ("PostgreSQL initializes an emptied volume", (1_300, 900 * MIB), (970, 40 * MIB), (950, 0), deletion),
            ("Redis rewrites its append-only file", (3, 64 * MIB), (3, 600_000), (1, 0), routine),
            ("SQLite checkpoints and removes its WAL", (3, 5 * MIB), (1, MIB), (1, 0), routine),
            ("SQLite runs VACUUM", (1, 50 * MIB), (1, 2 * MIB), (1, 0), routine),
            ("PostgreSQL removes old WAL", (1_360, 1_100 * MIB), (1_302, 130 * MIB), (1_302, 1_250), routine),
            ("PostgreSQL runs VACUUM FULL everywhere", (1_300, 900 * MIB), (1_300, 90 * MIB), (600, 330), routine),
            ("MariaDB purges its binary logs", (215, 3_000 * MIB), (205, 200 * MIB), (205, 190), routine),
            ("one large file among small ones is deleted", (50, 100 * MIB), (49, MIB), (49, 49), routine),
            ("a status file gets shorter", (1, 10), (1, 2), (1, 0), None),
            ("empty lock files are removed", (3, 500), (1, 500), (1, 1), None),
            ("a table with a third of the data is dropped", (900, 90 * MIB), (897, 60 * MIB), (897, 880), None),
            ("the data was empty", (0, 0), (0, 0), (0, 0), None),
        ] {
            let [before, after] = [before, after].map(|(files, bytes)| Totals { files, bytes });
            let found = has_lost_most(before, after).then(|| classify(before, after, Survivors { by_name, unchanged }));
            assert_eq!(found, expected, "{what}");
        }
    }
}
