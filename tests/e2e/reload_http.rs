//! Tests what a workload's clients notice when the ingress node or the replica's node is reloaded.

use std::{
    fs::{self, Permissions},
    io::{BufRead as _, BufReader, ErrorKind, Read as _, Write as _},
    net::TcpStream,
    os::unix::fs::PermissionsExt as _,
    process::{Child, Command, Stdio},
    sync::atomic::{AtomicBool, Ordering},
    thread,
    time::Duration,
};

use data_encoding::BASE64;
use postroad_test_support::{
    hosts::{Hosts, WAIT_TIMEOUT},
    ports::free_port,
    programs,
    wait::eventually,
    workloads::{cluster, join_relays},
};

/// A server that responds to `/held/NAME` once the file NAME exists. Over a WebSocket, it echoes each line in a frame.
const SERVER: &str = r"#!/usr/bin/python3
import http.server, os, time
BORN = time.time_ns() % 10**10
class Replica(http.server.BaseHTTPRequestHandler):
    protocol_version = 'HTTP/1.1'
    def answer(self) -> None:
        self.rfile.read(int(self.headers.get('Content-Length', 0)))
        if self.headers.get('Upgrade'):
            self.wfile.write(b'HTTP/1.1 101 \r\nConnection: upgrade\r\nUpgrade: websocket\r\n\r\n')
            for line in self.rfile:
                self.wfile.write(bytes([0x81, len(line)]) + line)
            self.close_connection = True
            return
        if self.path == '/events':
            self.wfile.write(b'HTTP/1.1 200 \r\nContent-Type: text/event-stream\r\n\r\ndata: 1\n\n')
            self.rfile.read()
            return
        if self.path.startswith('/held/'):
            open(f'DIR/{self.path[6:]}.arrived', 'w').close()
            while not os.path.exists(f'DIR/{self.path[6:]}'):
                time.sleep(0.05)
        self.wfile.write(b'HTTP/1.1 200 \r\nContent-Length: 11\r\n\r\n%010d\n' % BORN)
    do_GET = do_POST = answer
class Server(http.server.ThreadingHTTPServer):
    request_queue_size = 128
Server(('127.0.0.1', int(os.environ['PORT'])), Replica).serve_forever()
";

/// The ingress node and the replica's node.
const INGRESS: usize = 0;
const REPLICA: usize = 1;

struct Connection(BufReader<TcpStream>);

impl Connection {
    fn open(port: u16) -> Self {
        let tcp = TcpStream::connect(("127.0.0.1", port)).unwrap();
        tcp.set_read_timeout(Some(WAIT_TIMEOUT)).unwrap();
        Self(BufReader::new(tcp))
    }

    /// Sends a request and returns the response head in lower case.
    #[track_caller]
    fn request(&mut self, line: &str, headers: &str) -> String {
        self.0.get_mut().write_all(format!("{line} HTTP/1.1\r\nHost: a\r\n{headers}\r\n").as_bytes()).unwrap();
        let mut head = String::new();
        while !head.ends_with("\r\n\r\n") {
            assert!(self.0.read_line(&mut head).unwrap() > 0, "{line} got the response {head:?}");
        }
        head.to_lowercase()
    }

    /// Sends a POST and returns the start time of the replica that responds.
    #[track_caller]
    fn post(&mut self) -> Vec<u8> {
        let head = self.request("POST /", "Content-Length: 0\r\n");
        assert!(head.starts_with("http/1.1 200"), "{head}");
        self.read(11)
    }

    #[track_caller]
    fn read(&mut self, count: usize) -> Vec<u8> {
        let mut bytes = vec![0; count];
        self.0.read_exact(&mut bytes).unwrap();
        bytes
    }

    #[track_caller]
    fn rest(mut self) -> Vec<u8> {
        let mut bytes = Vec::new();
        self.0.read_to_end(&mut bytes).unwrap();
        bytes
    }

    #[track_caller]
    fn echoes(&mut self) {
        self.0.get_mut().write_all(b"hi\n").unwrap();
        assert_eq!(self.read(5), b"\x81\x03hi\n");
    }
}

struct ReloadedSite {
    hosts: Hosts,
    http: u16,
    https: u16,
    /// A port of the workload on the replica's own node.
    local: u16,
    console: u16,
    dns: u16,
}

impl ReloadedSite {
    fn new() -> Self {
        let mut hosts = cluster(SERVER);
        let [http, https, local, console, dns, port] = [(); 6].map(|()| free_port());
        let certified_key = rcgen::generate_simple_self_signed(["localhost".to_owned()]).unwrap();
        let parts = [
            ("CERTIFICATE", certified_key.cert.der().to_vec()),
            ("PRIVATE KEY", certified_key.signing_key.serialize_der()),
        ];
        let [certificate, key] = parts.map(|(label, bytes)| {
            let path = hosts.path(label);
            fs::write(&path, format!("-----BEGIN {label}-----\n{}\n-----END {label}-----\n", BASE64.encode(&bytes)))
                .unwrap();
            fs::set_permissions(&path, Permissions::from_mode(0o600)).unwrap();
            path.display().to_string()
        });
        let config = format!(
            "[http]\nlisten = '127.0.0.1:{http}'\nlisten_tls = '127.0.0.1:{https}'\ncertificate = '{certificate}'\n\
             key = '{key}'\n[console]\nserve = 'on'\nlisten = '127.0.0.1:{console}'\n\
             [health]\ndns_listen = '127.0.0.1:{dns}'\ndns_zone = 'fleet.example'\n"
        );
        hosts.configure(INGRESS, &config);
        hosts.cli(INGRESS, "node reload").done();
        join_relays(&mut hosts);
        let program = hosts.path("api");
        let from = format!("--from ams-1=http://* --from fra-1=127.0.0.1:{local}");
        hosts
            .cli(
                0,
                &format!(
                    "workload add api --run {} --env PORT={port} --port {port} --on fra-1 {from}",
                    program.display()
                ),
            )
            .done();
        eventually("requests reach the replica", || {
            [http, local].iter().all(|port| TcpStream::connect(("127.0.0.1", *port)).is_ok())
                && Connection::open(http).request("GET /", "").starts_with("http/1.1 200")
        });
        Self { hosts, http, https, local, console, dns }
    }

    /// Starts one POST over HTTP/1.1 and one over HTTP/2, and waits until the replica is processing both.
    fn hold(&self, name: &str) -> [(String, Child); 2] {
        [("1.1", "http", self.http), ("2", "https", self.https)].map(|(version, scheme, port)| {
            let name = format!("{name}-{version}");
            let mut curl = Command::new("curl");
            curl.args(["--silent", "--insecure", "--max-time", "60", "--data", "x", "--output", "/dev/null"]);
            curl.args(["--noproxy", "*", "--write-out", "%{http_version} %{http_code} %{size_download}"]);
            curl.arg(format!("{scheme}://127.0.0.1:{port}/held/{name}"));
            let child = curl.stdout(Stdio::piped()).spawn().unwrap();
            eventually("the request has arrived", || self.hosts.path(&format!("{name}.arrived")).exists());
            (name, child)
        })
    }

    #[track_caller]
    fn release(&self, held: [(String, Child); 2]) {
        let responses = held.map(|(name, curl)| {
            fs::write(self.hosts.path(&name), "").unwrap();
            String::from_utf8(curl.wait_with_output().unwrap().stdout).unwrap()
        });
        assert_eq!(responses, ["1.1 200 11", "2 200 11"], "{}", self.hosts.log(INGRESS));
    }
}

#[test]
fn requests_finish_and_streams_close_gracefully_across_reloads() {
    let Some(_) = programs::find(&["python3", "curl"]) else { return };
    let site = ReloadedSite::new();
    let mut socket = Connection::open(site.http);
    let mut events = Connection::open(site.http);
    assert!(socket.request("GET /", "Connection: Upgrade\r\nUpgrade: websocket\r\n").starts_with("http/1.1 101"));
    assert!(events.request("GET /events", "").contains("transfer-encoding: chunked"));
    let mut local = Connection::open(site.local);
    let replica = local.post();

    // Reload the replica's node. All connections survive, including the one whose two sockets are both on that node.
    let held = site.hold("first");
    let reloaded = site.hosts.cli(REPLICA, "node reload").done();
    assert_eq!(reloaded["reset"], 0, "{reloaded}");
    site.release(held);
    socket.echoes();
    assert_eq!(local.post(), replica);

    // Reload the ingress.
    let held = site.hold("second");
    let mut idle = Connection::open(site.http);
    let is_over = AtomicBool::new(false);
    idle.post();
    let reloading = site.hosts.begin(INGRESS, "node reload");
    assert_eq!(idle.rest(), b"", "an idle connection should be closed");
    assert_eq!(Connection::open(site.http).post(), replica, "a slow request should not block new clients");
    site.release(held);
    thread::scope(|scope| {
        let client = scope.spawn(|| {
            while !is_over.load(Ordering::Relaxed) {
                assert_eq!(Connection::open(site.http).post(), replica);
                for port in [site.console, site.dns] {
                    Connection::open(port);
                }
                thread::sleep(Duration::from_millis(10));
            }
        });
        let ends = scope.spawn(move || (socket.rest(), events.rest(), reloading.end())).join();
        is_over.store(true, Ordering::Relaxed);
        let (socket_bytes, event_bytes, reloaded) = ends.unwrap();
        assert_eq!(socket_bytes, [0x88, 2, 0x03, 0xe9], "expected a Close frame with status 1001");
        assert!(event_bytes.ends_with(b"data: 1\n\n\r\n0\r\n\r\n"), "{:?}", String::from_utf8_lossy(&event_bytes));
        reloaded.done();
        client.join().unwrap();
    });
    assert_eq!(Connection::open(site.http).post(), replica);

    // A connection that was handed over is still closed when its route is removed.
    site.hosts.cli(0, "workload set api --no-from fra-1").done();
    assert_eq!(local.0.read(&mut [0]).map_err(|error| error.kind()), Err(ErrorKind::ConnectionReset));
    site.hosts.cli(0, "workload stop api").done();
}
