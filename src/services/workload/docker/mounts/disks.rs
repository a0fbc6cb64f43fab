//! Records which mount point holds each of a workload's volumes and paths, and blocks a start while that disk is not
//! mounted.
//!
//! `/etc/fstab` is not enough for this. A disk can also be mounted by a systemd unit, by ZFS or by a script, and the
//! directory underneath its mount point may contain stale files. Only the operator knows whether the data was moved off
//! a disk on purpose, so the error tells them how to delete the record.

use std::{
    collections::BTreeMap,
    fs::{self, File},
    io::{self, Write as _},
    path::{Path, PathBuf},
    sync::{Arc, Mutex},
};

use postroad_actors::ports::engine::{ContainerPlan, EngineError};
use postroad_cluster::workload::data::DataRoot;
use postroad_host::output::shell::quoted_path;
use postroad_runtime::locks::lock;
use tokio::task::spawn_blocking;

use super::{unmounted, volume::Volume};
use crate::workload::docker::client::Client;

/// The mount point of each data root that is on a separate disk, by the root's name.
type Record = BTreeMap<String, PathBuf>;

/// A directory with one record file for each workload.
pub(crate) struct RecordedDisks {
    directory: PathBuf,
    /// Serializes writes, because several revisions of a workload are checked concurrently.
    writing: Arc<Mutex<()>>,
}

#[derive(Clone)]
struct Source {
    name: String,
    /// `None` for a volume that is missing or has no directory on the host.
    path: Option<PathBuf>,
    /// Whether the files are in the engine's own directory, which the engine opens only when it starts.
    is_in_engine: bool,
}

impl Source {
    async fn locate(client: &Client, root: &DataRoot) -> Result<Self, EngineError> {
        let volume = match root {
            DataRoot::Volume(name) => Volume::inspect(client, name).await?,
            DataRoot::Path(path) => Volume::Bound(path.into()),
        };
        let is_in_engine = matches!(volume, Volume::Kept(_) | Volume::Missing);
        let path = match volume {
            Volume::Kept(path) | Volume::Bound(path) => Some(path),
            Volume::Missing | Volume::Elsewhere(_) => None,
        };
        Ok(Self { name: root.to_string(), path, is_in_engine })
    }

    fn resolve(&self) -> Option<PathBuf> {
        self.path.as_ref()?.canonicalize().ok()
    }

    /// Returns whether the disk that was recorded at `point` is missing, and the source has not moved to another disk.
    fn has_lost_disk(&self, point: &Path, mounted: &[PathBuf]) -> bool {
        // Check the table first, because accessing a network share can hang.
        if mounted.iter().any(|other| other == point) {
            return false;
        }
        let Some(path) = self.resolve() else { return true };
        path.starts_with(point) && !disk_of(&path, mounted).is_some_and(|disk| disk.starts_with(point))
    }
}

/// Returns the innermost mount point that contains `path`, unless that is the root file system.
fn disk_of<'a>(path: &Path, mounted: &'a [PathBuf]) -> Option<&'a PathBuf> {
    let above = mounted.iter().filter(|point| point.parent().is_some() && path.starts_with(point));
    above.max_by_key(|point| point.as_os_str().len())
}

impl RecordedDisks {
    pub(crate) fn new(directory: PathBuf) -> Self {
        Self { directory, writing: Arc::default() }
    }

    /// Fails if a disk that held the plan's data is not mounted. Otherwise, records the current disks.
    pub(crate) async fn check(&self, client: &Client, plan: &ContainerPlan) -> Result<(), EngineError> {
        let mut sources = Vec::new();
        for root in plan.program.data_roots() {
            sources.push(Source::locate(client, &root).await?);
        }
        if sources.is_empty() {
            return Ok(());
        }
        let file = self.directory.join(plan.workload.as_str());
        let checking = spawn_blocking({
            let file = file.clone();
            let sources = sources.clone();
            move || unmounted::mount_points().map(|mounted| verify(&file, &sources, &mounted).map(|()| mounted))
        });
        let Ok(Some(checked)) = checking.await else {
            return Err(EngineError::unavailable("could not check whether its disks are mounted"));
        };
        let mounted = checked?;

        // A slow share or a full disk must not block the start. The next periodic check writes the record instead.
        let writing = Arc::clone(&self.writing);
        let recorded = unmounted::check_in_time(move || update(&file, &sources, &mounted, &writing)).await;
        if let Some(Err(error)) = recorded {
            tracing::warn!(workload = %plan.workload, %error, "could not record which disks hold the workload's data");
        }
        Ok(())
    }
}

/// Reads a record. A missing or corrupt file is an empty record.
fn read(file: &Path) -> Record {
    fs::read(file).ok().and_then(|bytes| serde_json::from_slice(&bytes).ok()).unwrap_or_default()
}

fn verify(file: &Path, sources: &[Source], mounted: &[PathBuf]) -> Result<(), EngineError> {
    let record = read(file);
    for source in sources {
        if let Some(point) = record.get(&source.name)
            && source.has_lost_disk(point, mounted)
        {
            // Keep this short, because the status truncates a long reason, and the command is at the end.
            let restart = if source.is_in_engine { " and restart Docker" } else { "" };
            return Err(EngineError::refused(format!(
                "{} is not mounted. Mount it{restart}. If you moved the data off that disk, run on that host: rm {}",
                point.display(),
                quoted_path(file)
            )));
        }
    }
    Ok(())
}

/// Records the current disk of each source that exists. Other entries are kept, because a rollback may need them.
fn update(file: &Path, sources: &[Source], mounted: &[PathBuf], writing: &Mutex<()>) -> io::Result<()> {
    let resolved: Vec<Option<PathBuf>> = sources.iter().map(Source::resolve).collect();
    let _guard = lock(writing);
    let before = read(file);
    let mut record = before.clone();
    for (source, path) in sources.iter().zip(resolved) {
        let Some(path) = path else { continue };
        // Skip the disk that has this record, because the node cannot run while that disk is missing.
        match disk_of(&path, mounted).filter(|point| Some(*point) != disk_of(file, mounted)) {
            Some(point) => record.insert(source.name.clone(), point.clone()),
            None => record.remove(&source.name),
        };
    }
    if record == before {
        return Ok(());
    }
    let Some(directory) = file.parent() else { return Ok(()) };
    fs::create_dir_all(directory)?;
    let unfinished = directory.join(".new");
    let mut draft = File::create(&unfinished)?;
    draft.write_all(&serde_json::to_vec_pretty(&record)?)?;
    draft.sync_all()?;
    fs::rename(unfinished, file)?;
    File::open(directory)?.sync_all()
}

#[cfg(test)]
mod tests {
    use std::os::unix::fs::symlink;

    use super::*;

    #[test]
    fn source_is_blocked_only_while_it_is_underneath_its_missing_disk() {
        let top = tempfile::tempdir().unwrap();
        let top = top.path().canonicalize().unwrap();
        fs::create_dir_all(top.join("disk/db/stale")).unwrap();
        fs::create_dir(top.join("other")).unwrap();
        symlink("other", top.join("moved")).unwrap();
        let source = |path: &str| [Source { name: "db".to_owned(), path: Some(top.join(path)), is_in_engine: false }];
        let file = top.join("disks/shop");
        assert!(verify(&file, &source("disk/db"), &[]).is_ok(), "nothing is recorded yet");
        update(&file, &source("disk/db"), &[top.clone(), top.join("disk")], &Mutex::default()).unwrap();

        for (path, mounted, is_blocked) in [
            ("disk/db", "disk", false),
            ("disk/db", "disk/db", false),
            ("disk/db", "", true),
            ("disk/db", "other", true),
            ("disk/missing", "other", true),
            ("moved", "", false),
        ] {
            assert_eq!(verify(&file, &source(path), &[top.join(mounted)]).is_err(), is_blocked, "{path} {mounted}");
        }
        update(&file, &source("moved"), &["/".into()], &Mutex::default()).unwrap();
        assert_eq!(read(&file), Record::new());
        update(&file, &source("disk/db"), &["/".into(), top.clone()], &Mutex::default()).unwrap();
        assert_eq!(read(&file), Record::new(), "the node's own disk is not recorded");
    }
}
