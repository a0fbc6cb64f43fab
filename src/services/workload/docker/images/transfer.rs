//! The protocol by which one host fetches an image from another over a single stream.
//!
//! The receiver sends [`PROTOCOL`] and the pinned digest, and gets the manifest. It then sends the digest of each blob
//! that it needs, and finally shuts down the stream. Each response consists of [`CONTENT`] or [`REFUSAL`], an
//! eight-byte length, and the payload. The receiver verifies every byte against the digest from the cluster's log.

use std::{io, sync::Arc, time::Duration};

use bytes::Bytes;
use postroad_actors::ports::links::PeerStream;
use postroad_cluster::printable::printable;
use postroad_trust::Sha256;
use tokio::{
    io::{AsyncReadExt as _, AsyncWriteExt as _},
    time::timeout,
};

use super::{
    archive::{Archive, CHUNK_BYTES},
    manifest::{Blob, Digest, MANIFEST_BYTES_MAX, Manifest},
    spool::chunk,
};

const PROTOCOL: u8 = 1;
const CONTENT: u8 = 0;
/// The payload is an error message.
const REFUSAL: u8 = 1;

const REFUSAL_BYTES_MAX: u64 = 1_000;

/// The timeout for one chunk. It implies a minimum rate of 35 kbit/s, and is long enough to survive a relay failure.
const CHUNK_TIMEOUT: Duration = Duration::from_mins(1);

/// The base timeout for the sender to export an image to a temporary file, which allows for another export that may be
/// in progress. The time implied by [`SPOOLED_BYTES_PER_SECOND`] is added to it.
const SPOOL_TIMEOUT: Duration = Duration::from_mins(2);

/// A conservative export rate for a busy host with a slow disk.
const SPOOLED_BYTES_PER_SECOND: u64 = 2 << 20;

/// How long the sender waits for the receiver, whose engine may be unpacking a large layer.
const RECEIVER_PAUSE_MAX: Duration = Duration::from_mins(15);

/// How long the receiver waits for the sender to acknowledge the shutdown, which takes one round trip.
const CLOSE_TIMEOUT: Duration = Duration::from_secs(2);

/// The average number of requests that are allowed per blob, which leaves room for retries.
const REQUESTS_PER_BLOB_MAX: usize = 3;

async fn with_timeout<T>(limit: Duration, step: impl Future<Output = io::Result<T>>) -> io::Result<T> {
    let late = |_| Err(io::Error::new(io::ErrorKind::TimedOut, format!("it stalled for {} s", limit.as_secs())));
    timeout(limit, step).await.unwrap_or_else(late)
}

/// The side of the stream that has the image.
pub(super) struct Sender(pub(super) Box<dyn PeerStream>);

impl Sender {
    /// Reads the request, and returns the digest of the image that the receiver wants.
    pub(super) async fn read_request(&mut self) -> io::Result<Digest> {
        let mut request = [0; 33];
        with_timeout(CHUNK_TIMEOUT, self.0.read_exact(&mut request)).await?;
        let [protocol, digest @ ..] = request;
        if protocol != PROTOCOL {
            return Err(io::Error::other("the request is in an unknown format"));
        }
        Ok(Digest(digest))
    }

    pub(super) async fn refuse(&mut self, reason: &str) -> io::Result<()> {
        let reason = &reason[..reason.floor_char_boundary(REFUSAL_BYTES_MAX as usize)];
        self.head(REFUSAL, reason.len() as u64).await?;
        self.write(reason.as_bytes()).await?;
        self.close().await
    }

    /// Serves requests until the receiver has everything that it needs. Returns the number of blob bytes sent.
    pub(super) async fn send(&mut self, image: &Arc<Archive>) -> io::Result<u64> {
        let manifest = image.manifest.encode();
        self.head(CONTENT, manifest.len() as u64).await?;
        self.write(&manifest).await?;
        let mut sent = 0;
        for _ in 0..=(image.manifest.layers.len() + 1) * REQUESTS_PER_BLOB_MAX {
            let mut digest = Digest([0; 32]);
            match with_timeout(RECEIVER_PAUSE_MAX, self.0.read_exact(&mut digest.0)).await {
                Err(error) if error.kind() == io::ErrorKind::UnexpectedEof => return self.close().await.map(|()| sent),
                read => read?,
            };
            let Some(blob) = image.manifest.blob(digest) else { break };
            self.head(CONTENT, blob.size).await?;
            for position in (0..blob.size).step_by(CHUNK_BYTES) {
                self.write(&chunk(image, digest, position).await?).await?;
            }
            sent += blob.size;
        }
        let reason = "the receiver requested data that is not part of the image";
        self.refuse(reason).await?;
        Err(io::Error::other(reason))
    }

    async fn head(&mut self, kind: u8, length: u64) -> io::Result<()> {
        self.write(&[&[kind][..], &length.to_be_bytes()].concat()).await
    }

    async fn write(&mut self, bytes: &[u8]) -> io::Result<()> {
        with_timeout(RECEIVER_PAUSE_MAX, async {
            self.0.write_all(bytes).await?;
            self.0.flush().await
        })
        .await
    }

    async fn close(&mut self) -> io::Result<()> {
        with_timeout(CHUNK_TIMEOUT, self.0.shutdown()).await
    }
}

/// The side of the stream that needs the image. Its error messages describe what the sender did.
pub(super) struct Receiver {
    stream: Box<dyn PeerStream>,
    /// The number of blob bytes received so far.
    pub(super) received: u64,
}

/// A blob download in progress.
pub(super) struct Download<'a> {
    receiver: &'a mut Receiver,
    digest: Digest,
    left: u64,
    hash: Sha256,
}

impl Receiver {
    /// Requests the image with this digest, whose blobs total `size` bytes.
    pub(super) async fn open(stream: Box<dyn PeerStream>, digest: Digest, size: u64) -> io::Result<(Self, Manifest)> {
        let mut receiver = Self { stream, received: 0 };
        let time_limit = SPOOL_TIMEOUT + Duration::from_secs(size / SPOOLED_BYTES_PER_SECOND);
        let length = receiver.send_request(&[&[PROTOCOL][..], &digest.0].concat(), time_limit).await?;
        let bytes = receiver.read(length.min(MANIFEST_BYTES_MAX)).await?;
        let manifest =
            Manifest::decode(&bytes).filter(|manifest| manifest.digest() == digest && manifest.size() == size);
        Ok((
            receiver,
            manifest.ok_or_else(|| io::Error::other("the received manifest does not match the pinned image"))?,
        ))
    }

    pub(super) async fn download(&mut self, blob: Blob) -> io::Result<Download<'_>> {
        if self.send_request(&blob.digest.0, CHUNK_TIMEOUT).await? != blob.size {
            return Err(digest_mismatch(blob.digest));
        }
        Ok(Download { receiver: self, digest: blob.digest, left: blob.size, hash: Sha256::new() })
    }

    /// Tells the sender that the transfer is complete, and waits for the acknowledgment.
    pub(super) async fn close(mut self) {
        let closing = async {
            self.stream.shutdown().await?;
            self.stream.read(&mut [0]).await
        };
        // Ignore errors, because the image has already arrived.
        let _ = timeout(CLOSE_TIMEOUT, closing).await;
    }

    /// Sends a request, and returns the length of the content that follows.
    async fn send_request(&mut self, request: &[u8], time_limit: Duration) -> io::Result<u64> {
        let head = async {
            self.stream.write_all(request).await?;
            self.stream.flush().await?;
            Ok((self.stream.read_u8().await?, self.stream.read_u64().await?))
        };
        let (kind, length) = with_timeout(time_limit, head).await.map_err(transfer_error)?;
        if kind == CONTENT {
            return Ok(length);
        }
        let reason = self.read(length.min(REFUSAL_BYTES_MAX)).await?;
        Err(io::Error::other(printable(&String::from_utf8_lossy(&reason)).into_owned()))
    }

    async fn read(&mut self, length: u64) -> io::Result<Vec<u8>> {
        let mut bytes = vec![0; length as usize];
        with_timeout(CHUNK_TIMEOUT, self.stream.read_exact(&mut bytes)).await.map_err(transfer_error)?;
        Ok(bytes)
    }
}

impl Download<'_> {
    /// Returns the next chunk. The last chunk is returned only if the entire blob matches its digest.
    pub(super) async fn chunk(&mut self) -> io::Result<Option<Bytes>> {
        if self.left == 0 {
            return Ok(None);
        }
        let chunk = self.receiver.read(self.left.min(CHUNK_BYTES as u64)).await?;
        self.hash.update(&chunk);
        self.left -= chunk.len() as u64;
        self.receiver.received += chunk.len() as u64;
        if self.left == 0 && self.hash.clone().finish() != self.digest.0 {
            return Err(digest_mismatch(self.digest));
        }
        Ok(Some(chunk.into()))
    }
}

fn digest_mismatch(blob: Digest) -> io::Error {
    io::Error::other(format!("the received data does not match the digest {blob}"))
}

#[expect(clippy::needless_pass_by_value, reason = "it is the argument of `map_err`")]
fn transfer_error(error: io::Error) -> io::Error {
    io::Error::new(error.kind(), format!("the transfer was interrupted: {error}"))
}

#[cfg(test)]
mod tests {
    use tokio::{io::duplex, task::JoinHandle};

    use super::{
        super::{
            archive::tests::{config, saved},
            manifest::tests::blob,
        },
        *,
    };

    const LAYER: &[u8] = &[1; CHUNK_BYTES + 1];

    fn manifest() -> Manifest {
        Manifest { config: blob(&config(&[LAYER])), layers: vec![blob(LAYER)] }
    }

    async fn open(stream: impl PeerStream + 'static) -> io::Result<Receiver> {
        Ok(Receiver::open(Box::new(stream), manifest().digest(), manifest().size()).await?.0)
    }

    /// Starts a real sender. Its archive also contains a file `private` that is not part of the image.
    async fn honest() -> (Receiver, JoinHandle<io::Result<u64>>) {
        let tar = saved(&config(&[LAYER]), &[LAYER, b"private"]);
        let image = Arc::new(Archive::read(&tar[..], Some(tempfile::tempfile().unwrap())).unwrap().unwrap());
        let (near, far) = duplex(4096);
        let sending = tokio::spawn(async move {
            let mut sender = Sender(Box::new(far));
            assert_eq!(sender.read_request().await?, manifest().digest());
            sender.send(&image).await
        });
        (open(near).await.unwrap(), sending)
    }

    /// Returns the bytes of a blob that arrived, and the result of the download.
    async fn fetch(receiver: &mut Receiver, blob: Blob) -> (Vec<u8>, io::Result<()>) {
        let mut bytes = Vec::new();
        let all = async {
            let mut download = receiver.download(blob).await?;
            while let Some(chunk) = download.chunk().await? {
                bytes.extend_from_slice(&chunk);
            }
            Ok(())
        };
        let end = all.await;
        (bytes, end)
    }

    fn answer(kind: u8, bytes: &[u8]) -> Vec<u8> {
        [&[kind][..], &(bytes.len() as u64).to_be_bytes(), bytes].concat()
    }

    #[tokio::test]
    async fn sends_only_requested_blobs() {
        let (mut receiver, sending) = honest().await;
        let (bytes, end) = fetch(&mut receiver, blob(LAYER)).await;
        assert!(end.is_ok() && bytes == LAYER, "{end:?}");
        receiver.close().await;
        assert_eq!(sending.await.unwrap().unwrap(), LAYER.len() as u64);
    }

    #[tokio::test]
    async fn receiver_cannot_fetch_unrelated_blobs_or_refetch_indefinitely() {
        let (mut receiver, _sending) = honest().await;
        let (bytes, end) = fetch(&mut receiver, blob(b"private")).await;
        assert!(bytes.is_empty() && end.unwrap_err().to_string().contains("not part of the image"));
        let (mut receiver, sending) = honest().await;
        let mut served = 0;
        while fetch(&mut receiver, manifest().config).await.1.is_ok() {
            served += 1;
            assert!(served < 10);
        }
        assert!(sending.await.unwrap().is_err());
    }

    #[tokio::test(start_paused = true)]
    async fn blob_from_malicious_or_stalled_sender_never_completes() {
        let pinned = answer(CONTENT, &manifest().encode());
        let other = Manifest { config: blob(b"{}"), ..manifest() };
        for (responses, expected) in [
            (answer(CONTENT, &other.encode()), "does not match the pinned image"),
            (
                [&[CONTENT][..], &[0xff; 8], &vec![b' '; MANIFEST_BYTES_MAX as usize]].concat(),
                "does not match the pinned image",
            ),
            (answer(REFUSAL, b"no\x1b[2J image"), "image"),
            (Vec::new(), "it stalled for 120 s"),
            ([pinned.clone(), answer(CONTENT, &vec![2; LAYER.len()])].concat(), "does not match the digest"),
            ([pinned.clone(), answer(CONTENT, &vec![1; LAYER.len() + 1])].concat(), "does not match the digest"),
            ([&pinned[..], &answer(CONTENT, LAYER)[..100]].concat(), "it stalled for 60 s"),
        ] {
            let (near, mut far) = duplex(1 << 20);
            far.write_all(&responses).await.unwrap();
            let (bytes, end) = match open(near).await {
                Ok(mut receiver) => fetch(&mut receiver, blob(LAYER)).await,
                Err(error) => (Vec::new(), Err(error)),
            };
            let error = end.unwrap_err().to_string();
            assert!(bytes.len() < LAYER.len() && error.contains(expected) && !error.contains('\x1b'), "{error}");
        }
    }
}
