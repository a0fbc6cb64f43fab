//! Encodes requests and interim responses as HTTP/1.1 (RFC 9112).
//!
//! The inputs are validated targets and `http` crate values, which cannot contain line breaks. The body length is
//! always computed here and never copied from the client, so the replica and this node agree on where each request
//! ends.

use std::io::Write as _;

use hyper::{
    HeaderMap, Method, Response,
    body::Body as _,
    header::{self, HeaderName},
    http::request::Parts,
};
use postroad_actors::workload::routing::forward::Body as _;

use crate::{
    path::target,
    spelling::Spelling,
    upstream::{exchange::has_body, upload::Upload},
};

/// The initial capacity, which is enough for most request heads.
const HEAD_BYTES: usize = 1 << 10;

/// The first bytes of a request.
pub(super) struct RequestStart {
    /// The head, followed by the part of the body that has already arrived.
    pub(super) bytes: Vec<u8>,
    pub(super) is_chunked: bool,
    /// Whether this must be the last request on the connection.
    pub(super) is_last: bool,
}

pub(super) fn request_start(head: &Parts, upload: &Upload, may_reuse: bool) -> RequestStart {
    let has_trailers = upload.trailers.is_some() || !upload.is_held() && head.headers.contains_key(header::TRAILER);
    let length = upload.size_hint().exact().filter(|_| !has_trailers);
    let mut bytes = Vec::with_capacity(HEAD_BYTES + upload.data.len());
    bytes.extend_from_slice(head.method.as_str().as_bytes());
    bytes.push(b' ');
    target::write(&mut bytes, head);
    bytes.extend_from_slice(b" HTTP/1.1\r\n");
    let mut has_length = has_body(&head.method);
    let mut switches = false;
    let mut logs_in = false;
    let spelling = head.extensions.get();
    for (name, value) in &head.headers {
        logs_in |= *name == header::AUTHORIZATION && authenticates_connection(value.as_bytes());
        switches |= *name == header::UPGRADE;
        has_length |= *name == header::CONTENT_LENGTH;
        if !is_framing(name) {
            field(&mut bytes, Spelling::spell(spelling, name), value.as_bytes());
        }
    }
    match length {
        Some(0) if !has_length => {}
        Some(length) => {
            bytes.extend_from_slice(Spelling::spell(spelling, &header::CONTENT_LENGTH));
            write!(bytes, ": {length}\r\n").expect("writing to a Vec cannot fail");
        }
        None => field(&mut bytes, Spelling::spell(spelling, &header::TRANSFER_ENCODING), b"chunked"),
    }
    // Do not reuse the connection if the end of a message is ambiguous. The replica's node does not parse chunks. An
    // application may send a body in response to HEAD, and may mistake the body of a GET for the next request.
    let is_reuse_unsafe =
        length.is_none_or(|length| length > 0 && head.method.is_safe()) || head.method == Method::HEAD;
    let is_last = !may_reuse || switches || logs_in || is_reuse_unsafe;
    if is_last && !switches {
        field(&mut bytes, Spelling::spell(spelling, &header::CONNECTION), b"close");
    }
    bytes.extend_from_slice(b"\r\n");
    if length.is_some() {
        bytes.extend_from_slice(&upload.data);
    } else {
        chunk(&mut bytes, &upload.data);
        if upload.is_held() {
            last_chunk(&mut bytes, upload.trailers.as_deref());
        }
    }
    RequestStart { bytes, is_chunked: length.is_none(), is_last }
}

pub(crate) fn interim_response(bytes: &mut Vec<u8>, response: &Response<()>) {
    let status = response.status();
    for part in ["HTTP/1.1 ", status.as_str(), " ", status.canonical_reason().unwrap_or_default(), "\r\n"] {
        bytes.extend_from_slice(part.as_bytes());
    }
    for (name, value) in response.headers() {
        field(bytes, Spelling::spell(response.extensions().get(), name), value.as_bytes());
    }
    bytes.extend_from_slice(b"\r\n");
}

/// Encodes a chunk. Empty data writes nothing, because an empty chunk would end the body.
pub(super) fn chunk(bytes: &mut Vec<u8>, data: &[u8]) {
    if !data.is_empty() {
        write!(bytes, "{:x}\r\n", data.len()).expect("writing to a Vec cannot fail");
        bytes.extend_from_slice(data);
        bytes.extend_from_slice(b"\r\n");
    }
}

pub(super) fn last_chunk(bytes: &mut Vec<u8>, trailers: Option<&HeaderMap>) {
    bytes.extend_from_slice(b"0\r\n");
    for (name, value) in trailers.into_iter().flatten().filter(|(name, _)| !is_framing(name)) {
        field(bytes, name.as_str().as_bytes(), value.as_bytes());
    }
    bytes.extend_from_slice(b"\r\n");
}

/// Also matches underscores, because applications with CGI-style header names cannot tell them from hyphens.
fn is_framing(name: &HeaderName) -> bool {
    matches!(name.as_str(), "content-length" | "content_length" | "transfer-encoding" | "transfer_encoding")
}

/// With NTLM or Negotiate, a server may attribute all later requests on the connection to the same user (RFC 4559, 6).
fn authenticates_connection(credentials: &[u8]) -> bool {
    let scheme = credentials.split(|byte| *byte == b' ').next().unwrap_or_default();
    scheme.eq_ignore_ascii_case(b"ntlm") || scheme.eq_ignore_ascii_case(b"negotiate")
}

fn field(bytes: &mut Vec<u8>, name: &[u8], value: &[u8]) {
    bytes.extend_from_slice(name);
    bytes.extend_from_slice(b": ");
    bytes.extend_from_slice(value);
    bytes.extend_from_slice(b"\r\n");
}

#[cfg(test)]
mod tests {
    use hyper::{Request, header::HeaderValue};
    use postroad_cluster::workload::request_starts::RequestStarts;

    use super::*;

    // The replica's node must find the next request exactly where this node allows one to follow.
    #[test]
    fn request_framing_uses_actual_body_length_not_client_header() {
        let sum = Some(Box::new(HeaderMap::from_iter([(HeaderName::from_static("sum"), HeaderValue::from(7))])));
        let length = Some(("content-length", "9"));
        let upgrade = Some(("upgrade", "websocket"));
        let chunked = "transfer-encoding: chunked\r\nconnection: close\r\n\r\n2\r\nab\r\n0\r\nsum: 7\r\n\r\n";
        let bearer = Some(("authorization", "Bearer a"));
        let ntlm = Some(("authorization", "NTLM a"));
        for (method, named, data, trailers, expected, is_last) in [
            ("GET", None, "", None, "\r\n", false),
            ("GET", length, "", None, "content-length: 0\r\n\r\n", false),
            ("POST", None, "", None, "content-length: 0\r\n\r\n", false),
            ("POST", length, "ab", None, "content-length: 2\r\n\r\nab", false),
            ("POST", length, "ab", sum, chunked, true),
            ("POST", Some(("transfer_encoding", "chunked")), "ab", None, "content-length: 2\r\n\r\nab", false),
            ("GET", length, "ab", None, "content-length: 2\r\nconnection: close\r\n\r\nab", true),
            ("GET", bearer, "", None, "authorization: Bearer a\r\n\r\n", false),
            ("GET", ntlm, "", None, "authorization: NTLM a\r\nconnection: close\r\n\r\n", true),
            ("HEAD", None, "", None, "connection: close\r\n\r\n", true),
            ("GET", upgrade, "", None, "upgrade: websocket\r\n\r\n", true),
        ] {
            let request = Request::builder().method(method).uri("/a?b").header("host", "c");
            let request = named.into_iter().fold(request, |request, (name, value)| request.header(name, value));
            let mut upload = Upload::default();
            upload.data = data.into();
            upload.trailers = trailers;
            let written = request_start(&request.body(()).unwrap().into_parts().0, &upload, true);
            let text = str::from_utf8(&written.bytes).unwrap();
            assert_eq!(text, format!("{method} /a?b HTTP/1.1\r\nhost: c\r\n{expected}"));
            assert_eq!(written.is_last, is_last, "{text}");
            let mut starts = RequestStarts::default();
            assert!(!starts.advance(&written.bytes) && (is_last || starts.advance(b"G")), "{text}");
        }
    }
}
