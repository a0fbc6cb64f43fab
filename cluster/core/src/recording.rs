//! Recordings of actors. A recording holds a starting state and the turns that followed, and can be replayed anywhere.

use std::{cell::RefCell, collections::BTreeMap};

use serde::{Deserialize, Serialize, Serializer};

use crate::{
    behavior::{Behavior, Turn},
    codec::{self, Message},
    level::Level,
};

thread_local! {
    /// Maps each secret to its placeholder number while this thread is encoding a recording.
    static NUMBERS: RefCell<Option<BTreeMap<Vec<u8>, u64>>> = const { RefCell::new(None) };
}

/// A secret that behaviors hold and compare. The type's binary serialization must write [`Secret::written`].
pub trait Secret: Copy {
    /// Returns the secret itself, or a placeholder number inside a recording. Equal secrets get the same number.
    #[must_use]
    fn written(self) -> Self;
}

fn number_of(secret: &[u8]) -> Option<u64> {
    NUMBERS.with_borrow_mut(|numbers| {
        let numbers = numbers.as_mut()?;
        let next = numbers.len() as u64 + 1;
        Some(*numbers.entry(secret.to_vec()).or_insert(next))
    })
}

impl Secret for u64 {
    fn written(self) -> Self {
        number_of(&self.to_le_bytes()).unwrap_or(self)
    }
}

impl Secret for [u8; 32] {
    fn written(self) -> Self {
        number_of(&self).map_or(self, |number| {
            let mut written = [0; 32];
            written[..8].copy_from_slice(&number.to_le_bytes());
            written
        })
    }
}

/// [`Secret::written`] for bytes of any length.
#[must_use]
pub fn written_bytes(secret: &[u8]) -> Vec<u8> {
    number_of(secret).map_or_else(|| secret.to_vec(), |number| number.to_le_bytes().to_vec())
}

/// A `serialize_with` function that redacts a value that may contain secrets. The value is written only for storage and
/// the wire. JSON and recordings get the default value, because they are shown to other nodes and shared with people.
#[doc(hidden)]
pub fn unless_shown<T: Default + Serialize, S: Serializer>(value: &T, serializer: S) -> Result<S::Ok, S::Error> {
    let is_shown = serializer.is_human_readable() || NUMBERS.with_borrow(Option::is_some);
    if is_shown { T::default().serialize(serializer) } else { value.serialize(serializer) }
}

/// Replaces secrets with placeholder numbers on this thread until dropped.
struct WithoutSecrets;

impl WithoutSecrets {
    fn begin() -> Self {
        NUMBERS.set(Some(BTreeMap::new()));
        Self
    }
}

impl Drop for WithoutSecrets {
    fn drop(&mut self) {
        NUMBERS.set(None);
    }
}

/// One turn of a recording.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
#[serde(bound = "B: Behavior")]
pub struct RecordedTurn<B: Behavior> {
    /// The event's sequence number, starting at 1 for the actor's first event.
    pub number: u64,
    /// The time and random bits that were passed with the event.
    pub turn: Turn,
    /// Who sent it.
    pub sender: String,
    pub event: B::Event,
    /// The effects that the event produced.
    pub effects: Vec<B::Effect>,
    /// The error, if the behavior failed on it.
    pub failure: Option<String>,
}

/// A state and the turns after it.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
#[serde(bound = "B: Behavior")]
pub struct Recording<B: Behavior> {
    /// The state before the first turn.
    pub base: B,
    /// The turns, in order.
    pub turns: Vec<RecordedTurn<B>>,
}

impl<B: Behavior> Message for Recording<B> {
    const NAME: &'static str = "recording";

    /// A recording must replay exactly, so it includes every field regardless of the cluster's level.
    fn level(&self) -> Level {
        Level::NEWEST
    }
}

impl<B: Behavior> Recording<B> {
    /// Encodes the recording for a file. Files get shared, so each [`Secret`] is replaced with a number. Equal secrets
    /// get equal numbers, so the recording still replays the same way.
    #[must_use]
    pub fn to_bytes(&self) -> Vec<u8> {
        let _without = WithoutSecrets::begin();
        codec::encode(self)
    }

    /// Replays the turns and returns the final state.
    ///
    /// After each turn, `check` receives the turn, the new state and the effects, and returns whether to continue. A
    /// turn on which the behavior failed panics again.
    pub fn replay(&self, mut check: impl FnMut(&RecordedTurn<B>, &B, &[B::Effect]) -> bool) -> B {
        let mut state = self.base.clone();
        let mut effects = Vec::new();
        for recorded in &self.turns {
            effects.clear();
            state.on(recorded.turn, recorded.event.clone(), &mut effects);
            if !check(recorded, &state, &effects) {
                break;
            }
        }
        state
    }
}

/// The file format of a recording: human-readable metadata and the encoded recording.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct RecordingFile {
    /// The version of the file format, currently 1.
    pub recording: u32,
    /// The name of the behavior.
    pub behavior: String,
    /// The name of the machine or process that made the recording.
    pub node: String,
    /// The actor's path there.
    pub path: String,
    /// The first event in it.
    pub first: u64,
    /// The last event in it.
    pub last: u64,
    /// The [`Recording`], encoded with [`codec`](crate::codec) and then as hexadecimal.
    pub bytes: String,
}

impl RecordingFile {
    /// The version that is written.
    pub const VERSION: u32 = 1;

    /// Returns the encoded recording, or `None` if it is not valid hexadecimal.
    #[must_use]
    pub fn to_bytes(&self) -> Option<Vec<u8>> {
        let digits = self.bytes.as_bytes();
        let digit = |byte: u8| (byte as char).to_digit(16).map(|digit| digit as u8);
        let pairs = digits.chunks(2).map(|pair| match pair {
            [high, low] => Some(digit(*high)? << 4 | digit(*low)?),
            _ => None,
        });
        pairs.collect()
    }

    /// `bytes` as hexadecimal digits.
    #[must_use]
    pub fn to_hex(bytes: &[u8]) -> String {
        let digits = bytes.iter().flat_map(|byte| [byte >> 4, byte & 15]);
        digits.filter_map(|digit| char::from_digit(u32::from(digit), 16)).collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn hex_encoding_round_trips() {
        let file = |bytes: &str| RecordingFile {
            recording: 1,
            behavior: "counter".into(),
            node: "here".into(),
            path: "root/counter".into(),
            first: 1,
            last: 2,
            bytes: bytes.into(),
        };
        let all: Vec<u8> = (0..=255).collect();
        assert_eq!(file(&RecordingFile::to_hex(&all)).to_bytes(), Some(all));
        assert_eq!(file("0g").to_bytes(), None);
        assert_eq!(file("abc").to_bytes(), None);
    }
}
