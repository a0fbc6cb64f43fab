//! Counts the connections that are open to a replica, so that its stop can wait for them.

use std::{
    collections::BTreeMap,
    io,
    sync::{
        Arc, Mutex,
        atomic::{AtomicBool, Ordering},
    },
    task::{Context, Poll},
};

use postroad_runtime::locks::lock;
use postroad_transport::network::{Pipe, TcpRead, TcpStream};
use tokio::sync::Notify;

#[derive(Default)]
pub(super) struct OpenConnections {
    /// The count for each service that has connections. The main service has an empty name here.
    counts: Mutex<BTreeMap<String, usize>>,
    has_closed: Notify,
    /// Whether a connection has closed since the last call to [`Self::take_activity`].
    was_used: AtomicBool,
}

/// A guard that counts a connection until it is dropped.
pub(super) struct Open {
    connections: Arc<OpenConnections>,
    service: String,
}

/// The read half of a connection, on which the replica responds.
struct CountedRead {
    read: Box<dyn TcpRead>,
    _open: Open,
}

impl OpenConnections {
    pub(super) fn count(self: &Arc<Self>, service: &str) -> Open {
        *lock(&self.counts).entry(service.to_owned()).or_default() += 1;
        Open { connections: Arc::clone(self), service: service.to_owned() }
    }

    pub(super) fn is_empty(&self) -> bool {
        lock(&self.counts).is_empty()
    }

    /// Whether any connection was open since the last call.
    pub(super) fn take_activity(&self) -> bool {
        self.was_used.swap(false, Ordering::Relaxed) || !self.is_empty()
    }

    /// The services that have connections.
    pub(super) fn services(&self) -> Vec<String> {
        lock(&self.counts).keys().cloned().collect()
    }

    /// Completes when no connection is open.
    pub(super) async fn closed(&self) {
        self.wait_until(|| self.is_empty()).await;
    }

    /// Completes when no connection to this service is open.
    pub(super) async fn closed_to(&self, service: &str) {
        self.wait_until(|| !lock(&self.counts).contains_key(service)).await;
    }

    async fn wait_until(&self, holds: impl Fn() -> bool) {
        loop {
            let has_closed = self.has_closed.notified();
            if holds() {
                return;
            }
            has_closed.await;
        }
    }
}

impl Open {
    /// Counts the connection for as long as its read half exists.
    pub(super) fn attach(self, tcp: TcpStream) -> TcpStream {
        TcpStream { read: Box::new(CountedRead { read: tcp.read, _open: self }), ..tcp }
    }
}

impl Drop for Open {
    fn drop(&mut self) {
        self.connections.was_used.store(true, Ordering::Relaxed);
        let mut counts = lock(&self.connections.counts);
        let Some(count) = counts.get_mut(&self.service) else { return };
        *count -= 1;
        if *count == 0 {
            counts.remove(&self.service);
            drop(counts);
            self.connections.has_closed.notify_waiters();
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
