//! Unpacks the file images of large `config` mounts into directories that containers mount. They are on disk, unlike
//! the files of small `config` mounts. A directory never changes, and can be unpacked again from its image at any time.

use std::{
    collections::BTreeMap,
    fs::{self, DirBuilder, File},
    io::{self, Read},
    os::unix::fs::DirBuilderExt as _,
    path::{Path, PathBuf},
    sync::{Arc, Mutex},
    time::{Duration, Instant},
};

use postroad_actors::ports::{engine::EngineError, links::ImagePeers};
use postroad_cluster::workload::container::ContainerSpec;
use postroad_runtime::locks::lock;
use rustix::fs::syncfs;
use tokio::task::spawn_blocking;

use super::{archive, request::label_for_containers};
use crate::workload::docker::{
    client::Client,
    images::Images,
    inspect::{items, text},
};

/// How long a directory that no container mounts is kept after it was last requested. A node checks the revisions that
/// it must be able to start every 30 s, which keeps their directories.
const UNUSED_TIME: Duration = Duration::from_mins(5);

/// The unpacked mounts in one parent directory, each named after the source of its mount.
#[derive(Debug)]
pub(crate) struct UnpackedMounts {
    directory: PathBuf,
    opened: Instant,
    /// When each source was last requested.
    requested: Mutex<BTreeMap<String, Instant>>,
    /// Held while a directory is being written.
    writing: Mutex<()>,
}

impl UnpackedMounts {
    /// `directory` must be absolute. It is created on first use.
    pub(crate) fn new(directory: PathBuf) -> Arc<Self> {
        Arc::new(Self { directory, opened: Instant::now(), requested: Mutex::default(), writing: Mutex::default() })
    }

    pub(crate) fn directory(&self) -> &Path {
        &self.directory
    }

    /// Ensures that the large `config` mounts of `spec` are unpacked. Missing images are fetched from `peers`.
    pub(crate) async fn provide(
        self: &Arc<Self>,
        images: &Images,
        spec: &ContainerSpec,
        peers: Option<&dyn ImagePeers>,
    ) -> Result<(), EngineError> {
        for mount in &spec.mounts {
            let Some(image) = &mount.image else { continue };
            lock(&self.requested).insert(mount.source.clone(), Instant::now());
            let files = Box::pin(images.ensure_files(image, peers)).await?;
            let this = Arc::clone(self);
            let source = mount.source.clone();
            let size = image.size;
            let unpacking = spawn_blocking(move || this.unpack(&source, size, files));
            unpacking.await.unwrap_or_else(|lost| Err(lost.into())).map_err(|error| {
                EngineError::unavailable(format!("could not unpack the files for {}: {error}", mount.place()))
            })?;
        }
        Ok(())
    }

    fn unpack(&self, source: &str, size: u64, files: impl Read) -> io::Result<()> {
        let done = self.directory.join(source);
        if !done.exists() {
            let _writing = lock(&self.writing);
            if !done.exists() {
                DirBuilder::new().recursive(true).mode(0o700).create(&self.directory)?;
                Images::require_space(&self.directory, size)?;
                let draft = done.with_extension("new");
                archive::unpack(files, &draft, false)?;
                label_for_containers(&draft.join(archive::ROOT))?;
                // Without this, a power loss could leave empty files under the final name.
                syncfs(File::open(&draft)?)?;
                fs::rename(draft, done)?;
            }
        }
        lock(&self.requested).insert(source.to_owned(), Instant::now());
        Ok(())
    }

    /// Removes the directories that are no longer requested. Those that a container mounts are kept, because a stopped
    /// container may have to start again.
    pub(crate) async fn clean_up(self: &Arc<Self>, client: &Client) -> Result<(), EngineError> {
        if !self.directory.exists() {
            return Ok(());
        }
        let listed = client.get("/containers/json?all=1").await?;
        let mounts = items(&listed).iter().flat_map(|container| items(&container["Mounts"]));
        let mounted: Vec<String> = mounts.map(|mount| text(&mount["Source"]).to_owned()).collect();
        let this = Arc::clone(self);
        let removing = spawn_blocking(move || this.remove_unused(&mounted, Instant::now()));
        if let Err(error) = removing.await.unwrap_or_else(|lost| Err(lost.into())) {
            tracing::warn!(%error, "could not remove the unused files of a config mount");
        }
        Ok(())
    }

    fn remove_unused(&self, mounted: &[String], now: Instant) -> io::Result<()> {
        let _writing = lock(&self.writing);
        let is_recent = |time: Instant| now.saturating_duration_since(time) < UNUSED_TIME;
        if is_recent(self.opened) {
            return Ok(());
        }
        for entry in fs::read_dir(&self.directory)?.collect::<io::Result<Vec<_>>>()? {
            let source = entry.file_name().to_string_lossy().into_owned();
            let mut requested = lock(&self.requested);
            requested.retain(|_, time| is_recent(*time));
            if requested.contains_key(&source) || mounted.iter().any(|path| path.contains(&source)) {
                continue;
            }
            // Rename the directory first, so that a partly removed one is never mounted.
            let removed = entry.path().with_added_extension("old");
            fs::rename(entry.path(), &removed)?;
            drop(requested);
            fs::remove_dir_all(removed)?;
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn directory_is_kept_while_it_is_requested_or_mounted() {
        let parent = tempfile::tempdir().unwrap();
        let unpacked = UnpackedMounts::new(parent.path().to_owned());
        for source in ["aa", "bb", "cc", "dd.new"] {
            fs::create_dir_all(parent.path().join(source).join(archive::ROOT)).unwrap();
        }
        let remaining = |now: Instant| {
            unpacked.remove_unused(&["/data/engine/unpacked/aa/root".to_owned()], now).unwrap();
            ["aa", "bb", "cc", "dd.new"].map(|source| parent.path().join(source).exists())
        };
        assert_eq!(remaining(unpacked.opened), [true; 4], "the node has not requested anything yet");
        let later = unpacked.opened + UNUSED_TIME;
        lock(&unpacked.requested).insert("bb".to_owned(), later);
        assert_eq!(remaining(later), [true, true, false, false]);
        assert_eq!(remaining(later + UNUSED_TIME), [true, false, false, false]);
        assert_eq!(fs::read_dir(parent.path()).unwrap().count(), 1);
    }
}
