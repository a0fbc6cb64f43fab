//! A UDP proxy that delays the packets between nodes and a relay by a few milliseconds. It adds a round-trip time for
//! measurements on kernels without netem.

use std::{
    collections::{BTreeMap, VecDeque},
    future::poll_fn,
    io::{self, IoSliceMut},
    net::{Ipv4Addr, SocketAddr},
    sync::Arc,
    time::Duration,
};

use postroad_host::system::net::SystemNetwork;
use postroad_transport::network::{Network, UdpSocket};
use quinn_udp::{BATCH_SIZE, RecvMeta, Transmit};
use tokio::{
    task::{AbortHandle, JoinHandle, JoinSet},
    time::{Instant, sleep_until},
};

/// The largest buffer that one receive fills.
const BUFFER_BYTES: usize = 64 << 10;
/// The maximum number of queued bytes per direction. Any excess is dropped, as in a router.
const WAITING_BYTES_MAX: usize = 16 << 20;
/// The maximum number of nodes per proxy. Each restart of a node counts as a new node, so the least recently active
/// node is evicted.
const NODES_MAX: usize = 64;

type Socket = Arc<dyn UdpSocket>;

/// The proxy of one relay. It stops when dropped.
#[derive(Debug)]
pub(crate) struct DelayProxy {
    /// The address at which nodes reach the relay.
    pub(crate) address: SocketAddr,
    forward_task: JoinHandle<()>,
}

impl Drop for DelayProxy {
    fn drop(&mut self) {
        self.forward_task.abort();
    }
}

impl DelayProxy {
    /// Starts a proxy for the relay at `to`, with the given delay in each direction.
    ///
    /// # Errors
    /// Fails if no port can be bound.
    pub(crate) fn start(to: SocketAddr, duration: Duration) -> io::Result<Self> {
        let network = SystemNetwork::default();
        let listener = network.udp_bind((Ipv4Addr::LOCALHOST, 0).into())?;
        let address = listener.local_address()?;
        Ok(Self { address, forward_task: tokio::spawn(forward(network, listener, to, duration)) })
    }
}

/// A node that uses the proxy, with the socket that receives its replies.
struct Node {
    socket: Socket,
    heard: Instant,
    back: AbortHandle,
}

/// Forwards what nodes send to `listener`. Each node gets its own socket, so that replies can be routed back to it.
async fn forward(network: SystemNetwork, listener: Socket, to: SocketAddr, duration: Duration) {
    let mut back = JoinSet::new();
    let mut known: BTreeMap<SocketAddr, Node> = BTreeMap::new();
    let there = |address: SocketAddr| {
        if !known.contains_key(&address) {
            if known.len() >= NODES_MAX {
                let least_recent = known.iter().min_by_key(|(_, node)| node.heard).map(|(address, _)| *address)?;
                known.remove(&least_recent)?.back.abort();
            }
            let socket = network.udp_bind((Ipv4Addr::LOCALHOST, 0).into()).ok()?;
            let home = Arc::clone(&listener);
            let reply_socket = Arc::clone(&socket);
            let back =
                back.spawn(async move { pass(&reply_socket, duration, |_| Some((Arc::clone(&home), address))).await });
            known.insert(address, Node { socket, heard: Instant::now(), back });
        }
        let node = known.get_mut(&address)?;
        node.heard = Instant::now();
        Some((Arc::clone(&node.socket), to))
    };
    pass(&listener, duration, there).await;
}

/// The datagrams from one receive call, which are sent on together.
struct Batch {
    due: Instant,
    by: Socket,
    to: SocketAddr,
    bytes: Vec<u8>,
    meta: RecvMeta,
}

/// Forwards everything that arrives at `from`, by the socket and to the address that `route` returns for its sender.
async fn pass(from: &Socket, duration: Duration, mut route: impl FnMut(SocketAddr) -> Option<(Socket, SocketAddr)>) {
    let mut buffers: Vec<Vec<u8>> = vec![vec![0; BUFFER_BYTES]; BATCH_SIZE];
    let mut meta = [RecvMeta::default(); BATCH_SIZE];
    let mut waiting = VecDeque::<Batch>::new();
    let mut waiting_bytes = 0;
    loop {
        let due = waiting.front().map(|parcel| parcel.due);
        let count = tokio::select! {
            biased;
            () = sleep_until(due.unwrap_or_else(Instant::now)), if due.is_some() => 0,
            // An error means that a node's port has been closed.
            count = receive(from, &mut buffers, &mut meta) => count.unwrap_or(0),
        };
        let now = Instant::now();
        for (buffer, meta) in buffers.iter().zip(&meta).take(count) {
            let bytes = buffer[..meta.len].to_vec();
            if let Some((by, to)) = route(meta.addr)
                && waiting_bytes + bytes.len() <= WAITING_BYTES_MAX
            {
                waiting_bytes += bytes.len();
                waiting.push_back(Batch { due: now + duration, by, to, bytes, meta: *meta });
            }
        }
        while let Some(parcel) = waiting.pop_front_if(|parcel| parcel.due <= now) {
            waiting_bytes -= parcel.bytes.len();
            let segment_size = (parcel.bytes.len() > parcel.meta.stride).then_some(parcel.meta.stride);
            let destination = parcel.to;
            let contents = &parcel.bytes;
            let ecn = parcel.meta.ecn;
            // If the socket's buffer is full, the packets are dropped.
            let _ = parcel.by.try_send(&Transmit { destination, ecn, contents, segment_size, src_ip: None });
        }
    }
}

async fn receive(socket: &Socket, buffers: &mut [Vec<u8>], meta: &mut [RecvMeta]) -> io::Result<usize> {
    poll_fn(|context| {
        let mut slices: Vec<IoSliceMut<'_>> = buffers.iter_mut().map(|buffer| IoSliceMut::new(buffer)).collect();
        socket.poll_receive(context, &mut slices, meta)
    })
    .await
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn packets_are_delayed_in_both_directions_and_unchanged() {
        let relay = tokio::net::UdpSocket::bind("127.0.0.1:0").await.unwrap();
        let proxy = DelayProxy::start(relay.local_addr().unwrap(), Duration::from_millis(30)).unwrap();
        let nodes = [
            tokio::net::UdpSocket::bind("127.0.0.1:0").await.unwrap(),
            tokio::net::UdpSocket::bind("127.0.0.1:0").await.unwrap(),
        ];
        let mut buffer = [0; 100];
        for node in &nodes {
            let began = Instant::now();
            node.send_to(b"there", proxy.address).await.unwrap();
            let (length, from) = relay.recv_from(&mut buffer).await.unwrap();
            assert_eq!(&buffer[..length], b"there");
            assert!(began.elapsed() >= Duration::from_millis(30));
            relay.send_to(b"back", from).await.unwrap();
            let (length, from) = node.recv_from(&mut buffer).await.unwrap();
            assert_eq!((&buffer[..length], from), (&b"back"[..], proxy.address));
            assert!(began.elapsed() >= Duration::from_millis(60));
        }
    }

    // A fleet whose nodes restart has more addresses over time than nodes.
    #[tokio::test]
    async fn serves_new_node_after_node_limit_is_exceeded() {
        let relay = tokio::net::UdpSocket::bind("127.0.0.1:0").await.unwrap();
        let proxy = DelayProxy::start(relay.local_addr().unwrap(), Duration::from_millis(1)).unwrap();
        let mut buffer = [0; 100];
        for _ in 0..=2 * NODES_MAX {
            let node = tokio::net::UdpSocket::bind("127.0.0.1:0").await.unwrap();
            node.send_to(b"there", proxy.address).await.unwrap();
            let (_, from) = relay.recv_from(&mut buffer).await.unwrap();
            relay.send_to(b"back", from).await.unwrap();
            let (length, _) = node.recv_from(&mut buffer).await.unwrap();
            assert_eq!(&buffer[..length], b"back");
        }
    }
}
