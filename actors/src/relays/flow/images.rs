//! Flows on the links that carry images or copies of data. The nodes themselves are the endpoints, so there is no
//! target to connect to.

use std::{
    io,
    pin::Pin,
    sync::Arc,
    task::{Context, Poll, ready},
};

use postroad_cluster::id::LinkId;
use postroad_transport::flow::FlowCounters;
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};

use super::{FlowGuard, Flows};
use crate::{
    ports::links::PeerStream,
    relays::RelaysContext,
    routed_link::{LinkStream, RoutedFlow as _},
};

/// A stream that is listed among the node's flows, with the bytes that it has carried.
struct ImageStream {
    stream: Box<dyn LinkStream>,
    counters: Arc<FlowCounters>,
    /// `None` at the target's end, where the flow's task holds the guard.
    _listed: Option<FlowGuard>,
}

pub(in crate::relays) async fn open(context: Arc<RelaysContext>, link: LinkId) -> Option<Box<dyn PeerStream>> {
    let counters = Arc::new(FlowCounters::new(context.node.clock.clone()));
    let listed = Flows::list_own(&context, link, &counters)?;
    let stream = listed.open(link, None).await?;
    Some(wrap(link, stream, counters, Some(listed)))
}

pub(super) fn accepted(link: LinkId, stream: Box<dyn LinkStream>, counters: Arc<FlowCounters>) -> Box<dyn PeerStream> {
    wrap(link, stream, counters, None)
}

fn wrap(
    link: LinkId,
    mut stream: Box<dyn LinkStream>,
    counters: Arc<FlowCounters>,
    listed: Option<FlowGuard>,
) -> Box<dyn PeerStream> {
    if link.carries_data() {
        stream.allow_lanes();
    }
    Box::new(ImageStream { stream, counters, _listed: listed })
}

impl AsyncRead for ImageStream {
    fn poll_read(mut self: Pin<&mut Self>, waker: &mut Context<'_>, buffer: &mut ReadBuf<'_>) -> Poll<io::Result<()>> {
        let before = buffer.filled().len();
        ready!(Pin::new(&mut self.stream).poll_read(waker, buffer))?;
        self.counters.note_received(buffer.filled().len() - before);
        Poll::Ready(Ok(()))
    }
}

impl AsyncWrite for ImageStream {
    fn poll_write(mut self: Pin<&mut Self>, waker: &mut Context<'_>, bytes: &[u8]) -> Poll<io::Result<usize>> {
        let written = ready!(Pin::new(&mut self.stream).poll_write(waker, bytes))?;
        self.counters.note_sent(written);
        Poll::Ready(Ok(written))
    }

    fn poll_flush(mut self: Pin<&mut Self>, waker: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.stream).poll_flush(waker)
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, waker: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.stream).poll_shutdown(waker)
    }
}
