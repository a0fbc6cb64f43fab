//! Sends requests to a node's console. See [`operator`] for requests that need a key, and [`keyboard`] for the same
//! operations in a browser.
//!
//! A console is given by its URL. If the URL ends in `/#key=TOKEN`, each request carries that token.

pub mod keyboard;
pub mod operator;

use std::{
    fmt::Display,
    io::{Read, Write},
    net::TcpStream,
};

use serde_json::Value;

use super::{
    browser::Browser,
    hosts::Hosts,
    wait::{WAIT_TIMEOUT, eventually},
};

/// Creates a token with the role `read` on a host, and returns the URL with it for the console at `address`.
#[track_caller]
pub fn reader_url(hosts: &Hosts, host: usize, address: impl Display) -> String {
    let output = hosts.cli(host, "console --make-token reader --role read").done();
    format!("http://{address}/#key={}", output["token"].as_str().unwrap())
}

/// Splits a console's URL into its origin and its token, which may be empty.
pub fn origin_and_token(console: &str) -> (&str, &str) {
    console.split_once("/#key=").unwrap_or((console, ""))
}

/// Loads a page in a browser that has the console's token, and waits until the page has replaced the summary.
pub fn open_page(browser: &mut Browser, console: &str, path: &str) {
    let (origin, token) = origin_and_token(console);
    browser.open(&format!("{origin}{path}"));
    browser.run(&format!("if (localStorage.getItem('key') !== '{token}') location.hash = 'key={token}'"));
    eventually(&format!("{path} replaces the summary"), || {
        browser.run("return document.querySelector('.public, [data-loading]') === null") == true
    });
}

/// Sends a raw HTTP request, and returns the status, headers and body of the response.
pub fn request(console: &str, method: &str, path: &str, headers: &str) -> (u16, String, String) {
    send(console, method, path, headers, "")
}

fn send(console: &str, method: &str, path: &str, headers: &str, body: &str) -> (u16, String, String) {
    let (origin, token) = origin_and_token(console);
    let address = origin.trim_start_matches("http://");
    let authorization = if token.is_empty() { String::new() } else { format!("Authorization: Bearer {token}\r\n") };
    let mut stream = TcpStream::connect(address).unwrap();
    stream.set_read_timeout(Some(WAIT_TIMEOUT)).unwrap();
    let host = if headers.contains("Host:") { String::new() } else { format!("Host: {address}\r\n") };
    // Use a single write. A server that rejects the headers and closes would respond to a later body with a reset.
    let request = format!("{method} {path} HTTP/1.1\r\n{host}{authorization}{headers}Connection: close\r\n\r\n{body}");
    stream.write_all(request.as_bytes()).unwrap();
    let mut response = String::new();
    stream.read_to_string(&mut response).unwrap();
    let (head, body) = response.split_once("\r\n\r\n").unwrap();
    let status = head.split(' ').nth(1).unwrap().parse().unwrap();
    (status, head.to_lowercase(), body.to_owned())
}

/// Submits the form on the Act page as if from a page at `origin`. Returns the status and the response.
pub fn act_from(origin: &str, console: &str, form: &str) -> (u16, String) {
    let length = form.len();
    let headers =
        format!("Origin: {origin}\r\nContent-Type: application/x-www-form-urlencoded\r\nContent-Length: {length}\r\n");
    let (status, head, body) = send(console, "POST", "/act", &headers, form);
    (status, format!("{head}\n{body}"))
}

/// Submits the form on the Act page from the console's own origin.
pub fn act(console: &str, form: &str) -> (u16, String) {
    act_from(origin_and_token(console).0, console, form)
}

pub fn json(console: &str, path: &str) -> Value {
    let (status, _, body) = request(console, "GET", path, "Accept: application/json\r\n");
    let value: Value = serde_json::from_str(&body).unwrap_or_else(|error| panic!("{path}: {status} {error}: {body}"));
    assert_eq!(status, 200, "{path}: {value}");
    value
}

/// Waits until the console has received a report from every node.
pub fn all_are_heard(console: &str) {
    eventually("every node is reporting", || {
        let overview = json(console, "/");
        let cards = overview["data"]["cards"].as_array().unwrap();
        cards.len() == 8 && cards.iter().all(|card| card["heard"]["stats"].is_object())
    });
}
