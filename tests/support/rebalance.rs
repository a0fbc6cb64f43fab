//! Shared code for the rebalancing tests: their four hosts, a firewall in front of a relay, and waiting for a move.

use std::{
    collections::BTreeMap,
    net::{SocketAddr, UdpSocket},
    sync::{
        Arc,
        atomic::{AtomicBool, Ordering},
        mpsc,
    },
    thread,
    time::{Duration, Instant},
};

use postroad_transport::packet::is_channel_packet;
use serde_json::Value;

use super::hosts::Hosts;

pub const AMS: usize = 0;
pub const FRA: usize = 1;
pub const WEB: usize = 2;
pub const DB: usize = 3;

/// Starts a firewall in front of a relay. It delays packets to the relay, and can drop forwarded packets while letting
/// session packets through. Its threads exit after a minute without traffic.
pub fn firewall(relay: SocketAddr, delay: Duration, drops: Arc<AtomicBool>) -> SocketAddr {
    let bind = || {
        let socket = UdpSocket::bind("127.0.0.1:0").unwrap();
        socket.set_read_timeout(Some(Duration::from_mins(1))).unwrap();
        Arc::new(socket)
    };
    let outside = bind();
    let address = outside.local_addr().unwrap();
    let (queue, queued) = mpsc::channel::<(Instant, Arc<UdpSocket>, Vec<u8>)>();
    thread::spawn(move || {
        let mut inside = BTreeMap::new();
        let mut packet = vec![0; 65_536];
        while let Ok((length, node)) = outside.recv_from(&mut packet) {
            let socket = inside.entry(node).or_insert_with(|| {
                let socket = bind();
                let outside = Arc::clone(&outside);
                let reply_socket = Arc::clone(&socket);
                thread::spawn(move || {
                    let mut packet = vec![0; 65_536];
                    while let Ok(length) = reply_socket.recv(&mut packet) {
                        let _ = outside.send_to(&packet[..length], node);
                    }
                });
                socket
            });
            if !(drops.load(Ordering::Relaxed) && is_channel_packet(packet[0])) {
                let _ = queue.send((Instant::now() + delay, Arc::clone(socket), packet[..length].to_vec()));
            }
        }
    });
    thread::spawn(move || {
        for (due, socket, packet) in queued {
            thread::sleep(due.saturating_duration_since(Instant::now()));
            let _ = socket.send_to(&packet, relay);
        }
    });
    address
}

/// Whether a command's output satisfies `wanted` within `seconds`.
pub fn holds_within(hosts: &Hosts, host: usize, line: &str, seconds: u64, wanted: impl Fn(&Value) -> bool) -> bool {
    let end = Instant::now() + Duration::from_secs(seconds);
    while Instant::now() < end {
        if wanted(&hosts.cli(host, line).json["data"]) {
            return true;
        }
        thread::sleep(Duration::from_millis(250));
    }
    false
}

pub fn has(list: &Value, is: impl Fn(&Value) -> bool) -> bool {
    list.as_array().is_some_and(|list| list.iter().any(is))
}
