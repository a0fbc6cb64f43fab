//! Uses `/proc` to check that the sockets listening on a replica's port belong to the replica.

use std::{
    collections::{BTreeMap, BTreeSet},
    fs, io,
    net::{IpAddr, Ipv4Addr, Ipv6Addr},
    path::Path,
    sync::Mutex,
};

use postroad_cluster::workload::report::STRANGER;
use postroad_runtime::locks::lock;

use super::{
    process,
    tcp_table::{Listener, all_own_listeners, own_listeners},
};

/// Programs whose ports are opened by a daemon outside the replica. If a replica runs one of them, any listener counts
/// as the replica's.
const ENGINE_CLIENTS: [&str; 2] = ["docker", "docker-compose"];

/// Caches the owner of each socket on a replica's port, by inode. The value is `None` for the replica, and otherwise
/// the name of the other process. Finding an owner requires scanning every process.
#[derive(Debug, Default)]
pub(super) struct Owners(Mutex<BTreeMap<u64, Option<String>>>);

/// Returns the listeners that can receive connections to this port on 127.0.0.1: those with the most specific address.
fn reachable_on_loopback(mut all: Vec<Listener>, port: u16) -> Vec<Listener> {
    let order: [IpAddr; 3] = [Ipv4Addr::LOCALHOST.into(), Ipv4Addr::UNSPECIFIED.into(), Ipv6Addr::UNSPECIFIED.into()];
    all.retain(|listener| listener.port == port);
    let best = order.into_iter().find(|address| all.iter().any(|listener| listener.address == *address));
    all.retain(|listener| Some(listener.address) == best);
    all
}

fn listeners(port: u16) -> Vec<Listener> {
    reachable_on_loopback(own_listeners(port), port)
}

/// Returns the inode of the socket that gets the connections to each of these ports on 127.0.0.1.
pub(super) fn sockets_on(ports: &BTreeSet<u16>) -> BTreeMap<u16, u64> {
    let mut by_port = BTreeMap::<u16, Vec<Listener>>::new();
    for listener in all_own_listeners().into_iter().filter(|listener| ports.contains(&listener.port)) {
        by_port.entry(listener.port).or_default().push(listener);
    }
    let mut sockets = BTreeMap::new();
    for (port, all) in by_port {
        if let Some(inode) = reachable_on_loopback(all, port).iter().map(|listener| listener.inode).min() {
            sockets.insert(port, inode);
        }
    }
    sockets
}

/// Returns whether a process has the socket open, or `None` if its file descriptors cannot be read.
fn holds(pid: i32, listener: Listener) -> Option<bool> {
    let socket = format!("socket:[{}]", listener.inode);
    let unseen = |error: io::Error| (error.kind() != io::ErrorKind::PermissionDenied).then_some(false);
    let files = match fs::read_dir(format!("/proc/{pid}/fd")) {
        Ok(files) => files,
        Err(error) => return unseen(error),
    };
    for file in files.flatten() {
        if fs::read_link(file.path()).map_or_else(unseen, |target| Some(target == Path::new(&socket)))? {
            return Some(true);
        }
    }
    Some(false)
}

fn name(pid: i32) -> String {
    fs::read_to_string(format!("/proc/{pid}/comm")).unwrap_or_default().trim().to_owned()
}

fn runs_as(pid: i32, user: u32) -> bool {
    let status = fs::read_to_string(format!("/proc/{pid}/status")).unwrap_or_default();
    let users = status.lines().find_map(|line| line.strip_prefix("Uid:")).unwrap_or_default();
    users.split_whitespace().any(|number| number.parse() == Ok(user))
}

/// Returns whether a listener belongs to one of these processes. If a process's descriptors are hidden, only the user
/// is compared.
fn is_own(members: &[i32], listener: Listener) -> bool {
    members.iter().any(|pid| holds(*pid, listener).unwrap_or_else(|| runs_as(*pid, listener.user)))
        || members.iter().any(|pid| ENGINE_CLIENTS.contains(&name(*pid).as_str()))
}

impl Owners {
    /// Fails if a connection to the port could reach a process outside the replica's `members`. Performs blocking I/O.
    pub(super) fn check(&self, port: u16, members: impl Fn() -> Vec<i32>) -> Result<(), String> {
        let existing = listeners(port);
        let mut known = lock(&self.0);
        known.retain(|inode, _| existing.iter().any(|listener| listener.inode == *inode));
        for listener in existing {
            // Recheck a socket that is cached as another process's, because that process may have passed it to the
            // replica since.
            let foreign_owner = if known.get(&listener.inode) == Some(&None) || is_own(&members(), listener) {
                known.insert(listener.inode, None);
                None
            } else if let Some(foreign_owner) = known.get(&listener.inode) {
                foreign_owner.clone()
            } else {
                // The replica may have forked, or closed the socket, since the previous check.
                match process::all().find(|pid| holds(*pid, listener) == Some(true)) {
                    Some(pid) if members().contains(&pid) => None,
                    Some(pid) => {
                        let foreign_owner = format!("{}, process {pid}", name(pid));
                        known.insert(listener.inode, Some(foreign_owner.clone()));
                        Some(foreign_owner)
                    }
                    None if is_own(&members(), listener) || !listeners(port).contains(&listener) => None,
                    None => Some(format!("a process owned by user {}", listener.user)),
                }
            };
            if let Some(foreign_owner) = foreign_owner {
                return Err(format!("{STRANGER} on port {port} ({foreign_owner}); stop it, or choose another --port"));
            }
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use std::net::TcpListener;

    use super::*;

    #[test]
    fn most_specific_address_gets_the_connections() {
        for (addresses, expected) in [
            (&["0.0.0.0", "127.0.0.1", "127.0.0.1"][..], &[1, 2][..]),
            (&["::", "0.0.0.0"], &[1]),
            (&["::", "10.0.0.1"], &[0]),
            (&["::1", "127.0.0.2"], &[]),
        ] {
            let listener =
                |(inode, text): (u64, &&str)| Listener { address: text.parse().unwrap(), port: 80, user: 0, inode };
            let all: Vec<Listener> = (0..).zip(addresses).map(listener).collect();
            assert_eq!(
                reachable_on_loopback(all.clone(), 80).iter().map(|listener| listener.inode).collect::<Vec<_>>(),
                expected
            );
            assert_eq!(reachable_on_loopback(all, 81), []);
        }
    }

    #[test]
    fn finds_the_sockets_on_the_given_ports_only() {
        let sockets = [(); 2].map(|()| TcpListener::bind("127.0.0.1:0").unwrap());
        let port = sockets[0].local_addr().unwrap().port();
        assert_eq!(sockets_on(&[0, port].into()), [(port, listeners(port)[0].inode)].into());
    }

    #[test]
    fn identifies_the_process_that_owns_a_listener() {
        let me = std::process::id().cast_signed();
        let addresses = ["127.0.0.1:0", "[::ffff:127.0.0.1]:0"];
        // The host may not have IPv6.
        for socket in addresses.into_iter().filter_map(|address| TcpListener::bind(address).ok()) {
            let port = socket.local_addr().unwrap().port();
            assert_eq!(Owners::default().check(port, || vec![me]), Ok(()));
            let reason = Owners::default().check(port, Vec::new).unwrap_err();
            assert!(reason.starts_with(STRANGER) && reason.contains(&format!("process {me}")), "{reason}");
        }
    }
}
