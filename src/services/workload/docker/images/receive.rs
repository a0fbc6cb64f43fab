//! Receives an image from another host or from the CLI, and streams it into the engine as an archive. Blobs come from
//! the sender unless another image on this host already has them.

use std::{future::pending, io, sync::Arc, time::Duration};

use bytes::Bytes;
use postroad_actors::ports::{
    engine::{EngineError, EngineInfo},
    links::PeerStream,
};
use tokio::{
    sync::mpsc,
    time::{sleep, timeout},
};

use super::{
    archive::{Archive, CHUNK_BYTES},
    destination::{Destination, StoreKind},
    load::{Load, padding},
    manifest::{Blob, Digest, Manifest},
    spool::{Spools, chunk},
    store::{LocalImage, Store, WORK_PAUSE_MAX},
    tags::{Tags, UntaggedImage},
    transfer::Receiver,
};

/// The smallest layer that is worth extracting from a local image, which requires exporting that entire image. A
/// smaller layer is faster to get from the sender.
const REUSED_BYTES_MIN: u64 = 1 << 20;

/// How long the engine may leave a chunk of the archive unread.
const ENGINE_PAUSE_MAX: Duration = Duration::from_mins(2);

/// A conservative unpacking rate for a busy host with a slow disk. Engines report no progress while they unpack.
const UNPACKED_BYTES_PER_SECOND: u64 = 2 << 20;

/// Why an image could not be received.
#[derive(Debug, thiserror::Error)]
pub(super) enum ReceiveError {
    /// Docker 20.10 is the only supported engine that cannot unpack zstd.
    #[error("its layers are compressed with zstd, which Docker 20.10 does not support")]
    ZstdUnsupported,
    #[error("{}", .0.message)]
    Engine(EngineError),
}

impl From<EngineError> for ReceiveError {
    fn from(error: EngineError) -> Self {
        Self::Engine(error)
    }
}

impl ReceiveError {
    pub(super) fn into_engine_error(self) -> EngineError {
        match self {
            Self::ZstdUnsupported => EngineError::refused(self.to_string()),
            Self::Engine(error) => error,
        }
    }
}

/// The hint for [`ReceiveError::ZstdUnsupported`].
pub(super) const ZSTD_HINT: &str = "Upgrade Docker on that host, or build the image with compression=gzip";

pub(super) struct Received {
    pub(super) untagged: UntaggedImage,
    /// The number of blob bytes that the sender transferred.
    pub(super) bytes: u64,
    /// Whether the engine can export the blobs that it received. Only the containerd store keeps compressed blobs.
    pub(super) is_exportable: bool,
}

pub(super) async fn receive(
    store: &Store,
    spools: &Spools,
    tags: &Tags,
    stream: Box<dyn PeerStream>,
    (digest, size): (Digest, u64),
    info: &EngineInfo,
) -> Result<Received, ReceiveError> {
    let destination = Destination::find(&store.client, info).await?;
    let (mut receiver, manifest) = Receiver::open(stream, digest, size).await.map_err(failed)?;
    let has_zstd = manifest.has_zstd();
    if has_zstd && info.version.starts_with("Docker 20.") {
        return Err(ReceiveError::ZstdUnsupported);
    }
    let is_containerd = destination.kind == StoreKind::Containerd;
    // In the other stores, an image's ID is its configuration digest, so look for an existing image with that ID. Reuse
    // it only if no layer is compressed, because the caller could not otherwise verify its layers.
    let existing =
        if is_containerd || has_zstd { None } else { store.find(&manifest.config.digest.to_string()).await? };
    let untagged = if let Some(image) = existing {
        UntaggedImage::existing(image)
    } else {
        Box::pin(load_image(store, spools, tags, &destination, &mut receiver, &manifest)).await?
    };
    let bytes = receiver.received;
    tokio::spawn(receiver.close());
    Ok(Received { untagged, bytes, is_exportable: is_containerd || !has_zstd })
}

async fn load_image(
    store: &Store,
    spools: &Spools,
    tags: &Tags,
    destination: &Destination,
    receiver: &mut Receiver,
    manifest: &Manifest,
) -> Result<UntaggedImage, EngineError> {
    let layers: Vec<Digest> = manifest.layers.iter().map(|layer| layer.digest).collect();
    let holders = spools.holders(&layers).await?;
    let common_base = |image: &LocalImage| image.layers.iter().zip(&layers).take_while(|(own, new)| own == new).count();
    let unpacked = holders.iter().map(common_base).max().unwrap_or(0);
    let stored = tags.stored_blobs().await?;
    let load = Load::plan(destination.kind, manifest, unpacked, &stored);
    destination.check_space(load.required_bytes)?;

    let name = load.name();
    let (engine, chunks) = mpsc::channel(1);
    let writer = ArchiveWriter { receiver, spools, destination, holders, spooled: Vec::new(), engine };
    let writing = async {
        if let Err(error) = writer.write(&load).await {
            return error;
        }
        let time_limit = WORK_PAUSE_MAX + Duration::from_secs(load.required_bytes / UNPACKED_BYTES_PER_SECOND);
        sleep(time_limit).await;
        stalled(time_limit)
    };
    let loading = async {
        tokio::select! {
            biased;
            error = writing => Err(error),
            loaded = store.load(&name, chunks) => loaded,
        }
    };
    let mut untagged = UntaggedImage::from_transfer(store, &name, Box::pin(loading)).await?;
    if destination.kind == StoreKind::Containerd {
        untagged.blobs = layers;
    }
    Ok(untagged)
}

/// Writes the archive that the engine is loading.
struct ArchiveWriter<'a> {
    receiver: &'a mut Receiver,
    spools: &'a Spools,
    destination: &'a Destination,
    /// Local images that have some of the layers and have not been exported to a temporary file yet.
    holders: Vec<LocalImage>,
    spooled: Vec<Arc<Archive>>,
    engine: mpsc::Sender<Bytes>,
}

impl ArchiveWriter<'_> {
    /// Writes the archive. This consumes `self`, because the engine sees EOF only when the channel is dropped.
    async fn write(mut self, load: &Load<'_>) -> Result<(), EngineError> {
        for blob in load.blobs.iter().copied() {
            let local_source = self.local_source(blob).await;
            send_chunk(&self.engine, load.header(blob).into()).await?;
            if let Some(archive) = local_source {
                for position in (0..blob.size).step_by(CHUNK_BYTES) {
                    let bytes = chunk(&archive, blob.digest, position).await.map_err(failed)?;
                    send_chunk(&self.engine, bytes.into()).await?;
                }
            } else {
                let mut download = self.receiver.download(blob).await.map_err(failed)?;
                while let Some(bytes) = download.chunk().await.map_err(failed)? {
                    // Other transfers may be filling the same disk.
                    self.destination.check_space(0)?;
                    send_chunk(&self.engine, bytes).await?;
                }
            }
            send_chunk(&self.engine, padding(blob.size).into()).await?;
        }
        send_chunk(&self.engine, load.ending().into()).await
    }

    /// Returns a spooled local image that contains the layer.
    async fn local_source(&mut self, blob: Blob) -> Option<Arc<Archive>> {
        let has_blob = |archive: &Arc<Archive>| archive.manifest.blob(blob.digest) == Some(blob);
        if blob.size >= REUSED_BYTES_MIN
            && !self.spooled.iter().any(has_blob)
            && let Some(index) = self.holders.iter().position(|image| image.layers.contains(&blob.digest))
        {
            let holder = self.holders.remove(index);
            match self.spools.spool(&holder.id).await {
                Ok(archive) => self.spooled.push(archive),
                Err(error) => tracing::warn!(%error, "could not read a local layer, so it will be transferred again"),
            }
        }
        self.spooled.iter().find(|archive| has_blob(archive)).cloned()
    }
}

/// Sends the next chunk of the archive to the engine.
async fn send_chunk(engine: &mpsc::Sender<Bytes>, bytes: Bytes) -> Result<(), EngineError> {
    let sent = timeout(ENGINE_PAUSE_MAX, engine.send(bytes)).await.map_err(|_| stalled(ENGINE_PAUSE_MAX))?;
    if sent.is_err() {
        // The engine stopped reading. Wait for its response, which contains the reason and ends the load.
        pending::<()>().await;
    }
    Ok(())
}

fn stalled(time: Duration) -> EngineError {
    let seconds = time.as_secs();
    EngineError::unavailable(format!("the container engine stalled for {seconds} s while loading the image"))
}

#[expect(clippy::needless_pass_by_value, reason = "it is the argument of `map_err`")]
fn failed(error: io::Error) -> EngineError {
    EngineError::unavailable(error.to_string())
}
