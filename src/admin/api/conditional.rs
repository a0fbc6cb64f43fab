//! Conditional requests. An answer has an `ETag`, and a request with that tag in `If-None-Match` gets 304 while nothing
//! has changed. With `?wait=SECONDS`, some routes wait for a change before they answer.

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

/// The longest wait: many proxies close a connection that is silent for a minute.
const WAIT_MAX: Duration = Duration::from_secs(30);

/// Requests that wait at a time. Each holds a connection, and a process has 1,024 by default.
pub(super) const WAITING_MAX: usize = 256;

/// The tags that a client knows.
pub(super) fn known(headers: &HeaderMap) -> &str {
    headers.get(header::IF_NONE_MATCH).and_then(|value| value.to_str().ok()).unwrap_or_default()
}

/// An answer's status and body.
pub(super) type Answered = (StatusCode, Vec<u8>);

/// How long the client wants to wait for a change.
pub(super) fn wait(call: &ApiRequest) -> Result<Duration, Failure> {
    let filters = call.filters();
    let text = filters.get("wait");
    if text.is_empty() {
        return Ok(Duration::ZERO);
    }
    let seconds = text.parse::<u64>().map_err(|_| {
        let shown: String = text.chars().take(20).collect();
        Failure::usage(format!("wait is {shown:?}, which is not a number of seconds")).hint("Use up to 30, as ?wait=30")
    })?;
    Ok(WAIT_MAX.min(Duration::from_secs(seconds)))
}

/// Too many requests wait already.
pub(super) fn full() -> Failure {
    let message = format!("{WAITING_MAX} requests wait for a change already");
    Failure::new(Kind::Unreachable, "TOO_MANY_WAIT", message).hint("Ask without ?wait=, or another node")
}

/// Calls `look` again after each `change`, until the answer differs from the `known` tags or the wait is over.
pub(super) async fn changed<C: Future<Output = ()>, L: Future<Output = Answered>>(
    known: &str,
    wait: Duration,
    change: impl Fn() -> C,
    look: impl Fn() -> L,
) -> Answered {
    let deadline = Instant::now() + wait;
    loop {
        // Subscribe before reading, so that no change is missed between the two.
        let next = change();
        let answered = look().await;
        if !is_known(known, &answered) || timeout_at(deadline, next).await.is_err() {
            return answered;
        }
    }
}

/// The tag of a body. Two releases may give different ones, which costs a client one more answer.
fn tag(body: &[u8]) -> String {
    let mut hasher = DefaultHasher::new();
    hasher.write(body);
    format!("\"{:016x}\"", hasher.finish())
}

/// Whether `If-None-Match` names the answer.
fn is_known(known: &str, (status, body): &Answered) -> bool {
    let mut tags = known.split(',').map(|tag| tag.trim().trim_start_matches("W/"));
    *status == StatusCode::OK && !known.is_empty() && {
        let own = tag(body);
        tags.any(|tag| tag == "*" || tag == own)
    }
}

/// The response for a client that knows the tags in `known`.
pub(super) fn response(known: &str, answered: Answered) -> Response {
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
    fn only_the_same_answer_is_known() {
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
    fn a_wait_is_bounded() {
        let of = |query: &str| wait(&ApiRequest::new("GET", &format!("/api/health/routes{query}"), Vec::new()));
        for (query, seconds) in [("", 0), ("?wait=", 0), ("?wait=7", 7), ("?wait=9999", 30)] {
            assert_eq!(of(query).unwrap(), Duration::from_secs(seconds), "{query}");
        }
        assert_eq!(of("?wait=long").unwrap_err().code, "USAGE");
    }

    #[tokio::test(start_paused = true)]
    async fn a_known_answer_waits_for_another_or_for_the_end_of_its_time() {
        let looks = Cell::new(0);
        let look = || {
            looks.set(looks.get() + 1);
            ready((StatusCode::OK, if looks.get() < 4 { b"old".to_vec() } else { b"new".to_vec() }))
        };
        let tick = || sleep(Duration::from_secs(2));
        let began = Instant::now();
        let seconds = Duration::from_secs;
        assert_eq!(changed(&tag(b"old"), seconds(5), tick, &look).await.1, b"old");
        assert_eq!((looks.get(), began.elapsed()), (3, seconds(5)));
        assert_eq!(changed(&tag(b"old"), seconds(5), tick, &look).await.1, b"new");
        assert_eq!((looks.get(), began.elapsed()), (4, seconds(5)), "a new answer does not wait");
    }
}
