//! Lists listening TCP sockets from the kernel's socket tables.

mod diagnosis;

use std::{
    fs::File,
    io::{BufRead as _, BufReader},
    net::IpAddr,
};

/// The value of the state column for a listening socket.
const LISTENING: &str = "0A";

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Listener {
    pub(super) address: IpAddr,
    pub(super) port: u16,
    pub(super) user: u32,
    pub(super) inode: u64,
}

/// Lists the listeners in a process's network namespace. The list is empty if the process has exited.
pub(super) fn listeners_of(pid: u32) -> Vec<Listener> {
    read_tables(&format!("/proc/{pid}/net"))
}

/// Lists the listeners on a port of this host. If netlink is unavailable, it falls back to the slower tables in
/// `/proc`.
pub(super) fn own_listeners(port: u16) -> Vec<Listener> {
    diagnosis::listeners_on(port).unwrap_or_else(|_| {
        let mut listeners = read_tables("/proc/self/net");
        listeners.retain(|listener| listener.port == port);
        listeners
    })
}

/// Lists the listeners on all ports of this host, with the same fallback.
pub(super) fn all_own_listeners() -> Vec<Listener> {
    // To the kernel, port 0 means any port.
    diagnosis::listeners_on(0).unwrap_or_else(|_| read_tables("/proc/self/net"))
}

fn read_tables(directory: &str) -> Vec<Listener> {
    let mut listeners = Vec::new();
    for name in ["tcp", "tcp6"] {
        // A host without IPv6 does not have the second table.
        let Ok(table) = File::open(format!("{directory}/{name}")) else { continue };
        // Stop at the first connection, because listeners come first and there may be many connections.
        listeners.extend(BufReader::new(table).lines().skip(1).map_while(|line| parse(&line.ok()?)));
    }
    listeners
}

/// Parses a line of `/proc/net/tcp` or `tcp6`. Returns `None` unless it describes a listener.
fn parse(line: &str) -> Option<Listener> {
    let fields: Vec<&str> = line.split_whitespace().collect();
    let [_, local, _, LISTENING, _, _, _, user, _, inode, ..] = fields[..] else { return None };
    let (address, port) = local.split_once(':')?;
    // The address is printed as 32-bit words, each in native byte order.
    let mut bytes = Vec::new();
    for start in (0..address.len()).step_by(8) {
        bytes.extend(u32::from_str_radix(address.get(start..start + 8)?, 16).ok()?.to_ne_bytes());
    }
    let address = match <[u8; 4]>::try_from(&bytes[..]) {
        Ok(bytes) => IpAddr::from(bytes),
        Err(_) => IpAddr::from(<[u8; 16]>::try_from(&bytes[..]).ok()?).to_canonical(),
    };
    Some(Listener {
        address,
        port: u16::from_str_radix(port, 16).ok()?,
        user: user.parse().ok()?,
        inode: inode.parse().ok()?,
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn parses_listener_address_and_port() {
        for (local, state, expected) in [
            ("00000000:1538", "0A", Some("0.0.0.0 5432")),
            ("00000000000000000000000000000000:1538", "0A", Some(":: 5432")),
            ("0B00007F:9C41", "0A", Some("127.0.0.11 40001")),
            ("00000000000000000000000001000000:6989", "0A", Some("::1 27017")),
            ("0000000000000000FFFF00000100007F:0050", "0A", Some("127.0.0.1 80")),
            ("020012AC:1538", "01", None),
        ] {
            let line = format!("  0: {local} 00000000:0000 {state} 00000000:00000000 00:00000000 00000000 33 0 4711 1");
            let found = parse(&line).map(|listener| format!("{} {}", listener.address, listener.port));
            assert_eq!(found.as_deref(), expected, "{local}");
        }
    }
}
