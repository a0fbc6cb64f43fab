//! Identifies the client of a loopback port: the user who owns its socket, according to the kernel's tables in
//! `/proc/net`, and whether it may be a web page.

use std::{
    fs, io,
    net::{IpAddr, SocketAddr},
};

/// How often a table is read before a connection counts as missing. The kernel can skip a row if other sockets are
/// closed while the table is being read.
const READS_MAX: usize = 3;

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

fn encode_address(ip: IpAddr, port: u16) -> String {
    let octets = match ip {
        IpAddr::V4(ip) => ip.octets().to_vec(),
        IpAddr::V6(ip) => ip.octets().to_vec(),
    };
    let words: Vec<String> =
        octets.as_chunks::<4>().0.iter().map(|word| format!("{:08X}", u32::from_ne_bytes(*word))).collect();
    format!("{}:{port:04X}", words.concat())
}

/// The ways in which the tables can list an address. An IPv6 socket can also have an IPv4 address.
fn spellings(address: SocketAddr) -> Vec<String> {
    let ips: Vec<IpAddr> = match address.ip().to_canonical() {
        IpAddr::V4(ip) => vec![ip.into(), ip.to_ipv6_mapped().into()],
        ip @ IpAddr::V6(_) => vec![ip],
    };
    ips.into_iter().map(|ip| encode_address(ip, address.port())).collect()
}

fn read_tables() -> io::Result<String> {
    // The second table is missing if the kernel has no IPv6 support.
    Ok(fs::read_to_string("/proc/net/tcp")? + &fs::read_to_string("/proc/net/tcp6").unwrap_or_default())
}

/// Whether the client at `from`, which is connected to `to`, runs as root or as the same user as this process. A client
/// that cannot be identified does not.
pub async fn is_own_user(from: SocketAddr, to: SocketAddr) -> bool {
    let find = move || (0..READS_MAX).find_map(|_| find_connection(&read_tables().ok()?, from, to));
    let user = tokio::task::spawn_blocking(find).await.ok().flatten();
    user.is_some_and(|user| user == 0 || user == rustix::process::geteuid().as_raw())
}

/// Returns the owner of the socket with local address `from` and remote address `to`.
fn find_connection(table: &str, from: SocketAddr, to: SocketAddr) -> Option<u32> {
    let from = spellings(from);
    let to = spellings(to);
    let is_wanted =
        |socket: &Socket<'_>| from.iter().any(|from| from == socket.local) && to.iter().any(|to| to == socket.remote);
    rows(table).find(|socket| socket.state == ESTABLISHED && is_wanted(socket)).map(|socket| socket.user)
}

/// Returns the users who listen on `port`, on any address.
///
/// # Errors
/// Fails if the tables cannot be read.
pub fn users_listening_on(port: u16) -> io::Result<Vec<u32>> {
    Ok(find_listeners(&read_tables()?, port))
}

/// Whether a `Host` header is a name that nobody else can control, which prevents DNS rebinding.
pub fn is_local_host(host: &str) -> bool {
    let name = match host.rsplit_once(':') {
        Some((name, port)) if port.bytes().all(|byte| byte.is_ascii_digit()) => name,
        _ => host,
    };
    name == "localhost" || name.trim_matches(['[', ']']).parse::<IpAddr>().is_ok()
}

fn find_listeners(table: &str, port: u16) -> Vec<u32> {
    let ending = format!(":{port:04X}");
    let listeners = rows(table).filter(|socket| socket.state == LISTENING && socket.local.ends_with(&ending));
    listeners.map(|socket| socket.user).collect()
}

#[cfg(test)]
mod tests {
    use std::net::{Ipv4Addr, TcpListener, TcpStream};

    use super::*;

    #[test]
    fn finds_socket_owner_by_address_and_state() {
        let address = |port| SocketAddr::from((Ipv4Addr::LOCALHOST, port));
        let row = |from: u16, to: u16, state: &str, user: u32| {
            let from = encode_address(Ipv4Addr::LOCALHOST.into(), from);
            let to = encode_address(Ipv4Addr::LOCALHOST.into(), to);
            format!("  0: {from} {to} {state} 00000000:00000000 00:00000000 00000000 {user} 0 7 1\n")
        };
        let sockets = [(80, 0, "0A", 33), (80, 5000, "01", 1000), (5000, 80, "01", 1001), (5001, 80, "05", 0)];
        let table = sockets.map(|(from, to, state, user)| row(from, to, state, user)).concat();
        assert_eq!(find_connection(&table, address(5000), address(80)), Some(1001));
        assert_eq!(find_connection(&table, address(5001), address(80)), None);
        assert_eq!(find_listeners(&table, 80), [33]);
        assert_eq!(find_listeners(&table, 5000), [0; 0]);
    }

    #[tokio::test]
    async fn recognizes_own_connections_in_every_address_family() {
        for (listen, connect) in [("127.0.0.1:0", "127.0.0.1"), ("[::1]:0", "::1"), ("127.0.0.1:0", "::ffff:127.0.0.1")]
        {
            // The machine may have no IPv6.
            let Ok(listener) = TcpListener::bind(listen) else { continue };
            let to = listener.local_addr().unwrap();
            let Ok(_client) = TcpStream::connect((connect, to.port())) else { continue };
            let (_server, from) = listener.accept().unwrap();
            assert!(is_own_user(from, to).await, "{connect}");
            assert!(!is_own_user(to, to).await, "{connect}");
        }
    }

    #[test]
    fn accepts_only_localhost_or_ip_address_as_host() {
        for ours in ["127.0.0.1:9440", "localhost:9440", "localhost", "[::1]:9440", "10.1.2.3:80", "127.0.0.1"] {
            assert!(is_local_host(ours), "{ours}");
        }
        for foreign in ["", "evil.example", "evil.example:9440", "127.0.0.1.evil.example", "localhost.evil.example:1"] {
            assert!(!is_local_host(foreign), "{foreign}");
        }
    }
}
