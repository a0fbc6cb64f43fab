//! Delivers a direction that has ended cleanly, after the opposite direction has failed. Flows and splices share it.
//!
//! These properties of Linux's TCP shape it:
//! - A connection that fails after its peer's end of file still yields all its bytes, and then that end. This is how
//!   every closed peer ends: it forgets the connection after `tcp_fin_timeout`, and resets the next keepalive.
//! - A connection reports its error once. After a write has taken the error, a read returns 0 in its place.
//! - A socket that is closed drops what it has not sent, as soon as it has unread input.

use std::{
    io,
    sync::Arc,
    task::{Context, Poll, ready},
    time::Duration,
};

use postroad_cluster::limits::{FLOW_PENDING_BYTES_MAX, SPLICE_CHECK_MAX, SPLICE_CHECK_MIN, SPLICE_COPY_BYTES};
use postroad_core::time::{Clock, MonotonicTime, Timer};

use crate::network::{TcpRead, TcpWrite};

/// Whether reads can still tell an end of file from a reset, after a write has failed with this error. Linux reports a
/// broken pipe exactly if the reset has followed the peer's end of file.
pub(crate) fn is_readable_after(write_error: io::ErrorKind) -> bool {
    write_error == io::ErrorKind::BrokenPipe
}

/// Appends the next bytes of a connection, and returns how many they are; 0 at its end of file.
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

/// Keeps a reader's connection open until a close can no longer cost it a byte. Nobody is left to take what the reader
/// sends, so that is discarded: a reader that also writes must neither block nor be reset before it has everything.
pub(crate) struct Delivery {
    clock: Arc<dyn Clock>,
    /// How long the reader may take nothing.
    patience: Duration,
    unwritten: Option<usize>,
    progress_at: MonotonicTime,
    discarded: usize,
    has_input_ended: bool,
    /// No event says that bytes were acknowledged, so the connection is asked at growing intervals.
    pause: Duration,
    timer: Option<Timer>,
}

impl Delivery {
    pub(crate) fn new(clock: Arc<dyn Clock>, patience: Duration) -> Self {
        Self {
            progress_at: clock.now(),
            clock,
            patience,
            unwritten: None,
            discarded: 0,
            has_input_ended: false,
            pause: SPLICE_CHECK_MIN,
            timer: None,
        }
    }

    /// Ready when the connection may be dropped; after an error it has to be reset. The caller writes, and says how many
    /// bytes it has left: `None` once it has also written the end of file.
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
            let is_overdue = now.duration_since(self.progress_at) >= self.patience;
            // A clean close, because some systems discard what their application has not read when a reset arrives.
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
            // A reader that echoes all remaining bytes stays below this limit. One that only writes must learn that
            // nobody listens.
            if self.discarded > FLOW_PENDING_BYTES_MAX {
                return Err(io::ErrorKind::BrokenPipe.into());
            }
        }
        Ok(())
    }
}
