//! Finishes delivering a direction that ended cleanly after the opposite direction has failed. Flows and splices both
//! use it.
//!
//! The design follows from these properties of TCP on Linux:
//!
//! - A connection that fails after the peer's EOF still returns all its bytes, followed by the EOF. Every closed peer
//!   ends this way: it forgets the connection after `tcp_fin_timeout` and answers the next keepalive with a reset.
//! - A connection reports its error only once. After a write has consumed the error, a read returns 0 instead.
//! - A closed socket discards its unsent data as soon as it has unread input.

use std::{
    io,
    sync::Arc,
    task::{Context, Poll, ready},
    time::Duration,
};

use postroad_cluster::limits::{FLOW_PENDING_BYTES_MAX, SPLICE_CHECK_MAX, SPLICE_CHECK_MIN, SPLICE_COPY_BYTES};
use postroad_core::time::{Clock, MonotonicTime, Timer};

use crate::network::{TcpRead, TcpWrite};

/// Whether reads can still distinguish EOF from a reset after a write has failed with this error. Linux reports a
/// broken pipe if and only if the reset came after the peer's EOF.
pub(crate) fn is_readable_after(write_error: io::ErrorKind) -> bool {
    write_error == io::ErrorKind::BrokenPipe
}

/// Appends the next bytes from a connection to `bytes` and returns their count, or 0 at EOF.
pub(crate) fn poll_append(
    context: &mut Context<'_>,
    read: &mut dyn TcpRead,
    bytes: &mut Vec<u8>,
) -> Poll<io::Result<usize>> {
    let held = bytes.len();
    loop {
        ready!(read.poll_readable(context))?;
        bytes.resize(held + SPLICE_COPY_BYTES, 0);
        let count = read.try_read(&mut bytes[held..]);
        bytes.truncate(held + count.as_ref().map_or(0, |count| *count));
        match count {
            Err(error) if error.kind() == io::ErrorKind::WouldBlock => {}
            count => return Poll::Ready(count),
        }
    }
}

/// Keeps a reader's connection open until closing it cannot lose data (a lingering close).
///
/// Anything that the reader sends is discarded, because nobody is left to receive it. A reader that also writes must
/// not block or be reset before it has received everything.
pub(crate) struct Delivery {
    clock: Arc<dyn Clock>,
    /// How long the reader may go without making progress.
    stall_timeout: Duration,
    unwritten: Option<usize>,
    progress_at: MonotonicTime,
    discarded: usize,
    has_input_ended: bool,
    /// There is no event for acknowledged bytes, so the connection is polled at increasing intervals.
    pause: Duration,
    timer: Option<Timer>,
}

impl Delivery {
    pub(crate) fn new(clock: Arc<dyn Clock>, stall_timeout: Duration) -> Self {
        Self {
            progress_at: clock.now(),
            clock,
            stall_timeout,
            unwritten: None,
            discarded: 0,
            has_input_ended: false,
            pause: SPLICE_CHECK_MIN,
            timer: None,
        }
    }

    /// Returns `Ready` when the connection can be dropped. After an error, the caller must reset it.
    ///
    /// The caller does the writing and passes the number of bytes that it has left, or `None` once it has also sent
    /// EOF.
    pub(crate) fn poll(
        &mut self,
        context: &mut Context<'_>,
        read: &mut dyn TcpRead,
        write: &mut dyn TcpWrite,
        unwritten: Option<usize>,
    ) -> Poll<io::Result<()>> {
        self.discard_input(context, read)?;
        if unwritten != self.unwritten {
            self.unwritten = unwritten;
            self.progress_at = self.clock.now();
        }
        if self.has_input_ended && unwritten.is_none() {
            // This is an ordinary half-closed connection, and the kernel sends the rest after the close.
            return write.poll_finish(context);
        }
        loop {
            let now = self.clock.now();
            let is_overdue = now.duration_since(self.progress_at) >= self.stall_timeout;
            // Close cleanly, because some systems discard unread data when a reset arrives.
            if unwritten.is_none() && (is_overdue || write.unanswered().is_none()) {
                return write.poll_finish(context);
            }
            if is_overdue {
                return Poll::Ready(Err(io::ErrorKind::TimedOut.into()));
            }
            let timer = self.timer.get_or_insert_with(|| self.clock.sleep_until(now.saturating_add(self.pause)));
            ready!(timer.as_mut().poll(context));
            self.timer = None;
            self.pause = (self.pause * 2).min(SPLICE_CHECK_MAX);
        }
    }

    fn discard_input(&mut self, context: &mut Context<'_>, read: &mut dyn TcpRead) -> io::Result<()> {
        let mut bytes = Vec::new();
        while !self.has_input_ended {
            let Poll::Ready(count) = poll_append(context, read, &mut bytes)? else { break };
            bytes.clear();
            self.has_input_ended = count == 0;
            self.discarded += count;
            // A reader that echoes all remaining bytes stays below this limit. A peer that only writes must find out
            // that nobody is reading.
            if self.discarded > FLOW_PENDING_BYTES_MAX {
                return Err(io::ErrorKind::BrokenPipe.into());
            }
        }
        Ok(())
    }
}
