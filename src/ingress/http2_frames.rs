//! Moves HTTP/2 data frames out of the h2 crate while their reader is slow.
//!
//! h2 stores each unread frame separately, and closes the entire connection if too many small frames accumulate. A
//! stream of short messages, as in gRPC, reaches that limit long before its window is full. A connection therefore
//! pauses after reading some kilobytes and merges the unread frames. No flow control capacity is released for them, so
//! the window still limits their size.

use std::{
    collections::VecDeque,
    io, mem,
    sync::{
        Arc, Mutex, Weak,
        atomic::{AtomicUsize, Ordering},
    },
    task::{Context, Poll, Waker, ready},
};

use bytes::Bytes;
use h2::RecvStream;
use postroad_runtime::locks::lock;
use tokio::io::ReadBuf;

use crate::held_bytes::HeldBytes;

/// How many bytes a connection reads between pauses, not counting the read that crosses the limit.
const PAUSE_AFTER_BYTES: usize = 32 << 10;

/// The limit for h2, which counts a small frame as up to 255 bytes. A frame takes at least 10 bytes on the wire, so
/// this is several times what can arrive between two pauses.
pub(crate) const FRAME_BUDGET_BYTES: usize = 4 << 20;

/// Frames smaller than this are merged, up to the size of a full frame.
const SMALL_FRAME_BYTES: usize = 1 << 10;
const JOINED_BYTES_MAX: usize = 16 << 10;

/// The bodies that arrive on one connection.
#[derive(Debug, Default)]
pub(crate) struct Bodies {
    open: Mutex<Vec<Weak<Mutex<Frames>>>>,
    /// The number of bytes read since the last pause.
    read_bytes: AtomicUsize,
}

impl Bodies {
    pub(crate) fn add(&self, stream: RecvStream) -> Arc<Mutex<Frames>> {
        let has_ended = stream.is_end_stream();
        let frames = Frames {
            stream,
            taken: VecDeque::new(),
            joined: Vec::new(),
            unread: 0,
            in_memory: HeldBytes::default(),
            reader: None,
        };
        let frames = Arc::new(Mutex::new(frames));
        if !has_ended {
            let mut open = lock(&self.open);
            open.retain(|body| body.strong_count() > 0);
            open.push(Arc::downgrade(&frames));
        }
        frames
    }

    /// Reads from the connection's socket with `read`, unless a pause is due.
    pub(crate) fn poll_read(
        &self,
        waker: &mut Context<'_>,
        buffer: &mut ReadBuf<'_>,
        read: impl FnOnce(&mut Context<'_>, &mut ReadBuf<'_>) -> Poll<io::Result<()>>,
    ) -> Poll<io::Result<()>> {
        if self.is_pause_due() {
            waker.waker().wake_by_ref();
            return Poll::Pending;
        }
        let before = buffer.filled().len();
        ready!(read(waker, buffer))?;
        self.read_bytes.fetch_add(buffer.filled().len() - before, Ordering::Relaxed);
        Poll::Ready(Ok(()))
    }

    /// Merges unread frames and ends a pause. The connection's task calls this whenever h2 has no more work.
    pub(crate) fn join_unread_frames(&self) {
        if !self.is_pause_due() {
            return;
        }
        self.read_bytes.store(0, Ordering::Relaxed);
        for body in lock(&self.open).iter().filter_map(Weak::upgrade) {
            lock(&body).take_unread();
        }
    }

    fn is_pause_due(&self) -> bool {
        self.read_bytes.load(Ordering::Relaxed) >= PAUSE_AFTER_BYTES
    }
}

/// The unread data of one stream, in this order: `taken`, `joined`, and the frames that are still in h2.
#[derive(Debug)]
pub(crate) struct Frames {
    pub(crate) stream: RecvStream,
    taken: VecDeque<Bytes>,
    joined: Vec<u8>,
    /// The total length of `taken` and `joined`.
    unread: usize,
    in_memory: HeldBytes,
    /// h2 keeps only the waker of its last caller, which must remain the reader's waker.
    reader: Option<Waker>,
}

impl Frames {
    /// See [`RecvStream::poll_data`].
    pub(crate) fn poll_data(&mut self, waker: &mut Context<'_>) -> Poll<Option<Result<Bytes, h2::Error>>> {
        if self.taken.is_empty() {
            self.close_joined();
        }
        if let Some(data) = self.taken.pop_front() {
            self.unread -= data.len();
            self.in_memory.set(self.unread);
            return Poll::Ready(Some(Ok(data)));
        }
        let polled = self.stream.poll_data(waker);
        if polled.is_pending() {
            self.reader = Some(waker.waker().clone());
        }
        polled
    }

    pub(crate) fn is_end_stream(&self) -> bool {
        self.taken.is_empty() && self.joined.is_empty() && self.stream.is_end_stream()
    }

    /// Moves all buffered frames out of h2. An error or the end of the stream can be ignored here, because h2 reports
    /// it again when the reader gets there.
    fn take_unread(&mut self) {
        let reader = self.reader.clone().unwrap_or_else(|| Waker::noop().clone());
        while let Poll::Ready(Some(Ok(data))) = self.stream.poll_data(&mut Context::from_waker(&reader)) {
            self.unread += data.len();
            let is_small = data.len() < SMALL_FRAME_BYTES;
            if !is_small || self.joined.len() + data.len() > JOINED_BYTES_MAX {
                self.close_joined();
            }
            if is_small {
                self.joined.extend_from_slice(&data);
            } else {
                self.taken.push_back(data);
            }
        }
        self.in_memory.set(self.unread);
    }

    fn close_joined(&mut self) {
        if !self.joined.is_empty() {
            self.taken.push_back(mem::take(&mut self.joined).into());
        }
    }
}
