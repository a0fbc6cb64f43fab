//! A node's single outbound socket, which carries both plain QUIC (sessions and control connections) and circuits. A
//! circuit's relay can change at any time, while quinn sees a constant peer address in `100::/64`.
//!
//! The socket returns only `Ok` or `WouldBlock` to quinn, because any other error silently stops quinn's driver.

pub(crate) mod batching;
mod circuit;
mod common;
mod frames;
mod receive;
mod refused;
mod schedule;
mod status;
#[cfg(test)]
mod tests;

use std::{
    collections::{BTreeMap, BTreeSet},
    fmt,
    io::{self, IoSliceMut},
    net::SocketAddr,
    pin::Pin,
    sync::{
        Arc, Mutex, MutexGuard, PoisonError, RwLock, Weak,
        atomic::{AtomicBool, AtomicU64, Ordering},
    },
    task::{Context, Poll},
    time::Duration,
};

use postroad_cluster::{
    id::{ChannelToken, CircuitId, NodeId},
    limits::{
        CIRCUIT_CHANNELS_MAX, CIRCUIT_EVENTS, CIRCUIT_IDLE_EXTRA, CIRCUIT_PACKET_BYTES, CIRCUIT_ROUND_TRIP_UNKNOWN,
        CIRCUIT_SEND_WINDOW_BYTES, CIRCUIT_UNACKNOWLEDGED_PACKETS_MAX, CIRCUITS_MAX, FLOW_WINDOW_BYTES,
        RECEIVE_PAYLOADS, SESSION_PING_INTERVAL, SESSIONS_MAX, TUNNELS_WAITING_MAX,
    },
    relays::{
        circuit::{Circuit, Event, MoveReason},
        lane::courtesy::Messages,
    },
};
use postroad_core::time::{Clock, Entropy, MonotonicTime};
use quinn::{
    AckFrequencyConfig, AsyncUdpSocket, TransportConfig, UdpPoller, VarInt,
    udp::{RecvMeta, Transmit},
};
use tokio::{
    sync::{Notify, futures::Notified, mpsc},
    task::JoinSet,
};

use self::{circuit::SocketCircuit, common::SocketShared, receive::Receiver, schedule::Schedule};
pub use self::{
    frames::{FrameCounts, QuicCounters},
    status::{
        ChannelSpec, CircuitCounters, CircuitError, CircuitEvent, CircuitKey, CircuitSpec, CircuitStatus,
        SocketCounters, UsableChannel,
    },
};
use crate::{
    address::{CIRCUITS, canonical, mapped, number_of, numbered},
    congestion::CircuitControllerFactory,
    network::{Network, UdpSocket},
    packet::PathKey,
    tcp_fallback::OutboundSocket,
    writable::Poller,
};

/// The channel that an incoming token belongs to.
#[derive(Clone, Debug)]
struct Incoming {
    circuit: Arc<SocketCircuit>,
    relay: NodeId,
    /// The expected source address of the channel's packets, in canonical form.
    source: SocketAddr,
    /// The token of the other direction.
    token_out: ChannelToken,
}

#[derive(Debug, Default)]
struct Table {
    by_key: BTreeMap<CircuitKey, Arc<SocketCircuit>>,
    by_index: BTreeMap<u64, Arc<SocketCircuit>>,
    by_token: BTreeMap<u64, Incoming>,
    /// The outgoing tokens that an ICMP error may quote, with their relays.
    icmp_tokens: BTreeSet<(ChannelToken, NodeId)>,
    next_index: u64,
}

impl Table {
    /// Removes a circuit's channel through `relay` (or all, for `None`). Returns false if there was no channel.
    fn remove_channels(&mut self, circuit: &Arc<SocketCircuit>, relay: Option<NodeId>) -> bool {
        let before = self.by_token.len();
        let is_meant = |incoming: &Incoming| {
            Arc::ptr_eq(&incoming.circuit, circuit) && relay.is_none_or(|relay| relay == incoming.relay)
        };
        for (_, removed) in self.by_token.extract_if(.., |_, incoming| is_meant(incoming)) {
            self.icmp_tokens.remove(&(removed.token_out, removed.relay));
        }
        self.by_token.len() < before
    }
}

/// The outbound socket of a node.
pub struct NodeSocket {
    common: Arc<SocketShared>,
    table: RwLock<Table>,
    receiver: Mutex<Receiver>,
    /// Background tasks, which are aborted when the socket is dropped.
    tasks: Mutex<JoinSet<()>>,
}

impl fmt::Debug for NodeSocket {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("NodeSocket").field("socket", &self.common.socket).finish_non_exhaustive()
    }
}

impl NodeSocket {
    /// Like [`NodeSocket::new`], but falls back to TCP for relays and control nodes when UDP is blocked.
    pub fn with_tcp(
        udp: Arc<dyn UdpSocket>,
        network: Arc<dyn Network>,
        clock: Arc<dyn Clock>,
        entropy: Arc<dyn Entropy>,
    ) -> (Arc<Self>, mpsc::Receiver<CircuitEvent>) {
        let (changed, changes) = mpsc::channel(SESSIONS_MAX);
        let fallback = Arc::new(OutboundSocket::new(udp, network, Arc::clone(&clock), entropy, changed));
        let (this, events) = Self::on(Arc::clone(&fallback) as _, Some(fallback), clock);
        let watch = refused::watch_tcp(changes, Arc::downgrade(&this));
        this.tasks.lock().unwrap_or_else(PoisonError::into_inner).spawn(watch);
        (this, events)
    }

    /// Wraps `socket` and also returns a receiver for circuit events, which are counted and dropped if they are not
    /// read in time. The failover tasks run on the current runtime until the socket is dropped.
    pub fn new(socket: Arc<dyn UdpSocket>, clock: Arc<dyn Clock>) -> (Arc<Self>, mpsc::Receiver<CircuitEvent>) {
        Self::on(socket, None, clock)
    }

    fn on(
        socket: Arc<dyn UdpSocket>,
        fallback: Option<Arc<OutboundSocket>>,
        clock: Arc<dyn Clock>,
    ) -> (Arc<Self>, mpsc::Receiver<CircuitEvent>) {
        let (events, events_out) = mpsc::channel(CIRCUIT_EVENTS);
        let common = Arc::new(SocketShared {
            ipv6: socket.local_address().is_ok_and(|address| address.is_ipv6()),
            socket,
            fallback,
            waiters: Arc::default(),
            clock,
            schedule: Schedule::default(),
            events,
            paths_changed: Notify::new(),
            plain_lost: AtomicU64::new(0),
            receive_errors: AtomicU64::new(0),
            events_lost: AtomicU64::new(0),
            unknown: AtomicU64::new(0),
            queue_full: AtomicU64::new(0),
            challenges: Mutex::default(),
            has_blocked_address: AtomicBool::new(false),
            blocked_address: Mutex::default(),
        });
        let this = Arc::new(Self {
            common: Arc::clone(&common),
            table: RwLock::default(),
            receiver: Mutex::default(),
            tasks: Mutex::default(),
        });
        let mut tasks = JoinSet::new();
        tasks.spawn(tick(Arc::clone(&common), Arc::downgrade(&this)));
        tasks.spawn(refused::watch(Arc::clone(&common.socket), Arc::downgrade(&this)));
        *this.tasks.lock().unwrap_or_else(PoisonError::into_inner) = tasks;
        (this, events_out)
    }

    fn read(&self) -> std::sync::RwLockReadGuard<'_, Table> {
        self.table.read().unwrap_or_else(PoisonError::into_inner)
    }

    fn write(&self) -> std::sync::RwLockWriteGuard<'_, Table> {
        self.table.write().unwrap_or_else(PoisonError::into_inner)
    }

    fn receiver(&self) -> MutexGuard<'_, Receiver> {
        self.receiver.lock().unwrap_or_else(PoisonError::into_inner)
    }

    fn cell(&self, key: CircuitKey) -> Result<Arc<SocketCircuit>, CircuitError> {
        self.read().by_key.get(&key).cloned().ok_or(CircuitError::Unknown)
    }

    /// Adds a circuit and returns its constant address. quinn connects to this address and treats it as the peer's.
    pub fn circuit_add(&self, spec: CircuitSpec) -> Result<SocketAddr, CircuitError> {
        let mut table = self.write();
        if table.by_key.contains_key(&spec.key) {
            return Err(CircuitError::Taken);
        }
        if table.by_key.len() >= CIRCUITS_MAX {
            return Err(CircuitError::TooMany);
        }
        table.next_index += 1;
        let index = table.next_index;
        let circuit = Arc::new(SocketCircuit::new(Arc::clone(&self.common), spec, index, numbered(CIRCUITS, index)));
        table.by_key.insert(spec.key, Arc::clone(&circuit));
        table.by_index.insert(index, Arc::clone(&circuit));
        Ok(circuit.address())
    }

    /// Removes a circuit and its channels. Returns false if there is no such circuit. Close its connection first,
    /// because the last packets are still sent for up to [`postroad_cluster::limits::CIRCUIT_LINGER`].
    pub fn circuit_remove(&self, key: CircuitKey) -> bool {
        let mut table = self.write();
        let Some(circuit) = table.by_key.remove(&key) else { return false };
        table.remove_channels(&circuit, None);
        drop(table);
        circuit.disconnect();
        circuit.leave();
        true
    }

    /// Returns the circuit behind a remote address that quinn reports.
    pub fn circuit_of(&self, address: SocketAddr) -> Option<CircuitKey> {
        let index = number_of(CIRCUITS, address)?;
        self.read().by_index.get(&index).filter(|circuit| !circuit.is_leaving()).map(|circuit| circuit.key())
    }

    /// Returns a circuit's transport configuration: packet size, windows, limits and congestion controller. The dialing
    /// node puts it in its client configuration, and the listener passes it to [`quinn::Incoming::accept_with`].
    pub fn transport_config(&self, key: CircuitKey, flow_wait: Duration) -> Result<Arc<TransportConfig>, CircuitError> {
        let circuit = self.cell(key)?;
        let factory = Arc::new(CircuitControllerFactory::new(circuit.feedback()));
        let mut config = circuit_transport(circuit.packet_bytes(), flow_wait);
        config.congestion_controller_factory(factory).keep_alive_interval(Some(circuit.keepalive()));
        Ok(Arc::new(config))
    }

    /// Adds a channel to a circuit once it is open at the relay and at both ends. Adding it again replaces its tokens.
    pub fn channel_add(&self, key: CircuitKey, spec: ChannelSpec) -> Result<(), CircuitError> {
        let mut table = self.write();
        let circuit = table.by_key.get(&key).cloned().ok_or(CircuitError::Unknown)?;
        if table
            .by_token
            .get(&spec.token_in)
            .is_some_and(|incoming| !Arc::ptr_eq(&incoming.circuit, &circuit) || incoming.relay != spec.relay)
        {
            return Err(CircuitError::TokenTaken);
        }
        if circuit.channel_count() >= CIRCUIT_CHANNELS_MAX && !circuit.has_channel(spec.relay) {
            return Err(CircuitError::TooManyChannels);
        }
        table.remove_channels(&circuit, Some(spec.relay));
        let incoming = Incoming {
            circuit: Arc::clone(&circuit),
            relay: spec.relay,
            source: canonical(spec.address),
            token_out: ChannelToken(spec.token_out),
        };
        table.icmp_tokens.insert((incoming.token_out, spec.relay));
        table.by_token.insert(spec.token_in, incoming);
        drop(table);
        circuit.channel_add(spec);
        Ok(())
    }

    /// Removes a closed channel from a circuit. Returns false if there is no such channel.
    pub fn channel_remove(&self, key: CircuitKey, relay: NodeId) -> bool {
        let mut table = self.write();
        let Some(circuit) = table.by_key.get(&key).cloned() else { return false };
        let removed = table.remove_channels(&circuit, Some(relay));
        drop(table);
        if removed {
            circuit.channel_remove(relay);
        }
        removed
    }

    /// Reports that the session to `relay` has ended. Every circuit that used the relay moves immediately.
    pub fn session_lost(&self, relay: NodeId) {
        self.notify_circuits(&Event::SessionLost { relay });
    }

    fn notify_circuits(&self, event: &Event) {
        let cells: Vec<Arc<SocketCircuit>> = self.read().by_key.values().cloned().collect();
        for circuit in cells {
            circuit.event(event.clone());
        }
    }

    /// Marks one circuit's channel through `relay` as dead until it is added again.
    pub fn channel_session_lost(&self, key: CircuitKey, relay: NodeId) -> Result<(), CircuitError> {
        self.cell(key)?.event(Event::SessionLost { relay });
        Ok(())
    }

    /// Sets whether `relay` is draining, which makes it a last resort and moves the circuit off it.
    pub fn channel_set_draining(&self, key: CircuitKey, relay: NodeId, avoided: bool) -> Result<(), CircuitError> {
        self.cell(key)?.event(Event::DrainChanged { relay, avoided });
        Ok(())
    }

    /// Reports that the circuit's connection is established and its peer is verified. From now on, moves are
    /// authenticated with `secret`, which is 32 bytes from the connection's TLS exporter. `counters` is held until the
    /// circuit is removed or the connection is closed.
    pub fn circuit_connected(
        &self,
        key: CircuitKey,
        counters: Arc<dyn QuicCounters>,
        secret: &[u8; 32],
    ) -> Result<(), CircuitError> {
        self.cell(key)?.connected(counters, PathKey::new(key.circuit, secret));
        Ok(())
    }

    /// Moves a circuit to a relay that has been confirmed by a probe.
    pub fn move_to(&self, key: CircuitKey, relay: NodeId, reason: MoveReason) -> Result<(), CircuitError> {
        self.cell(key)?.move_to(relay, reason)
    }

    /// Drops all packets to and from `address` for `duration`, as if its host had died. This is used by link tests. A
    /// later call replaces an earlier one.
    pub fn block_address(&self, address: SocketAddr, duration: Duration) {
        let until = self.common.clock.now().saturating_add(duration);
        *self.common.blocked_address.lock().unwrap_or_else(PoisonError::into_inner) = Some((canonical(address), until));
        self.common.has_blocked_address.store(true, Ordering::Relaxed);
    }

    /// Moves a circuit away from a relay that is refusing connections.
    pub fn relay_down(&self, key: CircuitKey, relay: NodeId) -> Result<(), CircuitError> {
        self.cell(key)?.event(Event::RelayDown { relay });
        Ok(())
    }

    /// Makes a circuit probe a relay soon.
    pub fn probe(&self, key: CircuitKey, relay: NodeId) -> Result<(), CircuitError> {
        self.cell(key)?.event(Event::RelayInDoubt { relay });
        Ok(())
    }

    /// Returns the channels that can currently carry a circuit's packets.
    pub fn usable_channels(&self, key: CircuitKey) -> Vec<UsableChannel> {
        self.cell(key).map_or_default(|circuit| circuit.usable_channels())
    }

    /// Returns the delay statistics for small packets, summed over all circuits to `peer`.
    #[doc(hidden)]
    pub fn messages(&self, peer: NodeId) -> Messages {
        let table = self.read();
        let key = |circuit| CircuitKey { peer, circuit: CircuitId(circuit) };
        let each = table.by_key.range(key(0)..=key(u64::MAX)).map(|(_, circuit)| circuit.feedback().messages());
        each.fold(Messages::default(), |sum, messages| Messages {
            all: sum.all + messages.all,
            delayed: sum.delayed + messages.delayed,
        })
    }

    /// Reports a change in a relay session's round-trip time. All circuits, even idle ones, reevaluate their relays.
    pub fn round_trip_changed(&self) {
        self.notify_circuits(&Event::RoundTripChanged);
    }

    /// Reports that a ping on the session with `relay` has gone unanswered for a second. Circuits probe the relay, and
    /// TCP is tried immediately.
    pub fn ping_overdue(&self, relay: NodeId, address: SocketAddr) {
        self.notify_circuits(&Event::RelayInDoubt { relay });
        if let Some(fallback) = &self.common.fallback {
            fallback.suspect(address, SESSION_PING_INTERVAL);
        }
    }

    /// Returns how long packets to `address` have been using TCP, or `None` if they use UDP.
    pub fn over_tcp(&self, address: SocketAddr) -> Option<Duration> {
        let since = self.common.fallback.as_ref()?.blocked_since(address)?;
        Some(self.common.clock.now().duration_since(since))
    }

    /// Completes when any circuit probes or moves after this call. Until then, their view of the relays is unchanged.
    pub fn paths_changed(&self) -> Notified<'_> {
        self.common.paths_changed.notified()
    }

    /// The state of a circuit.
    pub fn status(&self, key: CircuitKey) -> Result<CircuitStatus, CircuitError> {
        Ok(self.cell(key)?.status())
    }

    /// Returns a copy of the circuit's behavior for "what if" queries, and the time at which it was copied.
    pub fn circuit_decision(&self, key: CircuitKey) -> Result<(Circuit, MonotonicTime), CircuitError> {
        Ok(self.cell(key)?.copy())
    }

    /// Returns the keys of all circuits, sorted.
    pub fn circuits(&self) -> Vec<CircuitKey> {
        self.read().by_key.keys().copied().collect()
    }

    /// Returns the socket's own drop and error counters, across all circuits.
    pub fn counters(&self) -> SocketCounters {
        let load = |counter: &AtomicU64| counter.load(Ordering::Relaxed);
        SocketCounters {
            unknown_packets: load(&self.common.unknown),
            send_errors: load(&self.common.plain_lost),
            receive_errors: load(&self.common.receive_errors),
            queue_full: load(&self.common.queue_full),
            events_lost: load(&self.common.events_lost),
        }
    }
}

/// Returns the part of the transport configuration that all circuits share.
///
/// - MTU discovery is off, because a circuit changes its path without QUIC knowing.
/// - The connection window exceeds the stream windows, so one slow reader cannot block other flows.
/// - The stream limit grows as flows are admitted.
fn circuit_transport(packet_bytes: u32, flow_wait: Duration) -> TransportConfig {
    let mut config = TransportConfig::default();
    let size = u16::try_from(packet_bytes).unwrap_or(CIRCUIT_PACKET_BYTES as u16);
    let idle = (flow_wait + CIRCUIT_IDLE_EXTRA).min(Duration::from_hours(7 * 24));
    let mut acks = AckFrequencyConfig::default();
    // Still acknowledge out-of-order packets immediately, so that losses are detected as early as with the defaults.
    acks.ack_eliciting_threshold(CIRCUIT_UNACKNOWLEDGED_PACKETS_MAX.into()).reordering_threshold(VarInt::from_u32(1));
    config
        .ack_frequency_config(Some(acks))
        .mtu_discovery_config(None)
        .initial_mtu(size)
        .initial_rtt(CIRCUIT_ROUND_TRIP_UNKNOWN)
        .max_concurrent_bidi_streams(VarInt::from_u32(TUNNELS_WAITING_MAX as u32))
        .stream_receive_window(VarInt::from_u32(FLOW_WINDOW_BYTES))
        .receive_window(VarInt::MAX)
        .send_window(CIRCUIT_SEND_WINDOW_BYTES)
        .datagram_receive_buffer_size(None);
    if let Ok(idle) = idle.try_into() {
        config.max_idle_timeout(Some(idle));
    }
    config
}

/// Runs the circuits' ticks as they become due, until the socket is dropped.
async fn tick(common: Arc<SocketShared>, socket: Weak<NodeSocket>) {
    loop {
        common.schedule.wait(&*common.clock).await;
        let due = common.schedule.take_due(common.clock.now());
        let Some(socket) = socket.upgrade() else { return };
        for index in due {
            let circuit = socket.read().by_index.get(&index).cloned();
            match circuit {
                Some(circuit) if circuit.has_left() => _ = socket.write().by_index.remove(&index),
                Some(circuit) => circuit.tick(),
                None => {}
            }
        }
    }
}

impl AsyncUdpSocket for NodeSocket {
    fn create_io_poller(self: Arc<Self>) -> Pin<Box<dyn UdpPoller>> {
        Box::pin(Poller::new(Arc::clone(&self.common.socket), Arc::clone(&self.common.waiters)))
    }

    fn try_send(&self, transmit: &Transmit<'_>) -> io::Result<()> {
        let Some(index) = number_of(CIRCUITS, transmit.destination) else {
            return self.common.send(transmit);
        };
        let circuit = self.read().by_index.get(&index).cloned();
        match circuit {
            Some(circuit) => circuit.send(transmit),
            None => Ok(()),
        }
    }

    fn poll_recv(
        &self,
        context: &mut Context<'_>,
        buffers: &mut [IoSliceMut<'_>],
        meta: &mut [RecvMeta],
    ) -> Poll<io::Result<usize>> {
        self.receive(context, buffers, meta)
    }

    fn local_addr(&self) -> io::Result<SocketAddr> {
        self.common.socket.local_address().map(mapped)
    }

    fn may_fragment(&self) -> bool {
        false
    }

    fn max_transmit_segments(&self) -> usize {
        // This is more than quinn ever uses, and works for every packet size because sends are split at 65,507 bytes.
        10
    }

    fn max_receive_segments(&self) -> usize {
        RECEIVE_PAYLOADS
    }
}
