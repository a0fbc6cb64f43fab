//! File images: the files of a large `config` mount, in the format of an image.
//!
//! A file image has a manifest and a digest like any other image, so it is pushed, transferred, retained and backed up
//! in the same way. The node stores it, not the engine. An engine would tie it to one platform, and would prune it
//! because no container runs it.
//!
//! - [`pack`]: builds a file image from local files
//! - `store`: the file images on this host

pub mod pack;
mod store;
#[cfg(test)]
mod tests;

use std::{
    collections::BTreeSet,
    fs::File,
    io::{self, Read, Write as _},
    path::Path,
    sync::Arc,
    time::SystemTime,
};

use postroad_actors::ports::{
    engine::{EngineError, EngineErrorKind},
    links::{ImagePeers, PeerStream},
};
use postroad_cluster::{
    printable::{cleaned, some},
    workload::container::{
        PinnedImage,
        preparation::{IMAGE_GONE, IMAGE_UNREACHABLE},
    },
};
use tokio::task::spawn_blocking;

pub(super) use self::store::FileStore;
use super::{IMAGE_MISSING, Images, REASON_CHARS_MAX, archive::Archive, manifest::Digest, transfer::Receiver};

const REDEPLOY_HINT: &str = "Deploy the project again with --compose";

fn digest_of(image: &PinnedImage) -> io::Result<Digest> {
    Digest::parse(&image.digest).ok_or_else(|| io::Error::other("the digest is malformed"))
}

#[expect(clippy::needless_pass_by_value, reason = "it is the argument of `map_err`")]
fn failed(error: io::Error) -> EngineError {
    EngineError::unavailable(error.to_string())
}

impl Images {
    /// Runs blocking work on the store.
    async fn in_store<T: Send + 'static>(
        &self,
        work: impl FnOnce(&FileStore) -> io::Result<T> + Send + 'static,
    ) -> io::Result<T> {
        let shared = Arc::clone(&self.0);
        spawn_blocking(move || work(&shared.files)).await?
    }

    /// Opens a file image, or returns `None` if this host does not have all of it.
    pub(super) async fn open_files(&self, image: &PinnedImage) -> Result<Option<Arc<Archive>>, EngineError> {
        let digest = digest_of(image).map_err(failed)?;
        let archive = self.in_store(move |store| store.open(digest)).await.map_err(failed)?;
        Ok(archive.map(Arc::new))
    }

    /// Like [`Self::ensure`], for one file image. Returns a reader for the concatenated tar archives of its files.
    pub(crate) async fn ensure_files(
        &self,
        image: &PinnedImage,
        peers: Option<&dyn ImagePeers>,
    ) -> Result<impl Read + Send + use<>, EngineError> {
        let missing = || EngineError::new(EngineErrorKind::Missing, "this host does not have the mounted files");
        if let Some(archive) = self.open_files(image).await? {
            return Ok(pack::contents(archive));
        }
        self.fetch_files(image, peers.ok_or_else(missing)?).await?;
        self.open_files(image).await?.map(pack::contents).ok_or_else(missing)
    }

    async fn fetch_files(&self, image: &PinnedImage, peers: &dyn ImagePeers) -> Result<(), EngineError> {
        let mut reasons = Vec::new();
        let mut unreachable = Vec::new();
        for (node, name) in peers.sources() {
            let Ok(stream) = peers.open(node).await else {
                unreachable.push(name.to_string());
                continue;
            };
            match self.receive_files(stream, image).await {
                Ok(()) => return Ok(()),
                Err(error) if error.message == IMAGE_MISSING => {}
                Err(error) => reasons.push(cleaned(&format!("from {name}: {error}"), REASON_CHARS_MAX)),
            }
        }
        // The leader decides whether a rollout keeps waiting, as it does for other images.
        Err(EngineError::unavailable(if !reasons.is_empty() {
            format!("this host cannot get the mounted files {}", some(reasons))
        } else if unreachable.is_empty() {
            format!("{IMAGE_GONE} the mounted files. {REDEPLOY_HINT}")
        } else {
            format!("{IMAGE_UNREACHABLE} the mounted files (no response from {}). {REDEPLOY_HINT}", some(unreachable))
        }))
    }

    /// Receives the layers of a file image that this host does not have yet.
    pub(super) async fn receive_files(
        &self,
        stream: Box<dyn PeerStream>,
        image: &PinnedImage,
    ) -> Result<(), EngineError> {
        let receiving = async {
            let digest = digest_of(image)?;
            let _guard = self.lock_name(&image.digest).await;
            let (mut receiver, manifest) = Receiver::open(stream, digest, image.size).await?;
            for blob in self.in_store(move |store| store.register(&manifest)).await? {
                let draft = Arc::new(self.in_store(move |store| store.create_draft(digest)).await?);
                let mut download = receiver.download(blob).await?;
                while let Some(chunk) = download.chunk().await? {
                    let draft = Arc::clone(&draft);
                    spawn_blocking(move || (&*draft).write_all(&chunk)).await??;
                }
                self.in_store(move |store| store.commit_draft(digest, &draft, blob.digest)).await?;
            }
            tracing::info!(%digest, bytes = receiver.received, "received the files of a config mount");
            receiver.close().await;
            Ok(())
        };
        Box::pin(receiving).await.map_err(failed)
    }

    /// Writes a file image in the format of `docker save`, which is how backups store images.
    pub(super) async fn export_files(&self, image: &PinnedImage, file: File) -> Result<(), EngineError> {
        let missing = || EngineError::new(EngineErrorKind::Missing, "this host does not have it");
        let archive = self.open_files(image).await?.ok_or_else(missing)?;
        let saving = spawn_blocking(move || pack::save(&archive, file));
        saving.await.unwrap_or_else(|lost| Err(lost.into())).map_err(failed)
    }

    /// Returns the part of a file image's list of names that starts at `offset`, or `None` if this host does not have
    /// the image. See [`pack::parse_names`].
    pub(crate) async fn file_names(&self, image: &PinnedImage, offset: u64) -> Result<Option<Vec<u8>>, EngineError> {
        let Some(archive) = self.open_files(image).await? else { return Ok(None) };
        let reading = spawn_blocking(move || pack::names_at(&archive, offset));
        reading.await.unwrap_or_else(|lost| Err(lost.into())).map(Some).map_err(failed)
    }

    pub(super) async fn clean_up_files(&self, needed: &BTreeSet<PinnedImage>) {
        let needed: BTreeSet<Digest> = needed.iter().filter_map(|image| Digest::parse(&image.digest)).collect();
        if let Err(error) = self.in_store(move |store| store.clean_up(&needed, SystemTime::now())).await {
            tracing::warn!(%error, "could not remove the unused files of a config mount");
        }
    }

    /// Fails if writing `bytes` would nearly fill the disk of `directory`, which also holds the node's state.
    pub(crate) fn require_space(directory: &Path, bytes: u64) -> io::Result<()> {
        store::require_space(directory, bytes)
    }
}
