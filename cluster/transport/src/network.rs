//! The network port: the traits for UDP sockets, which carry packets, and for the TCP sockets at both ends of a flow.

use std::{
    convert::Infallible,
    fmt,
    future::Future,
    io::{self, IoSlice, IoSliceMut},
    net::{IpAddr, SocketAddr},
    os::fd::BorrowedFd,
    pin::Pin,
    sync::Arc,
    task::{Context, Poll},
    time::Duration,
};

pub mod memory;
mod pipe;
pub mod race;

pub use pipe::{Pipe, PipeEnds, PipePool};
use quinn::udp::{RecvMeta, Transmit};

/// A boxed future returned by the port.
pub type Pending<T> = Pin<Box<dyn Future<Output = io::Result<T>> + Send>>;

/// The callback for an ICMP port unreachable error. It receives the quoted start of the packet, which may be short or
/// forged.
pub type OnRefused = Box<dyn FnMut(&[u8]) + Send>;

/// A UDP socket that uses GSO and GRO if the host supports them.
pub trait UdpSocket: Send + Sync + fmt::Debug + 'static {
    /// Sends one transmit, which may hold several segments of `segment_size`. Returns `WouldBlock` if the socket is
    /// full.
    fn try_send(&self, transmit: &Transmit<'_>) -> io::Result<()>;
    /// Returns `Ready` when the socket is writable again.
    fn poll_writable(&self, context: &mut Context<'_>) -> Poll<io::Result<()>>;
    /// Receives into `buffers`. Each buffer may hold several segments of `meta.stride` bytes.
    fn poll_receive(
        &self,
        context: &mut Context<'_>,
        buffers: &mut [IoSliceMut<'_>],
        meta: &mut [RecvMeta],
    ) -> Poll<io::Result<usize>>;
    /// Reports packets that were sent to a closed port, for as long as the future is polled.
    fn watch_refused(&self, _refused: OnRefused) -> Pending<Infallible> {
        Box::pin(std::future::pending())
    }
    /// The address that the socket is bound to.
    fn local_address(&self) -> io::Result<SocketAddr>;
    /// The maximum number of segments per send, which is 1 without GSO.
    fn send_segments_max(&self) -> usize;
}

/// The reading half of a TCP connection.
pub trait TcpRead: Send + 'static {
    /// Returns `Ready` when data, EOF or an error can be read. The caller does not need to hold a buffer while it
    /// waits.
    fn poll_readable(&mut self, context: &mut Context<'_>) -> Poll<io::Result<()>>;
    /// Reads the available data without blocking. Returns 0 at EOF, or `WouldBlock` if there is no data.
    fn try_read(&mut self, buffer: &mut [u8]) -> io::Result<usize>;
    /// Like [`TcpRead::try_read`], but appends to `buffer`, which must have spare capacity. An implementation does not
    /// need to initialize that capacity first.
    fn try_read_behind(&mut self, buffer: &mut Vec<u8>) -> io::Result<usize> {
        let held = buffer.len();
        let available = buffer.capacity();
        buffer.resize(available, 0);
        let read = self.try_read(&mut buffer[held..]);
        buffer.truncate(held + read.as_ref().map_or(0, |count| *count));
        read
    }
    /// Like [`TcpRead::try_read`], but moves up to `bytes_max` bytes into an empty pipe of the same network without
    /// copying them. Returns `Unsupported` if the network has no pipes.
    fn try_fill(&mut self, _pipe: &mut Pipe, _bytes_max: usize) -> io::Result<usize> {
        Err(io::ErrorKind::Unsupported.into())
    }
}

/// The writing half of a TCP connection. If both halves are dropped before [`TcpWrite::poll_shutdown`] has completed,
/// or after [`TcpWrite::reset`], the peer must not mistake truncated data for a clean EOF.
pub trait TcpWrite: Send + 'static {
    /// Performs a vectored write and returns the number of bytes written.
    fn poll_write(&mut self, context: &mut Context<'_>, slices: &[IoSlice<'_>]) -> Poll<io::Result<usize>>;
    /// Sends EOF after the written data (a half-close).
    fn poll_shutdown(&mut self, context: &mut Context<'_>) -> Poll<io::Result<()>>;
    /// Like [`TcpWrite::poll_shutdown`], for when the peer's EOF has been read and the connection is about to be
    /// dropped. An implementation can save a system call by letting the close send EOF.
    fn poll_finish(&mut self, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        self.poll_shutdown(context)
    }
    /// Called once the connection is a few seconds old, so that the port can enable what only long-lived connections
    /// need, such as keepalives.
    fn lasts(&mut self) {}
    /// Blocks further writes while `bytes` are unsent (`TCP_NOTSENT_LOWAT`).
    #[doc(hidden)]
    fn limit_unsent(&mut self, _bytes: u32) {}
    /// Makes closing this connection send a reset (`SO_LINGER` 0).
    fn reset(&mut self);
    /// Returns `Ready` when the connection has been reset or has failed, but not after a clean half-close. This lets
    /// the writing side notice a reset while it has nothing to write.
    fn poll_closed(&mut self, context: &mut Context<'_>) -> Poll<()>;
    /// Like [`TcpWrite::poll_write`], but writes the content of a pipe without copying it.
    fn poll_drain(&mut self, _context: &mut Context<'_>, _pipe: &mut Pipe) -> Poll<io::Result<usize>> {
        Poll::Ready(Err(io::ErrorKind::Unsupported.into()))
    }
    /// Returns how long the peer's host has left data unacknowledged, or `None` if everything is acknowledged. The
    /// result is zero while the host responds, even if its application reads nothing, because a full buffer does not
    /// mean a dead peer.
    fn unanswered(&self) -> Option<Duration> {
        None
    }
    /// The local IP address of the connection.
    fn local_ip(&self) -> Option<IpAddr> {
        None
    }
    /// The connection's socket, so that it can be passed to another process. The connection stays open while any
    /// process has the socket open.
    fn descriptor(&self) -> Option<BorrowedFd<'_>> {
        None
    }
}

/// Both halves of a TCP connection and its addresses.
pub struct TcpStream {
    /// The peer's address.
    pub peer: SocketAddr,
    /// The reading half.
    pub read: Box<dyn TcpRead>,
    /// The writing half.
    pub write: Box<dyn TcpWrite>,
}

impl fmt::Debug for TcpStream {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("TcpStream").field("peer", &self.peer).finish_non_exhaustive()
    }
}

/// A listening TCP socket.
pub trait TcpListener: Send + Sync + fmt::Debug + 'static {
    /// Accepts the next connection.
    fn accept(&self) -> Pending<TcpStream>;
    /// The address that the socket is bound to.
    fn local_address(&self) -> io::Result<SocketAddr>;
}

/// The network of one node.
pub trait Network: Send + Sync + fmt::Debug + 'static {
    /// Binds a UDP socket, with buffers of [`postroad_cluster::limits::UDP_BUFFER_BYTES`] where the host allows it.
    fn udp_bind(&self, address: SocketAddr) -> io::Result<Arc<dyn UdpSocket>>;
    /// Listens on a TCP address.
    fn tcp_listen(&self, address: SocketAddr) -> io::Result<Arc<dyn TcpListener>>;
    /// Connects to a TCP address. The caller must enforce a timeout.
    fn tcp_connect(&self, address: SocketAddr) -> Pending<TcpStream>;
    /// Like [`Network::tcp_connect`], with an optional source address. It is meant for many short connections, so setup
    /// for long-lived connections is deferred to [`TcpWrite::lasts`].
    fn tcp_connect_from(&self, source: Option<IpAddr>, address: SocketAddr) -> Pending<TcpStream>;
    /// Connects to another node, with a segment size that fits every path in both directions.
    #[doc(hidden)]
    fn tcp_connect_to_node(&self, source: Option<IpAddr>, address: SocketAddr) -> Pending<TcpStream> {
        self.tcp_connect_from(source, address)
    }
    /// Listens for other nodes. This also limits the segment size, because nodes of earlier releases do not.
    #[doc(hidden)]
    fn tcp_listen_for_nodes(&self, address: SocketAddr) -> io::Result<Arc<dyn TcpListener>> {
        self.tcp_listen(address)
    }
    /// Borrows a pipe for zero-copy transfers between this network's connections. Returns `None` if the network has no
    /// pipes or the pool is exhausted.
    fn pipe(&self) -> Option<Pipe> {
        None
    }
    /// Resolves `host:port`, where the host may be a name or an IP address.
    fn resolve(&self, host_port: &str) -> Pending<Vec<SocketAddr>>;
}
