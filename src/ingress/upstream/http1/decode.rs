//! Parses HTTP/1.1 responses (RFC 9112). Anything that makes the end of a response ambiguous is an error.
//!
//! A fuzz target includes this file, so it must not use anything else from the crate.

use std::mem::MaybeUninit;

use bytes::{Buf as _, Bytes};
use httparse::{Header, ParserConfig, Status};
use hyper::{
    HeaderMap, Method, Response, StatusCode,
    body::Frame,
    ext::ReasonPhrase,
    header::{self, HeaderName, HeaderValue},
};

/// The maximum number of header or trailer fields. A typical page has about twenty, plus one per cookie.
const FIELDS_MAX: usize = 200;

/// Why a response cannot be parsed.
pub(super) type Invalid = &'static str;

/// A response head.
pub(super) struct Head {
    pub(super) response: Response<()>,
    /// The raw bytes of the head.
    pub(super) written: Bytes,
    pub(super) framing: Framing,
    /// Whether the replica accepts another request on the connection.
    pub(super) keeps_open: bool,
}

/// The state of the body decoder.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Framing {
    /// The body ends after this many bytes.
    Length(u64),
    UntilClose,
    ChunkSize,
    ChunkData(u64),
    ChunkEnd,
    Trailers,
}

/// A body that has ended.
pub(super) const ENDED: Framing = Framing::Length(0);

/// Consumes a head from `unread`. Returns `None` if the head is incomplete.
pub(super) fn head(unread: &mut Bytes, method: &Method) -> Result<Option<Head>, Invalid> {
    let mut fields = [const { MaybeUninit::uninit() }; FIELDS_MAX];
    let mut parsed = httparse::Response::new(&mut []);
    let bytes = match ParserConfig::default().parse_response_with_uninit_headers(&mut parsed, unread, &mut fields) {
        Ok(Status::Complete(bytes)) => bytes,
        Ok(Status::Partial) => return Ok(None),
        Err(httparse::Error::TooManyHeaders) => return Err("too many response headers"),
        Err(_) => return Err("the response is not HTTP/1.1; use --protocol h2c if the program speaks only HTTP/2"),
    };
    let status = parsed.code.and_then(|code| StatusCode::from_u16(code).ok()).ok_or("invalid response status")?;
    let mut response = Response::new(());
    *response.status_mut() = status;
    *response.headers_mut() = header_map(unread, parsed.headers)?;
    let reason = parsed.reason.filter(|reason| Some(*reason) != status.canonical_reason());
    if let Some(reason) = reason.and_then(|reason| ReasonPhrase::try_from(reason.as_bytes()).ok()) {
        response.extensions_mut().insert(reason);
    }
    let is_current = parsed.version == Some(1);
    let written = unread.split_to(bytes);

    let headers = response.headers_mut();
    let mut keeps_open = is_current && !has_token(headers, header::CONNECTION, b"close");
    let framing = if method == Method::HEAD || status.is_informational() || matches!(status.as_u16(), 204 | 304) {
        // An application that declares a body here may also send it before its next response. Only a 304 is expected to
        // declare a length.
        let is_empty = matches!(length(headers), Ok(None | Some(0))) || status == StatusCode::NOT_MODIFIED;
        keeps_open &= is_empty && !headers.contains_key(header::TRANSFER_ENCODING);
        if status == StatusCode::NO_CONTENT {
            // HTTP/2 clients reject a 204 response that has a length.
            headers.remove(header::CONTENT_LENGTH);
        }
        ENDED
    } else if has_unknown_coding(headers) {
        return Err("unsupported transfer coding in the response: only chunked is allowed");
    } else if has_token(headers, header::TRANSFER_ENCODING, b"chunked") {
        keeps_open &= headers.remove(header::CONTENT_LENGTH).is_none();
        Framing::ChunkSize
    } else {
        length(headers)?.map_or(Framing::UntilClose, Framing::Length)
    };
    Ok(Some(Head { response, written, framing, keeps_open: keeps_open && framing != Framing::UntilClose }))
}

/// Builds a header map without copying the values, which point into `bytes`.
fn header_map(bytes: &Bytes, fields: &[Header<'_>]) -> Result<HeaderMap, Invalid> {
    // The request id is added later as one more field.
    let mut headers = HeaderMap::with_capacity(fields.len() + 1);
    for Header { name, value } in fields {
        let name = HeaderName::from_bytes(name.as_bytes()).ok();
        let field = name.zip(HeaderValue::from_maybe_shared(bytes.slice_ref(value)).ok());
        let (name, value) = field.ok_or("invalid response header")?;
        headers.append(name, value);
    }
    Ok(headers)
}

fn tokens(headers: &HeaderMap, name: HeaderName) -> impl Iterator<Item = &[u8]> {
    let listed = headers.get_all(name).into_iter().flat_map(|line| line.as_bytes().split(|byte| *byte == b','));
    listed.map(<[u8]>::trim_ascii).filter(|token| !token.is_empty())
}

fn has_token(headers: &HeaderMap, name: HeaderName, token: &[u8]) -> bool {
    tokens(headers, name).any(|listed| listed.eq_ignore_ascii_case(token))
}

/// Whether a body is still encoded after dechunking. The next hop would not be told about that encoding (RFC 9112,
/// 6.1).
pub(crate) fn has_unknown_coding(headers: &HeaderMap) -> bool {
    let mut codings =
        tokens(headers, header::TRANSFER_ENCODING).filter(|coding| !coding.eq_ignore_ascii_case(b"identity"));
    codings.next().is_some_and(|first| !first.eq_ignore_ascii_case(b"chunked")) || codings.next().is_some()
}

/// Returns the declared length. Repeated values must be equal, and are collapsed into one.
fn length(headers: &mut HeaderMap) -> Result<Option<u64>, Invalid> {
    let number = |digits: &[u8]| {
        let add = |sum: u64, digit: &u8| sum.checked_mul(10)?.checked_add(char::from(*digit).to_digit(10)?.into());
        digits.iter().try_fold(0, add).filter(|_| !digits.is_empty())
    };
    let mut length = None;
    let mut count = 0;
    for line in headers.get_all(header::CONTENT_LENGTH) {
        for element in line.as_bytes().split(|byte| *byte == b',') {
            let named = number(element.trim_ascii()).filter(|named| length.is_none_or(|known| known == *named));
            length = Some(named.ok_or("invalid Content-Length in the response")?);
            count += 1;
        }
    }
    if let Some(length) = length
        && count > 1
    {
        headers.insert(header::CONTENT_LENGTH, length.into());
    }
    Ok(length)
}

impl Framing {
    /// Consumes the next body frame from `unread`. Returns `None` if the body has ended or more bytes are needed.
    pub(super) fn next(&mut self, unread: &mut Bytes) -> Result<Option<Frame<Bytes>>, Invalid> {
        const INVALID_CHUNK: Invalid = "invalid chunk in the response";
        while *self != ENDED && !unread.is_empty() {
            match *self {
                Self::UntilClose => return Ok(Some(Frame::data(unread.split_to(unread.len())))),
                Self::Length(left) | Self::ChunkData(left) => {
                    let taken = left.min(unread.len() as u64);
                    *self = match (*self, left - taken) {
                        (Self::Length(_), left) => Self::Length(left),
                        (_, 0) => Self::ChunkEnd,
                        (_, left) => Self::ChunkData(left),
                    };
                    return Ok(Some(Frame::data(unread.split_to(taken as usize))));
                }
                // The parser would mistake an empty line for the last chunk.
                Self::ChunkSize if !unread[0].is_ascii_hexdigit() => return Err(INVALID_CHUNK),
                Self::ChunkSize => {
                    let parsed = httparse::parse_chunk_size(unread).map_err(|_| INVALID_CHUNK)?;
                    let Status::Complete((bytes, size)) = parsed else { break };
                    unread.advance(bytes);
                    *self = if size == 0 { Self::Trailers } else { Self::ChunkData(size) };
                }
                Self::ChunkEnd if unread.len() < 2 => break,
                Self::ChunkEnd if !unread.starts_with(b"\r\n") => return Err(INVALID_CHUNK),
                Self::ChunkEnd => {
                    unread.advance(2);
                    *self = Self::ChunkSize;
                }
                Self::Trailers => return self.trailers(unread),
            }
        }
        Ok(None)
    }

    fn trailers(&mut self, unread: &mut Bytes) -> Result<Option<Frame<Bytes>>, Invalid> {
        let mut fields = [httparse::EMPTY_HEADER; FIELDS_MAX];
        let parsed = httparse::parse_headers(unread, &mut fields).map_err(|_| "invalid response trailers")?;
        let Status::Complete((bytes, fields)) = parsed else { return Ok(None) };
        let trailers = if fields.is_empty() { None } else { Some(header_map(unread, fields)?) };
        unread.advance(bytes);
        *self = ENDED;
        Ok(trailers.map(Frame::trailers))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Decodes a response that arrives `step` bytes at a time. Returns the body with its trailers, and whether the
    /// connection can be reused.
    fn read(response: &str, step: usize) -> Result<(String, bool), Invalid> {
        let mut unread = Bytes::new();
        let mut known = None;
        let mut body = String::new();
        for chunk in response.as_bytes().chunks(step) {
            unread = [&unread[..], chunk].concat().into();
            if known.is_none() {
                known = head(&mut unread, &Method::GET)?;
            }
            let Some(Head { framing, .. }) = &mut known else { continue };
            while let Some(frame) = framing.next(&mut unread)? {
                let text = match frame.into_data() {
                    Ok(data) => String::from_utf8(data.to_vec()).unwrap(),
                    Err(frame) => format!("{:?}", frame.into_trailers().unwrap()),
                };
                body += &text;
            }
        }
        let known = known.ok_or("no head")?;
        Ok((body, known.keeps_open && known.framing == ENDED && unread.is_empty()))
    }

    #[test]
    fn response_ends_at_its_framing_boundary_regardless_of_chunking() {
        let chunks = "Transfer-Encoding: Chunked\r\n\r\n2;x=y\r\nab\r\nA\r\n0\r\n\r\nfghij\r\n0\r\n";
        for (rest, body, is_reusable) in [
            ("1 200 OK\r\nContent-Length: 2\r\nEmpty:\r\n\r\nab", "ab", true),
            ("1 200\r\nContent-Length: 2, 2\r\ncontent-length: 2\r\n\r\nab", "ab", true),
            ("1 200 OK\r\nContent-Length: 2\r\n\r\nabc", "ab", false),
            ("1 200 OK\r\nContent-Length: 3\r\n\r\nab", "ab", false),
            ("1 200 OK\r\nContent-Length: 2\r\nConnection: x, Close\r\n\r\nab", "ab", false),
            ("0 200 OK\r\nContent-Length: 2\r\n\r\nab", "ab", false),
            ("1 200 OK\r\n\r\nab", "ab", false),
            ("1 304 Not Modified\r\nContent-Length: 2\r\n\r\n", "", true),
            ("1 304 Not Modified\r\nTransfer-Encoding: chunked\r\n\r\n", "", false),
            ("1 204 No Content\r\nContent-Length: 0\r\n\r\n", "", true),
            ("1 204 No Content\r\nContent-Length: 2\r\n\r\n", "", false),
            ("1 200 OK\r\nTransfer-Encoding: identity\r\nContent-Length: 2\r\n\r\nab", "ab", true),
            (&format!("1 200 OK\r\n{chunks}\r\n"), "ab0\r\n\r\nfghij", true),
            (&format!("1 200 OK\r\n{chunks}Sum: 7\r\n\r\n"), "ab0\r\n\r\nfghij{\"sum\": \"7\"}", true),
            (&format!("1 200 OK\r\nContent-Length: 1\r\n{chunks}\r\n"), "ab0\r\n\r\nfghij", false),
        ] {
            for step in [1, 2, 5, 1_000] {
                assert_eq!(read(&format!("HTTP/1.{rest}"), step), Ok((body.to_owned(), is_reusable)), "{rest}");
            }
        }
    }

    #[test]
    fn rejects_response_with_ambiguous_framing() {
        for (rest, reason) in [
            ("Content-Length: 1\r\nContent-Length: 2\r\n\r\nab", "Content-Length"),
            ("Content-Length: +2\r\n\r\nab", "Content-Length"),
            ("Content-Length:\r\n\r\n", "Content-Length"),
            ("Content-Length: 18446744073709551616\r\n\r\n", "Content-Length"),
            ("Content-Length : 2\r\n\r\nab", "not HTTP/1.1"),
            ("Transfer-Encoding: gzip, chunked\r\n\r\n0\r\n\r\n", "transfer coding"),
            ("Transfer-Encoding: chunked, chunked\r\n\r\n0\r\n\r\n", "transfer coding"),
            ("Transfer-Encoding: chunked\r\n\r\n\r\n\r\n", "chunk"),
            ("Transfer-Encoding: chunked\r\n\r\n1\r\nab\r\n0\r\n\r\n", "chunk"),
            ("Transfer-Encoding: chunked\r\n\r\n0\r\nno colon\r\n\r\n", "trailers"),
        ] {
            let found = read(&format!("HTTP/1.1 200 OK\r\n{rest}"), 3);
            assert!(found.as_ref().is_err_and(|found| found.contains(reason)), "{rest}: {found:?}");
        }
    }
}
