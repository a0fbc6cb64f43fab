//! Recognizes gRPC calls, and translates the ingress's own errors into gRPC statuses.

use hyper::{
    HeaderMap, Response, StatusCode, Version,
    header::{self, HeaderName, HeaderValue},
    http::request::Parts,
};

const STATUS: HeaderName = HeaderName::from_static("grpc-status");
const MESSAGE: HeaderName = HeaderName::from_static("grpc-message");

const UNKNOWN: u16 = 2;
const DEADLINE_EXCEEDED: u16 = 4;
const RESOURCE_EXHAUSTED: u16 = 8;
const UNIMPLEMENTED: u16 = 12;
const INTERNAL: u16 = 13;
const UNAVAILABLE: u16 = 14;

/// Whether a request is a gRPC call, which requires HTTP/2. gRPC-Web does not count, because it is designed for
/// HTTP/1.1.
pub(super) fn is_call(head: &Parts) -> bool {
    let suffix = || head.headers.get(header::CONTENT_TYPE)?.as_bytes().strip_prefix(b"application/grpc");
    head.version == Version::HTTP_2 && matches!(suffix(), Some([] | [b'+' | b';', ..]))
}

/// Returns the gRPC trailers that correspond to an HTTP error status.
///
/// A client would derive most of these codes from the status itself. However, it would treat 413 as an unknown error,
/// and it would retry after a 504 even though the replica may still be processing the call.
pub(super) fn trailers(status: StatusCode) -> HeaderMap {
    let code = match status.as_u16() {
        400 => INTERNAL,
        404 | 421 => UNIMPLEMENTED,
        408 | 504 => DEADLINE_EXCEEDED,
        413 | 431 => RESOURCE_EXHAUSTED,
        429 | 502 | 503 => UNAVAILABLE,
        _ => UNKNOWN,
    };
    let message = HeaderValue::try_from(status.to_string()).expect("a status is valid in a header");
    HeaderMap::from_iter([(STATUS, code.into()), (MESSAGE, message)])
}

/// Builds the trailers-only response for a call that failed before any replica responded.
pub(super) fn failure<B: Default>(status: StatusCode) -> Response<B> {
    let mut response = Response::new(B::default());
    *response.headers_mut() = trailers(status);
    response.headers_mut().insert(header::CONTENT_TYPE, HeaderValue::from_static("application/grpc"));
    response
}
