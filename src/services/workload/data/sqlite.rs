//! Detects a data root that is a single `SQLite` file. `SQLite` keeps its journal in a second file next to the
//! database. That file is outside the root, so copies miss it, and a restore does not replace it.

use std::{
    fs::{self, File},
    io::Read as _,
    path::Path,
};

use postroad_actors::ports::data::DataRequest;
use postroad_cluster::workload::{archivist::view::StrayLink, data::DataRoot};
use postroad_copier::Error;
use rustix::fs::{Mode, OFlags, open};

use super::{SystemData, engine_failed, on_disk};

/// The start of every database file.
const MAGIC: &[u8] = b"SQLite format 3\0";

/// The position of the header byte that is 2 if the database uses a write-ahead log.
const WRITE_VERSION: usize = 18;

/// The suffixes of the write-ahead log and of the rollback journal.
const WAL: &str = "-wal";
const JOURNAL: &str = "-journal";

/// The usual extensions of a database file.
const EXTENSIONS: [&str; 4] = ["db", "db3", "sqlite", "sqlite3"];

/// Returns the journal of `root`, if the file at `path` is a database. Performs blocking I/O.
pub(super) fn journal(root: &DataRoot, path: &Path) -> Option<StrayLink> {
    if !path.is_file() {
        return None;
    }
    // Do not block if the workload has just replaced the file with a FIFO.
    let mut file = File::from(open(path, OFlags::RDONLY | OFlags::NONBLOCK | OFlags::CLOEXEC, Mode::empty()).ok()?);
    let mut header = [0; WRITE_VERSION + 1];
    file.read_exact(&mut header).ok()?;
    let suffix = if header[WRITE_VERSION] == 2 { WAL } else { JOURNAL };
    header.starts_with(MAGIC).then(|| StrayLink::journal(root.clone(), suffix))
}

/// Like [`journal`], but also counts an empty file that is named like a database. Such a file is created manually
/// before the first start, because the engine would mount a missing path as a directory. Performs blocking I/O.
#[must_use]
pub fn expected_journal(root: &DataRoot, path: &Path) -> Option<StrayLink> {
    let is_empty = fs::metadata(path).is_ok_and(|about| about.is_file() && about.len() == 0);
    if is_empty && path.extension().is_some_and(|found| EXTENSIONS.iter().any(|known| found == *known)) {
        return Some(StrayLink::journal(root.clone(), WAL));
    }
    journal(root, path)
}

pub(super) fn uncopied_journals(data: &DataRequest) -> Vec<StrayLink> {
    let mut journals = Vec::new();
    for root in &data.roots {
        let DataRoot::Path(path) = root else { continue };
        journals.extend(journal(root, Path::new(path)).filter(|found| found.leaves_data(&data.program, &data.roots)));
    }
    journals
}

impl SystemData {
    /// Fails if the stopped workload left a write-ahead log outside its data. `SQLite` would replay that log over the
    /// restored database, which undoes the restore or corrupts the file. The log is not deleted, because it has
    /// committed transactions that are in no copy.
    pub(super) async fn reject_leftover_logs(&self, data: &DataRequest) -> Result<(), Error> {
        let workload = &data.workload;
        for root in &data.roots {
            let DataRoot::Path(path) = root else { continue };
            // Do not check the header, because a damaged or missing file may be the reason for the restore.
            let database = path.clone();
            let is_directory = on_disk(move || Ok(Path::new(&database).is_dir())).await?;
            if is_directory || !StrayLink::journal(root.clone(), WAL).leaves_data(&data.program, &data.roots) {
                continue;
            }
            let (log, remedy) = if data.program.containers.is_some() {
                let found = self.engine()?.find_file_next_to(workload, root, WAL).await.map_err(engine_failed)?;
                let Some((container, log)) = found else { continue };
                // Do not suggest `docker cp`. It needs all of the container's mounts, and the gate is closed.
                let remedy = format!(
                    "save the log (docker export {container} >saved.tar), remove the container (docker rm {container})"
                );
                (log, remedy)
            } else {
                let log = format!("{path}{WAL}");
                let file = log.clone();
                if !on_disk(move || Ok(fs::metadata(file).is_ok_and(|about| about.len() > 0))).await? {
                    continue;
                }
                (log, "move that file to another directory".to_owned())
            };
            return Err(Error::Unsound(format!(
                "SQLite would replay {log} over the restored database. Stop the workload, {remedy}, and restore again"
            )));
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn header_determines_the_journal_of_a_single_file() {
        let directory = tempfile::tempdir().unwrap();
        let file = directory.path().join("app.db");
        let root = DataRoot::of_path("/srv/app.db");
        for (content, expected) in [
            ("SQLite format 3\0\x10\0\x02\x02", Some(WAL)),
            ("SQLite format 3\0\x10\0\x01\x01", Some(JOURNAL)),
            ("[settings]\nname = \"a text file\"", None),
            ("", None),
        ] {
            fs::write(&file, content).unwrap();
            assert_eq!(journal(&root, &file).map(|found| found.target).as_deref(), expected, "{content:?}");
        }
        assert_eq!(journal(&root, directory.path()), None);
    }

    #[test]
    fn an_empty_file_is_expected_to_become_a_database_only_if_it_is_named_like_one() {
        let directory = tempfile::tempdir().unwrap();
        for (name, content, expected) in [("app.db", "", true), ("acme.json", "", false), ("bolt.db", "other", false)] {
            let file = directory.path().join(name);
            fs::write(&file, content).unwrap();
            assert_eq!(expected_journal(&DataRoot::of_path("/srv/file"), &file).is_some(), expected, "{name}");
        }
    }
}
