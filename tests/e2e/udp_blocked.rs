//! Tests a host whose firewall blocks all UDP. It can join, its links work and survive the loss of their relay, and it
//! returns to UDP once that is allowed.

use std::{
    io::{Read as _, Write as _},
    net::{TcpListener, TcpStream},
    time::{Duration, Instant},
};

use postroad_test_support::{
    hosts::{Hosts, WAIT_TIMEOUT},
    networks::Networks,
    programs,
};
use rustix::process::Signal;
use serde_json::Value;

const NAMES: [&str; 3] = ["ams-1", "fra-1", "web-1"];

/// The host without UDP.
const WEB: usize = 2;

/// Starts an echo server.
fn serve_echo(networks: Networks, host: usize, port: u16) {
    let listener = networks.on(host, move || TcpListener::bind(("127.0.0.1", port)).unwrap());
    std::thread::spawn(move || {
        for tcp in listener.incoming() {
            let mut tcp = tcp.unwrap();
            std::thread::spawn(move || std::io::copy(&mut tcp.try_clone().unwrap(), &mut tcp));
        }
    });
}

/// This allows for a busy machine. `simulations/tests/worlds/tcp_fallback.rs` limits the same stalls to 30 and 200 ms.
const STALL_MAX: Duration = Duration::from_secs(10);

/// Exchanges messages for the given duration, and returns the longest round trip.
fn busy(tcp: &mut TcpStream, for_: Duration) -> Duration {
    let began = Instant::now();
    let mut longest = Duration::ZERO;
    while began.elapsed() < for_ {
        let sent = Instant::now();
        let mut response = [0; 5];
        tcp.write_all(b"hello").unwrap();
        tcp.read_exact(&mut response).unwrap();
        assert_eq!(&response, b"hello");
        longest = longest.max(sent.elapsed());
        std::thread::sleep(Duration::from_millis(10));
    }
    longest
}

/// Returns the number of established sessions, and how many of them use TCP.
fn sessions(status: &Value) -> (usize, usize) {
    let up = || status["sessions"].as_array().into_iter().flatten().filter(|session| session["up"] == true);
    (up().count(), up().filter(|session| session["over_tcp_seconds"].is_u64()).count())
}

#[test]
fn a_host_without_udp_is_part_of_the_cluster() {
    let Some(_) = programs::find(&["nft", "ip"]) else { return };
    let Some(mut hosts) = Hosts::in_namespaces(NAMES.len()) else { return };
    let networks = hosts.networks();
    networks.block_udp(WEB, true);
    hosts.init_cluster();
    let join = format!("{} --advertise {}", Hosts::join(&hosts.token("relay"), NAMES[1]), hosts.address(1));
    hosts.cli(1, &join).done();
    hosts.start(1);
    let began = Instant::now();
    hosts.cli(WEB, &Hosts::join(&hosts.token("node"), NAMES[WEB])).done();
    println!("joined after {:?}", began.elapsed());
    hosts.start(WEB);
    hosts.until(WEB, "status", |status| sessions(status) == (2, 2));
    hosts.until(WEB, "status", |status| {
        status["problems"].as_array().is_some_and(|all| all.iter().any(|problem| problem["code"] == "UDP_BLOCKED"))
    });

    serve_echo(networks, 0, 7_000);
    hosts.cli(0, "link add echo --from web-1=127.0.0.1:7001 --to ams-1=127.0.0.1:7000").done();
    hosts.until(WEB, "status", |status| status["links"][0]["listener"] == "open");
    let mut tcp = networks.on(WEB, || TcpStream::connect("127.0.0.1:7001").unwrap());
    tcp.set_read_timeout(Some(WAIT_TIMEOUT)).unwrap();
    let steady = busy(&mut tcp, Duration::from_secs(2));
    hosts.signal(1, Signal::KILL);
    let killed = busy(&mut tcp, Duration::from_secs(5));
    println!("steady {steady:?}, the relay fra-1 killed {killed:?}");
    assert!(killed < STALL_MAX, "{killed:?}");

    networks.block_udp(WEB, false);
    let free = Instant::now();
    hosts.until(WEB, "status", |status| sessions(status) == (1, 0));
    println!("UDP is used again after {:?}", free.elapsed());
    let returned = busy(&mut tcp, Duration::from_secs(5));
    assert!(returned < STALL_MAX, "{returned:?}");
}
