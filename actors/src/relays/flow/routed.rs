//! Streams on routed links, whose router chooses the target of each connection.

use std::{
    io,
    pin::Pin,
    sync::Arc,
    task::{Context, Poll, ready},
};

use postroad_cluster::id::LinkId;
use postroad_transport::{
    flow::{FlowCounters, FlowEnd, pump},
    network::TcpStream,
};
use tokio::{
    io::{AsyncRead, AsyncWrite, ReadBuf},
    sync::futures::OwnedNotified,
};

use super::{
    FlowGuard,
    lanes::FlowLanes,
    opening::{OpenRequest, OpenTunnel},
    stream::Stream,
};
use crate::{
    relays::{RelaysContext, circuits::StreamGuard},
    routed_link::{BoxFuture, LinkStream, RoutedFlow},
};

/// What the target's node sends once the target has accepted the connection.
const ACCEPTED: u8 = 1;

/// Tells the consumer that the target has accepted its connection. Returns false if the consumer is gone.
pub(super) async fn confirm(stream: &mut Stream) -> bool {
    match stream.halves() {
        Some((send, _)) => send.write_all(&[ACCEPTED]).await.is_ok(),
        None => false,
    }
}

/// Either end of a stream that the target's node has confirmed.
pub(super) fn confirmed(context: &Arc<RelaysContext>, stream: Stream, guard: StreamGuard) -> Box<dyn LinkStream> {
    Box::new(RoutedStream { context: Arc::clone(context), stream, guard, is_shut_down: false })
}

impl RoutedFlow for FlowGuard {
    fn open(&self, link: LinkId) -> BoxFuture<'_, Option<Box<dyn LinkStream>>> {
        Box::pin(async move {
            let (context, view) = (&self.context, self.context.link(link)?);
            let grant = view.grants.last().cloned()?;
            let opened = OpenRequest { context, link, view: &view, grant, kind: None }.open(None).await.ok()?;
            let OpenTunnel { mut stream, tunnel, guard, why } = opened;
            let mut answer = [0];
            stream.halves()?.1.read_exact(&mut answer).await.ok()?;
            (answer == [ACCEPTED]).then(|| {
                self.served(tunnel, guard.circuit().key, why);
                confirmed(context, stream, guard)
            })
        })
    }

    fn ended(&self) -> OwnedNotified {
        Arc::clone(&self.revoked).notified_owned()
    }
}

struct RoutedStream {
    context: Arc<RelaysContext>,
    stream: Stream,
    /// Keeps the circuit open.
    guard: StreamGuard,
    is_shut_down: bool,
}

impl LinkStream for RoutedStream {
    fn pump(mut self: Box<Self>, tcp: TcpStream, counters: Arc<FlowCounters>) -> BoxFuture<'static, FlowEnd> {
        Box::pin(async move {
            let Some((send, receive)) = self.stream.take() else { return FlowEnd::Finished };
            let lanes = FlowLanes::new(&self.context, self.guard.circuit(), &send);
            pump(tcp, send, receive, counters, Some(&lanes)).await
        })
    }
}

impl AsyncRead for RoutedStream {
    fn poll_read(mut self: Pin<&mut Self>, waker: &mut Context<'_>, buffer: &mut ReadBuf<'_>) -> Poll<io::Result<()>> {
        let (_, receive) = self.stream.halves().ok_or(io::ErrorKind::NotConnected)?;
        AsyncRead::poll_read(Pin::new(receive), waker, buffer)
    }
}

impl AsyncWrite for RoutedStream {
    fn poll_write(mut self: Pin<&mut Self>, waker: &mut Context<'_>, bytes: &[u8]) -> Poll<io::Result<usize>> {
        let (send, _) = self.stream.halves().ok_or(io::ErrorKind::NotConnected)?;
        AsyncWrite::poll_write(Pin::new(send), waker, bytes)
    }

    fn poll_flush(self: Pin<&mut Self>, _: &mut Context<'_>) -> Poll<io::Result<()>> {
        Poll::Ready(Ok(()))
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, waker: &mut Context<'_>) -> Poll<io::Result<()>> {
        let (send, _) = self.stream.halves().ok_or(io::ErrorKind::NotConnected)?;
        ready!(AsyncWrite::poll_shutdown(Pin::new(send), waker))?;
        self.is_shut_down = true;
        Poll::Ready(Ok(()))
    }
}

impl Drop for RoutedStream {
    fn drop(&mut self) {
        if self.is_shut_down {
            // Without the reset, what was sent still arrives.
            drop(self.stream.take());
        }
    }
}
