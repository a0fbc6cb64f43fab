//! TCP connections between nodes, with a segment size that fits every path.
//!
//! By default, Linux learns about a small path MTU only from ICMP. If ICMP is dropped, a connection opens and then
//! hangs on its first full-size segment. MTU probing is a host-wide setting, which Postroad must not change.

use std::{
    io,
    net::{IpAddr, SocketAddr},
};

use nix::sys::socket::{setsockopt, sockopt::IpBindAddressNoPort};
use postroad_cluster::limits::TCP_SEGMENT_BYTES;
use postroad_transport::network::TcpStream;
use socket2::{Domain, Protocol, Socket, Type};

use super::tcp::{SystemListener, connect_socket};

pub(super) async fn connect(source: Option<IpAddr>, address: SocketAddr) -> io::Result<TcpStream> {
    let socket = Socket::new(Domain::for_address(address), Type::STREAM, Some(Protocol::TCP))?;
    limit_segments(&socket, address)?;
    if let Some(source) = source {
        // Without this, one source address could have only as many connections as it has ports, regardless of the
        // number of relays. Only emulators such as QEMU reject the option, and connections work without it.
        let _ = setsockopt(&socket, IpBindAddressNoPort, &true);
        socket.bind(&SocketAddr::new(source, 0).into())?;
    }
    connect_socket(socket, address).await
}

pub(super) fn listen(address: SocketAddr) -> io::Result<SystemListener> {
    // After a reload, this is the previous worker's socket, and that worker may have run an older release.
    let listener = SystemListener::bind(address)?;
    limit_segments(&listener.socket(), address)?;
    Ok(listener)
}

/// Sets the maximum segment size. The handshake announces it, so it also applies to the peer.
fn limit_segments(socket: &Socket, address: SocketAddr) -> io::Result<()> {
    // On loopback, the kernel always knows the path MTU.
    if !address.ip().to_canonical().is_loopback() {
        socket.set_tcp_mss(TCP_SEGMENT_BYTES)?;
    }
    Ok(())
}
