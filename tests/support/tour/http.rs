//! Minimal HTTP for the tour: a client, a web server, and a proxy that records the traffic between commands and nodes.

use std::{
    io::{self, BufRead, BufReader, IoSlice, Read, Write},
    mem::MaybeUninit,
    net::TcpListener,
    os::{
        fd::AsFd as _,
        unix::net::{UnixListener, UnixStream},
    },
    path::{Path, PathBuf},
    sync::{Arc, Mutex},
    thread,
};

use rustix::net::{SendAncillaryBuffer, SendAncillaryMessage, SendFlags, sendmsg};
use serde::{Deserialize, Serialize};
use serde_json::Value;

/// A request and its response.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct Exchange {
    pub method: String,
    pub path: String,
    pub request: Value,
    pub status: u16,
    pub answer: Value,
}

/// A command, its result, and all responses that it received from its node.
#[derive(Serialize, Deserialize)]
pub struct Recorded {
    pub line: String,
    pub exit: Option<i32>,
    /// The code of its error.
    pub error: Option<String>,
    pub exchanges: Vec<Exchange>,
}

pub type Log = Arc<Mutex<Vec<Exchange>>>;

/// A request or a response. A body of unknown length, which is a stream, is left unread.
pub struct Message {
    head: String,
    pub body: String,
}

impl Message {
    pub fn read(from: &mut impl BufRead) -> io::Result<Self> {
        let mut message = Self { head: String::new(), body: String::new() };
        while !message.head.ends_with("\r\n\r\n") {
            if from.read_line(&mut message.head)? == 0 {
                return Err(io::ErrorKind::UnexpectedEof.into());
            }
        }
        let length = message.header("content-length").parse().unwrap_or(0);
        from.take(length).read_to_string(&mut message.body)?;
        Ok(message)
    }

    /// A word of the first line: the method and the path of a request, or the version and the status of a response.
    pub fn word(&self, at: usize) -> &str {
        self.head.split_whitespace().nth(at).unwrap_or_default()
    }

    pub fn header(&self, name: &str) -> &str {
        let mut headers = self.head.lines().filter_map(|line| line.split_once(": "));
        headers.find(|(found, _)| found.eq_ignore_ascii_case(name)).map_or("", |(_, value)| value)
    }

    fn send(&self, mut to: impl Write) -> io::Result<()> {
        to.write_all([self.head.as_bytes(), self.body.as_bytes()].concat().as_slice())
    }

    fn with(&self, status: u16, response: &str) -> Exchange {
        let json = |text| serde_json::from_str(text).unwrap_or_default();
        let method = self.word(0).to_owned();
        let path = self.word(1).to_owned();
        Exchange { method, path, request: json(&self.body), status, answer: json(response) }
    }
}

pub fn ask(stream: impl Read + Write, host: &str, method: &str, path: &str, body: &str) -> io::Result<Message> {
    ask_with(stream, &format!("Host: {host}\r\n"), method, path, body)
}

/// Like [`ask`], with these header lines.
pub fn ask_with(
    mut stream: impl Read + Write,
    headers: &str,
    method: &str,
    path: &str,
    body: &str,
) -> io::Result<Message> {
    let head = format!("{method} {path} HTTP/1.1\r\n{headers}Content-Length: {}\r\n\r\n", body.len());
    Message { head, body: body.to_owned() }.send(&mut stream)?;
    Message::read(&mut BufReader::new(stream))
}

/// Forwards requests from `socket` to `node`, until the test process exits.
pub fn proxy(socket: &Path, node: PathBuf, log: Log) {
    let listener = UnixListener::bind(socket).unwrap();
    let pass_on = move |client: UnixStream| {
        let request = Message::read(&mut BufReader::new(&client))?;
        let server = UnixStream::connect(&node)?;
        request.send(&server)?;
        let response = Message::read(&mut BufReader::new(&server))?;
        log.lock().unwrap().push(request.with(response.word(1).parse().unwrap(), &response.body));
        response.send(&client)
    };
    // If forwarding fails, the command sees a node that does not respond.
    thread::spawn(move || listener.incoming().for_each(|client| drop(client.and_then(&pass_on))));
}

/// Responds to every request with `true` and records POST requests, until the test process exits.
pub fn web_server(posts: Log) -> TcpListener {
    let listener = TcpListener::bind("127.0.0.1:0").unwrap();
    let shared = listener.try_clone().unwrap();
    thread::spawn(move || {
        for client in listener.incoming().flatten() {
            let posts = Arc::clone(&posts);
            thread::spawn(move || {
                let mut reader = BufReader::new(&client);
                while let Ok(request) = Message::read(&mut reader) {
                    posts.lock().unwrap().extend((request.word(0) == "POST").then(|| request.with(200, "")));
                    // The next read detects a client that has disconnected.
                    let _ = (&client).write_all(b"HTTP/1.1 200 OK\r\nContent-Length: 4\r\n\r\ntrue");
                }
            });
        }
    });
    shared
}

/// Passes two listeners to every process that connects to `socket`, until the test process exits.
pub(crate) fn share_listeners(socket: &Path, listeners: [TcpListener; 2]) {
    let lender = UnixListener::bind(socket).unwrap();
    thread::spawn(move || {
        let files = listeners.each_ref().map(TcpListener::as_fd);
        for borrower in lender.incoming().flatten() {
            let mut space = [MaybeUninit::uninit(); rustix::cmsg_space!(ScmRights(2))];
            let mut control = SendAncillaryBuffer::new(&mut space);
            assert!(control.push(SendAncillaryMessage::ScmRights(&files)));
            // The borrower may have been stopped.
            let _ = sendmsg(&borrower, &[IoSlice::new(&[0])], &mut control, SendFlags::NOSIGNAL);
        }
    });
}
