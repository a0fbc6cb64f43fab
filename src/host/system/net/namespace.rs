//! Creates sockets in the network namespace of another process, such as a container.
//!
//! A socket stays in the namespace in which it was created. A short-lived thread therefore enters the namespace,
//! creates the socket and exits, so that no other thread ever leaves the host's network.

use std::{
    fs::{self, File},
    io,
    net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr, SocketAddrV4},
    os::{fd::AsFd as _, unix::fs::MetadataExt as _},
    sync::{Arc, Mutex, PoisonError},
    thread,
};

use nix::sys::socket::{setsockopt, sockopt::IpBindAddressNoPort};
use postroad_transport::network::{TcpListener, TcpStream};
use rustix::thread::{LinkNameSpaceType, move_into_link_name_space};
use socket2::{Domain, Protocol, Socket, Type};
use tokio::sync::oneshot;

use super::{tcp, with_context};
use crate::system::handover::kept::OWN_NAMESPACE;

/// An address that every namespace has, and that rules for 127.0.0.1 do not match.
const SECOND_LOOPBACK: IpAddr = IpAddr::V4(Ipv4Addr::new(127, 0, 0, 2));

/// The source and destination addresses of a connection within a namespace.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
struct Endpoints {
    from: IpAddr,
    to: IpAddr,
}

/// A network namespace. It lives at least as long as this value and its sockets.
#[derive(Debug)]
pub struct NetworkNamespace {
    /// `None` for this process's own namespace, which does not need to be entered.
    file: Option<Arc<File>>,
    id: u64,
    /// The address that most recently accepted a connection.
    accepting: Mutex<IpAddr>,
    /// The cached result of [`ends_avoiding_loopback`] for the namespace's addresses.
    ends: Mutex<Vec<Endpoints>>,
}

impl NetworkNamespace {
    /// `file` is an open `/proc/PID/ns/net`.
    pub fn new(file: File) -> io::Result<Self> {
        let id = file.metadata()?.ino();
        let is_own = fs::metadata("/proc/thread-self/ns/net")?.ino() == id;
        let accepting = Mutex::new(Ipv4Addr::LOCALHOST.into());
        Ok(Self { file: (!is_own).then(|| Arc::new(file)), id, accepting, ends: Mutex::default() })
    }

    /// Returns an ID that is unique for as long as the namespace exists.
    pub const fn id(&self) -> u64 {
        self.id
    }

    /// Whether this is the namespace of the current process.
    pub const fn is_own(&self) -> bool {
        self.file.is_none()
    }

    /// Listens in the namespace, even if its loopback interface is still down. Connections run on the current tokio
    /// runtime.
    pub fn listen(&self, address: SocketAddrV4) -> io::Result<Arc<dyn TcpListener>> {
        let make = || {
            let socket = thread::scope(|scope| {
                let making = || within(self.file.as_deref(), || socket(address.into()));
                let created = thread::Builder::new().spawn_scoped(scope, making)?.join();
                created.map_err(|_| io::Error::other("the network namespace thread panicked"))?
            })?;
            socket.set_freebind_v4(true)?;
            Ok(socket)
        };
        let namespace = if self.is_own() { OWN_NAMESPACE } else { self.id };
        let listener = tcp::SystemListener::bind_within(namespace, address.into(), make);
        Ok(Arc::new(listener.map_err(|error| with_context(&error, format_args!("listen on TCP {address}")))?))
    }

    /// Connects to `port` on whichever of the namespace's addresses accepts. Some programs listen only on `::1`, or on
    /// the address of their host name. The caller must apply a timeout.
    pub async fn connect(&self, port: u16) -> io::Result<TcpStream> {
        let first = *self.accepting.lock().unwrap_or_else(PoisonError::into_inner);
        let error = match self.connect_to((first, port).into()).await {
            Ok(tcp) => return Ok(tcp),
            Err(error) => with_context(&error, format_args!("connect to TCP port {port}")),
        };
        // On the host's other addresses, the port may belong to a different program.
        let others = if self.is_own() { Vec::new() } else { self.run(addresses).await.unwrap_or_default() };
        for address in others.into_iter().filter(|address| *address != first) {
            if let Ok(tcp) = self.connect_to((address, port).into()).await {
                *self.accepting.lock().unwrap_or_else(PoisonError::into_inner) = address;
                return Ok(tcp);
            }
        }
        Err(error)
    }

    /// Like [`Self::connect`], but connects from the namespace's own address, because programs give more privileges to
    /// a peer at 127.0.0.1. The exception is a program that listens only on `::1`, which is reached from that address.
    #[doc(hidden)]
    pub async fn connect_avoiding_loopback(&self, port: u16) -> io::Result<TcpStream> {
        let known = self.ends.lock().unwrap_or_else(PoisonError::into_inner).clone();
        if let Some(tcp) = self.connect_between(&known, port).await {
            return Ok(tcp);
        }
        // On the host's other addresses, the port may belong to a different program.
        let own = if self.is_own() { Vec::new() } else { self.run(addresses).await? };
        let ends = ends_avoiding_loopback(&own);
        if ends != known {
            self.ends.lock().unwrap_or_else(PoisonError::into_inner).clone_from(&ends);
            if let Some(tcp) = self.connect_between(&ends, port).await {
                return Ok(tcp);
            }
        }
        if !self.is_own()
            && let Ok(from_loopback) = self.connect_to((Ipv6Addr::LOCALHOST, port).into()).await
        {
            // The program may have just started listening on all addresses.
            return Ok(self.connect_between(&ends, port).await.unwrap_or(from_loopback));
        }
        Err(with_context(&io::ErrorKind::ConnectionRefused.into(), format_args!("connect to TCP port {port}")))
    }

    /// Tries each address pair in order, and returns the first connection that succeeds.
    async fn connect_between(&self, all: &[Endpoints], port: u16) -> Option<TcpStream> {
        for &Endpoints { from, to } in all {
            let Ok(socket) = self.run(move || bound_socket(from)).await else { continue };
            if let Ok(tcp) = tcp::connect_socket(socket, (to, port).into()).await {
                return Some(tcp);
            }
        }
        None
    }

    async fn connect_to(&self, address: SocketAddr) -> io::Result<TcpStream> {
        tcp::connect_socket(self.run(move || socket(address)).await?, address).await
    }

    async fn run<T: Send + 'static>(&self, work: impl FnOnce() -> io::Result<T> + Send + 'static) -> io::Result<T> {
        let Some(file) = self.file.clone() else { return work() };
        let (done, result) = oneshot::channel();
        thread::Builder::new().spawn(move || drop(done.send(within(Some(&file), work))))?;
        result.await.map_err(|_| io::Error::other("the network namespace thread panicked"))?
    }
}

/// Runs `work` in a namespace. The calling thread stays in that namespace afterwards.
fn within<T>(namespace: Option<&File>, work: impl FnOnce() -> io::Result<T>) -> io::Result<T> {
    if let Some(namespace) = namespace {
        move_into_link_name_space(namespace.as_fd(), Some(LinkNameSpaceType::Network))
            .map_err(|error| with_context(&error.into(), format_args!("enter the network namespace")))?;
    }
    work()
}

fn socket(address: SocketAddr) -> io::Result<Socket> {
    Socket::new(Domain::for_address(address), Type::STREAM, Some(Protocol::TCP))
}

fn bound_socket(from: IpAddr) -> io::Result<Socket> {
    let address = SocketAddr::new(from, 0);
    let socket = socket(address)?;
    // Without this, a port would stay taken for a minute after each connection.
    setsockopt(&socket, IpBindAddressNoPort, &true)?;
    socket.bind(&address.into())?;
    Ok(socket)
}

/// Returns the address pairs to try in a namespace with these addresses, in order of preference.
///
/// A program that listens on all addresses is reached at [`SECOND_LOOPBACK`]. It may have an admin listener on
/// 127.0.0.1, and some frameworks treat a connection as local if its source and destination are the same.
fn ends_avoiding_loopback(addresses: &[IpAddr]) -> Vec<Endpoints> {
    let own: Vec<IpAddr> = addresses.iter().copied().filter(|address| !address.is_loopback()).collect();
    let source = own.iter().copied().find(IpAddr::is_ipv4);
    let mut ends = Vec::new();
    if let Some(from) = source {
        ends.push(Endpoints { from, to: SECOND_LOOPBACK });
    }
    ends.extend(own.iter().map(|&address| Endpoints { from: address, to: address }));
    ends.push(Endpoints { from: source.unwrap_or(SECOND_LOOPBACK), to: Ipv4Addr::LOCALHOST.into() });
    ends
}

/// The addresses of the calling thread's namespace.
fn addresses() -> io::Result<Vec<IpAddr>> {
    let addresses = nix::ifaddrs::getifaddrs()?.filter_map(|interface| {
        let address = interface.address?;
        let v6 = address.as_sockaddr_in6().map(nix::sys::socket::SockaddrIn6::ip);
        let v6 = v6.filter(|address| !address.is_unicast_link_local()).map(IpAddr::V6);
        address.as_sockaddr_in().map(|address| IpAddr::V4(address.ip())).or(v6)
    });
    Ok(addresses.collect())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn never_connects_from_the_trusted_loopback_address() {
        for (addresses, expected) in [
            ("127.0.0.1 ::1 10.0.0.5", "10.0.0.5>127.0.0.2 10.0.0.5>10.0.0.5 10.0.0.5>127.0.0.1"),
            ("127.0.0.1 fd00::5", "fd00::5>fd00::5 127.0.0.2>127.0.0.1"),
            ("127.0.0.1 ::1", "127.0.0.2>127.0.0.1"),
            ("", "127.0.0.2>127.0.0.1"),
        ] {
            let own: Vec<IpAddr> = addresses.split_whitespace().map(|address| address.parse().unwrap()).collect();
            let ends = ends_avoiding_loopback(&own).into_iter().map(|Endpoints { from, to }| format!("{from}>{to}"));
            assert_eq!(ends.collect::<Vec<_>>().join(" "), expected);
        }
    }
}
