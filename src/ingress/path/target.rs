//! Preserves a request target exactly as the client wrote it.
//!
//! Clients send `"`, `<`, `>`, backticks and invalid UTF-8 unescaped, and other proxies forward them. A `Uri` cannot
//! hold these bytes. Such a request is routed and logged by its escaped target, and the original target is carried
//! alongside it to the replica.

use hyper::{Uri, http::request::Parts};
use percent_encoding::percent_encode_byte;

/// The path and query of a target that a `Uri` cannot hold.
#[derive(Clone, Debug)]
pub(crate) struct WrittenTarget {
    path: Vec<u8>,
    /// The query including its question mark, or empty.
    query: Vec<u8>,
}

/// A target that must not be forwarded.
#[derive(Clone, Copy, Debug)]
pub(crate) struct InvalidTarget;

/// Whether a `Uri` may reject or drop this printable byte.
pub(crate) const fn is_unusual(byte: u8) -> bool {
    matches!(byte, b'"' | b'<' | b'>' | b'`' | b'#' | 0x80..)
}

/// Restores the request target that was hidden from the parser.
pub(crate) fn restore(head: &mut Parts, written: &[u8]) -> Result<(), InvalidTarget> {
    // These bytes go into the request line, where a space or line break would start a new element.
    if written.iter().any(|byte| *byte == b' ' || byte.is_ascii_control()) {
        return Err(InvalidTarget);
    }
    if !written.iter().copied().any(is_unusual) {
        head.uri = Uri::try_from(written).map_err(|_| InvalidTarget)?;
        return Ok(());
    }
    head.uri = Uri::try_from(written).or_else(|_| Uri::try_from(escape(written))).map_err(|_| InvalidTarget)?;
    let path_end = memchr::memchr2(b'?', b'#', written).unwrap_or(written.len());
    let (mut path, mut query) = written.split_at(path_end);
    // Applications disagree on whether `#` ends the path, so the text after it could reach another workload's address.
    if query.starts_with(b"#") {
        query = &[];
    }
    if head.uri.scheme().is_some() {
        let after_host = memchr::memchr_iter(b'/', path).nth(2).unwrap_or(path.len());
        path = &path[after_host..];
    }
    head.extensions.insert(WrittenTarget { path: path.to_vec(), query: query.to_vec() });
    Ok(())
}

/// Appends the target to send to the replica over HTTP/1.1.
pub(crate) fn write(bytes: &mut Vec<u8>, head: &Parts) {
    let Some(written) = head.extensions.get::<WrittenTarget>() else {
        bytes.extend_from_slice(head.uri.path_and_query().map_or("/", |target| target.as_str()).as_bytes());
        return;
    };
    // A path that was normalized for its workload must stay normalized.
    if escape(&written.path) == head.uri.path() {
        bytes.extend_from_slice(&written.path);
    } else {
        bytes.extend_from_slice(head.uri.path().as_bytes());
    }
    bytes.extend_from_slice(&written.query);
}

fn escape(written: &[u8]) -> String {
    let mut text = String::with_capacity(written.len());
    for &byte in written {
        if is_unusual(byte) && byte != b'#' {
            text.push_str(percent_encode_byte(byte));
        } else {
            text.push(byte.into());
        }
    }
    text
}
