//! A line-based MCP transport over stdin and stdout.
//!
//! The library's own transport would break scripts that pipe requests in. It abandons pending responses 5 s after EOF,
//! and drops a final line that has no newline.

use std::{
    collections::HashSet,
    future::{pending, ready},
    io::{self, BufRead as _, Read as _, Write as _},
    thread,
};

use postroad_host::output::errors::Failure;
use rmcp::{
    ErrorData, RoleServer,
    model::{ClientJsonRpcMessage, ClientNotification, JsonRpcMessage, RequestId, ServerJsonRpcMessage},
    transport::Transport,
};
use serde::Deserialize as _;
use serde_json::{Value, json};
use tokio::sync::{mpsc, oneshot};

/// The maximum message size, several times the size of the largest workload.
const LINE_BYTES_MAX: u64 = 64 << 10;

/// The maximum number of in-flight requests, each of which may be a process. Additional requests wait in the pipe.
const OPEN_MAX: usize = 32;

/// The protocol revision for a client that does not specify one.
const DEFAULT_PROTOCOL: &str = "2025-06-18";

pub(super) struct StdioTransport {
    lines: mpsc::Receiver<Vec<u8>>,
    /// The requests that are in flight.
    open: HashSet<RequestId>,
    is_output_closed: bool,
}

/// A handle to the reader thread. It is never joined, because a blocking read cannot be cancelled.
pub(super) struct Reader(oneshot::Receiver<Failure>);

impl Reader {
    /// Returns the error that stopped the thread before EOF, if any.
    pub(super) fn failure(mut self) -> Option<Failure> {
        self.0.try_recv().ok()
    }
}

impl StdioTransport {
    pub(super) fn start() -> (Self, Reader) {
        let (sender, lines) = mpsc::channel(1);
        let (failed, failure) = oneshot::channel();
        thread::spawn(move || {
            if let Err(failure) = read_lines(&sender) {
                let _ = failed.send(failure);
            }
        });
        (Self { lines, open: HashSet::new(), is_output_closed: false }, Reader(failure))
    }

    fn write(&mut self, message: &ServerJsonRpcMessage) -> io::Result<()> {
        let written = writeln!(io::stdout(), "{}", serde_json::to_string(message)?);
        self.is_output_closed |= written.is_err();
        written
    }

    /// Parses a line. If it is invalid, sends an error to the client, unless the client expects no response.
    fn parse(&mut self, line: &[u8]) -> Option<ClientJsonRpcMessage> {
        let (error, id) = match serde_json::from_slice(line) {
            Ok(Value::Object(mut fields)) => {
                // Scripts often omit this constant field.
                fields.entry("jsonrpc").or_insert_with(|| json!("2.0"));
                let mut message = Value::Object(fields);
                complete_handshake(&mut message);
                match ClientJsonRpcMessage::deserialize(&message) {
                    Ok(message) => return Some(message),
                    Err(error) => (
                        ErrorData::invalid_request(error.to_string(), None),
                        RequestId::deserialize(message.get("id")?).ok(),
                    ),
                }
            }
            Ok(_) => (ErrorData::invalid_request("a message must be one JSON object", None), None),
            Err(_) => (ErrorData::parse_error("invalid JSON", None), None),
        };
        // Ignore the error, because a closed stdout ends the session anyway.
        let _ = self.write(&ServerJsonRpcMessage::error(error, id));
        None
    }
}

/// Fills in the `initialize` parameters that a script omitted.
fn complete_handshake(message: &mut Value) {
    if message["method"] != "initialize" {
        return;
    }
    let client = json!({ "name": "unknown", "version": "0" });
    let mut params = json!({ "protocolVersion": DEFAULT_PROTOCOL, "capabilities": {}, "clientInfo": client });
    for (name, value) in message["params"].as_object().into_iter().flatten() {
        params[name] = value.clone();
    }
    message["params"] = params;
}

fn read_lines(lines: &mpsc::Sender<Vec<u8>>) -> Result<(), Failure> {
    loop {
        let mut line = Vec::new();
        let length = io::stdin().lock().take(LINE_BYTES_MAX).read_until(b'\n', &mut line).unwrap_or(0);
        if length as u64 == LINE_BYTES_MAX {
            return Err(Failure::usage(format!("message too large: it must be smaller than {LINE_BYTES_MAX} bytes"))
                .hint("Send one message per line"));
        }
        if length == 0 || (!line.trim_ascii().is_empty() && lines.blocking_send(line).is_err()) {
            return Ok(());
        }
    }
}

impl Transport<RoleServer> for StdioTransport {
    type Error = io::Error;

    fn send(&mut self, message: ServerJsonRpcMessage) -> impl Future<Output = io::Result<()>> + Send + 'static {
        let id = match &message {
            JsonRpcMessage::Response(response) => Some(&response.id),
            JsonRpcMessage::Error(error) => error.id.as_ref(),
            _ => None,
        };
        self.open.retain(|open| Some(open) != id);
        ready(self.write(&message))
    }

    /// Returns the client's next message. If in-flight requests must finish first, this future never completes. Sending
    /// a response also needs `self`, so the caller drops the future and then calls this again.
    async fn receive(&mut self) -> Option<ClientJsonRpcMessage> {
        while !self.is_output_closed {
            if self.open.len() >= OPEN_MAX {
                return pending().await;
            }
            let Some(line) = self.lines.recv().await else {
                return if self.open.is_empty() { None } else { pending().await };
            };
            let Some(message) = self.parse(&line) else { continue };
            match &message {
                JsonRpcMessage::Request(request) => {
                    self.open.insert(request.id.clone());
                }
                JsonRpcMessage::Notification(note) => {
                    if let ClientNotification::CancelledNotification(cancelled) = &note.notification {
                        self.open.retain(|open| Some(open) != cancelled.params.request_id.as_ref());
                    }
                }
                _ => {}
            }
            return Some(message);
        }
        None
    }

    fn close(&mut self) -> impl Future<Output = io::Result<()>> + Send {
        ready(Ok(()))
    }
}
