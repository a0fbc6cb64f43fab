//! Ranks the relays that a circuit can fail over to. Voluntary moves are decided for the whole pair, in `assignment`.

use core::time::Duration;

use postroad_core::{collect::StableSort, time::MonotonicTime};

use super::{Circuit, Effect, MoveReason, channel::Channel};
use crate::{id::NodeId, limits::REORDER_DELAY_MAX};

/// A relay's rank as a failover target. The lowest rank wins, and the fields are in order of importance.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct RelayRank {
    /// No probe through the relay has succeeded since acknowledgements stopped.
    pub silent: bool,
    /// The relay is draining, is penalized, or is not known to carry packets of the circuit's size.
    pub last_resort: bool,
    /// The relay shares a failure domain with the current relay.
    pub shares_domain: bool,
    /// The round trip of its probes.
    pub round_trip: Option<Duration>,
    pub relay: NodeId,
    /// Whether the relay can carry the circuit at all. This is checked before ranking.
    pub candidate: bool,
}

impl Circuit {
    /// Describes the current and next relay, for example `n7: 4.1 ms, next n9 9.8 ms`.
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

    /// Returns how long to delay the first packets on a faster path, so that they do not overtake packets on the slower
    /// path.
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

    /// The relay that would take over from `from`, excluding last resorts.
    pub(super) fn best_regular(&self, now: MonotonicTime, from: NodeId) -> Option<NodeId> {
        self.candidates(now, Some(from)).into_iter().find(|rank| !rank.last_resort).map(|rank| rank.relay)
    }

    /// Returns the relays that could take over from `from`, best first. In order of importance, a relay should have
    /// responded since acknowledgements stopped, carry the circuit's packet size, be in another failure domain, and be
    /// close.
    pub(super) fn candidates(&self, now: MonotonicTime, from: Option<NodeId>) -> Vec<RelayRank> {
        let any = !self.connected && !self.channels.values().any(Channel::candidate);
        let mut ranks: Vec<RelayRank> = self
            .channels
            .iter()
            .filter(|(relay, channel)| {
                // During the handshake there has been little time to probe, so any open channel is worth trying.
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

    /// Returns every relay's rank for the next failover, ordered by relay.
    #[must_use]
    pub fn ranks(&self, now: MonotonicTime) -> Vec<RelayRank> {
        let from = self.path.relay;
        self.channels.iter().map(|(relay, channel)| self.rank(now, from, *relay, channel)).collect()
    }

    pub(super) fn last_resort(&self, now: MonotonicTime, channel: &Channel) -> bool {
        channel.is_penalized(now) || channel.avoided || channel.too_small || channel.carried_bytes < self.packet_bytes
    }

    /// Leaves a relay that is draining or drops large packets, as soon as a healthy relay is available.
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
            self.initiate_move(now, to, reason, effects);
        }
    }
}
