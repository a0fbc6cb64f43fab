//! The real network port: UDP with segmentation offload, TCP for both ends of a flow, and the system resolver.

mod answering;
mod icmp;
mod namespace;
mod node_tcp;
mod option;
#[doc(hidden)]
pub mod receive;
mod resolver;
mod splice;
mod tcp;
mod udp;

use std::{
    fmt, io,
    net::{IpAddr, SocketAddr},
    sync::Arc,
};

pub(super) use self::tcp::adopt_connection;
pub use self::{
    answering::{AnsweringSocket, Caller},
    namespace::NetworkNamespace,
    tcp::keep_alive,
    udp::bind_udp,
};
use postroad_transport::network::{Network, Pending, Pipe, PipePool, TcpListener, TcpStream, UdpSocket};

/// The network of this host. Its methods must be called within a tokio runtime whose I/O is enabled.
#[derive(Debug)]
pub struct SystemNetwork {
    pipes: PipePool,
}

impl Default for SystemNetwork {
    fn default() -> Self {
        Self { pipes: splice::pipe_pool() }
    }
}

impl Network for SystemNetwork {
    fn udp_bind(&self, address: SocketAddr) -> io::Result<Arc<dyn UdpSocket>> {
        let socket =
            udp::SystemUdp::bind(address).map_err(|error| with_context(&error, format_args!("bind UDP {address}")))?;
        Ok(Arc::new(socket))
    }

    fn tcp_listen(&self, address: SocketAddr) -> io::Result<Arc<dyn TcpListener>> {
        let listener = tcp::SystemListener::bind(address)
            .map_err(|error| with_context(&error, format_args!("listen on TCP {address}")))?;
        Ok(Arc::new(listener))
    }

    fn tcp_connect(&self, address: SocketAddr) -> Pending<TcpStream> {
        Box::pin(async move {
            tcp::connect(address).await.map_err(|error| with_context(&error, format_args!("connect to TCP {address}")))
        })
    }

    fn tcp_connect_from(&self, source: Option<IpAddr>, address: SocketAddr) -> Pending<TcpStream> {
        Box::pin(async move {
            let connected = tcp::connect_from(source, address).await;
            connected.map_err(|error| match source {
                Some(source) => with_context(&error, format_args!("connect from {source} to TCP {address}")),
                None => with_context(&error, format_args!("connect to TCP {address}")),
            })
        })
    }

    fn tcp_connect_to_node(&self, source: Option<IpAddr>, address: SocketAddr) -> Pending<TcpStream> {
        Box::pin(async move {
            let connected = node_tcp::connect(source, address).await;
            connected.map_err(|error| with_context(&error, format_args!("connect to TCP {address}")))
        })
    }

    fn tcp_listen_for_nodes(&self, address: SocketAddr) -> io::Result<Arc<dyn TcpListener>> {
        let listener =
            node_tcp::listen(address).map_err(|error| with_context(&error, format_args!("listen on TCP {address}")))?;
        Ok(Arc::new(listener))
    }

    fn pipe(&self) -> Option<Pipe> {
        self.pipes.take(splice::pipe)
    }

    fn resolve(&self, host_port: &str) -> Pending<Vec<SocketAddr>> {
        let host_port = host_port.to_owned();
        Box::pin(async move {
            let found = resolver::SYSTEM.resolve(&host_port).await;
            found.map_err(|error| with_context(&error, format_args!("look up {host_port}")))
        })
    }
}

/// Adds the attempted operation to an error, and preserves the error kind so that callers can match on it.
fn with_context(error: &io::Error, what: fmt::Arguments<'_>) -> io::Error {
    // A kernel without IPv6 returns `EAFNOSUPPORT`, for which the standard library has no error kind.
    let is_family_unsupported = error.raw_os_error() == Some(libc::EAFNOSUPPORT);
    let kind = if is_family_unsupported { io::ErrorKind::AddrNotAvailable } else { error.kind() };
    io::Error::new(kind, format!("{what}: {error}"))
}
