//! Serves DNS queries over UDP and TCP. Queries are answered directly from the published zone, without passing through
//! an actor's mailbox.

use std::{
    collections::BTreeMap,
    io,
    net::{IpAddr, Ipv4Addr, Ipv6Addr},
    panic::catch_unwind,
    sync::{Arc, Mutex},
    time::{Duration, Instant},
};

use postroad_host::system::net::AnsweringSocket;
use postroad_runtime::locks::lock;
use tokio::{
    io::{AsyncReadExt, AsyncWriteExt},
    net::{TcpListener, TcpStream},
    sync::Semaphore,
    task::JoinSet,
    time::{sleep, timeout},
};

use super::zone::{Room, Zone};

/// The maximum number of full UDP responses per second, across all clients. A resolver queries a name once per 5 s TTL,
/// so this is enough for thousands of resolvers. A higher rate is probably an amplification attack with spoofed source
/// addresses. Further responses are truncated to the size of the query, which sends the client to TCP, where addresses
/// cannot be spoofed.
const RESPONSES_PER_SECOND: u32 = 2_000;

/// The per-network share of that limit, so that a single client cannot force all others onto TCP.
const RESPONSES_PER_NETWORK: u32 = 200;

/// The maximum number of concurrent TCP clients. Further clients wait in the backlog. Each request and response is at
/// most 64 KiB.
const CLIENTS_MAX: usize = 64;

/// The per-network share of that limit. Further clients from the network are disconnected.
const CLIENTS_PER_NETWORK: usize = 16;

/// The timeout for each query and response over TCP. Only a complete message resets it (RFC 7766).
const CLIENT_TIMEOUT: Duration = Duration::from_secs(5);

/// After this time, a busy connection is closed after its next response, so that it cannot starve other clients.
const CONNECTION_TIME_MAX: Duration = Duration::from_mins(2);

/// The largest UDP request that is read completely. A question takes up to 300 bytes, plus some more for options.
const REQUEST_BYTES_MAX: usize = 4 << 10;

/// The pause after a socket error, such as too many open files.
const ERROR_PAUSE: Duration = Duration::from_millis(100);

pub(super) type Current = Arc<Mutex<Arc<Zone>>>;

/// Answers a query and catches panics. Anyone can send a query, and if queries could crash the actor, a few of them
/// would exhaust its restarts and stop the node.
fn respond(current: &Current, request: &[u8], size_limit: Room) -> Option<Vec<u8>> {
    let zone = Arc::clone(&lock(current));
    catch_unwind(|| zone.answer(request, size_limit)).ok()?
}

/// Serves UDP in a single task. A response takes microseconds, and the kernel buffers requests in the meantime.
pub(super) async fn serve_udp(socket: &AnsweringSocket, current: Current) {
    let mut request = vec![0; REQUEST_BYTES_MAX];
    let mut second = Instant::now();
    let mut answered = 0;
    let mut by_network = BTreeMap::new();
    loop {
        let (length, from) = match socket.recv_from(&mut request).await {
            Ok(received) => received,
            Err(error) => {
                tracing::debug!(%error, "could not receive a DNS request");
                sleep(ERROR_PAUSE).await;
                continue;
            }
        };
        if second.elapsed() >= Duration::from_secs(1) {
            second = Instant::now();
            answered = 0;
            by_network.clear();
        }
        let size_limit = if answered >= RESPONSES_PER_SECOND {
            Room::Question
        } else {
            let network_count = by_network.entry(network(from.ip())).or_insert(0);
            *network_count += 1;
            if *network_count > RESPONSES_PER_NETWORK { Room::Question } else { Room::Udp }
        };
        answered += u32::from(size_limit == Room::Udp);
        if let Some(response) = respond(&current, &request[..length], size_limit) {
            // If the response is lost, the client retries.
            let _ = socket.send_to(&response, from).await;
        }
    }
}

pub(super) async fn serve_tcp(listener: &TcpListener, current: Current) {
    let permits = Arc::new(Semaphore::new(CLIENTS_MAX));
    let mut by_network = BTreeMap::<IpAddr, Arc<Semaphore>>::new();
    // The client tasks are aborted when this task ends.
    let mut clients = JoinSet::new();
    while let Ok(permit) = Arc::clone(&permits).acquire_owned().await {
        while clients.try_join_next().is_some() {}
        match listener.accept().await {
            Ok((stream, from)) => {
                by_network.retain(|_, permits| permits.available_permits() < CLIENTS_PER_NETWORK);
                let network_slots = by_network.entry(network(from.ip()));
                let network_slots = network_slots.or_insert_with(|| Arc::new(Semaphore::new(CLIENTS_PER_NETWORK)));
                let Ok(network_slots) = Arc::clone(network_slots).try_acquire_owned() else { continue };
                let current = Arc::clone(&current);
                clients.spawn(async move {
                    let _permits = (permit, network_slots);
                    // A client that disconnects or is too slow is not an error.
                    let _ = serve_client(stream, current).await;
                });
            }
            Err(error) => {
                tracing::debug!(%error, "could not accept a DNS connection");
                sleep(ERROR_PAUSE).await;
            }
        }
    }
}

/// Returns the client's network, at the size that one owner typically controls. A client may use or spoof any address
/// in it.
fn network(client: IpAddr) -> IpAddr {
    match client.to_canonical() {
        IpAddr::V4(address) => Ipv4Addr::from_bits(address.to_bits() & (u32::MAX << 8)).into(),
        IpAddr::V6(address) => Ipv6Addr::from_bits(address.to_bits() & (u128::MAX << 72)).into(),
    }
}

/// Answers the requests of one client.
async fn serve_client(mut stream: TcpStream, current: Current) -> io::Result<()> {
    let started = Instant::now();
    while started.elapsed() < CONNECTION_TIME_MAX {
        timeout(CLIENT_TIMEOUT, serve_request(&mut stream, &current)).await??;
    }
    Ok(())
}

/// Answers one request. Each message is prefixed with its length.
async fn serve_request(stream: &mut TcpStream, current: &Current) -> io::Result<()> {
    let mut request = vec![0; usize::from(stream.read_u16().await?)];
    stream.read_exact(&mut request).await?;
    let response = respond(current, &request, Room::Tcp).ok_or(io::ErrorKind::InvalidData)?;
    let length = (response.len() as u16).to_be_bytes();
    stream.write_all(&[&length[..], &response].concat()).await
}
