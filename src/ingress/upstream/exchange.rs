//! The result types for sending a request to one replica over HTTP/1.1 or HTTP/2.

use std::{
    error::Error,
    mem,
    pin::Pin,
    task::{Context, Poll},
};

use bytes::Bytes;
use hyper::{
    Method, Response,
    body::{Body, Frame, SizeHint},
};
use postroad_actors::workload::routing::{forward, stream::ReplicaStream};

use super::upload::Upload;
use crate::downstream::body::BodyError;

/// How many bytes of a response are read ahead of the client. This also limits the size of the response head.
pub(crate) const BUFFER_BYTES_MAX: usize = 64 << 10;

/// Whether a request with this method sends `Content-Length` even if it is 0 (RFC 9110, 8.6).
pub(crate) fn has_body(method: &Method) -> bool {
    matches!(*method, Method::POST | Method::PUT | Method::PATCH)
}

/// A replica's response, or the reason why there is none.
pub(crate) type ExchangeResult = Result<Response<Content>, Unanswered>;

/// Why a replica did not respond.
pub(crate) type Unanswered = forward::Unanswered<Upload, BodyError>;

/// Why a response body ended prematurely.
pub(crate) type ContentError = Box<dyn Error + Send + Sync>;

/// A response body.
pub(crate) enum Content {
    /// The complete body.
    Complete(Bytes),
    Streaming(Pin<Box<dyn Body<Data = Bytes, Error = ContentError> + Send>>),
    /// The connection has switched to another protocol. These are the first bytes of that protocol.
    Switched(Box<ReplicaStream>, Bytes),
}

impl Default for Content {
    fn default() -> Self {
        Self::Complete(Bytes::new())
    }
}

impl Body for Content {
    type Data = Bytes;
    type Error = ContentError;

    fn poll_frame(
        mut self: Pin<&mut Self>,
        waker: &mut Context<'_>,
    ) -> Poll<Option<Result<Frame<Bytes>, ContentError>>> {
        match &mut *self {
            Self::Complete(bytes) if !bytes.is_empty() => Poll::Ready(Some(Ok(Frame::data(mem::take(bytes))))),
            Self::Complete(_) | Self::Switched(..) => Poll::Ready(None),
            Self::Streaming(body) => body.as_mut().poll_frame(waker),
        }
    }

    fn is_end_stream(&self) -> bool {
        match self {
            Self::Complete(bytes) => bytes.is_empty(),
            Self::Streaming(body) => body.is_end_stream(),
            Self::Switched(..) => true,
        }
    }

    fn size_hint(&self) -> SizeHint {
        match self {
            Self::Complete(bytes) => SizeHint::with_exact(bytes.len() as u64),
            Self::Streaming(body) => body.size_hint(),
            Self::Switched(..) => SizeHint::with_exact(0),
        }
    }
}
