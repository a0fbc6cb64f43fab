//! The framed protocol between the operator's CLI and a replica's host while a command runs on that host. A frame
//! consists of a kind byte, a four-byte length and the payload.
//!
//! The end of input and the exit status are frames too, so an unannounced end of the connection always means that it
//! was interrupted.

use std::io;

use bytes::Bytes;
use postroad_api::{
    envelope,
    types::{CommandStart, WindowSize},
};
use postroad_cluster::workload::container::PinnedImage;
use tokio::io::{AsyncRead, AsyncReadExt as _, AsyncWrite, AsyncWriteExt as _};

use super::exchange::status_of;
use crate::output::errors::Failure;

/// The maximum payload size, which equals the largest message that is read from a container engine.
const CONTENT_BYTES_MAX: usize = 1 << 20;

/// The size of the frame header: kind and length.
const HEAD_BYTES: usize = 5;

/// The minimum size of a write to a command's stream. quinn may close the whole connection once more than 2,048 packets
/// of one stream are unread. A tunnel's 512 KiB window holds only half that many writes of this size.
const WRITE_BYTES_MIN: usize = 512;

#[derive(Clone, Debug, PartialEq)]
pub enum Frame {
    /// The first frame that the host receives. The control node sends it.
    Start(CommandStart),
    /// Sent instead of `Start` when the client is going to upload this image.
    Push(PinnedImage),
    Input(Bytes),
    InputEnd,
    Resize(WindowSize),
    Output(Bytes),
    ErrorOutput(Bytes),
    /// A heartbeat, whose payload is ignored. Unknown frames from a newer release are also decoded as this variant.
    Beat,
    /// The host's final frame, sent after all output.
    Exit(i32),
    /// The host's final frame if the command did not start or its result is unknown.
    Failed(Failure),
}

impl Frame {
    pub async fn write(&self, to: &mut (impl AsyncWrite + Unpin)) -> io::Result<()> {
        to.write_all(&self.encode()?).await
    }

    /// Writes the frame for a reader that may pause: a short write is padded with a [`Frame::Beat`].
    #[doc(hidden)]
    pub async fn write_padded(&self, to: &mut (impl AsyncWrite + Unpin)) -> io::Result<()> {
        let mut bytes = self.encode()?;
        if bytes.len() < WRITE_BYTES_MIN {
            let padding = WRITE_BYTES_MIN.saturating_sub(bytes.len() + HEAD_BYTES);
            bytes.extend(with_head(0, &[0; WRITE_BYTES_MIN][..padding]));
        }
        to.write_all(&bytes).await
    }

    fn encode(&self) -> io::Result<Vec<u8>> {
        let (kind, content): (u8, Bytes) = match self {
            Self::Beat => (0, Bytes::new()),
            Self::Start(start) => (1, serde_json::to_vec(start)?.into()),
            Self::Input(bytes) => (2, bytes.clone()),
            Self::InputEnd => (3, Bytes::new()),
            Self::Resize(size) => (4, serde_json::to_vec(size)?.into()),
            Self::Output(bytes) => (5, bytes.clone()),
            Self::ErrorOutput(bytes) => (6, bytes.clone()),
            Self::Exit(status) => (7, status.to_string().into()),
            Self::Failed(failure) => {
                let status = status_of(failure).as_u16().to_be_bytes();
                (8, [&status[..], failure.envelope().to_string().as_bytes()].concat().into())
            }
            Self::Push(image) => (9, serde_json::to_vec(image)?.into()),
        };
        Ok(with_head(kind, &content))
    }

    /// Reads one frame. Not cancel safe: dropping the future loses a partly read frame.
    pub async fn read(from: &mut (impl AsyncRead + Unpin)) -> io::Result<Self> {
        let malformed = || io::Error::new(io::ErrorKind::InvalidData, "malformed frame");
        let mut head = [0; HEAD_BYTES];
        from.read_exact(&mut head).await?;
        let [kind, length @ ..] = head;
        let length = u32::from_be_bytes(length) as usize;
        if length > CONTENT_BYTES_MAX {
            return Err(malformed());
        }
        let mut content = vec![0; length];
        from.read_exact(&mut content).await?;
        // The parser's own message would quote the peer.
        Ok(match kind {
            1 => Self::Start(serde_json::from_slice(&content).map_err(|_| malformed())?),
            2 => Self::Input(content.into()),
            3 => Self::InputEnd,
            4 => Self::Resize(serde_json::from_slice(&content).map_err(|_| malformed())?),
            5 => Self::Output(content.into()),
            6 => Self::ErrorOutput(content.into()),
            7 => Self::Exit(serde_json::from_slice(&content).map_err(|_| malformed())?),
            8 => {
                let (status, body) = content.split_first_chunk().ok_or_else(malformed)?;
                Self::Failed(envelope::parse(u16::from_be_bytes(*status), body).err().ok_or_else(malformed)?)
            }
            9 => Self::Push(serde_json::from_slice(&content).map_err(|_| malformed())?),
            _ => Self::Beat,
        })
    }
}

fn with_head(kind: u8, content: &[u8]) -> Vec<u8> {
    [&[kind][..], &(content.len() as u32).to_be_bytes(), content].concat()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn frames_round_trip_and_truncated_frames_fail() {
        let size = WindowSize { rows: 24, columns: 300 };
        let start = CommandStart {
            node: "fra-1".to_owned(),
            workload: "db".parse().unwrap(),
            is_one_off: true,
            service: None,
            command: vec!["psql".to_owned()],
            has_input: true,
            terminal: Some(size),
        };
        let bytes = (0..=255).collect::<Bytes>();
        for frame in [
            Frame::Start(start),
            Frame::Push(PinnedImage::default()),
            Frame::Input(bytes.clone()),
            Frame::InputEnd,
            Frame::Resize(size),
            Frame::Output(bytes.clone()),
            Frame::ErrorOutput(bytes),
            Frame::Beat,
            Frame::Exit(137),
            Frame::Failed(Failure::refused("REPLICA_ABSENT", "it has stopped").hint("Start it")),
        ] {
            let mut sent = Vec::new();
            frame.write(&mut sent).await.unwrap();
            assert_eq!(Frame::read(&mut &sent[..]).await.unwrap(), frame);
            for length in 0..sent.len() {
                assert!(Frame::read(&mut &sent[..length]).await.is_err(), "{length} bytes of {frame:?}");
            }
        }
        assert_eq!(Frame::read(&mut &b"\x63\0\0\0\x01x"[..]).await.unwrap(), Frame::Beat);
        for bad in [&b"\x05\xff\xff\xff\xff"[..], b"\x07\0\0\0\0", b"\x08\0\0\0\x01x"] {
            assert_eq!(Frame::read(&mut &bad[..]).await.unwrap_err().kind(), io::ErrorKind::InvalidData);
        }
    }
}
