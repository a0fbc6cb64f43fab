//! Serde adapters for fields whose encoding depends on the format level.
//!
//! Use them as `#[serde(default, with = "…")]`. JSON has no levels and always contains every field unchanged.

use serde::{Deserialize, Deserializer, Serialize, Serializer, de::Error};

use super::{Message, decode_part, encode_at, level_in_scope};
use crate::level::Level;

/// A field that was added in level `N`: `with = "Since::<2>"`. At lower levels it is omitted and decodes as its
/// default.
#[derive(Clone, Copy, Debug)]
pub struct Since<const N: u8>;

impl<const N: u8> Since<N> {
    pub fn serialize<T: Serialize, S: Serializer>(value: &T, serializer: S) -> Result<S::Ok, S::Error> {
        if level_in_scope(serializer.is_human_readable()) < Level(N) {
            return serializer.serialize_unit();
        }
        value.serialize(serializer)
    }

    pub fn deserialize<'de, T, D>(deserializer: D) -> Result<T, D::Error>
    where
        T: Deserialize<'de> + Default,
        D: Deserializer<'de>,
    {
        if level_in_scope(deserializer.is_human_readable()) < Level(N) {
            return <()>::deserialize(deserializer).map(|()| T::default());
        }
        T::deserialize(deserializer)
    }
}

/// A field that is encoded as a nested, length-prefixed message: `with = "part"`. A reader can skip it, see
/// [`decode_partly`](super::decode_partly). An empty part is one zero byte, and below [`Message::SINCE`] the part is
/// omitted.
pub mod part {
    use super::{
        Deserialize, Deserializer, Error, Message, Serialize, Serializer, decode_part, encode_at, level_in_scope,
    };

    pub fn serialize<M, S>(part: &M, serializer: S) -> Result<S::Ok, S::Error>
    where
        M: Message + Default + PartialEq,
        S: Serializer,
    {
        if serializer.is_human_readable() {
            return part.serialize(serializer);
        }
        if level_in_scope(false) < M::SINCE {
            return serializer.serialize_unit();
        }
        let bytes = if *part == M::default() { Vec::new() } else { encode_at(level_in_scope(false), part) };
        bytes.serialize(serializer)
    }

    pub fn deserialize<'de, M, D>(deserializer: D) -> Result<M, D::Error>
    where
        M: Message + Default,
        D: Deserializer<'de>,
    {
        if deserializer.is_human_readable() {
            return M::deserialize(deserializer);
        }
        if level_in_scope(false) < M::SINCE {
            return <()>::deserialize(deserializer).map(|()| M::default());
        }
        let bytes = Vec::<u8>::deserialize(deserializer)?;
        if bytes.is_empty() { Ok(M::default()) } else { decode_part(&bytes).map_err(D::Error::custom) }
    }
}

/// A field that is a [`part`] from level `N` on, and an ordinary field at lower levels: `with = "PartSince::<2>"`.
#[derive(Clone, Copy, Debug)]
pub struct PartSince<const N: u8>;

impl<const N: u8> PartSince<N> {
    pub fn serialize<M, S>(value: &M, serializer: S) -> Result<S::Ok, S::Error>
    where
        M: Message + Default + PartialEq,
        S: Serializer,
    {
        if level_in_scope(serializer.is_human_readable()) < Level(N) {
            return value.serialize(serializer);
        }
        part::serialize(value, serializer)
    }

    pub fn deserialize<'de, M: Message + Default, D: Deserializer<'de>>(deserializer: D) -> Result<M, D::Error> {
        if level_in_scope(deserializer.is_human_readable()) < Level(N) {
            return M::deserialize(deserializer);
        }
        part::deserialize(deserializer)
    }
}
