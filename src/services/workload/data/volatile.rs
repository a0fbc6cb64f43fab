//! Detects databases that keep data only across a clean shutdown. A copy or a backup of a running workload does not
//! preserve that data. Only file names are read.

use std::{
    collections::VecDeque,
    fs,
    path::{Path, PathBuf},
};

use postroad_actors::ports::data::DataRequest;
use postroad_cluster::workload::{archivist::view::StrayLink, data::DataRoot};
use postroad_copier::Error;

use super::{SystemData, on_disk, sqlite};

/// How many directories deep the search goes. That is enough for `postgresql/17/main/base/5`.
const DEPTH_MAX: usize = 5;

/// The most entries that are listed in one root, because the search precedes every copy.
const ENTRIES_MAX: usize = 100_000;

#[derive(Default)]
struct FileSearch {
    has_unlogged_tables: bool,
    has_snapshot: bool,
    has_append_only_file: bool,
}

impl FileSearch {
    /// Returns `None` if part of the root was not searched.
    fn run(&mut self, top: &Path) -> Option<()> {
        let mut directories = VecDeque::from([(PathBuf::from(top), 0)]);
        let mut entries = 0;
        while let Some((directory, depth)) = directories.pop_front() {
            let listed = match fs::read_dir(&directory) {
                Ok(listed) => listed,
                // The workload may have just removed a subdirectory.
                Err(_) if depth > 0 => continue,
                Err(_) => return None,
            };
            for entry in listed.flatten() {
                entries += 1;
                if entries > ENTRIES_MAX {
                    return None;
                }
                if !entry.file_type().is_ok_and(|kind| kind.is_dir()) {
                    self.add_file(&directory, &entry.file_name().to_string_lossy(), depth);
                } else if depth < DEPTH_MAX {
                    directories.push_back((entry.path(), depth + 1));
                }
            }
        }
        Some(())
    }

    fn add_file(&mut self, directory: &Path, name: &str, depth: usize) {
        // Each unlogged relation has an initialization fork, in a directory that is named after its database's OID.
        if name.strip_suffix("_init").is_some_and(is_number)
            && directory.file_name().is_some_and(|database| is_number(&database.to_string_lossy()))
        {
            self.has_unlogged_tables = true;
        }
        if name == "dump.rdb" && depth <= 1 {
            self.has_snapshot = true;
        }
        if Path::new(name).extension().is_some_and(|extension| extension == "aof") {
            self.has_append_only_file = true;
        }
    }
}

fn is_number(text: &str) -> bool {
    !text.is_empty() && text.bytes().all(|byte| byte.is_ascii_digit())
}

/// Searches a root whose files are at `top`. The caller must filter the findings with [`StrayLink::leaves_data`],
/// because a missing append-only file matters only to Redis. Performs blocking I/O.
pub(super) fn find(root: &DataRoot, top: &Path) -> Vec<StrayLink> {
    let mut search = FileSearch::default();
    let is_complete = search.run(top).is_some();
    let mut found = Vec::new();
    if search.has_unlogged_tables {
        found.push(StrayLink::volatile(root.clone(), StrayLink::UNLOGGED_TABLES));
    }
    if is_complete && !search.has_append_only_file {
        let kind = if search.has_snapshot { StrayLink::REDIS_SNAPSHOT } else { StrayLink::NO_APPEND_ONLY_FILE };
        found.push(StrayLink::volatile(root.clone(), kind));
    }
    found
}

impl SystemData {
    /// Returns the journals and the volatile data that a copy would miss.
    pub(super) async fn find_uncopied(&self, data: DataRequest) -> Result<Vec<StrayLink>, Error> {
        // The journals are still worth reporting if the engine does not respond.
        let located = self.find_all(&data.workload, &data.roots).await.unwrap_or_default();
        on_disk(move || {
            let mut found = sqlite::uncopied_journals(&data);
            for place in located.iter().filter(|place| place.refusal.is_none()) {
                let candidates = find(&place.root, &place.path);
                found.extend(candidates.into_iter().filter(|link| link.leaves_data(&data.program, &data.roots)));
            }
            Ok(found)
        })
        .await
    }
}

#[cfg(test)]
mod tests {
    use postroad_cluster::workload::record::ProgramSpec;

    use super::*;

    #[test]
    fn finds_unlogged_tables_and_redis_without_an_append_only_file() {
        for (command, files, expected) in [
            ("/bin/postgres", &["17/main/base/5/16384", "17/main/base/5/16384_init"][..], Some("unlogged-tables")),
            ("/bin/postgres", &["base/5/16384", "scripts/01_init"], None),
            ("/usr/bin/redis-server", &[], Some("no-append-only-file")),
            ("/srv/start.sh", &["dump.rdb"], Some("redis-snapshot")),
            ("/usr/bin/redis-server", &["dump.rdb", "appendonlydir/appendonly.aof.1.incr.aof"], None),
            ("/usr/bin/redis-server", &["appendonly.aof"], None),
        ] {
            let top = tempfile::tempdir().unwrap();
            for file in files {
                let path = top.path().join(file);
                fs::create_dir_all(path.parent().unwrap()).unwrap();
                fs::write(path, "").unwrap();
            }
            let roots = [DataRoot::of_path("/srv/db")];
            let program = ProgramSpec { command: vec![command.to_owned()], ..ProgramSpec::default() };
            let mut found = find(&roots[0], top.path());
            found.retain(|link| link.leaves_data(&program, &roots));
            let kinds: Vec<&str> = found.iter().map(|link| link.path.as_str()).collect();
            assert_eq!(kinds, expected.as_slice(), "{files:?}");
        }
    }
}
