//! Finds free loopback ports by binding them.

use std::{
    io,
    net::{Ipv4Addr, TcpListener, UdpSocket},
};

/// The range is below Linux's ephemeral ports, so that a port is not given to another process while its relay restarts.
const FIRST: u16 = 20_000;
const LAST: u16 = 31_999;

/// Finds `count` ports that are free for both TCP and UDP. `seed` selects where the search starts, so that two demos do
/// not pick the same ports.
///
/// # Errors
/// Fails if there are too few, which means that the host does not allow loopback sockets.
pub fn free(count: usize, seed: u32) -> io::Result<Vec<u16>> {
    let duration = u32::from(LAST - FIRST) + 1;
    let first = seed.wrapping_mul(97) % duration;
    let ports = (0..duration).map(|step| FIRST + ((first + step) % duration) as u16);
    let found: Vec<u16> = ports.filter(|port| is_free(*port)).take(count).collect();
    if found.len() == count {
        return Ok(found);
    }
    let message = format!("only {} of {count} ports from {FIRST} to {LAST} are free on 127.0.0.1", found.len());
    Err(io::Error::new(io::ErrorKind::AddrInUse, message))
}

fn is_free(port: u16) -> bool {
    let address = (Ipv4Addr::LOCALHOST, port);
    TcpListener::bind(address).is_ok() && UdpSocket::bind(address).is_ok()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn ports_are_distinct_and_unused() {
        // Another test may take a port between the probe and the bind.
        let hold = |port| UdpSocket::bind((Ipv4Addr::LOCALHOST, port)).ok();
        let held = free(6, 7).unwrap().into_iter().find_map(hold).unwrap();
        let mut ports = free(12, 7).unwrap();
        assert!(!ports.contains(&held.local_addr().unwrap().port()));
        ports.dedup();
        assert_eq!(ports.len(), 12);
        drop(held);
    }
}
