//! An answer that the engine sends bit by bit.

use std::time::Duration;

use bytes::{Bytes, BytesMut};
use http_body_util::BodyExt as _;
use hyper::body::Incoming;
use postroad_actors::ports::engine::EngineError;
use serde_json::Value;

use super::{Client, Message, multiplexed};

/// The longest line of JSON. An event with all labels of its container takes a few KiB.
const LINE_BYTES_MAX: usize = 1 << 20;

#[derive(Debug)]
pub struct Stream {
    client: Client,
    body: Incoming,
    pause_max: Duration,
    /// What has come after the last line or message.
    rest: BytesMut,
}

impl Stream {
    pub(super) fn new(client: Client, body: Incoming, pause_max: Duration) -> Self {
        Self { client, body, pause_max, rest: BytesMut::new() }
    }

    /// Lets the engine be silent for any time from now on.
    #[must_use]
    pub fn patient(self) -> Self {
        Self { pause_max: Duration::MAX, ..self }
    }

    /// The next bytes; nothing at the end.
    ///
    /// # Errors
    /// When the connection breaks, or nothing comes in time.
    pub async fn chunk(&mut self) -> Result<Option<Bytes>, EngineError> {
        let client = &self.client;
        let body = &mut self.body;
        let next = async {
            while let Some(frame) = body.frame().await {
                if let Ok(data) = frame.map_err(|error| client.broken(&error))?.into_data() {
                    return Ok(Some(data));
                }
            }
            Ok(None)
        };
        client.within(self.pause_max, next).await
    }

    /// The next messages of a container's or a command's output, as many as have come; none at the end.
    pub(crate) async fn messages(&mut self) -> Result<Vec<Message>, EngineError> {
        let mut messages = Vec::new();
        loop {
            let chunk = self.chunk().await?;
            let has_ended = chunk.is_none();
            self.rest.extend_from_slice(&chunk.unwrap_or_default());
            while let Some(message) =
                multiplexed::take(&mut self.rest, has_ended).map_err(|error| self.client.broken(&error))?
            {
                messages.push(message);
            }
            if has_ended || !messages.is_empty() {
                return Ok(messages);
            }
        }
    }

    /// The next line of JSON; nothing at the end.
    ///
    /// # Errors
    /// As [`Self::chunk`], and when a line is too long or no JSON.
    pub async fn line(&mut self) -> Result<Option<Value>, EngineError> {
        loop {
            let line = match self.rest.iter().position(|byte| *byte == b'\n') {
                Some(end) => self.rest.split_to(end + 1),
                None if self.rest.len() > LINE_BYTES_MAX => return Err(self.client.broken(&"a line has no end")),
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
                return serde_json::from_slice(&line).map(Some).map_err(|error| self.client.broken(&error));
            }
        }
    }
}
