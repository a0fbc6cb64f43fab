//! An operator's requests to a console, as its script sends them.

use std::{
    io::{BufRead as _, BufReader, Read as _, Write as _},
    net::TcpStream,
};

use serde_json::Value;

use crate::{hosts::Hosts, wait::PATIENCE};

/// The user who opens the consoles of the tests.
pub const USER: &str = "ann";

/// The address with a key that `console --web` gives [`USER`] on a host.
#[track_caller]
pub fn operator_url(hosts: &Hosts, host: usize) -> String {
    let output = hosts.command(host, &["--json", "console", "--web"]).env("USER", USER).output().unwrap();
    let answer: Value = serde_json::from_slice(&output.stdout).unwrap_or_default();
    answer["data"]["operator_url"].as_str().unwrap_or_else(|| panic!("{output:?}")).to_owned()
}

/// Somebody who sends requests to a console. An empty key or origin is left out of them.
#[derive(Clone)]
pub struct Caller {
    /// As `http://127.0.0.1:PORT`.
    pub console: String,
    origin: String,
    key: String,
}

impl Caller {
    /// The console's own page, in a browser that has opened this address.
    #[track_caller]
    pub fn at(operator_url: &str) -> Self {
        let (console, key) = operator_url.split_once("/#key=").expect("the address has a key");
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

    pub fn get(&self, address: &str) -> Answer {
        self.send("GET", address, "")
    }

    pub fn post(&self, address: &str, form: &str) -> Answer {
        self.send("POST", address, form)
    }

    /// The name by which the console knows the key, or null for a reader.
    #[track_caller]
    pub fn name(&self) -> Value {
        let answer: Value = serde_json::from_str(&self.post("/operator", "").text()).unwrap();
        answer["data"]["operator"].clone()
    }

    /// Opens the form at an address, and returns what its main button sends beside the inputs.
    #[track_caller]
    pub fn open_form(&self, address: &str) -> String {
        let page = self.get(address).text();
        let (_, rest) = page.split_once("name=\"stamp\" value=\"").unwrap_or_else(|| panic!("{address}: {page}"));
        let (stamp, _) = rest.split_once('"').unwrap();
        format!("step=run&stamp={stamp}")
    }

    /// Opens the form at an address, and sends it with these inputs.
    #[track_caller]
    pub fn submit(&self, address: &str, inputs: &str) -> Answer {
        self.post(address, &format!("{}&{inputs}", self.open_form(address)))
    }

    fn send(&self, method: &str, address: &str, form: &str) -> Answer {
        let host = self.console.trim_start_matches("http://");
        // With HTTP/1.0 a stream has no chunks, and ends with its connection.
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
        stream.set_read_timeout(Some(PATIENCE)).unwrap();
        stream.write_all(format!("{}\r\n\r\n{form}", lines.join("\r\n")).as_bytes()).unwrap();
        let mut body = BufReader::new(stream);
        let mut head = String::new();
        while !head.ends_with("\r\n\r\n") {
            assert_ne!(body.read_line(&mut head).unwrap(), 0, "{method} {address} has no answer");
        }
        let status = head.split(' ').nth(1).unwrap().parse().unwrap();
        Answer { request: format!("{method} {address}"), status, body, events: String::new() }
    }
}

/// An answer whose body is still to be read.
pub struct Answer {
    request: String,
    status: u16,
    body: BufReader<TcpStream>,
    /// Those that were read, for the message of a failure.
    events: String,
}

impl Answer {
    /// The whole body of an answer that is no refusal.
    #[track_caller]
    pub fn text(mut self) -> String {
        let mut text = String::new();
        self.body.read_to_string(&mut text).unwrap();
        assert_eq!(self.status, 200, "{}: {text}", self.request);
        text
    }

    #[track_caller]
    pub fn refused(self, status: u16, code: &str) {
        // Checked first, since a stream that was wrongly opened would never end.
        assert_eq!(self.status, status, "{}", self.request);
        let answer: Value = serde_json::from_reader(self.body).unwrap();
        assert_eq!(answer["error"]["code"], code, "{}: {answer}", self.request);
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

    /// Waits for the end of the command, which must have done its work.
    #[track_caller]
    pub fn done(mut self) {
        let ended = self.event("ended");
        assert_eq!(ended["is_done"], true, "{}:\n{}", self.request, self.events);
    }
}
