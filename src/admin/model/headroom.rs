//! The capacity check of `relay test`: whether the remaining relays could carry the load if any one relay failed
//! (RP-70).

use std::{cmp::Reverse, collections::BTreeMap};

use postroad_actors::relays::status::{Relay, RelayState};
pub use postroad_api::types::{LoadRequest, MeasuredLoad};
use postroad_cluster::{printable::some, refusal::code};
use serde::{Deserialize, Serialize};

use super::{
    node_stats::{NodeStats, SessionStats},
    overview::{NodeCard, Overview},
};

/// A relay is reported as overloaded after this many load-related rejections, if they are also 1% of its tunnels.
const OVERLOAD_REJECTIONS: u64 = 10;

/// The relays' forwarding capacity.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Bandwidth {
    Unknown,
    /// The capacity of each relay as given by the operator, in bits per second.
    Given(u64),
    /// Measured capacities, by relay name.
    Measured(BTreeMap<String, MeasuredLoad>),
}

impl Bandwidth {
    fn measured(&self, relay: &Relay) -> Option<&MeasuredLoad> {
        if let Self::Measured(all) = self { all.get(&relay.name) } else { None }
    }

    fn bits_per_second(&self, relay: &Relay) -> Option<u64> {
        if let Self::Given(bits) = self {
            return Some(*bits);
        }
        self.measured(relay)?.bits_per_second.values().copied().reduce(u64::saturating_add)
    }
}

/// One relay, and the impact of losing it.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct RelayHeadroom {
    pub relay: String,
    pub state: RelayState,
    /// How many of the measuring nodes reach it.
    pub reached_by: usize,
    /// The longest round-trip time from any of those nodes, in microseconds.
    pub round_trip_us: Option<u64>,
    /// Its current throughput in bits per second, or `None` until there are two reports to compare.
    pub bits_per_second: Option<u64>,
    /// Its given or measured capacity, in bits per second.
    pub bandwidth_bits_per_second: Option<u64>,
    /// The worst-case successor. Among the ready relays that all of this relay's nodes can reach, it has the least
    /// spare capacity. Failover does not take load into account.
    pub successor: Option<String>,
    /// The successor's throughput after taking over.
    pub successor_bits_per_second: Option<u64>,
    /// The successor's remaining capacity in percent. It is negative if the load does not fit.
    pub headroom_percent: Option<i64>,
}

/// The result of `relay test`.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct PoolTest {
    /// Whether the pool could absorb the loss of any one ready relay.
    pub passed: bool,
    /// The nodes that took part in the measurement.
    pub nodes: Vec<String>,
    /// How many ready relays all of those nodes reach, which is the largest useful spread.
    pub largest_spread: usize,
    pub relays: Vec<RelayHeadroom>,
    /// What to do, most urgent first.
    pub advice: Vec<String>,
}

fn session<'a>(node: &'a NodeStats, relay: &Relay) -> Option<&'a SessionStats> {
    node.ways.iter().find(|session| session.relay == relay.id && session.up)
}

fn card<'a>(overview: &'a Overview, relay: &Relay) -> Option<&'a NodeCard> {
    overview.cards.iter().find(|card| card.id == relay.id)
}

/// Evaluates the relay pool based on the sessions of `nodes`.
pub fn test(overview: &Overview, nodes: &[&NodeStats], bandwidth: &Bandwidth) -> PoolTest {
    let all = &overview.relays.list;
    let ready = || all.iter().filter(|relay| relay.state == RelayState::Ready);
    let load = |relay: &Relay| Some(card(overview, relay)?.heard.forwards?.saturating_mul(8));
    let headroom = |relay: &Relay| {
        let users = || nodes.iter().filter_map(|node| Some((*node, session(node, relay)?)));
        let holds = |other: &&Relay| other.id != relay.id && users().all(|(node, _)| session(node, other).is_some());
        let together = |other: &Relay| Some(load(other)?.saturating_add(load(relay)?));
        let left = |other: &Relay| {
            let used_percent = together(other)?.saturating_mul(100).div_ceil(bandwidth.bits_per_second(other)?.max(1));
            Some(100 - used_percent.min(10_000).cast_signed())
        };
        // Unknown headroom counts as the lowest.
        let successor = ready().filter(holds).min_by_key(|other| (left(other), Reverse(load(other))));
        RelayHeadroom {
            relay: relay.name.clone(),
            state: relay.state,
            reached_by: users().count(),
            round_trip_us: users().filter_map(|(_, session)| session.round_trip_us).max(),
            bits_per_second: load(relay),
            bandwidth_bits_per_second: bandwidth.bits_per_second(relay),
            successor: successor.map(|other| other.name.clone()),
            successor_bits_per_second: successor.and_then(together),
            headroom_percent: successor.and_then(left),
        }
    };
    let relays: Vec<RelayHeadroom> = all.iter().map(headroom).collect();
    let in_service = relays.iter().filter(|relay| relay.state == RelayState::Ready);
    let shortfalls: Vec<String> =
        in_service.filter_map(|relay| explain_shortfall(relay, *bandwidth != Bandwidth::Unknown)).collect();
    let passed = shortfalls.is_empty() && ready().next().is_some();
    let failures = all.iter().filter_map(|relay| failure(relay, nodes));
    let unmeasured = all.iter().flat_map(|relay| unmeasured(relay, bandwidth));
    let refusals = all.iter().filter_map(|relay| refusals(relay, card(overview, relay)?.current()?));
    PoolTest {
        passed,
        nodes: nodes.iter().map(|node| node.name.clone()).collect(),
        largest_spread: ready().filter(|relay| nodes.iter().all(|node| session(node, relay).is_some())).count(),
        advice: failures.chain(unmeasured).chain(shortfalls).chain(refusals).collect(),
        relays,
    }
}

/// Explains why the pool could not absorb the loss of a relay.
fn explain_shortfall(relay: &RelayHeadroom, knows_bandwidth: bool) -> Option<String> {
    let name = &relay.relay;
    let Some(successor) = &relay.successor else {
        return Some(format!(
            "No other ready relay is reachable from all the nodes that use {name}. Open their firewalls, or add a \
             relay: postroad relay add NAME --advertise HOST:PORT"
        ));
    };
    match relay.headroom_percent {
        Some(..0) => Some(format!(
            "{successor} could not handle the additional load of {name}. Give it more bandwidth, or add a relay"
        )),
        None if knows_bandwidth => Some(format!(
            "The load of {name} or the spare capacity of {successor} is unknown. See why: postroad diagnose"
        )),
        _ => None,
    }
}

fn failure(relay: &Relay, nodes: &[&NodeStats]) -> Option<String> {
    let missing = some(nodes.iter().filter(|node| session(node, relay).is_none()).map(|node| &node.name));
    (!missing.is_empty()).then(|| {
        let name = &relay.name;
        format!(
            "{name} is unreachable from {missing}. Fix this before you rebalance or increase a spread: postroad \
             diagnose"
        )
    })
}

fn unmeasured(relay: &Relay, bandwidth: &Bandwidth) -> Vec<String> {
    let failures = bandwidth.measured(relay).into_iter().flat_map(|measured| &measured.failures);
    failures.map(|(node, why)| format!("{node} could not send load through {}: {why}", relay.name)).collect()
}

fn refusals(relay: &Relay, own: &NodeStats) -> Option<String> {
    let service = own.relay.as_ref()?;
    let under_load = [code::RELAY_OVERLOADED, code::TOO_MANY, code::ACTOR_BUSY, code::ACTOR_TIMEOUT];
    let refused = under_load.iter().filter_map(|code| service.refused.get(code.as_str()));
    let refused = refused.fold(0_u64, |sum, count| sum.saturating_add(*count));
    (refused >= OVERLOAD_REJECTIONS.max(service.admitted / 100)).then(|| {
        let name = &relay.name;
        format!("{name} rejected {refused} requests under load. Give it more CPU and memory, or add a relay")
    })
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::model::diagnosis::tests::{cut, fleet, stats};

    fn tested(overview: &Overview, from: &[&str], bandwidth: Option<u64>) -> PoolTest {
        tested_with(overview, from, &bandwidth.map_or(Bandwidth::Unknown, Bandwidth::Given))
    }

    fn tested_with(overview: &Overview, from: &[&str], bandwidth: &Bandwidth) -> PoolTest {
        let nodes = overview.cards.iter().filter(|card| from.contains(&card.name.as_str()));
        test(overview, &nodes.filter_map(NodeCard::current).collect::<Vec<_>>(), bandwidth)
    }

    // RP-70, with `frequent_rejections_suggest_more_resources_or_another_relay` and
    // `load_test_measures_relay_bandwidth_without_closing_flows`.
    #[test]
    fn one_remaining_relay_must_handle_nodes_and_load_of_lost_relay() {
        let mut overview = fleet();
        for (card, bytes) in overview.cards.iter_mut().zip([1_000, 4_000, 2_000]) {
            card.heard.forwards = Some(bytes);
        }
        let roomy = tested(&overview, &["web", "db"], Some(64_000));
        let headroom: Vec<_> =
            roomy.relays.iter().map(|relay| (relay.successor.as_deref(), relay.headroom_percent)).collect();
        assert_eq!(headroom, [(Some("fra"), Some(37)), (Some("par"), Some(25)), (Some("fra"), Some(25))]);
        assert_eq!((roomy.passed, roomy.largest_spread, roomy.advice.len()), (true, 3, 0));
        let tight = tested(&overview, &["web", "db"], Some(40_000));
        assert!(
            !tight.passed && tight.advice[0].starts_with("par could not handle the additional load of fra"),
            "{tight:?}"
        );

        cut(&mut overview, "web", "ams", "no answer");
        cut(&mut overview, "db", "par", "no answer");
        let split = tested(&overview, &["web", "db"], None);
        assert_eq!((split.passed, split.largest_spread, &split.relays[1].successor), (false, 1, &None));
        assert!(split.advice[0].contains("ams is unreachable from web. Fix this before you rebalance"), "{split:?}");
        assert!(tested(&overview, &["web"], None).passed, "only the chosen nodes count");
    }

    #[test]
    fn headroom_uses_measured_bandwidth_of_each_relay() {
        let mut overview = fleet();
        for card in &mut overview.cards {
            card.heard.forwards = Some(1_000);
        }
        let measured = |bits: u64| MeasuredLoad {
            bits_per_second: ["web", "db"].map(|node| (node.to_owned(), bits / 2)).into(),
            failures: BTreeMap::new(),
        };
        let all = [("ams", 160_000), ("fra", 64_000), ("par", 8_000)];
        let mut all: BTreeMap<_, _> = all.map(|(relay, bits)| (relay.to_owned(), measured(bits))).into();
        let test = tested_with(&overview, &["web", "db"], &Bandwidth::Measured(all.clone()));
        let headroom: Vec<_> =
            test.relays.iter().map(|relay| (relay.successor.as_deref(), relay.headroom_percent)).collect();
        assert_eq!(headroom, [(Some("par"), Some(-100)), (Some("par"), Some(-100)), (Some("fra"), Some(75))]);
        assert!(!test.passed);

        let failures = [("web".to_owned(), "no answer".to_owned())].into();
        all.insert("par".to_owned(), MeasuredLoad { failures, ..MeasuredLoad::default() });
        let test = tested_with(&overview, &["web"], &Bandwidth::Measured(all));
        assert_eq!((test.passed, test.advice[0].as_str()), (false, "web could not send load through par: no answer"));
    }

    #[test]
    fn frequent_rejections_suggest_more_resources_or_another_relay() {
        let mut overview = fleet();
        for (admitted, is_often) in [(5_000, true), (50_000, false)] {
            let service = stats(&mut overview, "fra").relay.as_mut().unwrap();
            service.admitted = admitted;
            service.refused = [("TOO_MANY".to_owned(), 60)].into();
            let advice = tested(&overview, &["web"], None).advice.concat();
            assert_eq!(advice.contains("Give it more CPU and memory, or add a relay"), is_often, "{advice}");
        }
    }
}
