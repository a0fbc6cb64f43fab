//! Tests readers that pause, behind a link and behind the ingress. They lose no data, and their nodes' memory use stays
//! low.

use std::{
    fs,
    io::{self, BufRead as _, BufReader, Read as _, Write as _},
    net::{SocketAddr, TcpListener, TcpStream},
    sync::{
        Arc,
        atomic::{AtomicUsize, Ordering},
    },
    thread,
    time::Duration,
};

use postroad_test_support::{
    hosts::{Hosts, WAIT_TIMEOUT},
    ports,
    servers::until,
};
use socket2::{Domain, Socket, Type};

const EDGE: usize = 1;
const WEB: usize = 2;

/// The repeating sequence of write sizes in which the server sends `/messages`.
const MESSAGE_SIZES: [usize; 3] = [1_000, 40, 40];

/// Enough to fill the socket buffers, plus a few thousand more messages.
const MESSAGES_BYTES: usize = 1_080 * 5_000;

const FILE_BYTES: usize = 16 << 20;

/// A web server on one node, and its two addresses on another node: a link and the ingress.
struct StreamingSite {
    hosts: Hosts,
    addresses: [SocketAddr; 2],
    /// The total number of bytes that the server has written.
    written: Arc<AtomicUsize>,
}

fn answer(mut tcp: TcpStream, written: &AtomicUsize) -> io::Result<()> {
    let head = read_head(&mut BufReader::new(&tcp))?;
    tcp.set_nodelay(true)?;
    tcp.write_all(b"HTTP/1.1 200 OK\r\nconnection: close\r\n\r\n")?;
    let has_messages = head.contains("/messages");
    let sizes =
        if has_messages { MESSAGE_SIZES.repeat(MESSAGES_BYTES / 1_080) } else { vec![1 << 14; FILE_BYTES >> 14] };
    for size in sizes {
        tcp.write_all(&vec![b'x'; size])?;
        written.fetch_add(size, Ordering::Relaxed);
        if has_messages {
            // The pause gives each message its own packet, and keeps the flow too slow for a lane.
            thread::sleep(Duration::from_micros(400));
        }
    }
    Ok(())
}

fn read_head(reader: &mut BufReader<impl io::Read>) -> io::Result<String> {
    let mut head = String::new();
    while !head.ends_with("\r\n\r\n") && reader.read_line(&mut head)? > 0 {}
    Ok(head)
}

/// Sends a request and returns the connection, positioned at the start of the response body.
fn request(address: SocketAddr, path: &str) -> Option<BufReader<TcpStream>> {
    let socket = Socket::new(Domain::IPV4, Type::STREAM, None).unwrap();
    socket.set_recv_buffer_size(64 << 10).unwrap();
    socket.set_read_timeout(Some(WAIT_TIMEOUT)).unwrap();
    socket.connect(&address.into()).ok()?;
    let mut reader = BufReader::new(TcpStream::from(socket));
    reader.get_mut().write_all(format!("GET {path} HTTP/1.0\r\nHost: localhost\r\n\r\n").as_bytes()).ok()?;
    read_head(&mut reader).ok()?.contains(" 200 ").then_some(reader)
}

fn body_bytes(mut reader: BufReader<TcpStream>) -> usize {
    reader.read_to_end(&mut Vec::new()).unwrap()
}

impl StreamingSite {
    fn start() -> Self {
        let link = ports::free_address();
        let ingress = ports::free_address();
        let mut hosts = Hosts::new(3);
        hosts.configure(EDGE, &format!("[http]\nlisten = '{ingress}'\n"));
        hosts.init_cluster();
        for (host, name) in [(EDGE, "edge-1"), (WEB, "web-1")] {
            hosts.join_as(host, name, "node");
        }
        let server = TcpListener::bind("127.0.0.1:0").unwrap();
        let target = server.local_addr().unwrap();
        let written = Arc::new(AtomicUsize::new(0));
        let counter = Arc::clone(&written);
        thread::spawn(move || {
            for tcp in server.incoming().flatten() {
                let counter = Arc::clone(&counter);
                thread::spawn(move || answer(tcp, &counter));
            }
        });
        hosts.cli(0, &format!("link add plain --from edge-1={link} --to web-1={target}")).done();
        hosts.cli(0, &format!("link add site --from edge-1=http://localhost --to web-1={target}")).done();
        for address in [link, ingress] {
            until("the server responds", || request(address, "/messages"));
        }
        Self { hosts, addresses: [link, ingress], written }
    }

    /// Waits until the server has finished or is blocked from writing.
    fn await_stall(&self) {
        loop {
            let before = self.written.load(Ordering::Relaxed);
            thread::sleep(Duration::from_secs(1));
            if self.written.load(Ordering::Relaxed) == before {
                return;
            }
        }
    }

    fn edge_megabytes(&self) -> u64 {
        let status = fs::read_to_string(format!("/proc/{}/status", self.hosts.worker(EDGE).as_raw_nonzero())).unwrap();
        let line = status.lines().find(|line| line.starts_with("RssAnon:")).unwrap();
        line.split_whitespace().nth(1).unwrap().parse::<u64>().unwrap() / 1_000
    }
}

#[test]
fn subscribers_that_pause_get_every_message() {
    let site = StreamingSite::start();
    let paused = site.addresses.map(|address| request(address, "/messages").unwrap());
    site.await_stall();
    let readers = paused.map(|reader| thread::spawn(|| body_bytes(reader)));
    assert_eq!(readers.map(|reader| reader.join().unwrap()), [MESSAGES_BYTES; 2]);
}

#[test]
fn stalled_downloads_take_little_memory_and_others_are_served() {
    let site = StreamingSite::start();
    let at_rest = site.edge_megabytes();
    let stalled: Vec<_> = site.addresses.repeat(50).into_iter().map(|address| request(address, "/").unwrap()).collect();
    site.await_stall();
    let grown = site.edge_megabytes().saturating_sub(at_rest);
    assert!(grown < 100, "{grown} MB for {} readers", stalled.len());
    for address in site.addresses {
        assert_eq!(body_bytes(request(address, "/").unwrap()), FILE_BYTES);
    }
    for reader in stalled.into_iter().rev().take(2) {
        assert_eq!(body_bytes(reader), FILE_BYTES);
    }
}
