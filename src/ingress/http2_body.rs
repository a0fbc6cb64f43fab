//! A body on a stream of HTTP/2, whether a client or a replica is at the other end.

use std::{
    future::poll_fn,
    pin::Pin,
    sync::{Arc, Mutex},
    task::{Context, Poll, ready},
};

use bytes::{Buf as _, Bytes};
use h2::{Reason, RecvStream, SendStream};
use hyper::{
    HeaderMap,
    body::{Body, Frame, SizeHint},
    header,
};
use postroad_runtime::locks::lock;

use crate::http2_frames::{Bodies, Frames};

/// A body that arrives. Its sender gets room for more as it is read.
#[derive(Debug)]
pub(super) struct Received {
    frames: Arc<Mutex<Frames>>,
    /// What is still to come of an announced length. The h2 crate fails a stream that brings more or less.
    bytes_left: Option<u64>,
}

impl Received {
    pub(super) fn new(headers: &HeaderMap, stream: RecvStream, bodies: &Bodies) -> Self {
        let length = || headers.get(header::CONTENT_LENGTH)?.to_str().ok()?.parse().ok();
        Self { bytes_left: length(), frames: bodies.add(stream) }
    }
}

impl Body for Received {
    type Data = Bytes;
    type Error = h2::Error;

    fn poll_frame(mut self: Pin<&mut Self>, waker: &mut Context<'_>) -> Poll<Option<Result<Frame<Bytes>, h2::Error>>> {
        let Self { frames, bytes_left } = &mut *self;
        let mut frames = lock(frames);
        let data = ready!(frames.poll_data(waker));
        let stream = &mut frames.stream;
        match data {
            Some(Ok(data)) => {
                stream.flow_control().release_capacity(data.len())?;
                *bytes_left = bytes_left.map(|left| left.saturating_sub(data.len() as u64));
                Poll::Ready(Some(Ok(Frame::data(data))))
            }
            // Some servers end an early answer so (RFC 9113, 8.1). Only its length shows that it is whole.
            Some(Err(error)) if error.reason() == Some(Reason::NO_ERROR) && *bytes_left == Some(0) => Poll::Ready(None),
            Some(Err(error)) => Poll::Ready(Some(Err(error))),
            None => Poll::Ready(ready!(stream.poll_trailers(waker))?.map(|trailers| Ok(Frame::trailers(trailers)))),
        }
    }

    fn is_end_stream(&self) -> bool {
        lock(&self.frames).is_end_stream()
    }

    fn size_hint(&self) -> SizeHint {
        self.bytes_left.map_or_else(SizeHint::default, SizeHint::with_exact)
    }
}

/// Keeps fields out of the table by which a connection compresses later ones (RFC 7541, 6.2.3). A replica's fields share
/// their memory with all that was read with them, and the table would hold up to 64 KiB for each while the client is idle.
pub(super) fn keep_out_of_table(fields: &mut HeaderMap) {
    for value in fields.values_mut() {
        value.set_sensitive(true);
    }
}

/// Sends a body as fast as the other end takes it. If the body fails, the stream is reset, so that a part is not taken
/// for the whole.
pub(super) async fn send<B: Body<Data: Default> + Unpin>(stream: &mut SendStream<B::Data>, body: &mut B) {
    if copy(stream, body).await.is_none() {
        stream.send_reset(Reason::INTERNAL_ERROR);
    }
}

/// Returns nothing if either has failed.
async fn copy<B: Body<Data: Default> + Unpin>(stream: &mut SendStream<B::Data>, body: &mut B) -> Option<()> {
    loop {
        let next = poll_fn(|waker| match stream.poll_reset(waker) {
            Poll::Ready(_) => Poll::Ready(None),
            Poll::Pending => Pin::new(&mut *body).poll_frame(waker).map(|next| next.transpose().ok()),
        });
        let (data, is_last) = match next.await?.map(Frame::into_data) {
            Some(Ok(data)) => (data, body.is_end_stream()),
            Some(Err(frame)) => {
                let mut trailers = frame.into_trailers().ok()?;
                keep_out_of_table(&mut trailers);
                return stream.send_trailers(trailers).ok();
            }
            None => (B::Data::default(), true),
        };
        if data.has_remaining() {
            // The crate would buffer without bound. Room for one byte shows that the earlier data is leaving, and asking
            // for more would keep the connection's window from its other streams.
            stream.reserve_capacity(1);
            while stream.capacity() == 0 {
                poll_fn(|waker| stream.poll_capacity(waker)).await?.ok()?;
            }
        }
        stream.send_data(data, is_last).ok()?;
        if is_last {
            return Some(());
        }
    }
}

#[cfg(test)]
mod tests {
    use hyper::{Request, Response, header::HeaderValue};

    use super::*;

    /// Whether a connection still holds the memory of a field when its answer has arrived.
    async fn holds_memory(prepare: fn(&mut HeaderMap)) -> bool {
        let (near, far) = tokio::io::duplex(1 << 16);
        let read = Bytes::from(vec![b'x'; 1 << 16]);
        let mut answer = Response::new(());
        answer.headers_mut().insert("x-version", HeaderValue::from_maybe_shared(read.slice(..8)).unwrap());
        prepare(answer.headers_mut());
        tokio::spawn(async move {
            let mut server = h2::server::handshake(far).await.unwrap();
            server.accept().await.unwrap().unwrap().1.send_response(answer, true).unwrap();
            server.accept().await;
        });
        let (mut client, running) = h2::client::handshake(near).await.unwrap();
        tokio::spawn(running);
        let (answer, _) = client.send_request(Request::get("http://a/").body(()).unwrap(), true).unwrap();
        assert_eq!(answer.await.unwrap().headers()["x-version"], "xxxxxxxx");
        !read.is_unique()
    }

    #[tokio::test]
    async fn an_idle_connection_holds_nothing_of_what_was_read_from_a_replica() {
        assert!(holds_memory(|_| ()).await, "the crate copies fields now, so they may get into its table");
        assert!(!holds_memory(keep_out_of_table).await);
    }
}
