//! Exports images from the engine, which can only export an entire image as one archive. To serve individual layers,
//! the node stores the archive's files in a *spool*. That is an unlinked temporary file, so its disk space is freed
//! when the last user closes it, even if the node is killed.

use std::{
    cmp::Reverse,
    collections::BTreeMap,
    fs::{self, File, OpenOptions},
    io::{self, BufReader, BufWriter, Read, Write as _},
    os::unix::fs::OpenOptionsExt as _,
    path::PathBuf,
    sync::{Arc, Weak},
    time::Duration,
};

use bytes::{Buf as _, Bytes};
use postroad_actors::ports::engine::EngineError;
use postroad_core::collect::StableSort;
use tokio::{
    sync::{Mutex, mpsc},
    task::spawn_blocking,
    time::sleep,
};

use super::{
    archive::Archive,
    manifest::Digest,
    store::{LocalImage, Store},
};

/// How long a new spool is kept even if nothing reads it. All hosts of a workload request an image at about the same
/// time, so they can share one export.
const LINGER: Duration = Duration::from_mins(1);

/// How many chunks of an archive may be queued for the reader thread.
const CHUNKS_WAITING_MAX: usize = 8;

/// How many local images are searched for a layer. Each costs an API call, and the engine lists the newest first.
const SEARCHED_IMAGES_MAX: usize = 200;

#[derive(Debug)]
pub(super) struct Spools {
    store: Store,
    directory: PathBuf,
    /// The open spools by image ID. The lock is held while a spool is written, so only one is written at a time.
    open: Mutex<BTreeMap<String, Weak<Archive>>>,
}

impl Spools {
    pub(super) fn new(store: Store, directory: PathBuf) -> Self {
        Self { store, directory, open: Mutex::default() }
    }

    /// Reads an image only to compute its manifest, which needs no disk space.
    pub(super) async fn survey(&self, id: &str) -> Result<Arc<Archive>, EngineError> {
        self.read_with(id, Archive::survey).await
    }

    /// Returns the local images that have any of these layers, ordered by how many they have, most first.
    pub(super) async fn holders(&self, layers: &[Digest]) -> Result<Vec<LocalImage>, EngineError> {
        let mut holders = Vec::new();
        let shared = |image: &LocalImage| layers.iter().filter(|layer| image.layers.contains(layer)).count();
        for id in self.store.ids().await?.iter().take(SEARCHED_IMAGES_MAX) {
            match self.store.find(id).await {
                Ok(image) => holders.extend(image.filter(|image| shared(image) > 0)),
                Err(error) if error.is_transient() => return Err(error),
                Err(error) => {
                    tracing::debug!(id, %error, "could not inspect an image, so its layers will not be reused");
                }
            }
        }
        holders.stable_sort_by_key(|image| (Reverse(shared(image)), image.layers.len()));
        Ok(holders)
    }

    pub(super) async fn spool(&self, id: &str) -> Result<Arc<Archive>, EngineError> {
        let mut open = self.open.lock().await;
        open.retain(|_, archive| archive.strong_count() > 0);
        if let Some(archive) = open.get(id).and_then(Weak::upgrade) {
            return Ok(archive);
        }
        let directory = self.directory.clone();
        let archive = self.read_with(id, move |chunks| Archive::read(chunks, Some(unnamed_file(directory)?))).await?;
        open.insert(id.to_owned(), Arc::downgrade(&archive));
        let lingering = archive.clone();
        tokio::spawn(async move {
            sleep(LINGER).await;
            // Freeing a large file can block for a while.
            spawn_blocking(move || drop(lingering));
        });
        Ok(archive)
    }

    /// Writes an image's archive to a file, exactly as the engine exports it.
    pub(super) async fn save(&self, id: &str, file: File) -> Result<Arc<Archive>, EngineError> {
        let copy = move |chunks: Chunks| -> io::Result<Option<Archive>> {
            let mut tar = TeeReader { from: chunks, to: BufWriter::new(file) };
            let archive = Archive::read(&mut tar, None)?;
            // Copy the trailing padding too.
            io::copy(&mut tar, &mut io::sink())?;
            tar.to.flush()?;
            Ok(archive)
        };
        self.read_with(id, copy).await
    }

    /// Spools an archive that [`Self::save`] wrote.
    pub(super) async fn spool_file(&self, file: File) -> Result<Arc<Archive>, EngineError> {
        let _guard = self.open.lock().await;
        let directory = self.directory.clone();
        let reader = spawn_blocking(move || Archive::read(BufReader::new(file), Some(unnamed_file(directory)?)));
        match reader.await.unwrap_or_else(|lost| Err(lost.into())) {
            Ok(Some(archive)) => Ok(Arc::new(archive)),
            Ok(None) => Err(EngineError::refused("the file contains an incomplete image")),
            Err(error) => Err(EngineError::unavailable(format!("could not read the image: {error}"))),
        }
    }

    /// Exports an image, and passes the archive to `read` on a blocking thread.
    async fn read_with(
        &self,
        id: &str,
        read: impl FnOnce(Chunks) -> io::Result<Option<Archive>> + Send + 'static,
    ) -> Result<Arc<Archive>, EngineError> {
        let mut saved = self.store.save(id).await?;
        let (sender, chunks) = mpsc::channel(CHUNKS_WAITING_MAX);
        let reader = spawn_blocking(move || read(Chunks { chunks, rest: Bytes::new() }));
        while let Some(chunk) = saved.chunk().await? {
            if sender.send(chunk).await.is_err() {
                break;
            }
        }
        drop(sender);
        match reader.await.unwrap_or_else(|lost| Err(lost.into())) {
            Ok(Some(archive)) => Ok(Arc::new(archive)),
            Ok(None) => Err(EngineError::refused("the container engine exported an incomplete image")),
            Err(error) => Err(EngineError::unavailable(format!("could not export the image: {error}"))),
        }
    }
}

/// Reads one chunk of a blob from a spool.
pub(super) async fn chunk(archive: &Arc<Archive>, blob: Digest, position: u64) -> io::Result<Vec<u8>> {
    let archive = archive.clone();
    spawn_blocking(move || archive.chunk(blob, position)).await?
}

fn unnamed_file(directory: PathBuf) -> io::Result<File> {
    fs::create_dir_all(&directory)?;
    let mut path = directory;
    path.push("spool");
    let file = OpenOptions::new().read(true).write(true).create(true).truncate(true).mode(0o600).open(&path)?;
    fs::remove_file(path)?;
    Ok(file)
}

/// A reader that copies everything that it reads to a file.
struct TeeReader {
    from: Chunks,
    to: BufWriter<File>,
}

impl Read for TeeReader {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        let length = self.from.read(buffer)?;
        self.to.write_all(&buffer[..length])?;
        Ok(length)
    }
}

/// A blocking reader over chunks that an async task sends.
struct Chunks {
    chunks: mpsc::Receiver<Bytes>,
    rest: Bytes,
}

impl Read for Chunks {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        while self.rest.is_empty() {
            let Some(chunk) = self.chunks.blocking_recv() else { return Ok(0) };
            self.rest = chunk;
        }
        let length = buffer.len().min(self.rest.len());
        self.rest.copy_to_slice(&mut buffer[..length]);
        Ok(length)
    }
}
