//! Gives each test host its own network namespace on a shared bridge, so that a test can unplug a host.

use std::{
    fs::File,
    net::Ipv4Addr,
    process::Command,
    sync::atomic::{AtomicU32, Ordering},
};

use rustix::{
    fd::AsFd as _,
    thread::{LinkNameSpaceType, move_into_link_name_space},
};

use super::skip::skip;

/// The networks of one test's hosts.
#[derive(Clone, Copy)]
pub struct Networks {
    /// Distinguishes these networks from those of other tests in this process.
    number: u32,
}

/// Removes the networks when it is dropped.
pub struct Namespaces {
    pub networks: Networks,
    hosts: usize,
}

/// Runs `ip` with these arguments.
fn ip(line: &str) {
    let output = Command::new("ip").args(line.split_whitespace()).output().unwrap();
    assert!(output.status.success(), "ip {line}: {}", String::from_utf8_lossy(&output.stderr));
}

impl Networks {
    /// Creates the networks. If this process is not allowed to, returns `None`, or fails if `POSTROAD_REQUIRE_ALL` is
    /// set.
    pub fn make(hosts: usize) -> Option<Namespaces> {
        static NEXT: AtomicU32 = AtomicU32::new(0);
        if !rustix::process::geteuid().is_root() {
            skip("network namespaces need root");
            return None;
        }
        let networks = Self { number: NEXT.fetch_add(1, Ordering::Relaxed) };
        let namespaces = Namespaces { networks, hosts };
        let bridge = networks.name("bridge");
        ip(&format!("netns add {bridge}"));
        ip(&format!("-n {bridge} link add bridge type bridge"));
        ip(&format!("-n {bridge} link set bridge up"));
        for host in 0..hosts {
            let name = networks.name(host);
            let address = Self::address(host);
            ip(&format!("netns add {name}"));
            ip(&format!("-n {name} link set lo up"));
            ip(&format!("-n {name} link add eth0 type veth peer name host{host} netns {bridge}"));
            ip(&format!("-n {name} addr add {address}/24 dev eth0"));
            ip(&format!("-n {name} link set eth0 up"));
            ip(&format!("-n {bridge} link set host{host} master bridge up"));
        }
        Some(namespaces)
    }

    /// The name of a host's namespace. Pass `bridge` to get the namespace of the switch.
    pub fn name(self, host: impl std::fmt::Display) -> String {
        format!("postroad-{}-{}-{host}", std::process::id(), self.number)
    }

    /// The host's address.
    pub fn address(host: usize) -> Ipv4Addr {
        Ipv4Addr::new(10, 97, 0, 1 + host as u8)
    }

    /// Unplugs or reconnects the host's network cable.
    pub fn plug(self, host: usize, plugged: bool) {
        ip(&format!("-n {} link set host{host} {}", self.name("bridge"), if plugged { "up" } else { "down" }));
    }

    /// The path of the host's namespace file.
    fn file(self, host: usize) -> String {
        format!("/run/netns/{}", self.name(host))
    }

    /// Builds a command that runs `program` on a host.
    pub fn command(self, host: usize, program: &str) -> Command {
        let mut command = Command::new("/usr/bin/nsenter");
        command.arg(format!("--net={}", self.file(host))).arg(program);
        command
    }

    /// Makes a host's firewall drop packets from exactly these hosts.
    pub fn block(self, host: usize, sources: &[usize]) {
        self.drop_input(host, sources.iter().map(|from| format!("ip saddr {}", Self::address(*from))));
    }

    /// Makes a host's firewall drop all incoming UDP, or accept everything.
    pub fn block_udp(self, host: usize, is_blocked: bool) {
        self.drop_input(host, is_blocked.then(|| "meta l4proto udp".to_owned()).into_iter());
    }

    fn drop_input(self, host: usize, matches: impl Iterator<Item = String>) {
        let drops = matches.map(|what| format!("add rule inet block input {what} drop\n"));
        let rules = format!(
            "add table inet block\ndelete table inet block\nadd table inet block\n\
             add chain inet block input {{ type filter hook input priority 0; }}\n{}",
            drops.collect::<String>()
        );
        let output = self.command(host, "nft").arg(&rules).output().unwrap();
        assert!(output.status.success(), "{rules}: {}", String::from_utf8_lossy(&output.stderr));
    }

    /// Runs `work` in a host's namespace. Sockets that it opens remain in that namespace.
    pub fn on<T: Send + 'static>(self, host: usize, work: impl FnOnce() -> T + Send + 'static) -> T {
        // Use a new thread, so that the other threads of this process stay in their namespace.
        let thread = std::thread::spawn(move || {
            let namespace = File::open(self.file(host)).unwrap();
            move_into_link_name_space(namespace.as_fd(), Some(LinkNameSpaceType::Network)).unwrap();
            work()
        });
        thread.join().unwrap()
    }
}

impl Drop for Namespaces {
    fn drop(&mut self) {
        for name in (0..self.hosts).map(|host| self.networks.name(host)).chain([self.networks.name("bridge")]) {
            let _ = Command::new("ip").args(["netns", "del", &name]).output();
        }
    }
}
