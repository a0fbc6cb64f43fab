//! The target of a request as its client wrote it.
//!
//! Clients send `"`, `<`, `>`, a backtick and text that is not UTF-8 without escapes, and other proxies pass that on. A
//! `Uri` cannot hold these bytes. So such a request is routed and logged by its escaped target, and the written one
//! travels beside it to the program.

use hyper::{Uri, http::request::Parts};
use percent_encoding::percent_encode_byte;

/// The path and the query of a target that no `Uri` can hold.
#[derive(Clone, Debug)]
pub(crate) struct WrittenTarget {
    path: Vec<u8>,
    /// With its question mark, or empty.
    query: Vec<u8>,
}

/// A target that no program may get.
#[derive(Clone, Copy, Debug)]
pub(crate) struct InvalidTarget;

/// Whether a `Uri` may refuse or drop this visible byte.
pub(crate) const fn is_unusual(byte: u8) -> bool {
    matches!(byte, b'"' | b'<' | b'>' | b'`' | b'#' | 0x80..)
}

/// Gives a request the target that was hidden from its parser.
pub(crate) fn restore(head: &mut Parts, written: &[u8]) -> Result<(), InvalidTarget> {
    // These bytes go into the first line of a request, where a space or a line break would begin something else.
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
    // Programs disagree on whether a `#` ends the path, so what follows it could lead to another workload's address.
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

/// Appends the target that a program gets over HTTP/1.1.
pub(crate) fn write(bytes: &mut Vec<u8>, head: &Parts) {
    let Some(written) = head.extensions.get::<WrittenTarget>() else {
        bytes.extend_from_slice(head.uri.path_and_query().map_or("/", |target| target.as_str()).as_bytes());
        return;
    };
    // A path that was normalized for its workload must stay so.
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
