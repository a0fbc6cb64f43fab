//! Sends seeded random requests through nginx and through the ingress. The application and the client must see the same
//! results with both.

use std::{
    fmt::Write as _,
    fs,
    io::{Read as _, Write as _},
    net::{Shutdown, TcpStream},
    process::{Child, Command, Stdio},
    thread,
    time::Duration,
};

use postroad_test_support::{
    hosts::{Hosts, WAIT_TIMEOUT},
    ports::free_port,
    programs,
    site::{CurlResponse, IngressSite, curl},
    wait::eventually,
    workloads::{cluster, join_relays},
};
use rand::{RngExt as _, SeedableRng as _, rngs::StdRng};
use rustix::process::{Signal, kill_process};

/// An application that reads a body only by its `Content-Length`, as WSGI does, and logs a line for each request. The
/// path determines how it responds.
const APPLICATION: &str = r"#!/usr/bin/python3
import os, socketserver, time, zlib
class Application(socketserver.StreamRequestHandler):
    def handle(self) -> None:
        while line := self.rfile.readline().decode():
            fields = [field.decode().strip().split(': ') for field in iter(self.rfile.readline, b'\r\n')]
            named = {name.lower(): value for name, value in fields}
            body = self.rfile.read(int(named.get('content-length', 0)))
            own, upgrade = sorted(name for name, _ in fields if 'own' in name.lower()), named.get('upgrade')
            with open('DIR/requests', 'a') as log:
                log.write(f'{line.strip()} {own} {upgrade} {len(body)} {zlib.crc32(body)}\n')
            time.sleep(1.5 * ('/slow' in line))
            if upgrade:
                self.wfile.write(b'HTTP/1.1 101 Switching\r\nConnection: upgrade\r\nUpgrade: %s\r\n\r\n' % upgrade.encode())
                self.wfile.write(self.rfile.read(4).upper())
                return
            self.wfile.write(b'HTTP/1.1 200 OK\r\nX-OWN-id: 1\r\nown-Cookie: a\r\nOwn-cookie: b\r\nContent-Length: 4\r\n\r\ndone')
            if 'transfer-encoding' in named:
                return
socketserver.ThreadingTCPServer.request_queue_size = 128
socketserver.ThreadingTCPServer(('127.0.0.1', int(os.environ['PORT'])), Application).serve_forever()
";

const SEEDS: u64 = 36;

struct Nginx(Child);

impl Drop for Nginx {
    fn drop(&mut self) {
        self.0.kill().unwrap();
        self.0.wait().unwrap();
    }
}

/// Starts nginx with the configuration that its manual recommends for proxying and for upgrades.
fn nginx(hosts: &Hosts, port: u16, application: u16) -> Nginx {
    let proxy = "proxy_http_version 1.1; proxy_set_header Upgrade $http_upgrade; proxy_set_header Connection $switch;";
    let site = format!("listen 127.0.0.1:{port}; location / {{ proxy_pass http://127.0.0.1:{application}; {proxy} }}");
    let switch = "map $http_upgrade $switch { default upgrade; '' close; }";
    nginx_with(hosts, &format!("{switch} server {{ {site} }}"))
}

fn nginx_with(hosts: &Hosts, servers: &str) -> Nginx {
    let temporary =
        ["client_body", "proxy", "fastcgi", "uwsgi", "scgi"].map(|kind| format!("{kind}_temp_path {kind};"));
    let http = format!("http {{ access_log off; {} {servers} }}", temporary.join(" "));
    let config = format!("daemon off; master_process off; pid nginx.pid; error_log stderr; events {{}} {http}");
    fs::write(hosts.path("nginx.conf"), config).unwrap();
    let mut command = Command::new(&programs::find(&["nginx"]).unwrap()[0]);
    command.args(["-e", "stderr", "-c", "nginx.conf", "-p"]).arg(hosts.path("")).stderr(Stdio::null());
    Nginx(command.spawn().unwrap())
}

/// Generates a request. Returns its parts, each with the preceding pause in milliseconds, and whether it switches
/// protocols.
fn draw(seed: u64, way: &str) -> (Vec<(u64, Vec<u8>)>, bool) {
    let rng = &mut StdRng::seed_from_u64(seed);
    let kind = seed % 6;
    let speed = if rng.random_bool(0.4) { "slow" } else { "fast" };
    let method = if kind == 0 || kind == 5 && rng.random_bool(0.5) { "GET" } else { "POST" };
    let mut head = format!("{method} /{way}/{seed}/{speed} HTTP/1.1\r\nHost: a\r\n");
    for name in ["X-Own-Token", "x-OWN-id", "OWNERAction", "own"].iter().filter(|_| rng.random_bool(0.7)) {
        write!(head, "{name}: 1\r\n").unwrap();
    }
    let count = rng.random_range(1..5);
    let bytes_max = [10, 20_000, 200_000][rng.random_range(0..3)];
    let mut parts: Vec<_> =
        (0..count).map(|at| (rng.random_range(0..300), vec![b'a' + at; rng.random_range(1..bytes_max)])).collect();
    match kind {
        0 => parts.clear(),
        1 => write!(head, "Content-Length: {}\r\n", parts.iter().map(|(_, part)| part.len()).sum::<usize>()).unwrap(),
        2..5 => {
            let content = ["application/json", "multipart/form-data; boundary=b", "image/png"][kind as usize - 2];
            write!(head, "Transfer-Encoding: chunked\r\nContent-Type: {content}\r\n").unwrap();
            parts.push((rng.random_range(0..300), Vec::new()));
            for (_, part) in &mut parts {
                *part = [format!("{:x}\r\n", part.len()).as_bytes(), part, b"\r\n"].concat();
            }
        }
        _ => {
            let protocol = ["websocket", "tcp", "tailscale-control-protocol"][seed as usize / 6 % 3];
            write!(head, "Connection: Upgrade\r\nUpgrade: {protocol}\r\n").unwrap();
            parts.clear();
        }
    }
    parts.insert(0, (0, format!("{head}\r\n").into_bytes()));
    (parts, kind == 5)
}

/// Sends a request and returns the status, the application's custom headers and the body.
fn play(seed: u64, way: &str, port: u16) -> String {
    let (parts, switches) = draw(seed, way);
    let mut tcp = TcpStream::connect(("127.0.0.1", port)).unwrap();
    tcp.set_read_timeout(Some(WAIT_TIMEOUT)).unwrap();
    for (pause_ms, part) in parts {
        thread::sleep(Duration::from_millis(pause_ms));
        // An application that has responded early accepts no more data. The comparison would reveal that.
        let _ = tcp.write_all(&part);
    }
    let mut response = CurlResponse::read(&mut tcp);
    if switches && response.status() == 101 {
        tcp.write_all(b"ping").unwrap();
        tcp.read_to_string(&mut response.0).unwrap();
    }
    let mut own: Vec<_> = response.0.lines().filter(|line| line.to_lowercase().contains("own-")).collect();
    own.sort_unstable();
    format!("{} {own:?} {}", response.status(), response.0.rsplit('\n').next().unwrap())
}

fn answers(port: u16) -> bool {
    curl(&[&format!("http://127.0.0.1:{port}/")]).status() == 200
}

/// Starts a cluster with two additional relays, in which `ams-1` accepts requests on the returned port.
fn site() -> (Hosts, u16) {
    let mut hosts = cluster(APPLICATION);
    let ingress = free_port();
    hosts.configure(0, &format!("[workload]\nrun = 'on'\n[http]\nlisten = '127.0.0.1:{ingress}'\n"));
    hosts.cli(0, "node reload").done();
    join_relays(&mut hosts);
    (hosts, ingress)
}

/// Adds the workload and returns the port of its replica.
fn add(hosts: &Hosts, ingress: u16, flags: &str) -> u16 {
    let port = free_port();
    let program = hosts.path("api");
    let flags = format!("--port {port} --env PORT={port} --from ams-1=http://* --prove-after 1 {flags}");
    hosts.until(0, &format!("workload add api --run {} {flags}", program.display()), |_| true);
    eventually("the ingress routes to the application", || answers(ingress));
    port
}

/// Returns the application's log lines for the requests under this path.
fn requests(hosts: &Hosts, path: &str) -> Vec<String> {
    let all = fs::read_to_string(hosts.path("requests")).unwrap();
    all.lines().filter(|line| line.contains(path)).map(|line| line.replace(path, "/")).collect()
}

#[test]
fn application_and_client_see_same_behavior_as_behind_nginx() {
    let Some((hosts, ingress)) = programs::find(&["python3", "curl", "nginx"]).map(|_| site()) else { return };
    let application = add(&hosts, ingress, "--on fra-1 --mode available");
    let other = free_port();
    let _nginx = nginx(&hosts, other, application);
    eventually("nginx routes to the application", || answers(other));
    let mut wrong = Vec::new();
    thread::scope(|scope| {
        let ways = [("nginx", other), ("postroad", ingress)];
        let start = |seed| ways.map(|(way, port)| scope.spawn(move || (way, play(seed, way, port))));
        for (seed, playing) in (0..SEEDS).map(start).collect::<Vec<_>>().into_iter().enumerate() {
            let [expected, found] = playing
                .map(|playing| playing.join().unwrap())
                .map(|(way, at_client)| (requests(&hosts, &format!("/{way}/{seed}/")), at_client));
            assert_eq!(expected.0.len(), 1, "{expected:?}");
            if found != expected {
                wrong.push(format!("seed {seed}: {found:?}, and behind nginx {expected:?}"));
            }
        }
    });
    assert!(wrong.is_empty(), "{wrong:#?}");

    // Unlike with nginx, a tunnel stays open after one direction is closed, which `docker attach` relies on.
    let mut tcp = TcpStream::connect(("127.0.0.1", ingress)).unwrap();
    tcp.write_all(b"POST /attach HTTP/1.1\r\nHost: a\r\nConnection: Upgrade\r\nUpgrade: tcp\r\n\r\n").unwrap();
    let mut response = CurlResponse::read(&mut tcp);
    tcp.write_all(b"ab").and_then(|()| tcp.shutdown(Shutdown::Write)).unwrap();
    tcp.read_to_string(&mut response.0).unwrap();
    assert!(response.0.ends_with("\r\nAB"), "{response:?}");
    hosts.cli(0, "workload stop api");
}

/// Sends a POST except for its last byte, and waits until the ingress has read most of it.
fn begin_upload(port: u16, path: &str, length: usize) -> TcpStream {
    let mut tcp = TcpStream::connect(("127.0.0.1", port)).unwrap();
    tcp.set_read_timeout(Some(WAIT_TIMEOUT)).unwrap();
    write!(tcp, "POST {path} HTTP/1.1\r\nHost: a\r\nContent-Length: {length}\r\n\r\n").unwrap();
    tcp.write_all(&vec![b'x'; length - 1]).unwrap();
    tcp
}

#[test]
fn request_continues_after_tcp_urgent_byte() {
    if programs::find(&["python3", "curl"]).is_none() {
        return;
    }
    let (hosts, ingress) = site();
    let application = add(&hosts, ingress, "--on ams-1 --mode available");
    let worker = hosts.worker(0);
    let responses = [application, ingress].map(|port| {
        let mut tcp = TcpStream::connect(("127.0.0.1", port)).unwrap();
        tcp.set_read_timeout(Some(WAIT_TIMEOUT)).unwrap();
        tcp.set_nodelay(true).unwrap();
        // A new connection raises its own readiness event, which would hide a stalled read.
        tcp.write_all(b"GET / HTTP/1.1\r\nHost: a\r\n\r\n").unwrap();
        CurlResponse::read(&mut tcp);
        let socket = socket2::SockRef::from(&tcp);
        // Pause the worker, so that both parts arrive before the ingress reads the first one.
        kill_process(worker, Signal::STOP).unwrap();
        socket.send_out_of_band(b"GET / HTTP/1.1\r\n!").unwrap();
        socket.send(b"Host: a\r\n\r\n").unwrap();
        kill_process(worker, Signal::CONT).unwrap();
        let mut line = String::new();
        tcp.take(12).read_to_string(&mut line).map(|_| line).ok()
    });
    hosts.cli(0, "workload stop api");
    assert_eq!(responses.each_ref().map(Option::as_deref), [Some("HTTP/1.1 200"); 2]);
}

#[test]
fn planned_stop_waits_for_open_requests_in_every_mode_but_not_for_buffering_bodies() {
    let Some((hosts, ingress)) = programs::find(&["python3", "curl"]).map(|_| site()) else { return };
    // This drain is longer than any test waits.
    add(&hosts, ingress, "--on ams-1 --mode strict --drain 600");
    for (round, mode) in ["strict", "available"].into_iter().enumerate() {
        hosts.cli(0, &format!("workload set api --mode {mode} --drain 600")).done();
        eventually("the application responds", || answers(ingress));
        let mut upload = begin_upload(ingress, "/open", 20 << 20);
        let deploy = hosts.begin(0, &format!("workload set api --env ROUND={round}"));
        let is_refused = || curl(&["--max-time", "1", &format!("http://127.0.0.1:{ingress}/")]).status() != 200;
        eventually("the replica gets no new requests", is_refused);
        upload.write_all(b"x").unwrap();
        assert_eq!(CurlResponse::read(&mut upload).status(), 200, "{mode}");
        deploy.end().done();
    }

    hosts.cli(0, "workload set api --request-buffer 30M").done();
    // Once the node has the next snapshot, it also has this one.
    hosts.cli(0, "workload set api --env ROUND=buffered").done();
    let mut upload = begin_upload(ingress, "/collected", 20 << 20);
    hosts.cli(0, "workload set api --env ROUND=last").done();
    upload.write_all(b"x").unwrap();
    assert_eq!(CurlResponse::read(&mut upload).status(), 200);
    let [open, collected] = ["/open", "/collected"].map(|path| requests(&hosts, path));
    assert_eq!((open.len(), &open[..1]), (2, &collected[..]));
    hosts.cli(0, "workload stop api");
}

#[test]
fn connection_reused_for_hostname_of_another_node_gets_421() {
    let Some(site) = IngressSite::start("") else { return };
    site.add("shop", &["https://shop.localhost/cart"]);
    for (version, connected, named, path, status) in [
        ("--http2", "shop", "blog", "cart", 421),
        ("--http2", "blog", "blog", "cart", 404),
        ("--http2", "blog", "shop", "other", 404),
        ("--http2", "blog", "shop", "cart", 200),
        ("--http1.1", "shop", "blog", "cart", 404),
    ] {
        let address = format!("https://{connected}.localhost:{}/{path}", site.secure);
        let response = curl(&[version, "--ipv4", "--header", &format!("Host: {named}.localhost"), &address]);
        assert_eq!(response.status(), status, "{version} {connected} {named} {path}");
    }
}

#[test]
fn redirects_and_hsts_match_nginx() {
    let Some(site) = programs::find(&["nginx"]).and_then(|_| IngressSite::start("redirect_port = 443")) else { return };
    let www = "https://www.a.test#hsts=subdomains,preload#redirect=https://a.test";
    let application =
        site.add("shop", &["https://a.test/#hsts=300", www, "https://b.test/old#redirect=http://c.test/new"]);
    let plain = free_port();
    let secure = free_port();
    let hsts = |value| format!("add_header Strict-Transport-Security 'max-age={value}' always;");
    let proxy = format!("proxy_pass http://127.0.0.1:{application}; proxy_hide_header Strict-Transport-Security;");
    let servers = [
        format!("a.test; {} location / {{ {proxy} }}", hsts("300")),
        format!("www.a.test; {} return 308 https://a.test$request_uri;", hsts("31536000; includeSubDomains; preload")),
        "b.test; if ($request_uri ~ ^/old([/?].*)?$) { return 308 http://c.test/new$1; } return 404;".to_owned(),
    ];
    let servers =
        servers.map(|rest| format!("server {{ listen 127.0.0.1:{secure} ssl; server_name {rest} }}")).concat();
    let to_tls = format!("server {{ listen 127.0.0.1:{plain}; return 308 https://$host$request_uri; }}");
    let _nginx =
        nginx_with(&site.hosts, &format!("ssl_certificate http.pem; ssl_certificate_key http.key; {servers} {to_tls}"));
    eventually("nginx listens", || TcpStream::connect(("127.0.0.1", plain)).is_ok());
    for (scheme, method, host, target, status) in [
        ("https", "GET", "a.test", "/", 200),
        ("https", "GET", "a.test", "/hsts", 200),
        ("https", "PUT", "a.test", "/", 501),
        ("http", "GET", "a.test", "/x?y", 308),
        ("http", "POST", "www.a.test", "/x?y", 308),
        ("https", "GET", "WWW.a.test.:443", "/", 308),
        ("https", "POST", "www.a.test", "/a%2Fb//c%20d?e=%26&f", 308),
        ("https", "GET", "www.a.test", "/%0d%0aX:1?", 308),
        ("https", "GET", "b.test", "/old", 308),
        ("https", "GET", "b.test", "/old?x", 308),
        ("https", "GET", "b.test", "/old/a%20b/", 308),
        ("https", "GET", "b.test", "/older", 404),
    ] {
        let [ours, theirs] = if scheme == "https" { [site.secure, secure] } else { [site.plain, plain] }.map(|port| {
            let url = format!("{scheme}://127.0.0.1:{port}{target}");
            let response = curl(&["--request", method, "--header", &format!("Host: {host}"), &url]);
            (response.status(), ["location", "strict-transport-security"].map(|name| response.header(name).join("|")))
        });
        assert_eq!((ours.0, ours), (status, theirs), "{method} {scheme}://{host}{target}");
    }
}
