//! Which relay carries a circuit: failover after a silence, planned moves, and the probes that both are based on.
//!
//! The transport drives this behavior itself, synchronously, from counters. Either end may move the circuit
//! (generation + 1); the other follows the newest generation, and at the same generation the lower node id's choice
//! wins, so that both directions end on one relay.
//!
//! Probes follow use. A round over all channels follows each second with traffic, and some rounds follow each change.
//! Otherwise the circuit rests: it probes only channels in doubt, less and less often, and needs no other tick.

mod channel;
mod choice;
mod event;
mod failure_detector;
mod queues;
#[cfg(test)]
mod tests;

use core::time::Duration;
use std::collections::{BTreeMap, BTreeSet};

use serde::{Deserialize, Serialize};

pub use self::choice::RelayRank;
pub use self::event::{ChannelStatus, Effect, Event, MoveReason, Path, PathChange, TransportCounters};
use postroad_core::time::MonotonicTime;

use self::{channel::Channel, failure_detector::FailureDetector, queues::Graces};
use crate::{
    id::{Generation, NodeId},
    limits::{
        DUPLICATE_SEND_MAX, OVERLOADED_GRACE, PATH_PROBE_INTERVAL, PATH_PROBE_MISSES_MAX,
        PATH_PROBE_ROUNDS_AFTER_CHANGE, PATH_PROBES_AWAITED_MAX,
    },
};

/// After a silence both relays get every packet for a while.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
struct DuplicatePath {
    path: Path,
    until: MonotonicTime,
}

/// One end of a circuit.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Circuit {
    me: NodeId,
    peer: NodeId,
    packet_bytes: u32,
    /// Whether there is a key to authenticate moves. Before that only the dialling end, the lower id, chooses.
    connected: bool,
    path: Path,
    duplicate: Option<DuplicatePath>,
    channels: BTreeMap<NodeId, Channel>,
    failure_detector: FailureDetector,
    /// The round trip that QUIC measures while data is in flight, else zero.
    #[serde(default)]
    data_round_trip: Duration,
    /// The circuit's relay is silent and no other was a candidate.
    has_no_relay: bool,
    moved: MonotonicTime,
    moves: u64,
    sequence: u64,
    round: u64,
    round_at: MonotonicTime,
    /// Rounds over all channels until the circuit rests.
    rounds_left: u8,
    /// The transport's count of traffic at the last tick.
    traffic: u64,
    /// Whether the size of packets could explain a silence.
    has_large_packets: bool,
    /// How much longer than usual answers may take.
    #[serde(skip)]
    grace: Duration,
    #[serde(skip)]
    graces: Graces,
}

impl Circuit {
    /// A circuit between this node and its peer whose QUIC packets have up to `packet_bytes`.
    #[must_use]
    pub fn new(now: MonotonicTime, me: NodeId, peer: NodeId, packet_bytes: u32) -> Self {
        Self {
            me,
            peer,
            packet_bytes,
            connected: false,
            path: Path::default(),
            duplicate: None,
            channels: BTreeMap::new(),
            failure_detector: FailureDetector::default(),
            data_round_trip: Duration::ZERO,
            has_no_relay: false,
            moved: now,
            moves: 0,
            sequence: 0,
            round: 0,
            round_at: now.saturating_add(PATH_PROBE_INTERVAL),
            rounds_left: 0,
            traffic: 0,
            has_large_packets: false,
            grace: Duration::ZERO,
            graces: Graces::default(),
        }
    }

    /// Extends the timeouts by `grace`, because the node runs late. The circuit then also ticks and probes less.
    #[doc(hidden)]
    pub fn set_grace(&mut self, grace: Duration) {
        self.graces.of_node = grace;
        self.apply_graces();
    }

    /// The path of new packets.
    #[must_use]
    pub const fn path(&self) -> Path {
        self.path
    }

    /// The path that gets a copy of new packets too, after a silence.
    #[must_use]
    pub fn duplicate_path(&self) -> Option<Path> {
        self.duplicate.as_ref().map(|double| double.path)
    }

    /// How often the circuit has moved since it began.
    #[must_use]
    pub const fn moves(&self) -> u64 {
        self.moves
    }

    /// Whether the circuit's relay is silent and there is no other.
    #[must_use]
    pub const fn has_no_relay(&self) -> bool {
        self.has_no_relay || self.path.relay.is_none()
    }

    /// Whether there is a key to authenticate moves.
    #[must_use]
    pub const fn connected(&self) -> bool {
        self.connected
    }

    /// Whether `relay` may be assigned the circuit now. One that is too small would be left again at once.
    #[must_use]
    pub fn can_move_to(&self, relay: NodeId) -> bool {
        self.channels.get(&relay).is_some_and(|channel| channel.candidate() && !channel.too_small)
    }

    /// Whether `relay` may carry the circuit now, if only as a last resort.
    fn candidate(&self, relay: NodeId) -> bool {
        self.channels.get(&relay).is_some_and(Channel::candidate)
    }

    /// Whether the next round leaves out the channels that are not in doubt. An overloaded node puts its rounds off: they would
    /// measure its own queues.
    const fn rests(&self) -> bool {
        (self.rounds_left == 0 || self.is_overloaded()) && self.connected && !self.has_no_relay()
    }

    const fn is_overloaded(&self) -> bool {
        self.grace.as_nanos() >= OVERLOADED_GRACE.as_nanos()
    }

    /// When the next round of probes is due.
    fn round_due(&self) -> MonotonicTime {
        let due = |channel: &Channel| if self.rests() { channel.next_recheck() } else { MonotonicTime::ZERO };
        self.channels.values().map(due).min().unwrap_or(MonotonicTime::NEVER).max(self.round_at)
    }

    /// Every channel, in order of relays.
    #[must_use]
    pub fn channels(&self, now: MonotonicTime) -> Vec<ChannelStatus> {
        let view = |(relay, channel): (&NodeId, &Channel)| ChannelStatus {
            relay: *relay,
            candidate: channel.candidate(),
            connected: channel.connected,
            avoided: channel.avoided,
            round_trip: channel.usual_round_trip(),
            proven_age: channel.proven().map(|sent| now.duration_since(sent)),
            carried_bytes: channel.carried_bytes,
            too_small: channel.too_small,
            is_penalized: channel.is_penalized(now),
        };
        self.channels.iter().map(view).collect()
    }

    /// When the next [`Event::Tick`] is due.
    #[must_use]
    pub fn next_due(&self, now: MonotonicTime) -> MonotonicTime {
        let channels = self.channels.values().map(|channel| channel.next_due(self.data_round_trip));
        let channels = channels.min().unwrap_or(MonotonicTime::NEVER);
        let double = self.duplicate.as_ref().map_or(MonotonicTime::NEVER, |double| double.until);
        // Without a relay there is nothing to choose: only probes can end that, and they have their own times.
        let tick = if self.failure_detector.in_flight && !self.has_no_relay {
            now.saturating_add(self.tick_interval())
        } else {
            MonotonicTime::NEVER
        };
        channels.min(self.round_due()).min(double).min(tick)
    }

    /// Handles one event and appends what is to be done to `effects`.
    pub fn on(&mut self, now: MonotonicTime, event: Event, effects: &mut Vec<Effect>) {
        match event {
            Event::ChannelAdded { relay, shares } => self.channel_added(now, relay, shares, effects),
            Event::ChannelRemoved { relay } => {
                self.channels.remove(&relay);
                self.lost(now, relay, MoveReason::Removed, effects);
            }
            Event::SessionLost { relay } => {
                if let Some(channel) = self.channels.get_mut(&relay) {
                    channel.disconnect(now);
                    self.lost(now, relay, MoveReason::SessionLost, effects);
                }
            }
            Event::RelayInDoubt { relay } => {
                if let Some(channel) = self.channels.get_mut(&relay) {
                    channel.burst(now);
                    self.probe_due(now, effects);
                }
            }
            Event::RoundTripChanged => self.rounds_left = PATH_PROBE_ROUNDS_AFTER_CHANGE,
            Event::RelayDown { relay } => self.relay_down(now, relay, effects),
            Event::DrainChanged { relay, avoided } => {
                if let Some(channel) = self.channels.get_mut(&relay) {
                    channel.avoided = avoided;
                    self.leave_last_resort(now, effects);
                }
            }
            // Until now, answers to probes were not authenticated.
            Event::Connected => {
                self.connected = true;
                self.rounds_left = PATH_PROBE_ROUNDS_AFTER_CHANGE;
            }
            Event::Tick(counters) => self.tick(now, counters, effects),
            Event::ProbeAnswered { relay, sequence } => self.echoed(now, relay, sequence, effects),
            Event::PeerPath { path } => self.heard(now, path, effects),
            Event::MoveTo { relay, reason } => {
                if self.path.relay != Some(relay) && self.can_move_to(relay) {
                    self.take(now, relay, reason, effects);
                }
            }
        }
        self.tell(effects);
    }

    fn channel_added(
        &mut self,
        now: MonotonicTime,
        relay: NodeId,
        shares: BTreeSet<NodeId>,
        effects: &mut Vec<Effect>,
    ) {
        // A channel that is opened again has new tokens: what the old one proved no longer counts.
        self.channels.insert(relay, Channel::new(now, shares).with_grace(self.grace));
        self.rounds_left = PATH_PROBE_ROUNDS_AFTER_CHANGE;
        if self.path.relay.is_none() && !self.connected {
            self.take(now, relay, MoveReason::First, effects);
        }
        self.probe_due(now, effects);
    }

    /// Handles a closed port of `relay`. The cause may only be a firewall, so the circuit leaves only if it has another
    /// relay.
    fn relay_down(&mut self, now: MonotonicTime, relay: NodeId, effects: &mut Vec<Effect>) {
        if self.path.relay == Some(relay) {
            if self.chooses() && self.best(now, Some(relay)).is_some() {
                self.fail_over(now, MoveReason::Down, effects);
            }
        } else if let Some(channel) = self.channels.get_mut(&relay) {
            // Otherwise the relay would stay a candidate until the next round of probes, and a failover could choose
            // it.
            channel.invalidate_proofs(now);
            self.probe_due(now, effects);
        }
    }

    /// The channel of `relay` is gone, or its session is: leaves it at once.
    fn lost(&mut self, now: MonotonicTime, relay: NodeId, reason: MoveReason, effects: &mut Vec<Effect>) {
        if self.duplicate.as_ref().is_some_and(|double| double.path.relay == Some(relay)) {
            self.duplicate = None;
        }
        if self.path.relay != Some(relay) {
            return;
        }
        match self.best(now, Some(relay)) {
            Some(to) => self.take(now, to, reason, effects),
            None => self.strand(now, reason, effects),
        }
        if self.path.relay == Some(relay) && !self.channels.contains_key(&relay) {
            self.path.relay = None;
        }
    }

    fn tick(&mut self, now: MonotonicTime, counters: TransportCounters, effects: &mut Vec<Effect>) {
        self.expire_grace(now);
        self.has_large_packets = counters.has_large_packets;
        self.detect_failure(now, counters, effects);
        if counters.traffic != self.traffic {
            self.traffic = counters.traffic;
            self.rounds_left = self.rounds_left.max(1);
        }
        self.data_round_trip = counters.round_trip.filter(|_| counters.in_flight).unwrap_or_default();
        let mut unanswered = false;
        for (relay, channel) in &mut self.channels {
            let lost = channel.expire(now, self.packet_bytes, self.data_round_trip);
            unanswered |= lost && self.path.relay == Some(*relay) && channel.missed_in_row() >= PATH_PROBE_MISSES_MAX;
        }
        if unanswered && self.chooses() && !self.has_no_relay {
            self.fail_over(now, MoveReason::Unanswered, effects);
        }
        if self.duplicate.as_ref().is_some_and(|double| double.until <= now) {
            self.duplicate = None;
        }
        self.probe_due(now, effects);
    }

    /// Whether this end may choose: both once there is a key, before that only the one that dials.
    fn chooses(&self) -> bool {
        self.connected || self.me < self.peer
    }

    fn strand(&mut self, now: MonotonicTime, reason: MoveReason, effects: &mut Vec<Effect>) {
        self.time_without_acks(now);
        self.stalls(reason);
        if !self.has_no_relay {
            self.has_no_relay = true;
            effects.push(Effect::NoRelay);
        }
    }

    fn echoed(&mut self, now: MonotonicTime, relay: NodeId, sequence: u64, effects: &mut Vec<Effect>) {
        let Some(channel) = self.channels.get_mut(&relay) else { return };
        let before = channel.proven();
        if !channel.probe_answered(now, sequence, self.packet_bytes) {
            return;
        }
        let sent_in_silence = channel.proven() > before && channel.proven() >= Some(self.failure_detector.since);
        self.note_queues(now, relay);
        if self.has_no_relay() {
            return self.recover(now, relay, effects);
        }
        if self.path.relay == Some(relay) && self.failure_detector.checks > 0 && sent_in_silence {
            self.contradicted(now, relay, effects);
        }
        self.leave_last_resort(now, effects);
    }

    /// A probe came back while no relay carried the circuit.
    fn recover(&mut self, now: MonotonicTime, relay: NodeId, effects: &mut Vec<Effect>) {
        if !self.candidate(relay) || !self.chooses() {
            return;
        }
        if self.path.relay == Some(relay) {
            self.has_no_relay = false;
            self.time_without_acks(now);
            effects.push(Effect::Resend { relay });
        } else {
            self.take(now, relay, MoveReason::Recovered, effects);
        }
    }

    /// The other end has sent by another path than ours; its authenticity was checked.
    fn heard(&mut self, now: MonotonicTime, path: Path, effects: &mut Vec<Effect>) {
        let Some(relay) = path.relay else { return };
        if !self.channels.contains_key(&relay) {
            return;
        }
        let follows = if self.connected {
            path.generation > self.path.generation
                || (path.generation == self.path.generation && self.peer < self.me && self.path.relay != Some(relay))
        } else {
            path.generation == Generation(0) && self.peer < self.me && self.path.relay != Some(relay)
        };
        if !follows {
            return;
        }
        let from = self.path.relay;
        if path.after_silence
            && let Some(channel) = from.filter(|from| *from != relay).and_then(|from| self.channels.get_mut(&from))
        {
            channel.invalidate_proofs(now);
        }
        self.switch(now, path, MoveReason::Followed, effects);
    }

    /// This end moves the circuit to `to`.
    fn take(&mut self, now: MonotonicTime, to: NodeId, reason: MoveReason, effects: &mut Vec<Effect>) {
        // Without the key nobody could check a generation: the other end follows the path by which packets arrive.
        let generation = if self.connected { self.path.generation.next() } else { self.path.generation };
        let path = Path { relay: Some(to), generation, after_silence: reason.after_silence() };
        self.switch(now, path, reason, effects);
        // Announces the move at once, also when there is nothing to send.
        if self.connected {
            self.probe(now, to, None, effects);
        }
    }

    fn switch(&mut self, now: MonotonicTime, path: Path, reason: MoveReason, effects: &mut Vec<Effect>) {
        let old = self.path;
        let hold = if path.after_silence { Duration::ZERO } else { self.reorder_delay(old.relay, path.relay) };
        self.path = path;
        self.duplicate = None;
        if path.after_silence
            && self.connected
            && old.relay != path.relay
            && let Some(channel) = old.relay.and_then(|relay| self.channels.get(&relay))
            && channel.connected
        {
            let until = now.saturating_add((self.ack_timeout(None) * 2).min(DUPLICATE_SEND_MAX));
            self.duplicate = Some(DuplicatePath { path: old, until });
        }
        self.moved = now;
        self.rounds_left = PATH_PROBE_ROUNDS_AFTER_CHANGE;
        if reason != MoveReason::First {
            self.moves += 1;
        }
        self.has_no_relay = false;
        self.failure_detector.patience = 0;
        self.time_without_acks(now);
        if path.after_silence {
            self.stalls(reason);
        }
        effects.push(Effect::ChangePath(PathChange { from: old.relay, path, reason, hold }));
    }

    /// Sends the probes that are due: a round, and quick ones.
    fn probe_due(&mut self, now: MonotonicTime, effects: &mut Vec<Effect>) {
        let rests = self.rests();
        let round = (self.round_due() <= now).then(|| {
            self.round += 1;
            self.rounds_left = self.rounds_left.saturating_sub(u8::from(!self.is_overloaded()));
            // A fixed interval, but no catching up after a suspension.
            let soonest = now.saturating_add(PATH_PROBE_INTERVAL / 2 + self.grace);
            self.round_at = self.round_at.saturating_add(PATH_PROBE_INTERVAL).max(soonest);
            self.round
        });
        let stranded = self.has_no_relay();
        let relays: Vec<NodeId> = self.channels.keys().copied().collect();
        for relay in relays {
            let Some(channel) = self.channels.get_mut(&relay) else { continue };
            if stranded && self.failure_detector.in_flight {
                channel.burst(now);
            }
            let quick = channel.burst_due(now) && (!stranded || channel.awaited() < PATH_PROBES_AWAITED_MAX);
            let in_round = round.is_some() && (!rests || channel.recheck_due(now));
            if channel.connected && (in_round || quick) {
                self.probe(now, relay, round, effects);
            }
        }
    }

    fn probe(&mut self, now: MonotonicTime, relay: NodeId, round: Option<u64>, effects: &mut Vec<Effect>) {
        let Some(channel) = self.channels.get_mut(&relay) else { return };
        self.sequence += 1;
        // The acknowledgement of a lone message is delayed, so each one begins a silence. That must be cheap.
        let may_be_bare = round.is_some() || (self.failure_detector.checks > 0 && !self.has_large_packets);
        let bytes = channel.send(now, self.sequence, self.packet_bytes, round, may_be_bare);
        effects.push(Effect::Probe { relay, sequence: self.sequence, bytes });
    }

    /// Reports which relays became candidates or ceased to be.
    fn tell(&mut self, effects: &mut Vec<Effect>) {
        for (relay, channel) in &mut self.channels {
            let candidate = channel.candidate();
            if candidate != channel.told {
                channel.told = candidate;
                effects.push(match (candidate, channel.round_trip) {
                    (true, Some(round_trip)) => Effect::RelayUsable { relay: *relay, round_trip },
                    _ => Effect::RelaySuspected { relay: *relay },
                });
            }
        }
    }
}
