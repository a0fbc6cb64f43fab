//! Tests that `status` reports what real clients and real sockets show.

use std::{
    fs,
    io::{Read as _, Write as _},
    net::TcpStream,
    thread::sleep,
    time::{Duration, Instant},
};

use postroad_test_support::{
    hosts::{Hosts, WAIT_TIMEOUT},
    ports::free_port,
    programs,
    workloads::{SERVER, cluster, cluster_on, join_relays},
};
use rustix::process::Signal;
use serde_json::Value;

/// A web server that fails every path with a dot in it. While the file `broken` exists, it also fails every request
/// for the host `shop.test`.
const SITE: &str = "#!/usr/bin/python3
import http.server, os
class Site(http.server.BaseHTTPRequestHandler):
    def do_GET(self):
        is_broken = os.path.exists('DIR/broken') and self.headers['Host'] == 'shop.test'
        self.send_response(500 if is_broken or '.' in self.path else 200)
        self.end_headers()
    do_HEAD = do_GET
http.server.ThreadingHTTPServer(('127.0.0.1', int(os.environ['PORT'])), Site).serve_forever()
";

/// A web server that breaks in a different way for each host while the file `broken` exists.
const SUBTLE_SITE: &str = "#!/usr/bin/python3
import http.server, os, time
class Site(http.server.BaseHTTPRequestHandler):
    def do_GET(self):
        fault = self.headers['Host'] if os.path.exists('DIR/broken') else None
        if fault == 'hung.test':
            time.sleep(600)
        self.send_response(500 if fault == 'api.test' and self.path != '/' else 200)
        self.send_header('Content-Length', '1000' if fault in ('cut.test', 'stalled.test') else '0')
        self.end_headers()
        if fault == 'stalled.test':
            time.sleep(30)
    do_HEAD = do_GET
http.server.ThreadingHTTPServer(('127.0.0.1', int(os.environ['PORT'])), Site).serve_forever()
";

/// Sends a request without waiting for the response.
fn request(port: u16, host: &str, path: &str) -> TcpStream {
    let mut tcp = TcpStream::connect(("127.0.0.1", port)).unwrap();
    tcp.set_read_timeout(Some(WAIT_TIMEOUT)).unwrap();
    write!(tcp, "GET {path} HTTP/1.1\r\nHost: {host}\r\nConnection: close\r\n\r\n").unwrap();
    tcp
}

/// Returns the status code of the response.
fn get(port: u16, host: &str, path: &str) -> String {
    let mut tcp = request(port, host, path);
    let mut response = String::new();
    tcp.read_to_string(&mut response).unwrap();
    response.split(' ').nth(1).unwrap().to_owned()
}

fn subjects<'a>(status: &'a Value, code: &str) -> Vec<&'a str> {
    let problems = status["problems"].as_array().unwrap().iter().filter(|problem| problem["code"] == code);
    problems.map(|problem| problem["subject"].as_str().unwrap()).collect()
}

#[test]
fn failing_site_is_reported_within_a_minute_and_a_scanned_site_is_not() {
    let Some(_) = programs::find(&["python3"]) else { return };
    let mut hosts = cluster(SITE);
    let http = free_port();
    hosts.configure(0, &format!("[workload]\nrun = \"on\"\n[http]\nlisten = \"127.0.0.1:{http}\"\n"));
    hosts.signal(0, Signal::TERM);
    hosts.start(0);
    for name in ["shop", "blog"] {
        let port = free_port();
        let options = format!("--port {port} --env PORT={port} --from ams-1=http://{name}.test --prove-after 1");
        hosts.cli(0, &format!("workload add {name} --run {} --on ams-1 {options}", hosts.path("api").display())).done();
        hosts.cli(0, &format!("workload wait {name}")).done();
    }

    fs::write(hosts.path("broken"), "").unwrap();
    let began = Instant::now();
    while began.elapsed() < Duration::from_mins(1) {
        assert_eq!(get(http, "shop.test", "/cart"), "500");
        assert_eq!(get(http, "blog.test", "/.env"), "500");
        sleep(Duration::from_secs(1));
    }
    let status = hosts.until(0, "status", |status| !subjects(status, "ADDRESS_FAILING").is_empty());
    assert_eq!(subjects(&status, "ADDRESS_FAILING"), ["workload shop"]);
    assert_eq!(hosts.cli(0, "status").exit, 1);
    let listed = hosts.cli(0, "address list").done();
    assert_eq!(listed["addresses"][0]["url"], "http://shop.test", "{listed}");
    assert_eq!(listed["addresses"][0]["state"], "failing", "{listed}");
    assert!(listed["addresses"][0]["why"].as_str().unwrap().contains("failing for clients"), "{listed}");

    // No client is needed to notice the recovery.
    fs::remove_file(hosts.path("broken")).unwrap();
    sleep(Duration::from_secs(15));
    hosts.until(0, "status", |status| subjects(status, "ADDRESS_FAILING").is_empty());
    for name in ["shop", "blog"] {
        hosts.cli(0, &format!("workload stop {name}")).done();
    }
}

#[test]
fn unique_urls_truncated_bodies_and_waiting_clients_are_reported() {
    let Some(_) = programs::find(&["python3"]) else { return };
    let mut hosts = cluster(SUBTLE_SITE);
    let http = free_port();
    hosts.configure(0, &format!("[workload]\nrun = \"on\"\n[http]\nlisten = \"127.0.0.1:{http}\"\n"));
    hosts.signal(0, Signal::TERM);
    hosts.start(0);
    let names = ["api", "cut", "hung", "stalled"];
    for name in names {
        let port = free_port();
        let options = format!("--port {port} --env PORT={port} --from ams-1=http://{name}.test --prove-after 1");
        hosts.cli(0, &format!("workload add {name} --run {} --on ams-1 {options}", hosts.path("api").display())).done();
        hosts.cli(0, &format!("workload wait {name}")).done();
    }
    for order in 0..10 {
        assert_eq!(get(http, "api.test", &format!("/orders/{order}")), "200");
    }

    fs::write(hosts.path("broken"), "").unwrap();
    let waiting = [request(http, "hung.test", "/cart"), request(http, "hung.test", "/cart")];
    let mut stalled = Vec::new();
    let began = Instant::now();
    for order in 10.. {
        // Each of these clients gives up after eight seconds.
        stalled.push((Instant::now(), request(http, "stalled.test", "/cart")));
        stalled.retain(|(sent, _)| sent.elapsed() < Duration::from_secs(8));
        assert_eq!(get(http, "api.test", &format!("/orders/{order}")), "500");
        // The ingress may reset the connection.
        drop(request(http, "cut.test", "/cart").read_to_end(&mut Vec::new()));
        let status = hosts.until(0, "status", |_| true);
        let mut failing = subjects(&status, "ADDRESS_FAILING");
        failing.sort_unstable();
        if failing == ["workload api", "workload cut", "workload hung", "workload stalled"] {
            break;
        }
        assert!(began.elapsed() < Duration::from_mins(3), "only these are reported: {failing:?}");
        sleep(Duration::from_secs(1));
    }
    drop(waiting);
    for name in names {
        hosts.cli(0, &format!("workload stop {name}")).done();
    }
}

#[test]
fn node_is_no_spare_while_another_program_has_the_port() {
    let Some(_) = programs::find(&["python3", "ip"]) else { return };
    let Some(hosts) = Hosts::in_namespaces(3) else { return };
    let mut hosts = cluster_on(hosts, SERVER);
    join_relays(&mut hosts);
    hosts.until(0, "status", |status| status["relays"]["ready"] == 3);
    let program = hosts.path("api").display().to_string();
    let options = "--on fra-1 --on par-1 --port 8080 --env PORT=8080 --prove-after 1";
    hosts.cli(0, &format!("workload add api --run {program} {options}")).done();
    hosts.until(0, "workload show api", |api| api["status"]["next"] == "par-1");

    // The listener ends with its standard input, so it does not outlive a failed test.
    let listen = "import socket, sys; held = socket.create_server(('', 8080)); sys.stdin.read()";
    let mut command = hosts.networks().command(2, "python3");
    let mut stranger = command.args(["-c", listen]).stdin(std::process::Stdio::piped()).spawn().unwrap();
    let status = hosts.until(0, "status", |status| subjects(status, "WORKLOAD_NO_SPARE") == ["workload api"]);
    assert_eq!(status["workloads"][0]["verdict"]["hosts"][0]["outcome"], "stops");

    stranger.wait().unwrap();
    hosts.until(0, "workload show api", |api| api["status"]["next"] == "par-1");
    hosts.cli(0, "workload stop api").done();
}
