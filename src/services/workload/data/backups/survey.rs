//! Measures the files of a backup, so that the leader can compare it with the previous one.

use std::{
    fs::{self, File},
    io::{self, Write as _},
    os::unix::fs::MetadataExt as _,
    path::Path,
    time::UNIX_EPOCH,
};

use postroad_actors::ports::data::DataRequest;
use postroad_cluster::{
    id::Version,
    workload::{
        archivist::view::StrayLink,
        backup::contents::{Contents, RootSize, STRAY_LINKS_MAX},
        data::DataRoot,
    },
};
use postroad_copier::is_system_link;
use postroad_core::collect::StableSort as _;

use crate::workload::data::{make_directory, sqlite, volatile};

/// Calls `visit` for everything below `top` except directories. It fails if `top` is missing, which restic would skip.
fn walk(top: &Path, mut visit: impl FnMut(&Path, &fs::Metadata) -> io::Result<()>) -> io::Result<()> {
    let mut left = vec![top.to_owned()];
    while let Some(path) = left.pop() {
        let named = |error: io::Error| io::Error::new(error.kind(), format!("{}: {error}", path.display()));
        let about = fs::symlink_metadata(&path).map_err(named)?;
        if !about.is_dir() {
            visit(&path, &about).map_err(named)?;
            continue;
        }
        for entry in fs::read_dir(&path).map_err(named)? {
            left.push(entry?.path());
        }
    }
    Ok(())
}

/// Distinguishes a directory from another one at the same path. All regular files have the same identity, because
/// editors replace files when they save them.
fn identity(path: &Path) -> u64 {
    let Some(about) = fs::metadata(path).ok().filter(fs::Metadata::is_dir) else { return 0 };
    let born = about.created().ok().and_then(|time| time.duration_since(UNIX_EPOCH).ok()).unwrap_or_default();
    about.ino() ^ (born.as_secs() << 32 | u64::from(born.subsec_nanos()))
}

#[derive(Default)]
pub(super) struct Survey {
    pub(super) contents: Contents,
    /// The total disk space used, excluding holes.
    pub(super) stored_bytes: u64,
}

impl Survey {
    fn add_stored(&mut self, about: &fs::Metadata) {
        self.stored_bytes += about.len().min(about.blocks() * 512) / about.nlink().max(1);
    }

    /// Adds a root whose files restic reads from `top`. `original` is the path at which the workload uses them.
    pub(super) fn add_root(
        &mut self,
        data: &DataRequest,
        root: &DataRoot,
        top: &Path,
        original: &Path,
    ) -> io::Result<()> {
        let mut size = RootSize { identity: identity(original), ..RootSize::empty(root.clone()) };
        if let Some(journal) = sqlite::journal(root, top)
            && journal.leaves_data(&data.program, &data.roots)
        {
            self.contents.stray_links.push(journal);
        }
        walk(top, |path, about| {
            self.add_stored(about);
            let relative = path.strip_prefix(top).unwrap_or(path).to_string_lossy();
            size.add_file(&relative, if about.is_file() { about.len() } else { 0 });
            let links = &self.contents.stray_links;
            if about.is_symlink() && links.iter().filter(|link| !link.is_volatile()).count() < STRAY_LINKS_MAX {
                let target = fs::read_link(path)?.to_string_lossy().into_owned();
                let link = StrayLink { root: root.clone(), path: relative.into_owned(), target };
                if !is_system_link(&link.path, &link.target) && link.leaves_data(&data.program, &data.roots) {
                    self.contents.stray_links.push(link);
                }
            }
            Ok(())
        })?;
        let links = &mut self.contents.stray_links;
        links.extend(volatile::find(root, top).into_iter().filter(|link| link.leaves_data(&data.program, &data.roots)));
        // The log keeps only the first few, and volatile data must not displace a finding that raises an alert.
        links.stable_sort_by_key(StrayLink::is_volatile);
        self.contents.roots.push(size);
        Ok(())
    }

    /// Adds files that are not the workload's data.
    pub(super) fn add_other(&mut self, top: &Path) -> io::Result<()> {
        walk(top, |_, about| {
            self.add_stored(about);
            Ok(())
        })
    }
}

/// Reads the run number (log version) of the last backup that this host made. If the cluster's log has a later run for
/// this host, the host's disk was rolled back.
pub(super) fn read_last_run(file: &Path) -> Option<Version> {
    fs::read_to_string(file).ok()?.trim().parse().ok().map(Version)
}

pub(super) fn write_last_run(file: &Path, run: Version) -> io::Result<()> {
    let Some(directory) = file.parent() else { return Ok(()) };
    make_directory(directory, 0o700)?;
    // Truncate the file and sync it. A power failure may then leave it empty, which is read as unknown. It must not
    // leave the previous number, which would look like a disk rollback.
    let mut file = File::create(file)?;
    file.write_all(run.0.to_string().as_bytes())?;
    file.sync_all()
}

#[cfg(test)]
mod tests {
    use std::os::unix::fs::symlink;

    use postroad_actors::ports::data::DataPurpose;
    use postroad_cluster::workload::{backup::contents::Totals, record::ProgramSpec};

    use super::*;

    #[test]
    fn survey_counts_files_and_finds_symlinks_that_leave_the_data() {
        let directory = tempfile::tempdir().unwrap();
        let top = directory.path();
        fs::write(top.join("file"), [1; 8_192]).unwrap();
        fs::hard_link(top.join("file"), top.join("link")).unwrap();
        File::create(top.join("db-wal")).unwrap().set_len(1 << 30).unwrap();
        for (name, target) in
            [("pg_wal", "/usr/local/pgsql/wal"), ("current", "file"), ("python", "/usr/local/bin/python")]
        {
            symlink(target, top.join(name)).unwrap();
        }
        let root = DataRoot::of_path("/srv/db");
        let data = DataRequest {
            workload: "shop".parse().unwrap(),
            roots: vec![root.clone()],
            program: ProgramSpec::default(),
            purpose: DataPurpose::Inspect,
        };
        let mut survey = Survey::default();
        survey.add_root(&data, &root, top, top).unwrap();
        assert!(survey.stored_bytes <= 8_192 + 64, "holes and further hard links take no space");
        assert_eq!(survey.contents.roots[0].lasting, Totals { files: 5, bytes: 16_384 });
        assert_eq!(survey.contents.stray_links.iter().map(|link| link.path.as_str()).collect::<Vec<_>>(), ["pg_wal"]);
        assert!(survey.add_other(&top.join("uploads")).unwrap_err().to_string().contains("uploads"));
    }
}
