//! Two relays and two plain nodes behind a router with an MTU of 1,280. Their own interfaces have an MTU of 1,500, so
//! they can only learn the path MTU from ICMP.

use std::{
    io::{self, Read as _, Write as _},
    net::{IpAddr, Ipv6Addr, SocketAddr, TcpListener, TcpStream, UdpSocket},
    process::Command,
    thread,
};

use rustix::process::Signal;
use serde_json::Value;

use super::{
    hosts::{Hosts, WAIT_TIMEOUT},
    networks::Networks,
    programs,
    servers::until,
};

const NAMES: [&str; 4] = ["ams-1", "fra-1", "web-1", "db-1"];
/// The consumer and the target node of every link.
pub const WEB: usize = 2;
pub const DB: usize = 3;

/// `VERDICT` accepts or drops the ICMP errors for oversized packets. Redirects would let the hosts bypass the router.
const ROUTER: &str = "
ip link set bridge mtu 1280
ip address add 10.97.0.254/24 dev bridge
ip address add fd97::fe/64 dev bridge nodad
echo 1 >/proc/sys/net/ipv4/ip_forward
echo 1 >/proc/sys/net/ipv6/conf/all/forwarding
nft 'add table inet router
add counter inet router oversized
add chain inet router output { type filter hook output priority 0; }
add rule inet router output icmp type redirect drop
add rule inet router output icmpv6 type nd-redirect drop
add rule inet router output icmp type destination-unreachable icmp code frag-needed counter name oversized VERDICT
add rule inet router output icmpv6 type packet-too-big counter name oversized VERDICT'
";

const HOST: &str = "
ip address add ADDRESS/64 dev eth0 nodad
ip route add 10.97.0.0/25 via 10.97.0.254
ip route add fd97::/121 via fd97::fe
";

#[derive(Clone, Copy)]
pub struct Path {
    pub is_ipv6: bool,
    pub has_icmp: bool,
}

pub struct NarrowFleet {
    pub hosts: Hosts,
}

fn run_in(namespace: &str, script: &str) -> String {
    let output = Command::new("ip").args(["netns", "exec", namespace, "sh", "-ec", script]).output().unwrap();
    assert!(output.status.success(), "{script}: {}", String::from_utf8_lossy(&output.stderr));
    String::from_utf8(output.stdout).unwrap()
}

impl NarrowFleet {
    /// Creates the network without starting any node. Returns `None` if this machine does not support it.
    pub fn new(path: Path) -> Option<Self> {
        programs::find(&["nft", "ip"])?;
        let mut hosts = Hosts::in_namespaces(NAMES.len())?;
        let networks = hosts.networks();
        run_in(&networks.name("bridge"), &ROUTER.replace("VERDICT", if path.has_icmp { "accept" } else { "drop" }));
        for host in 0..NAMES.len() {
            let ipv6 = IpAddr::from(Ipv6Addr::new(0xfd97, 0, 0, 0, 0, 0, 0, 1 + host as u16));
            run_in(&networks.name(host), &HOST.replace("ADDRESS", &ipv6.to_string()));
            hosts.ips.push(if path.is_ipv6 { ipv6 } else { Networks::address(host).into() });
        }
        Some(Self { hosts })
    }

    pub fn start(&mut self) {
        let hosts = &mut self.hosts;
        hosts.init_cluster();
        for (host, name) in NAMES.iter().enumerate().skip(1) {
            let join = if host < WEB {
                format!("{} --advertise {}", Hosts::join(&hosts.token("relay"), name), hosts.address(host))
            } else {
                Hosts::join(&hosts.token("node"), name)
            };
            hosts.cli(host, &join).done();
            hosts.start(host);
        }
    }

    /// Links a loopback port on [`WEB`] to the same port on [`DB`], and waits until both relays can carry the link.
    pub fn link(&self, port: u16) {
        let name = format!("port-{port}");
        self.hosts.cli(0, &format!("link add {name} --from web-1=127.0.0.1:{port} --to db-1=127.0.0.1:{port}")).done();
        let has_two_paths = |circuit: &Value| [0, 1].iter().all(|at| circuit["channels"][at]["candidate"] == true);
        for host in [WEB, DB] {
            self.hosts.until(host, "status", |status| {
                let mut links = status["links"].as_array().unwrap().iter();
                let Some(link) = links.find(|link| link["name"] == name) else { return false };
                let circuits = status["circuits"].as_array().unwrap();
                let is_ready = link["listener"] == "open" || !link["registered_at"][1].is_null();
                is_ready && !circuits.is_empty() && circuits.iter().all(has_two_paths)
            });
        }
    }

    pub fn connect(&self, port: u16) -> TcpStream {
        let tcp = self.hosts.networks().on(WEB, move || TcpStream::connect(("127.0.0.1", port)).unwrap());
        tcp.set_read_timeout(Some(WAIT_TIMEOUT)).unwrap();
        tcp.set_write_timeout(Some(WAIT_TIMEOUT)).unwrap();
        tcp
    }

    /// Kills the relay whose circuit has the most flows.
    pub fn kill_busiest_relay(&mut self) {
        let status = self.hosts.until(WEB, "status", |_| true);
        let circuits = status["circuits"].as_array().unwrap();
        let busiest = circuits.iter().max_by_key(|circuit| circuit["flows"].as_u64().unwrap()).unwrap();
        let relay = NAMES.iter().position(|name| busiest["relay_name"] == *name).unwrap();
        self.hosts.signal(relay, Signal::KILL);
    }

    /// Asserts that one connection carries messages and transfers in both directions, before and after its relay is
    /// killed.
    pub fn assert_link_survives_its_relay(&mut self) {
        const PORT: u16 = 7_000;
        let listener = self.hosts.networks().on(DB, || TcpListener::bind(("127.0.0.1", PORT)).unwrap());
        thread::spawn(move || {
            let (tcp, _) = listener.accept()?;
            io::copy(&mut &tcp, &mut &tcp)
        });
        self.link(PORT);
        let tcp = self.connect(PORT);
        assert_echoes(&tcp, 100);
        assert_echoes(&tcp, 2_000);
        for host in [WEB, DB] {
            until("a transfer runs on a lane", || {
                assert_echoes(&tcp, 8 << 20);
                let status = self.hosts.until(host, "status", |_| true);
                (status["flows"]["lanes"]["received_bytes"].as_u64() > Some(1 << 20)).then_some(())
            });
        }
        self.kill_busiest_relay();
        assert_echoes(&tcp, 2_000);
        assert_echoes(&tcp, 4 << 20);
    }

    pub fn assert_every_packet_has_fitted(&self) {
        let networks = self.hosts.networks();
        let counter = || run_in(&networks.name("bridge"), "nft list counter inet router oversized");
        assert!(counter().contains("packets 0 "), "{}", counter());

        // The counter is only meaningful if the router really rejects a large packet.
        let source = SocketAddr::new(self.hosts.ips[WEB], 0);
        let socket = networks.on(WEB, move || UdpSocket::bind(source).unwrap());
        socket.send_to(&[0; 1_253], (self.hosts.ips[DB], 9)).unwrap();
        until("a large packet is dropped", || counter().contains("packets 1 ").then_some(()));
    }
}

fn assert_echoes(mut tcp: &TcpStream, bytes: usize) {
    // The pattern has a prime length, so that lost or duplicated data cannot match by accident.
    let mut sent = (0..251).collect::<Vec<u8>>().repeat(bytes.div_ceil(251));
    sent.truncate(bytes);
    let mut received = vec![0; bytes];
    let mut writer = tcp;
    thread::scope(|scope| {
        scope.spawn(|| writer.write_all(&sent).unwrap());
        tcp.read_exact(&mut received).unwrap_or_else(|error| panic!("{bytes} bytes were not echoed: {error}"));
    });
    assert!(received == sent, "{bytes} bytes changed");
}
