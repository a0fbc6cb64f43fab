//! Runs seeded random scripts of writes, pauses, closes and resets over a plain TCP connection, and over each path that
//! must behave like one.

mod calls;

use std::{
    collections::BTreeSet,
    fs,
    io::{ErrorKind, IoSliceMut, Read as _, Write as _},
    mem::MaybeUninit,
    net::{Shutdown, SocketAddr, TcpListener, TcpStream},
    os::unix::net::{UnixListener, UnixStream},
    sync::mpsc,
    thread,
    time::Duration,
};

use postroad_test_support::{
    balancer::Balancer,
    hosts::WAIT_TIMEOUT,
    mysql_node::{CUSTOM, MysqlNode},
    namespace, ports, programs,
    servers::until,
    skip::skip,
    workloads::cluster,
};
use rand::{RngExt as _, SeedableRng as _, rngs::StdRng};
use rustix::{
    event::{PollFd, PollFlags, Timespec, poll},
    net::{RecvAncillaryBuffer, RecvAncillaryMessage, RecvFlags, recvmsg},
    process::{Pid, PidfdFlags, PidfdGetfdFlags, pidfd_getfd, pidfd_open},
};
use socket2::{SockRef, TcpKeepalive};

/// A workload that passes each connection to the test once its client has sent a byte. Health checks send no bytes.
const HANDING_OVER: &str = r"#!/usr/bin/python3
import os, socket
test = socket.socket(socket.AF_UNIX)
test.connect('DIR/taker')
listener = socket.create_server(('127.0.0.1', int(os.environ['PORT'])))
while True:
    with listener.accept()[0] as tcp:
        try:
            if tcp.recv(1, socket.MSG_PEEK):
                socket.send_fds(test, [b'.'], [tcp.fileno()])
        except ConnectionError:
            pass
";

/// The longest pause of a reader. The sender's socket expires after 1 s, and a keepalive follows within another second.
/// On a busy machine, the reader may resume first, which weakens the test but does not fail it.
const PAUSE_MS: u64 = 6_000;

/// How much a socket is guaranteed to accept while its reader is paused. Any more depends on how the data was
/// segmented.
const BUFFERED_BYTES: usize = 32 << 10;

const SEEDS: u64 = 20;

/// On a busy machine, a sender may close before a node has read all of its data, which only allows a weak check. The
/// affected scripts are run up to this many times.
const ROUNDS_MAX: usize = 4;

/// How long a sender waits for its data to leave its socket while the reader is not reading.
const SEND_TIMEOUT: Timespec = Timespec { tv_sec: 3, tv_nsec: 0 };

/// The result for a sender that closed its socket with unsent data.
const HAS_UNSENT_BYTES: ReadResult = (0, Err(ErrorKind::WouldBlock));

#[derive(Clone, Copy, Debug, PartialEq)]
enum Ending {
    /// The sender first reads what the reader has sent, and then writes and closes.
    Closes,
    /// The sender shuts down its write half and then receives a response.
    HalfCloses,
    /// The sender closes, and the reader writes a byte before each read.
    ClosesAndIsAnswered,
    Resets,
    /// The reader uploads endlessly. The sender responds and closes, and its unread input turns the close into a reset.
    Refuses,
}

#[derive(Clone, Debug)]
struct Script {
    ending: Ending,
    sender_is_client: bool,
    /// The sender's writes, each as the preceding pause in milliseconds and the size.
    writes: Vec<(u64, usize)>,
    /// How many bytes the reader sends, if the ending involves a response.
    answer_bytes: usize,
    reader_pause_ms: u64,
}

/// How many bytes an end has read, and how its stream ended.
type ReadResult = (usize, Result<(), ErrorKind>);

/// A path's name and address, and a function that accepts the next connection at its server, if one arrives.
type NamedPath<'a> = (&'static str, SocketAddr, &'a dyn Fn() -> Option<TcpStream>);

impl Script {
    fn draw(seed: u64) -> Self {
        use Ending::{Closes, ClosesAndIsAnswered, HalfCloses, Refuses, Resets};
        let rng = &mut StdRng::seed_from_u64(seed);
        let ending = [Closes, HalfCloses, ClosesAndIsAnswered, Resets, Refuses][seed as usize % 5];
        let is_long = seed >= SEEDS / 2;
        // The longest streams last long enough to use a lane. Streams that end in a reset fit into the sender's
        // buffers.
        let (count, bytes_max) = match ending {
            Closes | HalfCloses if is_long => (rng.random_range(16..48), 256 << 10),
            ClosesAndIsAnswered | Resets if is_long => (rng.random_range(4..12), 256 << 10),
            _ => (rng.random_range(1..4), 5_000),
        };
        Self {
            ending,
            sender_is_client: seed.is_multiple_of(2),
            writes: (0..count).map(|_| (rng.random_range(0..30), rng.random_range(1..bytes_max))).collect(),
            answer_bytes: rng.random_range(0..300_000),
            reader_pause_ms: if is_long { PAUSE_MS } else { rng.random_range(0..3) * PAUSE_MS / 2 },
        }
    }

    fn length(&self) -> usize {
        self.writes.iter().map(|(_, bytes)| bytes).sum()
    }

    /// Returns whether the stream exceeds the reader's socket buffer, so that a node must hold the rest after the
    /// close.
    fn tests_delivery_after_close(&self) -> bool {
        self.ending == Ending::ClosesAndIsAnswered && self.length() > BUFFERED_BYTES
    }

    fn send(&self, mut tcp: TcpStream) -> ReadResult {
        let mut seen = (0, Ok(()));
        match self.ending {
            Ending::Closes => seen = read(&tcp, self.answer_bytes, || ()),
            Ending::Refuses => _ = tcp.peek(&mut [0]).unwrap(),
            _ => {}
        }
        let content = content(self.length());
        let mut at = 0;
        for (pause_ms, bytes) in &self.writes {
            thread::sleep(Duration::from_millis(*pause_ms));
            tcp.write_all(&content[at..][..*bytes]).unwrap();
            at += bytes;
        }
        match self.ending {
            Ending::HalfCloses => {
                tcp.shutdown(Shutdown::Write).unwrap();
                seen = read(&tcp, usize::MAX, || ());
            }
            Ending::ClosesAndIsAnswered if !has_sent_everything(&tcp) => seen = HAS_UNSENT_BYTES,
            Ending::Resets => SockRef::from(&tcp).set_linger(Some(Duration::ZERO)).unwrap(),
            _ => {}
        }
        seen
    }

    /// Runs the script and returns what the reader and the sender see.
    fn play(&self, [client, server]: [TcpStream; 2]) -> [ReadResult; 2] {
        let (sender, reader) = if self.sender_is_client { (client, server) } else { (server, client) };
        let mut writer = &reader;
        thread::scope(|scope| {
            let sending = scope.spawn(|| self.send(sender));
            match self.ending {
                Ending::Closes => writer.write_all(&content(self.answer_bytes)).unwrap(),
                // A response that reached the sender before its close would turn the close into a reset.
                Ending::ClosesAndIsAnswered => until("the close", || sending.is_finished().then_some(())),
                _ => {}
            }
            let upload = || std::iter::repeat_with(|| writer.write_all(&[0; 4_096])).find_map(Result::err);
            let refusal = (self.ending == Ending::Refuses).then(upload).flatten();
            thread::sleep(Duration::from_millis(self.reader_pause_ms));
            let (count, end) = read(&reader, usize::MAX, || {
                if self.ending == Ending::ClosesAndIsAnswered {
                    // The write fails once all data has reached this socket.
                    let _ = writer.write(b".");
                    thread::sleep(Duration::from_millis(5));
                }
            });
            if self.ending == Ending::HalfCloses {
                writer.write_all(&content(self.answer_bytes)).unwrap();
                reader.shutdown(Shutdown::Write).unwrap();
            }
            // A socket reports its error only once, so the reader sees EOF after the upload has received the error.
            [(count, refusal.map_or(end, |error| Err(error.kind()))), sending.join().unwrap()]
        })
    }

    fn is_as_good(
        &self,
        [(count, end), sender]: [ReadResult; 2],
        [(plain_count, plain_end), plain_sender]: [ReadResult; 2],
    ) -> bool {
        match self.ending {
            // On every path, the first response makes the sender's own kernel discard its unsent data. How much a node
            // has read by then depends on the credit that the flow had earned.
            Ending::ClosesAndIsAnswered if sender == HAS_UNSENT_BYTES => count >= plain_count.min(BUFFERED_BYTES),
            Ending::ClosesAndIsAnswered => (count, end) == (self.length(), Ok(())),
            Ending::Resets | Ending::Refuses => count >= plain_count.min(BUFFERED_BYTES) && end == plain_end,
            Ending::Closes | Ending::HalfCloses => (count, end, sender) == (plain_count, plain_end, plain_sender),
        }
    }
}

/// Waits until the socket has no unsent data, and returns whether that happened in time.
fn has_sent_everything(tcp: &TcpStream) -> bool {
    SockRef::from(tcp).set_tcp_notsent_lowat(1).unwrap();
    poll(&mut [PollFd::new(tcp, PollFlags::OUT)], Some(&SEND_TIMEOUT)).unwrap() == 1
}

fn content(length: usize) -> Vec<u8> {
    let period: Vec<u8> = (0..251).collect();
    period.repeat(length.div_ceil(251))[..length].to_vec()
}

/// Reads until EOF, or until it has read `enough` bytes.
fn read(mut tcp: &TcpStream, enough: usize, mut before_read: impl FnMut()) -> ReadResult {
    let mut got = Vec::new();
    let mut buffer = vec![0; 16 << 10];
    let mut end = Ok(());
    while got.len() < enough && end.is_ok() {
        before_read();
        match tcp.read(&mut buffer) {
            Ok(0) => break,
            Ok(count) => got.extend_from_slice(&buffer[..count]),
            Err(error) => end = Err(error.kind()),
        }
    }
    assert!(got == content(got.len()), "the received bytes differ");
    (got.len(), end)
}

/// Returns the client's and the server's socket after one byte has been sent in each direction.
fn connect(address: SocketAddr, accept: &dyn Fn() -> Option<TcpStream>) -> [TcpStream; 2] {
    let mut client = TcpStream::connect(address).unwrap();
    client.write_all(b"?").unwrap();
    let mut sockets = [client, accept().unwrap()];
    sockets[1].write_all(b"!").unwrap();
    for tcp in &mut sockets {
        tcp.set_nodelay(true).unwrap();
        tcp.set_read_timeout(Some(WAIT_TIMEOUT)).unwrap();
        tcp.set_write_timeout(Some(WAIT_TIMEOUT)).unwrap();
        tcp.read_exact(&mut [0]).unwrap();
    }
    sockets
}

fn take_from(replica: &UnixStream) -> Option<TcpStream> {
    let mut space = [MaybeUninit::uninit(); rustix::cmsg_space!(ScmRights(1))];
    let mut messages = RecvAncillaryBuffer::new(&mut space);
    recvmsg(replica, &mut [IoSliceMut::new(&mut [0])], &mut messages, RecvFlags::CMSG_CLOEXEC).ok()?;
    let Some(RecvAncillaryMessage::ScmRights(mut sockets)) = messages.drain().next() else { panic!("no socket came") };
    sockets.next().map(TcpStream::from)
}

/// A node configures keepalives on each socket, so the network namespace's settings cannot shorten them.
fn shorten_keepalives(worker: Pid) {
    let process = pidfd_open(worker, PidfdFlags::empty()).unwrap();
    let second = Duration::from_secs(1);
    for entry in fs::read_dir(format!("/proc/{}/fd", worker.as_raw_nonzero())).unwrap() {
        let number = entry.unwrap().file_name().to_str().unwrap().parse().unwrap();
        // The worker may have closed the descriptor in the meantime, and most descriptors are not TCP sockets.
        if let Ok(descriptor) = pidfd_getfd(&process, number, PidfdGetfdFlags::empty())
            && SockRef::from(&descriptor).keepalive().unwrap_or(false)
        {
            let keepalive = TcpKeepalive::new().with_time(second).with_interval(second);
            SockRef::from(&descriptor).set_tcp_keepalive(&keepalive).unwrap();
        }
    }
}

/// `compare` receives the paths, with the plain connection first, and the processes that carry them. It returns the
/// problems that it found.
fn compare_paths(compare: impl FnOnce([NamedPath<'_>; 5], [Pid; 3]) -> Vec<String>) {
    if programs::find(&["python3"]).is_none() || !namespace::enter() {
        return;
    }
    fs::write("/proc/sys/net/ipv4/tcp_fin_timeout", "1").unwrap();
    let mut hosts = cluster(HANDING_OVER);
    for (host, name) in [(1, "web-1"), (2, "db-1")] {
        hosts.join_as(host, name, "node");
    }
    let target = TcpListener::bind("127.0.0.1:0").unwrap();
    let taker = UnixListener::bind(hosts.path("taker")).unwrap();
    let plain = target.local_addr().unwrap();
    let [link, far, near] = [(); 3].map(|()| ports::free_address());
    hosts.cli(0, &format!("link add backup --from web-1={link} --to db-1={plain}")).done();
    hosts.until(1, "status", |status| status["links"][0]["listener"] == "open");
    let port = ports::free_port();
    let program = hosts.path("api");
    let flags =
        format!("--port {port} --env PORT={port} --on db-1 --mode available --from web-1={far} --from db-1={near}");
    hosts.until(0, &format!("workload add api --run {} {flags} --prove-after 1", program.display()), |_| true);
    let replica = taker.accept().unwrap().0;
    replica.set_read_timeout(Some(WAIT_TIMEOUT)).unwrap();
    for address in [far, near] {
        until("the workload's address", || TcpStream::connect(address).ok());
    }
    let database = MysqlNode::start("n1", "NONE", "");
    let (handing, taken) = mpsc::channel();
    database.says.lock().unwrap().taker = Some(handing);
    let monitor = "user = 'monitor'\npassword = 'watching'\ntls = 'disabled'\ntimeout_ms = 10000";
    let routing = format!("proxy_protocol = true\nmax_lag_seconds = 0\n{CUSTOM}");
    let balancer = Balancer::start("engine = 'custom'", &database.line(), monitor, &routing);
    until("the primary", || balancer.primary());

    SockRef::from(&target).set_read_timeout(Some(WAIT_TIMEOUT)).unwrap();
    let ways: [NamedPath<'_>; 5] = [
        ("plain", plain, &|| Some(target.accept().ok()?.0)),
        ("a link", link, &|| Some(target.accept().ok()?.0)),
        ("a workload's address", far, &|| take_from(&replica)),
        ("a workload's address on its own host", near, &|| take_from(&replica)),
        ("the balancer", ([127, 0, 0, 1], balancer.rw).into(), &|| taken.recv_timeout(WAIT_TIMEOUT).ok()),
    ];
    let wrong = compare(ways, [hosts.worker(1), hosts.worker(2), Pid::from_raw(balancer.pid().cast_signed()).unwrap()]);
    hosts.cli(0, "workload stop api");
    assert!(wrong.is_empty(), "{wrong:#?}");
}

#[test]
fn both_ends_see_same_behavior_as_plain_tcp() {
    compare_paths(|ways, workers| {
        let mut results = Results::default();
        let mut seeds: Vec<u64> = (0..SEEDS).collect();
        for _ in 0..ROUNDS_MAX {
            play_scripts(&seeds, &ways, workers, &mut results);
            if !results.wrong.is_empty() || results.delivered_after_close.len() == ways.len() - 1 {
                return results.wrong;
            }
            seeds.retain(|seed| Script::draw(*seed).tests_delivery_after_close());
        }
        let tested = results.delivered_after_close;
        skip(format!("senders closed with unsent bytes, so delivery after a close was tested only over {tested:?}"));
        results.wrong
    });
}

#[derive(Default)]
struct Results {
    wrong: Vec<String>,
    /// The paths that had to deliver a long stream after its sender had closed.
    delivered_after_close: BTreeSet<&'static str>,
}

fn play_scripts(seeds: &[u64], ways: &[NamedPath<'_>; 5], workers: [Pid; 3], results: &mut Results) {
    let scripts: Vec<_> = seeds.iter().copied().map(Script::draw).collect();
    let sockets: Vec<_> = scripts.iter().map(|_| ways.map(|(_, address, accept)| connect(address, accept))).collect();
    for worker in workers {
        shorten_keepalives(worker);
    }
    thread::scope(|scope| {
        let all = scripts.iter().zip(sockets);
        let playing: Vec<_> = all.map(|(script, all)| all.map(|pair| scope.spawn(|| script.play(pair)))).collect();
        for ((seed, script), playing) in seeds.iter().zip(&scripts).zip(playing) {
            let [plain, others @ ..] = playing.map(|playing| playing.join().unwrap());
            for ((way, ..), seen) in ways[1..].iter().zip(others) {
                if !script.is_as_good(seen, plain) {
                    results
                        .wrong
                        .push(format!("seed {seed}, {:?}, over {way}: {seen:?}; plain: {plain:?}", script.ending));
                }
                let [_, sender] = seen;
                if script.tests_delivery_after_close() && sender != HAS_UNSENT_BYTES {
                    results.delivered_after_close.insert(way);
                }
            }
        }
    });
}
