//! A cluster whose hosts run workloads, and a web server to use as a workload.

use std::{
    fs::{self, Permissions},
    io::{Read as _, Write as _},
    net::TcpStream,
    os::unix::fs::PermissionsExt,
};

use serde_json::Value;

use super::hosts::{Hosts, WAIT_TIMEOUT};

/// The names of the hosts; all are relays and run workloads.
pub const NAMES: [&str; 3] = ["ams-1", "fra-1", "par-1"];

/// A web server that responds with its epoch.
pub const SERVER: &str = "#!/usr/bin/python3
import http.server, os
class Epoch(http.server.BaseHTTPRequestHandler):
    def do_GET(self):
        self.send_response(200)
        self.end_headers()
        self.wfile.write(os.environ['POSTROAD_EPOCH'].encode())
http.server.ThreadingHTTPServer(('127.0.0.1', int(os.environ['PORT'])), Epoch).serve_forever()
";

/// The node that runs a workload, from the output of a command.
pub fn node_of(workload: &Value) -> &str {
    workload["status"]["copies"][0]["node"].as_str().unwrap_or_default()
}

/// Creates a control node and two hosts that have not joined yet. All can run workloads, and `program` is installed as
/// the script `api`.
pub fn cluster(program: &str) -> Hosts {
    cluster_on(Hosts::new(NAMES.len()), program)
}

/// Like [`cluster`], on these hosts.
pub fn cluster_on(mut hosts: Hosts, program: &str) -> Hosts {
    for host in 0..NAMES.len() {
        hosts.configure(host, "[workload]\nrun = \"on\"\n");
    }
    let path = hosts.path("api");
    fs::write(&path, program.replace("DIR", &hosts.path("").display().to_string())).unwrap();
    fs::set_permissions(&path, Permissions::from_mode(0o755)).unwrap();
    hosts.init_cluster();
    hosts
}

/// Joins the other hosts as relays.
pub fn join_relays(hosts: &mut Hosts) {
    for (host, name) in NAMES.iter().enumerate().skip(1) {
        hosts.join_as(host, name, "relay");
    }
}

/// Sends a request to `port` and parses the response as a number. For [`SERVER`], that is its epoch.
pub fn ask(port: u16) -> Option<u64> {
    let mut tcp = TcpStream::connect(("127.0.0.1", port)).ok()?;
    tcp.set_read_timeout(Some(WAIT_TIMEOUT)).ok()?;
    tcp.write_all(b"GET / HTTP/1.0\r\n\r\n").ok()?;
    let mut response = String::new();
    tcp.read_to_string(&mut response).ok()?;
    response.lines().last()?.parse().ok()
}
