//! Chooses the relay that carries a circuit. This covers failover, planned moves, and the probes that both rely on.
//!
//! The transport drives this behavior directly and synchronously from its counters. Either end may move the circuit by
//! incrementing the generation, and the other end follows the newest generation. If the generations are equal, the node
//! with the lower ID wins, so both directions converge on one relay.
//!
//! Probing depends on activity. Each second with traffic triggers one round of probes on all channels, and each change
//! triggers several rounds. Otherwise the circuit is idle (it *rests*): it probes only suspect channels, with backoff,
//! and needs no other ticks.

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

/// The previous path, which also gets a copy of every packet for a short time after a failover.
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
    /// Whether the circuit has a key to authenticate moves. Until then, only the dialing end (the lower ID) chooses the
    /// relay.
    connected: bool,
    path: Path,
    duplicate: Option<DuplicatePath>,
    channels: BTreeMap<NodeId, Channel>,
    failure_detector: FailureDetector,
    /// The round-trip time that QUIC measures while data is in flight, or zero otherwise.
    #[serde(default)]
    data_round_trip: Duration,
    /// The circuit's relay is unresponsive and no other relay was a candidate.
    has_no_relay: bool,
    moved: MonotonicTime,
    moves: u64,
    sequence: u64,
    round: u64,
    round_at: MonotonicTime,
    /// The number of full probe rounds left before the circuit goes idle.
    rounds_left: u8,
    /// The transport's traffic counter at the last tick.
    traffic: u64,
    /// Whether packet size could explain the missing acknowledgements.
    has_large_packets: bool,
    /// Extra time added to response timeouts.
    #[serde(skip)]
    grace: Duration,
    #[serde(skip)]
    graces: Graces,
}

impl Circuit {
    /// Creates one end of a circuit whose QUIC packets are at most `packet_bytes` long.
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

    /// Extends the timeouts by `grace` because the node is lagging. The circuit also ticks and probes less often.
    #[doc(hidden)]
    pub fn set_grace(&mut self, grace: Duration) {
        self.graces.node_grace = grace;
        self.apply_graces();
    }

    /// The path of new packets.
    #[must_use]
    pub const fn path(&self) -> Path {
        self.path
    }

    /// The path that also gets a copy of new packets after a failover.
    #[must_use]
    pub fn duplicate_path(&self) -> Option<Path> {
        self.duplicate.as_ref().map(|double| double.path)
    }

    /// The number of times the circuit has moved.
    #[must_use]
    pub const fn moves(&self) -> u64 {
        self.moves
    }

    /// Whether the circuit has no working relay.
    #[must_use]
    pub const fn has_no_relay(&self) -> bool {
        self.has_no_relay || self.path.relay.is_none()
    }

    /// Whether there is a key to authenticate moves.
    #[must_use]
    pub const fn connected(&self) -> bool {
        self.connected
    }

    /// Whether the circuit may be assigned to `relay` now. A relay that drops large packets is excluded, because the
    /// circuit would leave it again immediately.
    #[must_use]
    pub fn can_move_to(&self, relay: NodeId) -> bool {
        self.channels.get(&relay).is_some_and(|channel| channel.candidate() && !channel.too_small)
    }

    /// Whether `relay` may carry the circuit now, if only as a last resort.
    fn candidate(&self, relay: NodeId) -> bool {
        self.channels.get(&relay).is_some_and(Channel::candidate)
    }

    /// Whether the next round probes only suspect channels. An overloaded node postpones its full rounds, because they
    /// would only measure its own queues.
    const fn skips_full_probes(&self) -> bool {
        (self.rounds_left == 0 || self.is_overloaded()) && self.connected && !self.has_no_relay()
    }

    const fn is_overloaded(&self) -> bool {
        self.grace.as_nanos() >= OVERLOADED_GRACE.as_nanos()
    }

    /// When the next round of probes is due.
    fn round_due(&self) -> MonotonicTime {
        let due =
            |channel: &Channel| if self.skips_full_probes() { channel.next_recheck() } else { MonotonicTime::ZERO };
        self.channels.values().map(due).min().unwrap_or(MonotonicTime::NEVER).max(self.round_at)
    }

    /// Returns the status of every channel, ordered by relay.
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
        // Without a relay there is nothing to choose. Only a probe can change that, and probes have their own timers.
        let tick = if self.failure_detector.in_flight && !self.has_no_relay {
            now.saturating_add(self.tick_interval())
        } else {
            MonotonicTime::NEVER
        };
        channels.min(self.round_due()).min(double).min(tick)
    }

    /// Handles one event and appends the resulting actions to `effects`.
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
                    channel.start_burst(now);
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
            // Probe replies were not authenticated until now.
            Event::Connected => {
                self.connected = true;
                self.rounds_left = PATH_PROBE_ROUNDS_AFTER_CHANGE;
            }
            Event::Tick(counters) => self.tick(now, counters, effects),
            Event::ProbeAnswered { relay, sequence } => self.on_echo(now, relay, sequence, effects),
            Event::PeerPath { path } => self.on_packet_from_other_path(now, path, effects),
            Event::MoveTo { relay, reason } => {
                if self.path.relay != Some(relay) && self.can_move_to(relay) {
                    self.initiate_move(now, relay, reason, effects);
                }
            }
        }
        self.report_candidates(effects);
    }

    fn channel_added(
        &mut self,
        now: MonotonicTime,
        relay: NodeId,
        shares: BTreeSet<NodeId>,
        effects: &mut Vec<Effect>,
    ) {
        // A reopened channel has new tokens, so the old channel's probe results no longer count.
        self.channels.insert(relay, Channel::new(now, shares).with_grace(self.grace));
        self.rounds_left = PATH_PROBE_ROUNDS_AFTER_CHANGE;
        if self.path.relay.is_none() && !self.connected {
            self.initiate_move(now, relay, MoveReason::First, effects);
        }
        self.probe_due(now, effects);
    }

    /// Handles a closed port on `relay`. The cause may be just a firewall, so the circuit moves only if another relay
    /// is available.
    fn relay_down(&mut self, now: MonotonicTime, relay: NodeId, effects: &mut Vec<Effect>) {
        if self.path.relay == Some(relay) {
            if self.may_choose_relay() && self.best(now, Some(relay)).is_some() {
                self.fail_over(now, MoveReason::Down, effects);
            }
        } else if let Some(channel) = self.channels.get_mut(&relay) {
            // Otherwise the relay would stay a candidate until the next round of probes, and a failover could choose
            // it.
            channel.invalidate_proofs(now);
            self.probe_due(now, effects);
        }
    }

    /// Leaves `relay` immediately after its channel or session was lost.
    fn lost(&mut self, now: MonotonicTime, relay: NodeId, reason: MoveReason, effects: &mut Vec<Effect>) {
        if self.duplicate.as_ref().is_some_and(|double| double.path.relay == Some(relay)) {
            self.duplicate = None;
        }
        if self.path.relay != Some(relay) {
            return;
        }
        match self.best(now, Some(relay)) {
            Some(to) => self.initiate_move(now, to, reason, effects),
            None => self.mark_no_relay(now, reason, effects),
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
        if unanswered && self.may_choose_relay() && !self.has_no_relay {
            self.fail_over(now, MoveReason::Unanswered, effects);
        }
        if self.duplicate.as_ref().is_some_and(|double| double.until <= now) {
            self.duplicate = None;
        }
        self.probe_due(now, effects);
    }

    /// Whether this end may choose the relay. Both ends may once there is a key. Before that, only the dialing end may.
    fn may_choose_relay(&self) -> bool {
        self.connected || self.me < self.peer
    }

    fn mark_no_relay(&mut self, now: MonotonicTime, reason: MoveReason, effects: &mut Vec<Effect>) {
        self.time_without_acks(now);
        self.stalls(reason);
        if !self.has_no_relay {
            self.has_no_relay = true;
            effects.push(Effect::NoRelay);
        }
    }

    fn on_echo(&mut self, now: MonotonicTime, relay: NodeId, sequence: u64, effects: &mut Vec<Effect>) {
        let Some(channel) = self.channels.get_mut(&relay) else { return };
        let before = channel.proven();
        if !channel.on_probe_reply(now, sequence, self.packet_bytes) {
            return;
        }
        let sent_in_silence = channel.proven() > before && channel.proven() >= Some(self.failure_detector.since);
        self.note_queues(now, relay);
        if self.has_no_relay() {
            return self.recover(now, relay, effects);
        }
        if self.path.relay == Some(relay) && self.failure_detector.checks > 0 && sent_in_silence {
            self.on_probe_success_without_acks(now, relay, effects);
        }
        self.leave_last_resort(now, effects);
    }

    /// Handles a probe reply that arrives while the circuit has no working relay.
    fn recover(&mut self, now: MonotonicTime, relay: NodeId, effects: &mut Vec<Effect>) {
        if !self.candidate(relay) || !self.may_choose_relay() {
            return;
        }
        if self.path.relay == Some(relay) {
            self.has_no_relay = false;
            self.time_without_acks(now);
            effects.push(Effect::Resend { relay });
        } else {
            self.initiate_move(now, relay, MoveReason::Recovered, effects);
        }
    }

    /// Handles a packet that the other end sent on a different path. The caller has already authenticated it.
    fn on_packet_from_other_path(&mut self, now: MonotonicTime, path: Path, effects: &mut Vec<Effect>) {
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

    /// Moves the circuit to `to` on this end's initiative.
    fn initiate_move(&mut self, now: MonotonicTime, to: NodeId, reason: MoveReason, effects: &mut Vec<Effect>) {
        // Without the key, a generation cannot be verified. The other end then follows the path on which packets
        // arrive.
        let generation = if self.connected { self.path.generation.next() } else { self.path.generation };
        let path = Path { relay: Some(to), generation, after_silence: reason.after_silence() };
        self.switch(now, path, reason, effects);
        // Announce the move immediately, even if there is no data to send.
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
        self.failure_detector.timeout_doublings = 0;
        self.time_without_acks(now);
        if path.after_silence {
            self.stalls(reason);
        }
        effects.push(Effect::ChangePath(PathChange { from: old.relay, path, reason, hold }));
    }

    /// Sends the probes that are due, both for the regular round and for bursts.
    fn probe_due(&mut self, now: MonotonicTime, effects: &mut Vec<Effect>) {
        let rests = self.skips_full_probes();
        let round = (self.round_due() <= now).then(|| {
            self.round += 1;
            self.rounds_left = self.rounds_left.saturating_sub(u8::from(!self.is_overloaded()));
            // Keep a fixed interval, but do not catch up after the process was suspended.
            let soonest = now.saturating_add(PATH_PROBE_INTERVAL / 2 + self.grace);
            self.round_at = self.round_at.saturating_add(PATH_PROBE_INTERVAL).max(soonest);
            self.round
        });
        let stranded = self.has_no_relay();
        let relays: Vec<NodeId> = self.channels.keys().copied().collect();
        for relay in relays {
            let Some(channel) = self.channels.get_mut(&relay) else { continue };
            if stranded && self.failure_detector.in_flight {
                channel.start_burst(now);
            }
            let quick = channel.burst_due(now) && (!stranded || channel.awaited() < PATH_PROBES_AWAITED_MAX);
            let in_round = round.is_some() && (!rests || channel.recheck_due(now));
            if channel.connected && in_round && stranded && channel.missed_in_row() >= PATH_PROBE_MISSES_MAX {
                effects.push(Effect::CheckUdp { relay });
            }
            if channel.connected && (in_round || quick) {
                self.probe(now, relay, round, effects);
            }
        }
    }

    fn probe(&mut self, now: MonotonicTime, relay: NodeId, round: Option<u64>, effects: &mut Vec<Effect>) {
        let Some(channel) = self.channels.get_mut(&relay) else { return };
        self.sequence += 1;
        // The acknowledgement of a single message is delayed, so every such message triggers a check. The check must be
        // cheap.
        let may_skip_padding = round.is_some() || (self.failure_detector.checks > 0 && !self.has_large_packets);
        let bytes = channel.send(now, self.sequence, self.packet_bytes, round, may_skip_padding);
        effects.push(Effect::Probe { relay, sequence: self.sequence, bytes });
    }

    /// Reports the relays that became candidates or stopped being candidates.
    fn report_candidates(&mut self, effects: &mut Vec<Effect>) {
        for (relay, channel) in &mut self.channels {
            let candidate = channel.candidate();
            if candidate != channel.is_reported {
                channel.is_reported = candidate;
                effects.push(match (candidate, channel.round_trip) {
                    (true, Some(round_trip)) => Effect::RelayUsable { relay: *relay, round_trip },
                    _ => Effect::RelaySuspected { relay: *relay },
                });
            }
        }
    }
}
