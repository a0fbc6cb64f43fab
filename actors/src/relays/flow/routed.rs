//! Provides streams for routed links, where a router chooses the target of each connection.

use std::{
    io,
    pin::Pin,
    sync::Arc,
    task::{Context, Poll},
};

use bytes::Bytes;
use postroad_cluster::id::{BackendId, LinkId};
use postroad_transport::{
    flow::{FlowCounters, FlowEnd},
    network::TcpStream,
};
use tokio::{
    io::{AsyncRead, AsyncWrite, ReadBuf},
    sync::futures::OwnedNotified,
};

use super::{
    FlowGuard,
    bridge::Bridge,
    carrying, local,
    opening::{OpenRequest, OpenTunnel},
    stream::{Purpose, Stream},
};
use crate::{
    relays::{RelaysContext, circuits::StreamGuard},
    routed_link::{BoxFuture, LinkStream, RoutedFlow},
};

/// The byte that the target's node sends once the target has accepted the connection.
const ACCEPTED: u8 = 1;

/// Tells the consumer that the target has accepted its connection. Returns false if the consumer is gone.
pub(super) async fn confirm(stream: &mut Stream) -> bool {
    match stream.halves() {
        Some((send, _)) => send.write_all(&[ACCEPTED]).await.is_ok(),
        None => false,
    }
}

/// Wraps either end of a stream that the target's node has confirmed.
pub(super) fn confirmed(flow: &FlowGuard, stream: Stream, guard: StreamGuard, purpose: Purpose) -> Box<dyn LinkStream> {
    let context = Arc::clone(&flow.context);
    let number = flow.number;
    let purpose = purpose.on(&guard.circuit().connection);
    Box::new(RoutedStream { context, number, purpose, stream, guard: Some(guard), bridge: None })
}

impl RoutedFlow for FlowGuard {
    fn open(&self, link: LinkId, requests_for: Option<BackendId>) -> BoxFuture<'_, Option<Box<dyn LinkStream>>> {
        Box::pin(async move {
            let context = &self.context;
            let view = self.context.link(link)?;
            let grant = view.grants.last().cloned()?;
            let purpose = requests_for.map_or(Purpose::Connection, Purpose::Requests);
            let opened = OpenRequest { context, link, view: &view, grant, purpose }.open(None).await.ok()?;
            let OpenTunnel { mut stream, tunnel, guard, why } = opened;
            let mut response = [0];
            stream.halves()?.1.read_exact(&mut response).await.ok()?;
            if link.carries_data() {
                // A copy can wait for the applications' flows on the same circuit.
                stream.halves()?.0.set_priority(-1).ok()?;
            }
            (response == [ACCEPTED]).then(|| {
                self.served(tunnel, guard.circuit().key, why);
                confirmed(self, stream, guard, purpose)
            })
        })
    }

    fn ended(&self) -> OwnedNotified {
        Arc::clone(&self.revoked).notified_owned()
    }

    fn join_here(&self, client: TcpStream, target: TcpStream) -> BoxFuture<'static, FlowEnd> {
        Box::pin(local::join(self, client, target))
    }

    fn worker_leaves(&self) -> BoxFuture<'_, ()> {
        Box::pin(self.context.circuits.until_leaving(true))
    }

    fn set_aside(&self, tcp: TcpStream) -> BoxFuture<'_, Option<TcpStream>> {
        Box::pin(carrying::park_unopened(&self.context, self.number, tcp, &[]))
    }
}

/// A stream that is either pumped to a socket, or read and written directly by this process.
struct RoutedStream {
    context: Arc<RelaysContext>,
    /// The flow's number in the node's list.
    number: u64,
    purpose: Purpose,
    stream: Stream,
    /// Keeps the circuit open. The bridge takes it, with the stream.
    guard: Option<StreamGuard>,
    bridge: Option<Bridge>,
}

impl RoutedStream {
    fn bridge(&mut self) -> io::Result<Pin<&mut Bridge>> {
        if let Some(guard) = self.guard.take()
            && let Some((send, receive)) = self.stream.take()
        {
            self.bridge = Some(Bridge::new(&self.context, self.number, Stream::new(send, receive), guard));
        }
        Ok(Pin::new(self.bridge.as_mut().ok_or(io::ErrorKind::NotConnected)?))
    }
}

impl LinkStream for RoutedStream {
    fn pump(mut self: Box<Self>, tcp: TcpStream, counters: Arc<FlowCounters>) -> BoxFuture<'static, FlowEnd> {
        Box::pin(async move {
            let Self { context, number, stream, guard, .. } = &mut *self;
            carrying::carry(context, *number, (tcp, Bytes::new()), (stream, guard), &counters, true).await
        })
    }

    fn is_guarded(&self) -> bool {
        matches!(self.purpose, Purpose::Requests(_)) && self.bridge.as_ref().is_none_or(Bridge::is_direct)
    }

    fn allow_lanes(&mut self) {
        if let Ok(bridge) = self.bridge() {
            bridge.allow_lanes();
        }
    }
}

impl AsyncRead for RoutedStream {
    fn poll_read(mut self: Pin<&mut Self>, waker: &mut Context<'_>, buffer: &mut ReadBuf<'_>) -> Poll<io::Result<()>> {
        self.bridge()?.poll_read(waker, buffer)
    }
}

impl AsyncWrite for RoutedStream {
    fn poll_write(mut self: Pin<&mut Self>, waker: &mut Context<'_>, bytes: &[u8]) -> Poll<io::Result<usize>> {
        self.bridge()?.poll_write(waker, bytes)
    }

    fn poll_flush(self: Pin<&mut Self>, _: &mut Context<'_>) -> Poll<io::Result<()>> {
        Poll::Ready(Ok(()))
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, waker: &mut Context<'_>) -> Poll<io::Result<()>> {
        self.bridge()?.poll_shutdown(waker)
    }
}
