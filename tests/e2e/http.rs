//! Sends HTTP requests to a workload with two replicas as browsers and scripts would, using `curl` and a raw socket.

use std::{
    collections::BTreeSet,
    fs::{self, Permissions},
    io::{Read as _, Write as _},
    net::TcpStream,
    os::unix::fs::PermissionsExt as _,
    thread,
    time::Duration,
};

use data_encoding::BASE64;
use postroad_test_support::{
    hosts::{Hosts, WAIT_TIMEOUT},
    networks::Networks,
    programs,
    wait::eventually,
    workloads::{NAMES, cluster_on, join_relays},
};
use serde_json::Value;

/// A server that responds with its host's number and the request that it received. The replica on the second host fails
/// in the way that the path specifies.
const SERVER: &str = "#!/usr/bin/python3
import http.server, json, os, subprocess, time
WHO = subprocess.check_output(['hostname', '-I'], text=True).split()[0].split('.')[-1]
class Replica(http.server.BaseHTTPRequestHandler):
    protocol_version = 'HTTP/1.1'
    def content(self):
        if self.headers.get('Transfer-Encoding') != 'chunked':
            return self.rfile.read(int(self.headers.get('Content-Length', 0)))
        parts = []
        while length := int(self.rfile.readline(), 16):
            parts.append(self.rfile.read(length))
            self.rfile.readline()
        self.rfile.readline()
        return b''.join(parts)
    def answer(self):
        body = self.content()
        with open('DIR/arrived', 'a') as arrived:
            arrived.write(f'{self.command} {self.path} {WHO}\\n')
        if self.headers.get('Upgrade') or self.path == '/switches':
            self.send_response(101)
            self.send_header('Connection', 'upgrade')
            self.send_header('Upgrade', self.headers.get('Upgrade', 'websocket'))
            self.end_headers()
            self.wfile.write(self.rfile.readline().upper())
            self.close_connection = True
            return
        while os.path.exists(f'DIR/hangs-{WHO}'):
            time.sleep(1)
        if self.path == '/slow':
            time.sleep(1)
        if self.path == '/late':
            time.sleep(1.5)
            if WHO == '1':
                return self.send_error(504)
        if self.path.startswith('/once'):
            try:
                os.mkdir('DIR' + self.path)
            except FileExistsError:
                return self.send_error(400)
            time.sleep(1.5)
        fails = WHO == '2'
        if fails and self.path.startswith('/hangs-up'):
            self.close_connection = True
            return
        text = json.dumps({'who': WHO, 'bytes': len(body), 'path': self.path, 'headers': {k.lower(): v for k, v in self.headers.items()}})
        self.send_response(503 if fails and self.path.startswith('/busy') else 200)
        self.send_header('Content-Length', str(len(text)))
        self.end_headers()
        self.wfile.write(text.encode())
    do_GET = do_POST = do_PUT = answer
http.server.ThreadingHTTPServer(('127.0.0.1', 8080), Replica).serve_forever()
";

/// The first host is the ingress.
const CONFIG: &str = "[workload]\nrun = \"on\"\n[http]\nlisten = \"127.0.0.1:8000\"\nlisten_tls = \"127.0.0.1:8443\"\n\
                      certificate = \"DIR/http.pem\"\nkey = \"DIR/http.key\"\n";

/// Runs `curl` with these arguments on the first host, and returns the status and the body.
fn curl(networks: Networks, arguments: &[&str]) -> (u16, Value) {
    let mut command = networks.command(0, "curl");
    command.args(["--silent", "--insecure", "--max-time", "30", "--write-out", "\n%{http_code}"]);
    for port in ["8000", "8443"] {
        command.args(["--resolve", &format!("example.org:{port}:127.0.0.1")]);
    }
    let output = command.args(arguments).output().unwrap();
    let text = String::from_utf8(output.stdout).unwrap();
    let (content, status) = text.rsplit_once('\n').unwrap();
    (status.parse().unwrap(), serde_json::from_str(content).unwrap_or(Value::Null))
}

/// Starts a cluster with a replica on each of these nodes.
fn cluster_with_http([first, second]: [&str; 2]) -> Option<Hosts> {
    programs::find(&["python3", "hostname", "ip", "curl"])?;
    let hosts = Hosts::in_namespaces(NAMES.len())?;
    let certificate = hosts.path("http.pem");
    let key = hosts.path("http.key");
    let certified_key = rcgen::generate_simple_self_signed(["example.org".to_owned()]).unwrap();
    let pem = |label: &str, bytes: &[u8]| {
        format!("-----BEGIN {label}-----\n{}\n-----END {label}-----\n", BASE64.encode(bytes))
    };
    fs::write(&certificate, pem("CERTIFICATE", certified_key.cert.der())).unwrap();
    fs::write(&key, pem("PRIVATE KEY", &certified_key.signing_key.serialize_der())).unwrap();
    fs::set_permissions(&key, Permissions::from_mode(0o600)).unwrap();
    let mut hosts = cluster_on(hosts, SERVER);
    hosts.configure(0, &CONFIG.replace("DIR", &hosts.path("").display().to_string()));
    hosts.signal(0, rustix::process::Signal::TERM);
    hosts.start(0);
    join_relays(&mut hosts);
    let program = hosts.path("api").display().to_string();
    let add = format!(
        "workload add api --run {program} --port 8080 --on {first} --on {second} --replicas 2 --from ams-1=http://example.org"
    );
    hosts.cli(0, &add).done();
    hosts.until(0, "status", |status| status["links"][0]["listener"] == "open");
    hosts.until(0, "top --limit 100", |actors| actors.to_string().contains("\"node/ingress\""));
    Some(hosts)
}

// AV-40: requests reach a workload's replicas through its address, and go to another replica if the first one fails.
#[test]
fn requests_are_routed_to_responsive_replica() {
    let Some(mut hosts) = cluster_with_http(["fra-1", "par-1"]) else { return };
    let networks = hosts.networks();
    let curl = move |arguments: &[&str]| curl(networks, arguments);
    let arrived = |what: &str| {
        let lines = fs::read_to_string(hosts.path("arrived")).unwrap();
        lines.lines().filter(|line| line.starts_with(what)).count()
    };
    let at = |path: &str| format!("http://example.org:8000{path}");
    let tls = |path: &str| format!("https://example.org:8443{path}");
    eventually("both replicas respond", || {
        let answered: BTreeSet<String> =
            (0..20).map(|_| curl(&[&at("/")]).1["who"].as_str().unwrap_or_default().to_owned()).collect();
        answered.iter().eq(["2", "3"])
    });

    let claims = ["-H", "X-Forwarded-For: 6.6.6.6", "-H", "Connection: close, X-Secret", "-H", "X-Secret: 1"];
    let (status, output) = curl(&[&claims[..], &[&at("/a?b=c")]].concat());
    assert_eq!((status, output["path"].as_str()), (200, Some("/a?b=c")));
    let headers = &output["headers"];
    assert_eq!((&headers["x-forwarded-for"], &headers["host"]), (&"127.0.0.1".into(), &"example.org:8000".into()));
    assert!(headers["x-secret"].is_null() && headers["x-request-id"].as_str().unwrap().len() == 16, "{headers}");
    assert_eq!(curl(&["http://127.0.0.1:8000/"]).0, 404, "no workload has that host name");
    assert_eq!(curl(&[&at("/switches")]).0, 502, "an unrequested protocol upgrade should fail");

    for path in ["/busy", "/hangs-up"] {
        for _ in 0..6 {
            assert_eq!(curl(&[&at(path)]).0, 200, "{path} should be served by the other replica");
        }
    }
    // A request that may already have been processed is not retried, and its client gets an error.
    let mut posts = Vec::new();
    eventually("a POST reaches the replica that hangs up", || {
        posts.push(curl(&["--data", "x", &at("/hangs-up/post")]).0);
        posts.contains(&502)
    });
    assert!(posts.iter().all(|status| [200, 502].contains(status)), "{posts:?}");
    assert_eq!(arrived("POST"), posts.len());
    let large = hosts.path("large");
    fs::write(&large, vec![b'x'; 3 << 20]).unwrap();
    let upload = format!("{}", large.display());
    let chunked = ["--header", "Transfer-Encoding: chunked"];
    for (arguments, target) in [(&[][..], at("/large")), (&chunked, at("/large")), (&["--http2"], tls("/large"))] {
        let (status, output) = curl(&[arguments, &["--data-binary", &format!("@{upload}"), &target]].concat());
        assert_eq!((status, output["bytes"].as_u64()), (200, Some(3 << 20)), "{arguments:?}");
    }
    let unknown = ["--http2", "--upload-file", "-", &tls("/piped")];
    assert_eq!(curl(&unknown).1["bytes"], 0, "an empty body without a length should arrive empty");
    for arguments in [&["--path-as-is"][..], &["--header", "Host: a b"]] {
        assert_eq!(curl(&[arguments, &[&at("/a/../../b")]].concat()).0, 400, "{arguments:?}");
    }

    // Serve only over TLS, including HTTP/2.
    hosts.cli(0, "workload set api --from ams-1=https://example.org").done();
    eventually("plain HTTP is redirected", || curl(&[&at("/x")]).0 == 308);
    for version in ["--http1.1", "--http2"] {
        let (status, output) = curl(&[version, "--location", &at("/x")]);
        assert_eq!((status, &output["headers"]["x-forwarded-proto"]), (200, &"https".into()), "{version}");
    }
    // Browsers send each cookie as a separate header field.
    let (_, output) = curl(&["--http2", "-H", "Cookie: csrftoken=1", "-H", "Cookie: sessionid=2", &tls("/login")]);
    assert_eq!(output["headers"]["cookie"], "csrftoken=1; sessionid=2");
    assert_eq!(curl(&["--head", "https://example.org:8443/"]).0, 501, "app errors should pass through");

    // Upgrade to another protocol, as WebSockets do.
    hosts.cli(0, "workload set api --from ams-1=http://*").done();
    let by_any_name = || curl(&["http://127.0.0.1:8000/"]).0;
    eventually("every name routes to the workload", || by_any_name() == 200);
    let echoed = networks.on(0, || {
        let mut tcp = TcpStream::connect("127.0.0.1:8000").unwrap();
        tcp.set_read_timeout(Some(WAIT_TIMEOUT)).unwrap();
        tcp.write_all(b"GET / HTTP/1.1\r\nHost: a\r\nConnection: Upgrade\r\nUpgrade: websocket\r\n\r\n").unwrap();
        thread::sleep(Duration::from_millis(300));
        tcp.write_all(b"hello\n").unwrap();
        let mut response = String::new();
        tcp.read_to_string(&mut response).unwrap();
        response
    });
    assert!(echoed.starts_with("HTTP/1.1 101") && echoed.ends_with("HELLO\n"), "{echoed}");

    // Any node reports that the ingress on that node is closed.
    hosts.cli(0, "workload set api --from fra-1=http://example.org").done();
    let shown = hosts.until(2, "workload show api", |shown| shown["status"]["closed"][0][0] == "fra-1");
    assert!(shown.to_string().contains("set listen in [http]"), "{shown}");
    hosts.cli(0, "workload set api --no-from fra-1").done();

    // A node that is stopping lets requests finish, and is ready for requests after its next start.
    hosts.cli(0, "workload set api --from ams-1=http://a.org --from ams-1=http://example.org").done();
    eventually("only these names route to the workload", || by_any_name() == 404);
    let slow = std::thread::spawn({
        let slow = at("/slow");
        move || curl(&[&slow])
    });
    eventually("the request has reached a replica", || arrived("GET /slow") > 0);
    hosts.signal(0, rustix::process::Signal::TERM);
    assert_eq!(slow.join().unwrap().0, 200);
    hosts.start(0);
    assert_eq!(curl(&["--retry", "5", "--retry-connrefused", "--max-time", "5", &at("/")]).0, 200);

    hosts.cli(0, "workload stop api").done();
    assert_eq!(curl(&["--max-time", "1", &at("/gives-up")]).0, 0);
    assert_eq!(curl(&[&at("/")]).0, 503, "requests to a stopped workload should fail quickly");
    eventually("the failed requests are logged", || {
        let log = hosts.log(0);
        log.contains("/hangs-up/post") && log.contains("/gives-up") && log.contains("499")
    });
}

// The replica accepts connections, so its health check passes, and only the ingress can detect that it is hung.
#[test]
fn a_slow_replica_keeps_its_request_and_a_hung_one_gets_no_new_ones() {
    let Some(hosts) = cluster_with_http(["ams-1", "fra-1"]) else { return };
    let networks = hosts.networks();
    let curl = |arguments: &[&str], path: &str| {
        curl(networks, &[arguments, &[&format!("http://example.org:8000{path}")]].concat())
    };
    // Returns the hosts that received a request.
    let arrived = |request: &str| -> Vec<String> {
        let lines = fs::read_to_string(hosts.path("arrived")).unwrap();
        lines.lines().filter_map(|line| line.strip_prefix(&format!("{request} "))).map(str::to_owned).collect()
    };
    hosts.until(0, "workload show api", |shown| {
        shown["status"]["copies"]
            .as_array()
            .is_some_and(|all| all.iter().filter(|copy| copy["obstacle"].is_null()).count() == 2)
    });
    eventually("the local replica responds", || curl(&[], "/").1["who"] == "1");
    for path in ["/once-1", "/once-2", "/once-3"] {
        let status = curl(&[], path).0;
        assert_eq!((status, arrived(&format!("GET {path}")).len()), (200, 1), "slow requests should not be retried");
    }
    assert_eq!(curl(&[], "/late").0, 200, "a late failure should be retried");
    fs::write(hosts.path("hangs-1"), "").unwrap();

    let mut number = 0;
    thread::scope(|scope| {
        let mut waiting = None;
        eventually("the hung replica receives a request", || {
            number += 1;
            let path = format!("/get/{number}");
            let request = format!("GET {path}");
            waiting = Some((request.clone(), scope.spawn(move || curl(&[], &path))));
            eventually("a replica receives the request", || !arrived(&request).is_empty());
            arrived(&request) == ["1"]
        });
        // The replica may receive more requests until it has been unresponsive for one second.
        eventually("the other replica responds", || curl(&["--max-time", "2"], "/").1["who"] == "2");
        for _ in 0..15 {
            let (status, output) = curl(&[], "/");
            assert_eq!((status, output["who"].as_str()), (200, Some("2")));
        }
        fs::remove_file(hosts.path("hangs-1")).unwrap();
        let (request, response) = waiting.unwrap();
        assert_eq!(response.join().unwrap().0, 200);
        assert_eq!(arrived(&request), ["1"], "the request should not be sent to another replica");
    });
    fs::write(hosts.path("hangs-1"), "").unwrap();
    eventually("only the hung replica receives a POST", || {
        number += 1;
        let (status, _) = curl(&["--max-time", "3", "--data", "x"], &format!("/post/{number}"));
        let at = arrived(&format!("POST /post/{number}"));
        assert!(at.len() <= 1, "{at:?}");
        status == 0 && at == ["1"]
    });
    eventually("the other replica gets the following POST", || curl(&["--max-time", "3", "--data", "x"], "/").0 == 200);
    let is_logged = |line: &str| line.contains("status=499") && line.contains("node=\"ams-1\" tries=1");
    eventually("the log shows which replica the client waited for", || hosts.log(0).lines().any(is_logged));
}
