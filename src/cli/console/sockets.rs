//! Finds the user who owns a local TCP socket, using the kernel's tables in `/proc/net`.

use std::{fs, io, net::SocketAddrV4};

/// Only this state counts. A socket that its process has closed is in another state and is listed as owned by root.
const ESTABLISHED: &str = "01";

const LISTENING: &str = "0A";

/// A row of a socket table. Addresses are in the kernel's format.
struct Socket<'a> {
    local: &'a str,
    remote: &'a str,
    state: &'a str,
    user: u32,
}

fn rows(table: &str) -> impl Iterator<Item = Socket<'_>> {
    table.lines().filter_map(|line| {
        let columns: Vec<&str> = line.split_whitespace().collect();
        let [_, local, remote, state, _, _, _, user, ..] = columns[..] else { return None };
        Some(Socket { local, remote, state, user: user.parse().ok()? })
    })
}

fn encode_address(address: SocketAddrV4) -> String {
    format!("{:08X}:{:04X}", u32::from_ne_bytes(address.ip().octets()), address.port())
}

/// Returns the owner of the socket with local address `from` and remote address `to`.
pub(super) fn user_of_connection(from: SocketAddrV4, to: SocketAddrV4) -> io::Result<Option<u32>> {
    Ok(find_connection(&fs::read_to_string("/proc/net/tcp")?, from, to))
}

fn find_connection(table: &str, from: SocketAddrV4, to: SocketAddrV4) -> Option<u32> {
    let from = encode_address(from);
    let to = encode_address(to);
    let socket =
        rows(table).find(|socket| socket.state == ESTABLISHED && socket.local == from && socket.remote == to)?;
    Some(socket.user)
}

/// Returns the users who listen on `port`, on any address.
pub(super) fn users_listening_on(port: u16) -> io::Result<Vec<u32>> {
    // The second table is missing if the kernel has no IPv6 support.
    let tables = fs::read_to_string("/proc/net/tcp")? + &fs::read_to_string("/proc/net/tcp6").unwrap_or_default();
    Ok(find_listeners(&tables, port))
}

fn find_listeners(table: &str, port: u16) -> Vec<u32> {
    let ending = format!(":{port:04X}");
    let listeners = rows(table).filter(|socket| socket.state == LISTENING && socket.local.ends_with(&ending));
    listeners.map(|socket| socket.user).collect()
}

#[cfg(test)]
mod tests {
    use std::net::Ipv4Addr;

    use super::*;

    #[test]
    fn finds_socket_owner_by_address_and_state() {
        let address = |port| SocketAddrV4::new(Ipv4Addr::LOCALHOST, port);
        let row = |from: u16, to: u16, state: &str, user: u32| {
            let from = encode_address(address(from));
            let to = encode_address(address(to));
            format!("  0: {from} {to} {state} 00000000:00000000 00:00000000 00000000 {user} 0 7 1\n")
        };
        let sockets = [(80, 0, "0A", 33), (80, 5000, "01", 1000), (5000, 80, "01", 1001), (5001, 80, "05", 0)];
        let table = sockets.map(|(from, to, state, user)| row(from, to, state, user)).concat();
        assert_eq!(find_connection(&table, address(5000), address(80)), Some(1001));
        assert_eq!(find_connection(&table, address(5001), address(80)), None);
        assert_eq!(find_listeners(&table, 80), [33]);
        assert_eq!(find_listeners(&table, 5000), [0; 0]);
    }
}
