//! The sending and receiving halves of a session's streams. A half that is dropped before its end is canceled, because
//! a clean end would imply that all data was sent.

use bytes::{Buf as _, Bytes, BytesMut};
use quinn::{ConnectionError, ReadError, RecvStream, SendStream, VarInt, WriteError};
use tokio::time::timeout;
use web_transport_proto::{error_from_http3, error_to_http3};

use crate::media::{
    limits::{MESSAGE_BYTES_MAX, REORDER_MAX},
    wire::{CANCELLED, Message, Reader},
};

/// Why a stream failed.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum StreamError {
    /// The peer canceled the stream with this code.
    Cancelled(u32),
    /// The session has ended.
    Closed,
    /// The stream contains invalid data.
    Malformed,
}

impl StreamError {
    /// Returns the code for cancelling the stream on the other side of the balancer.
    pub const fn code(self) -> u32 {
        if let Self::Cancelled(code) = self { code } else { CANCELLED }
    }
}

impl From<ConnectionError> for StreamError {
    fn from(_: ConnectionError) -> Self {
        Self::Closed
    }
}

/// How error codes are encoded.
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
    /// The sending half.
    pub sender: Sender,
    /// The receiving half.
    pub receiver: Receiver,
}

impl RequestStream {
    /// Returns the next message. It returns `None` once when the peer finishes sending, and an error if the peer
    /// cancels either half.
    pub async fn next(&mut self) -> Result<Option<Message>, StreamError> {
        tokio::select! {
            biased;
            message = self.receiver.message(), if !self.receiver.has_ended => message,
            error = self.sender.stopped() => Err(error),
        }
    }

    /// Waits until the peer cancels the request.
    pub async fn cancelled(&mut self) {
        while self.next().await.is_ok() {}
    }

    /// Sends a final message and waits until it has arrived. Otherwise the cancellation of the other half could
    /// overtake it.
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

    /// Writes bytes without copying them, and waits if the peer applies backpressure.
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

    /// Finishes the stream after the data written so far.
    pub fn finish(&mut self) {
        self.is_finished = true;
        let _ = self.stream.finish();
    }

    /// Cancels the stream unless it is finished.
    pub fn cancel(&mut self, code: u32) {
        if !self.is_finished {
            let _ = self.stream.reset(self.codes.encode(code));
        }
    }

    /// Waits until the peer asks to stop the stream.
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

/// The receiving half. Its reads are cancel safe.
pub struct Receiver {
    stream: RecvStream,
    codes: Codes,
    /// The expected WebTransport prefix, until it has been received.
    prefix: Option<Bytes>,
    /// The received part of a message or header.
    buffer: BytesMut,
    has_ended: bool,
}

impl Receiver {
    pub(super) fn new(stream: RecvStream, codes: Codes, prefix: Option<Bytes>) -> Self {
        Self { stream, codes, prefix, buffer: BytesMut::new(), has_ended: false }
    }

    /// Waits until `read` has enough bytes to parse a value, and leaves the bytes in the buffer. Returns the value and
    /// its length in bytes, or `None` at the end of the stream.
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

    /// Like `peek`, but consumes the bytes.
    pub async fn read<T>(&mut self, read: impl Fn(&mut Reader<'_>) -> Option<T>) -> Result<Option<T>, StreamError> {
        let Some((value, length)) = self.peek(read).await? else { return Ok(None) };
        self.buffer.advance(length);
        Ok(Some(value))
    }

    /// Returns the next message, or `None` at the end of the stream.
    pub async fn message(&mut self) -> Result<Option<Message>, StreamError> {
        self.read(Message::read).await
    }

    /// Takes the peeked bytes and any others that are in the buffer.
    pub fn take_peeked(&mut self) -> BytesMut {
        std::mem::take(&mut self.buffer)
    }

    /// Fills `chunks` with the data that follows the buffer. Returns the number of chunks, or `None` at the end of the
    /// stream.
    pub async fn chunks(&mut self, chunks: &mut [Bytes]) -> Result<Option<usize>, StreamError> {
        let count = self.stream.read_chunks(chunks).await.map_err(|error| match error {
            ReadError::Reset(code) => StreamError::Cancelled(self.codes.decode(code)),
            _ => StreamError::Closed,
        })?;
        self.has_ended = count.is_none();
        Ok(count)
    }

    /// Reads and discards the rest of the stream. Control streams, including those of HTTP/3, must not be canceled.
    pub async fn ignore(mut self) {
        self.skip_to_end().await;
    }

    pub(in crate::media) async fn skip_to_end(&mut self) {
        while let Ok(Some(_)) = self.chunks(&mut [Bytes::new()]).await {}
    }

    /// Cancels the stream.
    pub fn cancel(&mut self, code: u32) {
        let _ = self.stream.stop(self.codes.encode(code));
    }
}

impl Drop for Receiver {
    fn drop(&mut self) {
        self.cancel(CANCELLED);
    }
}
