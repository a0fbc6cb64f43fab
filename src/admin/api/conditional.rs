//! Conditional requests and long polling. Responses have an `ETag`, and a request with that tag in `If-None-Match` gets
//! a 304 if nothing changed. With `?wait=SECONDS`, some routes wait for a change before they respond.

use std::{
    hash::{DefaultHasher, Hasher},
    time::Duration,
};

use axum::{
    body::Body,
    http::{HeaderMap, HeaderValue, StatusCode, header},
    response::Response,
};
use postroad_cluster::refusal::Kind;
use postroad_host::output::errors::Failure;
use tokio::time::{Instant, timeout_at};

use super::request::ApiRequest;

/// The maximum wait. Many proxies close a connection that is idle for a minute.
const WAIT_MAX: Duration = Duration::from_secs(30);

/// The maximum number of waiting requests. Each holds a connection, and a process may open 1,024 files by default.
pub(super) const WAITING_MAX: usize = 256;

/// The client's cached tags, from `If-None-Match`.
pub(super) fn cached_tags(headers: &HeaderMap) -> &str {
    headers.get(header::IF_NONE_MATCH).and_then(|value| value.to_str().ok()).unwrap_or_default()
}

/// A response's status and body.
pub(super) type StatusAndBody = (StatusCode, Vec<u8>);

/// How long the client wants to wait for a change.
pub(super) fn wait(call: &ApiRequest) -> Result<Duration, Failure> {
    let filters = call.filters();
    let text = filters.get("wait");
    if text.is_empty() {
        return Ok(Duration::ZERO);
    }
    let seconds = text.parse::<u64>().map_err(|_| {
        let shown: String = text.chars().take(20).collect();
        Failure::usage(format!("wait must be a number of seconds, not {shown:?}"))
            .hint("The maximum is 30, for example ?wait=30")
    })?;
    Ok(WAIT_MAX.min(Duration::from_secs(seconds)))
}

/// The error for too many waiting requests.
pub(super) fn too_many_waiting() -> Failure {
    let message = format!("{WAITING_MAX} requests are already waiting for a change");
    Failure::new(Kind::Unreachable, "TOO_MANY_WAIT", message).hint("Retry without ?wait=, or use another node")
}

/// Calls `fetch_response` after each `change`, until the response no longer matches the `known` tags or the wait times
/// out.
pub(super) async fn wait_for_change<C: Future<Output = ()>, L: Future<Output = StatusAndBody>>(
    known: &str,
    wait: Duration,
    change: impl Fn() -> C,
    fetch_response: impl Fn() -> L,
) -> StatusAndBody {
    let deadline = Instant::now() + wait;
    loop {
        // Subscribe before reading, so that no change is missed between the two.
        let next = change();
        let response = fetch_response().await;
        if !is_known(known, &response) || timeout_at(deadline, next).await.is_err() {
            return response;
        }
    }
}

/// Computes a body's entity tag. It may differ between releases, which only costs the client one full response.
fn tag(body: &[u8]) -> String {
    let mut hasher = DefaultHasher::new();
    hasher.write(body);
    format!("\"{:016x}\"", hasher.finish())
}

/// Whether `If-None-Match` matches the response.
fn is_known(known: &str, (status, body): &StatusAndBody) -> bool {
    let mut tags = known.split(',').map(|tag| tag.trim().trim_start_matches("W/"));
    *status == StatusCode::OK && !known.is_empty() && {
        let own = tag(body);
        tags.any(|tag| tag == "*" || tag == own)
    }
}

/// Builds the HTTP response, which is a 304 if it matches one of the `known` tags.
pub(super) fn response(known: &str, answered: StatusAndBody) -> Response {
    let is_known = is_known(known, &answered);
    let (status, body) = answered;
    let tag = (status == StatusCode::OK).then(|| HeaderValue::from_str(&tag(&body)));
    let mut response = Response::new(if is_known { Body::empty() } else { Body::from(body) });
    *response.status_mut() = if is_known { StatusCode::NOT_MODIFIED } else { status };
    if let Some(Ok(tag)) = tag {
        response.headers_mut().insert(header::ETAG, tag);
    }
    if !is_known {
        response.headers_mut().insert(header::CONTENT_TYPE, HeaderValue::from_static("application/json"));
    }
    response
}

#[cfg(test)]
mod tests {
    use std::{cell::Cell, future::ready};

    use tokio::time::sleep;

    use super::*;

    #[test]
    fn returns_not_modified_only_for_matching_etag() {
        let body = b"a".to_vec();
        let own = tag(&body);
        for (known, status, expected) in [
            (own.clone(), StatusCode::OK, true),
            (format!("\"0\", W/{own}"), StatusCode::OK, true),
            ("*".to_owned(), StatusCode::OK, true),
            (String::new(), StatusCode::OK, false),
            (tag(b"b"), StatusCode::OK, false),
            (own.clone(), StatusCode::NOT_FOUND, false),
        ] {
            let response = response(&known, (status, body.clone()));
            assert_eq!(response.status() == StatusCode::NOT_MODIFIED, expected, "{known} {status}");
            assert_eq!(response.headers().contains_key(header::ETAG), status == StatusCode::OK, "{known} {status}");
        }
    }

    #[test]
    fn wait_parameter_is_capped() {
        let wait_for_query =
            |query: &str| wait(&ApiRequest::new("GET", &format!("/api/health/routes{query}"), Vec::new()));
        for (query, seconds) in [("", 0), ("?wait=", 0), ("?wait=7", 7), ("?wait=9999", 30)] {
            assert_eq!(wait_for_query(query).unwrap(), Duration::from_secs(seconds), "{query}");
        }
        assert_eq!(wait_for_query("?wait=long").unwrap_err().code, "USAGE");
    }

    #[tokio::test(start_paused = true)]
    async fn long_poll_waits_for_changed_response_or_timeout() {
        let fetches = Cell::new(0);
        let fetch = || {
            fetches.set(fetches.get() + 1);
            ready((StatusCode::OK, if fetches.get() < 4 { b"old".to_vec() } else { b"new".to_vec() }))
        };
        let tick = || sleep(Duration::from_secs(2));
        let began = Instant::now();
        let seconds = Duration::from_secs;
        assert_eq!(wait_for_change(&tag(b"old"), seconds(5), tick, &fetch).await.1, b"old");
        assert_eq!((fetches.get(), began.elapsed()), (3, seconds(5)));
        assert_eq!(wait_for_change(&tag(b"old"), seconds(5), tick, &fetch).await.1, b"new");
        assert_eq!((fetches.get(), began.elapsed()), (4, seconds(5)), "a changed response is returned immediately");
    }
}
