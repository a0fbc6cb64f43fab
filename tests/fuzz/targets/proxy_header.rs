//! Fuzzes PROXY headers and other data from trusted hosts. It covers links and balancers, and the ingress, which also
//! reads version 1.

use std::{
    io,
    net::{IpAddr, Ipv4Addr, SocketAddr},
    pin::Pin,
    task::{Context, Poll},
};

use postroad_cluster::{
    balancer::proxy_header::{Header, Parser, ProxyHeaderError},
    limits::PROXY_HEADER_BYTES_MAX,
};
use tokio::io::{AsyncRead, ReadBuf};

use super::{
    host::block_on,
    mutation::edited,
    proxy_protocol::{Peek, read_client_address},
};

const BALANCER: SocketAddr = SocketAddr::new(IpAddr::V4(Ipv4Addr::new(192, 0, 2, 1)), 4_000);

/// A connection whose bytes arrive in chunks of a fixed size.
struct ChunkedStream<'a> {
    bytes: &'a [u8],
    size: usize,
    taken: usize,
}

impl Peek for ChunkedStream<'_> {
    fn poll_arrived(&self, _context: &mut Context<'_>, buffer: &mut [u8]) -> Poll<io::Result<usize>> {
        let rest = &self.bytes[self.taken..];
        let count = rest.len().min(buffer.len()).min(self.size - self.taken % self.size);
        buffer[..count].copy_from_slice(&rest[..count]);
        Poll::Ready(Ok(count))
    }
}

impl AsyncRead for ChunkedStream<'_> {
    fn poll_read(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        buffer: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        let peeked = self.poll_arrived(context, buffer.initialize_unfilled());
        peeked.map_ok(|count| {
            buffer.advance(count);
            self.taken += count;
        })
    }
}

/// The client address, and the number of bytes that the ingress consumed.
async fn read_at_ingress(bytes: &[u8], size: usize) -> (Result<IpAddr, ProxyHeaderError>, usize) {
    let mut pieces = ChunkedStream { bytes, size, taken: 0 };
    let client = read_client_address(&mut pieces, BALANCER).await;
    (client, pieces.taken)
}

/// Checks that both header versions yield the client's address, and that the ingress consumes no byte of the request
/// regardless of how the bytes are split.
async fn check_ingress(header: Header, data: &[u8], size: usize) {
    let line = match header {
        Header::Local => "PROXY UNKNOWN\r\n".to_owned(),
        Header::Proxied { source, destination } => {
            let family = if source.is_ipv4() { "TCP4" } else { "TCP6" };
            format!("PROXY {family} {} {} {} {}\r\n", source.ip(), destination.ip(), source.port(), destination.port())
        }
    };
    let mut inputs = vec![data.to_vec()];
    for valid in [header.encode(), line.into_bytes()] {
        let with_request = [&valid[..], data].concat();
        assert_eq!(read_at_ingress(&with_request, size).await, (Ok(header.client(BALANCER).ip()), valid.len()));
        inputs.push(edited(&with_request, data));
    }
    for bytes in inputs {
        let (client, taken) = read_at_ingress(&bytes, size).await;
        assert_eq!((client, taken), read_at_ingress(&bytes, usize::MAX).await, "{bytes:02x?}");
        if bytes.starts_with(b"PROXY ") {
            assert!(taken <= 107, "the line exceeds the protocol's maximum length");
            assert!(client.is_err() || memchr::memchr(b'\n', &bytes) == Some(taken - 1), "{bytes:02x?}");
        } else {
            let (parsed, length) = read(&bytes, usize::MAX);
            let expected = parsed.and_then(Result::ok).map(|parsed| (parsed.client(BALANCER).ip(), length));
            assert_eq!(client.ok().map(|address| (address, taken)), expected, "{bytes:02x?}");
        }
    }
}

/// Parses in chunks of at most `size`. Returns the result, or `None` if more input is needed, and the bytes consumed.
fn read(mut bytes: &[u8], size: usize) -> (Option<Result<Header, ProxyHeaderError>>, usize) {
    let mut parser = Parser::default();
    let mut taken = 0;
    while !bytes.is_empty() {
        let wanted = parser.wanted();
        assert!(
            wanted > 0 && taken + wanted <= PROXY_HEADER_BYTES_MAX,
            "the parser wants {wanted} more bytes after {taken}"
        );
        let (piece, rest) = bytes.split_at(wanted.min(size).min(bytes.len()));
        bytes = rest;
        taken += piece.len();
        match parser.take(piece) {
            Ok(None) => {}
            Ok(Some(header)) => return (Some(Ok(header)), taken),
            Err(refused) => {
                assert!(!refused.to_string().is_empty());
                return (Some(Err(refused)), taken);
            }
        }
    }
    (None, taken)
}

/// Builds a valid header from the first bytes of the data.
fn good(data: &[u8]) -> Header {
    let byte = |at: usize| data.get(at).copied().unwrap_or_default();
    let v4 = |at: usize| SocketAddr::from(([byte(at), byte(at + 1), 0, byte(at + 2)], u16::from(byte(at + 3))));
    let v6 = |at: usize| SocketAddr::from(([u16::from(byte(at)), 0, 0, 0, 0, 0, 7, 9], u16::from(byte(at + 1))));
    match byte(0) % 4 {
        0 => Header::Local,
        1 => Header::Proxied { source: v4(1), destination: v4(5) },
        2 => Header::Proxied { source: v6(1), destination: v6(5) },
        _ => Header::Proxied { source: v4(1), destination: v6(5) },
    }
}

/// Parses the data, a valid header and a mutated header. The result must be the same for every chunk size.
pub fn run(data: &[u8]) {
    let header = good(data);
    let bytes = header.encode();
    let back = read(&bytes, usize::MAX);
    assert_eq!(back.1, bytes.len(), "the parser should consume exactly the header");
    match (back.0, header) {
        (Some(Ok(Header::Proxied { source, destination })), Header::Proxied { source: from, destination: to }) => {
            let same = |one: SocketAddr, other: SocketAddr| {
                (one.ip().to_canonical(), one.port()) == (other.ip().to_canonical(), other.port())
            };
            assert!(same(source, from) && same(destination, to), "{source} and {from}, {destination} and {to}");
        }
        (Some(Ok(Header::Local)), Header::Local) => {}
        other => panic!("{other:?}"),
    }
    let size = 1 + usize::from(data.first().copied().unwrap_or_default() % 40);
    block_on(check_ingress(header, data, size));
    for bytes in [data.to_vec(), edited(&bytes, data), [&bytes, data].concat()] {
        let (whole, taken) = read(&bytes, usize::MAX);
        let (pieces, _) = read(&bytes, size);
        // In chunks, the input may be rejected earlier, but the outcome must be the same.
        assert_eq!(whole.map(|result| result.is_ok()), pieces.map(|result| result.is_ok()), "{bytes:02x?}");
        if let (Some(Ok(one)), Some(Ok(other))) = (whole, pieces) {
            assert_eq!(one, other);
            assert!(taken <= bytes.len());
        }
    }
}
