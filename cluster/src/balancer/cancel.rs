//! Recognizes PostgreSQL cancel requests. A client sends a cancel request as the only message on a new connection, and
//! the request must reach the server that handles the client's original connection.

use core::ops::RangeInclusive;

use super::client_error::{CANCEL, PREFIX_BYTES};

/// Valid lengths of a cancel request: 12 bytes plus the key. The key is 4 bytes long, or up to 256 bytes since protocol
/// version 3.2.
const LENGTHS: RangeInclusive<usize> = 16..=268;

/// The result of classifying the first bytes of a connection.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Beginning {
    /// This many more bytes are needed.
    Incomplete(usize),
    /// A complete cancel request.
    Cancel,
    Other,
}

impl Beginning {
    #[must_use]
    pub fn of(bytes: &[u8]) -> Self {
        // A cancel request is short, so the first byte of its length is zero. Any other client can be routed
        // immediately.
        if bytes.first().is_some_and(|first| *first != 0) {
            return Self::Other;
        }
        let ([length, code, ..], _) = bytes.as_chunks::<4>() else {
            return Self::Incomplete(PREFIX_BYTES - bytes.len());
        };
        let length = u32::from_be_bytes(*length) as usize;
        if u32::from_be_bytes(*code) != CANCEL || !LENGTHS.contains(&length) {
            Self::Other
        } else if bytes.len() < length {
            Self::Incomplete(length - bytes.len())
        } else {
            Self::Cancel
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn other_protocol_is_detected_from_the_first_byte() {
        assert_eq!(Beginning::of(b"w"), Beginning::Other);
    }

    #[test]
    fn cancel_requests_are_recognized_by_their_first_bytes() {
        let message =
            |length: u32, code: u32, rest| [&length.to_be_bytes()[..], &code.to_be_bytes(), &vec![7; rest]].concat();
        let table = [
            (vec![], Beginning::Incomplete(8)),
            (vec![0; 7], Beginning::Incomplete(1)),
            (message(16, CANCEL, 0), Beginning::Incomplete(8)),
            (message(16, CANCEL, 8), Beginning::Cancel),
            (message(44, CANCEL, 8), Beginning::Incomplete(28)),
            (message(44, CANCEL, 36), Beginning::Cancel),
            (message(8, CANCEL, 0), Beginning::Other),
            (message(u32::MAX, CANCEL, 0), Beginning::Other),
            (message(16, 196_608, 0), Beginning::Other),
        ];
        for (bytes, expected) in table {
            assert_eq!(Beginning::of(&bytes), expected, "{bytes:?}");
        }
    }
}
