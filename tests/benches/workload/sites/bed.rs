//! Three control nodes with an ingress each, and the files of their sites. A site is a strict workload that may run on
//! all three, with a port and a URL. Its program is the `httpd` of busybox, which sleeps until a client connects.

use std::{
    fs,
    net::TcpStream,
    path::PathBuf,
    thread::sleep,
    time::{Duration, Instant},
};

use postroad_test_support::{
    bench::figures::median, hosts::Hosts, ports::free_ports, programs, wait::eventually, workloads::NAMES,
};
use rustix::process::Signal;
use serde_json::Value;

use super::processes::{self, HostProcesses};

const PLAN_ROUNDS: usize = 5;

/// Long enough for two reports from each node, and longer than a lease with fast failover.
const SETTLE: Duration = Duration::from_secs(10);

/// The hosts. Their nodes and replicas are stopped on drop.
pub(super) struct SiteEnv {
    hosts: Hosts,
    busybox: PathBuf,
}

impl SiteEnv {
    pub(super) fn start() -> Self {
        let busybox = programs::find(&["busybox"]).expect("the sites need busybox").remove(0);
        let mut hosts = Hosts::new(NAMES.len());
        for (host, port) in free_ports(NAMES.len()).iter().enumerate() {
            hosts.configure(host, &format!("[workload]\nrun = \"on\"\n[http]\nlisten = \"127.0.0.1:{port}\"\n"));
        }
        hosts.init_cluster();
        for (host, name) in NAMES.iter().enumerate().skip(1) {
            hosts.join_control(host, name);
            hosts.promote(host, name).done();
        }
        fs::create_dir(hosts.path("www")).unwrap();
        sleep(SETTLE);
        Self { hosts, busybox }
    }

    /// Writes the files of these sites into a new directory, and returns its path. Preferred hosts are assigned
    /// round-robin.
    pub(super) fn write_sites(&self, sites: impl Iterator<Item = usize>, ports: &[u16]) -> String {
        let www = self.hosts.path("www");
        let files = sites.map(|site| {
            let port = ports[site];
            let run = format!("{} httpd -f -p 127.0.0.1:{port} -h {}", self.busybox.display(), www.display());
            let on = [0, 1, 2].map(|rank| NAMES[(site + rank) % NAMES.len()]).join(", ");
            let url = format!("http://site-{site}.test");
            let user = postroad_test_support::own_user::key();
            format!(
                "[workload]\nname = \"site-{site}\"\n{user}run = {run:?}\non = {on:?}\nport = {port}\nurl = {url:?}\n"
            )
        });
        self.write_fleet("workloads", files)
    }

    /// Like [`Self::write_sites`], but writes one link per port, each from one host to the next.
    pub(super) fn write_links(&self, ports: &[u16]) -> String {
        let files = ports.iter().enumerate().map(|(link, port)| {
            let from = NAMES[link % NAMES.len()];
            let to = NAMES[(link + 1) % NAMES.len()];
            let address = format!("127.0.0.1:{port}");
            format!("[link]\nname = \"link-{link}\"\nto = \"{to}={address}\"\n[from]\n{from} = \"{address}\"\n")
        });
        self.write_fleet("links", files)
    }

    fn write_fleet(&self, folder: &str, files: impl Iterator<Item = String>) -> String {
        let fleet = tempfile::tempdir_in(self.hosts.path("")).unwrap().keep();
        fs::create_dir(fleet.join(folder)).unwrap();
        for (number, text) in files.enumerate() {
            fs::write(fleet.join(folder).join(format!("{number}.toml")), text).unwrap();
        }
        fleet.display().to_string()
    }

    /// The duration in seconds of an `apply`, which returns when all its workloads are running.
    pub(super) fn apply(&self, files: &str) -> f64 {
        let began = Instant::now();
        self.hosts.cli(0, &format!("apply {files} --yes")).done();
        began.elapsed().as_secs_f64()
    }

    /// The median duration in seconds of a `plan` that finds `changes` changes.
    pub(super) fn plan(&self, files: &str, changes: usize) -> f64 {
        let mut seconds = Vec::new();
        for _ in 0..PLAN_ROUNDS {
            let began = Instant::now();
            let output = self.hosts.cli(0, &format!("plan {files}"));
            seconds.push(began.elapsed().as_secs_f64());
            assert_eq!(output.json["data"]["changes"].as_array().map(Vec::len), Some(changes), "{}", output.text);
        }
        median(&seconds)
    }

    /// Waits until `holds` is true for every site, and then until the nodes are idle.
    pub(super) fn await_all(&self, holds: impl Fn(&Value) -> bool) {
        self.hosts.until(0, "workload list", |list| list["workloads"].as_array().unwrap().iter().all(&holds));
        sleep(SETTLE);
    }

    /// The CPU usage of the three nodes, followed by that of their keepers, in percent of one core.
    pub(super) fn cpu_at_rest(&self) -> [f64; 6] {
        let [ams, fra, par] = [0, 1, 2].map(|host| self.processes(host));
        processes::cpu_percents(&[ams.node, fra.node, par.node, ams.keepers, fra.keepers, par.keepers])
    }

    fn processes(&self, host: usize) -> HostProcesses {
        HostProcesses::below(self.hosts.supervisor(host))
    }

    /// Kills the host that created the cluster and is therefore its leader. Returns the seconds until all sites listen
    /// again.
    pub(super) fn fail_over(&mut self, ports: &[u16]) -> f64 {
        self.await_all(can_fail_over);
        assert_eq!(
            self.processes(0).replicas.len(),
            ports.len().div_ceil(3),
            "the host should run a third of the sites"
        );
        let others = [1, 2].map(|host| self.processes(host).replicas).concat();
        let began = Instant::now();
        self.end_host(0, Signal::KILL);
        let mut down = ports.to_vec();
        eventually("all sites run", || {
            down.retain(|port| TcpStream::connect(("127.0.0.1", *port)).is_err());
            down.is_empty()
        });
        let seconds = began.elapsed().as_secs_f64();

        // The restarted node removes the cgroups of its killed keepers. Any replica that has lost its lease stops
        // meanwhile.
        self.hosts.start(0);
        self.await_all(can_fail_over);
        let running = [1, 2].map(|host| self.processes(host).replicas).concat();
        assert!(others.iter().all(|replica| running.contains(replica)), "a replica on another host has restarted");
        seconds
    }

    /// Kills a host's node, and sends `signal` to its keepers and replicas.
    fn end_host(&mut self, host: usize, signal: Signal) {
        let handles = self.processes(host).open_sites();
        self.hosts.signal(host, Signal::KILL);
        processes::end(&handles, signal);
    }
}

impl Drop for SiteEnv {
    fn drop(&mut self) {
        for host in 0..NAMES.len() {
            if self.hosts.nodes[host].is_some() {
                // Keepers outlive their node. After SIGTERM they remove their cgroups too.
                self.end_host(host, Signal::TERM);
            }
        }
    }
}

/// Whether the site runs, every node could take it over, and every relay votes.
fn can_fail_over(site: &Value) -> bool {
    let is_ready = |list: &str| site[list].as_array().unwrap().iter().all(|node| node["obstacle"].is_null());
    site["state"] == "running" && is_ready("candidates") && is_ready("voters")
}
