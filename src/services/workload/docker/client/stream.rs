//! Reads a streaming response from the engine as chunks, output messages or lines of JSON.

use std::time::Duration;

use bytes::{Bytes, BytesMut};
use http_body_util::BodyExt as _;
use hyper::body::Incoming;
use postroad_actors::ports::engine::EngineError;
use serde_json::Value;

use super::{Client, Message, multiplexed};

/// The maximum length of a JSON line. An event that includes all of its container's labels is a few KiB.
const LINE_BYTES_MAX: usize = 1 << 20;

#[derive(Debug)]
pub struct Stream {
    client: Client,
    body: Incoming,
    pause_max: Duration,
    /// Bytes that were received after the last complete line or message.
    rest: BytesMut,
}

impl Stream {
    pub(super) fn new(client: Client, body: Incoming, pause_max: Duration) -> Self {
        Self { client, body, pause_max, rest: BytesMut::new() }
    }

    /// Disables the idle timeout.
    #[must_use]
    pub fn patient(self) -> Self {
        Self { pause_max: Duration::MAX, ..self }
    }

    /// Returns the next chunk, or `None` at the end of the stream.
    ///
    /// # Errors
    /// Fails if the connection breaks or the idle timeout expires.
    pub async fn chunk(&mut self) -> Result<Option<Bytes>, EngineError> {
        let client = &self.client;
        let body = &mut self.body;
        let next = async {
            while let Some(frame) = body.frame().await {
                if let Ok(data) = frame.map_err(|error| client.connection_error(&error))?.into_data() {
                    return Ok(Some(data));
                }
            }
            Ok(None)
        };
        client.with_timeout(self.pause_max, next).await
    }

    /// Returns all output messages that have arrived, waiting for at least one. The list is empty at the end of the
    /// stream.
    pub(crate) async fn messages(&mut self) -> Result<Vec<Message>, EngineError> {
        let mut messages = Vec::new();
        loop {
            let chunk = self.chunk().await?;
            let has_ended = chunk.is_none();
            self.rest.extend_from_slice(&chunk.unwrap_or_default());
            while let Some(message) =
                multiplexed::take(&mut self.rest, has_ended).map_err(|error| self.client.connection_error(&error))?
            {
                messages.push(message);
            }
            if has_ended || !messages.is_empty() {
                return Ok(messages);
            }
        }
    }

    /// Returns the next line of JSON, or `None` at the end of the stream.
    ///
    /// # Errors
    /// Fails like [`Self::chunk`], and also if a line is too long or is not JSON.
    pub async fn line(&mut self) -> Result<Option<Value>, EngineError> {
        loop {
            let line = match self.rest.iter().position(|byte| *byte == b'\n') {
                Some(end) => self.rest.split_to(end + 1),
                None if self.rest.len() > LINE_BYTES_MAX => {
                    return Err(self.client.connection_error(&"a line is too long"));
                }
                None => match self.chunk().await? {
                    Some(chunk) => {
                        self.rest.extend_from_slice(&chunk);
                        continue;
                    }
                    None if self.rest.is_empty() => return Ok(None),
                    None => self.rest.split(),
                },
            };
            if !line.trim_ascii().is_empty() {
                return serde_json::from_slice(&line).map(Some).map_err(|error| self.client.connection_error(&error));
            }
        }
    }
}
