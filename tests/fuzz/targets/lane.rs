//! Fuzzes the bytes on a lane, split into arbitrary chunks. A greeting must be read exactly, only sealed records may
//! open, and no message may make either end panic.

use std::{
    io::{self, Cursor, Read as _},
    pin::pin,
    task::{Context, Poll, Waker},
    time::Duration,
};

use postroad_cluster::relays::lane::{
    Message, receiver, sender,
    trunk::{Notice, Piece},
};
use postroad_core::time::MonotonicTime;
use postroad_transport::{
    lane::record::{HEADER_BYTES, LaneKey, RecordReader},
    network::TcpRead,
    tcp_fallback::stream::{FOR_LANE, Purpose, purpose},
};

/// A connection that delivers a fixed number of bytes at a time.
struct ChunkedStream(Cursor<Vec<u8>>, usize);

impl TcpRead for ChunkedStream {
    fn poll_readable(&mut self, _: &mut Context<'_>) -> Poll<io::Result<()>> {
        Poll::Ready(Ok(()))
    }

    fn try_read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        let length = buffer.len().min(self.1);
        self.0.read(&mut buffer[..length])
    }
}

pub fn run(bytes: &[u8]) {
    let Some((piece, bytes)) = bytes.split_first() else { return };
    greeting(bytes, usize::from(*piece) + 1);
    records(bytes, usize::from(*piece) + 1);
    messages(bytes);
    pieces_and_notices(bytes);
}

fn greeting(bytes: &[u8], piece: usize) {
    let mut read = ChunkedStream(Cursor::new(bytes.to_vec()), piece);
    let found = pin!(purpose(&mut read)).poll(&mut Context::from_waker(Waker::noop()));
    let is_lane = matches!(found, Poll::Ready(Some(Purpose::Lane(_))));
    assert_eq!(is_lane, bytes.starts_with(&FOR_LANE) && bytes.len() >= 24);
    assert!(read.0.position() <= 24, "read past the end of the header");
}

/// Uses the input to flip bits in three records.
fn records(flips: &[u8], piece: usize) {
    let mut key = LaneKey::of_secret(&[7; 32]);
    let mut wire = Vec::new();
    for number in 0..3 {
        let mut record = [number; HEADER_BYTES + 10];
        key.seal(u64::from(number) * 10, &mut record);
        wire.extend(record);
    }
    wire.iter_mut().zip(flips).for_each(|(byte, flip)| *byte ^= flip);
    let intact = flips.iter().position(|flip| *flip != 0).map_or(3, |at| (at / (HEADER_BYTES + 10)).min(3));
    let mut read = ChunkedStream(Cursor::new(wire), piece);
    let mut reader = RecordReader::default();
    let mut opened = 0;
    while let Ok(length) = reader.open(&mut key, u64::from(opened) * 10) {
        if let Some(length) = length {
            assert_eq!(reader.content(), [opened; 10]);
            reader.taken(length);
            opened += 1;
        } else if let Ok(count @ 1..) = read.try_read(reader.room()) {
            reader.filled(count);
        } else {
            break;
        }
    }
    assert_eq!(usize::from(opened), intact);
    assert!(flips.first_chunk().is_none_or(|ack| key.open_ack(ack).is_err()));
}

fn messages(bytes: &[u8]) {
    let now = MonotonicTime::ZERO;
    let mut sender = sender::Sender::new(now, 0, Duration::ZERO, 0, &mut Vec::new());
    let mut receiver = receiver::Receiver::new(0, &mut Vec::new());
    for bytes in bytes.as_chunks().0 {
        let Ok(message) = Message::decode(*bytes) else { continue };
        assert_eq!(message.encode(), *bytes);
        let _ = sender.on(now, sender::Event::Message(message), &mut Vec::new());
        let _ = receiver.on(now, receiver::Event::Message(message), &mut Vec::new());
    }
}

/// Checks that each message between the ends of a trunk has exactly one encoding.
fn pieces_and_notices(bytes: &[u8]) {
    for head in bytes.as_chunks::<{ Piece::BYTES }>().0 {
        assert_eq!(Piece::decode(head).encode(), *head);
    }
    for encoded in bytes.as_chunks::<{ Notice::BYTES }>().0 {
        if let Ok(notice) = Notice::decode(encoded) {
            assert_eq!(notice.encode(), *encoded);
        }
    }
}
