//! Which relay a circuit takes when it must leave its own. Moves by choice are the pair's, in `assignment`.

use core::time::Duration;

use postroad_core::{collect::StableSort, time::MonotonicTime};

use super::{Circuit, Effect, MoveReason, channel::Channel};
use crate::{id::NodeId, limits::REORDER_DELAY_MAX};

/// How a relay compares in a choice; the lowest rank is chosen. The fields are in the order of their importance.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct RelayRank {
    /// Nothing has come back over it since the silence began.
    pub silent: bool,
    /// It drains, or is too small for the circuit's packets.
    pub last_resort: bool,
    /// It shares a failure domain with the present relay.
    pub shares_domain: bool,
    /// The round trip of its probes.
    pub round_trip: Option<Duration>,
    pub relay: NodeId,
    /// Whether it may carry the circuit at all, which is checked first.
    pub candidate: bool,
}

impl Circuit {
    /// The choice, for people: `n7: 4.1 ms, next n9 9.8 ms`.
    #[must_use]
    pub fn describe_choice(&self, now: MonotonicTime) -> String {
        let describe = |duration: Option<Duration>| {
            duration.map_or_else(|| "unmeasured".into(), |duration| format!("{:.1} ms", duration.as_secs_f64() * 1e3))
        };
        let Some(relay) = self.path.relay else { return "no relay".into() };
        let mine = self.channels.get(&relay).and_then(|channel| channel.round_trip);
        let next = self
            .best(now, Some(relay))
            .and_then(|next| self.channels.get(&next).map(|channel| (next, channel.round_trip)));
        match next {
            Some((next, round_trip)) => format!("{relay}: {}, next {next} {}", describe(mine), describe(round_trip)),
            None => format!("{relay}: {}, no other", describe(mine)),
        }
    }

    /// How long the first packets of a faster path wait so that they do not overtake those of the slower one.
    pub(super) fn reorder_delay(&self, from: Option<NodeId>, to: Option<NodeId>) -> Duration {
        let round_trip = |relay: Option<NodeId>| {
            relay.and_then(|relay| self.channels.get(&relay)).and_then(|channel| channel.round_trip)
        };
        match (round_trip(from), round_trip(to)) {
            (Some(old), Some(new)) => (old.saturating_sub(new) / 2).min(REORDER_DELAY_MAX),
            _ => Duration::ZERO,
        }
    }

    /// The relay that would take over from `from`.
    pub(super) fn best(&self, now: MonotonicTime, from: Option<NodeId>) -> Option<NodeId> {
        self.candidates(now, from).first().map(|rank| rank.relay)
    }

    /// The relay that would take over from `from` and is no last resort.
    pub(super) fn best_regular(&self, now: MonotonicTime, from: NodeId) -> Option<NodeId> {
        self.candidates(now, Some(from)).into_iter().find(|rank| !rank.last_resort).map(|rank| rank.relay)
    }

    /// The relays that could take over from `from`, the best first. What counts is, in this order: proven since the
    /// silence began, able to carry the circuit's packets, in another failure domain, near.
    pub(super) fn candidates(&self, now: MonotonicTime, from: Option<NodeId>) -> Vec<RelayRank> {
        let any = !self.connected && !self.channels.values().any(Channel::candidate);
        let mut ranks: Vec<RelayRank> = self
            .channels
            .iter()
            .filter(|(relay, channel)| {
                // During the handshake there was hardly time to prove anything: any open channel is worth a try.
                Some(**relay) != from && (channel.candidate() || (any && channel.connected))
            })
            .map(|(relay, channel)| self.rank(now, from, *relay, channel))
            .collect();
        ranks.stable_sort();
        ranks
    }

    fn rank(&self, now: MonotonicTime, from: Option<NodeId>, relay: NodeId, channel: &Channel) -> RelayRank {
        let shares = from.and_then(|from| self.channels.get(&from)).map(|channel| &channel.shares);
        RelayRank {
            last_resort: self.last_resort(now, channel),
            shares_domain: shares.is_some_and(|shares| shares.contains(&relay)),
            silent: self.failure_detector.waited > Duration::ZERO
                && channel.proven() < Some(self.failure_detector.since),
            round_trip: channel.round_trip,
            relay,
            candidate: channel.candidate(),
        }
    }

    /// The rank of every relay in the next choice, in order of relays.
    #[must_use]
    pub fn ranks(&self, now: MonotonicTime) -> Vec<RelayRank> {
        let from = self.path.relay;
        self.channels.iter().map(|(relay, channel)| self.rank(now, from, *relay, channel)).collect()
    }

    pub(super) fn last_resort(&self, now: MonotonicTime, channel: &Channel) -> bool {
        channel.is_penalized(now) || channel.avoided || channel.too_small || channel.carried_bytes < self.packet_bytes
    }

    /// Leaves a relay that drains, or is too small for the circuit's packets, as soon as a regular one is available.
    pub(super) fn leave_last_resort(&mut self, now: MonotonicTime, effects: &mut Vec<Effect>) {
        let Some(relay) = self.path.relay else { return };
        if !self.connected || self.has_no_relay {
            return;
        }
        let Some(current) = self.channels.get(&relay) else { return };
        if !current.avoided && !current.too_small {
            return;
        }
        let reason = if current.avoided { MoveReason::Draining } else { MoveReason::TooSmall };
        if let Some(to) = self.best_regular(now, relay) {
            self.take(now, to, reason, effects);
        }
    }
}
