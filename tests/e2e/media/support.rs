//! Support for the media tests: a directory with a certificate and a table, and processes whose output can be waited
//! for.

use std::{
    fmt::Write as _,
    fs,
    io::{BufRead as _, BufReader},
    os::unix::fs::PermissionsExt as _,
    process::{Child, Command},
    sync::{Arc, Mutex},
    thread,
    time::{Duration, Instant},
};

use data_encoding::{BASE64, HEXLOWER};
use postroad_cluster::media::view::BalancerReport;
use postroad_test_support::{
    hosts::{Hosts, WAIT_TIMEOUT},
    ports::free_port,
};
use rustix::process::{Pid, Signal, kill_process};

/// The names of the relays.
pub(crate) const RELAYS: [&str; 2] = ["ams", "fra"];

/// A process that is killed on drop. Its output is shown if the test fails.
pub(crate) struct Process {
    name: String,
    child: Child,
    lines: Arc<Mutex<Vec<(Instant, String)>>>,
}

impl Process {
    pub(crate) fn start(name: &str, mut command: Command) -> Self {
        let (reader, writer) = std::io::pipe().unwrap();
        let child = command.stdout(writer.try_clone().unwrap()).stderr(writer).spawn().unwrap();
        let lines = Arc::new(Mutex::new(Vec::new()));
        let kept = Arc::clone(&lines);
        thread::spawn(move || {
            for line in BufReader::new(reader).lines().map_while(Result::ok) {
                kept.lock().unwrap().push((Instant::now(), line));
            }
        });
        Self { name: name.to_owned(), child, lines }
    }

    pub(crate) fn signal(&self, signal: Signal) {
        kill_process(Pid::from_child(&self.child), signal).unwrap();
    }

    /// Kills the process and waits until its ports are free.
    pub(crate) fn kill(&mut self) {
        let _ = self.child.kill();
        let _ = self.child.wait();
    }

    pub(crate) fn has_printed(&self, text: &str) -> bool {
        self.lines.lock().unwrap().iter().any(|(_, line)| line.contains(text))
    }

    #[track_caller]
    pub(crate) fn wait_for(&self, text: &str) {
        self.wait_until(text, || self.has_printed(text));
    }

    /// Returns the numbers of the objects that a viewer received, with their arrival times.
    pub(crate) fn objects(&self) -> Vec<(Instant, u64)> {
        let lines = self.lines.lock().unwrap();
        lines.iter().filter_map(|(at, line)| Some((*at, line.strip_prefix("object ")?.parse().ok()?))).collect()
    }

    /// Waits for three more groups.
    #[track_caller]
    pub(crate) fn watch(&self) {
        let wanted = self.objects().len() + 15;
        self.wait_until("more objects", || self.objects().len() >= wanted);
    }

    #[track_caller]
    fn wait_until(&self, what: &str, holds: impl Fn() -> bool) {
        let deadline = Instant::now() + WAIT_TIMEOUT;
        while !holds() {
            assert!(Instant::now() < deadline, "{} did not print {what}", self.name);
            thread::sleep(Duration::from_millis(20));
        }
    }
}

impl Drop for Process {
    fn drop(&mut self) {
        self.kill();
        if thread::panicking() {
            for (at, line) in self.lines.lock().unwrap().iter().rev().take(30).rev() {
                eprintln!("{}, {:.2?} ago: {line}", self.name, at.elapsed());
            }
        }
    }
}

/// The ports and files of a balancer and its relays.
pub(crate) struct MediaSite {
    pub(crate) hosts: Hosts,
    pub(crate) fingerprint: String,
    pub(crate) port: u16,
    pub(crate) relay_ports: [u16; 2],
    admin: u16,
}

impl MediaSite {
    pub(crate) fn new() -> Self {
        let hosts = Hosts::new(2);
        let certified_key = rcgen::generate_simple_self_signed(["localhost".to_owned()]).unwrap();
        for (file, label, bytes) in [
            ("certificate", "CERTIFICATE", certified_key.cert.der().to_vec()),
            ("key", "PRIVATE KEY", certified_key.signing_key.serialize_der()),
        ] {
            let lines: Vec<_> = bytes.chunks(48).map(|line| BASE64.encode(line)).collect();
            fs::write(
                hosts.path(file),
                format!("-----BEGIN {label}-----\n{}\n-----END {label}-----\n", lines.join("\n")),
            )
            .unwrap();
            fs::set_permissions(hosts.path(file), fs::Permissions::from_mode(0o600)).unwrap();
        }
        let fingerprint = HEXLOWER.encode(&postroad_trust::sha256(&[certified_key.cert.der()]));
        Self { hosts, fingerprint, port: free_port(), relay_ports: [free_port(), free_port()], admin: free_port() }
    }

    pub(crate) fn file(&self, name: &str) -> String {
        self.hosts.path(name).display().to_string()
    }

    /// Writes a table that includes `lines` and pins `live` to a relay. The first relay's certificate is verified by
    /// name, and the second relay's by fingerprint.
    pub(crate) fn write_table(&self, lines: &str, pinned: usize) {
        let mut text = format!("{lines}\n[prefix_pins]\nlive = {:?}\n", RELAYS[pinned]);
        let checks = ["server_name = \"localhost\"".to_owned(), format!("fingerprint = {:?}", self.fingerprint)];
        for ((name, port), check) in RELAYS.iter().zip(self.relay_ports).zip(checks) {
            writeln!(text, "[relays.{name}]\naddress = \"127.0.0.1:{port}\"\n{check}").unwrap();
        }
        fs::write(self.hosts.path("table.toml"), text).unwrap();
    }

    /// Runs Postroad on a host that trusts the certificate.
    pub(crate) fn run(&self, host: usize, line: &str) -> Process {
        Process::start("balancer", self.command(host, line))
    }

    fn command(&self, host: usize, line: &str) -> Command {
        let mut command = self.hosts.command(host, &line.split(' ').collect::<Vec<_>>());
        command.env("SSL_CERT_FILE", self.file("certificate")).env("TMPDIR", self.file(""));
        command
    }

    /// Starts a standalone balancer.
    pub(crate) fn start_balancer(&self) -> Process {
        Process::start("balancer", self.balancer_command())
    }

    pub(crate) fn balancer_command(&self) -> Command {
        let [table, certificate, key] = ["table.toml", "certificate", "key"].map(|name| self.file(name));
        let ports = format!("--listen 127.0.0.1:{} --admin 127.0.0.1:{}", self.port, self.admin);
        self.command(0, &format!("balancer media --table {table} --certificate {certificate} --key {key} {ports}"))
    }

    /// Writes a new table, starts a standalone balancer, and waits until it has found both relays.
    pub(crate) fn balancer(&self, lines: &str) -> Process {
        self.write_table(lines, 0);
        let balancer = self.start_balancer();
        for relay in RELAYS {
            balancer.wait_for(&format!("media relay is up relay={relay}"));
        }
        balancer
    }

    /// Waits until the balancer's report satisfies the predicate.
    #[track_caller]
    pub(crate) fn until(&self, holds: impl Fn(&BalancerReport) -> bool) {
        let line = format!("balancer status --admin 127.0.0.1:{}", self.admin);
        self.hosts.until(0, &line, |data| holds(&serde_json::from_value(data.clone()).unwrap()));
    }
}
