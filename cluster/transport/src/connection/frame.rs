//! Message framing on QUIC streams.
//!
//! A request consists of the message length, the caller's timeout and the message. A response consists of the length
//! and the message. All numbers are big-endian.

use std::time::Duration;

use postroad_core::limits::MESSAGE_BYTES_MAX;
use quinn::{ReadError, ReadExactError, RecvStream, SendStream, VarInt, WriteError};

/// Why a stream was reset or stopped.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[repr(u32)]
pub(crate) enum StreamCode {
    /// The caller stopped waiting.
    Abandoned = 1,
    /// The bytes could not be decoded.
    Malformed = 2,
    /// The request handler failed.
    Failed = 3,
}

impl StreamCode {
    pub(crate) const fn number(self) -> VarInt {
        VarInt::from_u32(self as u32)
    }
}

/// Why a message could not be received or sent.
#[derive(Clone, Debug)]
pub(crate) enum FrameError {
    /// The stream ended in the middle of the message.
    Short,
    /// The message exceeds the size limit or its declared length.
    TooLong(usize),
    /// The other end reset or stopped the stream.
    Aborted(VarInt),
    /// The connection has ended.
    Lost(quinn::ConnectionError),
}

impl From<ReadError> for FrameError {
    fn from(error: ReadError) -> Self {
        match error {
            ReadError::Reset(code) => Self::Aborted(code),
            ReadError::ConnectionLost(error) => Self::Lost(error),
            ReadError::ClosedStream | ReadError::IllegalOrderedRead | ReadError::ZeroRttRejected => Self::Short,
        }
    }
}

impl From<ReadExactError> for FrameError {
    fn from(error: ReadExactError) -> Self {
        match error {
            ReadExactError::FinishedEarly(_) => Self::Short,
            ReadExactError::ReadError(error) => error.into(),
        }
    }
}

impl From<WriteError> for FrameError {
    fn from(error: WriteError) -> Self {
        match error {
            WriteError::Stopped(code) => Self::Aborted(code),
            WriteError::ConnectionLost(error) => Self::Lost(error),
            WriteError::ClosedStream | WriteError::ZeroRttRejected => Self::Short,
        }
    }
}

/// Both halves of a stream. Dropping an unfinished stream resets both, so a partial message never looks complete.
pub(crate) struct Stream {
    pub(crate) send: SendStream,
    pub(crate) receive: RecvStream,
    /// The reset code to send if the stream is dropped.
    pub(crate) on_drop: Option<StreamCode>,
}

impl Stream {
    pub(crate) fn new((send, receive): (SendStream, RecvStream), on_drop: StreamCode) -> Self {
        Self { send, receive, on_drop: Some(on_drop) }
    }

    pub(crate) async fn write_request(&mut self, message: &[u8], wait: Duration) -> Result<(), FrameError> {
        let wait_ms = u32::try_from(wait.as_millis()).unwrap_or(u32::MAX);
        self.write([&length(message)[..], &wait_ms.to_be_bytes(), message].concat()).await
    }

    pub(crate) async fn write_response(&mut self, message: &[u8]) -> Result<(), FrameError> {
        self.write([&length(message)[..], message].concat()).await
    }

    /// Writes everything in a single call. Each write wakes the connection, which might send it as a separate packet.
    async fn write(&mut self, all: Vec<u8>) -> Result<(), FrameError> {
        self.send.write_chunk(all.into()).await?;
        self.send.finish().map_err(|_| FrameError::Short)
    }

    /// Reads a request's message length and the caller's timeout.
    pub(crate) async fn read_request_head(&mut self) -> Result<(usize, Duration), FrameError> {
        let length = self.read_length().await?;
        let mut wait_ms = [0; 4];
        self.receive.read_exact(&mut wait_ms).await?;
        Ok((length, Duration::from_millis(u32::from_be_bytes(wait_ms).into())))
    }

    pub(crate) async fn read_length(&mut self) -> Result<usize, FrameError> {
        let mut length = [0; 4];
        self.receive.read_exact(&mut length).await?;
        let length = u32::from_be_bytes(length) as usize;
        if length > MESSAGE_BYTES_MAX { Err(FrameError::TooLong(length)) } else { Ok(length) }
    }

    /// Reads a message and the end of the stream after it.
    pub(crate) async fn read_message(&mut self, length: usize) -> Result<Vec<u8>, FrameError> {
        // The length is untrusted, so allocate memory only as the bytes arrive.
        let mut message = Vec::with_capacity(length.min(64 << 10));
        while message.len() < length {
            let chunk = self.receive.read_chunk(length - message.len(), true).await?.ok_or(FrameError::Short)?;
            message.extend_from_slice(&chunk.bytes);
        }
        if self.receive.read_chunk(1, true).await?.is_some() {
            return Err(FrameError::TooLong(length + 1));
        }
        Ok(message)
    }

    /// Resets both halves of the stream with `code`.
    pub(crate) fn reset(&mut self, code: StreamCode) {
        self.on_drop = None;
        let _ = self.send.reset(code.number());
        let _ = self.receive.stop(code.number());
    }
}

impl Drop for Stream {
    fn drop(&mut self) {
        if let Some(code) = self.on_drop {
            self.reset(code);
        }
    }
}

fn length(message: &[u8]) -> [u8; 4] {
    u32::try_from(message.len()).unwrap_or(u32::MAX).to_be_bytes()
}

/// Sends a request on a new stream and reads the response. The caller must enforce the timeout. Dropping the future
/// cancels the request.
pub(crate) async fn send_request(
    quinn: &quinn::Connection,
    request: &[u8],
    wait: Duration,
) -> Result<Vec<u8>, FrameError> {
    if request.len() > MESSAGE_BYTES_MAX {
        return Err(FrameError::TooLong(request.len()));
    }
    let mut stream = Stream::new(quinn.open_bi().await.map_err(FrameError::Lost)?, StreamCode::Abandoned);
    stream.write_request(request, wait).await?;
    let length = stream.read_length().await?;
    let response = stream.read_message(length).await?;
    stream.on_drop = None;
    Ok(response)
}
