//! Pebble, an ACME CA for tests, and a cluster with two ingress nodes that orders certificates from it. Pebble resolves
//! every name to a loopback address, and validates challenges only on the port that the ingress nodes listen on.

use std::{
    fs::{self, File, Permissions},
    net::TcpStream,
    os::unix::fs::PermissionsExt as _,
    path::{Path, PathBuf},
    process::{Child, Command, Stdio},
};

use data_encoding::BASE64;
use serde_json::{Value, json};

use super::{
    hosts::Hosts,
    ports::free_ports,
    programs,
    servers::until,
    workloads::{SERVER, cluster_on, join_relays},
};

/// The ingress hosts, fra-1 and par-1. The first host orders the certificates and does not accept requests.
pub const INGRESS: [usize; 2] = [1, 2];

/// A process that is killed when it is dropped.
pub struct Process(pub Child);

impl Drop for Process {
    fn drop(&mut self) {
        let _ = self.0.kill();
        let _ = self.0.wait();
    }
}

pub struct AcmeSite {
    pub hosts: Hosts,
    pub pebble: Option<Process>,
    _resolver: Process,
    ports: Ports,
}

struct Ports {
    plain: u16,
    tls: u16,
    console: u16,
    directory: u16,
    management: u16,
    dns: u16,
    resolver: u16,
    program: u16,
}

/// Each host has its own address, because the CA validates on a single port.
fn address(host: usize) -> String {
    format!("127.0.0.{}", host + 1)
}

fn configure_ingress(hosts: &Hosts, host: usize, Ports { plain, tls, console, .. }: &Ports) {
    let ip = address(host);
    let files = hosts.path("certificates").display().to_string();
    let http = format!("listen = \"{ip}:{plain}\"\nlisten_tls = \"{ip}:{tls}\"\ncertificates = \"{files}\"");
    let console = format!("serve = \"on\"\nlisten = \"{ip}:{console}\"");
    hosts.configure(host, &format!("[workload]\nrun = \"on\"\n[http]\n{http}\n[console]\n{console}\n"));
}

/// Writes a self-signed certificate as `STEM.pem`, with `STEM.key`.
pub(crate) fn write_certificate(stem: &Path, name: &str) {
    let certified_key = rcgen::generate_simple_self_signed([name.to_owned()]).unwrap();
    let pem = |label: &str, bytes: &[u8]| {
        format!("-----BEGIN {label}-----\n{}\n-----END {label}-----\n", BASE64.encode(bytes))
    };
    fs::write(stem.with_extension("key"), pem("PRIVATE KEY", &certified_key.signing_key.serialize_der())).unwrap();
    fs::set_permissions(stem.with_extension("key"), Permissions::from_mode(0o600)).unwrap();
    fs::write(stem.with_extension("pem"), pem("CERTIFICATE", certified_key.cert.der())).unwrap();
}

fn curl(arguments: &[&str]) -> Result<String, String> {
    let mut command = Command::new("curl");
    let output = command.args(["--silent", "--show-error", "--noproxy", "*", "--max-time", "35"]).args(arguments);
    let output = output.output().unwrap();
    let text = |bytes: &[u8]| String::from_utf8_lossy(bytes).into_owned();
    if output.status.success() { Ok(text(&output.stdout)) } else { Err(text(&output.stderr)) }
}

/// Starts a program without this machine's proxy settings, and waits until it listens on `ports`.
fn serve(program: &str, arguments: &[&str], log: PathBuf, ports: &[u16], refused_percent: u8) -> Process {
    let log = File::options().create(true).append(true).open(log).unwrap();
    let mut command = Command::new(&programs::find(&[program]).unwrap()[0]);
    command.env_clear().envs([("PEBBLE_VA_NOSLEEP", "1"), ("PEBBLE_AUTHZREUSE", "0")]);
    command.env("PEBBLE_WFE_NONCEREJECT", refused_percent.to_string());
    command.args(arguments).stdin(Stdio::null()).stdout(log.try_clone().unwrap()).stderr(log);
    let process = Process(command.spawn().unwrap());
    for port in ports {
        until(program, || TcpStream::connect(("127.0.0.1", *port)).ok());
    }
    process
}

/// Returns the entry for `name` in the output of `certificate list` or `workload show`.
pub fn named<'a>(page: &'a Value, name: &str) -> &'a Value {
    page["certificates"].as_array().into_iter().flatten().find(|known| known["name"] == name).unwrap_or(&Value::Null)
}

/// Whether all nodes that serve a name present the same certificate, and it comes from `source`.
pub fn all_show(known: &Value, source: &str) -> bool {
    let shows = |node: &Value| node["source"] == source && node["expires"] == known["expires"];
    known["nodes"].as_array().is_some_and(|nodes| nodes.iter().all(shows))
}

impl AcmeSite {
    /// Creates `count` hosts and starts three of them. Also starts a CA whose certificates last `lifetime` seconds.
    pub fn start(count: usize, lifetime: u64) -> Option<Self> {
        programs::find(&["pebble", "pebble-challtestsrv", "curl", "python3"])?;
        let [plain, tls, console, directory, management, dns, resolver, program] = free_ports(8).try_into().unwrap();
        let ports = Ports { plain, tls, console, directory, management, dns, resolver, program };
        let mut hosts = cluster_on(Hosts::new(count), SERVER);
        let files = hosts.path("certificates");
        fs::create_dir(&files).unwrap();
        for host in INGRESS {
            configure_ingress(&hosts, host, &ports);
        }
        write_certificate(&files.join("wildcard"), "*.files.test");
        join_relays(&mut hosts);
        write_certificate(&hosts.path("pebble"), "127.0.0.1");
        let config = json!({ "pebble": {
            "listenAddress": format!("127.0.0.1:{directory}"),
            "managementListenAddress": format!("127.0.0.1:{management}"),
            "certificate": hosts.path("pebble.pem"), "privateKey": hosts.path("pebble.key"),
            "httpPort": plain, "tlsPort": tls, "certificateValidityPeriod": lifetime,
        }});
        fs::write(hosts.path("pebble.json"), config.to_string()).unwrap();
        let own = format!("-dns01=127.0.0.1:{dns} -management=127.0.0.1:{resolver} -defaultIPv4={}", address(1));
        let arguments: Vec<&str> =
            own.split(' ').chain(["-defaultIPv6=", "-http01=", "-https01=", "-tlsalpn01="]).collect();
        let resolving = serve("pebble-challtestsrv", &arguments, hosts.path("resolver.log"), &[resolver, dns], 0);
        let mut site = Self { hosts, pebble: None, _resolver: resolving, ports };
        site.start_authority();
        Some(site)
    }

    /// Starts Pebble. On each start it generates a new root and forgets its accounts. `roots.pem` collects the roots.
    pub fn start_authority(&mut self) {
        self.start_authority_refusing(0);
    }

    /// Like [`Self::start_authority`], but the CA rejects this percentage of valid nonces.
    pub fn start_authority_refusing(&mut self, percent: u8) {
        self.pebble = None;
        let Ports { directory, management, dns, .. } = self.ports;
        let config = self.file("pebble.json");
        let dns = format!("127.0.0.1:{dns}");
        let arguments = ["-config", &config, "-dnsserver", &dns];
        self.pebble =
            Some(serve("pebble", &arguments, self.hosts.path("pebble.log"), &[directory, management], percent));
        let root = curl(&["--cacert", &self.file("pebble.pem"), &format!("https://127.0.0.1:{management}/roots/0")]);
        let known = fs::read_to_string(self.file("roots.pem")).unwrap_or_default();
        fs::write(self.file("roots.pem"), known + &root.unwrap()).unwrap();
    }

    /// Enables the ingress on another running host.
    pub fn open_ingress(&self, host: usize) {
        configure_ingress(&self.hosts, host, &self.ports);
        self.hosts.cli(host, "node reload").done();
    }

    fn file(&self, name: &str) -> String {
        self.hosts.path(name).display().to_string()
    }

    pub fn authority_log(&self) -> String {
        fs::read_to_string(self.file("pebble.log")).unwrap()
    }

    /// Makes the CA resolve `name` to the address of this host.
    pub fn resolve(&self, name: &str, host: usize) {
        let post = |verb: &str, body: Value| {
            curl(&["--data", &body.to_string(), &format!("http://127.0.0.1:{}/{verb}", self.ports.resolver)]).unwrap();
        };
        post("clear-a", json!({ "host": name }));
        post("add-a", json!({ "host": name, "addresses": [address(host)] }));
    }

    /// The command that adds the workload `shop`, on fra-1.
    pub fn add_line(&self) -> String {
        let port = self.ports.program;
        format!("workload add shop --run {} --env PORT={port} --port {port} --on fra-1", self.file("api"))
    }

    /// The command that adds the link `wiki`, which reaches the same program through ams-1.
    pub fn link_line(&self) -> String {
        format!("link add wiki --to ams-1=127.0.0.1:{}", self.ports.program)
    }

    /// The command that makes the cluster order certificates from Pebble. It does not include `--agree-terms`.
    pub fn enable_line(&self) -> String {
        format!("certificate enable https://127.0.0.1:{}/dir --ca {}", self.ports.directory, self.file("pebble.pem"))
    }

    /// Makes the cluster order certificates from Pebble. After a reload, it retries until the control node is elected.
    pub fn enable(&self) {
        self.hosts.until(0, &format!("{} --agree-terms", self.enable_line()), |_| true);
    }

    fn fetch(&self, host: usize, name: &str, arguments: &[&str]) -> Result<String, String> {
        let port = self.ports.tls;
        let resolve = format!("{name}:{port}:{}", address(host));
        let url = format!("https://{name}:{port}/");
        curl(&[&["--output", "/dev/null", "--resolve", &resolve, &url], arguments].concat())
    }

    /// The HTTP status that a host returns to a client that trusts only the certificates in the file `trusted`.
    pub fn status(&self, host: usize, name: &str, trusted: &str) -> Result<String, String> {
        self.fetch(host, name, &["--cacert", &self.file(trusted), "--write-out", "%{http_code}"])
    }

    /// The certificate chain that a host presents for `name`, valid or not. The request itself matches no workload.
    pub fn chain(&self, host: usize, name: &str) -> Result<String, String> {
        let chain = self.fetch(host, name, &["--insecure", "--header", "Host: none.test", "--write-out", "%{certs}"]);
        chain.inspect(|chain| assert!(chain.contains("BEGIN CERTIFICATE"), "curl shows no certificates: {chain}"))
    }

    /// The HTTP status that a host returns for a request without TLS.
    pub fn plain_status(&self, host: usize, name: &str) -> String {
        let header = format!("Host: {name}");
        let url = format!("http://{}:{}/", address(host), self.ports.plain);
        curl(&["--output", "/dev/null", "--write-out", "%{http_code}", "--header", &header, &url]).unwrap()
    }

    pub fn metrics(&self, host: usize) -> String {
        curl(&[&format!("http://{}:{}/metrics", address(host), self.ports.console)]).unwrap()
    }
}
