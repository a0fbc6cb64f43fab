//! TCP connections between nodes, whose segments fit every path.
//!
//! By default Linux learns of a narrow hop only from ICMP. Where that is dropped, a connection opens and then hangs at
//! its first full segment. Probing for the size is a setting of the whole host, which is not ours to change.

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
        // Otherwise one address could have no more connections than ports, whatever the number of relays.
        // Only an emulator such as QEMU refuses the option, and a connection works without it.
        let _ = setsockopt(&socket, IpBindAddressNoPort, &true);
        socket.bind(&SocketAddr::new(source, 0).into())?;
    }
    connect_socket(socket, address).await
}

pub(super) fn listen(address: SocketAddr) -> io::Result<SystemListener> {
    // After a reload this is the socket of the last worker, which may have been of an earlier release.
    let listener = SystemListener::bind(address)?;
    limit_segments(&listener.socket(), address)?;
    Ok(listener)
}

/// The handshake announces the limit, so it binds the other end too.
fn limit_segments(socket: &Socket, address: SocketAddr) -> io::Result<()> {
    // Loopback has no hop that the kernel does not know.
    if !address.ip().to_canonical().is_loopback() {
        socket.set_tcp_mss(TCP_SEGMENT_BYTES)?;
    }
    Ok(())
}
