//! The lock-protected part of a circuit: its behavior's effects, packet headers, resending, probes and the peer's path
//! claims.

use std::{collections::BTreeMap, io, net::SocketAddr, sync::Arc, time::Duration};

use postroad_cluster::{
    id::{Generation, NodeId},
    limits::{CIRCUIT_ROUND_TRIP_UNKNOWN, PATH_PROBE_SMALL_BYTES, RESEND_DATAGRAMS_PER_MS},
    relays::circuit::{Circuit, Effect, Event, MoveReason, Path, PathChange},
};
use postroad_core::time::MonotonicTime;
use quinn::udp::Transmit;

use crate::{
    address::{canonical, for_family},
    congestion::CongestionFeedback,
    node_socket::{
        common::{RateLimit, SocketShared},
        frames::InFlight,
        status::{ChannelSpec, CircuitCounters, CircuitEvent, CircuitSpec, UsableChannel},
    },
    packet::{
        FLAG_CHECK_UDP, FLAG_RESEND, HEADER_BYTES, Header, PROBE_BODY_BYTES, PacketType, PathKey, expand_generation,
    },
    resend_buffer::{Entry, ResendBuffer},
};

/// The pacing interval while datagrams are waiting to be resent.
const PUMP: Duration = Duration::from_millis(1);

/// A channel's address and tokens.
pub(super) struct ChannelRoute {
    address: SocketAddr,
    token_out: u64,
    echo_limit: RateLimit,
}

impl ChannelRoute {
    pub(super) fn new(spec: &ChannelSpec, ipv6: bool) -> Self {
        Self { address: for_family(spec.address, ipv6), token_out: spec.token_out, echo_limit: RateLimit::default() }
    }

    pub(super) fn usable(&self, relay: NodeId, round_trip: Duration, is_current: bool) -> UsableChannel {
        UsableChannel { relay, address: canonical(self.address), token: self.token_out, round_trip, is_current }
    }
}

/// Channels by relay.
type ChannelRoutes = BTreeMap<NodeId, ChannelRoute>;

/// The destination and header for data packets.
#[derive(Clone, Copy)]
struct Outgoing {
    address: SocketAddr,
    header: [u8; HEADER_BYTES],
}

/// The part of a circuit that its lock protects.
pub(super) struct Inner {
    common: Arc<SocketShared>,
    spec: CircuitSpec,
    feedback: Arc<CongestionFeedback>,
    pub(super) circuit: Circuit,
    pub(super) channels: ChannelRoutes,
    pub(super) key: Option<PathKey>,
    pub(super) resend_buffer: ResendBuffer,
    /// The datagrams that are being batched while a driver runs.
    held: Option<Entry>,
    pub(super) counters: CircuitCounters,
    /// When the last packet larger than a session's packets was sent.
    pub(super) large_packet_sent: Option<MonotonicTime>,
    pub(super) reason: Option<MoveReason>,
    pub(super) choice: String,
    pub(super) round_trip: Option<Duration>,
    main: Option<Outgoing>,
    duplicate: Option<Outgoing>,
    hold: MonotonicTime,
    pumped: MonotonicTime,
    checks: RateLimit,
    pub(super) in_flight: InFlight,
    scratch: Vec<u8>,
    effects: Vec<Effect>,
}

impl Inner {
    pub(super) fn new(
        common: Arc<SocketShared>,
        spec: CircuitSpec,
        feedback: Arc<CongestionFeedback>,
        circuit: Circuit,
    ) -> Self {
        Self {
            common,
            spec,
            feedback,
            circuit,
            channels: ChannelRoutes::new(),
            key: None,
            resend_buffer: ResendBuffer::default(),
            held: None,
            counters: CircuitCounters::default(),
            reason: None,
            choice: String::new(),
            round_trip: None,
            main: None,
            duplicate: None,
            hold: MonotonicTime::ZERO,
            pumped: MonotonicTime::ZERO,
            checks: RateLimit::default(),
            in_flight: InFlight::default(),
            large_packet_sent: None,
            scratch: Vec::new(),
            effects: Vec::new(),
        }
    }

    pub(super) fn next_due(&self, now: MonotonicTime) -> MonotonicTime {
        let pump = if self.waits() && self.main.is_some() {
            now.saturating_add(PUMP).max(self.hold)
        } else {
            MonotonicTime::NEVER
        };
        self.circuit.next_due(now).min(pump)
    }

    pub(super) fn handle(&mut self, now: MonotonicTime, event: Event) {
        // Send held datagrams first, on the path that they were built for. If the socket is full they stay held, unless
        // the event moves the circuit.
        let _ = self.flush(now);
        let mut effects = std::mem::take(&mut self.effects);
        self.circuit.set_grace(self.common.clock.grace());
        self.circuit.on(now, event, &mut effects);
        // Update the headers first, because an effect may send packets.
        self.rewrite_paths();
        if !effects.is_empty() {
            self.common.paths_changed.notify_waiters();
        }
        for effect in effects.drain(..) {
            self.apply(now, &effect);
        }
        self.effects = effects;
    }

    fn rewrite_paths(&mut self) {
        self.main = self.outgoing(self.circuit.path());
        self.duplicate = self.circuit.duplicate_path().and_then(|path| self.outgoing(path));
    }

    fn outgoing(&self, path: Path) -> Option<Outgoing> {
        let relay = path.relay?;
        let wire = self.channels.get(&relay)?;
        Some(Outgoing { address: wire.address, header: self.header(PacketType::Data, relay, path)?.encode() })
    }

    /// Builds the header for a packet over `relay`. The header announces `path` if that path uses the relay.
    fn header(&self, packet_type: PacketType, relay: NodeId, path: Path) -> Option<Header> {
        let token = self.channels.get(&relay)?.token_out;
        let plain = Header { packet_type, flags: 0, generation: 0, mac: [0; 4], token };
        let Some(key) = self.key.as_ref() else { return Some(plain) };
        if path.relay != Some(relay) || path.generation.0 == 0 {
            return Some(plain);
        }
        let flags = if path.after_silence { FLAG_RESEND } else { 0 };
        let mac = key.path_mac(self.spec.me, relay, path.generation, flags);
        Some(Header { flags, generation: path.generation.0 as u16, mac, ..plain })
    }

    fn apply(&mut self, now: MonotonicTime, effect: &Effect) {
        let circuit = self.spec.key;
        match *effect {
            Effect::Probe { relay, sequence, bytes } => self.probe(relay, sequence, bytes),
            Effect::ChangePath(take) => self.take(now, take),
            Effect::Resend { relay } => {
                let replayed = self.resend(now);
                self.common.emit(CircuitEvent::Resumed { circuit, relay, replayed });
            }
            Effect::RelayUsable { relay, round_trip } => {
                self.common.emit(CircuitEvent::ChannelProven { circuit, relay, round_trip });
            }
            Effect::RelaySuspected { relay } => {
                self.check_udp(relay);
                self.common.emit(CircuitEvent::ChannelSilent { circuit, relay });
            }
            Effect::NoRelay => self.common.emit(CircuitEvent::NoRelay { circuit }),
            Effect::Stalled { reason, duration } => {
                self.common.emit(CircuitEvent::Stalled { circuit, reason, duration });
            }
            Effect::CheckUdp { relay } => {
                self.check_udp(relay);
                self.ask_peer_to_check_udp(relay);
            }
        }
    }

    /// Tests whether UDP carries large packets to `relay`. The node falls back to TCP if it does not.
    fn check_udp(&self, relay: NodeId) {
        if let Some((fallback, channel)) = self.common.fallback.as_ref().zip(self.channels.get(&relay)) {
            fallback.suspect(channel.address, Duration::ZERO);
        }
    }

    /// Sends a probe that is small enough for any path. No real probe has its sequence number, zero, so an echo does
    /// not count as proof that the relay works.
    fn ask_peer_to_check_udp(&self, relay: NodeId) {
        let Some(mut header) = self.header(PacketType::Probe, relay, self.circuit.path()) else { return };
        let Some(channel) = self.channels.get(&relay) else { return };
        header.flags |= FLAG_CHECK_UDP;
        let mut packet = [0; HEADER_BYTES + PROBE_BODY_BYTES];
        packet[..HEADER_BYTES].copy_from_slice(&header.encode());
        // If the socket is full, the next round repeats the request.
        let _ = self.common.put(&single(channel.address, &packet));
    }

    fn take(&mut self, now: MonotonicTime, take: PathChange) {
        self.queue_held();
        let PathChange { from, path, reason, hold } = take;
        self.reason = Some(reason);
        self.choice = self.circuit.describe_choice(now);
        self.hold = now.saturating_add(hold);
        if from.is_some() {
            self.feedback.moved();
        }
        let replayed = if path.after_silence { self.resend(now) } else { 0 };
        if let Some(to) = path.relay {
            let generation = path.generation;
            let event = CircuitEvent::Moved { circuit: self.spec.key, from, to, generation, reason, replayed };
            self.common.emit(event);
        }
    }

    /// Queues the held datagrams that a full socket did not accept. They must not be dropped, since quinn counts them
    /// as sent.
    fn queue_held(&mut self) {
        if let Some(entry) = self.held.take() {
            self.keep(entry, true);
        }
    }

    /// Rewinds the resend buffer and starts resending immediately. Returns the number of datagrams to resend.
    fn resend(&mut self, now: MonotonicTime) -> usize {
        self.queue_held();
        let replayed = self.resend_buffer.rewind(self.feedback.largest_acknowledged());
        self.counters.resent += replayed as u64;
        self.pumped = MonotonicTime::ZERO;
        self.pump(now);
        replayed
    }

    /// Sends as many waiting datagrams as the time since the last call allows. They are paced over one round trip, so
    /// that a slow path is not flooded.
    pub(super) fn pump(&mut self, now: MonotonicTime) {
        let Some(main) = self.main else { return };
        if !self.resend_buffer.has_pending() || self.hold > now {
            return;
        }
        let (waiting, _) = self.resend_buffer.pending();
        let elapsed_ms = now.duration_since(self.pumped).as_millis().clamp(1, 5) as usize;
        self.pumped = now;
        let round_trip = self.round_trip.unwrap_or(CIRCUIT_ROUND_TRIP_UNKNOWN);
        let spread = waiting / (round_trip.as_millis() as usize).max(1);
        let mut budget = RESEND_DATAGRAMS_PER_MS.max(spread) * elapsed_ms;
        let acknowledged = self.feedback.largest_acknowledged();
        while budget > 0
            && let Some(entry) = self.resend_buffer.next_pending(acknowledged)
        {
            entry.set_header(&main.header);
            if transmit(&self.common, main.address, entry).is_err() {
                return;
            }
            budget = budget.saturating_sub(entry.datagrams());
            self.resend_buffer.advance();
        }
    }

    /// Sends new datagrams. With `hold`, they may be batched until [`Inner::flush`]. Fails only if the socket is full.
    pub(super) fn send(
        &mut self,
        now: MonotonicTime,
        transmit: &Transmit<'_>,
        number: u64,
        hold: bool,
    ) -> io::Result<()> {
        if transmit.segment_size.unwrap_or(transmit.contents.len()) > PATH_PROBE_SMALL_BYTES as usize {
            self.large_packet_sent = Some(now);
        }
        let segments_max = self.common.socket.send_segments_max();
        let mut rest = transmit.clone();
        if let Some(held) = &mut self.held {
            let level = held.level();
            rest.contents = held.fill(&rest, number, segments_max);
            if rest.contents.is_empty() {
                return Ok(());
            }
            if let Err(error) = self.flush(now) {
                // Undo the partial fill, because quinn will retry the whole transmit.
                if let Some(held) = &mut self.held {
                    held.empty_to(level);
                }
                return Err(error);
            }
        }
        loop {
            let is_partly_sent = rest.contents.len() < transmit.contents.len();
            let mut entry = Entry::like(&rest, now, self.resend_buffer.buffer());
            rest.contents = entry.fill(&rest, number, segments_max);
            self.held = Some(entry);
            if hold && rest.contents.is_empty() {
                return Ok(());
            }
            if let Err(error) = self.flush(now) {
                self.withdraw();
                // If a part was already sent, drop the rest as a network would. An error would make quinn resend all of
                // it.
                return if is_partly_sent { Ok(()) } else { Err(error) };
            }
            if rest.contents.is_empty() {
                return Ok(());
            }
        }
    }

    /// Drops the batched datagrams, because quinn is being told that they were not sent.
    fn withdraw(&mut self) {
        if let Some(entry) = self.held.take() {
            self.resend_buffer.give_back(entry.data);
        }
    }

    /// Sends the batched datagrams. Fails only if the socket is full, in which case they stay batched.
    pub(super) fn flush(&mut self, now: MonotonicTime) -> io::Result<()> {
        let Some(entry) = self.held.take() else { return Ok(()) };
        self.put(now, entry).map_err(|(entry, error)| {
            self.held = Some(entry);
            error
        })
    }

    /// Whether any datagrams are waiting for the socket or to be resent.
    pub(super) fn waits(&self) -> bool {
        self.held.is_some() || self.resend_buffer.has_pending()
    }

    /// Sends datagrams, or queues them behind those that are being resent. Fails only if the socket is full.
    fn put(&mut self, now: MonotonicTime, mut entry: Entry) -> Result<(), (Entry, io::Error)> {
        let Some(main) = self.main else {
            self.counters.dropped += entry.datagrams() as u64;
            self.resend_buffer.push(entry, false);
            return Ok(());
        };
        let pending = self.resend_buffer.has_pending();
        let waits = (pending && !crate::mutation::resends_after_new_packets()) || self.hold > now;
        if !waits {
            self.counters.overtaken += u64::from(pending) * entry.datagrams() as u64;
            entry.set_header(&main.header);
            let sent = transmit(&self.common, main.address, &entry);
            self.common.waiters.note(&sent);
            match sent {
                Err(error) if error.kind() == io::ErrorKind::WouldBlock => return Err((entry, error)),
                Err(_) => self.counters.dropped += entry.datagrams() as u64,
                Ok(()) => {}
            }
        }
        self.keep(entry, waits);
        Ok(())
    }

    /// Counts datagrams as sent, adds them to the resend buffer, and duplicates them over the second path if there is
    /// one.
    fn keep(&mut self, mut entry: Entry, waits: bool) {
        let datagrams = entry.datagrams();
        self.counters.sent += datagrams as u64;
        self.counters.sent_bytes += (entry.data.len() - datagrams * HEADER_BYTES) as u64;
        if let Some(duplicate) = self.duplicate {
            entry.set_header(&duplicate.header);
            if transmit(&self.common, duplicate.address, &entry).is_ok() {
                self.counters.duplicated += datagrams as u64;
            }
        }
        self.counters.dropped += self.resend_buffer.push(entry, waits) as u64;
    }

    fn probe(&mut self, relay: NodeId, sequence: u64, bytes: u32) {
        let Some(header) = self.header(PacketType::Probe, relay, self.circuit.path()) else { return };
        let Some(address) = self.channels.get(&relay).map(|wire| wire.address) else { return };
        self.scratch.clear();
        self.scratch.extend_from_slice(&header.encode());
        self.scratch.extend_from_slice(&sequence.to_le_bytes());
        self.scratch.resize(HEADER_BYTES + (bytes as usize).max(PROBE_BODY_BYTES), 0);
        // If the socket is full, the probe is lost, as it could be in the network.
        let _ = self.common.put(&single(address, &self.scratch));
        if self.circuit.has_no_relay() && self.key.is_some() {
            self.resend_newest(relay, address);
        }
    }

    /// Resends the newest datagram to detect a restarted peer.
    ///
    /// Such a peer no longer has the circuit's key and cannot answer probes, but QUIC responds to an unknown packet
    /// with a stateless reset. The circuit is then redialed instead of waiting on a dead connection.
    fn resend_newest(&mut self, relay: NodeId, address: SocketAddr) {
        let Some(header) = self.header(PacketType::Data, relay, self.circuit.path()) else { return };
        let Some(packet) = self.resend_buffer.newest() else { return };
        self.scratch.clear();
        self.scratch.extend_from_slice(&header.encode());
        self.scratch.extend_from_slice(packet);
        let _ = self.common.put(&single(address, &self.scratch));
    }

    /// Turns a probe into its echo and sends it back, or tests UDP if the probe asks for that.
    pub(super) fn reply_to_probe(&mut self, now: MonotonicTime, relay: NodeId, packet: &mut [u8], max: u32) {
        let Some(header) = self.header(PacketType::Echo, relay, self.circuit.path()) else { return };
        let Some(wire) = self.channels.get_mut(&relay) else { return };
        if !wire.echo_limit.take(now, max) {
            return;
        }
        if Header::parse(packet).is_some_and(|probe| probe.flags & FLAG_CHECK_UDP != 0) {
            return self.check_udp(relay);
        }
        packet[..HEADER_BYTES].copy_from_slice(&header.encode());
        let (sequence, tag) = packet[HEADER_BYTES..HEADER_BYTES + PROBE_BODY_BYTES].split_at_mut(8);
        let sequence = u64::from_le_bytes(sequence.try_into().unwrap_or_default());
        let signed = self.key.as_ref().map(|key| key.echo_tag(self.spec.me, relay, sequence));
        tag.copy_from_slice(&signed.unwrap_or_default());
        let _ = self.common.put(&single(wire.address, packet));
    }

    /// Returns the sequence number of an echo. Once the circuit has a key, the echo must be authenticated by the peer.
    pub(super) fn echo(&self, relay: NodeId, packet: &[u8]) -> Option<u64> {
        let body: &[u8; PROBE_BODY_BYTES] = packet.get(HEADER_BYTES..)?.first_chunk()?;
        let (sequence, tag) = body.split_at(8);
        let sequence = u64::from_le_bytes(sequence.try_into().ok()?);
        let holds = |key: &PathKey| key.verify_echo(self.spec.key.peer, relay, sequence, tag);
        self.key.as_ref().is_none_or(holds).then_some(sequence)
    }

    /// Returns the path that the peer claims in a header, if it differs from ours and should be followed.
    pub(super) fn claim(&mut self, now: MonotonicTime, relay: NodeId, header: &Header, max: u32) -> Option<Path> {
        let after_silence = header.flags & FLAG_RESEND != 0;
        let current = self.circuit.path();
        let Some(key) = &self.key else {
            // Without a key, follow the relay that the peer's data arrives on. The data is either a handshake or
            // belongs to a circuit from before this node restarted.
            let data = header.packet_type == PacketType::Data;
            return data.then_some(Path { relay: Some(relay), generation: Generation(0), after_silence: false });
        };
        let generation = expand_generation(current.generation, header.generation);
        if generation.0 == 0 || generation < current.generation {
            return None;
        }
        if generation == current.generation && (current.relay == Some(relay) || self.spec.me < self.spec.key.peer) {
            return None;
        }
        let flags = header.flags & FLAG_RESEND;
        if !self.checks.take(now, max) || !key.verify_path(self.spec.key.peer, relay, generation, flags, header.mac) {
            self.counters.forged += 1;
            return None;
        }
        Some(Path { relay: Some(relay), generation, after_silence })
    }
}

fn single(destination: SocketAddr, contents: &[u8]) -> Transmit<'_> {
    Transmit { destination, ecn: None, contents, segment_size: None, src_ip: None }
}

fn transmit(common: &SocketShared, destination: SocketAddr, entry: &Entry) -> io::Result<()> {
    let segment_size = (entry.data.len() > entry.stride).then_some(entry.stride);
    let transmit = Transmit { destination, ecn: entry.ecn, contents: &entry.data, segment_size, src_ip: None };
    common.put(&transmit)
}
