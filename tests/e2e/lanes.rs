//! Large transfers between real nodes use a lane, and arrive intact even if their relay is killed.

use std::{
    io::{Read as _, Write as _},
    net::{Shutdown, TcpListener, TcpStream},
    sync::mpsc::{Receiver, RecvTimeoutError, channel},
    thread,
    time::Duration,
};

use postroad_test_support::{
    hosts::{Hosts, WAIT_TIMEOUT},
    ports,
};
use rustix::process::Signal;

const NAMES: [&str; 5] = ["ams-1", "fra-1", "par-1", "web-1", "db-1"];

/// The index of the consumer in `NAMES`.
const WEB: usize = 3;

/// The content repeats after a prime number of bytes, so that lost or duplicated data is always detected.
const PART: usize = 262_139;

fn part() -> Vec<u8> {
    (0..PART).map(|at| (at * 31 + at / 4_093) as u8).collect()
}

/// Reads the content until EOF, verifies it, and returns its length.
fn receive(mut tcp: TcpStream) -> usize {
    let expected = part();
    let mut bytes = vec![0; PART];
    let mut length = 0;
    tcp.set_read_timeout(Some(WAIT_TIMEOUT)).unwrap();
    while let count @ 1.. = tcp.read(&mut bytes[length % PART..]).unwrap() {
        let range = length % PART..length % PART + count;
        assert!(bytes[range.clone()] == expected[range], "the data after byte {length} is corrupt");
        length += count;
    }
    length
}

/// Sends until it is told to stop, and returns the number of bytes sent.
fn send(mut tcp: TcpStream, stop: &Receiver<()>) -> usize {
    let part = part();
    let mut length = 0;
    tcp.set_write_timeout(Some(WAIT_TIMEOUT)).unwrap();
    while stop.recv_timeout(Duration::from_millis(5)) == Err(RecvTimeoutError::Timeout) {
        tcp.write_all(&part).unwrap();
        length += PART;
    }
    tcp.shutdown(Shutdown::Write).unwrap();
    length
}

// The lane's relay is killed, and the next relay is stopped.
#[test]
fn large_transfer_survives_relay_failures() {
    let mut hosts = Hosts::new(NAMES.len());
    hosts.init_cluster();
    for (host, name) in NAMES.iter().enumerate().skip(1) {
        let is_relay = host < WEB;
        let join = Hosts::join(&hosts.token(if is_relay { "relay" } else { "node" }), name);
        let advertise = if is_relay { format!(" --advertise {}", hosts.address(host)) } else { String::new() };
        hosts.cli(host, &format!("{join}{advertise}")).done();
        hosts.start(host);
    }
    let target = TcpListener::bind("127.0.0.1:0").unwrap();
    let listen = ports::free_address();
    let to = target.local_addr().unwrap();
    hosts.cli(0, &format!("link add backup --from web-1={listen} --to db-1={to}")).done();
    hosts.until(WEB, "status", |status| {
        let channels = |circuit: &serde_json::Value| circuit["channels"].as_array().map_or(0, Vec::len);
        status["links"][0]["listener"] == "open" && channels(&status["circuits"][0]) == 3
    });

    let receiving = thread::spawn(move || receive(target.accept().unwrap().0));
    let (running, stop) = channel();
    let sending = thread::spawn(move || send(TcpStream::connect(listen).unwrap(), &stop));
    let mut lost = Vec::new();
    for signal in [Some(Signal::KILL), Some(Signal::TERM), None] {
        let relay_of = |status: &serde_json::Value| {
            let path = &status["flows"]["lanes"]["paths"][0];
            let relay = NAMES.iter().position(|name| path["relay"] == *name);
            relay.filter(|relay| !lost.contains(relay) && path["bytes"].as_u64() > Some(8 << 20))
        };
        let relay = relay_of(&hosts.until(WEB, "status", |status| relay_of(status).is_some())).unwrap();
        if let Some(signal) = signal {
            hosts.signal(relay, signal);
            lost.push(relay);
        }
    }
    drop(running);
    assert_eq!(sending.join().unwrap(), receiving.join().unwrap());
}
