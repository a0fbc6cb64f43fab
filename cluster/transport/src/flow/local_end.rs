//! The application's side of a flow: its connection, and the bytes that it has not taken from an earlier stream.
//!
//! A flow leaves its stream as if its application had ended, so its lanes end as they always do. A real end of file needs
//! no record: the connection reports it again when the flow goes on.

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
    last_words::LastWords,
    sink::{Pending, Sink, poll_flush, poll_shutdown_once},
    source::Source,
    tether::Tether,
};
use crate::{delivery::Delivery, network::TcpStream};

/// An application's connection while no stream carries its flow. Dropping it resets the connection.
#[derive(Debug)]
pub struct LocalEnd {
    /// `None` once somebody else is responsible for it.
    tcp: Option<TcpStream>,
    /// It is contiguous.
    pending: Pending,
    is_shut: bool,
    /// Why the other end takes no more bytes. Boxed, since every flow has room for it.
    failure: Option<Box<FlowEnd>>,
}

impl LocalEnd {
    /// A connection to which nothing was written yet.
    #[must_use]
    pub fn new(tcp: TcpStream) -> Self {
        Self::resumed(tcp, &[], false)
    }

    /// A connection with the [`LocalEnd::pending`] and [`LocalEnd::is_shut`] that it had in an earlier worker.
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

    /// What the application gets before anything else.
    #[must_use]
    pub fn pending(&self) -> &[u8] {
        self.pending.as_deref().map_or(&[], Backlog::front)
    }

    /// Whether the application has had its end of file.
    #[must_use]
    pub const fn is_shut(&self) -> bool {
        self.is_shut
    }

    /// The connection as it is.
    #[must_use]
    pub fn into_tcp(mut self) -> TcpStream {
        self.tcp.take().expect("present until it is taken")
    }

    /// Puts whatever `wrap` makes of the connection in its place.
    pub fn wrap(&mut self, wrap: impl FnOnce(TcpStream) -> TcpStream) {
        self.tcp = self.tcp.take().map(wrap);
    }

    /// Writes what is pending and the end of file. This future may be dropped, and made again.
    ///
    /// # Errors
    /// Those of the connection.
    pub async fn deliver(&mut self) -> io::Result<()> {
        let Self { tcp: Some(tcp), pending, is_shut, .. } = self else { return Ok(()) };
        poll_fn(|context| {
            ready!(poll_flush(&mut *tcp.write, pending, context))?;
            poll_shutdown_once(&mut *tcp.write, is_shut, context)
        })
        .await
    }

    /// Delivers the rest of a flow, and closes the connection once that loses nothing. This future may be dropped, and made
    /// again.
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
        last_words: LastWords,
        counters: &FlowCounters,
    ) -> (Source, Sink) {
        let pending = self.pending.take();
        let is_shut = self.is_shut;
        let TcpStream { peer, read, write } = self.into_tcp();
        let source = Source::new(peer, read, last_words, tether, counters);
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
