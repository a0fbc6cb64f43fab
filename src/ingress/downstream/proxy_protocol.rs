//! Reads the PROXY header in which a TCP load balancer identifies its client, without consuming any later bytes
//! (DB-30).
//!
//! Unlike links and the database balancer, the ingress also accepts version 1, because some hosted load balancers
//! support nothing else.
//!
//! A fuzz target includes this file, so it must not use anything else from the crate.

use std::{
    future::poll_fn,
    io,
    net::{IpAddr, SocketAddr},
    task::{Context, Poll},
};

use postroad_cluster::{
    balancer::proxy_header::{Parser, ProxyHeaderError},
    limits::{PROXY_HEADER_READ_BYTES, PROXY_HEADER_TIMEOUT},
};
use tokio::{
    io::{AsyncRead, AsyncReadExt as _, ReadBuf},
    net::TcpStream,
    time::timeout,
};

const VERSION_1: [u8; 6] = *b"PROXY ";

/// The protocol limits a complete version 1 line to 107 bytes.
const LINE_BYTES_MAX: usize = 107 - VERSION_1.len();

/// A connection whose received bytes can be inspected without consuming them.
pub(super) trait Peek: AsyncRead + Unpin {
    fn poll_arrived(&self, context: &mut Context<'_>, buffer: &mut [u8]) -> Poll<io::Result<usize>>;
}

impl Peek for TcpStream {
    fn poll_arrived(&self, context: &mut Context<'_>, buffer: &mut [u8]) -> Poll<io::Result<usize>> {
        self.poll_peek(context, &mut ReadBuf::new(buffer))
    }
}

/// Returns the client's address, or the address of `peer` if the load balancer opened the connection for itself.
pub(super) async fn read_client_address(tcp: &mut impl Peek, peer: SocketAddr) -> Result<IpAddr, ProxyHeaderError> {
    timeout(PROXY_HEADER_TIMEOUT, read_header(tcp, peer)).await.map_err(|_| ProxyHeaderError::Late)?
}

async fn read_header(tcp: &mut impl Peek, peer: SocketAddr) -> Result<IpAddr, ProxyHeaderError> {
    let mut start = [0; VERSION_1.len()];
    tcp.read_exact(&mut start).await.map_err(|_| ProxyHeaderError::Ended)?;
    if start == VERSION_1 {
        return parse_line(&read_line(tcp).await?, peer.ip()).ok_or(ProxyHeaderError::Missing);
    }
    let mut parser = Parser::default();
    parser.take(&start)?;
    let mut buffer = [0; PROXY_HEADER_READ_BYTES];
    loop {
        let part = &mut buffer[..parser.wanted().min(PROXY_HEADER_READ_BYTES)];
        tcp.read_exact(part).await.map_err(|_| ProxyHeaderError::Ended)?;
        if let Some(header) = parser.take(part)? {
            return Ok(header.client(peer).ip());
        }
    }
}

async fn read_line(tcp: &mut impl Peek) -> Result<Vec<u8>, ProxyHeaderError> {
    let mut line = Vec::new();
    let mut buffer = [0; LINE_BYTES_MAX];
    while !line.ends_with(b"\n") && line.len() < LINE_BYTES_MAX {
        let capacity = &mut buffer[line.len()..];
        let peeked = poll_fn(|context| tcp.poll_arrived(context, capacity)).await;
        let Ok(arrived @ 1..) = peeked else { return Err(ProxyHeaderError::Ended) };
        let count = memchr::memchr(b'\n', &capacity[..arrived]).map_or(arrived, |end| end + 1);
        tcp.read_exact(&mut capacity[..count]).await.map_err(|_| ProxyHeaderError::Ended)?;
        line.extend_from_slice(&capacity[..count]);
    }
    Ok(line)
}

fn parse_line(line: &[u8], peer: IpAddr) -> Option<IpAddr> {
    let words: Vec<&str> = str::from_utf8(line).ok()?.strip_suffix("\r\n")?.split(' ').collect();
    match words[..] {
        ["UNKNOWN", ..] => Some(peer),
        // Dual-stack load balancers may send addresses of either family, regardless of the first word.
        ["TCP4" | "TCP6", source, destination, source_port, destination_port] => {
            destination.parse::<IpAddr>().ok()?;
            source_port.parse::<u16>().ok()?;
            destination_port.parse::<u16>().ok()?;
            Some(source.parse::<IpAddr>().ok()?.to_canonical())
        }
        _ => None,
    }
}
