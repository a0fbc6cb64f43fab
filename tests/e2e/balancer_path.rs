//! Tests the database balancer with a custom engine: PROXY headers from and to HAProxy, a gigabyte of data, nodes that
//! refuse or drop connections, and file descriptor exhaustion.

use std::{
    fs,
    io::{ErrorKind, Read, Write},
    net::{IpAddr, Shutdown, SocketAddr, TcpStream},
    process::{Child, Command, Stdio},
    sync::mpsc,
    thread,
    time::{Duration, Instant},
};

use postroad_cluster::balancer::proxy_header::Header;
use postroad_test_support::{
    balancer::Balancer,
    mysql_node::{CUSTOM, MysqlNode, PROBES_FROM},
    ports, programs,
    servers::{WAIT_TIMEOUT, until},
};
use postroad_transport::splice::SpliceTimeouts;
use ring::{
    digest::{Context, SHA256},
    rand::{SecureRandom, SystemRandom},
};
use socket2::{Domain, Socket, Type};

const MONITOR: &str =
    "user = \"monitor\"\npassword = \"watching\"\ntls = \"disabled\"\nperiod_ms = 300\ntimeout_ms = 2000";

/// Starts a balancer for custom nodes. `proxy` contains additional lines for the `[proxy]` section.
fn balance(proxy: &str, nodes: &str) -> Balancer {
    balance_by(MONITOR, proxy, nodes)
}

fn balance_by(monitor: &str, proxy: &str, nodes: &str) -> Balancer {
    let proxy = format!("engine = \"custom\"\n{proxy}");
    let routing = format!("proxy_protocol = true\nmax_lag_seconds = 0\n{CUSTOM}");
    Balancer::start(&proxy, nodes, monitor, &routing)
}

fn leads(balancer: &Balancer, primary: &str) {
    until("the primary is detected", || (balancer.primary().as_deref() == Some(primary)).then_some(()));
}

/// Connects from the given source address.
fn connect_from(source: &str, port: u16) -> TcpStream {
    let socket = Socket::new(Domain::IPV4, Type::STREAM, None).unwrap();
    let source: IpAddr = source.parse().unwrap();
    socket.bind(&SocketAddr::new(source, 0).into()).unwrap();
    socket.connect(&SocketAddr::from(([127, 0, 0, 1], port)).into()).unwrap();
    let stream = TcpStream::from(socket);
    stream.set_read_timeout(Some(WAIT_TIMEOUT)).unwrap();
    stream.set_write_timeout(Some(WAIT_TIMEOUT)).unwrap();
    stream
}

/// Reads the node's greeting, which contains its ID and the client address that it sees.
fn greeting(mut stream: &TcpStream) -> std::io::Result<String> {
    let mut line = String::new();
    // Read one byte at a time, so that nothing after the greeting is consumed.
    let mut byte = [0; 1];
    loop {
        stream.read_exact(&mut byte)?;
        match byte[0] {
            b'\n' => return Ok(line),
            other => line.push(char::from(other)),
        }
    }
}

fn address(stream: &TcpStream) -> String {
    stream.local_addr().unwrap().to_string()
}

// Custom engines report their roles by variables.
// DB-30, with `mariadb_sees_client_address_and_balancer_follows_failover_by_epoch`,
// `proxy_headers_are_required_from_trusted_addresses_and_not_parsed_from_others`,
// `link_accepts_proxy_headers_only_from_trusted_hosts` and `only_trusted_proxies_can_set_client_address`.
#[test]
fn custom_engine_is_routed_by_epoch_and_sees_client_addresses() {
    let first = MysqlNode::start("n1", "PRIMARY", "n2");
    let second = MysqlNode::start("n2", "SECONDARY", "");
    let balancer = balance("", &format!("{}{}", first.line(), second.line()));
    leads(&balancer, "n1");
    until("a reader is available", || (balancer.readers() == ["n2"]).then_some(()));
    for (port, node) in [(balancer.rw, "n1"), (balancer.ro, "n2")] {
        let client = connect_from("127.0.0.5", port);
        assert_eq!(greeting(&client).unwrap(), format!("{node} {}", address(&client)));
    }
    // The second node is elected. The first does not know that yet, but it has the lower epoch.
    let mut open = connect_from("127.0.0.5", balancer.rw);
    greeting(&open).unwrap();
    {
        let mut state = second.says.lock().unwrap();
        state.role = "PRIMARY".to_owned();
        state.epoch = 2;
    }
    leads(&balancer, "n2");
    let mut byte = [0; 1];
    until("the old write connection is closed", || {
        let lost = open.write_all(b"e").is_err() || open.read(&mut byte).is_err();
        lost.then_some(())
    });
    assert!(greeting(&connect_from("127.0.0.5", balancer.rw)).unwrap().starts_with("n2 "));
}

/// Asserts that the balancer resets a client whose first bytes are `bytes`.
#[track_caller]
fn assert_refused(port: u16, bytes: &[u8]) {
    let mut client = connect_from("127.0.0.1", port);
    client.write_all(bytes).unwrap();
    let refused = greeting(&client).unwrap_err();
    assert!(matches!(refused.kind(), ErrorKind::ConnectionReset | ErrorKind::UnexpectedEof), "{bytes:?}: {refused}");
}

// Sends every kind of valid and invalid PROXY header, from a trusted and an untrusted address.
// DB-34 is covered by two tests: the rejection (here); a direct session when `source` is set.
#[test]
fn proxy_headers_are_required_from_trusted_addresses_and_not_parsed_from_others() {
    let node = MysqlNode::start("n1", "NONE", "");
    let balancer = balance("proxy_protocol_from = \"127.0.0.1, 10.0.0.0/8\"", &node.line());
    leads(&balancer, "n1");
    let proxied = Header::Proxied {
        source: "203.0.113.9:51000".parse().unwrap(),
        destination: "198.51.100.1:3306".parse().unwrap(),
    };
    // Send one byte at a time.
    let mut client = connect_from("127.0.0.1", balancer.rw);
    client.set_nodelay(true).unwrap();
    for byte in proxied.encode() {
        client.write_all(&[byte]).unwrap();
    }
    assert_eq!(greeting(&client).unwrap(), "n1 203.0.113.9:51000");
    // LOCAL (with or without an address block) and UNSPEC both fall back to the real peer address.
    let mut local_with_block = proxied.encode();
    local_with_block[12] = 0x20;
    let mut unspecified = proxied.encode();
    unspecified[13] = 0;
    for header in [Header::Local.encode(), local_with_block, unspecified] {
        let mut client = connect_from("127.0.0.1", balancer.rw);
        client.write_all(&header).unwrap();
        assert_eq!(greeting(&client).unwrap(), format!("n1 {}", address(&client)));
    }
    // A header of maximum length. The bytes after it are client data.
    let mut long = proxied.encode();
    long[14..16].copy_from_slice(&u16::MAX.to_be_bytes());
    let filling = usize::from(u16::MAX) - 12 - 3;
    long.push(0x04);
    long.extend((filling as u16).to_be_bytes());
    long.resize(16 + usize::from(u16::MAX), 0);
    long.extend(b"ehello");
    let mut client = connect_from("127.0.0.1", balancer.rw);
    client.write_all(&long).unwrap();
    assert_eq!(greeting(&client).unwrap(), "n1 203.0.113.9:51000");
    let mut hello = [0; 5];
    client.read_exact(&mut hello).unwrap();
    assert_eq!(&hello, b"hello");
    // An unknown command, family or version, a version 1 text header, and no header at all.
    for (offset, value) in [(12, 0x22), (12, 0x11), (13, 0x41)] {
        let mut bytes = proxied.encode();
        bytes[offset] = value;
        assert_refused(balancer.rw, &bytes);
    }
    assert_refused(balancer.rw, b"PROXY TCP4 203.0.113.9 198.51.100.1 51000 3306\r\n");
    assert_refused(balancer.rw, b"\x0a\0\0\x01nothing of the kind");
    // A client that sends nothing is rejected at the deadline.
    assert_refused(balancer.rw, b"");
    // Headers from untrusted addresses are not parsed. They are treated as client data and echoed back.
    let mut stranger = connect_from("127.0.0.5", balancer.rw);
    let claim = proxied.encode();
    stranger.write_all(b"e").unwrap();
    stranger.write_all(&claim).unwrap();
    assert_eq!(greeting(&stranger).unwrap(), format!("n1 {}", address(&stranger)));
    let mut back = vec![0; claim.len()];
    stranger.read_exact(&mut back).unwrap();
    assert_eq!(back, claim);
}

/// An HAProxy process that is stopped on drop.
struct Haproxy {
    process: Child,
    _directory: tempfile::TempDir,
    port: u16,
}

impl Haproxy {
    /// Starts an HAProxy that forwards to `to`. `bind` and `server` are additional options for those configuration
    /// lines.
    fn start(bind: &str, server: &str, to: SocketAddr) -> Option<Self> {
        let program = programs::find(&["haproxy"])?.remove(0);
        let directory = tempfile::tempdir().unwrap();
        let port = ports::free_port();
        let text = format!(
            "global\n  maxconn 100\ndefaults\n  mode tcp\n  timeout connect 10s\n  timeout client 60s\n  \
             timeout server 60s\nlisten all\n  bind 127.0.0.1:{port} {bind}\n  server node {to} {server}\n"
        );
        let file = directory.path().join("haproxy.cfg");
        fs::write(&file, text).unwrap();
        let mut command = Command::new(program);
        command.arg("-f").arg(&file).stdin(Stdio::null()).stdout(Stdio::null()).stderr(Stdio::null());
        let haproxy = Self { process: command.spawn().unwrap(), _directory: directory, port };
        until("HAProxy has started", || TcpStream::connect(("127.0.0.1", port)).ok());
        Some(haproxy)
    }
}

impl Drop for Haproxy {
    fn drop(&mut self) {
        let _ = self.process.kill();
        let _ = self.process.wait();
    }
}

// HAProxy sends the PROXY headers.
#[test]
fn haproxy_in_front_sends_the_clients_address() {
    let node = MysqlNode::start("n1", "NONE", "");
    let balancer = balance("proxy_protocol_from = \"127.0.0.1\"", &node.line());
    leads(&balancer, "n1");
    let to = SocketAddr::from(([127, 0, 0, 1], balancer.rw));
    let Some(haproxy) = Haproxy::start("", "send-proxy-v2", to) else { return };
    let client = connect_from("127.0.0.5", haproxy.port);
    assert_eq!(greeting(&client).unwrap(), format!("n1 {}", address(&client)));
    drop(haproxy);
    // Repeat with TLV extensions and a checksum over the whole header.
    let Some(haproxy) = Haproxy::start("", "send-proxy-v2 proxy-v2-options crc32c,unique-id", to) else { return };
    let client = connect_from("127.0.0.5", haproxy.port);
    assert_eq!(greeting(&client).unwrap(), format!("n1 {}", address(&client)));
}

// HAProxy receives the balancer's PROXY headers.
#[test]
fn haproxy_in_front_of_the_node_accepts_our_proxy_header() {
    let node = MysqlNode::start("n1", "NONE", "");
    let Some(haproxy) = Haproxy::start("accept-proxy", "send-proxy", node.address) else { return };
    let line = format!("n1 = \"127.0.0.1:{}\"\n", haproxy.port);
    let balancer = balance(&format!("source = \"{PROBES_FROM}\""), &line);
    leads(&balancer, "n1");
    let client = connect_from("127.0.0.5", balancer.rw);
    assert_eq!(greeting(&client).unwrap(), format!("n1 {}", address(&client)));
}

/// Returns the CPU time that the balancer has used, in hundredths of a second.
fn cpu_ticks(process: u32) -> u64 {
    let stat = fs::read_to_string(format!("/proc/{process}/stat")).unwrap();
    let fields: Vec<&str> = stat.rsplit(')').next().unwrap().split_whitespace().collect();
    fields[11].parse::<u64>().unwrap() + fields[12].parse::<u64>().unwrap()
}

/// An idle balancer only sends probes, which takes less than a tenth of a core. A busy loop would take a whole core.
fn assert_idle(balancer: &Balancer) {
    let before = cpu_ticks(balancer.pid());
    thread::sleep(Duration::from_secs(3));
    let used = cpu_ticks(balancer.pid()) - before;
    assert!(used < 30, "used {used} CPU ticks in 3 s while idle");
}

/// Sends `bytes` bytes of the random data in `block`, in chunks of random size, and returns their hash.
fn send(mut stream: &TcpStream, block: &[u8], bytes: u64) -> Vec<u8> {
    let random = SystemRandom::new();
    let mut hash = Context::new(&SHA256);
    let mut left = bytes;
    let mut at = 0;
    while left > 0 {
        let mut drawn = [0; 8];
        random.fill(&mut drawn).unwrap();
        let greatest = 1 << (drawn[0] % 20);
        let wanted = 1 + u64::from_le_bytes(drawn) / 256 % greatest;
        let count = wanted.min(left).min((block.len() - at) as u64) as usize;
        hash.update(&block[at..at + count]);
        stream.write_all(&block[at..at + count]).unwrap();
        left -= count as u64;
        at = (at + count) % block.len();
    }
    stream.shutdown(Shutdown::Write).unwrap();
    hash.finish().as_ref().to_vec()
}

/// Reads until EOF, and returns the hash and the number of bytes.
fn receive(mut stream: &TcpStream) -> (Vec<u8>, u64) {
    let mut hash = Context::new(&SHA256);
    let mut bytes = vec![0; 1 << 20];
    let mut received = 0;
    loop {
        match stream.read(&mut bytes).unwrap() {
            0 => return (hash.finish().as_ref().to_vec(), received),
            count => {
                hash.update(&bytes[..count]);
                received += count as u64;
            }
        }
    }
}

// Sends random data in random chunks. The sizes are chosen so that the data ends at every class of offset.
#[test]
fn random_gigabyte_is_echoed_unchanged_and_balancer_returns_to_idle() {
    let node = MysqlNode::start("n1", "NONE", "");
    let balancer = balance("", &node.line());
    leads(&balancer, "n1");
    // The block's length has no common factor with any chunk length.
    let mut block = vec![0; (8 << 20) + 13];
    SystemRandom::new().fill(&mut block).unwrap();
    let sizes = [0, 1, 4_095, 16_384, 16_385, 65_536, 262_143, 1_048_577, 1 << 30];
    for size in sizes {
        let mut client = connect_from("127.0.0.5", balancer.rw);
        client.write_all(b"e").unwrap();
        greeting(&client).unwrap();
        let (sent, received) = thread::scope(|scope| {
            let sender = scope.spawn(|| send(&client, &block, size));
            let received = receive(&client);
            (sender.join().unwrap(), received)
        });
        assert_eq!(received, (sent, size), "{size} bytes");
    }
    assert_idle(&balancer);
}

// The chosen replica first refuses connections, and later silently drops them.
// DB-6 is covered by three tests: the next node (here); MySQL's error in both languages; PostgreSQL's error.
#[test]
fn a_replica_that_refuses_or_drops_a_connection_only_delays_the_client() {
    let primary = MysqlNode::start("n1", "PRIMARY", "n2,n3");
    let second = MysqlNode::start("n2", "SECONDARY", "");
    let third = MysqlNode::start("n3", "SECONDARY", "");
    // Probe so rarely that no probe after the first round detects that a node refuses connections.
    let rare = MONITOR.replace("period_ms = 300", "period_ms = 60000");
    let balancer = balance_by(&rare, "", &[primary.line(), second.line(), third.line()].concat());
    leads(&balancer, "n1");
    let both = || until("both readers are available", || (balancer.readers() == ["n2", "n3"]).then_some(()));
    both();
    // The replica still counts as healthy, but refuses new connections.
    second.stop_listening();
    let longest = |rounds: u32| {
        let mut longest = Duration::ZERO;
        for _ in 0..rounds {
            let began = Instant::now();
            let client = connect_from("127.0.0.5", balancer.ro);
            assert!(greeting(&client).unwrap().starts_with("n3 "));
            longest = longest.max(began.elapsed());
        }
        longest
    };
    println!("refused: served within {:?}", longest(6));
    both();
    // Nothing accepts connections and the backlog is full, so the next attempt is dropped.
    let socket = Socket::new(Domain::IPV4, Type::STREAM, None).unwrap();
    socket.set_reuse_address(true).unwrap();
    socket.bind(&second.address.into()).unwrap();
    socket.listen(0).unwrap();
    let waiting = TcpStream::connect(second.address).unwrap();
    let swallowed = longest(4);
    println!("packets dropped: served within {swallowed:?}");
    both();
    assert!(swallowed >= Duration::from_secs(1), "the unresponsive node was not tried: {swallowed:?}");
    drop(waiting);
}

// A reload applies the node list and all other keys. An invalid file changes nothing.
#[test]
fn reload_applies_node_list_and_other_settings() {
    let node = MysqlNode::start("n1", "PRIMARY", "n2");
    let balancer = balance("language = \"en\"", &node.line());
    leads(&balancer, "n1");
    let open = connect_from("127.0.0.5", balancer.rw);
    greeting(&open).unwrap();
    balancer.edit("language = \"en\"", "language = \"fr\"");
    until("the new worker is running", || balancer.log().contains("reload complete").then_some(()));
    assert!(balancer.log().contains("require a new worker: proxy.language"), "{}", balancer.log());
    balancer.edit("language = \"fr\"", "language = \"xx\"");
    until("the error is logged", || balancer.log().contains("proxy.language is \"xx\"").then_some(()));
    let second = MysqlNode::start("n2", "SECONDARY", "");
    balancer.edit("language = \"xx\"", "language = \"en\"");
    balancer.relist(&format!("{}{}", node.line(), second.line()));
    until("the new reader is available", || (balancer.readers() == ["n2"]).then_some(()));
    let mut byte = [0; 1];
    open.set_nonblocking(true).unwrap();
    let quiet = (&open).read(&mut byte).unwrap_err();
    assert_eq!(quiet.kind(), ErrorKind::WouldBlock, "no connection should be dropped");
}

/// Returns whether the socket at the other end of this connection has a keepalive timer, which the kernel lists as
/// timer 2.
fn peer_sends_keepalives(stream: &TcpStream) -> bool {
    let peer_port = format!(":{:04X}", stream.peer_addr().unwrap().port());
    let own_port = format!(":{:04X}", stream.local_addr().unwrap().port());
    let sockets = fs::read_to_string("/proc/net/tcp").unwrap();
    sockets.lines().any(|line| {
        let fields: Vec<&str> = line.split_whitespace().collect();
        fields[1].ends_with(&peer_port) && fields[2].ends_with(&own_port) && fields[5].starts_with("02:")
    })
}

/// Shuts down the write half of one socket, and asserts that the other socket sees EOF and can still respond.
fn assert_half_close_passes(mut closing: &TcpStream, mut answering: &TcpStream) {
    closing.shutdown(Shutdown::Write).unwrap();
    assert_eq!(answering.read(&mut [0]).unwrap(), 0);
    answering.write_all(b"answer").unwrap();
    answering.shutdown(Shutdown::Write).unwrap();
    let mut response = String::new();
    closing.read_to_string(&mut response).unwrap();
    assert_eq!(response, "answer");
}

// DB-33, with `half_closed_path_is_reaped_after_idle_timeout_that_any_byte_resets`,
// `idle_client_is_reaped_after_eof_from_node`, `aborts_path_to_unresponsive_host` and
// `descriptor_exhaustion_pauses_accepts_but_not_probes`.
#[test]
fn both_connections_use_keepalives_and_half_close_propagates_both_ways() {
    // The tests for these two timeouts use shorter values, so check the defaults here.
    let limits = SpliceTimeouts { silent: Duration::from_mins(30), unanswered: Duration::from_secs(30) };
    assert_eq!(SpliceTimeouts::default(), limits);

    let node = MysqlNode::start("n1", "NONE", "");
    let (taker, taken) = mpsc::channel();
    node.says.lock().unwrap().taker = Some(taker);
    // Use a long timeout, because a probe that times out on a busy machine would close the write connections.
    let long_timeouts = MONITOR.replace("timeout_ms = 2000", "timeout_ms = 30000");
    let balancer = balance_by(&long_timeouts, "", &node.line());
    leads(&balancer, "n1");
    let open = || {
        let client = connect_from("127.0.0.5", balancer.rw);
        let server: TcpStream = taken.recv_timeout(WAIT_TIMEOUT).unwrap();
        server.set_read_timeout(Some(WAIT_TIMEOUT)).unwrap();
        (client, server)
    };

    let (client, server) = open();
    until("keepalives are enabled for the client", || peer_sends_keepalives(&client).then_some(()));
    until("keepalives are enabled for the node", || peer_sends_keepalives(&server).then_some(()));
    assert_half_close_passes(&client, &server);

    let (client, server) = open();
    assert_half_close_passes(&server, &client);
}

// 300 clients connect to a balancer that is limited to 128 file descriptors.
#[test]
fn descriptor_exhaustion_pauses_accepts_but_not_probes() {
    let Some(_) = programs::find(&["prlimit"]) else { return };
    let node = MysqlNode::start("n1", "NONE", "");
    let proxy = "engine = \"custom\"";
    let routing = format!("proxy_protocol = true\nmax_lag_seconds = 0\n{CUSTOM}");
    let balancer = Balancer::start_under(&["prlimit", "--nofile=128:128"], proxy, &node.line(), MONITOR, &routing);
    leads(&balancer, "n1");
    let clients: Vec<TcpStream> = (0..300).map(|_| connect_from("127.0.0.5", balancer.rw)).collect();
    // Some clients are served, and the others wait in the kernel's backlog.
    let served = until("some connections are served", || {
        let open = balancer.node("n1")["rw"].as_u64()?;
        (open >= 20).then_some(open)
    });
    assert!(served < 64, "{served} connections were served, but each needs two descriptors");
    assert_idle(&balancer);
    assert_eq!(balancer.node("n1")["healthy"], true, "{}", balancer.node("n1"));
    assert_eq!(balancer.primary().as_deref(), Some("n1"));
    let output = balancer.log().lines().filter(|line| line.contains("pausing new connections")).count();
    assert!((1..=5).contains(&output), "{output} lines:\n{}", balancer.log());
    drop(clients);
    let client = connect_from("127.0.0.5", balancer.rw);
    assert!(greeting(&client).unwrap().starts_with("n1 "));
}

#[test]
fn client_gets_an_error_immediately_when_no_node_is_available() {
    let closed = ports::free_address();
    let balancer = balance("", &format!("n1 = \"{closed}\"\n"));
    let mut all = Vec::new();
    connect_from("127.0.0.5", balancer.rw).read_to_end(&mut all).unwrap();
    assert_eq!(&all[4..7], b"\xff\x53\x23");
    assert_eq!(&all[7..], b"no node available for RW connections");
}
