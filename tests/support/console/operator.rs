//! Sends an operator's requests to a console, the same way the console's script does.

use std::{
    io::{BufRead as _, BufReader, Read as _, Write as _},
    net::TcpStream,
    time::Instant,
};

use serde_json::Value;

use crate::{hosts::Hosts, wait::WAIT_TIMEOUT};

pub use crate::deprecated::in_operator::*;

/// The user who opens the console in tests.
pub const USER: &str = "ann";

/// The URL, including a key, that `console --web` prints for [`USER`] on a host.
#[track_caller]
pub fn operator_url(hosts: &Hosts, host: usize) -> String {
    let output = hosts.command(host, &["--json", "console", "--web"]).env("USER", USER).output().unwrap();
    let response: Value = serde_json::from_slice(&output.stdout).unwrap_or_default();
    response["data"]["operator_url"].as_str().unwrap_or_else(|| panic!("{output:?}")).to_owned()
}

/// A client of the console. An empty key or origin is omitted from its requests.
#[derive(Clone)]
pub struct Caller {
    /// The base URL, in the form `http://127.0.0.1:PORT`.
    pub console: String,
    origin: String,
    key: String,
}

impl Caller {
    /// A caller that acts like the console's own page in a browser that has opened this URL.
    #[track_caller]
    pub fn at(operator_url: &str) -> Self {
        let (console, key) = operator_url.split_once("/#key=").expect("the URL should contain a key");
        Self { console: console.to_owned(), origin: console.to_owned(), key: key.to_owned() }
    }

    #[must_use]
    pub fn with_key(&self, key: &str) -> Self {
        Self { key: key.to_owned(), ..self.clone() }
    }

    #[must_use]
    pub fn with_origin(&self, origin: &str) -> Self {
        Self { origin: origin.to_owned(), ..self.clone() }
    }

    pub fn get(&self, address: &str) -> PendingResponse {
        self.send("GET", address, "")
    }

    pub fn post(&self, address: &str, form: &str) -> PendingResponse {
        self.send("POST", address, form)
    }

    /// The operator name that the console associates with the key, or null for a read-only client.
    #[track_caller]
    pub fn name(&self) -> Value {
        let response: Value = serde_json::from_str(&self.post("/operator", "").text()).unwrap();
        response["data"]["operator"].clone()
    }

    /// Opens the form at `address`, and returns the fields that its main button submits in addition to the inputs.
    #[track_caller]
    pub fn open_form(&self, address: &str) -> String {
        let page = self.get(address).text();
        let (_, rest) = page.split_once("name=\"stamp\" value=\"").unwrap_or_else(|| panic!("{address}: {page}"));
        let (stamp, _) = rest.split_once('"').unwrap();
        format!("step=run&stamp={stamp}")
    }

    /// Opens the form at `address`, and submits it with these inputs.
    #[track_caller]
    pub fn submit(&self, address: &str, inputs: &str) -> PendingResponse {
        self.post(address, &format!("{}&{inputs}", self.open_form(address)))
    }

    fn send(&self, method: &str, address: &str, form: &str) -> PendingResponse {
        let host = self.console.trim_start_matches("http://");
        // With HTTP/1.0, a streamed response is not chunked and ends when the connection closes.
        let mut lines = vec![
            format!("{method} {address} HTTP/1.0"),
            format!("Host: {host}"),
            format!("Content-Length: {}", form.len()),
        ];
        if !self.origin.is_empty() {
            lines.push(format!("Origin: {}", self.origin));
        }
        if !self.key.is_empty() {
            lines.push(format!("Authorization: Bearer {}", self.key));
        }
        let mut stream = TcpStream::connect(host).unwrap();
        stream.set_read_timeout(Some(WAIT_TIMEOUT)).unwrap();
        stream.write_all(format!("{}\r\n\r\n{form}", lines.join("\r\n")).as_bytes()).unwrap();
        let mut body = BufReader::new(stream);
        let mut head = String::new();
        while !head.ends_with("\r\n\r\n") {
            assert_ne!(body.read_line(&mut head).unwrap(), 0, "no response to {method} {address}");
        }
        let status = head.split(' ').nth(1).unwrap().parse().unwrap();
        PendingResponse { request: format!("{method} {address}"), status, body, events: String::new() }
    }
}

/// A response whose body has not been read yet.
pub struct PendingResponse {
    request: String,
    status: u16,
    body: BufReader<TcpStream>,
    /// The events read so far, for failure messages.
    events: String,
}

impl PendingResponse {
    /// Returns the complete body, whatever the status is.
    pub fn body(mut self) -> String {
        let mut text = String::new();
        self.body.read_to_string(&mut text).unwrap();
        text
    }

    /// Returns the complete body, and asserts that the status is 200.
    #[track_caller]
    pub fn text(mut self) -> String {
        let mut text = String::new();
        self.body.read_to_string(&mut text).unwrap();
        assert_eq!(self.status, 200, "{}: {text}", self.request);
        text
    }

    #[track_caller]
    pub fn refused(self, status: u16, code: &str) {
        // Check the status first, because a stream that was opened by mistake would never end.
        assert_eq!(self.status, status, "{}", self.request);
        let response: Value = serde_json::from_reader(self.body).unwrap();
        assert_eq!(response["error"]["code"], code, "{}: {response}", self.request);
    }

    /// The next event of this kind: `line`, `question`, `waiting` or `ended`.
    #[track_caller]
    pub fn event(&mut self, kind: &str) -> Value {
        loop {
            let mut line = String::new();
            let length = self.body.read_line(&mut line).unwrap_or_default();
            self.events.push_str(&line);
            assert!(self.status == 200 && length > 0, "{} has no {kind}:\n{}", self.request, self.events);
            let event: Value = serde_json::from_str(&line).unwrap();
            if let Some(found) = event.get(kind) {
                return found.clone();
            }
        }
    }

    /// Reads a stream until it has sent this text.
    #[track_caller]
    pub fn await_text(&mut self, text: &str) {
        let deadline = Instant::now() + WAIT_TIMEOUT;
        while !self.events.contains(text) {
            let length = self.body.read_line(&mut self.events).unwrap_or_default();
            assert!(length > 0 && Instant::now() < deadline, "{} has no {text}:\n{}", self.request, self.events);
        }
    }

    /// Reads a stream until the console ends it.
    #[track_caller]
    pub fn await_end(mut self) {
        let deadline = Instant::now() + WAIT_TIMEOUT;
        while self.body.read_line(&mut String::new()).expect("the stream should end") > 0 {
            assert!(Instant::now() < deadline, "{} does not end", self.request);
        }
    }

    /// Waits for the command to finish, and asserts that it succeeded.
    #[track_caller]
    pub fn done(mut self) {
        let ended = self.event("ended");
        assert_eq!(ended["is_done"], true, "{}:\n{}", self.request, self.events);
    }
}
