//! Forwards media objects from one session to another. Only the id in a stream's header is rewritten. The rest is
//! forwarded as it arrives, with backpressure from the receiver.

use std::sync::{
    Arc, Mutex,
    atomic::{AtomicU64, Ordering::Relaxed},
};

use bytes::Bytes;
use postroad_actors::media::traffic::Traffic;
use postroad_cluster::media::handover::{Handover, Subgroup, Verdict};
use postroad_runtime::locks::lock;
use tokio::{
    sync::{Notify, watch},
    time::{sleep, timeout},
};

use super::{
    limits::{OVERLAP_MAX, ROUTING_DELAY},
    read_ahead::ReadAhead,
    session::{Sender, Session, StreamError},
    wire::{self, Priority},
};

/// The number of chunks that are forwarded per batch, so that each connection is locked once per batch.
const CHUNKS_MAX: usize = 32;

/// Smaller chunks are copied, because each chunk pins its entire packet in memory, which flow control does not count.
const CHUNK_BYTES_MIN: usize = 256;

/// State shared by all objects of a request, regardless of the relay that they come from.
pub(super) struct Track {
    pub(super) priority: Mutex<Priority>,
    handover: Mutex<Handover>,
    changed: Notify,
}

impl Track {
    pub(super) fn new(priority: Priority) -> Arc<Self> {
        Arc::new(Self { priority: Mutex::new(priority), handover: Mutex::default(), changed: Notify::new() })
    }

    /// Waits, with a timeout, until the relay of this `generation` has delivered all objects that the next relay will
    /// not deliver. A request's generation increases each time it moves to another relay.
    pub(super) async fn handed_over(&self, generation: u32) {
        let done = || self.wait_for(|handover| handover.is_done(generation).then_some(()));
        let settled = async {
            done().await;
            // Wait and check again, because the stream of the relay's last group may arrive out of order.
            sleep(ROUTING_DELAY).await;
            done().await;
        };
        let _ = timeout(OVERLAP_MAX, settled).await;
    }

    /// Forgets a generation, so that the next generation can deliver everything it has.
    pub(super) fn forget(&self, generation: u32) {
        lock(&self.handover).forget(generation);
        self.changed.notify_waiters();
    }

    /// Waits until `query` returns a value for the handover state.
    async fn wait_for<T>(&self, query: impl Fn(&mut Handover) -> Option<T>) -> T {
        loop {
            let changed = self.changed.notified();
            if let Some(result) = query(&mut lock(&self.handover)) {
                return result;
            }
            changed.await;
        }
    }
}

/// The destination for the objects of one track or FETCH request.
pub(super) struct Route {
    pub(super) to: Arc<Session>,
    /// The track alias or request id in the destination session.
    pub(super) number: u64,
    pub(super) track: Arc<Track>,
    /// How often the request has moved.
    pub(super) generation: u32,
    /// The byte counter of the namespace. It is set for a viewer's objects.
    pub(super) bytes: Option<Arc<AtomicU64>>,
    /// Cancels the streams in flight.
    pub(super) cancelled: watch::Receiver<bool>,
    /// Keeps both sessions in use while streams are in flight.
    pub(super) _usage: [Arc<()>; 2],
}

/// A subgroup that is being forwarded. Dropping it tells the handover that the stream has ended, for whatever reason.
struct Delivery<'a> {
    route: &'a Route,
    subgroup: Subgroup,
    is_complete: bool,
}

impl Drop for Delivery<'_> {
    fn drop(&mut self) {
        lock(&self.route.track.handover).end(self.route.generation, self.subgroup, self.is_complete);
        self.route.track.changed.notify_waiters();
    }
}

impl Route {
    /// Forwards a stream whose header has been peeked.
    pub(super) async fn forward(
        &self,
        mut from: ReadAhead<'_>,
        subgroup: Option<Subgroup>,
        priority: Option<u8>,
        traffic: &Traffic,
    ) {
        let priority = lock(&self.track.priority).of_stream(priority, subgroup.map_or(0, |subgroup| subgroup.group));
        let forwarded = async {
            let Some(subgroup) = subgroup else { return self.copy(from, priority, traffic).await.unwrap_or_default() };
            match self.begin(subgroup).await {
                Some(mut delivery) => delivery.is_complete = self.copy(from, priority, traffic).await.is_ok(),
                // Drain the stream instead of canceling it, which some relays treat as the end of the subscription.
                None => from.stream.skip_to_end().await,
            }
        };
        let mut cancelled = self.cancelled.clone();
        tokio::select! {
            biased;
            () = forwarded => {}
            true = async { cancelled.wait_for(|is| *is).await.is_ok() } => {}
        }
    }

    async fn begin(&self, subgroup: Subgroup) -> Option<Delivery<'_>> {
        let decide = |handover: &mut Handover| {
            Some(handover.begin(self.generation, subgroup)).filter(|verdict| *verdict != Verdict::Wait)
        };
        let verdict = self.track.wait_for(decide).await;
        self.track.changed.notify_waiters();
        (verdict == Verdict::Forward).then(|| Delivery { route: self, subgroup, is_complete: false })
    }

    async fn copy(&self, mut from: ReadAhead<'_>, priority: i32, traffic: &Traffic) -> Result<(), StreamError> {
        let mut to = from.during(self.to.open_uni(priority)).await?;
        self.copy_chunks(&mut from, &mut to, traffic).await.inspect_err(|error| {
            from.stream.cancel(error.code());
            to.cancel(error.code());
        })
    }

    async fn copy_chunks(
        &self,
        from: &mut ReadAhead<'_>,
        to: &mut Sender,
        traffic: &Traffic,
    ) -> Result<(), StreamError> {
        let mut chunks = [const { Bytes::new() }; CHUNKS_MAX];
        chunks[0] = wire::with_owner(&from.stream.take_peeked(), self.number).ok_or(StreamError::Malformed)?.into();
        let mut filled = Some(1);
        while let Some(count) = filled {
            self.count(chunks[..count].iter().map(Bytes::len).sum(), traffic);
            for small in chunks[..count].iter_mut().filter(|chunk| chunk.len() < CHUNK_BYTES_MIN) {
                *small = Bytes::copy_from_slice(small);
            }
            from.during(to.write(&mut chunks[..count])).await?;
            filled = from.chunks(&mut chunks).await?;
        }
        to.finish();
        Ok(())
    }

    /// Forwards a datagram with an object of this group.
    pub(super) fn forward_datagram(&self, datagram: &[u8], group: u64, traffic: &Traffic) {
        if !lock(&self.track.handover).is_responsible(self.generation, group) {
            self.track.changed.notify_waiters();
        } else if let Some(datagram) = wire::with_owner(datagram, self.number) {
            self.count(datagram.len(), traffic);
            self.to.send_datagram(&datagram);
        }
    }

    fn count(&self, bytes: usize, traffic: &Traffic) {
        for counter in [&traffic.bytes].into_iter().chain(self.bytes.as_deref()) {
            counter.fetch_add(bytes as u64, Relaxed);
        }
    }
}
