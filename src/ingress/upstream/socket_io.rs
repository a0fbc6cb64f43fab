//! Recognizes socket.io requests. A socket.io session consists of many requests, and its state lives in one replica.

use hyper::{Method, header::HeaderValue, http::request::Parts};

use crate::headers::REAL_IP;

fn has_parameter(head: &Parts, start: &str) -> bool {
    head.uri.query().is_some_and(|query| query.split('&').any(|parameter| parameter.starts_with(start)))
}

/// Returns the client's address if the request starts or belongs to a session. Every such request has the protocol
/// version in the `EIO` parameter.
pub(super) fn session(head: &Parts) -> Option<&[u8]> {
    has_parameter(head, "EIO=").then(|| head.headers.get(REAL_IP).map_or(&[][..], HeaderValue::as_bytes))
}

/// Whether a session's request is a long poll.
pub(super) fn is_long_poll(head: &Parts) -> bool {
    head.method == Method::GET && has_parameter(head, "transport=polling")
}

#[cfg(test)]
mod tests {
    use hyper::Request;

    use super::*;

    #[test]
    fn detects_session_by_query_and_keys_it_by_client_address() {
        let head = |target| Request::get(target).header(REAL_IP, "192.0.2.1").body(()).unwrap().into_parts().0;
        let polling = head("/socket.io/?EIO=4&transport=polling");
        let other = head("/?NEIO=4");
        assert_eq!((session(&polling), is_long_poll(&polling)), (Some(&b"192.0.2.1"[..]), true));
        assert_eq!((session(&other), is_long_poll(&other)), (None, false));
    }
}
