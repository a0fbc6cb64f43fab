//! Stores images in backups as `docker save` archives, whose layers are byte-identical from one backup to the next.

use std::fs::File;

use postroad_actors::ports::engine::{EngineError, EngineErrorKind};
use postroad_cluster::workload::container::PinnedImage;
use tokio::io::duplex;

use super::{Images, archive::CHUNK_BYTES, local_name, manifest::Digest, receive::ReceiveError, transfer::Sender};

impl Images {
    /// Writes an image to a file, and checks that the file is complete.
    pub(crate) async fn export(&self, image: &PinnedImage, file: File) -> Result<(), EngineError> {
        if image.is_files() {
            return self.export_files(image, file).await;
        }
        let Some(found) = self.0.store.find(&local_name(image)).await? else {
            return Err(EngineError::new(EngineErrorKind::Missing, "this host does not have it"));
        };
        let archive = self.0.spools.save(&found.id, file).await?;
        if Digest::parse(&image.digest) != Some(archive.manifest.digest()) {
            return Err(EngineError::refused("this host's image is for a different platform or in a different format"));
        }
        Ok(())
    }

    pub(crate) async fn has(&self, image: &PinnedImage) -> Result<bool, EngineError> {
        if image.is_files() {
            return Ok(self.open_files(image).await?.is_some());
        }
        Ok(self.0.store.find(&local_name(image)).await?.is_some())
    }

    /// Loads an image from a file into the engine, unless the engine already has it. The file is untrusted, so it goes
    /// through the same transfer protocol and checks as an image that the CLI pushes.
    pub(crate) async fn import(&self, image: &PinnedImage, file: File) -> Result<(), EngineError> {
        let tag = local_name(image);
        let _guard = self.lock_name(&tag).await;
        if self.has(image).await? {
            return Ok(());
        }
        let archive = self.0.spools.spool_file(file).await?;
        let (near, far) = duplex(CHUNK_BYTES);
        // Ignore the sender's errors, because the receiver reports any failure. When the receiver finishes, it closes
        // the stream, which ends this task.
        tokio::spawn(async move {
            let mut sender = Sender(Box::new(far));
            if sender.read_request().await.is_ok() {
                let _ = sender.send(&archive).await;
            }
        });
        Box::pin(self.take(Box::new(near), image)).await.map(drop).map_err(ReceiveError::into_engine_error)
    }
}
