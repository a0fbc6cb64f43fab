//! Parses the multiplexed stream in which the engine sends the output of a container or a command.
//!
//! Each message has an eight-byte header: the stream number, three zero bytes, and the length. A container with a
//! terminal sends no headers. Its log lines start with a timestamp, so the first byte distinguishes the two formats.

use bytes::{Buf as _, Bytes, BytesMut};

const HEADER_BYTES: usize = 8;

/// Streams 0 to 2 are the standard streams. The engine reports its own errors on stream 3.
const STDERR: u8 = 2;
const LAST_STREAM: u8 = 3;

/// The maximum message size. The engines write at most 32 KiB at a time.
pub(super) const MESSAGE_BYTES_MAX: usize = 1 << 20;

#[derive(Debug, PartialEq, Eq)]
pub(crate) struct Message {
    pub(crate) is_error: bool,
    pub(crate) bytes: Bytes,
}

/// Removes and returns the first message in `received` if it is complete. At the end of the stream, a terminal's last
/// line does not need a newline.
pub(crate) fn take(received: &mut BytesMut, has_ended: bool) -> Result<Option<Message>, &'static str> {
    let Some(&stream) = received.first() else { return Ok(None) };
    if stream > LAST_STREAM {
        let line = received.iter().position(|byte| *byte == b'\n').map(|newline| newline + 1);
        let rest = (has_ended || received.len() >= MESSAGE_BYTES_MAX).then_some(received.len());
        return Ok(line.or(rest).map(|end| Message { is_error: false, bytes: received.split_to(end).freeze() }));
    }
    let length = received.get(4..HEADER_BYTES).map(|mut length| length.get_u32() as usize);
    match length {
        Some(length) if length > MESSAGE_BYTES_MAX => Err("a message is too long"),
        Some(length) if received.len() >= HEADER_BYTES + length => {
            received.advance(HEADER_BYTES);
            Ok(Some(Message { is_error: stream >= STDERR, bytes: received.split_to(length).freeze() }))
        }
        _ if has_ended => Err("a message is truncated"),
        _ => Ok(None),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Parses a stream that arrives in chunks of `step` bytes.
    fn read(stream: &[u8], step: usize) -> Result<Vec<(bool, String)>, &'static str> {
        let mut received = BytesMut::new();
        let mut messages = Vec::new();
        for part in stream.chunks(step).chain([&[][..]]) {
            received.extend_from_slice(part);
            while let Some(message) = take(&mut received, part.is_empty())? {
                messages.push((message.is_error, String::from_utf8(message.bytes.to_vec()).unwrap()));
            }
        }
        Ok(messages)
    }

    #[test]
    fn messages_are_the_same_however_the_stream_is_split() {
        let framed = b"\x01\0\0\0\0\0\0\x04a\nb\n\x02\0\0\0\0\0\0\x02no\x01\0\0\0\0\0\0\0\x03\0\0\0\0\0\0\x01!";
        for step in 1..=framed.len() {
            let expected = [(false, "a\nb\n"), (true, "no"), (false, ""), (true, "!")];
            assert_eq!(read(framed, step).unwrap(), expected.map(|(is_error, text)| (is_error, text.to_owned())));
            let lines = read(b"2026 one\r\n2026 open", step).unwrap();
            assert_eq!(lines, [(false, "2026 one\r\n".to_owned()), (false, "2026 open".to_owned())]);
        }
    }

    #[test]
    fn a_broken_stream_is_an_error_and_an_endless_line_is_split() {
        assert_eq!(read(b"\x01\0\0", 1), Err("a message is truncated"));
        assert_eq!(read(b"\x01\0\0\0\0\0\0\x04ab", 1), Err("a message is truncated"));
        assert_eq!(read(b"\x01\0\0\0\xff\0\0\0", 1), Err("a message is too long"));
        assert_eq!(read(&vec![b'x'; MESSAGE_BYTES_MAX + 1], MESSAGE_BYTES_MAX).unwrap().len(), 2);
    }
}
