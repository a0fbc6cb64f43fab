//! Queues the pieces that flows send on a trunk, and tracks their progress.

use std::{
    collections::{BTreeMap, VecDeque},
    future::poll_fn,
    io,
    sync::{Arc, Mutex, MutexGuard, PoisonError},
    task::{Context, Poll, Waker},
};

use bytes::{Buf as _, Bytes};
use postroad_cluster::{
    limits::TRUNK_QUEUE_BYTES,
    relays::lane::{Violation, trunk::Piece},
};

use crate::network::TcpRead;

/// The sending end of a trunk, as its flows see it.
#[derive(Debug, Default)]
pub struct Outbox(Mutex<State>);

#[derive(Debug, Default)]
struct State {
    queue: VecDeque<Bytes>,
    /// The total bytes of all pieces queued so far.
    pushed: u64,
    /// The bytes that have left the queue.
    read: Progress,
    arrived: Progress,
    is_closed: bool,
    lane: Option<Waker>,
}

/// An increasing trunk offset, and the flows that are waiting for it to reach a given value. Each flow waits for a
/// different value.
#[derive(Debug, Default)]
struct Progress {
    offset: u64,
    waiting: BTreeMap<u64, Waker>,
}

impl Progress {
    fn poll(&mut self, context: &Context<'_>, offset: u64) -> Poll<()> {
        if offset <= self.offset {
            return Poll::Ready(());
        }
        self.waiting.insert(offset, context.waker().clone());
        Poll::Pending
    }

    fn advance(&mut self, offset: u64) {
        self.offset = self.offset.max(offset);
        while let Some(first) = self.waiting.first_entry().filter(|first| *first.key() <= offset) {
            first.remove().wake();
        }
    }
}

impl Outbox {
    fn lock(&self) -> MutexGuard<'_, State> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Queues a piece and returns its end offset in the trunk, or `None` if the trunk is closed.
    pub(crate) fn push(&self, flow: u64, offset: u64, bytes: &Bytes) -> Option<u64> {
        let mut state = self.lock();
        if state.is_closed {
            return None;
        }
        let piece = Piece { flow, offset, bytes: bytes.len() as u32 };
        state.queue.extend([Bytes::copy_from_slice(&piece.encode()), bytes.clone()]);
        state.pushed += (Piece::BYTES + bytes.len()) as u64;
        if let Some(lane) = state.lane.take() {
            lane.wake();
        }
        Some(state.pushed)
    }

    /// Waits until only a little data is queued before the offset `end`. A flow waits for this before its next read.
    pub(crate) async fn has_capacity_after(&self, end: u64) {
        poll_fn(|context| self.lock().read.poll(context, end.saturating_sub(TRUNK_QUEUE_BYTES))).await;
    }

    pub(crate) fn has_arrived(&self, end: u64) -> bool {
        self.lock().arrived.offset >= end
    }

    /// Completes once everything before this offset has reached its flow.
    pub(crate) async fn arrival(&self, end: u64) {
        poll_fn(|context| self.lock().arrived.poll(context, end)).await;
    }

    pub(super) fn arrived(&self, bytes: u64) -> Result<(), Violation> {
        let mut state = self.lock();
        if bytes > state.read.offset {
            return Err(Violation);
        }
        state.arrived.advance(bytes);
        Ok(())
    }

    pub(super) fn is_settled(&self) -> bool {
        let state = self.lock();
        state.arrived.offset == state.pushed
    }

    /// Stops accepting pieces, and returns the data that the lane has not read.
    pub(super) fn close(&self) -> Vec<Bytes> {
        let state = &mut *self.lock();
        state.is_closed = true;
        state.read.advance(state.pushed);
        state.queue.drain(..).filter(|bytes| !bytes.is_empty()).collect()
    }

    /// Unblocks all flows. If any piece has not arrived, the caller must close the circuit first.
    pub fn release(&self) {
        self.close();
        self.lock().arrived.advance(u64::MAX);
    }
}

/// The outbox as a byte stream, which the trunk's lane reads as if it were an application.
pub(super) struct Pieces {
    outbox: Arc<Outbox>,
    has_yielded: bool,
}

impl Pieces {
    pub(super) fn new(outbox: &Arc<Outbox>) -> Self {
        Self { outbox: Arc::clone(outbox), has_yielded: false }
    }
}

impl TcpRead for Pieces {
    fn poll_readable(&mut self, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        let mut state = self.outbox.lock();
        if state.read.offset == state.pushed {
            state.lane = Some(context.waker().clone());
            self.has_yielded = false;
            return Poll::Pending;
        }
        // tokio runs the lane right after the flow that woke it. Yield once, so that other ready flows can add to the
        // same record.
        if !std::mem::replace(&mut self.has_yielded, true) {
            let _ = std::pin::pin!(tokio::task::yield_now()).poll(context);
            return Poll::Pending;
        }
        Poll::Ready(Ok(()))
    }

    fn try_read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        let state = &mut *self.outbox.lock();
        let mut filled = 0;
        while let Some(first) = state.queue.front_mut()
            && filled < buffer.len()
        {
            let count = first.len().min(buffer.len() - filled);
            first.copy_to_slice(&mut buffer[filled..filled + count]);
            filled += count;
            state.queue.pop_front_if(|first| first.is_empty());
        }
        state.read.advance(state.read.offset + filled as u64);
        if filled == 0 { Err(io::ErrorKind::WouldBlock.into()) } else { Ok(filled) }
    }
}

#[cfg(test)]
mod tests {
    use std::{
        pin::pin,
        sync::atomic::{AtomicBool, Ordering},
        task::Wake,
    };

    use super::*;

    #[derive(Default)]
    struct Woken(AtomicBool);

    impl Wake for Woken {
        fn wake(self: Arc<Self>) {
            self.0.store(true, Ordering::Relaxed);
        }
    }

    /// Asserts that a future is pending until `cause` runs and wakes it.
    #[track_caller]
    fn waits_for(future: impl Future, cause: impl FnOnce()) {
        let mut future = pin!(future);
        let woken = Arc::new(Woken::default());
        let waker = Waker::from(Arc::clone(&woken));
        assert!(future.as_mut().poll(&mut Context::from_waker(&waker)).is_pending());
        cause();
        assert!(woken.0.load(Ordering::Relaxed));
        assert!(future.poll(&mut Context::from_waker(&waker)).is_ready());
    }

    /// Returns the result of one read of at most `bytes` by the lane.
    fn read(outbox: &Arc<Outbox>, bytes: usize) -> Vec<u8> {
        let mut buffer = vec![0; bytes];
        let count = Pieces::new(outbox).try_read(&mut buffer).unwrap_or(0);
        buffer.truncate(count);
        buffer
    }

    #[test]
    fn each_byte_is_sent_once_wherever_the_lane_is_cut() {
        let head = |flow, offset, bytes| Piece { flow, offset, bytes }.encode().to_vec();
        let wire = [head(4, 9, 3), b"one".to_vec(), head(4, 12, 0), head(8, 0, 3), b"two".to_vec()].concat();
        for cut in 0..=wire.len() {
            let outbox = Arc::new(Outbox::default());
            let pieces = [(4, 9, "one"), (4, 12, ""), (8, 0, "two")];
            let ends = pieces.map(|(flow, offset, text)| outbox.push(flow, offset, &Bytes::from(text)));
            assert_eq!(ends, [Some(23), Some(43), Some(66)]);
            assert_eq!([read(&outbox, cut), outbox.close().concat()].concat(), wire, "cut at {cut}");
            assert_eq!(outbox.push(4, 12, &Bytes::new()), None);
        }
    }

    #[test]
    fn push_wakes_the_lane_and_read_wakes_a_blocked_flow() {
        let outbox = Arc::new(Outbox::default());
        let mut lane = Pieces::new(&outbox);
        let large = Bytes::from(vec![0; TRUNK_QUEUE_BYTES as usize]);
        let mut end = None;
        // The lane yields to other flows once.
        let readable = poll_fn(|context| {
            let _ = lane.poll_readable(context);
            lane.poll_readable(context)
        });
        waits_for(readable, || end = outbox.push(0, 0, &large));
        waits_for(outbox.has_capacity_after(end.unwrap()), || drop(read(&outbox, Piece::BYTES)));
        let end = outbox.push(4, 0, &large).unwrap();
        waits_for(outbox.has_capacity_after(end), || drop(outbox.close()));
    }

    #[test]
    fn flow_waits_until_piece_is_acknowledged_or_trunk_is_closed() {
        let outbox = Arc::new(Outbox::default());
        let [first, second] = [0, 4].map(|flow| outbox.push(flow, 0, &Bytes::from("piece")).unwrap());
        assert_eq!(outbox.arrived(first), Err(Violation), "the piece has not been sent yet");
        read(&outbox, 100);
        assert_eq!(outbox.arrived(first - 1), Ok(()));
        waits_for(outbox.arrival(first), || outbox.arrived(first).unwrap());
        assert_eq!(outbox.arrived(0), Ok(()));
        assert!(outbox.has_arrived(first) && !outbox.has_arrived(second) && !outbox.is_settled());
        waits_for(outbox.arrival(second), || outbox.release());
    }
}
