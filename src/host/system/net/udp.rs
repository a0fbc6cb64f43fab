//! The real UDP socket, with segmentation offload (GSO and GRO) and large buffers.

use std::{
    convert::Infallible,
    io::{self, IoSliceMut},
    net::SocketAddr,
    os::fd::AsFd,
    sync::{Arc, Mutex, Once, PoisonError},
    task::{Context, Poll, Wake, Waker, ready},
};

use postroad_cluster::limits::{UDP_BUFFER_BYTES, UDP_PAYLOAD_BYTES_MAX};
use postroad_transport::network::{OnRefused, Pending, UdpSocket};
use quinn_udp::{BATCH_SIZE, RecvMeta, Transmit, UdpSockRef, UdpSocketState};
use rustix::net::sockopt;
use socket2::{Domain, Protocol, Socket, Type};
use tokio::io::{Interest, unix::AsyncFd};

use super::icmp;
use crate::system::handover::kept::{self, Keeping};

/// How many times to retry a send that may have failed because of an ICMP error for another packet. Several sends fail
/// in a row only during a flood, in which case the packet is dropped.
const SEND_RETRIES: usize = 3;

/// A bound UDP socket.
#[derive(Debug)]
pub(super) struct SystemUdp {
    socket: Arc<AsyncFd<std::net::UdpSocket>>,
    /// A duplicate descriptor, which is registered with tokio again for each wait for writability. After an ICMP error,
    /// tokio would report a permanent registration as writable forever.
    duplicate: Arc<std::net::UdpSocket>,
    writable: Mutex<Option<AsyncFd<Arc<std::net::UdpSocket>>>>,
    state: UdpSocketState,
    writers: Arc<Writers>,
    _keeping: Keeping,
}

/// Binds a socket with large buffers. The unspecified IPv6 address also accepts IPv4.
pub fn bind_udp(address: SocketAddr) -> io::Result<std::net::UdpSocket> {
    let socket = Socket::new(Domain::for_address(address), Type::DGRAM, Some(Protocol::UDP))?;
    if address.is_ipv6() {
        socket.set_only_v6(!address.ip().is_unspecified())?;
    }
    grow_buffers(&socket);
    socket.bind(&address.into())?;
    Ok(socket.into())
}

impl SystemUdp {
    pub(super) fn bind(address: SocketAddr) -> io::Result<Self> {
        // No peer connects to an ephemeral port, so the next worker does not need this socket.
        let (socket, keeping) =
            if address.port() == 0 { (bind_udp(address)?, Keeping::NOTHING) } else { kept::udp(address, bind_udp)? };
        let state = UdpSocketState::new(UdpSockRef::from(&socket))?;
        let duplicate = Arc::new(socket.try_clone()?);
        #[allow(deprecated, reason = "safe for a socket that owns its descriptor, while the replacement is unsafe")]
        let socket = Arc::new(AsyncFd::with_interest(socket, Interest::READABLE | Interest::ERROR)?);
        Ok(Self { socket, duplicate, writable: Mutex::default(), state, writers: Arc::default(), _keeping: keeping })
    }

    /// Sends `transmit` in as few parts as the kernel accepts: none is over [`UDP_PAYLOAD_BYTES_MAX`], and each but the
    /// last ends with a whole segment.
    fn send_parts(&self, transmit: &Transmit<'_>) -> io::Result<()> {
        let Some(segment) = transmit.segment_size.filter(|segment| *segment < transmit.contents.len()) else {
            return self.send_one(&Transmit { segment_size: None, ..transmit.clone() });
        };
        if segment == 0 {
            return Err(io::Error::new(io::ErrorKind::InvalidInput, "empty UDP segment"));
        }
        let mut rest = transmit.contents;
        while !rest.is_empty() {
            let segments = self.state.max_gso_segments().min(UDP_PAYLOAD_BYTES_MAX / segment).max(1);
            let (part, after) = rest.split_at(rest.len().min(segments * segment));
            let several = (part.len() > segment).then_some(segment);
            let sent = self.send_one(&Transmit { contents: part, segment_size: several, ..transmit.clone() });
            match sent {
                Ok(()) => rest = after,
                // The interface rejected GSO, which is now disabled. Resend this part one segment at a time.
                Err(error) if error.kind() != io::ErrorKind::WouldBlock && several.is_some() && self.is_plain() => {}
                // If a first part was already sent, the caller sends it again. That is harmless, because QUIC drops
                // duplicates; a packet wrongly reported as sent would have to be detected as lost.
                Err(error) => return Err(error),
            }
        }
        Ok(())
    }

    fn is_plain(&self) -> bool {
        self.state.max_gso_segments() == 1
    }

    fn send_one(&self, transmit: &Transmit<'_>) -> io::Result<()> {
        if transmit.contents.len() > UDP_PAYLOAD_BYTES_MAX {
            let length = transmit.contents.len();
            let message = format!("a UDP packet of {length} bytes exceeds the limit of {UDP_PAYLOAD_BYTES_MAX}");
            return Err(io::Error::new(io::ErrorKind::InvalidInput, message));
        }
        let mut retries = 0;
        loop {
            match self.state.try_send(UdpSockRef::from(&self.socket), transmit) {
                Err(error) if icmp::may_have_caused(&error) && retries < SEND_RETRIES => retries += 1,
                // The interface's queue dropped the packet, which is ordinary packet loss.
                Err(error) if error.raw_os_error() == Some(libc::ENOBUFS) => return Ok(()),
                sent => return sent,
            }
        }
    }

    /// Polls until the send buffer has space.
    fn poll_room(&self, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        let mut writable = self.writable.lock().unwrap_or_else(PoisonError::into_inner);
        #[allow(deprecated, reason = "safe for a socket that owns its descriptor, while the replacement is unsafe")]
        let register = || AsyncFd::with_interest(Arc::clone(&self.duplicate), Interest::WRITABLE);
        let registered = writable.take().map_or_else(register, Ok)?;
        let readiness = registered.poll_write_ready(context).map_ok(drop);
        *writable = readiness.is_pending().then_some(registered);
        readiness
    }
}

impl UdpSocket for SystemUdp {
    fn try_send(&self, transmit: &Transmit<'_>) -> io::Result<()> {
        self.send_parts(transmit)
    }

    fn poll_writable(&self, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        self.writers.add(context.waker());
        let waker = Waker::from(Arc::clone(&self.writers));
        let writable = ready!(self.poll_room(&mut Context::from_waker(&waker)));
        self.writers.remove(context.waker());
        waker.wake();
        Poll::Ready(writable)
    }

    fn poll_receive(
        &self,
        context: &mut Context<'_>,
        buffers: &mut [IoSliceMut<'_>],
        meta: &mut [RecvMeta],
    ) -> Poll<io::Result<usize>> {
        loop {
            ready!(self.socket.poll_read_ready(context))?.retain_ready();
            let mut last = None;
            let received = self.socket.try_io(Interest::READABLE, |socket| {
                let count = self.state.recv(UdpSockRef::from(socket), buffers, meta)?;
                if count == buffers.len().min(BATCH_SIZE) {
                    return Ok(count);
                }
                // A read that did not fill the batch has emptied the socket, so the next call would block.
                last = Some(count);
                Err(io::ErrorKind::WouldBlock.into())
            });
            if let Some(count) = last {
                return Poll::Ready(Ok(count));
            }
            match received {
                Err(error) if error.kind() == io::ErrorKind::WouldBlock || icmp::may_have_caused(&error) => {}
                received => return Poll::Ready(received),
            }
        }
    }

    fn watch_refused(&self, refused: OnRefused) -> Pending<Infallible> {
        Box::pin(icmp::watch(Arc::clone(&self.socket), refused))
    }

    fn local_address(&self) -> io::Result<SocketAddr> {
        self.socket.get_ref().local_addr()
    }

    fn send_segments_max(&self) -> usize {
        self.state.max_gso_segments()
    }
}

/// The tasks that are waiting to write. tokio stores only one waker per direction, but every connection of an endpoint
/// has its own waker.
#[derive(Debug, Default)]
struct Writers(Mutex<Vec<Waker>>);

impl Writers {
    fn add(&self, waker: &Waker) {
        let mut waiting = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        if !waiting.iter().any(|known| known.will_wake(waker)) {
            waiting.push(waker.clone());
        }
    }

    fn remove(&self, waker: &Waker) {
        let mut waiting = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        let removed = waiting.iter().position(|known| known.will_wake(waker)).map(|index| waiting.swap_remove(index));
        drop(waiting);
        drop(removed);
    }
}

impl Wake for Writers {
    fn wake(self: Arc<Self>) {
        self.wake_by_ref();
    }

    fn wake_by_ref(self: &Arc<Self>) {
        let waiting = std::mem::take(&mut *self.0.lock().unwrap_or_else(PoisonError::into_inner));
        for waker in waiting {
            waker.wake();
        }
    }
}

/// Sets both buffers to [`UDP_BUFFER_BYTES`]. Only a privileged process can exceed the system's limit.
fn grow_buffers(socket: &Socket) {
    static WARNED: Once = Once::new();
    let fd = socket.as_fd();
    // Errors are detected by reading the sizes back.
    let _ = sockopt::set_socket_recv_buffer_size_force(fd, UDP_BUFFER_BYTES)
        .or_else(|_| sockopt::set_socket_recv_buffer_size(fd, UDP_BUFFER_BYTES));
    let _ = sockopt::set_socket_send_buffer_size_force(fd, UDP_BUFFER_BYTES)
        .or_else(|_| sockopt::set_socket_send_buffer_size(fd, UDP_BUFFER_BYTES));
    // Linux doubles the requested size for its own overhead, and reports the double.
    let receive = sockopt::socket_recv_buffer_size(fd).unwrap_or(0) / 2;
    let send = sockopt::socket_send_buffer_size(fd).unwrap_or(0) / 2;
    if receive < UDP_BUFFER_BYTES || send < UDP_BUFFER_BYTES {
        WARNED.call_once(|| {
            tracing::warn!(
                receive_bytes = receive,
                send_bytes = send,
                wanted_bytes = UDP_BUFFER_BYTES,
                "packets may be dropped during bursts, because the UDP buffers are too small. Give the process \
                 CAP_NET_ADMIN, or run: sysctl -w net.core.rmem_max={UDP_BUFFER_BYTES} \
                 net.core.wmem_max={UDP_BUFFER_BYTES}"
            );
        });
    }
}
