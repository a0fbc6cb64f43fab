//! Admits or rejects each request at the replica's end of a connection that another node's ingress reuses.
//!
//! The ingress cannot learn in time that the replica has lost its lease, is draining or is unhealthy. This node
//! therefore decides at the first byte of each request, as it does for a new connection (AV-41). A rejection resets the
//! flow with a special code, which tells the ingress that the request may be retried elsewhere, regardless of its
//! method.

use std::{
    io::{self, IoSlice},
    net::IpAddr,
    os::fd::BorrowedFd,
    sync::Weak,
    task::{Context, Poll, Waker, ready},
    time::Duration,
};

use postroad_cluster::{
    id::{BackendId, Name},
    workload::request_starts::RequestStarts,
};
use postroad_transport::{
    flow::REQUEST_REFUSED,
    network::{TcpStream, TcpWrite},
};

use super::Routing;
use crate::workload::replicas::Serving;

/// The write half of a connection, on which the replica receives requests.
struct GuardedWrite {
    write: Box<dyn TcpWrite>,
    /// The parser that finds where requests begin. It has seen exactly the bytes that were written.
    starts: RequestStarts,
    routing: Weak<Routing>,
    workload: Name,
    backend: BackendId,
    /// The replica that served when the connection was made.
    serving: Serving,
    /// The number of requests after the first.
    reuses: u32,
}

/// What the parser has found in the bytes of one write.
struct Scanned {
    /// The parser's state after those bytes.
    starts: RequestStarts,
    begins_request: bool,
}

/// Wraps a connection to a replica's backend, so that a write fails if it starts a request while the backend must not
/// serve.
pub(super) fn guard(
    routing: Weak<Routing>,
    workload: Name,
    backend: BackendId,
    serving: Serving,
    tcp: TcpStream,
) -> TcpStream {
    let starts = RequestStarts::default();
    let write = GuardedWrite { write: tcp.write, starts, routing, workload, backend, serving, reuses: 0 };
    TcpStream { write: Box::new(write), ..tcp }
}

impl GuardedWrite {
    /// Whether the replica at the end of this connection may get a request now.
    fn replica_serves(&self) -> bool {
        let Some(routing) = self.routing.upgrade() else { return false };
        self.serving.allows_reuse(routing.serving(&self.workload, self.backend), self.reuses)
    }

    /// Runs a copy of the parser over the first `count` of these bytes.
    fn scan(&self, slices: &[IoSlice<'_>], count: usize) -> Scanned {
        let mut starts = self.starts;
        let mut begins_request = false;
        let mut left = count;
        for slice in slices {
            let part = &slice[..slice.len().min(left)];
            if starts.advance(part) {
                begins_request = true;
            }
            left -= part.len();
        }
        Scanned { starts, begins_request }
    }
}

impl TcpWrite for GuardedWrite {
    fn poll_write(&mut self, context: &mut Context<'_>, slices: &[IoSlice<'_>]) -> Poll<io::Result<usize>> {
        let offered: usize = slices.iter().map(|slice| slice.len()).sum();
        let scanned = self.scan(slices, offered);
        if scanned.begins_request && !self.replica_serves() {
            return Poll::Ready(Err(REQUEST_REFUSED.into()));
        }
        let written = ready!(self.write.poll_write(context, slices))?;
        // The parser advances only over the written bytes, because the caller offers the others again.
        let scanned = if written == offered { scanned } else { self.scan(slices, written) };
        self.starts = scanned.starts;
        self.reuses = self.reuses.saturating_add(scanned.begins_request.into());
        Poll::Ready(Ok(written))
    }

    fn poll_shutdown(&mut self, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        self.write.poll_shutdown(context)
    }

    fn poll_finish(&mut self, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        self.write.poll_finish(context)
    }

    fn lasts(&mut self) {
        self.write.lasts();
    }

    /// Between requests, the replica gets an EOF before the reset, because many programs log a reset as an error.
    /// During a request, it gets only the reset, so that it cannot mistake a partial request for a complete one.
    fn reset(&mut self) {
        if self.starts.is_between() {
            // The shutdown fails only if the connection has ended already.
            let _ = self.write.poll_shutdown(&mut Context::from_waker(Waker::noop()));
        }
        self.write.reset();
    }

    fn poll_closed(&mut self, context: &mut Context<'_>) -> Poll<()> {
        self.write.poll_closed(context)
    }

    fn limit_unsent(&mut self, bytes: u32) {
        self.write.limit_unsent(bytes);
    }

    fn unanswered(&self) -> Option<Duration> {
        self.write.unanswered()
    }

    fn local_ip(&self) -> Option<IpAddr> {
        self.write.local_ip()
    }

    fn descriptor(&self) -> Option<BorrowedFd<'_>> {
        self.write.descriptor()
    }
}
