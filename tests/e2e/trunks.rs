//! Many medium-sized responses and uploads between real nodes share a lane, and each arrives intact.

use std::{
    io::{self, Read as _, Write as _},
    net::{Shutdown, SocketAddr, TcpListener, TcpStream},
    sync::{
        Arc, LazyLock,
        atomic::{AtomicBool, AtomicU64, Ordering},
    },
    thread::{self, JoinHandle},
};

use postroad_test_support::{
    hosts::{Hosts, WAIT_TIMEOUT},
    ports,
    wait::eventually,
};
use rustix::process::Signal;
use serde_json::Value;

const NAMES: [&str; 5] = ["ams-1", "fra-1", "par-1", "web-1", "db-1"];

/// The consumer and the target. The hosts before them are relays.
const WEB: usize = 3;
const DB: usize = 4;

const CLIENTS: u32 = 8;

/// Neither size is large enough to get its own lane.
const SIZES: [u32; 2] = [100_000, 1_000_000];

/// More than all windows and socket buffers along the path can hold.
const LARGE: u32 = 32_000_000;

/// The content repeats after a prime number of bytes, so that lost or duplicated data is always detected.
const PART: u32 = 262_139;

/// The data that one connection carries. Each starts at a different offset in the content, so that data from another
/// connection is detected.
#[derive(Clone, Copy, Debug)]
struct Exchange {
    is_upload: bool,
    start: u32,
    length: u32,
}

impl Exchange {
    fn content(self) -> &'static [u8] {
        static CONTENT: LazyLock<Vec<u8>> = LazyLock::new(|| {
            let part: Vec<u8> = (0..PART).map(|at| (at.wrapping_mul(2_654_435_761) >> 24) as u8).collect();
            part.repeat((LARGE / PART + 2) as usize)
        });
        &CONTENT[(self.start % PART) as usize..][..self.length as usize]
    }

    fn request(self, link: SocketAddr) -> TcpStream {
        let mut tcp = TcpStream::connect(link).unwrap();
        tcp.set_read_timeout(Some(WAIT_TIMEOUT)).unwrap();
        tcp.set_write_timeout(Some(WAIT_TIMEOUT)).unwrap();
        tcp.write_all([u32::from(self.is_upload), self.start, self.length].map(u32::to_be_bytes).as_flattened())
            .unwrap();
        if self.is_upload {
            tcp.write_all(self.content()).unwrap();
            tcp.shutdown(Shutdown::Write).unwrap();
        }
        tcp
    }

    /// Reads until EOF and verifies the response. A reset does not count as EOF.
    fn check_answer(self, mut tcp: TcpStream) {
        let mut response = Vec::new();
        tcp.read_to_end(&mut response).unwrap_or_else(|error| panic!("{self:?}: {error}"));
        let is_whole = response == if self.is_upload { b"whole".as_slice() } else { self.content() };
        assert!(is_whole, "{self:?} got a wrong response of {} bytes", response.len());
    }
}

fn serve(mut tcp: TcpStream) -> io::Result<()> {
    let mut head = [[0; 4]; 3];
    tcp.read_exact(head.as_flattened_mut())?;
    let [kind, start, length] = head.map(u32::from_be_bytes);
    let exchange = Exchange { is_upload: kind == 1, start, length };
    if !exchange.is_upload {
        return tcp.write_all(exchange.content());
    }
    let mut upload = Vec::new();
    tcp.read_to_end(&mut upload)?;
    tcp.write_all(if upload == exchange.content() { b"whole" } else { b"wrong" })
}

/// Starts three relays, and a link to a server that runs until the tests end.
fn cluster() -> (Hosts, SocketAddr) {
    let mut hosts = Hosts::new(NAMES.len());
    hosts.init_cluster();
    for (host, name) in NAMES.iter().enumerate().skip(1) {
        let is_relay = host < WEB;
        let join = Hosts::join(&hosts.token(if is_relay { "relay" } else { "node" }), name);
        let advertise = if is_relay { format!(" --advertise {}", hosts.address(host)) } else { String::new() };
        hosts.cli(host, &format!("{join}{advertise}")).done();
        hosts.start(host);
    }
    let target = TcpListener::bind("127.0.0.1:0").unwrap();
    let link = ports::free_address();
    let to = target.local_addr().unwrap();
    thread::spawn(move || {
        for tcp in target.incoming().flatten() {
            thread::spawn(move || serve(tcp));
        }
    });
    hosts.cli(0, &format!("link add site --from web-1={link} --to db-1={to}")).done();
    hosts.until(WEB, "status", |status| {
        let channels = status["circuits"][0]["channels"].as_array().map_or(0, Vec::len);
        status["links"][0]["listener"] == "open" && channels == 3
    });
    (hosts, link)
}

#[derive(Default)]
struct Progress {
    exchanges: AtomicU64,
    bytes: AtomicU64,
    is_over: AtomicBool,
}

/// Clients that open one connection after another until this value is dropped.
struct Clients {
    progress: Arc<Progress>,
    threads: Vec<JoinHandle<()>>,
    /// The node that sends the content.
    sender: usize,
}

impl Clients {
    fn start(link: SocketAddr, is_upload: bool) -> Self {
        let progress = Arc::new(Progress::default());
        let client = |first: u32| {
            let progress = Arc::clone(&progress);
            thread::spawn(move || {
                let mut start = first * 10_007;
                while !progress.is_over.load(Ordering::Relaxed) {
                    start += 1;
                    let exchange = Exchange { is_upload, start, length: SIZES[start as usize % SIZES.len()] };
                    exchange.check_answer(exchange.request(link));
                    progress.bytes.fetch_add(exchange.length.into(), Ordering::Relaxed);
                    progress.exchanges.fetch_add(1, Ordering::Relaxed);
                }
            })
        };
        let threads = (0..CLIENTS).map(client).collect();
        Self { progress, threads, sender: if is_upload { WEB } else { DB } }
    }

    /// Returns the number of completed exchanges.
    fn count(&self) -> u64 {
        assert!(!self.threads.iter().any(JoinHandle::is_finished), "a client failed");
        self.progress.exchanges.load(Ordering::Relaxed)
    }

    fn until_more(&self, exchanges: u64) {
        let wanted = self.count() + exchanges;
        eventually("the clients continue", || self.count() >= wanted);
    }

    /// Waits until lanes have carried most of the bytes, even though there were far fewer lanes than connections.
    fn until_they_share(&self, hosts: &Hosts) {
        hosts.until(self.sender, "status", |status| {
            let lanes = &status["flows"]["lanes"];
            let number = |value: &Value| value.as_u64().unwrap();
            let ended: u64 = lanes["ended"].as_object().unwrap().values().map(number).sum();
            let is_most = 2 * number(&lanes["sent_bytes"]) > self.progress.bytes.load(Ordering::Relaxed);
            is_most && self.count() >= 20 * (number(&lanes["open"]) + ended).max(2)
        });
    }

    /// Waits for a busy lane on a relay other than `lost`, and returns that relay.
    fn relay(&self, hosts: &Hosts, lost: Option<usize>) -> usize {
        let relay_of = |status: &Value| {
            let paths = status["flows"]["lanes"]["paths"].as_array()?;
            let busy = paths.iter().filter(|path| path["bytes"].as_u64() > Some(1 << 20));
            busy.filter_map(|path| NAMES.iter().position(|name| path["relay"] == *name))
                .find(|relay| Some(*relay) != lost)
        };
        relay_of(&hosts.until(self.sender, "status", |status| relay_of(status).is_some())).unwrap()
    }

    fn end(mut self) {
        self.progress.is_over.store(true, Ordering::Relaxed);
        for thread in self.threads.drain(..) {
            thread.join().unwrap();
        }
    }
}

impl Drop for Clients {
    fn drop(&mut self) {
        self.progress.is_over.store(true, Ordering::Relaxed);
    }
}

fn share_a_lane_and_survive_its_relay(is_upload: bool) {
    let (mut hosts, link) = cluster();
    let clients = Clients::start(link, is_upload);
    clients.until_they_share(&hosts);
    let relay = clients.relay(&hosts, None);
    hosts.signal(relay, Signal::KILL);
    clients.relay(&hosts, Some(relay));
    clients.until_more(20);
    clients.end();
}

#[test]
fn responses_share_lane_and_survive_relay_loss() {
    share_a_lane_and_survive_its_relay(false);
}

#[test]
fn uploads_share_lane_and_survive_relay_loss() {
    share_a_lane_and_survive_its_relay(true);
}

#[test]
fn stalled_client_does_not_block_others_or_lose_data() {
    let (mut hosts, link) = cluster();
    let clients = Clients::start(link, false);
    clients.until_they_share(&hosts);
    let large = Exchange { is_upload: false, start: 1, length: LARGE };
    let unread = large.request(link);
    assert_eq!(unread.peek(&mut [0]).unwrap(), 1);
    // The unread response fills its windows long before the other clients have received these 100 MB.
    clients.until_more(200);
    let relay = clients.relay(&hosts, None);
    hosts.signal(relay, Signal::KILL);
    clients.until_more(20);
    large.check_answer(unread);
    clients.end();
}
