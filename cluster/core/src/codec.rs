//! Encodes and decodes messages. The first byte of each message is its format level (the version of the wire format).
//!
//! Only this file uses bincode directly, so that bincode can be replaced.
//!
//! While a message is being encoded or decoded, its level is stored in a thread-local. The few types and fields whose
//! encoding differs between levels read it from there, so the types that contain them do not need a definition per
//! level.

mod field;

use core::{cell::RefCell, fmt};
use std::collections::BTreeMap;

use serde::{Serialize, de::DeserializeOwned};

pub use self::field::{PartSince, Since, part};
use crate::{level::Level, limits::MESSAGE_BYTES_MAX, trace::TraceId};

/// A value that can be sent or stored.
pub trait Message: Serialize + DeserializeOwned + Sized {
    /// The name of the message in errors.
    const NAME: &'static str;
    /// A fixed first byte that distinguishes this message from others on the same stream. Such a message has no levels.
    const TAG: Option<u8> = None;

    /// The number of trailing fields that were added before format levels existed. This applies to level 1 only. Each
    /// such field encodes as one zero byte when it is empty, and these trailing zero bytes are omitted.
    const ADDED: usize = 0;

    /// The first level at which this message is encoded when it is a [`part`] of another message.
    const SINCE: Level = Level::FIRST;

    /// Whether this value ends with the [`Message::ADDED`] fields. In an enum, only some variants may have them.
    fn has_added(&self) -> bool {
        true
    }

    /// The level at which [`encode`] writes it. A message that holds the cluster's level returns that.
    fn level(&self) -> Level {
        Level::FIRST
    }

    /// Wraps the message with a trace ID for encoding at `level`. Returns `None` if the type does not carry traces.
    fn with_trace(&self, _trace: TraceId, _level: Level) -> Option<Self> {
        None
    }

    /// Unwraps the message and returns it with its trace ID, if it has one.
    ///
    /// # Errors
    /// Fails if the wrapper contains an invalid message or another wrapper.
    fn split_trace(self) -> Result<(Option<TraceId>, Self), WireError> {
        Ok((None, self))
    }
}

impl<K: Ord + Serialize + DeserializeOwned, M: Message> Message for BTreeMap<K, M> {
    const NAME: &'static str = M::NAME;
}

/// Implements [`Message`] for an enum whose `Traced` variant holds a trace ID and any other variant in encoded form.
/// The inner message is stored as bytes because a recursive type would let a sender nest messages until the reader's
/// stack overflows.
///
/// Use `carries_traces!(Request, "request", added: 1, in: Request::Report(_))` for an enum in which some variants end
/// with [`Message::ADDED`] fields.
#[macro_export]
macro_rules! carries_traces {
    ($type:ident, $what:literal) => {
        $crate::carries_traces!($type, $what, added: 0, in: _);
    };
    ($type:ident, $what:literal, added: $added:expr, in: $variants:pat) => {
        impl $crate::codec::Message for $type {
            const NAME: &'static str = $what;
            const ADDED: usize = $added;

            fn has_added(&self) -> bool {
                matches!(self, $variants)
            }

            fn with_trace(&self, trace: $crate::trace::TraceId, level: $crate::level::Level) -> Option<Self> {
                Some(Self::Traced { trace, request: $crate::codec::encode_at(level, self) })
            }

            fn split_trace(self) -> Result<(Option<$crate::trace::TraceId>, Self), $crate::codec::WireError> {
                let Self::Traced { trace, request } = self else { return Ok((None, self)) };
                match $crate::codec::decode(&request)? {
                    Self::Traced { .. } => Err($crate::codec::WireError::Malformed { what: Self::NAME }),
                    request => Ok((Some(trace), request)),
                }
            }
        }
    };
}

/// Why a message could not be decoded.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum WireError {
    /// The input is empty.
    Empty {
        /// What was expected.
        what: &'static str,
    },
    /// The format level is newer than this release can read.
    Newer { what: &'static str, level: Level },
    /// The first byte is not a valid level, or not the expected tag.
    Version {
        /// What was expected.
        what: &'static str,
        /// The version found.
        found: u8,
    },
    /// The input exceeds the size limit.
    TooLong {
        /// What was expected.
        what: &'static str,
        /// The size of the input.
        bytes: usize,
    },
    /// The input is invalid or has trailing bytes.
    Malformed {
        /// What was expected.
        what: &'static str,
    },
}

impl WireError {
    /// The [`Message::NAME`] of what was expected.
    #[must_use]
    pub const fn what(&self) -> &'static str {
        let (Self::Empty { what }
        | Self::Newer { what, .. }
        | Self::Version { what, .. }
        | Self::TooLong { what, .. }
        | Self::Malformed { what }) = self;
        what
    }
}

impl fmt::Display for WireError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Empty { what } => write!(f, "expected a {what}, found no bytes"),
            Self::Newer { what, level } => {
                write!(f, "the {what} has format level {level} and requires {}", level.releases())
            }
            Self::Version { what, found } => write!(f, "expected a {what}, found the first byte {found}"),
            Self::TooLong { what, bytes } => {
                write!(f, "expected a {what}, found {bytes} bytes, which exceeds the limit of {MESSAGE_BYTES_MAX}")
            }
            Self::Malformed { what } => write!(f, "expected a {what}, found bytes that cannot be decoded"),
        }
    }
}

impl std::error::Error for WireError {}

/// bincode's limit counts decoded bytes, and a number encoded in one byte may take 8 bytes in memory. This limit is
/// therefore 8 times the message size limit, which is checked before decoding.
const DECODED_BYTES_MAX: usize = 8 * MESSAGE_BYTES_MAX;

fn config() -> impl bincode::config::Config {
    bincode::config::standard().with_limit::<DECODED_BYTES_MAX>()
}

/// The state of the encoding or decoding that is in progress on this thread.
struct Scope {
    level: Level,
    /// The errors of the parts that were skipped, or `None` if an unreadable part fails the whole message.
    unreadable: Option<Vec<WireError>>,
}

thread_local! {
    static SCOPE: RefCell<Option<Scope>> = const { RefCell::new(None) };
}

/// Restores the enclosing scope when dropped, even after a panic.
struct Enclosing(Option<Scope>);

impl Drop for Enclosing {
    fn drop(&mut self) {
        SCOPE.set(self.0.take());
    }
}

/// Runs `work` with `level` in scope. Also returns the errors of the parts that were skipped.
fn in_scope<T>(level: Level, partly: bool, work: impl FnOnce() -> T) -> (T, Vec<WireError>) {
    let _enclosing = Enclosing(SCOPE.replace(Some(Scope { level, unreadable: partly.then(Vec::new) })));
    let result = work();
    (result, SCOPE.take().and_then(|scope| scope.unreadable).unwrap_or_default())
}

/// Returns the level of the message that this thread is encoding or decoding. JSON, and any other encoding that
/// bypasses this module, uses the newest level.
#[must_use]
pub fn level_in_scope(is_human_readable: bool) -> Level {
    let level = SCOPE.with_borrow(|scope| scope.as_ref().map(|scope| scope.level));
    level.filter(|_| !is_human_readable).unwrap_or(Level::NEWEST)
}

/// Encodes a message at its own [`Message::level`].
#[must_use]
pub fn encode<M: Message>(message: &M) -> Vec<u8> {
    encode_at(message.level(), message)
}

/// Encodes a message at `level`. Data that the level cannot represent is omitted. Use [`fits`] to check for that.
#[must_use]
pub fn encode_at<M: Message>(level: Level, message: &M) -> Vec<u8> {
    let level = if M::TAG.is_some() { Level::FIRST } else { level.clamp(Level::FIRST, Level::NEWEST) };
    let mut bytes = Vec::with_capacity(INITIAL_BYTES);
    bytes.push(M::TAG.unwrap_or(level.0));
    let encode = || bincode::serde::encode_into_writer(message, Append(&mut bytes), config());
    let (written, _) = in_scope(level, false, encode);
    written.expect("bincode can encode every message");
    let added = if level == Level::FIRST && message.has_added() { M::ADDED } else { 0 };
    let zeros = bytes.iter().rev().take(added).take_while(|byte| **byte == 0).count();
    bytes.truncate(bytes.len() - zeros);
    // Some callers keep many encoded messages.
    bytes.shrink_to_fit();
    bytes
}

/// The initial capacity of an encoded message. It fits the frame that opens a flow, so that the buffer does not have
/// to grow several times for every connection.
const INITIAL_BYTES: usize = 256;

/// Lets bincode write behind a message's first byte.
struct Append<'a>(&'a mut Vec<u8>);

impl bincode::enc::write::Writer for Append<'_> {
    fn write(&mut self, bytes: &[u8]) -> Result<(), bincode::error::EncodeError> {
        self.0.extend_from_slice(bytes);
        Ok(())
    }
}

/// Whether the message can be encoded at `level` without losing data.
#[must_use]
pub fn fits<M: Message + PartialEq>(level: Level, message: &M) -> bool {
    decode::<M>(&encode_at(level, message)).is_ok_and(|read| read == *message)
}

/// Returns the level of an encoded message. The message must not have a [`Message::TAG`].
#[must_use]
pub fn level_of(bytes: &[u8]) -> Level {
    bytes.first().copied().map_or(Level::FIRST, Level)
}

/// Decodes a message of any supported level.
///
/// # Errors
/// Fails if the input is too long, has an unknown level, or is not exactly one message.
pub fn decode<M: Message>(bytes: &[u8]) -> Result<M, WireError> {
    read(bytes, false).map(|(message, _)| message)
}

/// Like [`decode`], but leaves each unreadable [`part`] empty and returns the errors along with the message.
pub fn decode_partly<M: Message>(bytes: &[u8]) -> Result<(M, Vec<WireError>), WireError> {
    read(bytes, true)
}

fn decode_part<M: Message + Default>(bytes: &[u8]) -> Result<M, WireError> {
    decode(bytes).or_else(|error| {
        SCOPE.with_borrow_mut(|scope| match scope.as_mut().and_then(|scope| scope.unreadable.as_mut()) {
            Some(unreadable) => {
                unreadable.push(error);
                Ok(M::default())
            }
            None => Err(error),
        })
    })
}

fn read<M: Message>(bytes: &[u8], partly: bool) -> Result<(M, Vec<WireError>), WireError> {
    let what = M::NAME;
    if bytes.len() > MESSAGE_BYTES_MAX {
        return Err(WireError::TooLong { what, bytes: bytes.len() });
    }
    let (&first, rest) = bytes.split_first().ok_or(WireError::Empty { what })?;
    let level = match M::TAG {
        Some(tag) if tag == first => Level::FIRST,
        None if Level(first) > Level::NEWEST => return Err(WireError::Newer { what, level: Level(first) }),
        None if Level(first) >= Level::FIRST => Level(first),
        _ => return Err(WireError::Version { what, found: first }),
    };
    let decode_exact =
        |bytes: &[u8]| match in_scope(level, partly, || bincode::serde::decode_from_slice(bytes, config())) {
            (Ok((message, read)), unreadable) if read == bytes.len() => Some((message, unreadable)),
            _ => None,
        };
    // Try restoring the omitted trailing zeros. At most one length decodes as a complete message.
    let longer = |zeros| decode_exact(&[rest, &vec![0; zeros]].concat());
    let added = if level == Level::FIRST { M::ADDED } else { 0 };
    decode_exact(rest).or_else(|| (1..=added).find_map(longer)).ok_or(WireError::Malformed { what })
}

#[cfg(test)]
mod tests {
    use serde::Deserialize;

    use super::*;

    #[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
    enum Request {
        Open { number: u64, name: String },
        Traced { trace: TraceId, request: Vec<u8> },
    }

    carries_traces!(Request, "request");

    #[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
    struct Answer(u64);

    impl Message for Answer {
        const NAME: &'static str = "answer";
    }

    fn open() -> Request {
        Request::Open { number: 300, name: "web".into() }
    }

    #[test]
    fn decode_rejects_empty_truncated_trailing_and_unknown_version_input() {
        let bytes = encode(&open());
        assert_eq!(decode::<Request>(&bytes), Ok(open()));
        assert!(matches!(decode::<Request>(&[]), Err(WireError::Empty { .. })));
        let mut longer = bytes.clone();
        longer.push(0);
        assert!(matches!(decode::<Request>(&longer), Err(WireError::Malformed { .. })));
        assert!(decode::<Request>(&bytes[..bytes.len() - 1]).is_err());
        let mut newer = bytes;
        newer[0] = 9;
        assert!(matches!(decode::<Request>(&newer), Err(WireError::Newer { level: Level(9), .. })));
        newer[0] = 0;
        assert!(matches!(decode::<Request>(&newer), Err(WireError::Version { found: 0, .. })));
    }

    /// [`Answer`], with fields of a later release.
    #[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
    struct LongerAnswer(u64, Vec<u8>, Option<u8>);

    impl Message for LongerAnswer {
        const NAME: &'static str = "answer";
        const ADDED: usize = 2;
    }

    #[test]
    fn fields_that_were_added_at_the_end_may_be_missing() {
        for number in [0, 7] {
            let old = Answer(number);
            let new = LongerAnswer(number, vec![], None);
            assert_eq!(decode::<LongerAnswer>(&encode(&old)), Ok(new.clone()));
            assert_eq!(decode::<Answer>(&encode(&new)), Ok(old));
        }
        for full in
            [LongerAnswer(7, vec![0, 0], None), LongerAnswer(0, vec![], Some(0)), LongerAnswer(0, vec![9], None)]
        {
            assert_eq!(decode::<LongerAnswer>(&encode(&full)), Ok(full.clone()));
            assert!(decode::<Answer>(&encode(&full)).is_err(), "{full:?}");
        }
    }

    /// [`Answer`], with a part that has since gained a field.
    #[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
    struct AnswerWithPart(u64, #[serde(default, with = "part")] Part);

    #[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
    struct Part(Vec<u8>, Option<u8>);

    impl Message for AnswerWithPart {
        const NAME: &'static str = "answer";
        const ADDED: usize = 1;
    }

    impl Message for Part {
        const NAME: &'static str = "part";
        const ADDED: usize = 1;
    }

    #[test]
    fn part_is_omitted_when_empty_and_can_be_extended_independently() {
        let old = Answer(7);
        let new = AnswerWithPart(7, Part::default());
        assert_eq!(decode::<AnswerWithPart>(&encode(&old)), Ok(new.clone()));
        assert_eq!(decode::<Answer>(&encode(&new)), Ok(old));
        for part in [Part(vec![3], None), Part(vec![], Some(0))] {
            let full = AnswerWithPart(7, part);
            assert_eq!(decode::<AnswerWithPart>(&encode(&full)), Ok(full.clone()));
        }
        // The part is a version byte, the list's length and its one item. The field that was added later is omitted.
        assert_eq!(encode(&AnswerWithPart(7, Part(vec![3], None))), [1, 7, 3, 1, 1, 3]);
        let broken = [1, 7, 2, 1, 9];
        assert!(decode::<AnswerWithPart>(&broken).is_err());
    }

    #[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
    struct Levelled(#[serde(with = "Since::<2>")] u8, #[serde(with = "part")] Part, u8);

    impl Message for Levelled {
        const NAME: &'static str = "answer";
    }

    #[test]
    fn field_is_encoded_only_at_or_above_its_level() {
        let full = Levelled(5, Part(vec![3], None), 7);
        assert_eq!(encode_at(Level(1), &full), [1, 3, 1, 1, 3, 7]);
        assert_eq!(encode_at(Level(2), &full), [2, 5, 4, 2, 1, 3, 0, 7]);
        assert_eq!(decode(&encode_at(Level(1), &full)), Ok(Levelled(0, Part(vec![3], None), 7)));
        assert!(fits(Level(2), &full) && !fits(Level(1), &full));
        assert!(fits(Level(1), &Levelled(0, Part::default(), 7)));
        assert_eq!(level_in_scope(false), Level::NEWEST, "the level should be reset after the message");
    }

    #[test]
    fn unreadable_part_is_skipped_only_by_decode_partly() {
        for (bytes, error) in [
            ([2, 5, 2, 2, 9, 7], WireError::Malformed { what: "part" }),
            ([2, 5, 2, 200, 0, 7], WireError::Newer { what: "part", level: Level(200) }),
        ] {
            assert_eq!(decode_partly(&bytes), Ok((Levelled(5, Part::default(), 7), vec![error])));
            assert_eq!(decode::<Levelled>(&bytes), Err(WireError::Malformed { what: "answer" }));
        }
    }

    #[test]
    fn traced_request_splits_into_trace_and_request() {
        let trace = TraceId::unsampled(1);
        let traced = open().with_trace(trace, Level::FIRST).unwrap();
        let read: Request = decode(&encode(&traced)).unwrap();
        assert_eq!(read.split_trace(), Ok((Some(trace), open())));
        assert_eq!(open().split_trace(), Ok((None, open())));
        assert_eq!(Answer(1).with_trace(trace, Level::FIRST), None);
        // Nested trace wrappers are invalid.
        assert!(matches!(
            traced.with_trace(trace, Level::FIRST).unwrap().split_trace(),
            Err(WireError::Malformed { .. })
        ));
        let broken = Request::Traced { trace, request: vec![1, 99] };
        assert!(broken.split_trace().is_err());
    }
}
