//! Copies bytes between a client and a replica after a protocol upgrade. WebSockets are closed gracefully when the
//! worker stops or hands over.

use std::{io, pin::pin, time::Duration};

use tokio::{
    io::{AsyncRead, AsyncReadExt as _, AsyncWrite, AsyncWriteExt as _, copy, sink, split},
    time::sleep,
};

use super::downstream::drain::{Member, Stage};

/// A server's Close frame with the status 1001, "going away" (RFC 6455, 5.5.1 and 7.4.1).
const GOING_AWAY: [u8; 4] = [0x88, 2, 0x03, 0xe9];

/// The opcode of a Close frame.
const CLOSE: u8 = 8;

/// How long the current frame and the closing handshake may take.
const CLOSE_TIMEOUT: Duration = Duration::from_secs(1);

/// The buffer size for each direction.
const BUFFER_BYTES: usize = 8 << 10;

/// How much client input is read and discarded after the replica stops accepting data. The client sends little before
/// it notices the close.
const DISCARDED_BYTES_MAX: u64 = 1 << 20;

/// Passes bytes both ways until both sides have ended.
pub(super) async fn relay(
    client: impl AsyncRead + AsyncWrite,
    replica: impl AsyncRead + AsyncWrite,
    is_websocket: bool,
    member: &Member,
) {
    let (mut from_client, mut to_client) = split(client);
    let (mut from_replica, mut to_replica) = split(replica);
    let up = async {
        let mut buffer = vec![0; BUFFER_BYTES];
        while let count @ 1.. = from_client.read(&mut buffer).await? {
            if to_replica.write_all(&buffer[..count]).await.is_err() {
                // The replica may have sent final frames before closing, and the client must still receive them.
                // Discard the client's input, because unread input would turn the close into a reset.
                return copy(&mut from_client.take(DISCARDED_BYTES_MAX), &mut sink()).await.map(drop);
            }
        }
        // This fails if the replica is gone. The read side shows whether it closed cleanly first.
        let _ = to_replica.shutdown().await;
        Ok(())
    };
    let down = async {
        if is_websocket {
            return pass_frames(from_replica, to_client, member).await;
        }
        copy(&mut from_replica, &mut to_client).await?;
        to_client.shutdown().await
    };
    let overdue = async {
        member.wait_for_stage(Stage::ClosingStreams).await;
        sleep(CLOSE_TIMEOUT).await;
    };
    tokio::select! {
        biased;
        // Either side may disconnect at any time.
        _ = async { tokio::try_join!(up, down) } => {}
        () = overdue => {}
    }
}

/// Forwards the replica's bytes. When a drain closes streams, a Close frame is sent at the next frame boundary. The
/// client's reply reaches the replica like any other frame, so both sides see a closing handshake.
async fn pass_frames(
    mut from: impl AsyncRead + Unpin,
    mut to: impl AsyncWrite + Unpin,
    member: &Member,
) -> io::Result<()> {
    let mut frames = Frames::default();
    let mut buffer = vec![0; BUFFER_BYTES];
    let mut closing = pin!(member.wait_for_stage(Stage::ClosingStreams));
    let mut is_closing = false;
    while !(is_closing && frames.is_between()) {
        let count = tokio::select! {
            biased;
            () = &mut closing, if !is_closing => {
                is_closing = true;
                continue;
            }
            count = from.read(&mut buffer) => count?,
        };
        if count == 0 {
            return to.shutdown().await;
        }
        let mut passed = 0;
        while passed < count && !(is_closing && frames.is_between()) {
            passed += frames.advance(&buffer[passed..count]);
        }
        to.write_all(&buffer[..passed]).await?;
        to.flush().await?;
    }
    if !frames.has_closed {
        to.write_all(&GOING_AWAY).await?;
        to.flush().await?;
    }
    copy(&mut from, &mut sink()).await?;
    to.shutdown().await
}

/// Tracks the frame boundaries in one direction (RFC 6455, 5.2).
#[derive(Default)]
struct Frames {
    /// The received part of an incomplete header, at most 14 bytes.
    header: Vec<u8>,
    /// The remaining payload bytes of the current frame.
    payload: u64,
    /// Whether a Close frame has been seen.
    has_closed: bool,
}

impl Frames {
    const fn is_between(&self) -> bool {
        self.header.is_empty() && self.payload == 0
    }

    /// Consumes at least one byte, without passing the end of a frame. Returns the number of bytes consumed.
    fn advance(&mut self, bytes: &[u8]) -> usize {
        if self.payload > 0 {
            let taken = self.payload.min(bytes.len() as u64);
            self.payload -= taken;
            return taken as usize;
        }
        self.header.push(bytes[0]);
        if let [first, second, ref rest @ ..] = self.header[..] {
            let length = second & 0x7f;
            let mask_bytes = if second & 0x80 == 0 { 0 } else { 4 };
            let length_bytes = match length {
                126 => 2,
                127 => 8,
                _ => 0,
            };
            if rest.len() == length_bytes + mask_bytes {
                let long = rest[..length_bytes].iter().fold(0, |long, byte| long << 8 | u64::from(*byte));
                self.payload = if length_bytes == 0 { length.into() } else { long };
                self.has_closed |= first & 0x0f == CLOSE;
                self.header.clear();
            }
        }
        1
    }
}

#[cfg(test)]
mod tests {
    use tokio::{io::duplex, sync::watch};

    use super::*;

    /// One frame for each length encoding, an empty frame, and a message in two fragments.
    fn frames() -> Vec<Vec<u8>> {
        let frame = |header: &[u8], length: usize| [header, &vec![0x88; length]].concat();
        vec![
            frame(&[0x81, 3], 3),
            frame(&[0x89, 0], 0),
            frame(&[0x02, 126, 1, 4], 260),
            frame(&[0x80, 127, 0, 0, 0, 0, 0, 1, 0, 2], 65_538),
        ]
    }

    /// Closes streams after the replica sends `before` and before it sends `after`. Returns the bytes that the client
    /// and the replica receive.
    async fn closed_between(before: &[u8], after: &[u8]) -> (Vec<u8>, Vec<u8>) {
        let (mut client, near) = duplex(1 << 20);
        let (mut replica, far) = duplex(1 << 20);
        let cohort = watch::Sender::new(Stage::Serving);
        let member = Member::new(&cohort);
        tokio::spawn(async move { relay(near, far, true, &member).await });
        replica.write_all(before).await.unwrap();
        sleep(Duration::from_millis(1)).await;
        cohort.send_replace(Stage::ClosingStreams);
        sleep(Duration::from_millis(1)).await;
        replica.write_all(after).await.unwrap();
        client.write_all(b"the client's Close").await.unwrap();
        let mut at_client = Vec::new();
        let mut at_replica = Vec::new();
        client.read_to_end(&mut at_client).await.unwrap();
        replica.read_to_end(&mut at_replica).await.unwrap();
        (at_client, at_replica)
    }

    #[tokio::test(start_paused = true)]
    async fn close_frame_waits_for_the_frame_in_progress() {
        let all = frames().concat();
        let mut ends = vec![0];
        for frame in frames() {
            ends.push(ends[ends.len() - 1] + frame.len());
        }
        for cut in (0..300).chain([all.len() - 1, all.len()]) {
            let (at_client, at_replica) = closed_between(&all[..cut], &all[cut..]).await;
            let end = *ends.iter().find(|end| **end >= cut).unwrap();
            assert!(
                at_client == [&all[..end], &GOING_AWAY].concat(),
                "split at {cut}: received {} bytes",
                at_client.len()
            );
            assert_eq!(at_replica, b"the client's Close");
        }
    }

    #[tokio::test(start_paused = true)]
    async fn client_writing_to_closed_replica_still_gets_its_last_frames() {
        let (mut client, near) = duplex(64);
        let (mut replica, far) = duplex(1 << 20);
        let cohort = watch::Sender::new(Stage::Serving);
        let member = Member::new(&cohort);
        tokio::spawn(async move { relay(near, far, true, &member).await });
        replica.write_all(&frames().concat()).await.unwrap();
        drop(replica);
        client.write_all(b"a ping").await.unwrap();
        let mut got = Vec::new();
        client.read_to_end(&mut got).await.unwrap();
        assert!(got == frames().concat(), "received {} bytes", got.len());
    }

    #[tokio::test(start_paused = true)]
    async fn sends_no_close_frame_after_a_close_or_incomplete_frame() {
        for sent in [&[0x88, 0][..], &[0x82, 9, 1]] {
            assert_eq!(closed_between(sent, &[]).await.0, sent);
        }
    }
}
