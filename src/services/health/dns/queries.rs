//! Queries over UDP and TCP. They are answered from the published zone, and pass through no mailbox.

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

/// The most full answers per second over UDP, to all clients together. Resolvers ask for a name once in its TTL of 5 s,
/// so this is enough for thousands of them. Beyond that, the senders are probably forged in order to flood others. Each
/// further answer is as short as its question and sends the client to TCP, where nobody can forge an address.
const ANSWERS_PER_SECOND: u32 = 2_000;

/// The part of these answers that one network gets, so that a single client does not send all others to TCP.
const ANSWERS_PER_NETWORK: u32 = 200;

/// Clients over TCP at a time; more wait in the listener's backlog. Each has at most 64 KiB of request and answer.
const CLIENTS_MAX: usize = 64;

/// The part of these places that one network gets; its further clients are turned away.
const CLIENTS_PER_NETWORK: usize = 16;

/// How long a client over TCP may take for each question and its answer. Only a whole message starts it again (RFC 7766).
const CLIENT_TIMEOUT: Duration = Duration::from_secs(5);

/// After this time a busy client's connection is closed after its next answer, so that it cannot lock others out.
const CLIENT_STAY_MAX: Duration = Duration::from_mins(2);

/// The largest request over UDP that is read whole: a question has up to 300 bytes, and its options some more.
const REQUEST_BYTES_MAX: usize = 4 << 10;

/// The pause after an error of a socket, such as too many open files.
const ERROR_PAUSE: Duration = Duration::from_millis(100);

pub(super) type Current = Arc<Mutex<Arc<Zone>>>;

/// Anybody can send a query. If one could fail the actor, a few would use up its restarts and stop the node.
fn answer(current: &Current, request: &[u8], room: Room) -> Option<Vec<u8>> {
    let zone = Arc::clone(&lock(current));
    catch_unwind(|| zone.answer(request, room)).ok()?
}

/// One task: an answer takes microseconds, and the kernel's buffer holds the requests meanwhile.
pub(super) async fn answer_udp(socket: &AnsweringSocket, current: Current) {
    let mut request = vec![0; REQUEST_BYTES_MAX];
    let mut second = Instant::now();
    let mut answered = 0;
    let mut by_network = BTreeMap::new();
    loop {
        let (length, from) = match socket.recv_from(&mut request).await {
            Ok(received) => received,
            Err(error) => {
                tracing::debug!(%error, "no DNS request received");
                sleep(ERROR_PAUSE).await;
                continue;
            }
        };
        if second.elapsed() >= Duration::from_secs(1) {
            second = Instant::now();
            answered = 0;
            by_network.clear();
        }
        let room = if answered >= ANSWERS_PER_SECOND {
            Room::Question
        } else {
            let of_network = by_network.entry(network(from.ip())).or_insert(0);
            *of_network += 1;
            if *of_network > ANSWERS_PER_NETWORK { Room::Question } else { Room::Udp }
        };
        answered += u32::from(room == Room::Udp);
        if let Some(answer) = answer(&current, &request[..length], room) {
            // A client without an answer asks again.
            let _ = socket.send_to(&answer, from).await;
        }
    }
}

pub(super) async fn answer_tcp(listener: &TcpListener, current: Current) {
    let places = Arc::new(Semaphore::new(CLIENTS_MAX));
    let mut by_network = BTreeMap::<IpAddr, Arc<Semaphore>>::new();
    // Its clients end with this task.
    let mut clients = JoinSet::new();
    while let Ok(place) = Arc::clone(&places).acquire_owned().await {
        while clients.try_join_next().is_some() {}
        match listener.accept().await {
            Ok((stream, from)) => {
                by_network.retain(|_, places| places.available_permits() < CLIENTS_PER_NETWORK);
                let of_network = by_network.entry(network(from.ip()));
                let of_network = of_network.or_insert_with(|| Arc::new(Semaphore::new(CLIENTS_PER_NETWORK)));
                let Ok(of_network) = Arc::clone(of_network).try_acquire_owned() else { continue };
                let current = Arc::clone(&current);
                clients.spawn(async move {
                    let _places = (place, of_network);
                    // A client that leaves or is too slow is none of our errors.
                    let _ = answer_client(stream, current).await;
                });
            }
            Err(error) => {
                tracing::debug!(%error, "no DNS client accepted");
                sleep(ERROR_PAUSE).await;
            }
        }
    }
}

/// The network of a client, as far as one owner usually has it: a client may have all its addresses, and forge them.
fn network(client: IpAddr) -> IpAddr {
    match client.to_canonical() {
        IpAddr::V4(address) => Ipv4Addr::from_bits(address.to_bits() & (u32::MAX << 8)).into(),
        IpAddr::V6(address) => Ipv6Addr::from_bits(address.to_bits() & (u128::MAX << 72)).into(),
    }
}

/// Answers the requests of one client.
async fn answer_client(mut stream: TcpStream, current: Current) -> io::Result<()> {
    let began = Instant::now();
    while began.elapsed() < CLIENT_STAY_MAX {
        timeout(CLIENT_TIMEOUT, answer_request(&mut stream, &current)).await??;
    }
    Ok(())
}

/// Each message follows its length.
async fn answer_request(stream: &mut TcpStream, current: &Current) -> io::Result<()> {
    let mut request = vec![0; usize::from(stream.read_u16().await?)];
    stream.read_exact(&mut request).await?;
    let answer = answer(current, &request, Room::Tcp).ok_or(io::ErrorKind::InvalidData)?;
    let length = (answer.len() as u16).to_be_bytes();
    stream.write_all(&[&length[..], &answer].concat()).await
}
