//! Sends a steady stream of GET and POST requests through the ingress of the first host, and records their latencies.

use std::{
    io::{self, Read as _, Write as _},
    net::TcpStream,
    sync::mpsc::{self, Receiver, RecvTimeoutError},
    thread,
    time::{Duration, Instant},
};

use postroad_test_support::{hosts::WAIT_TIMEOUT, networks::Networks};

/// A quarter of the longest wait that the goal allows, so that an outage of that length hits both methods.
const ASK_EVERY: Duration = Duration::from_millis(50);

pub(super) struct Visit {
    pub(super) method: &'static str,
    /// The time from the start of the load to this request.
    pub(super) began: Duration,
    pub(super) wait: Duration,
    /// The body of a successful response, or a description of the failure.
    pub(super) page: Result<String, String>,
}

/// Runs `work` while sending requests for the host name `site`. Returns its result, and the requests in order.
pub(super) fn during<T>(networks: Networks, site: &str, work: impl FnOnce() -> T) -> (T, Vec<Visit>) {
    let site = site.to_owned();
    // The requests stop when the sender is dropped, which also happens after a panic.
    let (sender, receiver) = mpsc::channel();
    let clients = thread::spawn(move || networks.on(0, move || visit_steadily(&site, &receiver)));
    let result = work();
    drop(sender);
    (result, clients.join().unwrap())
}

/// Each request has its own thread, because real clients do not wait for each other's responses.
fn visit_steadily(site: &str, end: &Receiver<()>) -> Vec<Visit> {
    let start = Instant::now();
    let mut requests = Vec::new();
    while end.recv_timeout(ASK_EVERY) == Err(RecvTimeoutError::Timeout) {
        let method = if requests.len().is_multiple_of(2) { "GET" } else { "POST" };
        let site = site.to_owned();
        requests.push(thread::spawn(move || {
            let sent = Instant::now();
            let page = fetch(&site, method);
            Visit { method, began: sent.duration_since(start), wait: sent.elapsed(), page }
        }));
    }
    requests.into_iter().map(|request| request.join().unwrap()).collect()
}

/// One request on a new connection. The calling thread must be in the host's network.
pub(super) fn fetch(site: &str, method: &str) -> Result<String, String> {
    let response = exchange(site, method).map_err(|error| error.to_string())?;
    match response.split_once("\r\n\r\n") {
        Some((head, body)) if head.starts_with("HTTP/1.1 200") => Ok(body.to_owned()),
        _ => Err(response.lines().next().unwrap_or("no answer").to_owned()),
    }
}

fn exchange(site: &str, method: &str) -> io::Result<String> {
    let body = if method == "POST" { "a note" } else { "" };
    let headers = format!("Host: {site}\r\nConnection: close\r\nContent-Length: {}", body.len());
    let mut stream = TcpStream::connect(("127.0.0.1", 80))?;
    stream.set_read_timeout(Some(WAIT_TIMEOUT))?;
    stream.write_all(format!("{method} / HTTP/1.1\r\n{headers}\r\n\r\n{body}").as_bytes())?;
    let mut response = String::new();
    stream.read_to_string(&mut response)?;
    Ok(response)
}
