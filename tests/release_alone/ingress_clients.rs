//! Tests the HTTP ingress with clients that are idle, slow or too numerous.

use std::{
    fs,
    io::{BufRead as _, BufReader, Read as _, Write as _},
    net::TcpStream,
    process::{Command, Stdio},
    thread,
    time::Duration,
};

use postroad_test_support::{
    clients::eventually,
    site::{CurlResponse, IngressSite},
};

const GET: &str = "GET / HTTP/1.1\r\nHost: a\r\n\r\n";

/// For each input line, this script opens that many connections of one kind, makes a request on each and leaves them
/// open.
const IDLE_CLIENTS: &str = r"
import resource, socket, ssl, sys, time
resource.setrlimit(resource.RLIMIT_NOFILE, (resource.getrlimit(resource.RLIMIT_NOFILE)[1],) * 2)
FIELDS = b'\x82\x86\x84\x41\x01a\x7a\x64' + b'x' * 100
HTTP2 = b'PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n\0\0\0\4\0\0\0\0\0\0\0%c\1\5\0\0\0\1%s' % (len(FIELDS), FIELDS)
HTTP1 = b'GET / HTTP/1.1\r\nHost: a\r\nUser-Agent: ' + b'x' * 100 + b'\r\n\r\n'
held = []
for line in sys.stdin:
    count, port, protocol, scheme = line.split()
    context = ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)
    context.check_hostname, context.verify_mode = False, ssl.CERT_NONE
    context.set_alpn_protocols([protocol])
    for _ in range(int(count)):
        tcp = socket.create_connection(('127.0.0.1', int(port)), 30)
        tcp.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
        tcp = context.wrap_socket(tcp) if scheme == 'https' else tcp
        tcp.sendall(HTTP2 if protocol == 'h2' else HTTP1)
        answer = b''
        while b'trailers' not in answer:
            answer += tcp.recv(4096) or sys.exit(f'no answer: {answer!r}')
        held.append(tcp)
    time.sleep(0 if protocol == 'h2' else 3)
    print('done', flush=True)
";

/// The node's own resident memory.
fn kibibytes(site: &IngressSite) -> f64 {
    let status = fs::read_to_string(format!("/proc/{}/status", site.hosts.worker(0).as_raw_nonzero())).unwrap();
    let line = status.lines().find_map(|line| line.strip_prefix("RssAnon:")).unwrap();
    line.split_whitespace().next().unwrap().parse().unwrap()
}

#[test]
fn an_idle_connection_holds_little_memory() {
    const BATCH: u32 = 200;
    const BATCHES: u32 = 5;
    // The h2 crate keeps 28 KiB of buffers for the lifetime of a connection, part of which is resident.
    for (protocol, scheme, limit) in
        [("http/1.1", "http", 20.0), ("http/1.1", "https", 20.0), ("h2", "http", 40.0), ("h2", "https", 48.0)]
    {
        let settings = "access_log = \"off\"\nclient_requests_max = 5000\nidle_timeout_seconds = 600";
        let Some(site) = IngressSite::start(settings) else { return };
        site.add("site", &["http://*"]);
        let mut python = Command::new("python3");
        python.args(["-c", IDLE_CLIENTS]).stdin(Stdio::piped()).stdout(Stdio::piped());
        let mut clients = python.spawn().unwrap();
        let mut orders = clients.stdin.take().unwrap();
        let mut output = BufReader::new(clients.stdout.take().unwrap()).lines();
        let port = if scheme == "https" { site.secure } else { site.plain };
        let mut open = |batches| {
            for _ in 0..batches {
                writeln!(orders, "{BATCH} {port} {protocol} {scheme}").unwrap();
                assert_eq!(output.next().unwrap().unwrap(), "done");
            }
            kibibytes(&site)
        };
        // The first connections also allocate the buffers that later ones reuse.
        let before = open(2);
        let each = (open(BATCHES) - before) / f64::from(BATCH * BATCHES);
        drop(orders);
        clients.wait().unwrap();
        println!("an idle connection over {protocol} at {scheme}:// uses {each:.1} KiB");
        assert!(each < limit, "{protocol} at {scheme}://: {each:.1} KiB");
    }
}

#[test]
fn clients_that_do_not_read_use_bounded_memory_and_are_disconnected() {
    const CLIENTS: u32 = 40;
    let Some(site) = IngressSite::start("client_timeout_seconds = 10") else { return };
    site.add("site", &["http://*"]);
    let before = kibibytes(&site);
    let pair = |_| [site.send(1, "GET /endless HTTP/1.1\r\nHost: a\r\n\r\n"), site.get_over_http2("/endless")];
    let _stalled: Vec<TcpStream> = (0..CLIENTS / 2).flat_map(pair).collect();
    let mut most = before;
    eventually("all requests have finished", || {
        most = most.max(kibibytes(&site));
        (site.hosts.log(0).matches("/endless").count() == CLIENTS as usize).then_some(())
    });
    let each = (most - before) / f64::from(CLIENTS);
    println!("a client that does not read uses {each:.0} KiB");
    assert!(each < 1_024.0, "{each:.0} KiB");
    // Everything that was read from the replica is buffered in either the node or the kernel.
    for line in site.hosts.log(0).lines().filter(|line| line.contains("/endless")) {
        let bytes: u64 = line.split_whitespace().find_map(|field| field.strip_prefix("bytes=")?.parse().ok()).unwrap();
        assert!(bytes < 1 << 20, "{line}");
    }
}

#[test]
fn slow_but_steady_reader_is_not_disconnected() {
    let Some(site) = IngressSite::start("client_timeout_seconds = 10") else { return };
    site.add("site", &["http://*"]);
    // At 64 KiB/s, a send buffer of several megabytes would not become writable within the timeout.
    let mut tcp = site.send(1, "GET /endless HTTP/1.1\r\nHost: a\r\n\r\n");
    for _ in 0..250 {
        tcp.read_exact(&mut [0; 4 << 10]).unwrap();
        thread::sleep(Duration::from_millis(62));
    }
    assert!(!site.hosts.log(0).contains("/endless"), "{}", site.hosts.log(0));
}

#[test]
fn node_at_connection_limit_returns_503_and_idle_connections_time_out() {
    let Some(site) = IngressSite::start("connections_max = 4\nidle_timeout_seconds = 5\nbody_bytes_max = 100") else {
        return;
    };
    site.add("site", &["http://*"]);
    let mut open = vec![site.send(2, ""), site.send(3, GET), site.send(4, GET), site.get_over_http2("/")];
    for tcp in &mut open {
        tcp.read_to_end(&mut Vec::new()).expect("the node should close an idle connection");
    }
    drop(open);

    // These connections must be busy, because an idle connection would be closed for the new client.
    let busy = [2, 3, 4, 7].map(|source| {
        eventually("a download starts", || {
            let mut tcp = site.send(source, "GET /endless HTTP/1.1\r\nHost: a\r\n\r\n");
            let mut status_line = [0; 12];
            tcp.read_exact(&mut status_line).unwrap();
            status_line.ends_with(b"200").then_some(tcp)
        })
    });
    assert_eq!(CurlResponse::read(&mut site.send(5, GET)).status(), 503);
    drop(busy);
    eventually("new connections are accepted again", || {
        (CurlResponse::read(&mut site.send(5, GET)).status() == 200).then_some(())
    });

    // A client that only reads after it has sent its whole request must not get a connection reset.
    let large = "POST / HTTP/1.1\r\nHost: a\r\nContent-Length: 20000000\r\n\r\n".to_owned() + &"x".repeat(20_000_000);
    assert_eq!(CurlResponse::read(&mut site.send(6, large)).status(), 413);
}
