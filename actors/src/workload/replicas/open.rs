//! Counts the connections that are open to a replica, so that its stop can wait for them.

use std::{
    io,
    sync::{
        Arc,
        atomic::{AtomicUsize, Ordering},
    },
    task::{Context, Poll},
};

use postroad_transport::network::{Pipe, TcpRead, TcpStream};
use tokio::sync::Notify;

#[derive(Default)]
pub(super) struct OpenConnections {
    count: AtomicUsize,
    has_closed: Notify,
}

/// A connection that counts until this is dropped.
pub(super) struct Open(Arc<OpenConnections>);

/// The half of a connection on which the replica answers.
struct CountedRead {
    read: Box<dyn TcpRead>,
    _open: Open,
}

impl OpenConnections {
    pub(super) fn count(self: &Arc<Self>) -> Open {
        self.count.fetch_add(1, Ordering::SeqCst);
        Open(Arc::clone(self))
    }

    pub(super) fn is_empty(&self) -> bool {
        self.count.load(Ordering::SeqCst) == 0
    }

    /// Completes when no connection is open.
    pub(super) async fn closed(&self) {
        loop {
            let has_closed = self.has_closed.notified();
            if self.is_empty() {
                return;
            }
            has_closed.await;
        }
    }
}

impl Open {
    /// Counts for as long as somebody may read from the connection.
    pub(super) fn attach(self, tcp: TcpStream) -> TcpStream {
        TcpStream { read: Box::new(CountedRead { read: tcp.read, _open: self }), ..tcp }
    }
}

impl Drop for Open {
    fn drop(&mut self) {
        if self.0.count.fetch_sub(1, Ordering::SeqCst) == 1 {
            self.0.has_closed.notify_waiters();
        }
    }
}

impl TcpRead for CountedRead {
    fn poll_readable(&mut self, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        self.read.poll_readable(context)
    }

    fn try_read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        self.read.try_read(buffer)
    }

    fn try_read_behind(&mut self, buffer: &mut Vec<u8>) -> io::Result<usize> {
        self.read.try_read_behind(buffer)
    }

    fn try_fill(&mut self, pipe: &mut Pipe, bytes_max: usize) -> io::Result<usize> {
        self.read.try_fill(pipe, bytes_max)
    }
}
