//! Tests an ingress port at its connection limit, and the accounting of stalled uploads.

use std::{
    fs,
    io::{Read as _, Write as _},
    net::TcpStream,
};

use postroad_test_support::{
    site::{CurlResponse, IngressSite},
    wait::eventually,
};
use serde_json::Value;

const GET: &str = "GET / HTTP/1.1\r\nHost: a\r\n\r\n";

fn start(settings: &str) -> Option<IngressSite> {
    let site = IngressSite::start(&format!("idle_timeout_seconds = 600\nclient_timeout_seconds = 600\n{settings}"))?;
    site.add("site", &["http://*"]);
    Some(site)
}

/// Opens a connection from 127.0.0.`source`, and leaves it idle after one successful request.
#[track_caller]
fn visit(site: &IngressSite, source: u8) -> TcpStream {
    let mut tcp = site.send(source, GET);
    assert_eq!(CurlResponse::read(&mut tcp).status(), 200);
    tcp
}

/// Reads until the node closes the connection.
#[track_caller]
fn rest(mut tcp: TcpStream) -> Vec<u8> {
    let mut bytes = Vec::new();
    tcp.read_to_end(&mut bytes).unwrap();
    bytes
}

#[test]
fn idle_connections_make_way_for_new_clients_and_websockets_stay_open() {
    /// The frame with the last stream 1 and no error.
    const GOAWAY: [u8; 17] = [0, 0, 8, 7, 0, 0, 0, 0, 0, 0, 0, 0, 1, 0, 0, 0, 0];
    let Some(site) = start("connections_max = 10\nclient_requests_max = 2") else { return };
    let upgrade = "GET / HTTP/1.1\r\nHost: a\r\nCookie: c\r\nConnection: upgrade\r\nUpgrade: websocket\r\n\
                   Sec-WebSocket-Key: a\r\n\r\n";
    let mut websocket = site.send(2, upgrade);
    assert_eq!(CurlResponse::read(&mut websocket).status(), 101);
    let http1 = visit(&site, 3);
    let http2 = site.get_over_http2("/");
    let unused = site.send(4, "");
    let incomplete = site.send(5, "GET / HTTP/1.1\r\nHo");

    // The last two connections count as idle only after a second, so clients keep arriving until they are closed.
    let mut browsers: Vec<TcpStream> = (10..60).map(|source| visit(&site, source)).collect();
    assert!(rest(http1).is_empty());
    assert!(rest(http2).ends_with(&GOAWAY));
    for mut tcp in [unused, incomplete] {
        tcp.set_nonblocking(true).unwrap();
        eventually("a connection without a request is closed", || {
            browsers.push(visit(&site, 10 + (browsers.len() % 200) as u8));
            matches!(tcp.read(&mut [0]), Ok(0))
        });
    }
    let newest = browsers.last_mut().unwrap();
    newest.write_all(GET.as_bytes()).unwrap();
    assert_eq!(CurlResponse::read(newest).status(), 200);

    // Browsers behind one NAT exceed the limit of four connections per address.
    let mut behind_nat: Vec<TcpStream> = (0..20).map(|_| visit(&site, 6)).collect();
    assert!(rest(behind_nat.remove(0)).is_empty());

    websocket.write_all(&[0x81, 0x82, 0, 0, 0, 0, b'h', b'i']).unwrap();
    let mut reply = [0; 11];
    websocket.read_exact(&mut reply).unwrap();
    assert_eq!(&reply[2..], b"hi with c");
}

#[test]
fn port_full_of_active_connections_is_reported_until_they_finish() {
    let Some(site) = start("connections_max = 3") else { return };
    let hold = |number: u8| {
        let tcp = site.send(1, format!("GET /hold-{number} HTTP/1.1\r\nHost: a\r\n\r\n"));
        let mark = site.hosts.path(&format!("hold-{number}"));
        eventually("the replica holds the request", || mark.exists());
        (tcp, mark)
    };
    let mut held = [1, 2, 3].map(hold);
    assert_eq!(CurlResponse::read(&mut site.send(2, GET)).status(), 503);
    let is_reported = |status: &Value| {
        status["problems"].as_array().unwrap().iter().any(|problem| problem["code"] == "WORKLOAD_CLOSED")
    };
    site.hosts.until(0, "status", is_reported);

    for (tcp, mark) in &mut held {
        fs::remove_file(mark).unwrap();
        assert_eq!(CurlResponse::read(tcp).status(), 200);
    }
    visit(&site, 2);
    site.hosts.until(0, "status", |status| !is_reported(status));
}

#[test]
fn stalled_uploads_count_as_buffered_bytes() {
    const SENT_BYTES: usize = 50_000;
    let Some(site) = start("") else { return };
    let request = "POST / HTTP/1.1\r\nHost: a\r\nContent-Length: 60000\r\n\r\n".to_owned() + &"x".repeat(SENT_BYTES);
    let stalled: Vec<TcpStream> = (0..20).map(|_| site.send(1, &request)).collect();
    site.hosts.until(0, "status", |status| status["flows"]["buffered_bytes"] == stalled.len() * SENT_BYTES);
    drop(stalled);
    site.hosts.until(0, "status", |status| status["flows"]["buffered_bytes"] == 0);
}
