//! The two halves of a session's streams. One that is dropped before its end is cancelled: a clean end would claim that all
//! was sent.

use bytes::{Buf as _, Bytes, BytesMut};
use quinn::{ConnectionError, ReadError, RecvStream, SendStream, VarInt, WriteError};
use tokio::time::timeout;
use web_transport_proto::{error_from_http3, error_to_http3};

use crate::media::{
    limits::{MESSAGE_BYTES_MAX, REORDER_MAX},
    wire::{CANCELLED, Message, Reader},
};

/// Why a stream does not go on.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum StreamError {
    /// The other end has given it up with this code.
    Cancelled(u32),
    /// Its session has ended.
    Closed,
    /// It holds something else than it should.
    Malformed,
}

impl StreamError {
    /// The code for the stream that this one is passed on to.
    pub const fn code(self) -> u32 {
        if let Self::Cancelled(code) = self { code } else { CANCELLED }
    }
}

impl From<ConnectionError> for StreamError {
    fn from(_: ConnectionError) -> Self {
        Self::Closed
    }
}

/// How error codes are written.
#[derive(Clone, Copy)]
pub(super) enum Codes {
    Quic,
    WebTransport,
}

impl Codes {
    pub(super) fn encode(self, code: u32) -> VarInt {
        match self {
            Self::Quic => code.into(),
            Self::WebTransport => VarInt::from_u64(error_to_http3(code)).expect("HTTP/3's codes have 47 bits"),
        }
    }

    pub(super) fn decode(self, code: VarInt) -> u32 {
        let code = match self {
            Self::Quic => code.into_inner().try_into().ok(),
            Self::WebTransport => error_from_http3(code.into_inner()),
        };
        code.unwrap_or(CANCELLED)
    }
}

pub struct RequestStream {
    /// What this end sends.
    pub sender: Sender,
    /// What the other one does.
    pub receiver: Receiver,
}

impl RequestStream {
    /// The next message; nothing, once, when the other end sends no more. It may cancel either half alone.
    pub async fn next(&mut self) -> Result<Option<Message>, StreamError> {
        tokio::select! {
            biased;
            message = self.receiver.message(), if !self.receiver.has_ended => message,
            error = self.sender.stopped() => Err(error),
        }
    }

    /// Waits until the other end gives the request up.
    pub async fn cancelled(&mut self) {
        while self.next().await.is_ok() {}
    }

    /// Sends the last message, and waits until it has arrived: the cancellation of the other half would overtake it.
    pub async fn end_with(&mut self, message: &Message) {
        if self.sender.send(message).await.is_ok() {
            self.sender.finish();
            let _ = timeout(REORDER_MAX, self.sender.stream.stopped()).await;
        }
    }
}

/// The sending half.
pub struct Sender {
    stream: SendStream,
    codes: Codes,
    is_finished: bool,
}

impl Sender {
    pub(super) const fn new(stream: SendStream, codes: Codes) -> Self {
        Self { stream, codes, is_finished: false }
    }

    /// Writes bytes without copying them, and waits while the other end takes no more.
    pub async fn write(&mut self, chunks: &mut [Bytes]) -> Result<(), StreamError> {
        self.stream.write_all_chunks(chunks).await.map_err(|error| match error {
            WriteError::Stopped(code) => StreamError::Cancelled(self.codes.decode(code)),
            _ => StreamError::Closed,
        })
    }

    /// Writes a message.
    pub async fn send(&mut self, message: &Message) -> Result<(), StreamError> {
        self.write(&mut [message.encode().ok_or(StreamError::Malformed)?.into()]).await
    }

    /// Ends it after what was written.
    pub fn finish(&mut self) {
        self.is_finished = true;
        let _ = self.stream.finish();
    }

    /// Gives it up, unless it is finished.
    pub fn cancel(&mut self, code: u32) {
        if !self.is_finished {
            let _ = self.stream.reset(self.codes.encode(code));
        }
    }

    /// Waits until the other end wants no more of it.
    pub async fn stopped(&self) -> StreamError {
        match self.stream.stopped().await {
            Ok(Some(code)) => StreamError::Cancelled(self.codes.decode(code)),
            Ok(None) => std::future::pending().await,
            Err(_) => StreamError::Closed,
        }
    }
}

impl Drop for Sender {
    fn drop(&mut self) {
        self.cancel(CANCELLED);
    }
}

/// The receiving half. Nothing is lost when a wait for it is given up.
pub struct Receiver {
    stream: RecvStream,
    codes: Codes,
    /// WebTransport's prefix, until it has come.
    prefix: Option<Bytes>,
    /// What has come of a message or header.
    buffer: BytesMut,
    has_ended: bool,
}

impl Receiver {
    pub(super) fn new(stream: RecvStream, codes: Codes, prefix: Option<Bytes>) -> Self {
        Self { stream, codes, prefix, buffer: BytesMut::new(), has_ended: false }
    }

    /// Waits until `read` finds enough bytes, and leaves them in the buffer. Returns the value and the number of bytes
    /// that it takes, or `None` at the end of the stream.
    pub async fn peek<T>(
        &mut self,
        read: impl Fn(&mut Reader<'_>) -> Option<T>,
    ) -> Result<Option<(T, usize)>, StreamError> {
        loop {
            if let Some(prefix) = self.prefix.take_if(|prefix| self.buffer.starts_with(prefix)) {
                self.buffer.advance(prefix.len());
            }
            let mut reader = Reader(&self.buffer);
            if let Some(prefix) = &self.prefix {
                if !prefix.starts_with(&self.buffer) {
                    return Err(StreamError::Malformed);
                }
            } else if let Some(value) = read(&mut reader) {
                return Ok(Some((value, self.buffer.len() - reader.0.len())));
            }
            let mut chunk = [Bytes::new()];
            if self.buffer.len() > MESSAGE_BYTES_MAX || self.chunks(&mut chunk).await?.is_none() {
                return if self.buffer.is_empty() { Ok(None) } else { Err(StreamError::Malformed) };
            }
            self.buffer.extend_from_slice(&chunk[0]);
        }
    }

    /// The same, and takes the bytes.
    pub async fn read<T>(&mut self, read: impl Fn(&mut Reader<'_>) -> Option<T>) -> Result<Option<T>, StreamError> {
        let Some((value, length)) = self.peek(read).await? else { return Ok(None) };
        self.buffer.advance(length);
        Ok(Some(value))
    }

    /// The next message; nothing at the end of the stream.
    pub async fn message(&mut self) -> Result<Option<Message>, StreamError> {
        self.read(Message::read).await
    }

    /// Takes what was peeked at, and whatever came with it.
    pub fn take_peeked(&mut self) -> BytesMut {
        std::mem::take(&mut self.buffer)
    }

    /// Fills `chunks` with what follows that, and returns how many; nothing at the end of the stream.
    pub async fn chunks(&mut self, chunks: &mut [Bytes]) -> Result<Option<usize>, StreamError> {
        let count = self.stream.read_chunks(chunks).await.map_err(|error| match error {
            ReadError::Reset(code) => StreamError::Cancelled(self.codes.decode(code)),
            _ => StreamError::Closed,
        })?;
        self.has_ended = count.is_none();
        Ok(count)
    }

    /// Reads it to its end. Control streams, also those of HTTP/3, must not be cancelled.
    pub async fn ignore(mut self) {
        self.skip_to_end().await;
    }

    pub(in crate::media) async fn skip_to_end(&mut self) {
        while let Ok(Some(_)) = self.chunks(&mut [Bytes::new()]).await {}
    }

    /// Gives it up.
    pub fn cancel(&mut self, code: u32) {
        let _ = self.stream.stop(self.codes.encode(code));
    }
}

impl Drop for Receiver {
    fn drop(&mut self) {
        self.cancel(CANCELLED);
    }
}
