//! Copies HTTP/1.1 request heads before hyper parses them, because hyper discards the case of header names and rejects
//! some request targets.
//!
//! Unusual bytes in a target are replaced one for one, so hyper alone decides where a request ends. A request is
//! rejected if its copy is missing or declares a different body than hyper found.

use std::{collections::VecDeque, mem};

use hyper::http::request::Parts;

use crate::{
    path::target::{self, InvalidTarget},
    spelling::Spelling,
};

/// The first line of a client that speaks HTTP/2 without TLS (RFC 9113, 3.3).
pub(super) const HTTP2_PREFACE: &[u8] = b"PRI * HTTP/2.0\r\n";

/// The initial capacity, which is enough for most heads.
const HEAD_BYTES: usize = 1 << 10;

/// The longest chunk size line or trailer line. hyper allows 16 KiB of chunk extensions, and trailers as large as a
/// default head.
const CHUNK_LINE_BYTES_MAX: usize = 64 << 10;

/// The maximum total size of the heads that hyper has not parsed yet. hyper reads ahead less than this, even with the
/// largest `http.header_bytes_max`.
const WAITING_BYTES_MAX: usize = 4 << 20;

/// What the next byte belongs to.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
enum Part {
    #[default]
    Method,
    /// The rest of the first line.
    Target,
    Field,
    Body(u64),
    ChunkSize,
    /// The data of a chunk, and the line break after it.
    Chunk(u64),
    Trailer,
    /// The connection no longer speaks HTTP/1.1.
    Ended,
}

#[derive(Debug, Default)]
struct Head {
    bytes: Vec<u8>,
    length: u64,
    is_chunked: bool,
    has_upgrade: bool,
    has_unusual_target: bool,
}

#[derive(Debug, Default)]
pub(crate) struct Http1Heads {
    part: Part,
    /// The head that is being received. Inside a body, its buffer holds the current line.
    arriving: Head,
    line_start: usize,
    waiting: VecDeque<Head>,
    waiting_bytes: usize,
    /// The number of upgrade requests that have no response yet. The bytes after them may belong to the new protocol
    /// and must not be modified.
    upgrades: usize,
    is_responding_to_upgrade: bool,
}

impl Http1Heads {
    /// Scans the next bytes of the connection, and masks any bytes in a request target that hyper would reject.
    pub(crate) fn scan(&mut self, mut bytes: &mut [u8]) {
        while !bytes.is_empty() {
            let taken = match self.part {
                Part::Ended => return,
                Part::Body(left) => self.skip(bytes.len(), left, Part::Body, Part::Method),
                Part::Chunk(left) => self.skip(bytes.len(), left, Part::Chunk, Part::ChunkSize),
                // Empty lines before a request are ignored (RFC 9112, 2.2).
                Part::Method if self.arriving.bytes.is_empty() && matches!(bytes[0], b'\r' | b'\n') => 1,
                _ => self.copy_part(bytes),
            };
            bytes = &mut bytes[taken..];
        }
    }

    fn skip(&mut self, available: usize, left: u64, same: fn(u64) -> Part, next: Part) -> usize {
        let taken = left.min(available as u64);
        self.part = if taken == left { next } else { same(left - taken) };
        taken as usize
    }

    /// Copies up to the end of the method or line, and returns the number of bytes consumed.
    fn copy_part(&mut self, bytes: &mut [u8]) -> usize {
        let end = memchr::memchr(if self.part == Part::Method { b' ' } else { b'\n' }, bytes);
        let taken = end.map_or(bytes.len(), |end| end + 1);
        if self.part == Part::Method {
            self.arriving.bytes.reserve(bytes.len().min(HEAD_BYTES));
        }
        self.arriving.bytes.extend_from_slice(&bytes[..taken]);
        if self.part == Part::Target && self.upgrades == 0 {
            for byte in bytes[..taken].iter_mut().filter(|byte| target::is_unusual(**byte)) {
                *byte = b'_';
                self.arriving.has_unusual_target = true;
            }
        }
        let capacity = match self.part {
            Part::ChunkSize | Part::Trailer => CHUNK_LINE_BYTES_MAX,
            _ => WAITING_BYTES_MAX - self.waiting_bytes,
        };
        if self.arriving.bytes.len() > capacity {
            self.part = Part::Ended;
        } else if end.is_some() {
            self.part = self.finish_part().unwrap_or(Part::Ended);
        }
        taken
    }

    /// Returns the next part, or `None` if the input is not HTTP/1.1.
    fn finish_part(&mut self) -> Option<Part> {
        let head = &mut self.arriving;
        let line = &head.bytes[mem::replace(&mut self.line_start, head.bytes.len())..];
        let next = match self.part {
            Part::Method => return Some(Part::Target),
            Part::Target if head.bytes == HTTP2_PREFACE => return None,
            Part::Target => return Some(Part::Field),
            Part::Field if matches!(line, b"\r\n" | b"\n") => self.finish_head(),
            Part::Field => {
                let (name, value) = line.split_at(memchr::memchr(b':', line)?);
                if name.eq_ignore_ascii_case(b"content-length") {
                    // hyper rejects an invalid length unless the body is chunked.
                    head.length = leading_number(value[1..].trim_ascii(), 10).unwrap_or_default();
                }
                head.is_chunked |= name.eq_ignore_ascii_case(b"transfer-encoding");
                head.has_upgrade |= name.eq_ignore_ascii_case(b"upgrade");
                return Some(Part::Field);
            }
            // Parsers disagree on a bare line feed in a body.
            _ if !line.ends_with(b"\r\n") => return None,
            Part::ChunkSize => match leading_number(line, 16)? {
                0 => Part::Trailer,
                size => Part::Chunk(size.checked_add(2)?),
            },
            _ if line == b"\r\n" => Part::Method,
            _ => Part::Trailer,
        };
        self.arriving.bytes.clear();
        self.line_start = 0;
        Some(next)
    }

    fn finish_head(&mut self) -> Part {
        let head = mem::take(&mut self.arriving);
        let next = if head.is_chunked { Part::ChunkSize } else { Part::Body(head.length) };
        self.upgrades += usize::from(head.has_upgrade);
        self.waiting_bytes += head.bytes.len();
        self.waiting.push_back(head);
        next
    }

    /// Restores the original target and header name case of the request that hyper has just parsed.
    pub(crate) fn restore(&mut self, parsed: &mut Parts, body_bytes: Option<u64>) -> Result<(), InvalidTarget> {
        let head = self.waiting.pop_front().ok_or(InvalidTarget)?;
        self.waiting_bytes -= head.bytes.len();
        self.is_responding_to_upgrade = head.has_upgrade;
        let mut words = head.bytes.split(|byte| *byte == b' ');
        let announced = if head.is_chunked { None } else { Some(head.length) };
        if words.next() != Some(parsed.method.as_str().as_bytes()) || announced != body_bytes {
            return Err(InvalidTarget);
        }
        if head.has_unusual_target {
            target::restore(parsed, words.next().ok_or(InvalidTarget)?)?;
        }
        if let Some(spelling) = Spelling::from_head(&mut &head.bytes[..]) {
            parsed.extensions.insert(spelling);
        }
        Ok(())
    }

    /// Records that the last restored request has a response.
    pub(crate) fn record_response(&mut self) {
        if mem::take(&mut self.is_responding_to_upgrade) {
            self.upgrades -= 1;
        }
    }

    /// Stops scanning, so that all further bytes pass unchanged.
    pub(crate) fn end(&mut self) {
        *self = Self { part: Part::Ended, ..Self::default() };
    }
}

fn leading_number(text: &[u8], radix: u32) -> Option<u64> {
    let digits = text.split(|byte| !char::from(*byte).is_digit(radix)).next()?;
    u64::from_str_radix(str::from_utf8(digits).ok()?, radix).ok()
}
