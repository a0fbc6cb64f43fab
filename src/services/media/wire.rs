//! Media over QUIC Transport, drafts 18 and 22: the beginnings of messages and streams, as far as a balancer has to read or
//! rewrite them. What follows passes as it is.

mod request;
#[cfg(test)]
mod tests;

use std::time::Duration;

use postroad_cluster::{
    address::host_and_port, limits::REASON_BYTES_MAX, media::handover::Subgroup, printable::cleaned,
};

pub use self::request::{Priority, Request};

/// The types of messages.
#[allow(missing_docs, reason = "they have the names of the draft")]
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
#[allow(missing_docs, reason = "they have the names of the draft")]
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

/// The codes that end a session.
#[allow(missing_docs, reason = "they have the names of the draft")]
pub mod close {
    pub const NO_ERROR: u32 = 0x00;
    pub const UNAUTHORIZED: u32 = 0x02;
    pub const PROTOCOL_VIOLATION: u32 = 0x03;
    pub const GOAWAY_TIMEOUT: u32 = 0x10;
}

/// The code of a stream that is given up.
pub const CANCELLED: u32 = 0x01;

/// The status of `PUBLISH_DONE` from a relay that goes.
pub const DONE_GOING_AWAY: u64 = 0x04;

/// In `PUBLISH_DONE`, for a number of streams that is not known.
const STREAMS_UNKNOWN: u64 = (1 << 62) - 1;

/// The longest SETUP or request that is taken. Rewritten, it still fits the 16 bits of a message's length.
const REQUEST_BYTES_MAX: usize = 16 << 10;

/// The name of a draft in ALPN and in WebTransport's protocols.
pub fn protocol(draft: u8) -> String {
    format!("moqt-{draft}")
}

/// Reads from the beginning of bytes; nothing where they end too early.
#[derive(Clone, Copy, Debug)]
pub struct Reader<'a>(pub &'a [u8]);

impl<'a> Reader<'a> {
    /// So many bytes.
    pub fn take(&mut self, count: usize) -> Option<&'a [u8]> {
        self.0.split_off(..count)
    }

    /// An integer, whose first byte has a leading one for each further byte.
    pub fn integer(&mut self) -> Option<u64> {
        let first = self.take(1)?[0];
        let further = first.leading_ones();
        let high = u64::from(first) & (0xff >> further);
        Some(self.take(further as usize)?.iter().fold(high, |value, byte| value << 8 | u64::from(*byte)))
    }

    /// Bytes behind their length.
    pub fn bytes(&mut self) -> Option<&'a [u8]> {
        let count = self.integer()?;
        self.take(count.try_into().ok()?)
    }

    /// The fields of a namespace.
    pub fn fields(&mut self) -> Option<Vec<&'a [u8]>> {
        (0..self.integer()?).map(|_| self.bytes()).collect()
    }

    /// The bytes that `read` takes.
    fn spanned<T>(&mut self, read: impl FnOnce(&mut Self) -> Option<T>) -> Option<&'a [u8]> {
        let before = self.0;
        read(self)?;
        Some(&before[..before.len() - self.0.len()])
    }

    /// Keys and values up to the end. An even key has an integer, which is returned as it is encoded.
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

    /// Bytes as they are.
    pub fn raw(mut self, bytes: &[u8]) -> Self {
        self.0.extend_from_slice(bytes);
        self
    }

    /// Bytes behind their length.
    pub fn bytes(self, bytes: impl AsRef<[u8]>) -> Self {
        self.integer(bytes.as_ref().len() as u64).raw(bytes.as_ref())
    }

    /// The message with this body.
    pub fn message(self, kind: u64) -> Message {
        Message { kind, body: self.0 }
    }
}

/// A control message.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Message {
    /// One of [`kind`].
    pub kind: u64,
    /// What follows its length.
    pub body: Vec<u8>,
}

impl Message {
    /// Reads one.
    pub fn read(reader: &mut Reader<'_>) -> Option<Self> {
        let kind = reader.integer()?;
        let length = u16::from_be_bytes(reader.take(2)?.try_into().ok()?);
        Some(Self { kind, body: reader.take(length.into())?.to_vec() })
    }

    /// Its bytes; nothing if it is too long.
    pub fn encode(&self) -> Option<Vec<u8>> {
        let length = u16::try_from(self.body.len()).ok()?;
        Some(Writer::default().integer(self.kind).raw(&length.to_be_bytes()).raw(&self.body).0)
    }

    /// The integer that it begins with: a request's id, a track's alias, or a code.
    pub fn number(&self) -> Option<u64> {
        Reader(&self.body).integer()
    }

    /// The same message with another such number.
    pub fn with_number(&self, number: u64) -> Option<Self> {
        let mut rest = Reader(&self.body);
        rest.integer()?;
        Some(Writer::default().integer(number).raw(rest.0).message(self.kind))
    }

    /// The code of a `REQUEST_ERROR`; nothing for other messages.
    pub fn error_code(&self) -> Option<u64> {
        (self.kind == kind::REQUEST_ERROR).then(|| self.number().unwrap_or(error::INTERNAL_ERROR))
    }

    /// The reason of a `REQUEST_ERROR` or `PUBLISH_DONE`, safe to show.
    pub fn reason(&self) -> String {
        let mut reader = Reader(&self.body);
        let reason = reader.integer().and(reader.integer()).and(reader.bytes());
        cleaned(&String::from_utf8_lossy(reason.unwrap_or_default()), REASON_BYTES_MAX)
    }

    /// `REQUEST_OK` without parameters.
    pub fn ok() -> Self {
        Writer::default().integer(0).message(kind::REQUEST_OK)
    }

    /// `REQUEST_ERROR`, with the time after which another try may succeed.
    pub fn error(code: u64, retry: Option<Duration>, reason: &str) -> Self {
        let retry = retry.map_or(0, |retry| retry.as_millis() as u64 + 1);
        Writer::default()
            .integer(code)
            .integer(retry)
            .bytes(cleaned(reason, REASON_BYTES_MAX))
            .message(kind::REQUEST_ERROR)
    }

    /// `REQUEST_ERROR` that says to ask for the same at another URL.
    pub fn redirect(url: &[u8], reason: &str) -> Self {
        let error = Self::error(error::REDIRECT, Some(Duration::ZERO), reason);
        Writer(error.body).bytes(url).integer(0).bytes("").message(error.kind)
    }

    /// `PUBLISH_DONE` without a number of streams.
    pub fn done(status: u64, reason: &str) -> Self {
        let reason = cleaned(reason, REASON_BYTES_MAX);
        Writer::default().integer(status).integer(STREAMS_UNKNOWN).bytes(reason).message(kind::PUBLISH_DONE)
    }
}

/// A session is to end, and perhaps to go on elsewhere.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct GoAway {
    /// Where, or nothing.
    pub url: Vec<u8>,
    /// When it will be closed; zero if that is open.
    pub timeout: Duration,
}

impl GoAway {
    /// Reads the body of a message.
    pub fn read(body: &[u8]) -> Option<Self> {
        let mut reader = Reader(body);
        Some(Self { url: reader.bytes()?.to_vec(), timeout: Duration::from_millis(reader.integer()?) })
    }

    /// The `host:port` of the URL, without the rest, which may hold a secret.
    pub fn server(&self) -> Option<String> {
        let (_, rest) = str::from_utf8(&self.url).ok()?.split_once("://")?;
        let server = rest.split(['/', '?']).next()?;
        [server.to_owned(), format!("{server}:443")].into_iter().find(|server| host_and_port("", server).is_ok())
    }

    /// The message. Draft 18 adds the first request that was not served.
    pub fn message(&self, draft: u8, unserved: u64) -> Message {
        let body = Writer::default().bytes(&self.url).integer(self.timeout.as_millis() as u64);
        if draft == 18 { body.integer(unserved) } else { body }.message(kind::GOAWAY)
    }
}

/// The options of a client's SETUP that are passed on to its relays. Any other option could make client and relay agree
/// on an extension that the balancer does not know.
#[derive(Clone, Default, PartialEq, Eq)]
pub struct Setup {
    /// Path and query of its URL, which may hold a secret.
    pub path: Vec<u8>,
    /// Its authorization tokens.
    pub tokens: Vec<Vec<u8>>,
    /// Whether the sender wants to hear of namespaces only when it asks. Otherwise relays of moq-net announce each of theirs
    /// on a stream of its own. They hold the sender to the same, so such a session must announce nothing.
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
        let values = |wanted| options.iter().filter(move |(key, _)| *key == wanted).map(|(_, value)| value.to_vec());
        Some(Self {
            path: values(Self::PATH).next().unwrap_or_default(),
            tokens: values(Self::TOKEN).collect(),
            solicits: false,
        })
    }

    /// The message, to the server at `authority`; that is empty in a server's own.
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

/// What objects belong to. The number is one of their session, so the balancer replaces it.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Owner {
    /// The track with this alias.
    Track(u64),
    /// The request with this id.
    Fetch(u64),
}

/// What a unidirectional stream is, by its beginning.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum StreamHeader {
    Control,
    Objects {
        owner: Owner,
        /// Which of a track's.
        subgroup: Option<Subgroup>,
        /// The publisher's priority, where it is not the track's.
        priority: Option<u8>,
    },
    /// Padding, or something unknown.
    Other,
}

impl StreamHeader {
    const FETCH: u64 = 0x05;
    /// Bits of the type of a subgroup's stream.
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

/// The track and the group of a datagram with an object.
pub fn datagram_header(datagram: &[u8]) -> Option<(Owner, u64)> {
    let mut reader = Reader(datagram);
    reader.integer().filter(|flags| *flags < 0x80)?;
    Some((Owner::Track(reader.integer()?), reader.integer()?))
}

/// The beginning of a stream with objects, or a datagram, with another number for its [`Owner`].
pub fn with_owner(bytes: &[u8], number: u64) -> Option<Vec<u8>> {
    let mut reader = Reader(bytes);
    let flags = reader.integer()?;
    // The second number is the one to replace.
    reader.integer()?;
    Some(Writer::default().integer(flags).integer(number).raw(reader.0).0)
}
