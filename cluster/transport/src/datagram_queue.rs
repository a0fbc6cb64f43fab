//! A bounded queue of datagrams for the single reader of a socket. Datagrams are dropped when it is full, as in any
//! network.

use std::{
    collections::VecDeque,
    io::IoSliceMut,
    sync::{Mutex, MutexGuard, PoisonError},
    task::{Context, Poll, Waker},
};

use postroad_cluster::limits::{SWITCH_QUEUE_BUFFERS, SWITCH_QUEUE_BYTES};
use quinn::udp::RecvMeta;

/// The maximum number of buffers to keep for reuse.
const SPARE_BUFFERS_MAX: usize = 64;

#[derive(Debug)]
struct QueuedDatagrams {
    data: Vec<u8>,
    /// How many bytes of `data` have been delivered.
    done: usize,
    meta: RecvMeta,
}

#[derive(Debug, Default)]
struct State {
    waiting: VecDeque<QueuedDatagrams>,
    bytes: usize,
    spare: Vec<Vec<u8>>,
    waker: Option<Waker>,
    packets: u64,
    dropped: u64,
}

#[derive(Debug, Default)]
pub(crate) struct DatagramQueue(Mutex<State>);

impl DatagramQueue {
    fn lock(&self) -> MutexGuard<'_, State> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Returns the numbers of accepted and dropped packets.
    pub(crate) fn counters(&self) -> (u64, u64) {
        let state = self.lock();
        (state.packets, state.dropped)
    }

    /// Adds a batch of equally sized packets, of which only the last may be shorter. Call [`DatagramQueue::wake`] to
    /// notify the reader.
    pub(crate) fn put(&self, data: &[u8], meta: &RecvMeta) {
        let mut state = self.lock();
        let packets = data.len().div_ceil(meta.stride.max(1)) as u64;
        if state.waiting.len() >= SWITCH_QUEUE_BUFFERS || state.bytes + data.len() > SWITCH_QUEUE_BYTES {
            state.dropped += packets;
            return;
        }
        state.packets += packets;
        state.bytes += data.len();
        let mut copy = state.spare.pop().unwrap_or_default();
        copy.extend_from_slice(data);
        state.waiting.push_back(QueuedDatagrams { data: copy, done: 0, meta: *meta });
    }

    /// Wakes the reader if any datagrams are queued.
    pub(crate) fn wake(&self) {
        let waker = {
            let mut state = self.lock();
            if state.waiting.is_empty() { None } else { state.waker.take() }
        };
        if let Some(waker) = waker {
            waker.wake();
        }
    }

    /// Fills `buffers` with queued datagrams and returns the number of buffers filled.
    pub(crate) fn poll_receive(
        &self,
        context: &mut Context<'_>,
        buffers: &mut [IoSliceMut<'_>],
        meta: &mut [RecvMeta],
    ) -> Poll<usize> {
        let mut state = self.lock();
        let mut count = 0;
        for (buffer, meta) in buffers.iter_mut().zip(meta) {
            if !state.deliver(buffer, meta) {
                break;
            }
            count += 1;
        }
        if count == 0 {
            state.waker = Some(context.waker().clone());
            return Poll::Pending;
        }
        Poll::Ready(count)
    }
}

impl State {
    /// Moves complete packets into `buffer`. Returns false if the queue is empty.
    fn deliver(&mut self, buffer: &mut [u8], meta: &mut RecvMeta) -> bool {
        let Some(waiting) = self.waiting.front_mut() else { return false };
        let rest = &waiting.data[waiting.done..];
        let stride = waiting.meta.stride.clamp(1, rest.len().max(1));
        let fitting = if rest.len() <= buffer.len() { rest.len() } else { buffer.len() / stride * stride };
        *meta = RecvMeta { len: fitting, stride, ..waiting.meta };
        buffer[..fitting].copy_from_slice(&rest[..fitting]);
        waiting.done += fitting;
        if fitting == 0 || waiting.done == waiting.data.len() {
            // A packet larger than the endpoint's buffer cannot be delivered.
            self.dropped += u64::from(fitting == 0);
            if let Some(mut waiting) = self.waiting.pop_front() {
                self.bytes -= waiting.data.len();
                if self.spare.len() < SPARE_BUFFERS_MAX {
                    waiting.data.clear();
                    self.spare.push(waiting.data);
                }
            }
        }
        true
    }
}
