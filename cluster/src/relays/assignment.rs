//! Chooses the relays that carry new connections between a pair of nodes, and the circuit that serves each new flow.
//! Each choice comes with its reason.
//!
//! - `pair`: tracks a pair's assignment over time, and moves circuits to match it
//! - `probation`: how long a failed relay must stay healthy before it is assigned again
//! - `role`: the role and reason that `explain` shows for each relay

mod pair;
mod probation;
mod role;
#[cfg(test)]
mod timelines;

use core::{fmt, time::Duration};
use std::collections::{BTreeMap, BTreeSet};

use postroad_core::{collect::StableSort, time::MonotonicTime};
use serde::{Deserialize, Serialize};

pub use self::{
    pair::{Observation, PlacedCircuit, ProbeResult, RelayAssignment},
    probation::{Absence, Setbacks},
    role::{RatedRelay, RelayRole},
};
use crate::{
    id::{CircuitId, NodeId},
    limits::{
        NEARER_DURATION, NEARER_PERCENT, PATH_PROBE_INTERVAL, PATH_PROBE_PAIRS, PRIMARY_DURATION, PRIMARY_PERCENT,
        SPREAD_DEFAULT, SPREAD_MAX, TURN_DURATION, TURN_FLOWS_AHEAD_MAX,
    },
    relays::circuit::ChannelStatus,
};

/// One relay, viewed as a path between a pair of nodes.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct PairRelay {
    /// The round-trip time to the peer through this relay, if the last probe succeeded.
    pub round_trip: Option<Duration>,
    /// Why the relay is excluded from the pair's new connections, if it is.
    pub away: Option<RelayExclusion>,
    /// Relays that share a failure domain with it.
    pub shares: BTreeSet<NodeId>,
    /// Whether the relay already carries one of the pair's circuits. Choosing another equally close relay would cost an
    /// extra circuit.
    pub carries: bool,
    /// The relay's position in the pair's ranking, which breaks ties between equally close relays in a large pool.
    /// Always 0 in a small pool.
    pub place: usize,
    /// Whether it runs on a control node.
    pub is_local: bool,
    /// Whether the relay drops large packets, or recently forwarded probes but no data.
    pub is_impaired: bool,
}

impl PairRelay {
    fn is_up(&self) -> bool {
        self.round_trip.is_some() && self.away != Some(RelayExclusion::NoSession)
    }

    /// Returns the round-trip time if the relay can take the pair's new connections.
    fn usable(&self) -> Option<Duration> {
        if self.away.is_none() { self.round_trip } else { None }
    }
}

/// Why a relay is used for new connections only as a last resort. The variants are ordered from least to most severe.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub enum RelayExclusion {
    /// The relay recently rejected tunnels (RP-21).
    Refuses,
    /// Most nodes cannot reach the relay, even if this node can (RP-18).
    Unreachable,
    /// It is not ready yet (RP-7).
    Pending,
    /// The relay is draining (RP-40).
    Drains,
    /// It is stale for the link (RP-35).
    Stale,
    /// This node has no session with it.
    NoSession,
    /// No relay carries the circuit.
    NoRelay,
}

impl RelayExclusion {
    /// Returns a human-readable reason.
    #[must_use]
    pub const fn describe(self) -> &'static str {
        match self {
            Self::Refuses => "its relay recently rejected connections",
            Self::Unreachable => "most nodes cannot reach its relay",
            Self::Pending => "its relay is not ready yet",
            Self::Drains => "its relay is draining",
            Self::Stale => "its relay is stale for the link",
            Self::NoSession => "there is no session with its relay",
            Self::NoRelay => "no relay is available for it",
        }
    }
}

/// Returns the shortest round-trip time that the pair's circuits measured through each relay. The circuits share the
/// same path, so a longer measurement is either older or from a busier circuit.
pub fn round_trips(
    measured: impl IntoIterator<Item = (NodeId, Option<Duration>)>,
) -> BTreeMap<NodeId, Option<Duration>> {
    let mut shortest: BTreeMap<NodeId, Option<Duration>> = BTreeMap::new();
    for (relay, round_trip) in measured {
        let known = shortest.entry(relay).or_default();
        *known = known.iter().copied().chain(round_trip).min();
    }
    shortest
}

/// Like [`round_trips`], but uses only recent measurements. An idle circuit takes no measurements, and its stale value
/// must not hide a slowdown that a busy circuit sees.
pub fn recent_round_trips<'a>(
    channels: impl Iterator<Item = &'a ChannelStatus> + Clone,
) -> BTreeMap<NodeId, Option<Duration>> {
    let age = |channel: &ChannelStatus| channel.proven_age.filter(|_| channel.candidate);
    let newest = round_trips(channels.clone().map(|channel| (channel.relay, age(channel))));
    let is_recent = |channel: &ChannelStatus| {
        let ages = age(channel).zip(newest.get(&channel.relay).copied().flatten());
        ages.is_some_and(|(age, newest)| age <= newest + PATH_PROBE_INTERVAL * PATH_PROBE_PAIRS as u32)
    };
    round_trips(channels.map(|channel| (channel.relay, channel.round_trip.filter(|_| is_recent(channel)))))
}

/// Whether a relay with this round-trip time is close enough to share the primary role with the closest relay (RP-12).
pub(super) fn is_near(round_trip: Duration, closest: Duration) -> bool {
    round_trip <= closest + (closest * PRIMARY_PERCENT / 100).max(PRIMARY_DURATION)
}

/// Whether a relay keeps its role. It does until another relay is closer by both 30% and 5 ms (RP-12).
pub(super) fn is_near_enough(round_trip: Duration, closest: Duration) -> bool {
    round_trip < closest + (round_trip * NEARER_PERCENT / 100).max(NEARER_DURATION)
}

/// Chooses at most `spread` relays for a pair's new connections.
///
/// - The relays in `before` stay assigned unless another relay is much closer.
/// - Free slots go to the closest relays, preferring those in a separate failure domain.
/// - Much more distant relays are left out. As an exception, one chosen relay is not a control node whenever such a
///   relay is usable (RP-15).
///
/// Returns `before` if no relay is usable.
#[must_use]
pub fn assign_relays(before: &[NodeId], paths: &BTreeMap<NodeId, PairRelay>, spread: usize) -> Vec<NodeId> {
    let usable = || paths.iter().filter_map(|(relay, path)| Some((*relay, path, path.usable()?)));
    if usable().next().is_none() {
        return before.to_vec();
    }
    let mut chosen = Vec::new();
    fill(&mut chosen, before, &usable().collect::<Vec<_>>(), spread);
    let remote: Vec<_> = usable().filter(|(_, path, _)| !path.is_local).collect();
    if !remote.is_empty() && !remote.iter().any(|(relay, ..)| chosen.contains(relay)) {
        chosen.truncate(spread.saturating_sub(1));
        let count = chosen.len() + 1;
        fill(&mut chosen, before, &remote, count);
    }
    chosen.stable_sort();
    chosen
}

/// Adds the closest of `relays` to `chosen` until it has `count` entries.
fn fill(chosen: &mut Vec<NodeId>, before: &[NodeId], relays: &[(NodeId, &PairRelay, Duration)], count: usize) {
    let Some(closest) = relays.iter().map(|(.., round_trip)| *round_trip).min() else { return };
    let stays =
        |known: &&NodeId| relays.iter().any(|candidate| candidate.0 == **known && is_near_enough(candidate.2, closest));
    let free_slots = count.saturating_sub(chosen.len());
    chosen.extend(before.iter().filter(stays).take(free_slots));
    while chosen.len() < count {
        let free = relays.iter().filter(|(relay, _, duration)| !chosen.contains(relay) && is_near(*duration, closest));
        let shared = |path: &PairRelay| chosen.iter().any(|relay| path.shares.contains(relay));
        let ranked = free.map(|(relay, path, duration)| (shared(path), path.place, !path.carries, *duration, *relay));
        let Some((.., next)) = ranked.min() else { break };
        chosen.push(next);
    }
}

/// Returns the number of relays that take a pair's new connections, which is the largest spread of its links. Circuits
/// belong to the pair rather than to a link, so a link may use more relays than it asked for, but never fewer.
#[must_use]
pub fn pair_spread(links: impl IntoIterator<Item = u8>) -> usize {
    links.into_iter().max().unwrap_or(SPREAD_DEFAULT).clamp(1, SPREAD_MAX).into()
}

/// A circuit that could serve a new flow.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct CircuitCandidate {
    pub circuit: CircuitId,
    /// The relay that carries it.
    pub relay: Option<NodeId>,
    /// The round-trip time through that relay, as computed by [`round_trips`].
    pub round_trip: Option<Duration>,
    /// Why that relay is excluded from new connections, if it is.
    pub away: Option<RelayExclusion>,
    /// The number of flows that the circuit already carries.
    pub flows: u64,
    /// Whether one of the circuit's flows ended very recently.
    pub has_just_ended_flow: bool,
}

/// The circuit that serves a new flow.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct CircuitChoice {
    pub circuit: CircuitId,
    /// Its relay, which is tried first.
    pub relay: Option<NodeId>,
    pub why: CircuitChoiceReason,
}

/// Why a circuit was chosen for a flow.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum CircuitChoiceReason {
    /// It is the only circuit through a relay that takes new connections.
    Only,
    /// It had the fewest flows of the eligible circuits.
    Fewest {
        /// The number of eligible circuits.
        of: usize,
    },
    /// No circuit goes through a relay that takes new connections, so this one is the last resort.
    LastResort(RelayExclusion),
    /// Flows are short-lived, so circuits are used in rotation, and it was this circuit's turn.
    Turn {
        /// The number of circuits in the rotation.
        of: usize,
    },
}

impl fmt::Display for CircuitChoiceReason {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Only => f.write_str("the only circuit whose relay accepts new connections"),
            Self::Fewest { of } => write!(f, "the least loaded of {of} circuits over nearby relays"),
            Self::Turn { of } => write!(f, "round-robin for short flows among {of} circuits over nearby relays"),
            Self::LastResort(exclusion) => {
                write!(f, "no circuit has a relay that accepts new connections: {}", exclusion.describe())
            }
        }
    }
}

/// Chooses the circuit for a new flow.
///
/// Among the circuits through nearby relays that take new connections, the one with the fewest flows wins. If there is
/// no such circuit, the one with the least severe exclusion wins.
///
/// While flows open and close in quick succession, the circuits rotate in time slices instead. This balances the relays
/// just as well, and lets flows that open together share packets.
#[must_use]
pub fn choose_circuit(now: MonotonicTime, candidates: &[CircuitCandidate]) -> Option<CircuitChoice> {
    let good = |candidate: &&CircuitCandidate| candidate.away.is_none();
    let closest = candidates.iter().filter(good).filter_map(|candidate| candidate.round_trip).min();
    // A circuit that has just moved has no measurement yet, and counts as near.
    let near = |candidate: &CircuitCandidate| {
        candidate.round_trip.zip(closest).is_none_or(|(duration, closest)| is_near_enough(duration, closest))
    };
    let rank = |candidate: &&CircuitCandidate| {
        (candidate.away, !near(candidate), candidate.flows, candidate.round_trip, candidate.circuit)
    };
    let chosen = candidates.iter().min_by_key(rank)?;
    let eligible = || candidates.iter().filter(good).filter(|candidate| near(candidate));
    let of = eligible().count();
    if of > 1
        && eligible().any(|candidate| candidate.has_just_ended_flow)
        && let Some(next) = eligible().nth((now.0 / TURN_DURATION.as_nanos() as u64) as usize % of)
        && next.flows <= chosen.flows + TURN_FLOWS_AHEAD_MAX
    {
        return Some(CircuitChoice { circuit: next.circuit, relay: next.relay, why: CircuitChoiceReason::Turn { of } });
    }
    let why = match (chosen.away, of) {
        (Some(exclusion), _) => CircuitChoiceReason::LastResort(exclusion),
        (None, 1) => CircuitChoiceReason::Only,
        (None, of) => CircuitChoiceReason::Fewest { of },
    };
    Some(CircuitChoice { circuit: chosen.circuit, relay: chosen.relay, why })
}

#[cfg(test)]
mod tests {
    use super::*;

    fn paths(list: &[(u64, u64)]) -> BTreeMap<NodeId, PairRelay> {
        let path = |ms| PairRelay { round_trip: Some(Duration::from_millis(ms)), ..PairRelay::default() };
        list.iter().map(|(relay, ms)| (NodeId(*relay), path(*ms))).collect()
    }

    fn chosen(before: &[u64], paths: &BTreeMap<NodeId, PairRelay>, spread: usize) -> Vec<u64> {
        let before: Vec<NodeId> = before.iter().map(|relay| NodeId(*relay)).collect();
        assign_relays(&before, paths, spread).iter().map(|relay| relay.0).collect()
    }

    // The closest `spread` relays are chosen, and jitter does not change the choice.
    //
    // RP-12, with `move_needs_a_30_percent_and_5_ms_gain_and_ignores_missing_samples` and
    // `packet_loss_and_jitter_cause_no_failover`.
    #[test]
    fn closest_relays_are_assigned_and_stay_assigned_despite_jitter() {
        let three = paths(&[(1, 10), (2, 12), (3, 11)]);
        assert_eq!(chosen(&[], &three, 2), [1, 3]);
        assert_eq!(chosen(&[], &three, 8), [1, 2, 3]);
        assert_eq!(chosen(&[1, 2], &three, 2), [1, 2], "assigned relays should stay assigned");
        assert_eq!(chosen(&[], &paths(&[(1, 10), (2, 30)]), 2), [1], "a distant relay should only be a spare");
        for (closest, other, count) in [(100, 120, 2), (100, 121, 1), (5, 8, 2), (5, 9, 1)] {
            assert_eq!(
                chosen(&[], &paths(&[(1, closest), (2, other)]), 2).len(),
                count,
                "the tolerance is 20% or 3 ms"
            );
        }
        assert_eq!(chosen(&[1], &paths(&[(1, 100), (2, 75)]), 1), [1], "25% closer is not enough to switch");
        assert_eq!(chosen(&[1], &paths(&[(1, 100), (2, 69)]), 1), [2], "31% and 31 ms closer should switch");
        assert_eq!(chosen(&[1], &paths(&[(1, 8), (2, 4)]), 1), [1], "4 ms closer is not enough to switch");
        assert_eq!(chosen(&[1, 2], &BTreeMap::new(), 2), [1, 2], "without measurements nothing changes");
    }

    // A circuit that was dialed while the machine was busy, and has been idle since, keeps an inflated round-trip time.
    #[test]
    fn relay_round_trip_is_the_minimum_over_all_circuits() {
        let ms = |ms| Some(Duration::from_millis(ms));
        let measured = [(1, ms(14)), (1, ms(1)), (1, None), (2, None), (3, ms(2))];
        let shortest = round_trips(measured.map(|(relay, duration)| (NodeId(relay), duration)));
        assert_eq!(shortest, [(NodeId(1), ms(1)), (NodeId(2), None), (NodeId(3), ms(2))].into());
    }

    // The next relay is chosen from a different failure domain if possible.
    //
    // RP-11, with `closest_relays_are_assigned_and_stay_assigned_despite_jitter`,
    // `relay_round_trip_is_the_minimum_over_all_circuits` and
    // `spare_relay_is_in_another_failure_domain_even_if_distant`.
    #[test]
    fn assigned_relays_are_independent_where_possible() {
        let mut three = paths(&[(1, 10), (2, 10), (3, 12)]);
        for (relay, other) in [(1, 2), (2, 1)] {
            three.get_mut(&NodeId(relay)).unwrap().shares.insert(NodeId(other));
        }
        assert_eq!(chosen(&[], &three, 2), [1, 3]);
        assert_eq!(chosen(&[], &three, 3), [1, 2, 3]);
    }

    #[test]
    fn excluded_relays_are_not_assigned() {
        for exclusion in [
            RelayExclusion::Refuses,
            RelayExclusion::Unreachable,
            RelayExclusion::Pending,
            RelayExclusion::Drains,
            RelayExclusion::Stale,
            RelayExclusion::NoSession,
        ] {
            let mut two = paths(&[(1, 10), (2, 10)]);
            two.get_mut(&NodeId(1)).unwrap().away = Some(exclusion);
            assert_eq!(chosen(&[1], &two, 2), [2], "{exclusion:?}");
        }
        let mut unproven = paths(&[(1, 10), (2, 10)]);
        unproven.get_mut(&NodeId(1)).unwrap().round_trip = None;
        assert_eq!(chosen(&[], &unproven, 2), [2]);
    }

    #[test]
    fn pair_uses_the_largest_spread_of_its_links() {
        for (links, spread) in [(&[][..], 2), (&[1], 1), (&[1, 4, 2], 4), (&[8, 8], 8), (&[200], 8), (&[0], 1)] {
            assert_eq!(pair_spread(links.iter().copied()), spread, "{links:?}");
        }
    }

    fn candidate(circuit: u64, ms: u64, exclusion: Option<RelayExclusion>, flows: u64) -> CircuitCandidate {
        let round_trip = Some(Duration::from_millis(ms));
        CircuitCandidate {
            circuit: CircuitId(circuit),
            relay: Some(NodeId(circuit)),
            round_trip,
            away: exclusion,
            flows,
            has_just_ended_flow: false,
        }
    }

    #[test]
    fn chooses_the_least_loaded_nearby_circuit_and_gives_a_reason() {
        let why = |list: &[CircuitCandidate]| {
            choose_circuit(MonotonicTime::ZERO, list).map(|served| (served.circuit.0, served.why))
        };
        assert_eq!(why(&[]), None);
        assert_eq!(why(&[candidate(1, 10, None, 5)]), Some((1, CircuitChoiceReason::Only)));
        let two = [candidate(1, 10, None, 5), candidate(2, 11, None, 4)];
        assert_eq!(why(&two), Some((2, CircuitChoiceReason::Fewest { of: 2 })));
        let far = [candidate(1, 10, None, 500), candidate(2, 40, None, 0)];
        assert_eq!(why(&far), Some((1, CircuitChoiceReason::Only)), "a distant relay should be ignored");
        let drains = [candidate(1, 10, Some(RelayExclusion::Drains), 0), candidate(2, 40, None, 9)];
        assert_eq!(why(&drains), Some((2, CircuitChoiceReason::Only)));
        let none =
            [candidate(1, 10, Some(RelayExclusion::Stale), 0), candidate(2, 40, Some(RelayExclusion::Refuses), 9)];
        assert_eq!(why(&none), Some((2, CircuitChoiceReason::LastResort(RelayExclusion::Refuses))));
        let moved = [CircuitCandidate { round_trip: None, ..candidate(1, 0, None, 0) }, candidate(2, 4, None, 1)];
        assert_eq!(why(&moved), Some((1, CircuitChoiceReason::Fewest { of: 2 })));
    }

    #[test]
    fn short_flows_rotate_over_circuits_unless_one_has_far_more_flows() {
        let at = |turn: u32, flows: u64| {
            let busy = CircuitCandidate { has_just_ended_flow: true, ..candidate(1, 10, None, flows) };
            let list = [busy, candidate(2, 11, None, 0), candidate(3, 40, None, 0)];
            let choice = choose_circuit(MonotonicTime::ZERO.saturating_add(TURN_DURATION * turn), &list).unwrap();
            (choice.circuit.0, choice.why)
        };
        let turn = CircuitChoiceReason::Turn { of: 2 };
        assert_eq!([at(0, 8), at(1, 8), at(2, 8)], [(1, turn), (2, turn), (1, turn)]);
        assert_eq!(at(0, TURN_FLOWS_AHEAD_MAX + 1), (2, CircuitChoiceReason::Fewest { of: 2 }));
    }

    // Otherwise the pair would keep its first circuit in addition to `spread` others for as long as that circuit is in
    // use.
    #[test]
    fn prefers_a_nearby_relay_that_already_carries_a_circuit() {
        let mut four = paths(&[(1, 10), (2, 12), (3, 11), (4, 40)]);
        for relay in [2, 4] {
            four.get_mut(&NodeId(relay)).unwrap().carries = true;
        }
        assert_eq!(chosen(&[], &four, 2), [1, 2]);
    }

    #[test]
    fn assignment_respects_the_spread_and_includes_a_non_control_relay() {
        let mut four = paths(&[(1, 10), (2, 10), (3, 50), (4, 60)]);
        for relay in [1, 2] {
            four.get_mut(&NodeId(relay)).unwrap().is_local = true;
        }
        assert_eq!([1, 2, 3].map(|spread| chosen(&[], &four, spread)), [vec![3], vec![1, 3], vec![1, 2, 3]]);
        assert_eq!(chosen(&[2, 4], &four, 2), [2, 4], "jitter must not unassign the non-control relay");
    }

    #[test]
    fn flapping_relay_does_not_change_the_assignment() {
        let one = paths(&[(1, 10)]);
        let both = paths(&[(1, 10), (2, 11)]);
        let mut assignment = RelayAssignment::default();
        let mut check = |paths: &BTreeMap<NodeId, PairRelay>| {
            assignment.update(paths, 2);
            assignment.chosen().iter().map(|relay| relay.0).collect::<Vec<u64>>()
        };
        assert_eq!([&one; 3].map(&mut check), [vec![], vec![], vec![1]], "three consecutive checks must agree");
        for _ in 0..10 {
            assert_eq!((check(&both), check(&one)), (vec![1], vec![1]));
        }
        assert_eq!([&both; 3].map(&mut check), [vec![1], vec![1], vec![1, 2]]);
    }

    #[test]
    fn stale_round_trip_of_an_idle_circuit_does_not_mask_higher_latency() {
        let channel = |ms, age_seconds| ChannelStatus {
            relay: NodeId(1),
            candidate: true,
            connected: true,
            avoided: false,
            round_trip: Some(Duration::from_millis(ms)),
            proven_age: Some(Duration::from_secs(age_seconds)),
            carried_bytes: 0,
            too_small: false,
            is_penalized: false,
        };
        for (idle_seconds, ms) in [(3, 10), (60, 80)] {
            let found = recent_round_trips([channel(10, idle_seconds), channel(80, 1)].iter());
            assert_eq!(found[&NodeId(1)], Some(Duration::from_millis(ms)));
        }
    }
}
