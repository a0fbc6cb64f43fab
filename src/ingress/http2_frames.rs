//! Takes the data of HTTP/2 out of the h2 crate while its reader is slow.
//!
//! The crate keeps each unread frame apart, and ends the whole connection once too many small ones wait. A stream of
//! short messages, as in gRPC, reaches that limit long before its window is full. So a connection pauses after some
//! kilobytes, and joins the frames that nobody has read. Their sender gets no room for them, so its window bounds them.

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

/// What a connection reads between two pauses, apart from the read that exceeds it.
const PAUSE_AFTER_BYTES: usize = 32 << 10;

/// The crate's limit, in which a small frame counts as up to 255 bytes. A frame has at least 10 bytes on the wire, so
/// this is room for all that arrives between two pauses, several times over.
pub(crate) const FRAME_BUDGET_BYTES: usize = 4 << 20;

/// Shorter frames are copied together, up to the size of a full one.
const SMALL_FRAME_BYTES: usize = 1 << 10;
const JOINED_BYTES_MAX: usize = 16 << 10;

/// The bodies that arrive on one connection.
#[derive(Debug, Default)]
pub(crate) struct Bodies {
    open: Mutex<Vec<Weak<Mutex<Frames>>>>,
    /// What the connection has read since its last pause.
    read_bytes: AtomicUsize,
}

impl Bodies {
    pub(crate) fn add(&self, stream: RecvStream) -> Arc<Mutex<Frames>> {
        let has_ended = stream.is_end_stream();
        let frames = Arc::new(Mutex::new(Frames { stream, taken: VecDeque::new(), joined: Vec::new(), reader: None }));
        if !has_ended {
            let mut open = lock(&self.open);
            open.retain(|body| body.strong_count() > 0);
            open.push(Arc::downgrade(&frames));
        }
        frames
    }

    /// Reads the connection's socket by `read`, unless a pause is due.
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

    /// Ends a pause. The connection's task calls this whenever the crate has nothing more to do.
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

/// The unread data of one stream, in this order: `taken`, `joined`, and what the crate still has.
#[derive(Debug)]
pub(crate) struct Frames {
    pub(crate) stream: RecvStream,
    taken: VecDeque<Bytes>,
    joined: Vec<u8>,
    /// The crate remembers only the waker of its last caller, which must stay that of the reader.
    reader: Option<Waker>,
}

impl Frames {
    /// As [`RecvStream::poll_data`].
    pub(crate) fn poll_data(&mut self, waker: &mut Context<'_>) -> Poll<Option<Result<Bytes, h2::Error>>> {
        if self.taken.is_empty() {
            self.close_joined();
        }
        if let Some(data) = self.taken.pop_front() {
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

    /// The crate reports an error or the end again when the reader has come that far.
    fn take_unread(&mut self) {
        let reader = self.reader.clone().unwrap_or_else(|| Waker::noop().clone());
        while let Poll::Ready(Some(Ok(data))) = self.stream.poll_data(&mut Context::from_waker(&reader)) {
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
    }

    fn close_joined(&mut self) {
        if !self.joined.is_empty() {
            self.taken.push_back(mem::take(&mut self.joined).into());
        }
    }
}
