//! Tests what clients under load observe when replicas behind the ingress are drained or killed.

use std::{
    fs,
    process::{Child, Stdio},
    thread::sleep,
    time::{Duration, Instant},
};

use postroad_test_support::{
    hosts::{Hosts, WAIT_TIMEOUT},
    programs,
    workloads::cluster_on,
};
use rustix::process::{Pid, Signal, kill_process};

/// The first host is the ingress and the relay, and the others may run replicas.
const HOSTS: [&str; 4] = ["ams-1", "web-1", "web-2", "web-3"];

/// The server records each connection and request in files whose names end with its host's index. When told to stop, it
/// exits immediately without closing its connections gracefully. A file tells it to kill itself, because its pid is
/// only valid in its own namespace.
const SERVER: &str = r"#!/usr/bin/python3
import contextlib, http.server, os, signal, subprocess
HOST = int(subprocess.check_output(['hostname', '-I']).split()[0].split(b'.')[-1]) - 1
connections, requests = (open(f'DIR/{name}-{HOST}', 'ab', 0) for name in ('connections', 'requests'))
class Replica(http.server.BaseHTTPRequestHandler):
    protocol_version = 'HTTP/1.1'
    def setup(self) -> None:
        connections.write(b'.')
        super().setup()
    def answer(self) -> None:
        self.rfile.read(int(self.headers.get('Content-Length', 0)))
        requests.write(b'.')
        with contextlib.suppress(FileNotFoundError):
            os.remove(f'DIR/kill-{HOST}')
            os.kill(os.getpid(), signal.SIGKILL)
        self.wfile.write(b'HTTP/1.1 200 OK\r\nContent-Length: 2\r\n\r\nok')
    do_GET = do_POST = answer
class Server(http.server.ThreadingHTTPServer):
    request_queue_size = 128
Server(('127.0.0.1', 8080), Replica).serve_forever()
";

/// `wrk` on the host of the ingress.
struct Load(Option<Child>);

impl Load {
    fn start(hosts: &Hosts, method: &str) -> Self {
        let script = hosts.path(&format!("{method}.lua"));
        let body = if method == "POST" { "wrk.body = 'order=7'" } else { "" };
        fs::write(&script, format!("wrk.method = '{method}'\n{body}\n")).unwrap();
        let mut command = hosts.networks().command(0, "wrk");
        command.args(["--threads", "1", "--connections", "16", "--duration", "5m", "--timeout", "40s", "--script"]);
        Self(Some(command.arg(script).arg("http://127.0.0.1:8000/").stdout(Stdio::piped()).spawn().unwrap()))
    }

    #[track_caller]
    fn assert_no_failure(mut self, hosts: &Hosts) {
        let child = self.0.take().unwrap();
        kill_process(Pid::from_child(&child), Signal::INT).unwrap();
        let output = String::from_utf8(child.wait_with_output().unwrap().stdout).unwrap();
        println!("{output}");
        let log = hosts.log(0);
        let failures: Vec<&str> = log.lines().filter(|line| line.contains("status=5")).take(5).collect();
        let is_clean =
            output.contains("requests in") && !output.contains("Non-2xx") && !output.contains("Socket errors");
        assert!(is_clean, "{output}\n{failures:#?}");
    }
}

impl Drop for Load {
    fn drop(&mut self) {
        if let Some(child) = &mut self.0 {
            let _ = child.kill();
            let _ = child.wait();
        }
    }
}

fn count(hosts: &Hosts, what: &str, host: usize) -> u64 {
    fs::metadata(hosts.path(&format!("{what}-{host}"))).map_or(0, |file| file.len())
}

fn has_stopped(hosts: &Hosts, host: usize) -> bool {
    hosts.log(host).contains("replica stopped")
}

#[track_caller]
fn until(hosts: &Hosts, what: &str, holds: impl Fn() -> bool) {
    let deadline = Instant::now() + 2 * WAIT_TIMEOUT;
    while !holds() {
        assert!(Instant::now() < deadline, "{what}: {}", hosts.cli(0, "workload show api").text);
        sleep(Duration::from_millis(50));
    }
}

/// Waits until the replica on a host has served many more requests.
#[track_caller]
fn until_busy(hosts: &Hosts, host: usize) {
    let before = count(hosts, "requests", host);
    until(hosts, &format!("{} gets requests", HOSTS[host]), || count(hosts, "requests", host) > before + 1_000);
}

// A drain fails no request at all, and a crash fails no request that is safe to retry.
#[test]
fn no_safe_request_fails_under_load_when_one_replica_is_drained_and_another_killed() {
    let Some(_) = programs::find(&["wrk", "python3", "hostname", "ip"]) else { return };
    let Some(hosts) = Hosts::in_namespaces(HOSTS.len()) else { return };
    let mut hosts = cluster_on(hosts, SERVER);
    hosts.configure(0, "[http]\nlisten = \"127.0.0.1:8000\"\n");
    hosts.cli(0, "node reload").done();
    for (host, name) in HOSTS.iter().enumerate().skip(1) {
        hosts.configure(host, "[workload]\nrun = \"on\"\n");
        hosts.join_as(host, name, "node");
    }
    let flags = "--port 8080 --replicas 2 --on web-1 --on web-2 --on web-3 --from ams-1=http://* --prove-after 1";
    hosts.cli(0, &format!("workload add api --run {} {flags}", hosts.path("api").display())).done();
    hosts.until(0, "status", |status| status["links"][0]["listener"] == "open");

    let reads = Load::start(&hosts, "GET");
    let writes = Load::start(&hosts, "POST");
    until_busy(&hosts, 1);
    until_busy(&hosts, 2);
    let connections = count(&hosts, "connections", 1);
    let requests = count(&hosts, "requests", 1);
    assert!(connections * 4 < requests, "{requests} requests arrived on {connections} connections");
    hosts.cli(0, "node drain web-1").done();
    until(&hosts, "the drained replica stops", || has_stopped(&hosts, 1));
    until_busy(&hosts, 3);
    writes.assert_no_failure(&hosts);

    fs::write(hosts.path("kill-2"), "").unwrap();
    until(&hosts, "the other replica is killed", || has_stopped(&hosts, 2));
    until_busy(&hosts, 2);
    hosts.networks().plug(3, false);
    // Some requests wait for the lost host until they are retried on the other replica.
    sleep(Duration::from_secs(8));
    until_busy(&hosts, 2);
    reads.assert_no_failure(&hosts);
    hosts.networks().plug(3, true);
    hosts.cli(0, "workload stop api");
}
