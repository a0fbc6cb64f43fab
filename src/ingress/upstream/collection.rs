//! Decides how much of a request body is buffered before the request is sent to a replica.
//!
//! WSGI and CGI applications read a body by its `Content-Length`, and treat a body without one as empty. A small body
//! without a length is therefore buffered and given one. However, a streaming client may wait for the response before
//! it sends more.

use std::time::Duration;

use hyper::{header, http::request::Parts};

/// The largest body that is kept in memory so that the request can be retried.
pub(super) const BUFFERED_BYTES_MAX: usize = 64 << 10;

/// The largest body that is buffered to determine its length, unless `--request-buffer` is larger. This is also nginx's
/// default body size limit.
const MEASURED_BYTES_MAX: u64 = 1 << 20;

/// The longest pause, and the longest total time, before a body of unknown type is treated as a stream.
const PAUSE_MAX: Duration = Duration::from_secs(2);
const WAIT_MAX: Duration = Duration::from_secs(10);

/// The prefixes of streaming content types.
const STREAMS: [&str; 7] = [
    "application/grpc",
    "application/connect+",
    "application/x-git-",
    "application/x-ndjson",
    "application/json-seq",
    "application/jsonl",
    "text/event-stream",
];

/// The suffixes of content types that are useful only when complete.
const DOCUMENTS: [&str; 4] = ["/x-www-form-urlencoded", "/form-data", "json", "xml"];

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct BufferPolicy {
    /// A larger body is passed on as it arrives.
    pub(super) bytes_max: u64,
    pub(super) wait_policy: WaitPolicy,
}

/// How long to wait for the rest of a body.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum WaitPolicy {
    /// Use only the data that has already arrived. For most gRPC calls, that is the entire body.
    None,
    Limited {
        pause: Duration,
        total: Duration,
    },
    /// For as long as `http.client_timeout_seconds` allows.
    Full,
}

impl BufferPolicy {
    /// `configured_bytes` is the workload's `--request-buffer`.
    pub(super) fn for_request(head: &Parts, has_length: bool, configured_bytes: Option<u64>, is_http2: bool) -> Self {
        let held = BUFFERED_BYTES_MAX as u64;
        let at_least = |bytes: u64| configured_bytes.unwrap_or(0).max(bytes);
        if has_length {
            return Self { bytes_max: at_least(held), wait_policy: WaitPolicy::Full };
        }
        let named = head.headers.get(header::CONTENT_TYPE).and_then(|named| named.to_str().ok()?.split(';').next());
        let kind = named.unwrap_or_default().trim().to_ascii_lowercase();
        // An application that speaks HTTP/2 needs no length.
        if STREAMS.iter().any(|start| kind.starts_with(start)) || is_http2 && configured_bytes.is_none() {
            return Self { bytes_max: held, wait_policy: WaitPolicy::None };
        }
        let is_complete = configured_bytes.is_some() || DOCUMENTS.iter().any(|end| kind.ends_with(end));
        let wait_policy =
            if is_complete { WaitPolicy::Full } else { WaitPolicy::Limited { pause: PAUSE_MAX, total: WAIT_MAX } };
        Self { bytes_max: at_least(MEASURED_BYTES_MAX), wait_policy }
    }
}

#[cfg(test)]
mod tests {
    use hyper::Request;

    use super::*;

    #[test]
    fn buffers_documents_but_not_streams() {
        let held = 64 << 10;
        let measured = 1 << 20;
        let requested = 5 << 20;
        let limited = WaitPolicy::Limited { pause: PAUSE_MAX, total: WAIT_MAX };
        for (kind, has_length, configured_bytes, is_http2, bytes_max, wait_policy) in [
            ("image/png", true, None, false, held, WaitPolicy::Full),
            ("image/png", true, Some(requested), false, requested, WaitPolicy::Full),
            ("image/png", false, None, false, measured, limited),
            ("", false, None, false, measured, limited),
            ("image/png", false, Some(1), false, measured, WaitPolicy::Full),
            ("Multipart/Form-Data; boundary=a", false, None, false, measured, WaitPolicy::Full),
            ("application/vnd.api+json", false, Some(requested), false, requested, WaitPolicy::Full),
            ("application/json", false, None, true, held, WaitPolicy::None),
            ("application/x-ndjson", false, None, false, held, WaitPolicy::None),
            ("application/grpc+json", false, Some(requested), true, held, WaitPolicy::None),
            ("application/x-git-receive-pack-request", false, Some(requested), false, held, WaitPolicy::None),
        ] {
            let head = Request::post("/").header("content-type", kind).body(()).unwrap().into_parts().0;
            let found = BufferPolicy::for_request(&head, has_length, configured_bytes, is_http2);
            assert_eq!(found, BufferPolicy { bytes_max, wait_policy }, "{kind}");
        }
    }
}
