//! The access log. Each request is logged when its response ends or its client disconnects.

use std::{
    borrow::Cow,
    pin::Pin,
    task::{Context, Poll, ready},
    time::Instant,
};

use bytes::Bytes;
use hyper::{
    Method, StatusCode, Uri,
    body::{Body, Frame, SizeHint},
    http::request::Parts,
};
use postroad_actors::workload::routing::forward::HttpRoute;
use postroad_cluster::{
    id::Name,
    printable::{cleaned, printable},
};

use super::{
    downstream::{admission::RequestPermit, body::BodyError},
    grpc,
    headers::Origin,
    upstream::exchange::{Content, ContentError},
};

/// The maximum logged length of a path or name. The query string is never logged, because it may contain secrets.
const SHOWN_CHARS_MAX: usize = 200;

/// The status that is logged when the client disconnects before the response. Other proxies use the same code.
const ABANDONED: u16 = 499;

/// The logged reason for a truncated response when neither the replica nor the request body failed.
const CLIENT_GONE: &str = "the client disconnected, or stopped reading for http.client_timeout_seconds";

/// The log entry for one request. It is written when this value is dropped.
#[derive(Debug)]
pub(super) struct AccessEntry {
    origin: Origin,
    method: Method,
    target: Uri,
    pub(super) workload: Option<Name>,
    /// `None` until there is a response.
    pub(super) status: Option<StatusCode>,
    /// The name of the node whose replica responded or is handling the request.
    pub(super) node: Option<String>,
    /// The number of replicas tried.
    pub(super) tries: u32,
    /// Why no replica responded, or why the response was truncated.
    pub(super) reason: Option<String>,
    started: Instant,
    bytes: u64,
    is_complete: bool,
}

impl AccessEntry {
    pub(super) fn new(origin: &Origin, head: &Parts, route: Option<&HttpRoute>, started: Instant) -> Box<Self> {
        Box::new(Self {
            origin: origin.clone(),
            method: head.method.clone(),
            target: head.uri.clone(),
            workload: route.map(|route| route.workload.clone()),
            status: None,
            node: None,
            tries: 0,
            reason: None,
            started,
            bytes: 0,
            is_complete: false,
        })
    }
}

fn truncate_for_log(text: &str) -> Cow<'_, str> {
    if text.len() <= SHOWN_CHARS_MAX { printable(text) } else { cleaned(text, SHOWN_CHARS_MAX).into() }
}

impl Drop for AccessEntry {
    fn drop(&mut self) {
        let is_cut_off = self.status.is_some() && !self.is_complete;
        tracing::info!(
            // Log collectors select these lines by this field.
            target: "postroad_services::ingress::access",
            client = %self.origin.client,
            method = %self.method,
            host = &*truncate_for_log(self.origin.host()),
            path = &*truncate_for_log(self.target.path()),
            workload = self.workload.as_ref().map(Name::as_str),
            status = self.status.map_or(ABANDONED, |status| status.as_u16()),
            bytes = self.bytes,
            ms = self.started.elapsed().as_millis() as u64,
            node = self.node,
            tries = self.tries,
            cut_off = is_cut_off.then_some(true),
            id = &*truncate_for_log(self.origin.id_text()),
            reason = self.reason.as_deref().or(is_cut_off.then_some(CLIENT_GONE)),
            "HTTP request"
        );
    }
}

/// A response body that updates the access log entry as it is sent.
pub(super) struct LoggedBody {
    content: Content,
    /// `None` if request logging is off.
    entry: Option<Box<AccessEntry>>,
    /// Counts the request as in flight until the response ends.
    _permit: Option<RequestPermit>,
    /// Completes when an endless body, such as an event stream, should end.
    end: Option<Pin<Box<dyn Future<Output = ()> + Send>>>,
    /// Whether this is the response to a gRPC call.
    is_call: bool,
}

impl LoggedBody {
    pub(super) fn new(
        content: Content,
        mut entry: Option<Box<AccessEntry>>,
        permit: Option<RequestPermit>,
        is_call: bool,
    ) -> Self {
        if let Some(entry) = &mut entry {
            entry.is_complete = content.is_end_stream();
        }
        Self { content, entry, _permit: permit, end: None, is_call }
    }

    /// Ends the body cleanly at its current position once `end` completes.
    pub(super) fn end_at(&mut self, end: impl Future<Output = ()> + Send + 'static) {
        self.end = Some(Box::pin(end));
    }

    /// Handles a failure of the content. A gRPC client still receives the reason in the trailers.
    fn fail(&mut self, error: ContentError) -> Result<Frame<Bytes>, ContentError> {
        let client_error = error.downcast_ref::<BodyError>().copied();
        if let Some(entry) = &mut self.entry {
            let prefix = if client_error.is_some() { "" } else { "incomplete response from the replica: " };
            entry.reason = Some(format!("{prefix}{error}"));
        }
        let status = client_error.map_or(StatusCode::BAD_GATEWAY, BodyError::status);
        if self.is_call { Ok(Frame::trailers(grpc::trailers(status))) } else { Err(error) }
    }
}

impl Body for LoggedBody {
    type Data = Bytes;
    type Error = ContentError;

    fn poll_frame(
        mut self: Pin<&mut Self>,
        waker: &mut Context<'_>,
    ) -> Poll<Option<Result<Frame<Self::Data>, Self::Error>>> {
        let Self { content, entry, end, .. } = &mut *self;
        if end.as_mut().is_some_and(|end| end.as_mut().poll(waker).is_ready()) {
            *end = None;
            *content = Content::default();
        }
        let frame = match ready!(Pin::new(&mut *content).poll_frame(waker)).transpose() {
            Ok(frame) => frame,
            Err(error) => return Poll::Ready(Some(self.fail(error))),
        };
        if let Some(entry) = entry {
            let data = frame.as_ref().and_then(Frame::data_ref);
            entry.bytes += data.map_or(0, |data| data.len() as u64);
            // A body of known length is not polled again after its last byte.
            entry.is_complete = frame.is_none() || content.is_end_stream();
        }
        Poll::Ready(frame.map(Ok))
    }

    fn is_end_stream(&self) -> bool {
        self.content.is_end_stream()
    }

    fn size_hint(&self) -> SizeHint {
        self.content.size_hint()
    }
}
