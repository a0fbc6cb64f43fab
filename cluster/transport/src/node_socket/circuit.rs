//! The state of one circuit in a node's socket: its behavior, channel tokens, resend buffer and send path.

mod path;

use std::{
    fmt, io,
    net::SocketAddr,
    sync::{
        Arc, Mutex, MutexGuard, PoisonError,
        atomic::{AtomicBool, AtomicU64, Ordering},
    },
    time::Duration,
};

use postroad_cluster::{
    id::NodeId,
    limits::{
        CIRCUIT_KEEPALIVE, CIRCUIT_KEEPALIVE_ACCEPTING, CIRCUIT_LINGER, CIRCUIT_TICK, PATH_CHECKS_PER_SECOND,
        PATH_PROBE_ANSWERS_PER_SECOND, PATH_PROBE_TIMEOUT_MAX, RESEND_BUFFER_AGE,
    },
    relays::circuit::{Circuit, Event, MoveReason, TransportCounters},
};
use postroad_core::time::MonotonicTime;
use quinn::udp::Transmit;

use self::path::Inner;
use super::{
    ChannelSpec, CircuitError, CircuitKey, CircuitSpec, CircuitStatus, UsableChannel, batching, common::SocketShared,
    frames::QuicCounters, status::CircuitCounters,
};
use crate::{
    congestion::CongestionFeedback,
    packet::{HEADER_BYTES, Header, PROBE_BODY_BYTES, PacketType, PathKey},
};

/// The sentinel relay ID for a path without a relay.
const NO_RELAY: u64 = u64::MAX;

/// One circuit.
pub(super) struct SocketCircuit {
    common: Arc<SocketShared>,
    spec: CircuitSpec,
    index: u64,
    address: SocketAddr,
    feedback: Arc<CongestionFeedback>,
    /// Whether a tick is scheduled to follow up on sent packets.
    ticking: AtomicBool,
    /// Whether the connection is closed. Its last packets are never acknowledged, which must not trigger probes.
    closed: AtomicBool,
    /// A lock-free copy of the current path, so that only packets from a different path take the lock.
    generation: AtomicU64,
    relay: AtomicU64,
    received: AtomicU64,
    received_bytes: AtomicU64,
    /// When a removed circuit stops lingering and is deleted.
    expires_at: AtomicU64,
    quic: Mutex<Option<Arc<dyn QuicCounters>>>,
    inner: Mutex<Inner>,
}

impl fmt::Debug for SocketCircuit {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("SocketCircuit")
            .field("spec", &self.spec)
            .field("address", &self.address)
            .finish_non_exhaustive()
    }
}

impl SocketCircuit {
    pub(super) fn new(common: Arc<SocketShared>, spec: CircuitSpec, index: u64, address: SocketAddr) -> Self {
        let now = common.clock.now();
        let circuit = Circuit::new(now, spec.me, spec.key.peer, spec.packet_bytes);
        let feedback = Arc::new(CongestionFeedback::default());
        Self {
            inner: Mutex::new(Inner::new(Arc::clone(&common), spec, Arc::clone(&feedback), circuit)),
            common,
            spec,
            index,
            address,
            feedback,
            ticking: AtomicBool::new(false),
            closed: AtomicBool::new(false),
            generation: AtomicU64::new(0),
            relay: AtomicU64::new(NO_RELAY),
            received: AtomicU64::new(0),
            received_bytes: AtomicU64::new(0),
            expires_at: AtomicU64::new(MonotonicTime::NEVER.0),
            quic: Mutex::new(None),
        }
    }

    fn lock(&self) -> MutexGuard<'_, Inner> {
        self.inner.lock().unwrap_or_else(PoisonError::into_inner)
    }

    pub(super) const fn key(&self) -> CircuitKey {
        self.spec.key
    }

    pub(super) const fn address(&self) -> SocketAddr {
        self.address
    }

    pub(super) const fn packet_bytes(&self) -> u32 {
        self.spec.packet_bytes
    }

    pub(super) fn keepalive(&self) -> Duration {
        if self.spec.me < self.spec.key.peer { CIRCUIT_KEEPALIVE } else { CIRCUIT_KEEPALIVE_ACCEPTING }
    }

    pub(super) fn feedback(&self) -> Arc<CongestionFeedback> {
        Arc::clone(&self.feedback)
    }

    pub(super) fn channel_count(&self) -> usize {
        self.lock().channels.len()
    }

    pub(super) fn has_channel(&self, relay: NodeId) -> bool {
        self.lock().channels.contains_key(&relay)
    }

    pub(super) fn usable_channels(&self) -> Vec<UsableChannel> {
        let inner = self.lock();
        let known = inner.circuit.channels(self.common.clock.now()).into_iter();
        let usable = known.filter(|channel| channel.candidate).filter_map(|channel| {
            let is_current = inner.circuit.path().relay == Some(channel.relay);
            Some(inner.channels.get(&channel.relay)?.usable(channel.relay, channel.round_trip?, is_current))
        });
        usable.collect()
    }

    pub(super) fn channel_add(&self, spec: ChannelSpec) {
        let mut inner = self.lock();
        inner.channels.insert(spec.relay, path::ChannelRoute::new(&spec, self.common.ipv6));
        self.handle(inner, Event::ChannelAdded { relay: spec.relay, shares: spec.shares_domain_with });
    }

    pub(super) fn channel_remove(&self, relay: NodeId) {
        let mut inner = self.lock();
        inner.channels.remove(&relay);
        self.handle(inner, Event::ChannelRemoved { relay });
    }

    pub(super) fn connected(&self, counters: Arc<dyn QuicCounters>, key: PathKey) {
        *self.quic.lock().unwrap_or_else(PoisonError::into_inner) = Some(counters);
        self.closed.store(false, Ordering::Release);
        let mut inner = self.lock();
        inner.key = Some(key);
        self.handle(inner, Event::Connected);
    }

    pub(super) fn disconnect(&self) {
        self.closed.store(true, Ordering::Release);
        // Drop this after releasing the lock, because it may be the last handle to the connection.
        let counters = self.quic.lock().unwrap_or_else(PoisonError::into_inner).take();
        drop(counters);
    }

    /// Marks the circuit as removed. It lingers so that the connection's driver can still send its last packets.
    pub(super) fn leave(&self) {
        let at = self.common.clock.now().saturating_add(CIRCUIT_LINGER);
        self.expires_at.store(at.0, Ordering::Release);
        self.common.schedule.set(self.index, at, true);
    }

    /// Whether the circuit is removed.
    pub(super) fn is_leaving(&self) -> bool {
        self.expires_at.load(Ordering::Acquire) != MonotonicTime::NEVER.0
    }

    /// Whether the linger period is over.
    pub(super) fn has_left(&self) -> bool {
        self.common.clock.now() >= MonotonicTime(self.expires_at.load(Ordering::Acquire))
    }

    pub(super) fn event(&self, event: Event) {
        self.handle(self.lock(), event);
    }

    pub(super) fn move_to(&self, relay: NodeId, reason: MoveReason) -> Result<(), CircuitError> {
        let inner = self.lock();
        if inner.circuit.path().relay == Some(relay) || !inner.circuit.can_move_to(relay) {
            return Err(CircuitError::NoCandidate);
        }
        self.handle(inner, Event::MoveTo { relay, reason });
        Ok(())
    }

    /// Passes an event to the behavior, carries out its effects and schedules the next tick.
    fn handle(&self, mut inner: MutexGuard<'_, Inner>, event: Event) {
        let now = self.common.clock.now();
        inner.handle(now, event);
        self.publish(&inner);
        let due = inner.next_due(now);
        drop(inner);
        self.common.schedule.set(self.index, due, true);
    }

    fn publish(&self, inner: &Inner) {
        let path = inner.circuit.path();
        self.generation.store(path.generation.0, Ordering::Release);
        self.relay.store(path.relay.map_or(NO_RELAY, |relay| relay.0), Ordering::Release);
    }

    /// Runs the circuit's periodic tick. It reads the counters first, because the connection's lock must not be taken
    /// while ours is held.
    pub(super) fn tick(&self) {
        let source = self.quic.lock().unwrap_or_else(PoisonError::into_inner).clone();
        if source.as_ref().is_some_and(|source| source.closed()) {
            self.disconnect();
        }
        let closed = self.closed.load(Ordering::Acquire);
        let last_sent = self.feedback.last_sent();
        let frames = source.as_ref().map(|source| source.frames());
        let round_trip = source.as_ref().map(|source| source.round_trip());
        let now = self.common.clock.now();
        let mut inner = self.lock();
        let in_flight =
            inner.in_flight.update(frames, self.feedback.in_flight(), self.feedback.idle_count()) && !closed;
        inner.round_trip = round_trip.or(inner.round_trip);
        let acknowledged = self.feedback.acknowledged();
        let (sent, traffic) = frames.map_or((0, 0), |frames| (frames.eliciting, frames.streams));
        let has_large_packets =
            inner.large_packet_sent.is_some_and(|at| now.duration_since(at) < PATH_PROBE_TIMEOUT_MAX);
        let counters = TransportCounters { in_flight, acknowledged, sent, traffic, has_large_packets, round_trip };
        inner.handle(now, Event::Tick(counters));
        inner.pump(now);
        let age = round_trip.unwrap_or(Duration::ZERO) * 4 + RESEND_BUFFER_AGE;
        inner.resend_buffer.prune(now, age, self.feedback.largest_acknowledged());
        self.publish(&inner);
        let mut due = inner.next_due(now).min(MonotonicTime(self.expires_at.load(Ordering::Acquire)));
        drop(inner);
        // A send after the counters were read did not schedule a tick. Unlike a store, a swap makes that send visible
        // here.
        self.ticking.swap(in_flight, Ordering::AcqRel);
        if !in_flight && !closed && self.feedback.last_sent() != last_sent {
            self.ticking.store(true, Ordering::Release);
            due = due.min(now.saturating_add(CIRCUIT_TICK));
        }
        self.common.schedule.set(self.index, due, true);
    }

    /// Sends a transmit from quinn, or batches it until the driver has finished. Fails only if the socket is full.
    pub(super) fn send(self: &Arc<Self>, transmit: &Transmit<'_>) -> io::Result<()> {
        let now = self.common.clock.now();
        let mut inner = self.lock();
        let number = self.feedback.last_sent();
        let sent = inner.send(now, transmit, number, batching::can_batch(self));
        let due = inner.resend_buffer.has_pending().then(|| inner.next_due(now));
        drop(inner);
        self.tick_at(due);
        if !self.ticking.swap(true, Ordering::AcqRel) {
            self.common.schedule.set(self.index, now.saturating_add(CIRCUIT_TICK), true);
        }
        sent
    }

    /// Sends the batched datagrams.
    pub(super) fn flush(&self) {
        let now = self.common.clock.now();
        let mut inner = self.lock();
        // If the socket is full, the tick retries.
        let _ = inner.flush(now);
        let due = inner.waits().then(|| inner.next_due(now));
        drop(inner);
        self.tick_at(due);
    }

    fn tick_at(&self, due: Option<MonotonicTime>) {
        if let Some(due) = due {
            self.common.schedule.set(self.index, due, true);
        }
    }

    /// Counts received data. This is cheap because it is called once per run of packets.
    pub(super) fn count_received(&self, packets: u64, bytes: u64) {
        self.feedback.record_received();
        self.received.fetch_add(packets, Ordering::Relaxed);
        self.received_bytes.fetch_add(bytes, Ordering::Relaxed);
    }

    /// Checks the path that the peer announces in a packet header, and follows it if it is valid and newer.
    pub(super) fn receive_header(&self, relay: NodeId, header: &Header) {
        let current = self.generation.load(Ordering::Acquire) as u16;
        if header.generation == current && self.relay.load(Ordering::Acquire) == relay.0 {
            return;
        }
        let now = self.common.clock.now();
        let mut inner = self.lock();
        if let Some(path) = inner.claim(now, relay, header, PATH_CHECKS_PER_SECOND) {
            self.handle(inner, Event::PeerPath { path });
        }
    }

    /// Replies to a probe by turning it into an echo in place and sending it back over the same relay.
    pub(super) fn reply_to_probe(&self, relay: NodeId, packet: &mut [u8]) {
        let now = self.common.clock.now();
        let mut inner = self.lock();
        if packet.len() >= HEADER_BYTES + PROBE_BODY_BYTES {
            inner.reply_to_probe(now, relay, packet, PATH_PROBE_ANSWERS_PER_SECOND);
        }
    }

    /// Handles the echo of a probe.
    pub(super) fn handle_echo(&self, relay: NodeId, packet: &[u8]) {
        let inner = self.lock();
        if let Some(sequence) = inner.echo(relay, packet) {
            self.handle(inner, Event::ProbeAnswered { relay, sequence });
        }
    }

    pub(super) fn copy(&self) -> (Circuit, MonotonicTime) {
        let now = self.common.clock.now();
        (self.lock().circuit.clone(), now)
    }

    pub(super) fn status(&self) -> CircuitStatus {
        let now = self.common.clock.now();
        let inner = self.lock();
        let path = inner.circuit.path();
        CircuitStatus {
            circuit: self.spec.key,
            address: self.address,
            relay: path.relay,
            generation: path.generation,
            connected: inner.circuit.connected(),
            stranded: inner.circuit.has_no_relay(),
            moves: inner.circuit.moves(),
            reason: inner.reason,
            choice: inner.choice.clone(),
            channels: inner.circuit.channels(now),
            counters: CircuitCounters {
                received: self.received.load(Ordering::Relaxed),
                received_bytes: self.received_bytes.load(Ordering::Relaxed),
                ..inner.counters
            },
        }
    }
}

/// Whether a packet is QUIC data, which is the only type that the socket passes to quinn.
pub(super) const fn is_data(header: &Header) -> bool {
    matches!(header.packet_type, PacketType::Data)
}
