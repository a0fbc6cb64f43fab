//! Pushes an image from the CLI to a host. It uses the host-to-host `transfer` protocol, wrapped in command frames so
//! that the data can be compressed for slow connections and the host can report the outcome.
//!
//! The host does not trust the sender. It accepts no archive or name from the CLI, verifies each blob against its
//! digest, and tags the image with the digest of its content.

use std::{
    future::pending,
    io::{self, Read as _, Write as _},
    sync::Arc,
    time::SystemTime,
};

use flate2::{Compression, read::DeflateDecoder, write::DeflateEncoder};
use postroad_actors::ports::{engine::EngineError, links::PeerStream};
use postroad_cluster::{printable::printable, workload::container::PinnedImage};
use postroad_host::{api::frames::Frame, output::errors::Failure};
use tokio::io::{AsyncRead, AsyncReadExt as _, AsyncWrite, AsyncWriteExt as _, duplex, split};

use super::{
    Images,
    archive::{Archive, CHUNK_BYTES},
    is_same_platform, local_name,
    manifest::Digest,
    receive::{ReceiveError, Received, ZSTD_HINT, receive},
    records::Content,
    store::LocalImage,
    transfer::Sender,
};

/// The exit statuses of a push. `SERVABLE` means that the host can serve the image to other hosts, and `RUN_ONLY` means
/// that it can only run the image.
const SERVABLE: i32 = 0;
const RUN_ONLY: i32 = 1;

pub(super) fn failed(message: &str) -> Failure {
    Failure::failed("PUSH_FAILED", printable(message))
}

impl Images {
    /// Receives an image from the CLI, and reports the outcome to it.
    pub(crate) async fn accept(&self, client: Box<dyn PeerStream>, image: &PinnedImage) {
        let (mut from_client, mut to_client) = split(client);
        let (inner, outer) = duplex(CHUNK_BYTES);
        let (mut requests, mut responses) = split(outer);
        let mut stopped = None;
        // Dropping a load could leave an untracked image, so the load is never canceled. Instead, its input is closed
        // and it finishes on its own.
        let up = async {
            stopped = Some(forward_input(&mut from_client, &mut responses).await);
            let _ = responses.shutdown().await;
            pending().await
        };
        let down = async {
            let mut buffer = [0; 64];
            while let Ok(length @ 1..) = requests.read(&mut buffer).await {
                let _ = Frame::Output(buffer[..length].to_vec().into()).write(&mut to_client).await;
            }
        };
        let (taken, ()) = tokio::select! {
            biased;
            done = async { tokio::join!(Box::pin(self.take(Box::new(inner), image)), down) } => done,
            never = up => never,
        };
        let last = match taken {
            Ok(status) => Frame::Exit(status),
            Err(error) => {
                let input_error = stopped.filter(|error| error.kind() != io::ErrorKind::BrokenPipe);
                let reason = input_error.as_ref().map_or_else(|| error.to_string(), ToString::to_string);
                tracing::info!(image = image.reference, why = reason, "image push failed");
                let hint = if input_error.is_none() && matches!(error, ReceiveError::ZstdUnsupported) {
                    ZSTD_HINT
                } else {
                    "Check that host's engine and disk, and run the command again"
                };
                Frame::Failed(failed(&reason).hint(hint))
            }
        };
        // Ignore errors, because a client that has disconnected needs no reply.
        let _ = last.write(&mut to_client).await;
    }

    pub(super) async fn take(&self, stream: Box<dyn PeerStream>, image: &PinnedImage) -> Result<i32, ReceiveError> {
        if image.is_files() {
            self.receive_files(stream, image).await?;
            return Ok(SERVABLE);
        }
        let digest = Digest::parse(&image.digest).ok_or_else(|| EngineError::refused("the digest is malformed"))?;
        let info = self.0.store.client.info().await?;
        let Received { untagged, bytes, is_exportable } =
            receive(&self.0.store, &self.0.spools, &self.0.tags, stream, (digest, image.size), &info).await?;
        let checked = match &untagged.image.platform {
            Some(platform) if !is_same_platform(platform, &info.platform) => {
                Err(EngineError::refused(format!("the image is for {platform}, but the host runs {}", info.platform)))
            }
            _ if is_exportable => self.checked_content(&untagged.image, digest).await.map(Some),
            _ => Ok(None),
        };
        if checked.is_err() {
            self.0.tags.discard(&untagged).await;
        }
        let content = checked?;
        self.0.tags.keep(&untagged, &local_name(image), content, Some(SystemTime::now())).await?;
        tracing::info!(image = image.reference, bytes, "received a pushed image");
        Ok(if content.is_some() { SERVABLE } else { RUN_ONLY })
    }

    /// Verifies that the loaded image has the digest that the sender claimed. The claim could be false even after a
    /// successful load, because the engine skips layers that it already has, regardless of what the manifest lists. A
    /// false digest must not be recorded, because other workloads take their image digests from those records.
    async fn checked_content(&self, image: &LocalImage, claimed: Digest) -> Result<Content, EngineError> {
        let content = self.content(image).await?;
        if content.digest != claimed {
            return Err(EngineError::refused("the image's layers in the engine do not match the declared layers"));
        }
        Ok(content)
    }
}

/// Decompresses and forwards the client's input, and returns the error that ended the stream.
async fn forward_input(client: &mut (impl AsyncRead + Unpin), responses: &mut (impl AsyncWrite + Unpin)) -> io::Error {
    loop {
        let passed = async {
            let Frame::Input(packed) = Frame::read(client).await? else {
                return Err(io::Error::other("the client sent something other than the image"));
            };
            let bytes = inflate(&packed)?;
            responses.write_all(&bytes).await
        };
        if let Err(error) = passed.await {
            return error;
        }
    }
}

fn deflate(bytes: &[u8]) -> io::Result<Vec<u8>> {
    let mut encoder = DeflateEncoder::new(Vec::new(), Compression::fast());
    encoder.write_all(bytes)?;
    encoder.finish()
}

fn inflate(packed: &[u8]) -> io::Result<Vec<u8>> {
    let mut bytes = Vec::new();
    DeflateDecoder::new(packed).take(CHUNK_BYTES as u64 + 1).read_to_end(&mut bytes)?;
    if !(1..=CHUNK_BYTES).contains(&bytes.len()) {
        return Err(io::Error::other("an image chunk is empty or too large"));
    }
    Ok(bytes)
}

/// Serves a host's requests for an image, and returns whether that host can serve the image to others. `sent` is called
/// with the size of each frame.
pub(super) async fn send(
    archive: &Arc<Archive>,
    host: impl AsyncRead + AsyncWrite,
    sent: &mut dyn FnMut(u64),
) -> Result<bool, Failure> {
    let (mut from_host, mut to_host) = split(host);
    let (inner, outer) = duplex(CHUNK_BYTES);
    let (mut responses, mut requests) = split(outer);
    let sending = async {
        let mut sender = Sender(Box::new(inner));
        sender.read_request().await?;
        sender.send(archive).await?;
        Err(io::Error::other("the host did not confirm that it received the image"))
    };
    let up = async {
        let mut buffer = vec![0; CHUNK_BYTES];
        while let Ok(length @ 1..) = responses.read(&mut buffer).await {
            let packed = deflate(&buffer[..length])?;
            sent(packed.len() as u64);
            if Frame::Input(packed.into()).write(&mut to_host).await.is_err() {
                break;
            }
        }
        // Keep waiting even if the upload failed, because a host that stopped reading may still send the reason.
        pending().await
    };
    let down = async {
        loop {
            match Frame::read(&mut from_host).await? {
                Frame::Output(bytes) => requests.write_all(&bytes).await?,
                Frame::Exit(status) => return Ok(Ok(status == SERVABLE)),
                Frame::Failed(failure) => return Ok(Err(failure)),
                _ => {}
            }
        }
    };
    let ended: io::Result<Result<bool, Failure>> = tokio::select! {
        biased;
        ended = down => ended,
        ended = sending => ended,
        ended = up => ended,
    };
    ended.unwrap_or_else(|error| {
        Err(failed(&format!("the transfer was interrupted: {error}"))
            .hint("No workload was changed. Run the command again"))
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn rejects_oversized_empty_or_corrupt_chunks() {
        let part = |length: usize| Frame::Input(deflate(&vec![7; length]).unwrap().into());
        for (frame, passed, end) in [
            (part(CHUNK_BYTES), CHUNK_BYTES, "eof"),
            (part(CHUNK_BYTES + 1), 0, "too large"),
            (part(0), 0, "empty"),
            (Frame::Input(vec![0xff; 9].into()), 0, "corrupt"),
            (Frame::Push(PinnedImage::default()), 0, "other than the image"),
        ] {
            let mut input = Vec::new();
            let mut output = Vec::new();
            frame.write(&mut input).await.unwrap();
            let error = forward_input(&mut &input[..], &mut output).await.to_string();
            assert!(output.len() == passed && error.contains(end), "{end}: {} bytes, {error}", output.len());
        }
    }
}
