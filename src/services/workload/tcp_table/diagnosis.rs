//! Queries the kernel for the listeners on one port, using `sock_diag(7)`. Reading a table in `/proc` takes
//! milliseconds because the kernel walks all of its connection buckets, and every health check would pay that cost.

use std::{
    fs::File,
    io::{self, ErrorKind, Read as _, Write as _},
    net::IpAddr,
};

use rustix::net::{AddressFamily, SocketFlags, SocketType, netlink::SOCK_DIAG, socket_with};

use super::Listener;

/// The sizes of `nlmsghdr`, `inet_diag_req_v2` and `inet_diag_msg`.
const HEADER_BYTES: usize = 16;
const REQUEST_BYTES: usize = 56;
const SOCKET_BYTES: usize = 72;

/// The largest response datagram that the kernel sends.
const PART_BYTES: usize = 32 << 10;

const SOCK_DIAG_BY_FAMILY: u16 = 20;
const NLMSG_DONE: u16 = 3;
const NLM_F_REQUEST_AND_DUMP: u16 = 0x301;
const IPPROTO_TCP: u8 = 6;
const TCPF_LISTEN: u32 = 1 << 10;

/// Lists the listeners on a port in this thread's network namespace. Fails if the kernel does not have `tcp_diag`, or
/// if netlink is forbidden.
pub(super) fn listeners_on(port: u16) -> io::Result<Vec<Listener>> {
    let socket = socket_with(AddressFamily::NETLINK, SocketType::DGRAM, SocketFlags::CLOEXEC, Some(SOCK_DIAG))?;
    let mut socket = File::from(socket);
    let mut part = vec![0; PART_BYTES];
    let mut listeners = Vec::new();
    for family in [AddressFamily::INET, AddressFamily::INET6] {
        socket.write_all(&request(family, port))?;
        let mut is_done = false;
        while !is_done {
            let length = socket.read(&mut part)?;
            is_done = read_part(&part[..length], &mut listeners).ok_or(ErrorKind::Unsupported)?;
        }
    }
    Ok(listeners)
}

fn request(family: AddressFamily, port: u16) -> Vec<u8> {
    let length = HEADER_BYTES + REQUEST_BYTES;
    let mut bytes = Vec::new();
    bytes.extend((length as u32).to_ne_bytes());
    bytes.extend(SOCK_DIAG_BY_FAMILY.to_ne_bytes());
    bytes.extend(NLM_F_REQUEST_AND_DUMP.to_ne_bytes());
    bytes.resize(HEADER_BYTES, 0);
    bytes.extend([family.as_raw() as u8, IPPROTO_TCP, 0, 0]);
    bytes.extend(TCPF_LISTEN.to_ne_bytes());
    bytes.extend(port.to_be_bytes());
    bytes.resize(length, 0);
    bytes
}

fn field<const N: usize>(bytes: &[u8], at: usize) -> Option<[u8; N]> {
    bytes.get(at..)?.first_chunk().copied()
}

/// Parses the listeners in one response datagram, and returns whether it was the last. Returns `None` if the kernel
/// reports an error.
fn read_part(mut part: &[u8], listeners: &mut Vec<Listener>) -> Option<bool> {
    loop {
        let length = u32::from_ne_bytes(field(part, 0)?) as usize;
        let body = part.get(HEADER_BYTES..length)?;
        match u16::from_ne_bytes(field(part, 4)?) {
            SOCK_DIAG_BY_FAMILY => listeners.push(read_listener(body.get(..SOCKET_BYTES)?)?),
            NLMSG_DONE if field(body, 0)? == [0; 4] => return Some(true),
            _ => return None,
        }
        part = part.get(length.next_multiple_of(4)..).unwrap_or_default();
        if part.is_empty() {
            return Some(false);
        }
    }
}

fn read_listener(socket: &[u8]) -> Option<Listener> {
    let address = if u16::from(socket[0]) == AddressFamily::INET.as_raw() {
        IpAddr::from(field::<4>(socket, 8)?)
    } else {
        IpAddr::from(field::<16>(socket, 8)?).to_canonical()
    };
    Some(Listener {
        address,
        port: u16::from_be_bytes(field(socket, 4)?),
        user: u32::from_ne_bytes(field(socket, 64)?),
        inode: u32::from_ne_bytes(field(socket, 68)?).into(),
    })
}

#[cfg(test)]
mod tests {
    use std::net::TcpListener;

    use super::{super::listeners_of, *};

    #[test]
    fn socket_diagnostics_match_the_proc_tcp_tables() {
        let addresses = ["127.0.0.1:0", "[::1]:0", "[::ffff:127.0.0.1]:0"];
        // The host may not have IPv6.
        for socket in addresses.into_iter().filter_map(|address| TcpListener::bind(address).ok()) {
            let port = socket.local_addr().unwrap().port();
            let mut in_tables = listeners_of(std::process::id());
            in_tables.retain(|listener| listener.port == port);
            assert!(!in_tables.is_empty());
            assert_eq!(listeners_on(port).unwrap(), in_tables);
        }
    }
}
