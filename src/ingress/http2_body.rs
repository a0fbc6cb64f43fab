//! Sends and receives bodies on HTTP/2 streams, for both clients and replicas.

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

/// An incoming body. Flow control capacity is released to the sender as the body is read.
#[derive(Debug)]
pub(super) struct Received {
    frames: Arc<Mutex<Frames>>,
    /// The remaining bytes of the declared length. h2 fails a stream that delivers more or fewer.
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
            // Some servers end an early response this way (RFC 9113, 8.1). Only the length shows that it is complete.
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

/// Keeps fields out of the connection's HPACK table (RFC 7541, 6.2.3). A replica's fields share a buffer with
/// everything that was read with them, so the table would pin up to 64 KiB per field while the client is idle.
pub(super) fn mark_never_indexed(fields: &mut HeaderMap) {
    for value in fields.values_mut() {
        value.set_sensitive(true);
    }
}

/// Sends a body with backpressure from the receiver. If the body fails, the stream is reset so that a partial body does
/// not look complete.
pub(super) async fn send<B: Body<Data: Default> + Unpin>(stream: &mut SendStream<B::Data>, body: &mut B) {
    if copy(stream, body).await.is_none() {
        stream.send_reset(Reason::INTERNAL_ERROR);
    }
}

/// Returns `None` if the stream or the body failed.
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
                mark_never_indexed(&mut trailers);
                return stream.send_trailers(trailers).ok();
            }
            None => (B::Data::default(), true),
        };
        if data.has_remaining() {
            // h2 would buffer without limit. One byte of capacity shows that earlier data is being sent, and reserving
            // more would withhold the connection's window from other streams.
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

    /// Whether a connection still holds a field's memory after the response has arrived.
    async fn holds_memory(prepare: fn(&mut HeaderMap)) -> bool {
        let (near, far) = tokio::io::duplex(1 << 16);
        let read = Bytes::from(vec![b'x'; 1 << 16]);
        let mut response = Response::new(());
        response.headers_mut().insert("x-version", HeaderValue::from_maybe_shared(read.slice(..8)).unwrap());
        prepare(response.headers_mut());
        tokio::spawn(async move {
            let mut server = h2::server::handshake(far).await.unwrap();
            server.accept().await.unwrap().unwrap().1.send_response(response, true).unwrap();
            server.accept().await;
        });
        let (mut client, running) = h2::client::handshake(near).await.unwrap();
        tokio::spawn(running);
        let (response, _) = client.send_request(Request::get("http://a/").body(()).unwrap(), true).unwrap();
        assert_eq!(response.await.unwrap().headers()["x-version"], "xxxxxxxx");
        !read.is_unique()
    }

    #[tokio::test]
    async fn idle_connection_retains_no_replica_read_buffers() {
        assert!(holds_memory(|_| ()).await, "the crate now copies fields, so they may be added to its table");
        assert!(!holds_memory(mark_never_indexed).await);
    }
}
