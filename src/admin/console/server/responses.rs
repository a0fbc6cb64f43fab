//! Helpers for simple HTTP responses: plain bodies, JSON, redirects and static files.

use axum::{
    body::Body,
    http::{HeaderValue, StatusCode, header},
    response::{IntoResponse as _, Response},
};
use postroad_host::{api::exchange::status_of, output::errors::Failure};
use serde_json::{Value, json};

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

/// Builds an error response. It never uses 401, which would make the browser prompt for a password.
pub(super) fn refusal(failure: &Failure) -> Response {
    let status = match &*failure.code {
        "TOKEN_MISSING" | "TOKEN_WRONG" | "CROSS_SITE" => StatusCode::FORBIDDEN,
        "TOKEN_RATE_LIMITED" => StatusCode::TOO_MANY_REQUESTS,
        _ => status_of(failure),
    };
    plain(status, "application/json", failure.envelope().to_string())
}

pub(super) fn data(value: &Value) -> Response {
    plain(StatusCode::OK, "application/json", json!({ "data": value }).to_string())
}
