//! Application TCP connections, split into read and write halves that distinguish a reset from EOF in both directions.

use std::{
    future::poll_fn,
    io::{self, IoSlice},
    net::{IpAddr, SocketAddr},
    os::fd::{AsFd as _, BorrowedFd, OwnedFd},
    pin::Pin,
    sync::Arc,
    task::{Context, Poll, ready},
    time::Duration,
};

use nix::sys::socket::{setsockopt, sockopt::IpBindAddressNoPort};
use postroad_transport::network::{Pending, Pipe, TcpListener, TcpRead, TcpStream, TcpWrite};
use rustix::{io::Errno, net::RecvFlags};
use socket2::{Domain, Protocol, SockRef, Socket, TcpKeepalive, Type};
use tokio::io::{Interest, ReadBuf};

use super::{option, receive, splice};
use crate::system::handover::kept::{self, BACKLOG, Keeping, OWN_NAMESPACE};

/// A peer whose host disappeared while the connection was idle is detected after 30 + 3 · 10 s. `TCP_USER_TIMEOUT` is
/// not used, because Linux also applies it to a responsive peer whose application is not reading, and a full buffer
/// does not mean that the peer is dead. [`TcpWrite::unanswered`] distinguishes the two cases.
const KEEPALIVE_IDLE: Duration = Duration::from_secs(30);
const KEEPALIVE_INTERVAL: Duration = Duration::from_secs(10);
const KEEPALIVE_PROBES: u32 = 3;

/// A listening socket.
#[derive(Debug)]
pub(super) struct SystemListener {
    listener: Arc<tokio::net::TcpListener>,
    _keeping: Keeping,
}

impl SystemListener {
    pub(super) fn bind(address: SocketAddr) -> io::Result<Self> {
        let make = || Socket::new(Domain::for_address(address), Type::STREAM, Some(Protocol::TCP));
        Self::bind_within(OWN_NAMESPACE, address, make)
    }

    /// Binds in a network namespace. `make` must return a new socket in that namespace.
    pub(super) fn bind_within(
        namespace: u64,
        address: SocketAddr,
        make: impl Fn() -> io::Result<Socket>,
    ) -> io::Result<Self> {
        // On Linux, accepted connections inherit these options, which saves seven system calls per connection.
        let set_options = |socket: &Socket| prepare(socket).and_then(|()| reset_on_close(socket));
        let (socket, keeping) = kept::socket("tcp", namespace, address, || {
            let socket = make()?;
            if address.is_ipv6() {
                socket.set_only_v6(!address.ip().is_unspecified())?;
            }
            // Without this, a restart would have to wait for the previous run's connections to expire.
            socket.set_reuse_address(true)?;
            set_options(&socket)?;
            socket.set_nonblocking(true)?;
            socket.bind(&address.into())?;
            socket.listen(BACKLOG)?;
            Ok(socket)
        })?;
        // The previous worker may have used the socket for another purpose.
        set_options(&socket)?;
        Ok(Self { listener: Arc::new(tokio::net::TcpListener::from_std(socket.into())?), _keeping: keeping })
    }

    pub(super) fn socket(&self) -> SockRef<'_> {
        SockRef::from(&*self.listener)
    }
}

impl TcpListener for SystemListener {
    fn accept(&self) -> Pending<TcpStream> {
        let listener = Arc::clone(&self.listener);
        Box::pin(async move {
            loop {
                match listener.accept().await {
                    Ok((stream, peer)) => return Ok(halves(stream, peer)),
                    // The connection was closed while it was queued, which is not a listener error.
                    Err(error) if error.kind() == io::ErrorKind::ConnectionAborted => {}
                    Err(error) => return Err(error),
                }
            }
        })
    }

    fn local_address(&self) -> io::Result<SocketAddr> {
        self.listener.local_addr()
    }
}

/// Connects without a timeout other than the kernel's.
pub(super) async fn connect(address: SocketAddr) -> io::Result<TcpStream> {
    connect_prepared(new_socket(address)?, address).await
}

/// Like [`connect`], but uses a socket that the caller created, for example in another network namespace.
pub(super) async fn connect_socket(socket: Socket, address: SocketAddr) -> io::Result<TcpStream> {
    socket.set_nonblocking(true)?;
    connect_prepared(socket, address).await
}

fn new_socket(address: SocketAddr) -> io::Result<Socket> {
    Socket::new(Domain::for_address(address), Type::STREAM.nonblocking(), Some(Protocol::TCP))
}

/// Waits for the handshake. A peer may accept, send and reset before this task runs again. tokio's `connect` would fail
/// then, and drop those bytes.
async fn establish(socket: Socket, address: SocketAddr) -> io::Result<tokio::net::TcpStream> {
    match rustix::net::connect(&socket, &address) {
        Ok(()) | Err(Errno::INPROGRESS) => {}
        Err(error) => return Err(error.into()),
    }
    let stream = tokio::net::TcpStream::from_std(socket.into())?;
    poll_fn(|context| stream.poll_write_ready(context)).await?;
    // A peek consumes the socket's error only if no data is queued before it.
    match rustix::net::recv(&stream, &mut [0_u8; 1], RecvFlags::PEEK) {
        Ok(_) | Err(Errno::AGAIN) => Ok(stream),
        Err(error) => Err(error.into()),
    }
}

async fn connect_prepared(socket: Socket, address: SocketAddr) -> io::Result<TcpStream> {
    let stream = establish(socket, address).await?;
    prepare(&SockRef::from(&stream))?;
    reset_on_close(&SockRef::from(&stream))?;
    Ok(halves(stream, address))
}

/// Connects from a local address. Keepalives cost four system calls, so only long-lived connections enable them.
pub(super) async fn connect_from(source: Option<IpAddr>, address: SocketAddr) -> io::Result<TcpStream> {
    let socket = new_socket(address)?;
    if let Some(source) = source {
        // Without this, the source address could have only as many connections as it has ports, regardless of the
        // number of peers. Only emulators such as QEMU reject the option, and connections work without it.
        let _ = setsockopt(&socket, IpBindAddressNoPort, &true);
        socket.bind(&SocketAddr::new(source, 0).into())?;
    }
    let stream = establish(socket, address).await?;
    receive::report_unread(&stream);
    stream.set_nodelay(true)?;
    reset_on_close(&SockRef::from(&stream))?;
    Ok(join(stream, address, false))
}

/// Takes over a connection from the previous worker. Options belong to the socket, so they are still set.
pub(crate) fn adopt_connection(socket: OwnedFd, peer: SocketAddr) -> io::Result<TcpStream> {
    // Earlier releases did not set this option.
    receive::report_unread(&socket);
    Ok(join(tokio::net::TcpStream::from_std(socket.into())?, peer, false))
}

/// Sets the options of every connection.
fn prepare(socket: &Socket) -> io::Result<()> {
    receive::report_unread(socket);
    socket.set_tcp_nodelay(true)?;
    keep_alive(socket)
}

/// Makes closing the socket reset the connection, until [`end_on_close`] is called. If this process dies, the peer then
/// cannot mistake that for EOF.
fn reset_on_close(socket: &Socket) -> io::Result<()> {
    socket.set_linger(Some(Duration::ZERO))
}

/// Makes closing the socket send all buffered data, followed by EOF.
fn end_on_close(socket: &Socket) -> io::Result<()> {
    socket.set_linger(None)
}

/// Enables TCP keepalives, so that the kernel detects a dead peer.
pub fn keep_alive(socket: &Socket) -> io::Result<()> {
    let keepalive =
        TcpKeepalive::new().with_time(KEEPALIVE_IDLE).with_interval(KEEPALIVE_INTERVAL).with_retries(KEEPALIVE_PROBES);
    socket.set_tcp_keepalive(&keepalive)
}

fn halves(stream: tokio::net::TcpStream, peer: SocketAddr) -> TcpStream {
    join(stream, peer, true)
}

/// Splits a connection into halves. Unless `kept_alive` is set, keepalives are enabled once it proves long-lived.
fn join(stream: tokio::net::TcpStream, peer: SocketAddr, kept_alive: bool) -> TcpStream {
    let stream = Arc::new(stream);
    let read = Box::new(ReadHalf { stream: Arc::clone(&stream), error: None });
    let write = WriteHalf { stream, kept_alive, failure: None, failed: false };
    TcpStream { peer, read, write: Box::new(write) }
}

struct ReadHalf {
    stream: Arc<tokio::net::TcpStream>,
    /// An error that a splice consumed from the socket. Data after an urgent byte may still have to be read first.
    error: Option<io::ErrorKind>,
}

impl ReadHalf {
    /// Replaces EOF with the error that a splice consumed. A socket reports its error only once, and then reports EOF.
    fn restore_error(&self, count: usize) -> io::Result<usize> {
        match self.error {
            Some(kind) if count == 0 => Err(kind.into()),
            _ => Ok(count),
        }
    }
}

impl TcpRead for ReadHalf {
    fn poll_readable(&mut self, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        self.stream.poll_read_ready(context)
    }

    fn try_read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        self.restore_error(receive::try_read(&self.stream, &mut ReadBuf::new(buffer))?)
    }

    fn try_read_behind(&mut self, buffer: &mut Vec<u8>) -> io::Result<usize> {
        self.restore_error(receive::try_read_behind(&self.stream, buffer)?)
    }

    fn try_fill(&mut self, pipe: &mut Pipe, bytes_max: usize) -> io::Result<usize> {
        let count = self.stream.try_io(Interest::READABLE, || {
            match splice::fill(&*self.stream, pipe, bytes_max) {
                Ok(count @ 1..) => return Ok(count),
                Err(error) if error.kind() == io::ErrorKind::ConnectionReset => self.error = Some(error.kind()),
                Err(error) if error.kind() != io::ErrorKind::WouldBlock => return Err(error),
                _ => {}
            }
            splice::pass_urgent_byte(&*self.stream, pipe)
        })?;
        self.restore_error(count)
    }
}

struct WriteHalf {
    stream: Arc<tokio::net::TcpStream>,
    /// Whether keepalives are enabled.
    kept_alive: bool,
    /// Waits for a socket error. It is created on first use.
    failure: Option<Pin<Box<dyn Future<Output = ()> + Send>>>,
    /// Whether the socket has reported an error.
    failed: bool,
}

impl TcpWrite for WriteHalf {
    fn poll_write(&mut self, context: &mut Context<'_>, slices: &[IoSlice<'_>]) -> Poll<io::Result<usize>> {
        loop {
            ready!(self.stream.poll_write_ready(context))?;
            let written = match slices {
                [slice] => self.stream.try_write(slice),
                slices => self.stream.try_write_vectored(slices),
            };
            match written {
                Err(error) if error.kind() == io::ErrorKind::WouldBlock => {}
                written => return Poll::Ready(written),
            }
        }
    }

    fn poll_shutdown(&mut self, _context: &mut Context<'_>) -> Poll<io::Result<()>> {
        let socket = SockRef::from(&*self.stream);
        Poll::Ready(end_on_close(&socket).and_then(|()| socket.shutdown(std::net::Shutdown::Write)))
    }

    fn poll_finish(&mut self, _context: &mut Context<'_>) -> Poll<io::Result<()>> {
        // Closing the socket sends EOF after all written data. There is no unread data, which would cause a reset.
        Poll::Ready(end_on_close(&SockRef::from(&*self.stream)))
    }

    fn lasts(&mut self) {
        if !self.kept_alive {
            self.kept_alive = true;
            // This can fail on a disconnected socket, which needs no keepalives.
            let _ = keep_alive(&SockRef::from(&*self.stream));
        }
    }

    fn reset(&mut self) {
        // It fails only for a socket that is no longer connected, which needs no reset.
        let _ = reset_on_close(&SockRef::from(&*self.stream));
    }

    fn poll_closed(&mut self, context: &mut Context<'_>) -> Poll<()> {
        if !self.failed {
            let failure = self.failure.get_or_insert_with(|| Box::pin(failed(Arc::clone(&self.stream))));
            ready!(failure.as_mut().poll(context));
            self.failure = None;
            self.failed = true;
        }
        Poll::Ready(())
    }

    fn poll_drain(&mut self, context: &mut Context<'_>, pipe: &mut Pipe) -> Poll<io::Result<usize>> {
        loop {
            ready!(self.stream.poll_write_ready(context))?;
            match self.stream.try_io(Interest::WRITABLE, || splice::drain(&*self.stream, pipe)) {
                Err(error) if error.kind() == io::ErrorKind::WouldBlock => {}
                written => return Poll::Ready(written),
            }
        }
    }

    fn limit_unsent(&mut self, bytes: u32) {
        // A disconnected socket accepts no data anyway.
        let _ = SockRef::from(&*self.stream).set_tcp_notsent_lowat(bytes);
    }

    fn unanswered(&self) -> Option<Duration> {
        option::unacknowledged_for(&*self.stream)
    }

    fn local_ip(&self) -> Option<IpAddr> {
        self.stream.local_addr().ok().map(|local| local.ip())
    }

    fn descriptor(&self) -> Option<BorrowedFd<'_>> {
        Some(self.stream.as_fd())
    }
}

/// Completes when the kernel holds an error for the socket: a reset, a lost peer, a host that cannot be reached.
/// Half-closes, in one direction or both, are not errors: they show as `EPOLLRDHUP` and `EPOLLHUP`, not `EPOLLERR`.
async fn failed(stream: Arc<tokio::net::TcpStream>) {
    // An error here means that the runtime is shutting down, which also closes the connection.
    let _ = stream.ready(Interest::ERROR).await;
}
