//! Reads a stream of small objects into a local buffer while its destination is slow, so that they do not pile up in
//! quinn.
//!
//! quinn may close an entire connection if more than 2,048 frames of one stream are unread. Only small frames fit in a
//! stream's window in such numbers, so a stream of large frames is left to flow control. Data that is read ahead still
//! counts against the session's window, which limits its size.

use std::collections::VecDeque;

use bytes::Bytes;

use super::{
    limits::STREAM_WINDOW_BYTES,
    session::{Receiver, Session, StreamError},
};

/// The frame size that is safe to leave unread. A stream window that is full of such frames holds only half as many
/// frames as quinn allows.
const SAFE_FRAME_BYTES: usize = STREAM_WINDOW_BYTES as usize / 1_024;

/// Reading ahead stops once `surplus` reaches this value, because the stream's frames are then large enough to leave to
/// flow control. It is about 100 full packets, so that a single burst is not enough.
const LARGE_SURPLUS_BYTES: usize = 64 << 10;

/// Memory is released in blocks of about this size.
const BLOCK_BYTES: usize = 16 << 10;

pub(super) struct ReadAhead<'a> {
    pub(super) stream: Receiver,
    session: &'a Session,
    blocks: VecDeque<Vec<u8>>,
    /// How the stream ended after those blocks.
    end: Option<Result<(), StreamError>>,
    /// The total number of bytes by which recent frames exceeded [`SAFE_FRAME_BYTES`].
    surplus: usize,
}

impl<'a> ReadAhead<'a> {
    pub(super) const fn new(stream: Receiver, session: &'a Session) -> Self {
        Self { stream, session, blocks: VecDeque::new(), end: None, surplus: 0 }
    }

    /// See [`Receiver::chunks`].
    pub(super) async fn chunks(&mut self, chunks: &mut [Bytes]) -> Result<Option<usize>, StreamError> {
        if let Some(block) = self.blocks.pop_front() {
            self.session.count_read_ahead(|bytes| bytes - block.len());
            chunks[0] = block.into();
            return Ok(Some(1));
        }
        match self.end {
            Some(end) => end.map(|()| None),
            None => self.receive(chunks).await,
        }
    }

    /// Reads ahead until `wait` completes.
    pub(super) async fn during<T>(&mut self, wait: impl Future<Output = T>) -> T {
        tokio::pin!(wait);
        while self.end.is_none() && self.surplus < LARGE_SURPLUS_BYTES {
            let mut chunk = [Bytes::new()];
            let received = tokio::select! {
                biased;
                result = &mut wait => return result,
                received = self.receive(&mut chunk) => received,
            };
            match received {
                Ok(Some(_)) => self.keep(&chunk[0]),
                end => self.end = Some(end.map(drop)),
            }
        }
        wait.await
    }

    async fn receive(&mut self, chunks: &mut [Bytes]) -> Result<Option<usize>, StreamError> {
        let count = self.stream.chunks(chunks).await?;
        for chunk in &chunks[..count.unwrap_or(0)] {
            self.surplus = (self.surplus + chunk.len()).saturating_sub(SAFE_FRAME_BYTES).min(2 * LARGE_SURPLUS_BYTES);
        }
        Ok(count)
    }

    fn keep(&mut self, chunk: &[u8]) {
        self.session.count_read_ahead(|bytes| bytes + chunk.len());
        match self.blocks.back_mut() {
            Some(block) if block.len() + chunk.len() <= BLOCK_BYTES => block.extend_from_slice(chunk),
            _ => self.blocks.push_back(chunk.to_vec()),
        }
    }
}

impl Drop for ReadAhead<'_> {
    fn drop(&mut self) {
        for block in &self.blocks {
            self.session.count_read_ahead(|bytes| bytes - block.len());
        }
    }
}
