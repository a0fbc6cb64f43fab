//! Gets an image from another host: the engine pulls from an endpoint on loopback, and each blob that it asks for comes
//! over the stream, unless another image of this host has it.

use std::{io, sync::Arc, time::Duration};

use bytes::Bytes;
use postroad_actors::ports::{engine::EngineError, links::PeerStream};
use tokio::{sync::mpsc, time::timeout};

use super::{
    archive::{Archive, CHUNK_BYTES},
    endpoint::{Demand, Endpoint},
    manifest::{Blob, Digest},
    spool::{Spools, chunk},
    store::{LocalImage, Store},
    tags::Arrival,
    transfer::Receiver,
};

/// The smallest layer for which another image of this host is spooled. A smaller one arrives sooner from the sender.
const LENT_BYTES_MIN: u64 = 1 << 20;

/// How long the engine may leave a chunk unread before its request counts as given up.
const ENGINE_PAUSE_MAX: Duration = Duration::from_mins(2);

/// The image, and how many bytes of blobs the other host has sent for it.
pub(super) async fn receive(
    store: &Store,
    spools: &Spools,
    stream: Box<dyn PeerStream>,
    (digest, size): (Digest, u64),
    is_podman: bool,
) -> Result<(Arrival, u64), EngineError> {
    let failed = |error: io::Error| EngineError::unavailable(error.to_string());
    let no_endpoint = |error| EngineError::unavailable(format!("this node cannot listen on 127.0.0.1: {error}"));
    let (receiver, manifest) = Receiver::open(stream, digest, size).await.map_err(failed)?;
    let layers = manifest.layers.iter().map(|layer| layer.digest).collect();
    let mut feed = Feed { receiver, spools, layers, holders: None, lent: Vec::new() };
    let (endpoint, demands) = Endpoint::open(manifest).await.map_err(no_endpoint)?;
    let pull = async {
        tokio::select! {
            biased;
            error = feed.run(demands) => Err(failed(error)),
            error = endpoint.serve() => Err(no_endpoint(error)),
            pulled = store.pull_from_loopback(&endpoint.image, is_podman) => pulled,
        }
    };
    let arrival = Arrival::by(store, &endpoint.image, Box::pin(pull)).await?;
    let received = feed.receiver.received;
    tokio::spawn(feed.receiver.close());
    Ok((arrival, received))
}

struct Feed<'a> {
    receiver: Receiver,
    spools: &'a Spools,
    /// Those of the image that is arriving.
    layers: Vec<Digest>,
    /// This host's images that have some of these layers and are not spooled yet; nothing until one is needed.
    holders: Option<Vec<LocalImage>>,
    lent: Vec<Arc<Archive>>,
}

impl Feed<'_> {
    /// Answers the engine's requests in turn. It returns only after a failure.
    async fn run(&mut self, mut demands: mpsc::Receiver<Demand>) -> io::Error {
        while let Some(demand) = demands.recv().await {
            if let Err(error) = self.answer(demand).await {
                return error;
            }
        }
        io::Error::other("the endpoint has closed")
    }

    async fn answer(&mut self, Demand { blob, bytes }: Demand) -> io::Result<()> {
        if bytes.is_closed() {
            return Ok(());
        }
        let mut engine = Some(bytes);
        if let Some(archive) = self.lender(blob).await {
            for position in (0..blob.size).step_by(CHUNK_BYTES) {
                pass(&mut engine, chunk(&archive, blob.digest, position).await?.into()).await;
            }
            return Ok(());
        }
        let mut download = self.receiver.download(blob).await?;
        // The rest of a blob is read even if the engine has gone, because the next one follows it on the stream.
        while let Some(chunk) = download.chunk().await? {
            pass(&mut engine, chunk).await;
        }
        Ok(())
    }

    /// A spool of this host that has the layer. Docker's classic store recognizes only a layer that it has pulled under
    /// the same digest, and so asks for those that it has built, loaded, or pulled compressed.
    async fn lender(&mut self, blob: Blob) -> Option<Arc<Archive>> {
        let has_it = |archive: &Arc<Archive>| archive.manifest.blob(blob.digest) == Some(blob);
        if blob.size >= LENT_BYTES_MIN
            && !self.lent.iter().any(has_it)
            && let Err(error) = self.spool_holder(blob.digest).await
        {
            tracing::warn!(%error, "a layer that this host has cannot be read, so the other host sends it");
        }
        self.lent.iter().find(|archive| has_it(archive)).cloned()
    }

    async fn spool_holder(&mut self, layer: Digest) -> Result<(), EngineError> {
        let mut holders = match self.holders.take() {
            Some(holders) => holders,
            None => self.spools.holders(&self.layers).await?,
        };
        let holder = holders.iter().position(|image| image.layers.contains(&layer)).map(|index| holders.remove(index));
        self.holders = Some(holders);
        if let Some(holder) = holder {
            self.lent.push(self.spools.spool(&holder.id).await?);
        }
        Ok(())
    }
}

/// Hands a chunk to the engine, and forgets an engine that does not take it.
async fn pass(engine: &mut Option<mpsc::Sender<Bytes>>, chunk: Bytes) {
    let Some(sender) = engine.as_ref() else { return };
    let is_taken = timeout(ENGINE_PAUSE_MAX, sender.send(chunk)).await.is_ok_and(|sent| sent.is_ok());
    if !is_taken {
        *engine = None;
    }
}
