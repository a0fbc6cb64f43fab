//! Enforces the size and time limits of request bodies, and streams response bodies with backpressure from the client.

use std::{
    future::poll_fn,
    pin::Pin,
    sync::Arc,
    task::{Context, Poll, ready},
    time::Duration,
};

use bytes::{Buf, Bytes};
use http_body_util::Either;
use hyper::{
    StatusCode,
    body::{Body, Frame, Incoming, SizeHint},
    http::request::Parts,
};
use tokio::{
    runtime::Handle,
    time::{Instant, Sleep, sleep_until, timeout},
};

use super::client::Client;
use crate::{
    grpc, headers,
    http2_body::Received,
    read_ahead::{Unwritten, UnwrittenGuard},
};

/// How long the rest of a rejected request is read and discarded. Without this, the connection or stream is reset and
/// the client may lose the response (RFC 9112, 9.6). That happens with curl 7.88 over HTTP/2.
pub(crate) const LINGER: Duration = Duration::from_secs(5);

/// Why a request body did not reach the replica. The replica is not at fault.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[error("{}", self.reason())]
pub(crate) enum BodyError {
    TooLarge,
    Stalled,
    Incomplete,
    SpoolUnreadable,
}

impl BodyError {
    pub(crate) const fn status(self) -> StatusCode {
        match self {
            Self::TooLarge => StatusCode::PAYLOAD_TOO_LARGE,
            Self::Stalled => StatusCode::REQUEST_TIMEOUT,
            Self::Incomplete => StatusCode::BAD_REQUEST,
            Self::SpoolUnreadable => StatusCode::SERVICE_UNAVAILABLE,
        }
    }

    pub(crate) const fn reason(self) -> &'static str {
        match self {
            Self::TooLarge => "the request body exceeds http.body_bytes_max",
            Self::Stalled => "the request body stalled for longer than http.client_timeout_seconds",
            Self::Incomplete => "the client sent an incomplete request",
            Self::SpoolUnreadable => "could not read the buffered request body from this node's disk",
        }
    }
}

/// The source of a body: hyper for HTTP/1.1, or an HTTP/2 stream.
pub(crate) type Source = Either<Incoming, Received>;

/// The body of a request.
#[derive(Debug)]
pub(crate) enum RequestBody {
    Ended,
    Streaming(Box<Streaming>),
    Failed(BodyError),
}

#[derive(Debug)]
pub(crate) struct Streaming {
    /// `None` only during `drop`.
    body: Option<Source>,
    client: Arc<Client>,
    bytes_left: u64,
    /// A gRPC stream may stay idle indefinitely. TCP keepalive detects dead clients.
    may_pause: bool,
    /// Created the first time a read has to wait.
    timer: Option<Pin<Box<Sleep>>>,
    is_waiting: bool,
    is_complete: bool,
}

impl RequestBody {
    pub(crate) fn new(head: &Parts, body: Source, client: &Arc<Client>) -> Self {
        if body.is_end_stream() {
            return Self::Ended;
        }
        client.activity.begin_upload();
        Self::Streaming(Box::new(Streaming {
            body: Some(body),
            client: Arc::clone(client),
            bytes_left: client.policy.limits.body_bytes.unwrap_or(u64::MAX),
            may_pause: grpc::is_call(head),
            timer: None,
            is_waiting: false,
            is_complete: false,
        }))
    }

    /// Whether the declared length exceeds the limit.
    pub(crate) fn is_too_large(&self) -> bool {
        matches!(self, Self::Streaming(arriving) if self.size_hint().lower() > arriving.bytes_left)
    }
}

impl Streaming {
    fn poll_next(&mut self, waker: &mut Context<'_>) -> Poll<Result<Option<Frame<Bytes>>, BodyError>> {
        let Some(body) = &mut self.body else { return Poll::Ready(Err(BodyError::Incomplete)) };
        let Poll::Ready(next) = Pin::new(&mut *body).poll_frame(waker) else {
            return self.poll_stall(waker).map(|()| Err(BodyError::Stalled));
        };
        self.is_waiting = false;
        let Some(mut frame) = next.transpose().map_err(|_| BodyError::Incomplete)? else {
            self.is_complete = true;
            return Poll::Ready(Ok(None));
        };
        let bytes = frame.data_ref().map_or(0, |data| data.len() as u64);
        self.bytes_left = self.bytes_left.checked_sub(bytes).ok_or(BodyError::TooLarge)?;
        if let Some(trailers) = frame.trailers_mut() {
            headers::clean_trailers(trailers);
        }
        self.is_complete = frame.is_trailers() || body.is_end_stream();
        Poll::Ready(Ok(Some(frame)))
    }

    fn poll_stall(&mut self, waker: &mut Context<'_>) -> Poll<()> {
        if !self.is_waiting && !self.may_pause {
            self.is_waiting = true;
            let deadline = Instant::now() + self.client.policy.limits.client_timeout;
            match &mut self.timer {
                Some(timer) => timer.as_mut().reset(deadline),
                None => self.timer = Some(Box::pin(sleep_until(deadline))),
            }
        }
        self.timer.as_mut().map_or(Poll::Pending, |timer| timer.as_mut().poll(waker))
    }
}

impl Drop for Streaming {
    fn drop(&mut self) {
        self.client.activity.end_upload(self.is_complete);
        // Over HTTP/1.1 the connection lingers instead.
        if let Some(Either::Right(mut body)) = self.body.take()
            && !self.is_complete
            && let Ok(runtime) = Handle::try_current()
        {
            let discard =
                async move { while let Some(Ok(_)) = poll_fn(|waker| Pin::new(&mut body).poll_frame(waker)).await {} };
            runtime.spawn(async move { timeout(LINGER, discard).await });
        }
    }
}

impl Body for RequestBody {
    type Data = Bytes;
    type Error = BodyError;

    fn poll_frame(mut self: Pin<&mut Self>, waker: &mut Context<'_>) -> Poll<Option<Result<Frame<Bytes>, BodyError>>> {
        let arriving = match &mut *self {
            Self::Ended => return Poll::Ready(None),
            Self::Failed(error) => return Poll::Ready(Some(Err(*error))),
            Self::Streaming(arriving) => arriving,
        };
        let next = ready!(arriving.poll_next(waker));
        match &next {
            Err(error) => *self = Self::Failed(*error),
            Ok(_) if arriving.is_complete => *self = Self::Ended,
            Ok(_) => {}
        }
        Poll::Ready(next.transpose())
    }

    fn is_end_stream(&self) -> bool {
        matches!(self, Self::Ended)
    }

    fn size_hint(&self) -> SizeHint {
        match self {
            Self::Ended => SizeHint::with_exact(0),
            Self::Streaming(arriving) => arriving.body.as_ref().map_or_default(Source::size_hint),
            Self::Failed(_) => SizeHint::default(),
        }
    }
}

/// Counts a request on its connection until it is dropped.
pub(crate) struct OpenRequest {
    pub(crate) client: Arc<Client>,
    is_backpressured: bool,
}

impl OpenRequest {
    pub(crate) fn begin(client: &Arc<Client>) -> Self {
        client.activity.begin_request();
        Self { client: Arc::clone(client), is_backpressured: false }
    }

    fn set_backpressured(&mut self, is_backpressured: bool) {
        if self.is_backpressured != is_backpressured {
            self.is_backpressured = is_backpressured;
            self.client.activity.record_backpressure(is_backpressured);
        }
    }
}

impl Drop for OpenRequest {
    fn drop(&mut self) {
        self.set_backpressured(false);
        self.client.activity.end_request();
    }
}

/// A response body. The connection polls for a frame only after the client has accepted the previous frames.
pub(crate) struct ResponseBody<B: Body> {
    body: B,
    request: OpenRequest,
    /// Created lazily, because most responses are a single small chunk and do not need it.
    unwritten: Option<Arc<Unwritten>>,
    /// An error that is held back until the next poll.
    error: Option<B::Error>,
}

impl<B: Body> ResponseBody<B> {
    pub(crate) const fn new(body: B, request: OpenRequest) -> Self {
        Self { body, request, unwritten: None, error: None }
    }
}

/// A chunk of response data. It counts as unsent on its connection until it is written.
#[derive(Default)]
pub(crate) struct Chunk {
    bytes: Bytes,
    /// `None` for the empty chunk that ends a stream.
    client: Option<Arc<Client>>,
    _counted: Option<UnwrittenGuard>,
}

impl Buf for Chunk {
    fn remaining(&self) -> usize {
        self.bytes.len()
    }

    fn chunk(&self) -> &[u8] {
        &self.bytes
    }

    fn advance(&mut self, count: usize) {
        self.bytes.advance(count);
    }
}

impl Drop for Chunk {
    fn drop(&mut self) {
        if let Some(client) = &self.client {
            client.activity.end_chunk();
        }
    }
}

impl<B: Body<Data = Bytes, Error: Unpin> + Unpin> Body for ResponseBody<B> {
    type Data = Chunk;
    type Error = B::Error;

    fn poll_frame(mut self: Pin<&mut Self>, waker: &mut Context<'_>) -> Poll<Option<Result<Frame<Chunk>, B::Error>>> {
        if let Some(error) = self.error.take() {
            return Poll::Ready(Some(Err(error)));
        }
        if let Some(unwritten) = &self.unwritten {
            ready!(unwritten.poll_capacity(waker));
        }
        self.request.set_backpressured(false);
        let next = Pin::new(&mut self.body).poll_frame(waker);
        // On an error, the connection discards its unwritten data, which may be the entire response including the head.
        // Return `Pending` once, so that it flushes first.
        if let Poll::Ready(Some(Err(error))) = next {
            self.error = Some(error);
            waker.waker().wake_by_ref();
            return Poll::Pending;
        }
        self.request.set_backpressured(next.is_ready());
        let chunk = |bytes: Bytes| {
            let has_more = !self.body.is_end_stream();
            let counted = has_more.then(|| self.unwritten.get_or_insert_default().count(bytes.len()));
            self.request.client.activity.begin_chunk();
            Chunk { bytes, client: Some(Arc::clone(&self.request.client)), _counted: counted }
        };
        next.map_ok(|frame| frame.map_data(chunk))
    }

    fn is_end_stream(&self) -> bool {
        self.body.is_end_stream()
    }

    fn size_hint(&self) -> SizeHint {
        self.body.size_hint()
    }
}
