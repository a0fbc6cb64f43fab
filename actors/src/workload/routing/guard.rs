//! The replica's end of a connection that another node's ingress reuses.
//!
//! The ingress cannot know in time that the replica has lost its lease, drains or is unhealthy. So this node decides at
//! the first byte of each request, as it does for a new connection (AV-41). A refusal resets the flow with a code of its
//! own, from which the ingress learns that the request may go elsewhere, whatever its method.

use std::{
    io::{self, IoSlice},
    net::IpAddr,
    os::fd::BorrowedFd,
    sync::Weak,
    task::{Context, Poll, Waker, ready},
    time::Duration,
};

use postroad_cluster::{
    id::Name,
    workload::{lease::Epoch, request_starts::RequestStarts},
};
use postroad_transport::{
    flow::REQUEST_REFUSED,
    network::{TcpStream, TcpWrite},
};

use super::Routing;

/// The half of a connection on which the replica gets requests.
struct GuardedWrite {
    write: Box<dyn TcpWrite>,
    starts: RequestStarts,
    routing: Weak<Routing>,
    workload: Name,
    /// The replica that served when the connection was made. A deployment's other slot is another replica.
    epoch: Epoch,
}

/// Has a connection to the replica of this epoch refuse each request that begins while that replica may not get one.
pub(super) fn guard(routing: Weak<Routing>, workload: Name, epoch: Epoch, tcp: TcpStream) -> TcpStream {
    let write = GuardedWrite { write: tcp.write, starts: RequestStarts::default(), routing, workload, epoch };
    TcpStream { write: Box::new(write), ..tcp }
}

impl GuardedWrite {
    fn serves(&self) -> bool {
        self.routing.upgrade().is_some_and(|routing| routing.serving(&self.workload) == Some(self.epoch))
    }

    /// The state after the first `count` of these bytes, and whether a request begins in them.
    fn after(&self, slices: &[IoSlice<'_>], mut count: usize) -> (RequestStarts, bool) {
        let (mut starts, mut has_start) = (self.starts, false);
        for slice in slices {
            let part = &slice[..slice.len().min(count)];
            has_start |= starts.advance(part);
            count -= part.len();
        }
        (starts, has_start)
    }
}

impl TcpWrite for GuardedWrite {
    fn poll_write(&mut self, context: &mut Context<'_>, slices: &[IoSlice<'_>]) -> Poll<io::Result<usize>> {
        let offered = slices.iter().map(|slice| slice.len()).sum();
        let (after_all, has_start) = self.after(slices, offered);
        if has_start && !self.serves() {
            return Poll::Ready(Err(REQUEST_REFUSED.into()));
        }
        let written = ready!(self.write.poll_write(context, slices))?;
        self.starts = if written == offered { after_all } else { self.after(slices, written).0 };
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

    /// Between requests an end of file hides nothing, and many programs log a reset as an error.
    fn reset(&mut self) {
        if self.starts.is_between() {
            // It fails only if the connection has ended already.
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
