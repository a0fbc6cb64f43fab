//! Writes a flow's incoming data to the application. The stream, the trunk and lanes all write through the sink, so it
//! is also where the other end is granted credit.
//!
//! The sink buffers data that the application does not accept immediately, so that the flow can keep reading its
//! stream. quinn closes the whole circuit if one stream holds too many unread chunks.

use std::{
    io::{self, IoSlice},
    sync::Arc,
    task::{Context, Poll, ready},
};

use postroad_cluster::limits::{FLOW_BUDGET_BYTES, FLOW_PENDING_BYTES_MAX, FLOW_UNSENT_BYTES_MAX};

use super::{backlog::Backlog, counters::FlowCounters, tether::Tether};
use crate::{delivery::is_readable_after, lane::LaneOutlet, network::TcpWrite};

/// Buffered data for the application. It is boxed because almost no flow has any.
pub(super) type Pending = Option<Box<Backlog>>;

/// Writes the pending data. Returns `Ready` once none is left.
pub(super) fn poll_flush(
    write: &mut dyn TcpWrite,
    pending: &mut Pending,
    context: &mut Context<'_>,
) -> Poll<io::Result<()>> {
    if let Some(backlog) = pending {
        ready!(backlog.poll_flush(context, write))?;
        *pending = None;
    }
    Poll::Ready(Ok(()))
}

/// Sends EOF to the application, unless that has already been done.
pub(super) fn poll_shutdown_once(
    write: &mut dyn TcpWrite,
    is_shut: &mut bool,
    context: &mut Context<'_>,
) -> Poll<io::Result<()>> {
    // Every later stream of a half-closed flow ends immediately, and a second shutdown may fail.
    if !*is_shut {
        ready!(write.poll_shutdown(context))?;
        *is_shut = true;
    }
    Poll::Ready(Ok(()))
}

pub(super) struct Sink {
    pub(super) write: Box<dyn TcpWrite>,
    pub(super) pending: Pending,
    pub(super) is_shut: bool,
    /// The flow offset up to which data has been written or buffered.
    accepted: u64,
    /// Whether a lane is delivering. A lane waits for the application instead of buffering, which saves a copy. Nothing
    /// arrives on the stream until the lane ends.
    pub(super) is_on_lane: bool,
    has_limited_socket: bool,
    is_readable: bool,
    /// Why the application stopped accepting data. Valid once [`TcpWrite::poll_closed`] is ready.
    pub(super) failure: io::ErrorKind,
    tether: Arc<Tether>,
}

impl Sink {
    pub(super) fn new(
        write: Box<dyn TcpWrite>,
        mut pending: Pending,
        is_shut: bool,
        tether: &Arc<Tether>,
        counters: &FlowCounters,
    ) -> Self {
        if let Some(backlog) = &mut pending
            && let Some(credit) = &tether.credit
        {
            backlog.charge_to(credit.charge());
        }
        Self {
            write,
            pending,
            is_shut,
            accepted: counters.received_bytes(),
            is_on_lane: false,
            has_limited_socket: false,
            is_readable: true,
            failure: io::ErrorKind::ConnectionReset,
            tether: Arc::clone(tether),
        }
    }

    /// Whether it is safe to keep reading after a failure. It is not if a write consumed an error that the source does
    /// not know about.
    pub(super) const fn is_readable(&self) -> bool {
        self.is_readable
    }

    fn pending_bytes(&self) -> usize {
        self.pending.as_ref().map_or(0, |backlog| backlog.len())
    }

    fn note_error(&mut self, error: &io::Error) {
        self.failure = error.kind();
        if error.kind() == io::ErrorKind::ConnectionReset {
            self.tether.note_reset();
        } else {
            self.is_readable &= is_readable_after(error.kind());
        }
    }

    fn poll_flush(&mut self, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        if self.pending.is_none() {
            return Poll::Ready(Ok(()));
        }
        let flushed = poll_flush(&mut *self.write, &mut self.pending, context);
        self.give_credit();
        flushed.map(|result| result.inspect_err(|error| self.note_error(error)))
    }

    fn give_credit(&self) {
        let Some(credit) = &self.tether.credit else { return };
        // When the stream must be read to its end, buffered bytes also earn credit. A handover always needs this. The
        // last bytes of a sender that is gone are fetched only while the budget allows it.
        let must_drain =
            self.tether.drains() && (self.tether.is_in_handover() || credit.used_bytes() < FLOW_BUDGET_BYTES / 2);
        let unconsumed = if must_drain { 0 } else { self.pending_bytes() as u64 };
        credit.set_reader_full(self.pending.is_some());
        credit.note_taken(self.accepted.saturating_sub(unconsumed));
    }

    /// Whether to buffer data that the application does not accept. A peer that does not support credit, or ignores it,
    /// is limited by its stream's flow control window.
    fn may_buffer(&self) -> bool {
        if self.pending_bytes() >= FLOW_PENDING_BYTES_MAX {
            return false;
        }
        let Some(credit) = &self.tether.credit else { return self.tether.drains() };
        let has_capacity = credit.used_bytes() < FLOW_BUDGET_BYTES;
        if self.tether.drains() {
            has_capacity || self.tether.is_in_handover()
        } else {
            has_capacity && !self.is_on_lane
        }
    }

    fn keep(&mut self, slices: &[IoSlice<'_>]) -> usize {
        let backlog = self.pending.get_or_insert_default();
        let before = backlog.len();
        if before == 0
            && let Some(credit) = &self.tether.credit
        {
            backlog.charge_to(credit.charge());
        }
        for slice in slices {
            backlog.push(slice);
        }
        backlog.len() - before
    }

    /// Limits the socket's unsent bytes once the flow has carried that many, so that short flows avoid the system call.
    fn limit_socket(&mut self) {
        if !self.has_limited_socket && self.accepted >= FLOW_UNSENT_BYTES_MAX.into() && self.tether.credit.is_some() {
            self.has_limited_socket = true;
            self.write.limit_unsent(FLOW_UNSENT_BYTES_MAX);
        }
    }
}

impl TcpWrite for Sink {
    fn poll_write(&mut self, context: &mut Context<'_>, slices: &[IoSlice<'_>]) -> Poll<io::Result<usize>> {
        let count = if self.poll_flush(context)?.is_ready()
            && let Poll::Ready(written) = self.write.poll_write(context, slices)
        {
            written.inspect_err(|error| self.note_error(error))?
        } else if self.may_buffer() {
            self.keep(slices)
        } else {
            if let Some(credit) = &self.tether.credit {
                credit.set_reader_full(true);
            }
            return Poll::Pending;
        };
        self.accepted += count as u64;
        self.limit_socket();
        self.give_credit();
        Poll::Ready(Ok(count))
    }

    fn poll_shutdown(&mut self, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        if self.tether.is_marked() {
            return Poll::Ready(Ok(()));
        }
        if self.poll_flush(context)?.is_ready()
            && poll_shutdown_once(&mut *self.write, &mut self.is_shut, context)?.is_ready()
        {
            return Poll::Ready(Ok(()));
        }
        // If the other direction has ended too, return now and leave the rest to the delivery phase.
        if self.tether.drains() { Poll::Ready(Ok(())) } else { Poll::Pending }
    }

    fn reset(&mut self) {
        self.write.reset();
    }

    /// The flow polls this whenever it has nothing to write, so this is also where the pending data is flushed.
    fn poll_closed(&mut self, context: &mut Context<'_>) -> Poll<()> {
        match self.poll_flush(context) {
            Poll::Ready(Err(_)) => Poll::Ready(()),
            _ => self.write.poll_closed(context),
        }
    }
}

impl LaneOutlet for Sink {
    fn note_lane_ends(&mut self) {
        self.is_on_lane = false;
    }
}
