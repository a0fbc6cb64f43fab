//! The line of a request in the log, written when its answer has ended or its client is gone.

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

/// How much of a path or a name the log shows. A query may have secrets, so it shows none.
const SHOWN_CHARS_MAX: usize = 200;

/// The status of a request whose client has not waited for its answer, as other proxies write it.
const ABANDONED: u16 = 499;

/// The logged reason for an answer that was cut off although neither its replica nor the request's body has failed.
const NOT_TAKEN: &str = "the client has left, or has read nothing for http.client_timeout_seconds";

/// A request and its answer. It is logged when this is dropped.
#[derive(Debug)]
pub(super) struct AccessEntry {
    origin: Origin,
    method: Method,
    target: Uri,
    pub(super) workload: Option<Name>,
    /// Nothing until it was answered.
    pub(super) status: Option<StatusCode>,
    /// The name of the node whose replica has answered, or has the request.
    pub(super) node: Option<String>,
    /// How many replicas were asked.
    pub(super) tries: u32,
    /// Why none has answered, or why the answer was cut off.
    pub(super) reason: Option<String>,
    began: Instant,
    bytes: u64,
    is_whole: bool,
}

impl AccessEntry {
    pub(super) fn new(origin: &Origin, head: &Parts, route: Option<&HttpRoute>, began: Instant) -> Box<Self> {
        Box::new(Self {
            origin: origin.clone(),
            method: head.method.clone(),
            target: head.uri.clone(),
            workload: route.map(|route| route.workload.clone()),
            status: None,
            node: None,
            tries: 0,
            reason: None,
            began,
            bytes: 0,
            is_whole: false,
        })
    }
}

fn shown(text: &str) -> Cow<'_, str> {
    if text.len() <= SHOWN_CHARS_MAX { printable(text) } else { cleaned(text, SHOWN_CHARS_MAX).into() }
}

impl Drop for AccessEntry {
    fn drop(&mut self) {
        let is_cut_off = self.status.is_some() && !self.is_whole;
        tracing::info!(
            // Log collectors select these lines by this field.
            target: "postroad_services::ingress::access",
            client = %self.origin.client,
            method = %self.method,
            host = &*shown(self.origin.host()),
            path = &*shown(self.target.path()),
            workload = self.workload.as_ref().map(Name::as_str),
            status = self.status.map_or(ABANDONED, |status| status.as_u16()),
            bytes = self.bytes,
            ms = self.began.elapsed().as_millis() as u64,
            node = self.node,
            tries = self.tries,
            cut_off = is_cut_off.then_some(true),
            id = &*shown(self.origin.id_text()),
            reason = self.reason.as_deref().or(is_cut_off.then_some(NOT_TAKEN)),
            "HTTP request"
        );
    }
}

/// The body of an answer.
pub(super) struct LoggedBody {
    content: Content,
    /// Nothing if requests are not logged.
    entry: Option<Box<AccessEntry>>,
    /// Counts the request for as long as its answer lasts.
    _permit: Option<RequestPermit>,
    /// Completes when content that has no end of its own is to end.
    end: Option<Pin<Box<dyn Future<Output = ()> + Send>>>,
    /// Whether it answers a gRPC call.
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
            entry.is_whole = content.is_end_stream();
        }
        Self { content, entry, _permit: permit, end: None, is_call }
    }

    /// Ends it regularly, wherever it is, once `end` has completed.
    pub(super) fn end_at(&mut self, end: impl Future<Output = ()> + Send + 'static) {
        self.end = Some(Box::pin(end));
    }

    /// What the client gets when the content has failed. A gRPC call can still be told why, in its trailers.
    fn fail(&mut self, error: ContentError) -> Result<Frame<Bytes>, ContentError> {
        let of_client = error.downcast_ref::<BodyError>().copied();
        if let Some(entry) = &mut self.entry {
            let blame = if of_client.is_some() { "" } else { "the replica has not sent its whole answer: " };
            entry.reason = Some(format!("{blame}{error}"));
        }
        let status = of_client.map_or(StatusCode::BAD_GATEWAY, BodyError::status);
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
            // A body of a known length is not read to its end.
            entry.is_whole = frame.is_none() || content.is_end_stream();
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
