//! Makes a successful response count as a failure if the replica does not send its complete body.

use std::{
    mem,
    pin::Pin,
    task::{Context, Poll},
    time::Duration,
};

use bytes::Bytes;
use hyper::{
    Response,
    body::{Body, Frame, SizeHint},
    header,
};
use postroad_actors::workload::routing::forward::WatchedRequest;
use tokio::time::Instant;

use super::exchange::{Content, ContentError};
use crate::downstream::body::BodyError;

/// If a client disconnects after the replica has sent nothing for this long, the response has stalled. Clients also
/// cancel healthy downloads, but those rarely pause for seconds.
const STALLED_AFTER: Duration = Duration::from_secs(5);

/// A body without a `Content-Length` is not watched, because streams routinely pause, and some programs end them by
/// closing the connection.
pub(super) fn watch_body(response: &mut Response<Content>, watched: &WatchedRequest<'_>) {
    let is_streaming = matches!(response.body(), Content::Streaming(_));
    if !is_streaming || !response.status().is_success() || !response.headers().contains_key(header::CONTENT_LENGTH) {
        return;
    }
    let content = mem::take(response.body_mut());
    let body = WatchedBody { content, record_failure: watched.truncation_recorder(), waiting_since: None };
    *response.body_mut() = Content::Streaming(Box::pin(body));
}

struct WatchedBody<F: Fn()> {
    content: Content,
    record_failure: F,
    /// When the ingress started to wait for the replica. It is `None` while the ingress waits for the client.
    waiting_since: Option<Instant>,
}

impl<F: Fn() + Unpin> Body for WatchedBody<F> {
    type Data = Bytes;
    type Error = ContentError;

    fn poll_frame(
        mut self: Pin<&mut Self>,
        waker: &mut Context<'_>,
    ) -> Poll<Option<Result<Frame<Bytes>, ContentError>>> {
        let Poll::Ready(frame) = Pin::new(&mut self.content).poll_frame(waker) else {
            self.waiting_since.get_or_insert_with(Instant::now);
            return Poll::Pending;
        };
        self.waiting_since = None;
        // A `BodyError` is the client's fault.
        if matches!(&frame, Some(Err(error)) if !error.is::<BodyError>()) {
            (self.record_failure)();
        }
        Poll::Ready(frame)
    }

    fn is_end_stream(&self) -> bool {
        self.content.is_end_stream()
    }

    fn size_hint(&self) -> SizeHint {
        self.content.size_hint()
    }
}

impl<F: Fn()> Drop for WatchedBody<F> {
    fn drop(&mut self) {
        if self.waiting_since.is_some_and(|since| since.elapsed() >= STALLED_AFTER) {
            (self.record_failure)();
        }
    }
}
