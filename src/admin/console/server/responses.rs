//! Helpers for simple HTTP responses: plain bodies, redirects and static files.

use axum::{
    body::Body,
    http::{HeaderValue, StatusCode, header},
    response::{IntoResponse as _, Response},
};

pub fn plain(status: StatusCode, kind: &'static str, body: impl Into<Body>) -> Response {
    (status, [(header::CONTENT_TYPE, HeaderValue::from_static(kind))], body.into()).into_response()
}

/// Redirects the browser to another URL.
pub(super) fn redirect(address: &str) -> Response {
    let mut response = plain(StatusCode::SEE_OTHER, "text/plain", "elsewhere");
    if let Ok(address) = HeaderValue::from_bytes(address.as_bytes()) {
        response.headers_mut().insert(header::LOCATION, address);
    }
    response
}

/// Serves one of the console's static files, which a browser may cache for a minute.
pub(super) fn static_file(kind: &'static str, body: &'static str) -> Response {
    let mut response = plain(StatusCode::OK, kind, body);
    response.headers_mut().insert(header::CACHE_CONTROL, HeaderValue::from_static("max-age=60"));
    response
}
