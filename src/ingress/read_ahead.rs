//! Limits how much of a response the ingress reads ahead of the client.
//!
//! Large reads save system calls, but each slow client pins one or two read buffers. When a lot of data is waiting for
//! clients, only clients that have proven to be fast get large reads.

use std::{
    sync::{
        Arc,
        atomic::{AtomicUsize, Ordering},
    },
    task::{Context, Poll},
};

use futures_util::task::AtomicWaker;
use postroad_cluster::limits::{CREDIT_DURATION, FAST_READER_BYTES};
use tokio::time::Instant;

/// The ingress counts as crowded while this many bytes wait for clients. It equals one large read for each of 64
/// clients.
const CONGESTED_BYTES: usize = 4 << 20;

/// The read size for a slow client while the ingress is crowded. It equals one TLS record.
pub(crate) const SMALL_READ_BYTES: usize = 16 << 10;

/// The total number of response bytes that are waiting for clients.
static WAITING_BYTES: AtomicUsize = AtomicUsize::new(0);

pub(crate) fn is_congested() -> bool {
    WAITING_BYTES.load(Ordering::Relaxed) >= CONGESTED_BYTES
}

/// The number of bytes of one response that are waiting for the client.
#[derive(Default)]
pub(crate) struct Unwritten {
    bytes: AtomicUsize,
    body: AtomicWaker,
}

/// Counts a response chunk as unwritten until this value is dropped.
pub(crate) struct UnwrittenGuard {
    response: Arc<Unwritten>,
    bytes: usize,
}

impl Unwritten {
    pub(crate) fn count(self: &Arc<Self>, bytes: usize) -> UnwrittenGuard {
        self.bytes.fetch_add(bytes, Ordering::Relaxed);
        WAITING_BYTES.fetch_add(bytes, Ordering::Relaxed);
        UnwrittenGuard { response: Arc::clone(self), bytes }
    }

    /// Returns `Ready` when the next chunk of the response may be read.
    pub(crate) fn poll_capacity(&self, waker: &Context<'_>) -> Poll<()> {
        let has_capacity = || self.bytes.load(Ordering::Relaxed) < SMALL_READ_BYTES / 2;
        if has_capacity() || !is_congested() {
            return Poll::Ready(());
        }
        self.body.register(waker.waker());
        if has_capacity() { Poll::Ready(()) } else { Poll::Pending }
    }
}

impl Drop for UnwrittenGuard {
    fn drop(&mut self) {
        WAITING_BYTES.fetch_sub(self.bytes, Ordering::Relaxed);
        self.response.bytes.fetch_sub(self.bytes, Ordering::Relaxed);
        self.response.body.wake();
    }
}

/// Measures how much a client has read since it last kept a response waiting.
#[derive(Default)]
pub(crate) struct ReadRate {
    bytes: u64,
    /// When the client received the last chunk. It is cleared when the client is ready for the next chunk.
    delivered_at: Option<Instant>,
}

impl ReadRate {
    pub(crate) fn record_delivery(&mut self, bytes: usize) {
        self.bytes += bytes as u64;
        self.delivered_at = Some(Instant::now());
    }

    pub(crate) fn record_demand(&mut self) {
        if self.delivered_at.take().is_some_and(|delivered_at| delivered_at.elapsed() > CREDIT_DURATION) {
            self.bytes = 0;
        }
    }

    pub(crate) const fn is_fast(&self) -> bool {
        self.bytes >= FAST_READER_BYTES
    }
}
