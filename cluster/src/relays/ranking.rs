//! Ranks the relays of a large pool, to decide which ones get a pair's channels.

use core::time::Duration;

use postroad_core::{behavior::Turn, collect::StableSort};

use crate::{
    failure_domain::{FailureDomain, Independence},
    id::NodeId,
    relays::assignment::{is_near, is_near_enough},
};

/// A relay as seen by the dialing end of a pair.
#[derive(Clone, Copy, Debug)]
pub struct RankedRelay<'a> {
    pub relay: NodeId,
    /// The session's typical round-trip time, or `None` without a session.
    pub distance: Option<Duration>,
    /// Whether it takes new connections of the pair.
    pub is_usable: bool,
    pub domain: &'a FailureDomain,
    /// Whether it runs on a control node.
    pub is_local: bool,
}

/// Ranks the relays, best first: usable before unusable, then near before far. A hash of the pair orders equally near
/// relays, so pairs are spread across them and losing a relay affects only its own pairs (RP-13).
///
/// The first `channels` relays get a channel. `before` is the previous order, whose top relays are not displaced by
/// jitter (RP-12).
#[must_use]
pub fn rank(pair: [NodeId; 2], relays: &[RankedRelay<'_>], channels: usize, before: &[NodeId]) -> Vec<NodeId> {
    let held = &before[..channels.min(before.len())];
    let mut left = relays.to_vec();
    left.stable_sort_by_key(|ranked| hash(pair, ranked.relay));
    let mut order = Vec::new();
    while let Some(closest) = left.iter().filter(|ranked| ranked.is_usable).filter_map(|ranked| ranked.distance).min() {
        let is_next = |ranked: &mut RankedRelay<'_>| {
            let counts_as_near = if held.contains(&ranked.relay) { is_near_enough } else { is_near };
            ranked.is_usable && ranked.distance.is_some_and(|distance| counts_as_near(distance, closest))
        };
        order.extend(left.extract_if(.., is_next));
    }
    include_remote(&mut order, channels);
    include_another_domain(&mut order, channels);
    order.iter().chain(&left).map(|ranked| ranked.relay).collect()
}

/// Promotes a relay that is not a control node to the second-to-last channel, unless one already ranks that high
/// (RP-15).
fn include_remote(order: &mut [RankedRelay<'_>], channels: usize) {
    let last = channels.saturating_sub(2);
    if let Some(index) = order.iter().position(|ranked| !ranked.is_local).filter(|index| *index > last) {
        order[last..=index].rotate_right(1);
    }
}

/// Gives the last channel to a relay in a different failure domain from the first, unless another channel already has
/// one (RP-11).
fn include_another_domain(order: &mut [RankedRelay<'_>], channels: usize) {
    let Some(first) = order.first().map(|ranked| ranked.domain) else { return };
    let is_apart = |ranked: &RankedRelay<'_>| !matches!(first.independence(ranked.domain), Independence::Shares(_));
    if let Some(index) = order.iter().position(is_apart).filter(|index| channels > 1 && *index >= channels) {
        order[channels - 1..=index].rotate_right(1);
    }
}

fn hash(pair: [NodeId; 2], relay: NodeId) -> u64 {
    let mix = |random, node: &NodeId| Turn { random, ..Turn::default() }.random_below(node.0, u64::MAX);
    [pair[0], pair[1], relay].iter().fold(0, mix)
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;

    use super::*;

    const PAIR: [NodeId; 2] = [NodeId(100), NodeId(101)];

    /// Returns relays numbered from 1, with these distances in milliseconds.
    fn pool<'a>(distances: &[u64], domain: &'a FailureDomain) -> Vec<RankedRelay<'a>> {
        let relay = |(relay, ms): (u64, &u64)| RankedRelay {
            relay: NodeId(relay),
            distance: Some(Duration::from_millis(*ms)),
            is_usable: true,
            domain,
            is_local: false,
        };
        (1..).zip(distances).map(relay).collect()
    }

    fn sorted(relays: &[NodeId]) -> Vec<u64> {
        let mut relays: Vec<u64> = relays.iter().map(|relay| relay.0).collect();
        relays.sort_unstable();
        relays
    }

    #[test]
    fn nearby_relays_rank_first_and_unusable_relays_last() {
        let domain = FailureDomain::default();
        let mut relays = pool(&[90, 10, 40, 11, 42, 12, 1, 1], &domain);
        relays[6].is_usable = false;
        relays[7].distance = None;
        let order = rank(PAIR, &relays, 4, &[]);
        let groups = [&order[..3], &order[3..5], &order[5..6], &order[6..]].map(sorted);
        assert_eq!(groups, [vec![2, 4, 6], vec![3, 5], vec![1], vec![7, 8]]);
    }

    #[test]
    fn pairs_spread_evenly_and_losing_a_relay_preserves_the_order_of_the_rest() {
        let domain = FailureDomain::default();
        let relays = pool(&[10; 30], &domain);
        let mut pairs_of = BTreeMap::<NodeId, usize>::new();
        for pair in (0..4_000).map(|link| [NodeId(31 + link / 8), NodeId(32 + link / 8 + link % 8)]) {
            let mut order = rank(pair, &relays, 4, &[]);
            for relay in &order[..2] {
                *pairs_of.entry(*relay).or_default() += 1;
            }
            order.retain(|relay| *relay != NodeId(1));
            assert_eq!(rank(pair, &relays[1..], 4, &[]), order);
        }
        assert!(pairs_of.len() == 30 && pairs_of.values().all(|pairs| (200..340).contains(pairs)), "{pairs_of:?}");
    }

    // RP-13, with `pairs_spread_over_pool_and_replacing_a_relay_moves_only_its_own_pairs`.
    #[test]
    fn unmeasured_relays_are_ranked_by_consistent_hashing() {
        let domain = FailureDomain::default();
        let mut relays = pool(&[0; 8], &domain);
        for relay in &mut relays {
            relay.distance = None;
        }
        let backwards: Vec<_> = relays.iter().rev().copied().collect();
        let mut taken = 0;
        for pair in (0..800).map(|peer| [NodeId(100), NodeId(101 + peer)]) {
            let mut order = rank(pair, &relays, 4, &[]);
            assert_eq!(rank(pair, &backwards, 4, &[]), order);
            taken += usize::from(order[0] == NodeId(8));
            order.retain(|relay| *relay != NodeId(8));
            assert_eq!(rank(pair, &relays[..7], 4, &[]), order);
        }
        assert!((70..130).contains(&taken), "the eighth relay is the first of {taken} of 800 pairs");
    }

    #[test]
    fn one_non_control_relay_gets_a_channel_even_if_distant() {
        let domain = FailureDomain::default();
        let mut relays = pool(&[1, 1, 1, 1, 1, 80, 30], &domain);
        relays[..5].iter_mut().for_each(|relay| relay.is_local = true);
        assert_eq!(rank(PAIR, &relays, 4, &[])[2], NodeId(7));
    }

    #[test]
    fn a_relay_keeps_its_channel_until_it_is_much_farther() {
        let domain = FailureDomain::default();
        let mut relays = pool(&[10; 8], &domain);
        let before = rank(PAIR, &relays, 4, &[]);
        for (ms, keeps) in [(14, true), (16, false)] {
            relays[before[0].0 as usize - 1].distance = Some(Duration::from_millis(ms));
            assert_eq!(rank(PAIR, &relays, 4, &before)[..4].contains(&before[0]), keeps, "{ms} ms");
        }
    }

    #[test]
    fn spare_relay_is_in_another_failure_domain_even_if_distant() {
        let domain = |power: &str| FailureDomain { power: power.parse().ok(), ..FailureDomain::default() };
        let here = domain("here");
        let there = domain("there");
        let mut relays = pool(&[1, 1, 1, 1, 1, 1, 80, 30], &here);
        relays[6].domain = &there;
        relays[7].domain = &there;
        let order = rank(PAIR, &relays, 4, &[]);
        assert_eq!((order[3], order[7]), (NodeId(8), NodeId(7)));
    }
}
