//! The proxies under comparison: nginx, HAProxy and a Postroad cluster, all in front of the same web server.

use std::{
    fs,
    io::{Read as _, Write as _},
    net::TcpStream,
    os::unix::fs::PermissionsExt as _,
    path::{Path, PathBuf},
    process::Command,
    thread::sleep,
    time::{Duration, Instant},
};

use data_encoding::BASE64;
use postroad_test_support::{
    hosts::{Hosts, WAIT_TIMEOUT},
    ports::free_port,
    process::{Process, program},
};
use tokio_rustls::rustls::pki_types::CertificateDer;

/// The hosts of the cluster: the relay, which is also the control node, the ingress, and the node of the far replica.
const RELAY: usize = 0;
const EDGE: usize = 1;
const WEB: usize = 2;

/// The size of a large response.
pub(crate) const LARGE_BYTES: usize = 16 << 20;

/// The web server's small response.
pub(crate) const PAGE: &str = "Hello from the replica.";

pub(crate) const NGINX: &str = "nginx";
pub(crate) const NEAR: &str = "postroad, same host";
pub(crate) const FAR: &str = "postroad, another node";

/// One proxy path to the web server.
pub(crate) struct Tool {
    pub(crate) name: &'static str,
    /// The prefix of its URL paths.
    pub(crate) path: &'static str,
    pub(crate) ports: Ports,
    pub(crate) pids: Vec<u32>,
}

#[derive(Clone, Copy)]
pub(crate) struct Ports {
    pub(crate) plain: u16,
    pub(crate) tls: u16,
    /// The port that has an access log and no TLS.
    pub(crate) logged: u16,
}

pub(crate) struct ComparedSite {
    pub(crate) tools: Vec<Tool>,
    pub(crate) certificate: CertificateDer<'static>,
    pub(crate) h2load: PathBuf,
    /// The configuration of the ingress, up to the value of `access_log`.
    edge: String,
    _processes: Vec<Process>,
    pub(crate) hosts: Hosts,
}

impl Ports {
    fn free() -> Self {
        Self { plain: free_port(), tls: free_port(), logged: free_port() }
    }
}

/// A node has one packet thread for every two cores.
fn threads() -> usize {
    std::thread::available_parallelism().map_or(1, usize::from).div_ceil(2)
}

fn write(path: &Path, text: impl AsRef<[u8]>, mode: u32) -> Result<(), String> {
    let written = fs::write(path, text).and_then(|()| fs::set_permissions(path, fs::Permissions::from_mode(mode)));
    written.map_err(|error| format!("cannot write {}: {error}", path.display()))
}

/// Starts a program whose last argument is its configuration, and waits until it listens.
fn start(hosts: &Hosts, name: &str, command: &mut Command, config: &str, port: u16) -> Result<Process, String> {
    let file = hosts.path(&format!("{name}.conf"));
    write(&file, config, 0o644)?;
    let mut process = Process::start(name, command.arg(file), &hosts.path(&format!("{name}.log")))?;
    process.listens(([127, 0, 0, 1], port).into(), WAIT_TIMEOUT)?;
    Ok(process)
}

fn start_nginx(hosts: &Hosts, name: &str, http: &str, port: u16) -> Result<Process, String> {
    let found = program("nginx")?.ok_or("this benchmark needs nginx")?;
    let config = format!(
        "daemon off; worker_processes {}; pid {};
         worker_rlimit_nofile 8192; events {{ worker_connections 8000; }}
         http {{ access_log off; keepalive_requests 1000000000; {http} }}",
        threads(),
        hosts.path(&format!("{name}.pid")).display()
    );
    start(hosts, name, Command::new(found).args(["-e", "stderr", "-c"]), &config, port)
}

/// Whether a request at this port reaches the web server.
fn answers(port: u16, path: &str) -> bool {
    let mut response = String::new();
    let asked = TcpStream::connect(("127.0.0.1", port)).and_then(|mut tcp| {
        tcp.write_all(format!("GET {path} HTTP/1.1\r\nHost: localhost\r\nConnection: close\r\n\r\n").as_bytes())?;
        tcp.read_to_string(&mut response)
    });
    asked.is_ok() && response.ends_with(PAGE)
}

impl ComparedSite {
    pub(crate) fn start() -> Result<Self, String> {
        Self::listening_with("")
    }

    /// `options` are the `listen` options for both the web server and the nginx proxy.
    pub(crate) fn listening_with(options: &str) -> Result<Self, String> {
        let h2load = program("h2load")?.ok_or("this benchmark needs h2load from nghttp2-client")?;
        let mut hosts = Hosts::new(3);
        let [near, far] = [free_port(), free_port()];
        let directory = hosts.path("").display().to_string();
        // The nginx workers run as another user.
        fs::set_permissions(&directory, fs::Permissions::from_mode(0o755)).map_err(|error| error.to_string())?;
        let certified_key =
            rcgen::generate_simple_self_signed(["localhost".to_owned()]).map_err(|error| error.to_string())?;
        let pem =
            |label, bytes: &[u8]| format!("-----BEGIN {label}-----\n{}\n-----END {label}-----\n", BASE64.encode(bytes));
        write(&hosts.path("site.pem"), pem("CERTIFICATE", certified_key.cert.der()), 0o644)?;
        write(&hosts.path("site.pem.key"), pem("PRIVATE KEY", &certified_key.signing_key.serialize_der()), 0o600)?;
        write(&hosts.path("large"), vec![b'x'; LARGE_BYTES], 0o644)?;

        let server = format!(
            "sendfile on; server {{ listen 127.0.0.1:{near} {options}; listen 127.0.0.1:{far} {options};
             location / {{ return 200 '{PAGE}'; }}
             location = /near/large {{ alias {directory}large; }} location = /far/large {{ alias {directory}large; }} }}"
        );
        let mut processes = vec![start_nginx(&hosts, "server", &server, near)?];
        let mut tools = Vec::new();
        for proxy in [Some(nginx(&hosts, near, options)?), haproxy(&hosts, near)?] {
            let Some((name, ports, process)) = proxy else { continue };
            tools.push(Tool { name, path: "/near", ports, pids: vec![process.pid()] });
            processes.push(process);
        }

        let plain = free_port();
        let tls = free_port();
        let edge = format!(
            "[workload]\nrun = 'on'\n[http]\nlisten = '127.0.0.1:{plain}'\nlisten_tls = '127.0.0.1:{tls}'\n\
             certificate = '{directory}site.pem'\nkey = '{directory}site.pem.key'\nclient_requests_max = 10000\naccess_log = "
        );
        hosts.configure(EDGE, &format!("{edge}'off'\n"));
        hosts.configure(WEB, "[workload]\nrun = 'on'\n");
        hosts.init_cluster();
        // The web server is not a child of a node, so that its CPU time is not counted. The replica is only a
        // placeholder.
        write(&hosts.path("replica"), "#!/bin/sh\nexec sleep 3600\n", 0o755)?;
        for (host, node) in [(EDGE, "edge-1"), (WEB, "web-1")] {
            hosts.join_as(host, node, "node");
        }
        for (name, node, port) in [("near", "edge-1", near), ("far", "web-1", far)] {
            let flags = format!("--port {port} --on {node} --mode available --drain 0 --from edge-1=http://*/{name}");
            let flags = format!("{flags} --health-command /bin/true");
            hosts.until(RELAY, &format!("workload add {name} --run {directory}replica {flags} --detach"), |_| true);
        }
        let pids = |indexes: &[usize]| indexes.iter().map(|host| hosts.nodes[*host].as_ref().unwrap().id()).collect();
        let ports = Ports { plain, tls, logged: plain };
        tools.push(Tool { name: NEAR, path: "/near", ports, pids: pids(&[EDGE]) });
        tools.push(Tool { name: FAR, path: "/far", ports, pids: pids(&[EDGE, RELAY, WEB]) });
        let site =
            Self { tools, certificate: certified_key.cert.der().clone(), h2load, edge, _processes: processes, hosts };
        site.wait_for_answers()?;
        Ok(site)
    }

    /// Turns on the access log of the ingress.
    pub(crate) fn log_requests(&self) -> Result<(), String> {
        self.hosts.configure(EDGE, &format!("{}'on'\n", self.edge));
        self.hosts.cli(EDGE, "node reload").done();
        self.wait_for_answers()
    }

    fn wait_for_answers(&self) -> Result<(), String> {
        let until = Instant::now() + WAIT_TIMEOUT;
        while let Some(tool) = self.tools.iter().find(|tool| !answers(tool.ports.plain, tool.path)) {
            if Instant::now() > until {
                return Err(format!("{} is not responding: {}", tool.name, self.hosts.log(EDGE)));
            }
            sleep(Duration::from_millis(100));
        }
        Ok(())
    }
}

impl Drop for ComparedSite {
    /// Replicas outlive their nodes.
    fn drop(&mut self) {
        for name in ["near", "far"] {
            self.hosts.cli(RELAY, &format!("workload stop {name}"));
        }
    }
}

/// Starts nginx with the headers that most configurations add. The ingress adds four more.
fn nginx(hosts: &Hosts, server: u16, options: &str) -> Result<(&'static str, Ports, Process), String> {
    let ports @ Ports { plain, tls, logged } = Ports::free();
    let directory = hosts.path("").display().to_string();
    let http = format!(
        "upstream replica {{ server 127.0.0.1:{server}; keepalive 1024; keepalive_requests 1000000000; }}
         proxy_http_version 1.1; proxy_set_header Connection ''; proxy_set_header Host $host;
         proxy_set_header X-Forwarded-For $remote_addr; proxy_set_header X-Forwarded-Proto $scheme;
         proxy_set_header X-Real-IP $remote_addr; proxy_max_temp_file_size 0;
         ssl_certificate {directory}site.pem; ssl_certificate_key {directory}site.pem.key; ssl_protocols TLSv1.3;
         server {{ listen 127.0.0.1:{plain} {options}; listen 127.0.0.1:{tls} ssl http2;
         location / {{ proxy_pass http://replica; }} }}
         server {{ listen 127.0.0.1:{logged}; access_log {directory}nginx.access; location / {{ proxy_pass http://replica; }} }}"
    );
    Ok((NGINX, ports, start_nginx(hosts, NGINX, &http, plain)?))
}

/// Returns `None` if HAProxy is not installed.
fn haproxy(hosts: &Hosts, server: u16) -> Result<Option<(&'static str, Ports, Process)>, String> {
    let Some(found) = program("haproxy")? else { return Ok(None) };
    let ports @ Ports { plain, tls, logged } = Ports::free();
    let config = format!(
        "global\n nbthread {}\n maxconn 4000
         defaults\n mode http\n timeout connect 5s\n timeout client 75s\n timeout server 60s\n option forwardfor
         frontend quiet\n bind 127.0.0.1:{plain}\n bind 127.0.0.1:{tls} ssl crt {} alpn h2,http/1.1\n default_backend replica
         frontend logged\n bind 127.0.0.1:{logged}\n log stdout format raw local0\n option httplog\n default_backend replica
         backend replica\n http-reuse always\n server replica 127.0.0.1:{server}\n",
        threads(),
        hosts.path("site.pem").display()
    );
    Ok(Some(("haproxy", ports, start(hosts, "haproxy", Command::new(found).arg("-f"), &config, plain)?)))
}
