//! Messages as lines on standard input and output. The library's own transport would break scripts that pipe requests
//! in: it abandons pending answers 5 s after the input has ended, and drops a last line that has no line break.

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

/// The longest message: several times the largest workload.
const LINE_BYTES_MAX: u64 = 64 << 10;

/// The most requests without an answer, each of which may be a process. Further ones wait in the pipe.
const OPEN_MAX: usize = 32;

/// The revision of a client that names none.
const DEFAULT_PROTOCOL: &str = "2025-06-18";

pub(super) struct StdioTransport {
    lines: mpsc::Receiver<Vec<u8>>,
    /// The requests that are neither answered nor cancelled.
    open: HashSet<RequestId>,
    is_output_closed: bool,
}

/// The thread that reads. It is never joined, since a blocking read cannot be cancelled.
pub(super) struct Reader(oneshot::Receiver<Failure>);

impl Reader {
    /// Why it has stopped before the input ended.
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

    /// The message of a line. Where that is none, the client is told so, unless it expects no answer.
    fn parse(&mut self, line: &[u8]) -> Option<ClientJsonRpcMessage> {
        let (error, id) = match serde_json::from_slice(line) {
            Ok(Value::Object(mut fields)) => {
                // Scripts leave out what never varies.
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
            Err(_) => (ErrorData::parse_error("this is not JSON", None), None),
        };
        // A closed output ends the session.
        let _ = self.write(&ServerJsonRpcMessage::error(error, id));
        None
    }
}

/// Adds the parameters of `initialize` that a script has left out.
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
            return Err(Failure::usage(format!("a message has {LINE_BYTES_MAX} bytes or more"))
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

    /// The next message of the client. While open requests must be answered first, this future never completes. Sending
    /// an answer needs `self` too, so the caller drops the future and calls this again.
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
