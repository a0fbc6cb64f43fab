//! `postroad service probe`: tells `postroad setup` which ports on other hosts this host can reach.
//!
//! The command opens the ports that this host's node will use, and prints [`LISTENING`]. It then reads one line of
//! [`Probe`]s and prints one line of results. The ports stay open for the other hosts until stdin is closed.

use std::{
    io::{self, Write as _},
    net::{Ipv4Addr, Ipv6Addr, SocketAddr, TcpListener, TcpStream, ToSocketAddrs as _, UdpSocket},
    sync::mpsc,
    thread,
    time::Duration,
};

use postroad_host::output::{errors::Failure, result::Output};
use serde::{Deserialize, Serialize};
use serde_json::json;

pub(crate) const LISTENING: &str = "@postroad listening";

/// The prefix of the result line.
pub(crate) const REACHED: &str = "@postroad reached ";

/// Long enough for two lost packets, because TCP retransmits after 1 s and 3 s.
const WAIT: Duration = Duration::from_secs(4);

const UDP_TRIES: u32 = 8;

/// How long to keep the ports open without input, in case the connection to the operator's machine was lost.
const LIFETIME: Duration = Duration::from_secs(30);

#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) struct Probe {
    pub(crate) address: String,
    pub(crate) with_udp: bool,
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct ProbeResult {
    pub(crate) resolves: bool,
    pub(crate) tcp: bool,
    pub(crate) udp: bool,
}

pub(super) fn run(ports: &[u16]) -> Result<Output, Failure> {
    for port in ports {
        listen(*port).map_err(|error| Failure::failed("SOCKET", format!("could not open port {port}: {error}")))?;
    }
    let (sender, lines) = mpsc::channel();
    thread::spawn(move || io::stdin().lines().map_while(Result::ok).try_for_each(|line| sender.send(line)));
    // Ignore write errors. If nobody is reading, no probes will arrive either.
    let _ = writeln!(io::stdout(), "\n{LISTENING}");
    let probes = lines.recv_timeout(LIFETIME).ok().and_then(|line| serde_json::from_str::<Vec<Probe>>(&line).ok());
    let probes = probes.ok_or_else(|| Failure::usage("did not receive a list of addresses on standard input"))?;
    let reached: Vec<ProbeResult> = thread::scope(|scope| {
        let tries: Vec<_> = probes.iter().map(|probe| scope.spawn(move || reach(probe))).collect();
        tries.into_iter().map(|thread| thread.join().unwrap_or_default()).collect()
    });
    let _ = writeln!(io::stdout(), "{REACHED}{}", json!(reached));
    let _ = lines.recv_timeout(LIFETIME);
    Ok(Output::default())
}

fn listen(port: u16) -> io::Result<()> {
    let anywhere = [SocketAddr::from((Ipv6Addr::UNSPECIFIED, port)), SocketAddr::from((Ipv4Addr::UNSPECIFIED, port))];
    let tcp = TcpListener::bind(&anywhere[..])?;
    thread::spawn(move || tcp.incoming().map_while(Result::ok).for_each(drop));
    // Another program may be using UDP port 443, which the ingress does not need.
    if let Ok(udp) = UdpSocket::bind(&anywhere[..]) {
        thread::spawn(move || {
            while let Ok((_, from)) = udp.recv_from(&mut [0]) {
                let _ = udp.send_to(&[0], from);
            }
        });
    }
    Ok(())
}

fn reach(probe: &Probe) -> ProbeResult {
    // Prefer IPv4 if this host has a route for it, because nodes only use IPv4 by default.
    let found = probe.address.to_socket_addrs().into_iter().flatten();
    let found = found.min_by_key(|address| (!has_route(*address), address.is_ipv6()));
    let Some(address) = found else { return ProbeResult::default() };
    thread::scope(|scope| {
        let udp = scope.spawn(|| probe.with_udp && responds_to_udp(address).is_ok());
        let tcp = TcpStream::connect_timeout(&address, WAIT).is_ok();
        ProbeResult { resolves: true, tcp, udp: udp.join().unwrap_or_default() }
    })
}

/// Connecting a UDP socket looks up the route, and sends nothing.
fn has_route(address: SocketAddr) -> bool {
    udp_socket_for(address).and_then(|socket| socket.connect(address)).is_ok()
}

fn udp_socket_for(address: SocketAddr) -> io::Result<UdpSocket> {
    UdpSocket::bind(if address.is_ipv6() { "[::]:0" } else { "0.0.0.0:0" })
}

/// Sends a QUIC initial packet with a reserved version, to which a running node also responds (RFC 9000, section 6).
fn responds_to_udp(address: SocketAddr) -> io::Result<()> {
    let mut packet = [0; 1_200];
    packet[..6].copy_from_slice(&[0xc0, 0x1a, 0x2a, 0x3a, 0x4a, 8]);
    let socket = udp_socket_for(address)?;
    socket.set_read_timeout(Some(WAIT / UDP_TRIES))?;
    for _ in 0..UDP_TRIES {
        socket.send_to(&packet, address)?;
        if socket.recv_from(&mut [0]).is_ok() {
            return Ok(());
        }
    }
    Err(io::ErrorKind::TimedOut.into())
}
