//! The socket of a relay or control node, which accepts packets over both UDP and TCP.
//!
//! Each TCP connection gets a synthetic address from a range that is never routed, so code that replies to it does not
//! need to know about TCP.

use std::{
    collections::BTreeMap,
    fmt,
    io::{self, IoSliceMut},
    net::{IpAddr, SocketAddr},
    sync::{
        Arc, Mutex, MutexGuard, PoisonError,
        atomic::{AtomicBool, Ordering},
    },
    task::{Context, Poll},
    time::Duration,
};

use postroad_cluster::{
    id::NodeId,
    limits::{
        HANDSHAKE_TIMEOUT, TCP_LISTEN_RETRY, TCP_STRANGER_PACKETS_MAX, TCP_STREAM_IDLE_MAX, TCP_STREAMS_MAX,
        TCP_STREAMS_PER_HOST_MAX, TCP_STREAMS_PER_NODE_MAX,
    },
};
use postroad_core::time::{Clock, Timer};
use quinn::udp::{RecvMeta, Transmit};
use tokio::{
    sync::{Notify, mpsc},
    task::{JoinHandle, JoinSet},
};

use super::stream::{self, ArrivingLane, LaneConnection, Outbox, Purpose};
use crate::{
    address::{TCP_PEERS, canonical, number_of, numbered},
    datagram_queue::DatagramQueue,
    network::{Network, TcpListener, TcpStream, UdpSocket},
};

/// The queue size for accepted lane connections. Each one is processed within microseconds.
const ARRIVING_LANES_MAX: usize = 64;

/// How long to pause accepting after an error.
const ACCEPT_PAUSE: Duration = Duration::from_millis(500);

/// A UDP socket that also accepts packets over TCP on the same port.
pub(crate) struct ListeningSocket {
    shared: Arc<Shared>,
    listener: JoinHandle<()>,
}

struct Shared {
    udp: Arc<dyn UdpSocket>,
    clock: Arc<dyn Clock>,
    received: DatagramQueue,
    /// Whether TCP is read before UDP. It alternates so that neither starves the other.
    tcp_first: AtomicBool,
    streams: Mutex<Streams>,
    /// Passes lane connections to the switch.
    lanes: mpsc::Sender<ArrivingLane>,
}

#[derive(Debug, Default)]
struct Streams {
    last: u64,
    open: BTreeMap<u64, Stream>,
    /// Why listening on TCP failed, if it did.
    failure: Option<String>,
}

impl Streams {
    /// Records that a connection belongs to `node`. If the node then has too many, its oldest connections are treated
    /// as unauthenticated again.
    fn prove(&mut self, number: u64, node: NodeId) {
        let Some(stream) = self.open.get_mut(&number).filter(|stream| stream.member.is_none()) else { return };
        stream.member = Some(node);
        let own = self.open.values_mut().rev().filter(|stream| stream.member == Some(node));
        for stream in own.skip(TCP_STREAMS_PER_NODE_MAX) {
            stream.member = None;
        }
    }

    fn is_of_member(&self, number: u64) -> bool {
        self.open.get(&number).is_some_and(|stream| stream.member.is_some())
    }
}

#[derive(Debug)]
struct Stream {
    peer: SocketAddr,
    outbox: Arc<Outbox>,
    /// The cluster node that has authenticated over this connection.
    member: Option<NodeId>,
    /// Notified when this connection must close to make room for another.
    evicted: Arc<Notify>,
}

/// Removes a connection from the list when it ends for any reason.
struct StreamGuard {
    shared: Arc<Shared>,
    number: u64,
}

impl Drop for StreamGuard {
    fn drop(&mut self) {
        self.shared.streams().open.remove(&self.number);
    }
}

/// The status of a relay's TCP fallback listener.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct TcpStatus {
    /// The number of connections that carry packets over TCP.
    pub streams: usize,
    /// Why listening on TCP failed, if it did.
    pub failure: Option<String>,
}

impl fmt::Debug for ListeningSocket {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("ListeningSocket").field("udp", &self.shared.udp).finish_non_exhaustive()
    }
}

impl Drop for ListeningSocket {
    fn drop(&mut self) {
        self.listener.abort();
    }
}

impl ListeningSocket {
    /// Wraps `udp`, and returns the socket with a receiver for lane connections. This must be called within a tokio
    /// runtime.
    pub(crate) fn new(
        udp: Arc<dyn UdpSocket>,
        network: Arc<dyn Network>,
        clock: Arc<dyn Clock>,
    ) -> (Self, mpsc::Receiver<ArrivingLane>) {
        let (lanes, arriving) = mpsc::channel(ARRIVING_LANES_MAX);
        let shared = Arc::new(Shared {
            udp,
            clock,
            received: DatagramQueue::default(),
            tcp_first: AtomicBool::default(),
            streams: Mutex::default(),
            lanes,
        });
        let listener = tokio::spawn(listen(Arc::clone(&shared), network));
        (Self { shared, listener }, arriving)
    }

    /// Reports that a cluster node has authenticated from this address.
    pub(crate) fn member_at(&self, node: NodeId, address: SocketAddr) {
        if let Some(number) = number_of(TCP_PEERS, address) {
            self.shared.streams().prove(number, node);
        }
    }

    /// Returns the real address behind the synthetic address of an open TCP connection.
    pub(crate) fn peer_of(&self, address: SocketAddr) -> Option<SocketAddr> {
        let number = number_of(TCP_PEERS, address)?;
        self.shared.streams().open.get(&number).map(|stream| stream.peer)
    }

    /// Passes an end of a lane to the switch, as if it had connected.
    pub(crate) async fn pass_lane(&self, lane: ArrivingLane) {
        self.shared.pass_lane(lane).await;
    }

    pub(crate) fn status(&self) -> TcpStatus {
        let streams = self.shared.streams();
        TcpStatus { streams: streams.open.len(), failure: streams.failure.clone() }
    }
}

impl Shared {
    fn streams(&self) -> MutexGuard<'_, Streams> {
        self.streams.lock().unwrap_or_else(PoisonError::into_inner)
    }

    async fn pass_lane(&self, lane: ArrivingLane) {
        // An error means that the switch has stopped.
        let _ = self.lanes.send(lane).await;
    }

    fn sleep(&self, duration: Duration) -> Timer {
        self.clock.sleep_until(self.clock.now().saturating_add(duration))
    }

    /// Admits a connection from `peer`. At the connection limit, it evicts the oldest unauthenticated connection, or
    /// returns `None` if there is none.
    fn admit(self: &Arc<Self>, peer: SocketAddr) -> Option<(StreamGuard, Arc<Outbox>, Arc<Notify>)> {
        let is_same_host = |stream: &Stream| host_of(stream.peer.ip()) == host_of(peer.ip());
        let mut streams = self.streams();
        let own = streams.open.values().filter(|stream| is_same_host(stream)).count();
        let host_is_full = own >= TCP_STREAMS_PER_HOST_MAX;
        if streams.open.len() >= TCP_STREAMS_MAX || host_is_full {
            let is_evictable =
                |(_, stream): &(&u64, &Stream)| stream.member.is_none() && (!host_is_full || is_same_host(stream));
            let number = *streams.open.iter().find(is_evictable)?.0;
            streams.open.remove(&number)?.evicted.notify_one();
        }
        streams.last += 1;
        let number = streams.last;
        let outbox = Arc::<Outbox>::default();
        let evicted = Arc::<Notify>::default();
        let stream = Stream { peer, outbox: Arc::clone(&outbox), member: None, evicted: Arc::clone(&evicted) };
        streams.open.insert(number, stream);
        Some((StreamGuard { shared: Arc::clone(self), number }, outbox, evicted))
    }
}

/// Listens on TCP for the lifetime of the socket.
async fn listen(shared: Arc<Shared>, network: Arc<dyn Network>) {
    loop {
        let opened = shared.udp.local_address().and_then(|address| network.tcp_listen_for_nodes(address));
        let failure = opened.as_ref().err().map(ToString::to_string);
        if let Some(reason) = failure.as_ref()
            && shared.streams().failure.is_none()
        {
            tracing::warn!(reason, "nodes on networks that block UDP cannot reach this node");
        }
        shared.streams().failure = failure;
        if let Ok(listener) = opened {
            return accept(&shared, &*listener).await;
        }
        shared.sleep(TCP_LISTEN_RETRY).await;
    }
}

/// Serves connections.
async fn accept(shared: &Arc<Shared>, listener: &dyn TcpListener) {
    let mut serving = JoinSet::new();
    loop {
        tokio::select! {
            biased;
            Some(_) = serving.join_next() => {}
            accepted = listener.accept() => match accepted {
                Ok(tcp) => _ = serving.spawn(serve(Arc::clone(shared), tcp)),
                // For example, too many open files. Existing connections are unaffected.
                Err(error) => {
                    tracing::warn!(%error, "cannot accept a TCP fallback connection");
                    shared.sleep(ACCEPT_PAUSE).await;
                }
            },
        }
    }
}

async fn serve(shared: Arc<Shared>, mut tcp: TcpStream) {
    let peer = canonical(tcp.peer);
    let Some((guard, outbox, evicted)) = shared.admit(peer) else {
        return tracing::debug!(%peer, "too many TCP fallback connections");
    };
    let purpose = tokio::select! {
        biased;
        purpose = stream::purpose(&mut *tcp.read) => purpose,
        () = evicted.notified() => None,
        () = shared.sleep(HANDSHAKE_TIMEOUT) => None,
    };
    if let Some(Purpose::Lane(token)) = purpose {
        shared.pass_lane(ArrivingLane { token, connection: LaneConnection::Tcp(tcp) }).await;
    } else if purpose.is_some() {
        let address = numbered(TCP_PEERS, guard.number);
        let has_received = AtomicBool::default();
        tracing::debug!(%peer, %address, "a node is using the TCP fallback; its packets appear to come from this \
            address");
        // A connection that starts here may continue over UDP, and QUIC keeps replying from the address that received
        // its first packet. A loopback address means a proxy on this host, and no node can be reached from that
        // address.
        let dst_ip = tcp.write.local_ip().filter(|ip| !ip.to_canonical().is_loopback());
        let mut packets = 0;
        let received = |data: &[u8], stride| {
            packets += data.len().div_ceil(stride);
            if packets > TCP_STRANGER_PACKETS_MAX && !shared.streams().is_of_member(guard.number) {
                return evicted.notify_one();
            }
            has_received.store(true, Ordering::Relaxed);
            shared.received.put(data, &RecvMeta { addr: address, len: data.len(), stride, dst_ip, ecn: None });
            shared.received.wake();
        };
        tokio::select! {
            biased;
            () = stream::carry(tcp, &outbox, received) => {}
            () = evicted.notified() => {}
            () = wait_until_idle(&guard, &has_received) => {}
        }
    }
}

/// Returns the key for per-host limits. IPv6 addresses are grouped by /64, because one host typically has the whole
/// prefix.
fn host_of(address: IpAddr) -> IpAddr {
    match address {
        IpAddr::V4(_) => address,
        IpAddr::V6(v6) => IpAddr::V6((u128::from(v6) & !u128::from(u64::MAX)).into()),
    }
}

/// Completes when the connection has been idle for a whole interval, or is unauthenticated at the end of one.
async fn wait_until_idle(guard: &StreamGuard, has_received: &AtomicBool) {
    loop {
        guard.shared.sleep(TCP_STREAM_IDLE_MAX).await;
        let is_of_member = guard.shared.streams().is_of_member(guard.number);
        if !has_received.swap(false, Ordering::Relaxed) || !is_of_member {
            return;
        }
    }
}

impl UdpSocket for ListeningSocket {
    fn try_send(&self, transmit: &Transmit<'_>) -> io::Result<()> {
        let Some(number) = number_of(TCP_PEERS, transmit.destination) else {
            return self.shared.udp.try_send(transmit);
        };
        let outbox = self.shared.streams().open.get(&number).map(|stream| Arc::clone(&stream.outbox));
        // Packets for a closed connection are dropped.
        if let Some(outbox) = outbox {
            outbox.put(transmit);
        }
        Ok(())
    }

    fn poll_writable(&self, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        self.shared.udp.poll_writable(context)
    }

    fn poll_receive(
        &self,
        context: &mut Context<'_>,
        buffers: &mut [IoSliceMut<'_>],
        meta: &mut [RecvMeta],
    ) -> Poll<io::Result<usize>> {
        let shared = &self.shared;
        if shared.tcp_first.fetch_xor(true, Ordering::Relaxed)
            && let Poll::Ready(count) = shared.received.poll_receive(context, buffers, meta)
        {
            return Poll::Ready(Ok(count));
        }
        if let Poll::Ready(received) = shared.udp.poll_receive(context, buffers, meta) {
            let count = received.as_ref().map_or(0, |count| *count);
            // Drop UDP packets that spoof the synthetic address of a TCP connection.
            let forged = meta[..count].iter_mut().filter(|meta| number_of(TCP_PEERS, meta.addr).is_some());
            for meta in forged {
                meta.len = 0;
            }
            return Poll::Ready(received);
        }
        shared.received.poll_receive(context, buffers, meta).map(Ok)
    }

    fn local_address(&self) -> io::Result<SocketAddr> {
        self.shared.udp.local_address()
    }

    fn send_segments_max(&self) -> usize {
        self.shared.udp.send_segments_max()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn keeps_only_the_newest_connections_of_each_node() {
        let mut streams = Streams::default();
        for number in 0..10 {
            let (outbox, evicted) = Default::default();
            streams.open.insert(number, Stream { peer: ([127, 0, 0, 1], 1).into(), outbox, member: None, evicted });
            streams.prove(number, NodeId(number.min(1)));
        }
        assert_eq!((0..10).filter(|number| streams.is_of_member(*number)).collect::<Vec<_>>(), [0, 6, 7, 8, 9]);
    }
}
