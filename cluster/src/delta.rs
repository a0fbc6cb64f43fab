//! Delta encoding of a message against the previous message.
//!
//! The sender splits each message into chunks at boundaries that depend on the content, so that an insertion changes
//! only the chunks around it (content-defined chunking, Muthitacharoen, Chen and Mazières 2001). It stores only the
//! hashes of the chunks, and does not depend on the message's structure.

use postroad_core::collect::StableSort;
use serde::{Deserialize, Serialize};

/// A message, encoded for a receiver that has the previous message.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Delta {
    pieces: Vec<Piece>,
    /// The hash of the complete message. It detects a mismatched previous message, but does not protect against
    /// forgery.
    hash: u64,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
enum Piece {
    /// Bytes of the previous message.
    Kept {
        at: u32,
        length: u32,
    },
    New(Vec<u8>),
}

impl Delta {
    /// Reconstructs the message. Returns `None` if the delta is based on a different previous message, or if the result
    /// exceeds `bytes_max`.
    #[must_use]
    pub fn apply(&self, previous: &[u8], bytes_max: usize) -> Option<Vec<u8>> {
        let mut message = Vec::new();
        for piece in &self.pieces {
            let bytes = match piece {
                Piece::Kept { at, length } => previous.get(*at as usize..)?.get(..*length as usize)?,
                Piece::New(bytes) => bytes,
            };
            if message.len() + bytes.len() > bytes_max {
                return None;
            }
            message.extend_from_slice(bytes);
        }
        (hash(&message) == self.hash).then_some(message)
    }
}

/// The sender's record of its previous message.
#[derive(Clone, Debug)]
pub struct DeltaEncoder {
    /// Each byte ends a chunk with a probability of 2^-`bits`.
    bits: u32,
    /// The hash and offset of each chunk, sorted by hash.
    chunks: Vec<(u64, u32)>,
}

impl DeltaEncoder {
    /// For small messages with scattered changes: chunks have about 20 bytes.
    #[must_use]
    pub const fn fine() -> Self {
        Self { bits: 4, chunks: Vec::new() }
    }

    /// For large messages with few changes: chunks have about 160 bytes, so a tenth of the message's size is kept.
    #[must_use]
    pub const fn coarse() -> Self {
        Self { bits: 7, chunks: Vec::new() }
    }

    /// Forgets the previous message, so that any receiver can apply the next delta.
    pub fn reset(&mut self) {
        self.chunks.clear();
    }

    /// Encodes `message` against the previous message, and makes it the base for the next delta.
    pub fn encode(&mut self, message: &[u8]) -> Delta {
        let mut pieces = Vec::new();
        let mut chunks = Vec::new();
        let mut begin = 0;
        while begin < message.len() {
            let chunk = self.first_chunk(&message[begin..]);
            let key = hash(chunk);
            let more = chunk.len() as u32;
            let known = self.chunks.binary_search_by_key(&key, |(key, _)| *key).ok().map(|found| self.chunks[found].1);
            match (known, pieces.last_mut()) {
                (Some(next), Some(Piece::Kept { at, length })) if *at + *length == next => *length += more,
                (Some(at), _) => pieces.push(Piece::Kept { at, length: more }),
                (None, Some(Piece::New(bytes))) => bytes.extend_from_slice(chunk),
                (None, _) => pieces.push(Piece::New(chunk.to_vec())),
            }
            chunks.push((key, begin as u32));
            begin += chunk.len();
        }
        chunks.stable_sort();
        self.chunks = chunks;
        Delta { pieces, hash: hash(message) }
    }

    fn first_chunk<'a>(&self, bytes: &'a [u8]) -> &'a [u8] {
        let shortest = 1 << (self.bits - 2);
        let longest = bytes.len().min(8 << self.bits);
        let mut window = 0_u32;
        for (index, byte) in bytes[..longest].iter().enumerate() {
            // Each byte leaves the window after 16 more.
            window = (window << 2).wrapping_add((u32::from(*byte) + 1).wrapping_mul(0x9E37_79B1));
            if index >= shortest && window.leading_zeros() >= self.bits {
                return &bytes[..=index];
            }
        }
        &bytes[..longest]
    }
}

/// FNV-1a (Fowler, Noll, Vo).
fn hash(bytes: &[u8]) -> u64 {
    bytes.iter().fold(0xCBF2_9CE4_8422_2325, |hash, byte| (hash ^ u64::from(*byte)).wrapping_mul(0x0100_0000_01B3))
}

#[cfg(test)]
mod tests {
    use proptest::{collection::vec, prelude::*};

    use super::*;

    fn new_bytes(delta: &Delta) -> usize {
        delta.pieces.iter().map(|piece| if let Piece::New(bytes) = piece { bytes.len() } else { 0 }).sum()
    }

    fn table(rows: u32) -> Vec<u8> {
        (0..rows).flat_map(|row| [row.to_le_bytes(), (row * 7 % 500).to_le_bytes()]).flatten().collect()
    }

    #[test]
    fn delta_for_an_insertion_is_small_regardless_of_message_size() {
        for rows in [400, 40_000] {
            let mut encoder = DeltaEncoder::coarse();
            let before = table(rows);
            assert_eq!(new_bytes(&encoder.encode(&before)), before.len());
            let mut after = before.clone();
            after.insert(before.len() / 2, 200);
            let delta = encoder.encode(&after);
            assert!(new_bytes(&delta) < 1_000 && delta.pieces.len() <= 3, "{rows}: {delta:?}");
            assert_eq!(delta.apply(&before, usize::MAX), Some(after.clone()));
            assert_eq!(encoder.encode(&after).pieces, [Piece::Kept { at: 0, length: after.len() as u32 }]);
        }
    }

    #[test]
    fn apply_rejects_a_wrong_base_or_an_oversized_result() {
        let mut encoder = DeltaEncoder::fine();
        let message = table(100);
        encoder.encode(&message);
        let delta = encoder.encode(&message);
        assert_eq!(delta.apply(&message[1..], usize::MAX), None);
        assert_eq!(delta.apply(&vec![0; message.len()], usize::MAX), None);
        assert_eq!(delta.apply(&message, message.len() - 1), None);
        encoder.reset();
        assert_eq!(encoder.encode(&message).apply(&[], message.len()), Some(message));
    }

    proptest! {
        #[test]
        fn message_series_round_trips_through_deltas(messages in vec(vec(0_u8..3, 0..600), 1..5)) {
            let mut encoder = DeltaEncoder::fine();
            let mut previous = Vec::new();
            for message in messages {
                prop_assert_eq!(encoder.encode(&message).apply(&previous, usize::MAX), Some(message.clone()));
                previous = message;
            }
        }
    }
}
