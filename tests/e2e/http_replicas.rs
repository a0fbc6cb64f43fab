//! Tests the protocol between the ingress and a replica: connection reuse, trailers, interim responses, HTTP/2 and
//! gRPC.

use std::{
    fs,
    io::{Read as _, Write as _},
    net::TcpStream,
    os::unix::fs::PermissionsExt as _,
    path::Path,
    process::Command,
};

use postroad_test_support::{
    hosts::{Hosts, WAIT_TIMEOUT},
    ports::free_port,
    programs,
    skip::skip,
    wait::eventually,
    workloads::cluster,
};

const PYTHON: &str = "/usr/bin/python3";

/// A server that responds with the request's number on its connection, unless the path specifies another behavior.
const SERVER: &str = r"#!/usr/bin/python3
import http.server, os, threading
hinted = threading.Semaphore(0)
OK = b'HTTP/1.1 200 OK\r\n'
class Replica(http.server.BaseHTTPRequestHandler):
    protocol_version = 'HTTP/1.1'
    count = 0
    def answer(self) -> None:
        self.count += 1
        if self.path == '/trailers':
            lines = b''.join(iter(self.rfile.readline, b'\r\n')).replace(b'\r\n', b' ')
            self.wfile.write(OK + b'Trailer: Got\r\nTransfer-Encoding: chunked\r\n\r\n2\r\nab\r\n0\r\nGot: %s\r\n\r\n' % lines)
        elif self.path == '/coded':
            self.wfile.write(OK + b'Transfer-Encoding: gzip, chunked\r\n\r\n2\r\nab\r\n0\r\n\r\n')
        elif self.path == '/large':
            self.wfile.write(OK + b'Content-Length: 4000000\r\n\r\n' + b'0123456789' * 400000)
        elif self.path == '/cut':
            self.wfile.write(OK + b'Transfer-Encoding: chunked\r\n\r\n2\r\nab\r\n')
            self.close_connection = True
        elif self.path == '/thinking':
            self.wfile.write(b'HTTP/1.1 103 Early Hints\r\nLink: </a.css>\r\nKeep-Alive: 5\r\n\r\n')
            hinted.acquire()
            self.wfile.write(OK + b'Content-Length: 4\r\n\r\ndone')
        else:
            if self.path == '/a.css':
                hinted.release()
            self.rfile.read(int(self.headers.get('Content-Length', 0)))
            hints = b'HTTP/1.1 103 Early Hints\r\nLink: </a.css>\r\n\r\n' * (self.path == '/hints')
            self.wfile.write(hints + OK + b'Content-Length: 4\r\n\r\n%04d' % self.count)
    do_GET = do_POST = answer
http.server.ThreadingHTTPServer(('127.0.0.1', int(os.environ['PORT'])), Replica).serve_forever()
";

/// A server that writes raw HTTP/2 frames. It sends an early hint before its response. It does not respond to `fail`,
/// and sends only a partial response to `cut`.
const HINTING: &str = r"#!/usr/bin/python3
import os, socketserver, struct
DATA, HEADERS, RST_STREAM, SETTINGS = 0, 1, 3, 4
class Replica(socketserver.StreamRequestHandler):
    def frame(self, kind: int, flags: int, stream: int, payload: bytes) -> None:
        self.wfile.write(struct.pack('>IBBI', len(payload), kind, flags, stream)[1:] + payload)
    def handle(self) -> None:
        self.rfile.read(24)
        self.frame(SETTINGS, 0, 0, b'')
        while head := self.rfile.read(9):
            length, kind, flags, stream = struct.unpack('>IBBI', b'\0' + head)
            payload = self.rfile.read(length)
            if kind == SETTINGS and not flags:
                self.frame(SETTINGS, 1, 0, b'')
            elif kind == DATA and flags & 1:
                self.answer(stream, payload)
    def answer(self, stream: int, body: bytes) -> None:
        self.frame(HEADERS, 4, stream, b'\x08\x03103\x00\x04link\x08</a.css>')
        if body == b'fail':
            return self.frame(RST_STREAM, 0, stream, struct.pack('>I', 2))
        self.frame(HEADERS, 4, stream, b'\x88')
        self.frame(DATA, int(body != b'cut'), stream, body.upper())
        if body == b'cut':
            self.frame(RST_STREAM, 0, stream, bytes(4))
socketserver.ThreadingTCPServer(('127.0.0.1', int(os.environ['PORT'])), Replica).serve_forever()
";

/// Without arguments, this script is a gRPC server. With an address, it calls each kind of method at that address.
const GRPC: &str = r"#!/usr/bin/python3
import concurrent.futures, contextlib, grpc, itertools, os, queue, sys, threading
from typing import Iterator
def peer(request: bytes, context: grpc.ServicerContext) -> bytes:
    context.set_trailing_metadata([('bytes', str(len(request)))])
    return context.peer().encode()
def echo(requests: Iterator[bytes], context: grpc.ServicerContext) -> Iterator[bytes]:
    for request in requests:
        if request == b'fail':
            context.abort(grpc.StatusCode.NOT_FOUND, 'no such order')
        if request == b'crash':
            os._exit(1)
        yield request.upper()
ended = threading.Event()
def stall(requests: Iterator[bytes], context: grpc.ServicerContext) -> Iterator[bytes]:
    context.add_callback(ended.set)
    yield b''
    ended.wait()
def has_ended(request: bytes, context: grpc.ServicerContext) -> bytes:
    return b'yes' if ended.wait(30) else b'no'
def flood(progress: queue.Queue) -> Iterator[bytes]:
    while True:
        progress.put(None)
        yield bytes(1 << 16)
def swallow(requests: Iterator[bytes], context: grpc.ServicerContext) -> Iterator[bytes]:
    yield from (request for request in requests if request == b'hello')
def serve() -> None:
    server = grpc.server(concurrent.futures.ThreadPoolExecutor(4))
    methods = {'Peer': grpc.unary_unary_rpc_method_handler(peer), 'Echo': grpc.stream_stream_rpc_method_handler(echo)}
    methods['Stall'] = grpc.stream_stream_rpc_method_handler(stall)
    methods['Swallow'] = grpc.stream_stream_rpc_method_handler(swallow)
    methods['HasEnded'] = grpc.unary_unary_rpc_method_handler(has_ended)
    server.add_generic_rpc_handlers([grpc.method_handlers_generic_handler('shop.Orders', methods)])
    server.add_insecure_port('127.0.0.1:' + os.environ['PORT'])
    server.start()
    server.wait_for_termination()
def call(address: str) -> None:
    channel = grpc.insecure_channel(address, [('grpc.enable_http_proxy', 0)])
    unary = channel.unary_unary('/shop.Orders/Peer')
    for size in (0, 5, 3 << 20):
        metadata = unary.with_call(bytes(size), timeout=40)[1].trailing_metadata()
        assert dict(metadata) == {'bytes': str(size)}, metadata
    assert any(unary(b'', timeout=40) == unary(b'', timeout=40) for _ in range(100)), 'no connection is reused'
    for last, code in ((None, grpc.StatusCode.OK), (b'fail', grpc.StatusCode.NOT_FOUND)):
        outbox: queue.Queue = queue.Queue()
        answers = channel.stream_stream('/shop.Orders/Echo')(iter(outbox.get, None), timeout=40)
        for word in (b'one', b'two'):
            outbox.put(word)
            assert next(answers) == word.upper()
        outbox.put(last)
        assert answers.code() == code and (not last or answers.details() == 'no such order'), answers.details()
        outbox.put(None)
    unknown = channel.unary_unary('/shop.Orders/Unknown').future(b'', timeout=40)
    assert unknown.code() == grpc.StatusCode.UNIMPLEMENTED, unknown.details()
    for first in ([], [b'hello']):
        outbox = queue.Queue()
        requests = itertools.chain(first, iter(outbox.get, None), flood(queue.Queue()))
        endless = channel.stream_stream('/shop.Orders/Swallow')(requests, timeout=40)
        assert [next(endless) for _ in first] == first
        outbox.put(None)
        assert (endless.code(), endless.details()[:3]) == (grpc.StatusCode.RESOURCE_EXHAUSTED, '413'), endless.details()
    progress: queue.Queue = queue.Queue()
    stalled = channel.stream_stream('/shop.Orders/Stall')(flood(progress))
    next(stalled)
    with contextlib.suppress(queue.Empty):
        while True:
            progress.get(timeout=0.5)
    stalled.cancel()
    assert channel.unary_unary('/shop.Orders/HasEnded')(b'', timeout=40) == b'yes', 'a cancelled call stays open'
    outbox = queue.Queue()
    answers = channel.stream_stream('/shop.Orders/Echo')(iter(outbox.get, None), timeout=40)
    outbox.put(b'one')
    next(answers)
    outbox.put(b'crash')
    assert answers.code() == grpc.StatusCode.UNAVAILABLE, answers.details()
    outbox.put(None)
call(sys.argv[1]) if sys.argv[1:] else serve()
";

/// Without arguments, this script is a replica, and with a port, it is a client. Neither end opens its flow control
/// window until the ingress has accepted all one-byte frames from both ends. The client prints how many bytes each end
/// received.
const CHATTY: &str = r"#!/usr/bin/python3
import os, socket, struct, sys, time
from typing import Iterator
DATA, HEADERS, RST_STREAM, SETTINGS, PING, GOAWAY, WINDOW_UPDATE = 0, 1, 3, 4, 6, 7, 8
COUNT, GRPC = 60000, b'\x0f\x10\x10application/grpc'
def frame(kind: int, flags: int, stream: int, payload: bytes) -> bytes:
    return struct.pack('>IBBI', len(payload), kind, flags, stream)[1:] + payload
NO_WINDOW = frame(SETTINGS, 0, 0, struct.pack('>HI', 4, 0))
FLOOD = frame(DATA, 0, 1, b'x') * COUNT + frame(PING, 0, 0, bytes(8))
def frames(tcp: socket.socket, skipped: int) -> Iterator[tuple[int, int, bytes]]:
    file = tcp.makefile('rb')
    file.read(skipped)
    while head := file.read(9):
        length, kind, flags, _ = struct.unpack('>IBBI', b'\0' + head)
        payload = file.read(length)
        assert kind not in (RST_STREAM, GOAWAY), (kind, payload)
        if kind == SETTINGS and not flags:
            tcp.sendall(frame(SETTINGS, 1, 0, b''))
        yield kind, flags, payload
def open_window(tcp: socket.socket, own: str, other: str) -> None:
    open(sys.argv[0] + own, 'w').close()
    deadline = time.monotonic() + 20
    while not os.path.exists(sys.argv[0] + other) and time.monotonic() < deadline:
        time.sleep(0.05)
    tcp.sendall(frame(WINDOW_UPDATE, 0, 1, struct.pack('>I', 65535)))
def serve(tcp: socket.socket) -> None:
    tcp.sendall(NO_WINDOW)
    count = 0
    for kind, flags, payload in frames(tcp, 24):
        if kind == HEADERS:
            tcp.sendall(frame(HEADERS, 4, 1, b'\x88' + GRPC) + FLOOD)
        elif kind == PING and flags:
            open_window(tcp, '.answered', '.asked')
        elif kind == DATA:
            count += len(payload)
            if flags & 1:
                tcp.sendall(frame(DATA, 1, 1, b' %d' % count))
def call(tcp: socket.socket) -> None:
    request = frame(HEADERS, 4, 1, b'\x83\x86\x84\x01\x01a' + GRPC)
    tcp.sendall(b'PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n' + NO_WINDOW + request)
    body = b''
    for kind, flags, payload in frames(tcp, 0):
        if kind == HEADERS and not body:
            tcp.sendall(FLOOD + frame(DATA, 1, 1, b''))
        elif kind == PING and flags:
            open_window(tcp, '.asked', '.answered')
        elif kind == DATA:
            body += payload
        if kind in (DATA, HEADERS) and flags & 1:
            break
    print(body.count(b'x'), body.strip(b'x ').decode())
if sys.argv[1:]:
    call(socket.create_connection(('127.0.0.1', int(sys.argv[1])), timeout=40))
else:
    listener = socket.create_server(('127.0.0.1', int(os.environ['PORT'])))
    while True:
        with listener.accept()[0] as tcp:
            if tcp.recv(3, socket.MSG_PEEK) == b'PRI':
                serve(tcp)
";

/// Starts a cluster in which `ams-1` accepts requests on the returned port, and `fra-1` runs the program as `api`.
fn site(program: &str) -> (Hosts, u16) {
    let mut hosts = cluster(program);
    let ingress = free_port();
    let port = free_port();
    let http = format!("listen = '127.0.0.1:{ingress}'\nbody_bytes_max = 10000000");
    hosts.configure(0, &format!("[workload]\nrun = 'on'\n[http]\n{http}\n"));
    hosts.signal(0, rustix::process::Signal::TERM);
    hosts.start(0);
    hosts.join_as(1, "fra-1", "node");
    let path = hosts.path("api");
    let flags = format!("--port {port} --env PORT={port} --on fra-1 --mode available --drain 0 --from ams-1=http://*");
    hosts.until(0, &format!("workload add api --run {} {flags} --detach", path.display()), |_| true);
    (hosts, ingress)
}

/// Sends a request and returns everything that is received until the connection closes, in lower case. `rest` is
/// appended after the usual request headers.
fn ask(port: u16, line: &str, rest: &str) -> String {
    let Ok(mut tcp) = TcpStream::connect(("127.0.0.1", port)) else { return String::new() };
    tcp.set_read_timeout(Some(WAIT_TIMEOUT)).unwrap();
    tcp.write_all(format!("{line} HTTP/1.1\r\nHost: a\r\nConnection: close\r\n{rest}").as_bytes()).unwrap();
    let mut response = Vec::new();
    // A truncated response may end with a reset.
    let _ = tcp.read_to_end(&mut response);
    String::from_utf8_lossy(&response).to_lowercase()
}

/// Returns the response heads and the body that curl receives, in lower case.
fn curl(program: &Path, port: u16, path: &str, flags: &[&str]) -> String {
    let mut curl = Command::new(program);
    curl.args(["--noproxy", "*", "--include", "--silent", "--max-time", "40"]).args(flags);
    let output = curl.arg(format!("http://127.0.0.1:{port}{path}")).output().unwrap();
    String::from_utf8_lossy(&output.stdout).to_lowercase()
}

fn interim_answers_arrive_before_the_final_one(program: &Path, port: u16) {
    const HINT: &str = "HTTP/1.1 103 Early Hints\r\nLink: </a.css>\r\n\r\n";
    let mut tcp = TcpStream::connect(("127.0.0.1", port)).unwrap();
    tcp.set_read_timeout(Some(WAIT_TIMEOUT)).unwrap();
    tcp.write_all(b"POST /thinking HTTP/1.1\r\nHost: a\r\n\r\n").unwrap();
    tcp.write_all(b"GET /hints HTTP/1.1\r\nHost: a\r\nConnection: close\r\n\r\n").unwrap();
    let mut hint = [0; HINT.len()];
    let mut rest = String::new();
    tcp.read_exact(&mut hint).expect("the hint should arrive before the final response");
    assert_eq!(String::from_utf8_lossy(&hint), HINT);
    ask(port, "GET /a.css", "\r\n");
    tcp.read_to_string(&mut rest).unwrap();
    assert!(rest.starts_with("HTTP/1.1 200") && rest.contains(&format!("done{HINT}HTTP/1.1 200")), "{rest}");

    let old = curl(program, port, "/hints", &["--http1.0"]);
    assert!(old.contains(" 200 ok") && !old.contains("a.css"), "HTTP/1.0 does not support interim responses: {old}");
    let waiting = ["--http2-prior-knowledge", "--header", "Expect: 100-continue", "--data", "ab"];
    let response = curl(program, port, "/hints", &waiting);
    let expected = "http/2 100 \r\n\r\nhttp/2 103 \r\nlink: </a.css>\r\n\r\nhttp/2 200 \r\n";
    assert!(response.starts_with(expected) && response.contains("\r\ndate: "), "{response}");
}

#[test]
fn forwards_early_hints_and_cancelled_responses_from_http2_replica() {
    let Some(found) = programs::find(&["curl", "python3"]) else { return };
    let (hosts, port) = site(HINTING);
    hosts.cli(0, "workload set api --protocol h2c").done();
    let post = |version| curl(&found[0], port, "/", &[version, "--data", "order"]);
    eventually("the replica should respond", || post("--http1.1").ends_with("order"));
    for version in ["--http1.1", "--http2-prior-knowledge"] {
        let response = post(version);
        assert!(
            response.contains("link: </a.css>\r\n\r\nhttp/") && response.ends_with("order"),
            "{response}\n{}",
            hosts.log(0)
        );
    }
    assert!(ask(port, "POST /failing", "Content-Length: 4\r\n\r\nfail").contains("http/1.1 502"));
    let is_explained =
        |line: &str| line.contains("/failing") && line.contains("reason") && !line.contains("may not support");
    eventually("the log explains the error without blaming the replica's protocol", || {
        hosts.log(0).lines().any(is_explained)
    });
    let cut = ask(port, "POST /", "Content-Length: 3\r\n\r\ncut");
    assert!(
        !cut.ends_with("0\r\n\r\n") || !cut.contains("cut\r\n"),
        "a truncated response should not look complete: {cut}"
    );
    let is_logged = |line: &str| line.contains("cut_off=true") && line.contains("the replica");
    eventually("the log shows which side ended the response", || hosts.log(0).lines().any(is_logged));
    hosts.cli(0, "workload stop api");
}

#[test]
fn reuses_replica_connections_and_forwards_responses_faithfully() {
    let Some(found) = programs::find(&["curl", "python3"]) else { return };
    let (hosts, port) = site(SERVER);
    let get = |path: &str| ask(port, &format!("GET {path}"), "\r\n");
    eventually("the replica should respond", || get("/").starts_with("http/1.1 200"));
    let is_third = |response: String| response.rsplit('\n').next().unwrap().parse().is_ok_and(|count: u32| count >= 3);
    eventually("a GET reuses an idle connection", || is_third(get("/")));
    eventually("a POST reuses an idle connection", || is_third(ask(port, "POST /", "Content-Length: 2\r\n\r\nab")));

    let body = "TE: trailers\r\nTrailer: Sum\r\nTransfer-Encoding: chunked\r\n\r\n1\r\nx\r\n0\r\nSum: 7\r\n\r\n";
    let response = ask(port, "POST /trailers", body);
    assert!(response.ends_with("2\r\nab\r\n0\r\ngot: 1 x 0 sum: 7\r\n\r\n"), "{response}\n{}", hosts.log(0));
    interim_answers_arrive_before_the_final_one(&found[0], port);
    assert!(get("/coded").starts_with("http/1.1 502"), "the client could not know that the body is compressed");
    // The close often reaches the ingress together with the preceding data, but not always.
    for _ in 0..50 {
        let cut = get("/cut");
        assert!(cut.starts_with("http/1.1 200"), "the client should receive the replica's response: {cut}");
        assert!(cut.ends_with("2\r\nab\r\n"), "a truncated response should arrive but not look complete: {cut}");
    }
    let is_logged = |line: &str| line.contains("/cut") && line.contains("the replica");
    eventually("the log shows which side ended the response", || hosts.log(0).lines().any(is_logged));
    let call = ["--http2-prior-knowledge", "--header", "Content-Type: application/grpc"];
    eventually("the log reports the replica's protocol mismatch", || {
        curl(&found[0], port, "/call", &call);
        hosts.log(0).lines().any(|line| line.contains("/call") && line.contains("may not support HTTP/2"))
    });
    let large = get("/large");
    assert!(large.ends_with(&"0123456789".repeat(400_000)), "received {} bytes\n{}", large.len(), hosts.log(0));

    let mut head = Command::new(&found[0]);
    head.args(["--noproxy", "*", "--http2-prior-knowledge", "--head", "--path-as-is", "--max-time", "40"]);
    let head = head.arg(format!("http://127.0.0.1:{port}/../a")).output().unwrap();
    assert!(
        head.status.success() && head.stdout.starts_with(b"HTTP/2 400"),
        "a HEAD response should have no body: {head:?}"
    );
    // In available mode, a replica outlives its node.
    hosts.cli(0, "workload stop api");
}

#[test]
fn grpc_works_by_default_and_other_http2_needs_setting() {
    let Some(found) = programs::find(&["nginx"]) else { return };
    if !Command::new(PYTHON).args(["-c", "import grpc"]).output().is_ok_and(|output| output.status.success()) {
        return skip("python3-grpcio is not installed");
    }
    let (hosts, port) = site(GRPC);
    hosts.until(0, "workload show api", |shown| shown["status"]["copies"][0]["obstacle"].is_null());
    eventually("the node knows the address", || ask(port, "GET /", "\r\n").starts_with("http/1.1 502"));
    let called = Command::new(PYTHON).arg(hosts.path("api")).arg(format!("127.0.0.1:{port}")).output().unwrap();
    assert!(called.status.success(), "{}\n{}", String::from_utf8_lossy(&called.stderr), hosts.log(0));
    let is_logged = |line: &str| line.contains("cut_off=true") && line.contains("http.body_bytes_max");
    eventually("the log shows why a stream was closed", || hosts.log(0).lines().any(is_logged));

    let own = free_port();
    let config = hosts.path("nginx.conf");
    let server = format!("listen 127.0.0.1:{own} http2; return 200 '$server_protocol $host $connection_requests';");
    let text = format!(
        "daemon off; master_process off; pid {}; events {{}} http {{ access_log off; server {{ {server} }} }}",
        // nginx removes this file when it exits.
        hosts.path("nginx.pid").display()
    );
    fs::write(&config, text).unwrap();
    let script = hosts.path("page");
    fs::write(&script, format!("#!/bin/sh\nexec {} -e stderr -c {}\n", found[0].display(), config.display())).unwrap();
    fs::set_permissions(&script, fs::Permissions::from_mode(0o755)).unwrap();
    let flags = format!("--port {own} --on ams-1 --mode available --drain 0 --from ams-1=http://*/page --protocol h2c");
    hosts.cli(0, &format!("workload add page --run {} {flags} --detach", script.display())).done();
    eventually("a third request is served over HTTP/2", || ask(port, "GET /page", "\r\n").ends_with("http/2.0 a 3"));
    hosts.cli(0, "workload stop page");
    hosts.cli(0, "workload stop api");
}

#[test]
fn small_messages_over_http2_wait_for_slow_readers_in_both_directions() {
    let Some(_) = programs::find(&["python3"]) else { return };
    let (hosts, port) = site(CHATTY);
    hosts.until(0, "workload show api", |shown| shown["status"]["copies"][0]["obstacle"].is_null());
    eventually("the node knows the address", || ask(port, "GET /", "\r\n").starts_with("http/1.1 502"));
    let called = Command::new(PYTHON).arg(hosts.path("api")).arg(port.to_string()).output().unwrap();
    hosts.cli(0, "workload stop api");
    assert_eq!(String::from_utf8_lossy(&called.stdout), "60000 60000\n", "{}", String::from_utf8_lossy(&called.stderr));
}
