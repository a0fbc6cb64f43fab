//! A UDP server socket for protocols in which each request and each reply is one datagram.

use std::{
    io::{self, IoSliceMut},
    net::{IpAddr, SocketAddr},
};

use nix::sys::socket::{setsockopt, sockopt::UdpGroSegment};
use quinn_udp::{RecvMeta, Transmit, UdpSockRef, UdpSocketState};
use tokio::{io::Interest, net::UdpSocket};

use crate::system::handover::kept::{self, Keeping};

/// Sends each reply from the address that the request was sent to. A plain socket on `0.0.0.0` replies from the address
/// that the kernel's routes prefer, and a client that contacted a different address drops that reply.
#[derive(Debug)]
pub struct AnsweringSocket {
    socket: UdpSocket,
    state: UdpSocketState,
    _keeping: Keeping,
}

/// The source and destination addresses of a request.
#[derive(Clone, Copy, Debug)]
pub struct Caller {
    address: SocketAddr,
    dialled: Option<IpAddr>,
}

impl Caller {
    /// The address that the request claims to come from.
    pub const fn ip(&self) -> IpAddr {
        self.address.ip()
    }
}

impl AnsweringSocket {
    #[allow(clippy::unused_async, reason = "programs await it")]
    pub async fn bind(address: SocketAddr) -> io::Result<Self> {
        let (socket, keeping) = kept::udp(address, std::net::UdpSocket::bind)?;
        socket.set_nonblocking(true)?;
        let socket = UdpSocket::from_std(socket)?;
        let state = UdpSocketState::new(UdpSockRef::from(&socket))?;
        // Otherwise the kernel would merge a client's requests into one buffer. The call fails only on kernels that
        // never merge.
        let _ = setsockopt(&socket, UdpGroSegment, &false);
        Ok(Self { socket, state, _keeping: keeping })
    }

    pub fn local_addr(&self) -> io::Result<SocketAddr> {
        self.socket.local_addr()
    }

    /// Receives the next request, or as much of it as fits, and returns its length.
    pub async fn recv_from(&self, buffer: &mut [u8]) -> io::Result<(usize, Caller)> {
        let mut meta = [RecvMeta::default()];
        let receive = || self.state.recv(UdpSockRef::from(&self.socket), &mut [IoSliceMut::new(buffer)], &mut meta);
        self.socket.async_io(Interest::READABLE, receive).await?;
        let [RecvMeta { addr: address, len: length, dst_ip: dialled, .. }] = meta;
        Ok((length, Caller { address, dialled }))
    }

    pub async fn send_to(&self, contents: &[u8], caller: Caller) -> io::Result<()> {
        let Caller { address: destination, dialled: src_ip } = caller;
        let transmit = Transmit { destination, ecn: None, contents, segment_size: None, src_ip };
        let send = || self.state.try_send(UdpSockRef::from(&self.socket), &transmit);
        self.socket.async_io(Interest::WRITABLE, send).await
    }
}
