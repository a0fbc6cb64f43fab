//! Reads the PROXY protocol header from a trusted peer's connection, without consuming any data after it.

use std::{future::poll_fn, io};

use postroad_cluster::{
    balancer::proxy_header::{Header, Parser, ProxyHeaderError},
    limits::{PROXY_HEADER_READ_BYTES, PROXY_HEADER_TIMEOUT},
};
use postroad_core::time::Clock;

use crate::network::TcpStream;

/// Reads the header, which must be the first data on the connection, within [`PROXY_HEADER_TIMEOUT`] (DB-32).
///
/// # Errors
/// Returns why the header was rejected. The caller should drop the connection, which resets it.
pub async fn read(stream: &mut TcpStream, clock: &dyn Clock) -> Result<Header, ProxyHeaderError> {
    let deadline = clock.sleep_until(clock.now().saturating_add(PROXY_HEADER_TIMEOUT));
    tokio::select! {
        biased;
        header = read_all(stream) => header,
        () = deadline => Err(ProxyHeaderError::Late),
    }
}

async fn read_all(stream: &mut TcpStream) -> Result<Header, ProxyHeaderError> {
    let mut parser = Parser::default();
    let mut buffer = [0; PROXY_HEADER_READ_BYTES];
    loop {
        let needed = parser.wanted().min(buffer.len());
        match stream.read.try_read(&mut buffer[..needed]) {
            Ok(0) => return Err(ProxyHeaderError::Ended),
            Ok(count) => {
                if let Some(header) = parser.take(&buffer[..count])? {
                    return Ok(header);
                }
            }
            Err(error) if error.kind() == io::ErrorKind::WouldBlock => {
                let readable = poll_fn(|context| stream.read.poll_readable(context)).await;
                readable.map_err(|_| ProxyHeaderError::Ended)?;
            }
            Err(_) => return Err(ProxyHeaderError::Ended),
        }
    }
}
