//! Decides which relays are unreachable, by a vote of the nodes that measure them (RP-18).

use std::collections::{BTreeMap, BTreeSet};

use postroad_core::{collect::Collect, time::MonotonicTime};

use super::view::RelayView;
use crate::{
    id::NodeId,
    limits::RELAY_VERDICT_AFTER,
    vote::{self, Ballot, Opinion, Rules, Subject},
};

/// The number of observers needed to declare a relay unreachable. One is enough if the relay's own node has also
/// stopped reporting.
const QUORUM: usize = 2;

/// One node's report for each relay: the round-trip time, or the error.
type Measured = BTreeMap<NodeId, Result<u64, String>>;

/// Returns the relays that more nodes fail to reach than reach. `reports` holds the latest report of each node that is
/// present.
pub fn unreachable(
    relays: &BTreeSet<NodeId>,
    reports: &BTreeMap<NodeId, &Measured>,
    is_silent: impl Fn(NodeId) -> bool,
) -> BTreeSet<NodeId> {
    let indexes: BTreeMap<NodeId, usize> =
        relays.iter().enumerate().map(|(index, relay)| (*relay, index)).collect_map();
    let observer = |(index, (from, report)): (usize, (&NodeId, &&Measured))| {
        // A relay's own report says nothing about the network path to it.
        let others = report.iter().filter(|(relay, _)| *relay != from);
        let opinion =
            |measured: &Result<u64, String>| if measured.is_ok() { Opinion::Reached } else { Opinion::Missed };
        let opinions = others.filter_map(|(relay, measured)| Some((*indexes.get(relay)?, opinion(measured))));
        // Each node counts as its own failure domain here, because only its own measurement matters and zones are not
        // weighted.
        Ballot { domain: Some(index), opinions: opinions.collect(), ..Ballot::default() }
    };
    let observers: Vec<Ballot> = reports.iter().enumerate().map(observer).collect();
    let subjects = vec![Subject::default(); relays.len()];
    let judge = |quorum| {
        let rules = Rules { quorum, outweigh: 1, ..Rules::default() };
        vote::judge(&observers, &subjects, &rules).findings
    };
    let usual = judge(QUORUM);
    let silent = judge(1);
    let found = |(relay, index): &(&NodeId, &usize)| {
        let findings = if is_silent(**relay) { &silent } else { &usual };
        findings[**index].verdict.is_some()
    };
    indexes.iter().filter(found).map(|(relay, _)| *relay).collect_set()
}

/// Decides which vote results a leader writes to the log during its term. From the log they reach every pair.
#[derive(Clone, Debug)]
pub struct Verdicts {
    elected: MonotonicTime,
    /// For each relay that only a minority of nodes can reach, the time when that started.
    disputed: BTreeMap<NodeId, MonotonicTime>,
}

impl Verdicts {
    #[must_use]
    pub const fn new(elected: MonotonicTime) -> Self {
        Self { elected, disputed: BTreeMap::new() }
    }

    /// Returns the relays whose recorded verdict should change, each with whether it is now unreachable.
    ///
    /// A relay that no node can reach gets no verdict. No pair can assign it anyway, and a verdict would only delay its
    /// return.
    pub fn changes(
        &mut self,
        now: MonotonicTime,
        relays: &BTreeMap<NodeId, RelayView>,
        reports: &BTreeMap<NodeId, &Measured>,
    ) -> Vec<(NodeId, bool)> {
        let voted = unreachable(&relays.keys().copied().collect_set(), reports, |relay| !reports.contains_key(&relay));
        let is_reached = |relay: &NodeId| {
            reports.iter().any(|(from, report)| from != relay && report.get(relay).is_some_and(Result::is_ok))
        };
        let since = |relay: NodeId| (relay, self.disputed.get(&relay).copied().unwrap_or(now));
        self.disputed = voted.iter().copied().filter(is_reached).map(since).collect_map();
        let has_lasted = |since: &MonotonicTime| now.duration_since(*since) >= RELAY_VERDICT_AFTER;
        let has_changed = |(relay, view): &(&NodeId, &RelayView)| {
            if view.is_unreachable {
                // A new leader may not have heard yet from the nodes that cannot reach the relay.
                !voted.contains(*relay) && has_lasted(&self.elected)
            } else {
                self.disputed.get(*relay).is_some_and(has_lasted)
            }
        };
        relays.iter().filter(has_changed).map(|(relay, view)| (*relay, !view.is_unreachable)).collect()
    }
}

#[cfg(test)]
mod tests {
    use core::time::Duration;

    use super::*;
    use crate::failure_domain::FailureDomain;

    /// Builds the measurements of relays 1 to 4 by nodes numbered from 11. `+` is reached, `-` is failed, and anything
    /// else is not measured.
    fn measurements(marks: &[&str]) -> Vec<Measured> {
        let result = |mark| match mark {
            '+' => Some(Ok(900)),
            '-' => Some(Err("no answer".to_owned())),
            _ => None,
        };
        let report = |marks: &&str| {
            (1..).map(NodeId).zip(marks.chars()).filter_map(|(relay, mark)| Some((relay, result(mark)?))).collect()
        };
        marks.iter().map(report).collect()
    }

    fn unreachable_of(marks: &[&str], silent: &[u64]) -> Vec<u64> {
        let measured = measurements(marks);
        let reports = (11..).map(NodeId).zip(&measured).collect();
        let relays = (1..=4).map(NodeId).collect();
        let found = unreachable(&relays, &reports, |relay| silent.contains(&relay.0));
        found.into_iter().map(|relay| relay.0).collect()
    }

    /// A description, each node's measurements, the relays whose nodes are not reporting, and the expected unreachable
    /// relays.
    type Case = (&'static str, &'static [&'static str], &'static [u64], &'static [u64]);

    #[test]
    fn relay_is_unreachable_if_a_majority_of_at_least_two_observers_agree() {
        let cases: [Case; 7] = [
            ("one observer", &["-+++"], &[], &[]),
            ("the relay's node is unreachable too", &["-+++"], &[1], &[1]),
            ("the relay's node only lost the control nodes", &["-+++", "++++"], &[1], &[]),
            ("two observers", &["-+++", "-+++"], &[], &[1]),
            ("a tie", &["-+++", "-+++", "++++", "++++"], &[], &[]),
            ("an observer that reaches no relay is ignored", &["----", "-+++", "++++"], &[], &[]),
            ("all relays are down", &["----", "----"], &[], &[1, 2, 3, 4]),
        ];
        for (what, measured, silent, expected) in cases {
            assert_eq!(unreachable_of(measured, silent), expected, "{what}");
        }
    }

    #[test]
    fn ignores_a_relays_measurement_of_itself() {
        let own = measurements(&["-"]);
        assert!(unreachable(&[NodeId(1)].into(), &[(NodeId(1), &own[0])].into(), |_| true).is_empty());
    }

    #[test]
    fn unreachable_verdict_is_debounced_cleared_by_vote_and_survives_elections() {
        let most: &[&str] = &["-", "-", "+"];
        let all: &[&str] = &["-", "-", "-"];
        let few: &[&str] = &["-", "+", "+"];
        let mut verdicts = Verdicts::new(MonotonicTime::ZERO);
        for (what, second, is_unreachable, marks, change) in [
            ("a new leader has no reports", 0, true, &[][..], None),
            ("most nodes cannot reach the relay", 5, false, most, None),
            ("the relay has restarted", 20, false, few, None),
            ("unreachable again", 25, false, most, None),
            ("just before the delay ends", 44, false, most, None),
            ("after the delay", 45, false, most, Some(true)),
            ("the verdict is committed", 50, true, most, None),
            ("the relay dies", 55, true, all, None),
            ("most nodes reach the relay", 60, true, few, Some(false)),
            ("the relay dies again", 65, false, all, None),
            ("a dead relay needs no verdict", 900, false, all, None),
        ] {
            let view = RelayView {
                name: "fra".parse().unwrap(),
                address: "fra:9443".to_owned(),
                domain: FailureDomain::default(),
                local: false,
                ready: true,
                draining: false,
                is_unreachable,
                awaits_promotion: false,
            };
            let now = MonotonicTime::ZERO.saturating_add(Duration::from_secs(second));
            let measured = measurements(marks);
            let found =
                verdicts.changes(now, &[(NodeId(1), view)].into(), &(11..).map(NodeId).zip(&measured).collect());
            assert_eq!(found, Vec::from_iter(change.map(|change| (NodeId(1), change))), "{what}");
        }
    }
}
