//! Connects to servers outside the cluster like an ordinary client: name resolution, TCP and QUIC, and readable error
//! messages. [`tls`] provides the encryption.

pub mod tls;

use std::{
    future::Future,
    io,
    net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr, ToSocketAddrs},
    time::Duration,
};

use postroad_cluster::health::view::ProbeError;
use postroad_transport::network::race::race;
use tokio::{
    net::{TcpSocket, TcpStream},
    sync::Semaphore,
    task::spawn_blocking,
    time::{Instant, sleep, timeout_at},
};

/// How many addresses of each family are kept for a name. The limit is per family because the resolver lists one whole
/// family first, and this host may be unable to reach that family. Trying this many of both takes 4 s.
const ADDRESSES_PER_FAMILY_MAX: usize = 8;

/// The error message for a server that does not respond.
pub const NO_ANSWER: &str = "timed out";

/// The limit on concurrent lookups. Each holds a thread until the system's resolver gives up, even if its caller no
/// longer waits. The limit is half of tokio's 512 threads, so that a few unanswered names do not delay the others.
static LOOKUPS: Semaphore = Semaphore::const_new(256);

/// Resolves `host:port` with the system resolver, and returns the addresses in its order of preference.
///
/// # Errors
/// Returns a readable reason if no address is found.
pub async fn resolve(address: &str) -> Result<Vec<SocketAddr>, String> {
    if let Ok(address) = address.parse() {
        return Ok(vec![address]);
    }
    let permit = LOOKUPS.acquire().await.map_err(|error| error.to_string())?;
    let wanted = address.to_owned();
    let looking = spawn_blocking(move || {
        let _permit = permit;
        wanted.to_socket_addrs().map(first_of_each_family)
    });
    let host = address.rsplit_once(':').map_or(address, |(host, _)| host);
    match looking.await {
        Ok(Ok(found)) if !found.is_empty() => Ok(found),
        Ok(Ok(_)) => Err(format!("{host} has no address")),
        Ok(Err(error)) => {
            // Strip the prefix "failed to lookup address information: " from the system's message.
            let text = error.to_string();
            Err(format!("{host}: {}", text.rsplit(": ").next().unwrap_or(&text)))
        }
        Err(error) => Err(error.to_string()),
    }
}

fn first_of_each_family(found: impl Iterator<Item = SocketAddr>) -> Vec<SocketAddr> {
    let mut counts = [0; 2];
    let is_within_limit = |address: &SocketAddr| {
        let count = &mut counts[usize::from(address.is_ipv6())];
        *count += 1;
        *count <= ADDRESSES_PER_FAMILY_MAX
    };
    found.filter(is_within_limit).collect()
}

/// Returns the first attempt that succeeds. Attempts overlap as in [`race`], so an address that drops packets only
/// briefly delays the next address.
///
/// # Errors
/// Returns the error for the first address, because the resolver prefers it and the others may be unreachable from this
/// host.
pub async fn first_of<T, F: Future<Output = Result<T, String>>>(
    addresses: &[SocketAddr],
    within: Duration,
    mut attempt: impl FnMut(SocketAddr) -> F,
) -> Result<T, String> {
    let deadline = Instant::now() + within;
    let bounded = |address| {
        // Without the box, the async block below would store the handshake future twice.
        let attempt = Box::pin(timeout_at(deadline, attempt(address)));
        async move { attempt.await.unwrap_or_else(|_| Err(NO_ANSWER.to_owned())) }
    };
    let raced = race(addresses, sleep, bounded).await;
    raced.map_err(|failure| failure.unwrap_or_else(|| "no address to connect to".to_owned()))
}

/// Returns the local address to bind, with any port. Uses `source` if it has the same family as `address`.
pub fn local_end(source: Option<IpAddr>, address: SocketAddr) -> SocketAddr {
    let any = if address.is_ipv4() { IpAddr::V4(Ipv4Addr::UNSPECIFIED) } else { IpAddr::V6(Ipv6Addr::UNSPECIFIED) };
    (source.filter(|source| source.is_ipv4() == address.is_ipv4()).unwrap_or(any), 0).into()
}

/// Opens a TCP connection to the first address that accepts, from `source` if it is given.
///
/// # Errors
/// Returns a readable reason if no address accepts.
pub async fn tcp(source: Option<IpAddr>, addresses: &[SocketAddr], within: Duration) -> Result<TcpStream, String> {
    let connect = |address: SocketAddr| async move {
        let socket = if address.is_ipv4() { TcpSocket::new_v4()? } else { TcpSocket::new_v6()? };
        if source.is_some() {
            socket.bind(local_end(source, address))?;
        }
        socket.connect(address).await
    };
    let attempt = |address| async move { connect(address).await.map_err(|error: io::Error| plain(&error)) };
    first_of(addresses, within, attempt).await
}

/// Describes a connection error in plain words, without the OS error number.
pub fn plain(error: &io::Error) -> String {
    use io::ErrorKind::{
        BrokenPipe, ConnectionAborted, ConnectionRefused, ConnectionReset, HostUnreachable, NetworkUnreachable,
        TimedOut, UnexpectedEof,
    };
    let text = match error.kind() {
        ConnectionRefused => ProbeError::CONNECTION_REFUSED,
        ConnectionReset | ConnectionAborted => "connection reset",
        BrokenPipe | UnexpectedEof => "the server closed the connection",
        HostUnreachable => "no route to host",
        NetworkUnreachable => "network unreachable",
        TimedOut => NO_ANSWER,
        _ => return error.to_string(),
    };
    text.to_owned()
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Port 1 drops packets, port 2 refuses, and others accept. The result has the port and the milliseconds.
    async fn dial(ports: &[u16]) -> (Result<u16, String>, u128) {
        let addresses: Vec<SocketAddr> = ports.iter().map(|port| (Ipv4Addr::LOCALHOST, *port).into()).collect();
        let began = Instant::now();
        let result = first_of(&addresses, Duration::from_secs(10), |address| async move {
            match address.port() {
                1 => std::future::pending().await,
                2 => Err("refused".to_owned()),
                port => Ok(port),
            }
        });
        (result.await, began.elapsed().as_millis())
    }

    #[tokio::test(start_paused = true)]
    async fn unresponsive_address_delays_the_next_only_briefly() {
        assert_eq!(dial(&[1, 3]).await, (Ok(3), 250));
        assert_eq!(dial(&[2, 1]).await, (Err("refused".to_owned()), 10_000));
        assert_eq!(dial(&[1, 2]).await, (Err(NO_ANSWER.to_owned()), 10_000));
    }

    #[test]
    fn limits_addresses_per_family() {
        let last = SocketAddr::from((Ipv4Addr::LOCALHOST, 1));
        let kept = first_of_each_family((0..100).map(|port| (Ipv6Addr::LOCALHOST, port).into()).chain([last]));
        assert_eq!((kept.len(), kept.last()), (ADDRESSES_PER_FAMILY_MAX + 1, Some(&last)));
    }
}
