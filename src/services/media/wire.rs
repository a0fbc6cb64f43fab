//! The wire format of Media over QUIC Transport, drafts 18 and 22. Only the leading parts of messages and streams that
//! a balancer must read or rewrite are parsed. The rest is forwarded unchanged.

mod request;
#[cfg(test)]
mod tests;

use std::time::Duration;

use postroad_cluster::{
    address::host_and_port, limits::REASON_BYTES_MAX, media::handover::Subgroup, printable::cleaned,
};

pub use self::request::{Priority, Request};

/// The types of messages.
#[allow(missing_docs, reason = "they use the draft's names")]
pub mod kind {
    pub const REQUEST_UPDATE: u64 = 0x02;
    pub const SUBSCRIBE: u64 = 0x03;
    pub const SUBSCRIBE_OK: u64 = 0x04;
    pub const REQUEST_ERROR: u64 = 0x05;
    pub const PUBLISH_NAMESPACE: u64 = 0x06;
    pub const REQUEST_OK: u64 = 0x07;
    pub const NAMESPACE: u64 = 0x08;
    pub const PUBLISH_DONE: u64 = 0x0b;
    pub const TRACK_STATUS: u64 = 0x0d;
    pub const NAMESPACE_DONE: u64 = 0x0e;
    pub const GOAWAY: u64 = 0x10;
    pub const FETCH: u64 = 0x16;
    pub const PUBLISH: u64 = 0x1d;
    pub const SUBSCRIBE_NAMESPACE: u64 = 0x50;
    pub const SUBSCRIBE_TRACKS: u64 = 0x51;
    pub const SETUP: u64 = 0x2f00;
}

/// The codes of `REQUEST_ERROR`.
#[allow(missing_docs, reason = "they use the draft's names")]
pub mod error {
    pub const INTERNAL_ERROR: u64 = 0x00;
    pub const UNAUTHORIZED: u64 = 0x01;
    pub const TIMEOUT: u64 = 0x02;
    pub const NOT_SUPPORTED: u64 = 0x03;
    pub const GOING_AWAY: u64 = 0x06;
    pub const EXCESSIVE_LOAD: u64 = 0x09;
    pub const DOES_NOT_EXIST: u64 = 0x10;
    pub const DUPLICATE_SUBSCRIPTION: u64 = 0x19;
    pub const UNINTERESTED: u64 = 0x20;
    pub const INVALID_JOINING_REQUEST_ID: u64 = 0x32;
    pub const REDIRECT: u64 = 0x34;
}

/// The codes for closing a session.
#[allow(missing_docs, reason = "they use the draft's names")]
pub mod close {
    pub const NO_ERROR: u32 = 0x00;
    pub const UNAUTHORIZED: u32 = 0x02;
    pub const PROTOCOL_VIOLATION: u32 = 0x03;
    pub const GOAWAY_TIMEOUT: u32 = 0x10;
}

/// The code for canceling a stream.
pub const CANCELLED: u32 = 0x01;

/// The `PUBLISH_DONE` status of a relay that is going away.
pub const DONE_GOING_AWAY: u64 = 0x04;

/// The stream count in `PUBLISH_DONE` that means "unknown".
const STREAMS_UNKNOWN: u64 = (1 << 62) - 1;

/// The maximum size of a SETUP or request. Even after rewriting, it fits in a message's 16-bit length field.
const REQUEST_BYTES_MAX: usize = 16 << 10;

/// Returns a draft's protocol name for ALPN and WebTransport.
pub fn protocol(draft: u8) -> String {
    format!("moqt-{draft}")
}

/// Parses values from the start of a byte slice. Each method returns `None` if the input is too short.
#[derive(Clone, Copy, Debug)]
pub struct Reader<'a>(pub &'a [u8]);

impl<'a> Reader<'a> {
    /// Reads `count` bytes.
    pub fn take(&mut self, count: usize) -> Option<&'a [u8]> {
        self.0.split_off(..count)
    }

    /// Reads a variable-length integer. Its first byte has one leading 1 bit for each additional byte.
    pub fn integer(&mut self) -> Option<u64> {
        let first = self.take(1)?[0];
        let further = first.leading_ones();
        let high = u64::from(first) & (0xff >> further);
        Some(self.take(further as usize)?.iter().fold(high, |value, byte| value << 8 | u64::from(*byte)))
    }

    /// Reads length-prefixed bytes.
    pub fn bytes(&mut self) -> Option<&'a [u8]> {
        let count = self.integer()?;
        self.take(count.try_into().ok()?)
    }

    /// Reads the fields of a namespace.
    pub fn fields(&mut self) -> Option<Vec<&'a [u8]>> {
        (0..self.integer()?).map(|_| self.bytes()).collect()
    }

    /// Runs `read` and returns the bytes that it consumed.
    fn spanned<T>(&mut self, read: impl FnOnce(&mut Self) -> Option<T>) -> Option<&'a [u8]> {
        let before = self.0;
        read(self)?;
        Some(&before[..before.len() - self.0.len()])
    }

    /// Reads key-value pairs to the end of the input. An even key has an integer value, which is returned still
    /// encoded.
    fn pairs(mut self) -> Option<Vec<(u64, &'a [u8])>> {
        let mut pairs = Vec::new();
        let mut key = 0u64;
        while !self.0.is_empty() {
            key = key.checked_add(self.integer()?)?;
            pairs.push((key, if key.is_multiple_of(2) { self.spanned(Self::integer) } else { self.bytes() }?));
        }
        Some(pairs)
    }
}

/// Writes what [`Reader`] reads.
#[derive(Debug, Default)]
#[must_use]
pub struct Writer(pub Vec<u8>);

impl Writer {
    pub fn integer(mut self, value: u64) -> Self {
        let further = (value.checked_ilog2().unwrap_or(0) / 7).min(8);
        let high = value.checked_shr(8 * further).unwrap_or(0);
        self.0.push((0xff00 >> further | high) as u8);
        self.raw(&value.to_be_bytes()[8 - further as usize..])
    }

    /// Appends raw bytes.
    pub fn raw(mut self, bytes: &[u8]) -> Self {
        self.0.extend_from_slice(bytes);
        self
    }

    /// Appends length-prefixed bytes.
    pub fn bytes(self, bytes: impl AsRef<[u8]>) -> Self {
        self.integer(bytes.as_ref().len() as u64).raw(bytes.as_ref())
    }

    /// Finishes a message with this body.
    pub fn message(self, kind: u64) -> Message {
        Message { kind, body: self.0 }
    }
}

/// A control message.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Message {
    /// One of [`kind`].
    pub kind: u64,
    /// The payload after the length field.
    pub body: Vec<u8>,
}

impl Message {
    /// Parses a message.
    pub fn read(reader: &mut Reader<'_>) -> Option<Self> {
        let kind = reader.integer()?;
        let length = u16::from_be_bytes(reader.take(2)?.try_into().ok()?);
        Some(Self { kind, body: reader.take(length.into())?.to_vec() })
    }

    /// Encodes the message, or returns `None` if it is too long.
    pub fn encode(&self) -> Option<Vec<u8>> {
        let length = u16::try_from(self.body.len()).ok()?;
        Some(Writer::default().integer(self.kind).raw(&length.to_be_bytes()).raw(&self.body).0)
    }

    /// Returns the leading integer, which is a request id, a track alias or a code.
    pub fn number(&self) -> Option<u64> {
        Reader(&self.body).integer()
    }

    /// Returns a copy of the message with a different leading integer.
    pub fn with_number(&self, number: u64) -> Option<Self> {
        let mut rest = Reader(&self.body);
        rest.integer()?;
        Some(Writer::default().integer(number).raw(rest.0).message(self.kind))
    }

    /// Returns the code of a `REQUEST_ERROR`, or `None` for other messages.
    pub fn error_code(&self) -> Option<u64> {
        (self.kind == kind::REQUEST_ERROR).then(|| self.number().unwrap_or(error::INTERNAL_ERROR))
    }

    /// Returns the reason of a `REQUEST_ERROR` or `PUBLISH_DONE`, sanitized for display.
    pub fn reason(&self) -> String {
        let mut reader = Reader(&self.body);
        let reason = reader.integer().and(reader.integer()).and(reader.bytes());
        cleaned(&String::from_utf8_lossy(reason.unwrap_or_default()), REASON_BYTES_MAX)
    }

    /// `REQUEST_OK` without parameters.
    pub fn ok() -> Self {
        Writer::default().integer(0).message(kind::REQUEST_OK)
    }

    /// `REQUEST_ERROR`, optionally with the delay after which a retry may succeed.
    pub fn error(code: u64, retry: Option<Duration>, reason: &str) -> Self {
        let retry = retry.map_or(0, |retry| retry.as_millis() as u64 + 1);
        Writer::default()
            .integer(code)
            .integer(retry)
            .bytes(cleaned(reason, REASON_BYTES_MAX))
            .message(kind::REQUEST_ERROR)
    }

    /// `REQUEST_ERROR` that redirects the request to another URL.
    pub fn redirect(url: &[u8], reason: &str) -> Self {
        let error = Self::error(error::REDIRECT, Some(Duration::ZERO), reason);
        Writer(error.body).bytes(url).integer(0).bytes("").message(error.kind)
    }

    /// `PUBLISH_DONE` with an unknown stream count.
    pub fn done(status: u64, reason: &str) -> Self {
        let reason = cleaned(reason, REASON_BYTES_MAX);
        Writer::default().integer(status).integer(STREAMS_UNKNOWN).bytes(reason).message(kind::PUBLISH_DONE)
    }
}

/// A GOAWAY message, which announces the end of a session and may name a new URL.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct GoAway {
    /// The new URL, or empty.
    pub url: Vec<u8>,
    /// The time until the session is closed, or zero if it is unspecified.
    pub timeout: Duration,
}

impl GoAway {
    /// Reads the body of a message.
    pub fn read(body: &[u8]) -> Option<Self> {
        let mut reader = Reader(body);
        Some(Self { url: reader.bytes()?.to_vec(), timeout: Duration::from_millis(reader.integer()?) })
    }

    /// Returns the URL's `host:port`. The rest is omitted because it may contain a secret.
    pub fn server(&self) -> Option<String> {
        let (_, rest) = str::from_utf8(&self.url).ok()?.split_once("://")?;
        let server = rest.split(['/', '?']).next()?;
        [server.to_owned(), format!("{server}:443")].into_iter().find(|server| host_and_port("", server).is_ok())
    }

    /// Builds the message. Draft 18 also includes the id of the first request that was not served.
    pub fn message(&self, draft: u8, unserved: u64) -> Message {
        let body = Writer::default().bytes(&self.url).integer(self.timeout.as_millis() as u64);
        if draft == 18 { body.integer(unserved) } else { body }.message(kind::GOAWAY)
    }
}

/// The options of a client's SETUP that are forwarded to its relays. Any other option could make the client and the
/// relay agree on an extension that the balancer does not support.
#[derive(Clone, Default, PartialEq, Eq)]
pub struct Setup {
    /// The path and query of the client's URL, which may contain a secret.
    pub path: Vec<u8>,
    /// Its authorization tokens.
    pub tokens: Vec<Vec<u8>>,
    /// Whether the sender wants namespace announcements only on request. Without this option, moq-net relays announce
    /// each of their namespaces on a separate stream. With it, those relays also expect the sender not to announce
    /// unasked, so such a session must not announce anything.
    pub solicits: bool,
}

impl Setup {
    const PATH: u64 = 0x01;
    const TOKEN: u64 = 0x03;
    const AUTHORITY: u64 = 0x05;
    const IMPLEMENTATION: u64 = 0x07;
    const SOLICIT: u64 = 0x4_0b5a;

    /// Reads the body of a message.
    pub fn read(body: &[u8]) -> Option<Self> {
        let options = Reader(body).pairs()?;
        if body.len() > REQUEST_BYTES_MAX {
            return None;
        }
        let values =
            |requested| options.iter().filter(move |(key, _)| *key == requested).map(|(_, value)| value.to_vec());
        Some(Self {
            path: values(Self::PATH).next().unwrap_or_default(),
            tokens: values(Self::TOKEN).collect(),
            solicits: false,
        })
    }

    /// Builds the message for the server at `authority`, which is empty in a server's own SETUP.
    pub fn message(&self, authority: &str) -> Message {
        let tokens = self.tokens.iter().map(|token| (Self::TOKEN, &token[..]));
        let own = [(Self::AUTHORITY, authority.as_bytes()), (Self::IMPLEMENTATION, b"postroad")];
        let options = [(Self::PATH, &self.path[..])].into_iter().chain(tokens).chain(own);
        let mut body = Writer::default();
        let mut last = 0;
        for (key, value) in options.filter(|(_, value)| !value.is_empty()) {
            body = body.integer(key - last).bytes(value);
            last = key;
        }
        if self.solicits { body.integer(Self::SOLICIT - last).integer(1) } else { body }.message(kind::SETUP)
    }
}

/// The track or request that objects belong to. The id is specific to a session, so the balancer rewrites it.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Owner {
    /// The track with this alias.
    Track(u64),
    /// The request with this id.
    Fetch(u64),
}

/// The type of a unidirectional stream, determined from its first bytes.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum StreamHeader {
    Control,
    Objects {
        owner: Owner,
        /// The subgroup, if the stream belongs to a track.
        subgroup: Option<Subgroup>,
        /// The publisher priority, if the stream overrides the track's.
        priority: Option<u8>,
    },
    /// Padding, or something unknown.
    Other,
}

impl StreamHeader {
    const FETCH: u64 = 0x05;
    /// The flag bits in the stream type of a subgroup.
    const SUBGROUP: u64 = 0x10;
    const ID_OF_FIRST_OBJECT: u64 = 0x02;
    const HAS_ID: u64 = 0x04;
    const NO_PRIORITY: u64 = 0x20;

    pub fn read(reader: &mut Reader<'_>) -> Option<Self> {
        let flags = match reader.integer()? {
            kind::SETUP => return Some(Self::Control),
            Self::FETCH => {
                return Some(Self::Objects { owner: Owner::Fetch(reader.integer()?), subgroup: None, priority: None });
            }
            flags @ ..0x80 if flags & Self::SUBGROUP != 0 => flags,
            _ => return Some(Self::Other),
        };
        let alias = reader.integer()?;
        let group = reader.integer()?;
        let id = if flags & Self::HAS_ID == 0 { 0 } else { reader.integer()? };
        let priority = if flags & Self::NO_PRIORITY == 0 { Some(reader.take(1)?[0]) } else { None };
        let id = if flags & Self::ID_OF_FIRST_OBJECT == 0 { id } else { reader.integer()? };
        Some(Self::Objects { owner: Owner::Track(alias), subgroup: Some(Subgroup { group, id }), priority })
    }
}

/// Parses the track and group of an object datagram.
pub fn datagram_header(datagram: &[u8]) -> Option<(Owner, u64)> {
    let mut reader = Reader(datagram);
    reader.integer().filter(|flags| *flags < 0x80)?;
    Some((Owner::Track(reader.integer()?), reader.integer()?))
}

/// Rewrites the [`Owner`] id at the start of an object stream or datagram.
pub fn with_owner(bytes: &[u8], number: u64) -> Option<Vec<u8>> {
    let mut reader = Reader(bytes);
    let flags = reader.integer()?;
    // The second number is the one to replace.
    reader.integer()?;
    Some(Writer::default().integer(flags).integer(number).raw(reader.0).0)
}
