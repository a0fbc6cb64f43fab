//! Preserves the case of header names over HTTP/1.1. HTTP is case-insensitive, but some applications and devices are
//! not.
//!
//! `HeaderMap` lowercases names, so the original spelling is carried alongside it. A name is only ever replaced with
//! one that differs in case alone, so a misparsed spelling cannot change the meaning of a message.

use std::{
    cell::RefCell,
    collections::BTreeMap,
    convert::Infallible,
    future::pending,
    io::Cursor,
    pin::pin,
    task::{Context, Waker},
};

use http_body_util::Empty;
use hyper::{
    Request, Response, body::Incoming, header::HeaderName, http::Extensions, server::conn::http1, service::service_fn,
    upgrade::OnUpgrade,
};
use hyper_util::rt::TokioIo;

/// The number of response spellings that each thread caches, and the size limit of an entry. An application typically
/// has only a few.
const REMEMBERED_MAX: usize = 64;
const REMEMBERED_BYTES_MAX: usize = 2 << 10;

/// The initial capacity, which is enough for the names of most heads.
const NAMES_BYTES: usize = 256;

/// The fields by which a replica's node finds the end of a request.
const FRAMING: [&[u8]; 3] = [b"content-length", b"transfer-encoding", b"upgrade"];

/// The prefixes of the other headers that the node sets itself and that applications therefore trust.
const NODE_HEADER_PREFIXES: [&[u8]; 4] = [b"connection", b"forwarded", b"x-forwarded-", b"x-real-ip"];

thread_local! {
    static REMEMBERED: RefCell<BTreeMap<Spelling, Extensions>> = const { RefCell::new(BTreeMap::new()) };
}

/// The header names as the sender wrote them, each prefixed with a length byte.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct Spelling(Vec<u8>);

impl Spelling {
    /// Returns `None` if all names are lowercase.
    fn from_names<'a>(names: impl Iterator<Item = &'a [u8]>) -> Option<Self> {
        let mut listed = Vec::with_capacity(NAMES_BYTES);
        let mut has_capital = false;
        for (name, length) in names.filter_map(|name| Some((name, u8::try_from(name.len()).ok()?))) {
            has_capital = has_capital || name.iter().any(u8::is_ascii_uppercase);
            listed.push(length);
            listed.extend_from_slice(name);
        }
        has_capital.then_some(Self(listed))
    }

    /// Consumes a head from the start of `rest`, and returns the spelling of its names.
    pub(crate) fn from_head(rest: &mut &[u8]) -> Option<Self> {
        let lines = std::iter::from_fn(|| {
            let line = rest.split_off(..=memchr::memchr(b'\n', rest)?)?;
            (!line.trim_ascii_start().is_empty()).then_some(line)
        });
        Self::from_names(
            lines.skip(1).filter_map(|line| line.split(|byte| *byte == b':').next()).filter(|name| !is_evasive(name)),
        )
    }

    fn names(&self) -> impl Iterator<Item = &[u8]> {
        let mut rest = &self.0[..];
        std::iter::from_fn(move || {
            let (length, after) = rest.split_first()?;
            let name;
            (name, rest) = after.split_at_checked((*length).into())?;
            Some(name)
        })
    }

    /// Omits the names that a node below format level 3 recognizes only in lowercase.
    pub(crate) fn without_framing(&self) -> Option<Self> {
        Self::from_names(self.names().filter(|name| !FRAMING.iter().any(|known| name.eq_ignore_ascii_case(known))))
    }

    /// Returns a name as the sender wrote it, or in lowercase if the sender did not send it.
    pub(crate) fn spell<'a>(spelling: Option<&'a Self>, name: &'a HeaderName) -> &'a [u8] {
        let plain = name.as_str().as_bytes();
        spelling
            .and_then(|spelling| spelling.names().find(|written| written.eq_ignore_ascii_case(plain)))
            .unwrap_or(plain)
    }

    /// Returns the extension that makes hyper write a response's header names with this spelling.
    pub(crate) fn for_hyper(self) -> Extensions {
        REMEMBERED.with_borrow_mut(|remembered| {
            if let Some(known) = remembered.get(&self) {
                return known.clone();
            }
            let extensions = self.parsed_by_hyper();
            if remembered.len() >= REMEMBERED_MAX {
                remembered.clear();
            }
            if self.0.len() <= REMEMBERED_BYTES_MAX {
                remembered.insert(self, extensions.clone());
            }
            extensions
        })
    }

    /// The extension's type is private and only hyper's parser can create it, so this parses a dummy request with these
    /// names.
    fn parsed_by_hyper(&self) -> Extensions {
        let mut request = b"GET / HTTP/1.1\r\n".to_vec();
        for name in self.names() {
            request.extend_from_slice(name);
            let is_coding = name.eq_ignore_ascii_case(b"transfer-encoding");
            request.extend_from_slice(if is_coding { b": chunked\r\n" } else { b": 0\r\n" });
        }
        request.extend_from_slice(b"\r\n");
        let found = RefCell::new(Extensions::new());
        let service = service_fn(|request: Request<Incoming>| {
            found.replace(request.into_parts().0.extensions);
            pending::<Result<Response<Empty<&[u8]>>, Infallible>>()
        });
        let mut builder = http1::Builder::new();
        builder.header_read_timeout(None).preserve_header_case(true).max_headers(self.names().count());
        let parsing = builder.serve_connection(TokioIo::new(Cursor::new(request)), service);
        // All input is available, so one poll reaches the service. The result of the connection does not matter.
        let _ = pin!(parsing).poll(&mut Context::from_waker(Waker::noop()));
        let mut extensions = found.take();
        extensions.remove::<OnUpgrade>();
        extensions
    }
}

/// Whether this is a field that the node writes itself, spelled in something other than title case. Such a spelling is
/// dropped. Otherwise a client could hide a request's length or its own address from a case-sensitive application.
fn is_evasive(name: &[u8]) -> bool {
    let begins = |start: &&[u8]| name.get(..start.len()).is_some_and(|beginning| beginning.eq_ignore_ascii_case(start));
    let is_title = |word: &[u8]| word.iter().enumerate().all(|(index, byte)| byte.is_ascii_uppercase() == (index == 0));
    // The first letter rules out most names.
    name.first().is_some_and(|first| b"cftux".contains(&first.to_ascii_lowercase()))
        && FRAMING.iter().chain(&NODE_HEADER_PREFIXES).any(begins)
        && !name.split(|byte| *byte == b'-').all(is_title)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn names(spelling: Option<Spelling>) -> String {
        spelling.map_or_else(String::new, |spelling| {
            spelling.names().map(String::from_utf8_lossy).collect::<Vec<_>>().join(" ")
        })
    }

    #[test]
    fn preserves_case_of_safe_header_names() {
        let read = |mut head: &[u8]| Spelling::from_head(&mut head);
        assert_eq!(
            names(read(b"POST / HTTP/1.1\r\nHOST: a:1\r\nContent-Length: 5\r\n\r\nA: b\n")),
            "HOST Content-Length"
        );
        assert_eq!(names(read(b"GET / HTTP/1.1\nx-ID: 1\ncONTENT-length: 0\nX-FORWARDED-For: a\n\n")), "x-ID");
        assert_eq!(read(b"GET / HTTP/1.1\r\nhost: a\r\n\r\n"), None, "lowercase names need no record");
    }

    #[test]
    fn builds_hyper_case_extension_even_for_special_header_names() {
        let written = ["Content-Length", "Transfer-Encoding", "Upgrade", "Connection", "Expect", "Set-Cookie", "ETag"];
        for count in [1, 2, 7, 200] {
            let spelling =
                Spelling::from_names(written.iter().cycle().take(count).map(|name| name.as_bytes())).unwrap();
            assert_eq!(spelling.for_hyper().len(), 1, "{count} names");
        }
        let spelling = Spelling::from_names(written.iter().map(|name| name.as_bytes())).unwrap();
        assert_eq!(names(spelling.without_framing()), "Connection Expect Set-Cookie ETag");
    }
}
