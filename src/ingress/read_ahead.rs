//! How far the ingress reads an answer ahead of its client.
//!
//! Large reads save system calls, but each slow client holds one or two of them. So while much is waiting for clients,
//! only those that have proven fast get large ones.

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

/// The ingress is crowded while this much waits for its clients: a large read for each of 64.
const CROWDED_BYTES: usize = 4 << 20;

/// A read for a slow client in a crowd: one record of TLS.
pub(crate) const SMALL_READ_BYTES: usize = 16 << 10;

/// The bytes of all answers that wait for their clients.
static WAITING_BYTES: AtomicUsize = AtomicUsize::new(0);

pub(crate) fn is_crowded() -> bool {
    WAITING_BYTES.load(Ordering::Relaxed) >= CROWDED_BYTES
}

/// The bytes of one answer that wait for its client.
#[derive(Default)]
pub(crate) struct Unwritten {
    bytes: AtomicUsize,
    body: AtomicWaker,
}

/// Counts a piece of an answer as unwritten until it is dropped.
pub(crate) struct Counted {
    answer: Arc<Unwritten>,
    bytes: usize,
}

impl Unwritten {
    pub(crate) fn count(self: &Arc<Self>, bytes: usize) -> Counted {
        self.bytes.fetch_add(bytes, Ordering::Relaxed);
        WAITING_BYTES.fetch_add(bytes, Ordering::Relaxed);
        Counted { answer: Arc::clone(self), bytes }
    }

    /// Ready when the answer's next piece may be read.
    pub(crate) fn poll_room(&self, waker: &Context<'_>) -> Poll<()> {
        let has_room = || self.bytes.load(Ordering::Relaxed) < SMALL_READ_BYTES / 2;
        if has_room() || !is_crowded() {
            return Poll::Ready(());
        }
        self.body.register(waker.waker());
        if has_room() { Poll::Ready(()) } else { Poll::Pending }
    }
}

impl Drop for Counted {
    fn drop(&mut self) {
        WAITING_BYTES.fetch_sub(self.bytes, Ordering::Relaxed);
        self.answer.bytes.fetch_sub(self.bytes, Ordering::Relaxed);
        self.answer.body.wake();
    }
}

/// How much a client has taken since it last let an answer wait.
#[derive(Default)]
pub(crate) struct Streak {
    bytes: u64,
    /// When the client was given the last piece, until it wants the next one.
    given_at: Option<Instant>,
}

impl Streak {
    pub(crate) fn note_given(&mut self, bytes: usize) {
        self.bytes += bytes as u64;
        self.given_at = Some(Instant::now());
    }

    pub(crate) fn note_wanted(&mut self) {
        if self.given_at.take().is_some_and(|given_at| given_at.elapsed() > CREDIT_DURATION) {
            self.bytes = 0;
        }
    }

    pub(crate) const fn is_fast(&self) -> bool {
        self.bytes >= FAST_READER_BYTES
    }
}
