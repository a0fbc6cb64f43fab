//! A node's socket, which detects for each address whether UDP works and falls back to TCP if it does not.

use std::{
    collections::BTreeMap,
    convert::Infallible,
    fmt,
    io::{self, IoSliceMut},
    net::SocketAddr,
    sync::{
        Arc, Mutex, MutexGuard, PoisonError,
        atomic::{AtomicBool, Ordering},
    },
    task::{Context, Poll},
    time::Duration,
};

use postroad_cluster::{
    limits::{FALLBACK_ADDRESSES_MAX, FALLBACK_TICK, TCP_CONNECT_TIMEOUT},
    relays::tcp_fallback::{Effect, Event, TcpFallback},
};
use postroad_core::time::{Clock, Entropy, MonotonicTime};
use quinn::udp::{RecvMeta, Transmit};
use tokio::{
    runtime::Handle,
    sync::{Notify, mpsc},
    task::{AbortHandle, JoinHandle},
};

use super::stream::{self, Outbox};
use crate::{
    address::{canonical, for_family},
    datagram_queue::DatagramQueue,
    network::{Network, OnRefused, Pending, TcpStream, UdpSocket},
    packet::{self, VersionProbe},
};

/// The maximum size of the handshake packets that are kept for resending.
const HANDSHAKE_BYTES_MAX: usize = 4 << 10;

/// A change in the route to an address that circuits and sessions must know about.
#[derive(Clone, Copy, Debug)]
pub(crate) enum PathChange {
    /// The TCP connection to the address was closed.
    Disconnected,
    ReturnedToUdp,
}

/// A UDP socket that falls back to TCP for any address that UDP cannot reach.
pub(crate) struct OutboundSocket {
    shared: Arc<Shared>,
    ticker: JoinHandle<()>,
}

struct Shared {
    udp: Arc<dyn UdpSocket>,
    network: Arc<dyn Network>,
    clock: Arc<dyn Clock>,
    entropy: Arc<dyn Entropy>,
    runtime: Handle,
    received: DatagramQueue,
    changes: mpsc::Sender<(SocketAddr, PathChange)>,
    /// Whether TCP is read before UDP. It alternates so that neither starves the other.
    tcp_first: AtomicBool,
    peers: Mutex<BTreeMap<SocketAddr, Peer>>,
    /// Notified when an address needs ticks.
    ticks_needed: Notify,
}

/// An address to which packets are sent.
#[derive(Debug, Default)]
struct Peer {
    fallback: TcpFallback,
    /// Numbers the connections to this address, so that events from an old connection are ignored.
    attempt: u64,
    task: Option<Connecting>,
    outbox: Option<Arc<Outbox>>,
    /// The current probe. It is reused until it is answered, because the response may take longer than the retry
    /// interval.
    probe: Option<VersionProbe>,
    /// Whether the last log message reported that packets use TCP.
    is_logged_as_tcp: bool,
    /// The most recently sent QUIC handshake packets, kept for resending, and their segment size.
    handshake_packets: (Vec<u8>, usize),
}

/// The task of a TCP connection, which is aborted on drop.
#[derive(Debug)]
struct Connecting(AbortHandle);

impl Drop for Connecting {
    fn drop(&mut self) {
        self.0.abort();
    }
}

impl fmt::Debug for OutboundSocket {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("OutboundSocket").field("udp", &self.shared.udp).finish_non_exhaustive()
    }
}

impl Drop for OutboundSocket {
    fn drop(&mut self) {
        self.ticker.abort();
        // Abort the connection tasks, which would otherwise keep the shared state alive.
        self.shared.peers().clear();
    }
}

impl OutboundSocket {
    /// Wraps `udp`. This must be called within a tokio runtime.
    pub(crate) fn new(
        udp: Arc<dyn UdpSocket>,
        network: Arc<dyn Network>,
        clock: Arc<dyn Clock>,
        entropy: Arc<dyn Entropy>,
        changes: mpsc::Sender<(SocketAddr, PathChange)>,
    ) -> Self {
        let shared = Shared {
            udp,
            network,
            clock,
            entropy,
            runtime: Handle::current(),
            received: DatagramQueue::default(),
            changes,
            tcp_first: AtomicBool::default(),
            peers: Mutex::default(),
            ticks_needed: Notify::new(),
        };
        let shared = Arc::new(shared);
        Self { ticker: tokio::spawn(tick(Arc::clone(&shared))), shared }
    }

    /// Starts testing whether UDP reaches `address`, even if packets are arriving from it. UDP may already have been
    /// failing for `silence`.
    pub(crate) fn suspect(&self, address: SocketAddr, silence: Duration) {
        let shared = &self.shared;
        let address = canonical(address);
        if let Some(peer) = shared.peers().get_mut(&address) {
            shared.handle(shared.clock.now(), address, peer, Event::Suspected { silence });
        }
    }

    /// Returns when packets to `address` switched to TCP, or `None` if they use UDP.
    pub(crate) fn blocked_since(&self, address: SocketAddr) -> Option<MonotonicTime> {
        self.shared.peers().get(&canonical(address))?.fallback.blocked_since()
    }
}

impl Shared {
    fn peers(&self) -> MutexGuard<'_, BTreeMap<SocketAddr, Peer>> {
        self.peers.lock().unwrap_or_else(PoisonError::into_inner)
    }

    fn handle(self: &Arc<Self>, now: MonotonicTime, address: SocketAddr, peer: &mut Peer, event: Event) {
        peer.fallback.set_grace(self.clock.grace());
        if let Some(effect) = peer.fallback.on(now, event) {
            self.apply_effect(address, peer, effect);
        }
        if peer.fallback.needs_ticks() {
            self.ticks_needed.notify_one();
        }
        if !peer.is_logged_as_tcp && peer.fallback.blocked_since().is_some() {
            peer.is_logged_as_tcp = true;
            tracing::warn!(%address, "no response over UDP; falling back to TCP");
        } else if peer.is_logged_as_tcp && peer.fallback.is_idle() && event == Event::ReceivedUdp {
            peer.is_logged_as_tcp = false;
            tracing::info!(%address, "switched back to UDP");
        }
    }

    fn apply_effect(self: &Arc<Self>, address: SocketAddr, peer: &mut Peer, effect: Effect) {
        match effect {
            Effect::Connect => {
                peer.attempt += 1;
                let work = connect(Arc::clone(self), address, peer.attempt);
                peer.task = Some(Connecting(self.runtime.spawn(work).abort_handle()));
                peer.outbox = None;
            }
            Effect::Reconnect => {
                // If the queue is full, the circuits detect the outage by timeout instead.
                let _ = self.changes.try_send((address, PathChange::Disconnected));
                self.apply_effect(address, peer, Effect::Connect);
            }
            // If the queue is full, the session's next ping tells the relay instead.
            Effect::Announce => _ = self.changes.try_send((address, PathChange::ReturnedToUdp)),
            Effect::Disconnect => {
                peer.task = None;
                peer.outbox = None;
            }
            Effect::Repeat => {
                let contents = &peer.handshake_packets.0[..];
                let stride = peer.handshake_packets.1;
                if let Some(outbox) = peer.outbox.as_ref()
                    && !contents.is_empty()
                {
                    let segment_size = Some(stride);
                    outbox.put(&Transmit { destination: address, ecn: None, contents, segment_size, src_ip: None });
                }
            }
            Effect::Probe => {
                let contents = &peer.probe.get_or_insert_with(|| VersionProbe(self.entropy.next_u64())).packet();
                let destination = for_family(address, self.is_ipv6());
                // A lost probe is retried.
                let _ =
                    self.udp.try_send(&Transmit { destination, ecn: None, contents, segment_size: None, src_ip: None });
            }
        }
    }

    fn is_ipv6(&self) -> bool {
        self.udp.local_address().is_ok_and(|address| address.is_ipv6())
    }

    /// Reports an event on the connection numbered `attempt`. Returns false if that is not the current connection.
    fn report_event(
        self: &Arc<Self>,
        address: SocketAddr,
        attempt: u64,
        event: Event,
        outbox: Option<&Arc<Outbox>>,
    ) -> bool {
        let mut peers = self.peers();
        let Some(peer) = peers.get_mut(&address).filter(|peer| peer.attempt == attempt) else { return false };
        if outbox.is_some() {
            peer.outbox = outbox.cloned();
        }
        self.handle(self.clock.now(), address, peer, event);
        true
    }

    /// Records which addresses have responded over UDP.
    fn note_received(self: &Arc<Self>, buffers: &[IoSliceMut<'_>], meta: &[RecvMeta]) {
        let now = self.clock.now();
        let mut peers = self.peers();
        for (buffer, meta) in buffers.iter().zip(meta) {
            let address = canonical(meta.addr);
            let Some(peer) = peers.get_mut(&address) else { continue };
            let is_response =
                peer.probe.take_if(|probe| probe.is_answered_by(&buffer[..meta.len.min(buffer.len())])).is_some();
            let event = if is_response { Event::ProbeAnswered } else { Event::ReceivedUdp };
            self.handle(now, address, peer, event);
        }
    }
}

/// Ticks while any address needs it, and sleeps otherwise.
async fn tick(shared: Arc<Shared>) {
    loop {
        shared.ticks_needed.notified().await;
        let now = shared.clock.now();
        shared.clock.sleep_until(now.saturating_add(FALLBACK_TICK + shared.clock.grace() / 5)).await;
        let now = shared.clock.now();
        let mut peers = shared.peers();
        for (address, peer) in &mut *peers {
            if peer.fallback.needs_ticks() {
                shared.handle(now, *address, peer, Event::Tick);
            }
        }
    }
}

/// Carries packets to and from `address` over TCP until the connection closes.
async fn connect(shared: Arc<Shared>, address: SocketAddr, attempt: u64) {
    if let Some(tcp) = open(&shared, address).await {
        let outbox = Arc::new(Outbox::default());
        if shared.report_event(address, attempt, Event::Connected, Some(&outbox)) {
            tracing::debug!(%address, "packets could travel over TCP");
            let received = |data: &[u8], stride| {
                let meta = RecvMeta { addr: address, len: data.len(), stride, ..RecvMeta::default() };
                shared.received.put(data, &meta);
                shared.received.wake();
                shared.report_event(address, attempt, Event::ReceivedTcp, None);
            };
            stream::carry(tcp, &outbox, received).await;
        }
    }
    shared.report_event(address, attempt, Event::Disconnected, None);
}

async fn open(shared: &Shared, address: SocketAddr) -> Option<TcpStream> {
    let source = shared.udp.local_address().ok().map(|local| local.ip()).filter(|local| !local.is_unspecified());
    let opened = async {
        let mut tcp = shared.network.tcp_connect_to_node(source, address).await.ok()?;
        tcp.write.lasts();
        stream::send_preamble(&mut *tcp.write).await.ok().map(|()| tcp)
    };
    tokio::select! {
        biased;
        tcp = opened => tcp,
        () = shared.clock.sleep_until(shared.clock.now().saturating_add(TCP_CONNECT_TIMEOUT)) => None,
    }
}

impl UdpSocket for OutboundSocket {
    fn try_send(&self, transmit: &Transmit<'_>) -> io::Result<()> {
        let shared = &self.shared;
        let address = canonical(transmit.destination);
        let mut peers = shared.peers();
        if !peers.contains_key(&address) && peers.len() >= FALLBACK_ADDRESSES_MAX {
            peers.retain(|_, peer| !peer.fallback.is_idle());
        }
        let has_capacity = peers.len() < FALLBACK_ADDRESSES_MAX || peers.contains_key(&address);
        let outbox = has_capacity.then(|| peers.entry(address).or_default()).and_then(|peer| {
            shared.handle(shared.clock.now(), address, peer, Event::Sent);
            let first = transmit.contents.first().copied().unwrap_or_default();
            if packet::begins_connection(first) && transmit.contents.len() <= HANDSHAKE_BYTES_MAX {
                peer.handshake_packets.0.clear();
                peer.handshake_packets.0.extend_from_slice(transmit.contents);
                peer.handshake_packets.1 = transmit.segment_size.unwrap_or(transmit.contents.len());
            }
            let is_of_channel = packet::is_channel_packet(first);
            if peer.fallback.uses_tcp(is_of_channel) { peer.outbox.clone() } else { None }
        });
        drop(peers);
        match outbox {
            Some(outbox) => {
                outbox.put(transmit);
                Ok(())
            }
            None => shared.udp.try_send(transmit),
        }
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
            if let Ok(count) = received {
                shared.note_received(&buffers[..count], &meta[..count]);
            }
            return Poll::Ready(received);
        }
        shared.received.poll_receive(context, buffers, meta).map(Ok)
    }

    fn watch_refused(&self, refused: OnRefused) -> Pending<Infallible> {
        self.shared.udp.watch_refused(refused)
    }

    fn local_address(&self) -> io::Result<SocketAddr> {
        self.shared.udp.local_address()
    }

    fn send_segments_max(&self) -> usize {
        self.shared.udp.send_segments_max()
    }
}
