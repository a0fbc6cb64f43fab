//! Allocates ports for the programs that a test starts.

use std::{
    fs::File,
    net::{Ipv4Addr, SocketAddr},
    ops::Range,
    path::Path,
    sync::Mutex,
};

/// This range is below the demo's ports and the kernel's ephemeral ports, so that no other socket takes a port before
/// its program starts.
const PORTS: Range<u16> = 10_000..20_000;
/// A process reserves this many ports at a time, and holds a file lock on each block until it exits.
const BLOCK: u16 = 200;
/// The only port in that range to which browsers refuse to connect.
const BLOCKED_BY_BROWSERS: u16 = 10_080;

/// A loopback port, for TCP and UDP, that no other test on this machine gets.
pub fn free_port() -> u16 {
    static TAKEN: Mutex<(Vec<File>, Range<u16>)> = Mutex::new((Vec::new(), 0..0));
    let (locks, left) = &mut *TAKEN.lock().unwrap();
    loop {
        if let Some(port) = left.find(|port| *port != BLOCKED_BY_BROWSERS && is_free(*port)) {
            return port;
        }
        let (first, lock) =
            PORTS.step_by(BLOCK.into()).find_map(lock_block).expect("all ports are in use by other tests");
        locks.push(lock);
        *left = first..first + BLOCK;
    }
}

pub fn free_ports(count: usize) -> Vec<u16> {
    (0..count).map(|_| free_port()).collect()
}

pub fn free_address() -> SocketAddr {
    (Ipv4Addr::LOCALHOST, free_port()).into()
}

fn lock_block(first: u16) -> Option<(u16, File)> {
    // This ignores `TMPDIR`, which may differ between two runs that share these ports.
    let path = Path::new("/tmp").join(format!("postroad-test-ports-{first}.lock"));
    let file = File::open(&path).or_else(|_| File::create_new(&path)).ok()?;
    file.try_lock().ok().map(|()| (first, file))
}

/// Checks the port without binding it, because a child that another test forks concurrently would keep a bound socket
/// open until its `exec`.
fn is_free(port: u16) -> bool {
    let suffix = format!(":{port:04X}");
    let is_listed = |table: &str| {
        let sockets = std::fs::read_to_string(Path::new("/proc/net").join(table)).unwrap_or_default();
        sockets.lines().filter_map(|line| line.split_whitespace().nth(1)).any(|local| local.ends_with(&suffix))
    };
    !["tcp", "tcp6", "udp", "udp6"].into_iter().any(is_listed)
}
