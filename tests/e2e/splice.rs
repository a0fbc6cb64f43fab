//! Tests the balancer's data path on real sockets: EOFs, resets, pipes and lost peers.

use std::{
    io::{self, ErrorKind, Read, Write},
    net::{Shutdown, SocketAddr, TcpListener, TcpStream},
    sync::Arc,
    thread,
    time::{Duration, Instant},
};

use postroad::system::{clock::BootClock, net::SystemNetwork};
use postroad_test_support::namespace;
use postroad_transport::{
    network::Network,
    splice::{Side, Splice, SpliceEnd, SpliceResult, SpliceTimeouts, Splicer},
};
use socket2::{Domain, SockRef, Socket, Type};
use tokio::task::JoinHandle;

/// This is not a measured bound. It only ends the wait if the test fails.
const WAIT_TIMEOUT: Duration = Duration::from_mins(1);

/// The address for a socket that can use any port.
const LOOPBACK: &str = "127.0.0.1:0";

/// A spliced path between two of the test's sockets.
struct Path {
    client: TcpStream,
    node: TcpStream,
    spliced: JoinHandle<SpliceResult>,
}

impl Path {
    /// Opens a path that first sends `first` to the node.
    async fn open(waits: SpliceTimeouts, first: &[u8]) -> Self {
        Self::between(waits, first, LOOPBACK, LOOPBACK).await
    }

    /// Like `open`, but with the given addresses for the client and the node.
    async fn between(waits: SpliceTimeouts, first: &[u8], client: &str, node: &str) -> Self {
        let (_, splice, client, node) = Self::parts(waits, first, client, node).await;
        Self { client, node, spliced: tokio::spawn(splice) }
    }

    /// Returns a path that is not running yet, and the test's client and node sockets.
    async fn parts(
        waits: SpliceTimeouts,
        first: &[u8],
        client: &str,
        node: &str,
    ) -> (Splicer, Splice, TcpStream, TcpStream) {
        let network: Arc<dyn Network> = Arc::new(SystemNetwork::default());
        let splicer = Splicer::new(Arc::clone(&network), Arc::new(BootClock::start().unwrap()), waits);
        let tcp_listener = network.tcp_listen("127.0.0.1:0".parse().unwrap()).unwrap();
        let server = TcpListener::bind(node).unwrap();
        let source: SocketAddr = client.parse().unwrap();
        let socket = Socket::new(Domain::IPV4, Type::STREAM, None).unwrap();
        socket.bind(&source.into()).unwrap();
        socket.connect(&tcp_listener.local_address().unwrap().into()).unwrap();
        let client = TcpStream::from(socket);
        let accepted = tcp_listener.accept().await.unwrap();
        let connected = network.tcp_connect(server.local_addr().unwrap()).await.unwrap();
        let node = server.accept().unwrap().0;
        for socket in [&client, &node] {
            socket.set_read_timeout(Some(WAIT_TIMEOUT)).unwrap();
            socket.set_write_timeout(Some(WAIT_TIMEOUT)).unwrap();
        }
        let splice = splicer.splice(accepted, connected, first.to_vec());
        (splicer, splice, client, node)
    }

    async fn with_defaults() -> Self {
        Self::open(SpliceTimeouts::default(), b"").await
    }
}

async fn soon<T>(future: impl Future<Output = T>) -> T {
    tokio::time::timeout(WAIT_TIMEOUT, future).await.expect("timed out")
}

/// Closes a socket once its FIN has been acknowledged. `SO_LINGER` would not work, because the close returns
/// immediately while a child that another test has just forked shares the socket.
async fn close_when_acknowledged(socket: TcpStream) {
    const FIN_WAIT2: &str = "05";
    let [own, peer] =
        [socket.local_addr(), socket.peer_addr()].map(|address| format!("0100007F:{:04X}", address.unwrap().port()));
    socket.shutdown(Shutdown::Write).unwrap();
    let line = format!("{own} {peer} {FIN_WAIT2}");
    soon(async {
        while !std::fs::read_to_string("/proc/thread-self/net/tcp").unwrap().contains(&line) {
            tokio::time::sleep(Duration::from_millis(5)).await;
        }
    })
    .await;
}

fn read_exact(mut socket: &TcpStream, count: usize) -> Vec<u8> {
    let mut bytes = vec![0; count];
    socket.read_exact(&mut bytes).unwrap();
    bytes
}

fn read_to_end(mut socket: &TcpStream) -> io::Result<Vec<u8>> {
    let mut bytes = Vec::new();
    socket.read_to_end(&mut bytes).map(|_| bytes)
}

/// Asserts that the socket was reset, just as if its peer had reset it directly.
fn assert_reset(socket: &TcpStream) {
    assert_eq!(read_to_end(socket).unwrap_err().kind(), ErrorKind::ConnectionReset);
}

/// Asserts that the socket was reset. After EOF, only a writer can detect that, not a reader.
fn assert_broken(mut socket: &TcpStream) {
    let until = Instant::now() + WAIT_TIMEOUT;
    while socket.write(b".").is_ok() {
        assert!(Instant::now() < until, "the socket still accepts writes");
        thread::sleep(Duration::from_millis(1));
    }
}

/// Closes the socket with a reset.
fn reset(socket: TcpStream) {
    SockRef::from(&socket).set_linger(Some(Duration::ZERO)).unwrap();
    drop(socket);
}

// The reader is slow, so that the path is suspended while it is half closed and has data in a pipe or a buffer.
#[tokio::test(flavor = "multi_thread")]
async fn repeatedly_suspended_path_loses_no_data_or_eof() {
    let (splicer, mut splice, client, node) =
        Path::parts(SpliceTimeouts::default(), b"header", LOOPBACK, LOOPBACK).await;
    let sent: Vec<u8> = (0..4_u32 << 20).flat_map(u32::to_be_bytes).collect();
    let expected = sent.clone();
    let answering = thread::spawn(move || {
        assert_eq!(read_to_end(&node).unwrap(), b"header");
        (&node).write_all(&sent).unwrap();
    });
    client.shutdown(Shutdown::Write).unwrap();
    let (go, may_go) = std::sync::mpsc::channel();
    let reading = thread::spawn(move || {
        may_go.recv_timeout(WAIT_TIMEOUT).unwrap();
        read_to_end(&client).unwrap()
    });
    let spliced = soon(async {
        loop {
            if let Ok(spliced) = tokio::time::timeout(Duration::from_millis(1), &mut splice).await {
                return spliced;
            }
            let mut suspended = splice.suspend().unwrap();
            if suspended.up.has_ended && !suspended.down.bytes.is_empty() {
                let _ = go.send(());
            }
            // This is the state in which the supervisor leaves the sockets.
            suspended.client.write.reset();
            suspended.node.write.reset();
            splice = splicer.resume(suspended);
        }
    });
    assert_eq!(spliced.await.end, SpliceEnd::Finished);
    answering.join().unwrap();
    assert!(reading.join().unwrap() == expected, "the received bytes differ");
}

#[tokio::test(flavor = "multi_thread")]
async fn data_and_eof_pass_in_both_directions_independently() {
    let mut path = Path::open(SpliceTimeouts::default(), b"header").await;
    path.client.write_all(b"question").unwrap();
    assert_eq!(read_exact(&path.node, 14), b"headerquestion");
    path.client.shutdown(Shutdown::Write).unwrap();
    assert_eq!(read_to_end(&path.node).unwrap(), b"", "the client's EOF should reach the node");
    path.node.write_all(b"answer").unwrap();
    assert_eq!(read_exact(&path.client, 6), b"answer", "the other direction should stay open");
    assert!(!path.spliced.is_finished());
    path.node.shutdown(Shutdown::Write).unwrap();
    assert_eq!(read_to_end(&path.client).unwrap(), b"");
    let spliced = soon(path.spliced).await.unwrap();
    assert_eq!(spliced, SpliceResult { client_bytes: 14, node_bytes: 6, end: SpliceEnd::Finished });
}

#[tokio::test(flavor = "multi_thread")]
async fn eof_from_node_leaves_client_direction_open() {
    let mut path = Path::with_defaults().await;
    path.node.shutdown(Shutdown::Write).unwrap();
    assert_eq!(read_to_end(&path.client).unwrap(), b"");
    path.client.write_all(b"still here").unwrap();
    assert_eq!(read_exact(&path.node, 10), b"still here");
    path.client.shutdown(Shutdown::Write).unwrap();
    assert_eq!(soon(path.spliced).await.unwrap().end, SpliceEnd::Finished);
}

#[tokio::test(flavor = "multi_thread")]
async fn reset_is_propagated_to_other_side() {
    let Path { client, node, spliced } = Path::with_defaults().await;
    reset(client);
    assert_reset(&node);
    assert_eq!(soon(spliced).await.unwrap().end, SpliceEnd::Reset(Side::Client, ErrorKind::ConnectionReset));

    let Path { client, node, spliced } = Path::with_defaults().await;
    reset(node);
    assert_reset(&client);
    assert_eq!(soon(spliced).await.unwrap().end, SpliceEnd::Reset(Side::Node, ErrorKind::ConnectionReset));

    // A side that has sent EOF is no longer read, but its reset is still detected.
    let Path { client, node, spliced } = Path::with_defaults().await;
    client.shutdown(Shutdown::Write).unwrap();
    assert_eq!(read_to_end(&node).unwrap(), b"");
    reset(client);
    assert_broken(&node);
    assert_eq!(soon(spliced).await.unwrap().end, SpliceEnd::Reset(Side::Client, ErrorKind::ConnectionReset));
}

#[tokio::test(flavor = "multi_thread")]
async fn a_reset_of_the_client_is_detected_while_the_node_reads_nothing() {
    let Path { mut client, node, spliced } = Path::with_defaults().await;
    client.set_nonblocking(true).unwrap();
    fill(&mut client);
    reset(client);
    assert_eq!(soon(spliced).await.unwrap().end, SpliceEnd::Reset(Side::Client, ErrorKind::ConnectionReset));
    drop(node);
}

#[tokio::test(flavor = "multi_thread")]
async fn data_before_eof_is_fully_delivered_after_sender_is_gone() {
    const BYTES: usize = 400_000;
    for (side, is_answered) in [(Side::Client, false), (Side::Client, true), (Side::Node, false), (Side::Node, true)] {
        let Path { client, node, spliced } = Path::with_defaults().await;
        let (mut sender, mut reader) = if side == Side::Client { (client, node) } else { (node, client) };
        let sent: Vec<u8> = (0..=250).cycle().take(BYTES).collect();
        sender.write_all(&sent).unwrap();
        close_when_acknowledged(sender).await;
        // The sender's host responds to this byte with a reset, as it would to a keepalive.
        reader.write_all(b".").unwrap();
        tokio::time::sleep(Duration::from_millis(200)).await;
        let mut got = Vec::new();
        while (&reader).take(10_000).read_to_end(&mut got).unwrap() > 0 {
            if is_answered {
                // The write fails once all data has reached this socket.
                let _ = reader.write(b".");
            }
        }
        assert!(got == sent, "{} bytes of the {side}", got.len());
        assert_eq!(soon(spliced).await.unwrap().end, SpliceEnd::Reset(side, ErrorKind::ConnectionReset));
        assert_broken(&reader);
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn aborts_if_peer_never_reads_remaining_data() {
    let short = SpliceTimeouts { silent: Duration::from_millis(500), ..SpliceTimeouts::default() };
    for (waits, floods) in [(short, false), (SpliceTimeouts::default(), true)] {
        let Path { mut client, mut node, spliced } = Path::open(waits, b"").await;
        SockRef::from(&client).set_linger(Some(WAIT_TIMEOUT)).unwrap();
        client.write_all(&vec![7; 400_000]).unwrap();
        drop(client);
        let bytes = vec![7; 64 << 10];
        while node.write_all(&bytes).is_ok() && floods {}
        assert_ne!(soon(spliced).await.unwrap().end, SpliceEnd::Finished);
    }
}

/// Writes until the socket has stayed full for a while.
fn fill(socket: &mut TcpStream) {
    let bytes = vec![7; 64 << 10];
    let mut refused = 0;
    while refused < 20 {
        if let Ok(count) = socket.write(&bytes) {
            assert!(count > 0);
            refused = 0;
        } else {
            refused += 1;
            thread::sleep(Duration::from_millis(10));
        }
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_path_that_is_dropped_resets_both_sides() {
    let path = Path::with_defaults().await;
    path.spliced.abort();
    assert!(soon(path.spliced).await.unwrap_err().is_cancelled());
    assert_reset(&path.client);
    assert_reset(&path.node);
}

#[tokio::test(flavor = "multi_thread")]
async fn half_closed_path_is_reaped_after_idle_timeout_that_any_byte_resets() {
    let waits = SpliceTimeouts { silent: Duration::from_millis(1_500), ..SpliceTimeouts::default() };
    let mut path = Path::open(waits, b"").await;
    path.client.shutdown(Shutdown::Write).unwrap();
    let began = Instant::now();
    for _ in 0..8 {
        thread::sleep(Duration::from_millis(400));
        path.node.write_all(b".").unwrap();
        assert_eq!(read_exact(&path.client, 1), b".");
    }
    assert!(began.elapsed() > 2 * waits.silent, "the test should outlast two idle timeouts");
    let spliced = soon(path.spliced).await.unwrap();
    assert!(matches!(spliced.end, SpliceEnd::Silent(Side::Node, span) if span >= waits.silent), "{spliced:?}");
    assert_reset(&path.client);
    assert_broken(&path.node);
}

#[tokio::test(flavor = "multi_thread")]
async fn idle_client_is_reaped_after_eof_from_node() {
    let waits = SpliceTimeouts { silent: Duration::from_millis(200), ..SpliceTimeouts::default() };
    let path = Path::open(waits, b"").await;
    path.node.shutdown(Shutdown::Write).unwrap();
    let spliced = soon(path.spliced).await.unwrap();
    assert!(matches!(spliced.end, SpliceEnd::Silent(Side::Client, span) if span >= waits.silent), "{spliced:?}");
    assert_reset(&path.node);
    assert_broken(&path.client);
}

#[tokio::test(flavor = "multi_thread")]
async fn open_path_has_no_idle_timeout() {
    let short = Duration::from_millis(100);
    let mut path = Path::open(SpliceTimeouts { silent: short, unanswered: short }, b"").await;
    path.client.write_all(b"once").unwrap();
    assert_eq!(read_exact(&path.node, 4), b"once");
    tokio::time::sleep(10 * short).await;
    path.client.write_all(b"again").unwrap();
    assert_eq!(read_exact(&path.node, 5), b"again");
    assert!(!path.spliced.is_finished());
}

// A full buffer is not a dead peer.
#[tokio::test(flavor = "multi_thread")]
async fn client_that_stops_reading_is_not_timed_out() {
    const BYTES: usize = 64 << 20;
    let waits = SpliceTimeouts { unanswered: Duration::from_millis(200), ..SpliceTimeouts::default() };
    let Path { client, mut node, spliced } = Path::open(waits, b"").await;
    let writer = thread::spawn(move || {
        let row: Vec<u8> = (0..=250).cycle().take(BYTES).collect();
        node.write_all(&row).unwrap();
        (node, row)
    });
    tokio::time::sleep(Duration::from_secs(3)).await;
    assert!(
        !writer.is_finished() && !spliced.is_finished(),
        "the connection should stay open while both buffers are full"
    );
    let got = tokio::task::spawn_blocking(move || (read_exact(&client, BYTES), client));
    let (got, client) = soon(got).await.unwrap();
    let (node, row) = writer.join().unwrap();
    assert!(got == row, "all bytes should arrive in order");
    client.shutdown(Shutdown::Write).unwrap();
    drop(node);
    assert_eq!(soon(spliced).await.unwrap().node_bytes, BYTES as u64);
    drop(client);
}

/// A cheap xorshift64 generator for chunk sizes and data.
struct Random(u64);

impl Random {
    fn next(&mut self) -> u64 {
        self.0 ^= self.0 << 13;
        self.0 ^= self.0 >> 7;
        self.0 ^= self.0 << 17;
        self.0
    }
}

/// Writes `data` in chunks of random size, with occasional pauses, and then sends EOF.
fn write_in_chunks(mut socket: &TcpStream, mut data: &[u8], random: &mut Random) {
    while !data.is_empty() {
        let greatest = 1 << (random.next() % 19);
        let (chunk, rest) = data.split_at(data.len().min(1 + (random.next() % greatest) as usize));
        socket.write_all(chunk).unwrap();
        data = rest;
        if random.next().is_multiple_of(512) {
            thread::sleep(Duration::from_millis(1));
        }
    }
    socket.shutdown(Shutdown::Write).unwrap();
}

// The random data ends at every class of offset around the sizes of the copy buffer, a page and a pipe.
#[tokio::test(flavor = "multi_thread")]
async fn random_chunks_of_any_length_arrive_unchanged() {
    let mut random = Random(0x5EED);
    let mut sizes = vec![0, 1, 3 << 20];
    for boundary in [4_096_usize, 16 << 10, 32 << 10, 64 << 10, 256 << 10, 1 << 20] {
        sizes.extend([boundary - 1, boundary, boundary + 1]);
    }
    for size in sizes {
        let words = (0..size.div_ceil(8)).flat_map(|_| random.next().to_le_bytes());
        let data: Vec<u8> = words.take(size).collect();
        let Path { client, node, spliced } = Path::with_defaults().await;
        let mut rngs = [Random(random.next() | 1), Random(random.next() | 1)];
        let (uploaded, downloaded) = thread::scope(|scope| {
            let [up, down] = &mut rngs;
            scope.spawn(|| write_in_chunks(&client, &data, up));
            scope.spawn(|| write_in_chunks(&node, &data, down));
            let at_node = scope.spawn(|| read_to_end(&node).unwrap());
            let downloaded = read_to_end(&client).unwrap();
            (at_node.join().unwrap(), downloaded)
        });
        assert!(uploaded == data && downloaded == data, "{size} bytes");
        let wanted = SpliceResult { client_bytes: size as u64, node_bytes: size as u64, end: SpliceEnd::Finished };
        assert_eq!(soon(spliced).await.unwrap(), wanted);
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn aborts_path_to_unresponsive_host() {
    if !namespace::enter() {
        return;
    }
    let waits = SpliceTimeouts { unanswered: Duration::from_secs(2), ..SpliceTimeouts::default() };
    for (side, client, node) in [(Side::Node, LOOPBACK, "127.0.0.77:0"), (Side::Client, "127.0.0.78:0", LOOPBACK)] {
        let Path { client, node, spliced } = Path::between(waits, b"", client, node).await;
        let (lost, mut other) = if side == Side::Node { (node, client) } else { (client, node) };
        other.write_all(b"before").unwrap();
        assert_eq!(read_exact(&lost, 6), b"before");
        namespace::run(&format!("ip route add blackhole {}/32 table local", lost.local_addr().unwrap().ip()));
        other.write_all(b"after").unwrap();
        let end = soon(spliced).await.unwrap().end;
        assert!(matches!(end, SpliceEnd::Unanswered(by, span) if by == side && span >= waits.unanswered), "{end:?}");
        assert_reset(&other);
    }
}
