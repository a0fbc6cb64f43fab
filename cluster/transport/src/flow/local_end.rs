//! The application's side of a flow: its connection, and any data from an earlier stream that it has not read yet.
//!
//! A flow detaches from its stream as if the application had sent EOF, so its lanes end in the usual way. A real EOF
//! does not need to be recorded, because the connection reports it again when the flow resumes.

use std::{
    future::poll_fn,
    io,
    pin::pin,
    sync::Arc,
    task::{Poll, ready},
};

use postroad_cluster::limits::SPLICE_SILENT_TIMEOUT;
use postroad_core::time::Clock;

use super::{
    backlog::Backlog,
    counters::FlowCounters,
    end::FlowEnd,
    last_words::ResetDelay,
    sink::{Pending, Sink, poll_flush, poll_shutdown_once},
    source::Source,
    tether::Tether,
};
use crate::{delivery::Delivery, network::TcpStream};

/// An application's connection while its flow is not attached to a stream. Dropping it resets the connection.
#[derive(Debug)]
pub struct LocalEnd {
    /// `None` once ownership of the connection has moved elsewhere.
    tcp: Option<TcpStream>,
    /// The undelivered data, always in one contiguous block.
    pending: Pending,
    is_shut: bool,
    /// Why the other end stopped accepting data. It is boxed because every flow reserves space for this field.
    failure: Option<Box<FlowEnd>>,
}

impl LocalEnd {
    /// Wraps a connection to which nothing has been written yet.
    #[must_use]
    pub fn new(tcp: TcpStream) -> Self {
        Self::resumed(tcp, &[], false)
    }

    /// Restores a connection with the [`LocalEnd::pending`] and [`LocalEnd::is_shut`] values that it had in a previous
    /// worker.
    #[must_use]
    pub fn resumed(tcp: TcpStream, pending: &[u8], is_shut: bool) -> Self {
        let mut end = Self { tcp: Some(tcp), pending: None, is_shut, failure: None };
        if !pending.is_empty() {
            let backlog = end.pending.get_or_insert_default();
            backlog.push(pending);
            backlog.make_contiguous();
        }
        end
    }

    /// The data that must be delivered to the application before anything else.
    #[must_use]
    pub fn pending(&self) -> &[u8] {
        self.pending.as_deref().map_or(&[], Backlog::front)
    }

    /// Whether EOF has been sent to the application.
    #[must_use]
    pub const fn is_shut(&self) -> bool {
        self.is_shut
    }

    /// Returns the connection without resetting it.
    #[must_use]
    pub fn into_tcp(mut self) -> TcpStream {
        self.tcp.take().expect("present until it is taken")
    }

    /// Replaces the connection with the result of `wrap`.
    pub fn wrap(&mut self, wrap: impl FnOnce(TcpStream) -> TcpStream) {
        self.tcp = self.tcp.take().map(wrap);
    }

    /// Writes the pending data and then EOF. The future is cancel safe.
    ///
    /// # Errors
    /// Any error from the connection.
    pub async fn deliver(&mut self) -> io::Result<()> {
        let Self { tcp: Some(tcp), pending, is_shut, .. } = self else { return Ok(()) };
        poll_fn(|context| {
            ready!(poll_flush(&mut *tcp.write, pending, context))?;
            poll_shutdown_once(&mut *tcp.write, is_shut, context)
        })
        .await
    }

    /// Delivers the rest of a flow, and closes the connection once that cannot lose data. The future is cancel safe.
    #[doc(hidden)]
    pub async fn finish(&mut self, clock: Arc<dyn Clock>) -> FlowEnd {
        let mut delivery = Delivery::new(clock, SPLICE_SILENT_TIMEOUT);
        let delivered = poll_fn(|context| {
            let is_written = pin!(self.deliver()).poll(context)?.is_ready();
            let unwritten = (!is_written).then(|| self.pending().len());
            let Some(tcp) = &mut self.tcp else { return Poll::Ready(Ok(())) };
            delivery.poll(context, &mut *tcp.read, &mut *tcp.write, unwritten)
        });
        let end = match delivered.await {
            Ok(()) => {
                self.tcp = None;
                FlowEnd::Finished
            }
            Err(error) => FlowEnd::TcpReset(error.kind()),
        };
        self.failure.take().map_or(end, |failure| *failure)
    }

    pub(super) fn split(
        mut self,
        tether: &Arc<Tether>,
        reset_delay: ResetDelay,
        counters: &FlowCounters,
    ) -> (Source, Sink) {
        let pending = self.pending.take();
        let is_shut = self.is_shut;
        let TcpStream { peer, read, write } = self.into_tcp();
        let source = Source::new(peer, read, reset_delay, tether, counters);
        (source, Sink::new(write, pending, is_shut, tether, counters))
    }

    pub(super) fn join(
        Source { peer, read, .. }: Source,
        Sink { write, mut pending, is_shut, .. }: Sink,
        failure: Option<FlowEnd>,
    ) -> Self {
        if let Some(backlog) = &mut pending {
            backlog.make_contiguous();
        }
        let pending = if crate::mutation::drops_pending_bytes() { None } else { pending };
        let is_shut = is_shut || crate::mutation::loses_ends_of_file();
        Self { tcp: Some(TcpStream { peer, read, write }), pending, is_shut, failure: failure.map(Box::new) }
    }
}

impl Drop for LocalEnd {
    fn drop(&mut self) {
        if let Some(tcp) = &mut self.tcp {
            tcp.write.reset();
        }
    }
}
