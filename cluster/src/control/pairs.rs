//! Finds pairs of running control nodes that cannot reach each other, and a leader that avoids them.
//!
//! Raft keeps its leader as long as a quorum responds, so a follower that has lost only its path to the leader would
//! stay without one. Every control node is a relay, so the sessions in the nodes' reports show which paths work.

use core::time::Duration;
use std::collections::{BTreeMap, BTreeSet};

use postroad_core::{collect::Collect, time::MonotonicTime};

use crate::{id::NodeId, report::FleetReport};

/// How long a follower that gets no log entries must be cut off before the leader moves. After a restart, the leader
/// needs less time to reconnect.
const TRANSFER_AFTER: Duration = Duration::from_secs(5);

/// How long a path must fail in one direction to count as broken. After an outage, a session may need 15 s to reconnect
/// and another 5 s to be reported.
pub const ONE_WAY_BROKEN_AFTER: Duration = Duration::from_secs(25);

/// How long the reports of all followers must be missing before the leader steps down. This is more than two report
/// intervals, and less than the time after which the leader considers a node down.
const REPORTS_MISSING_AFTER: Duration = Duration::from_secs(12);

/// How long followers get to deliver their first report after an election or an outage. They may have to wait for a
/// dial to time out first.
const FIRST_REPORT_WAIT: Duration = Duration::from_secs(20);

/// The recent reports of the control nodes.
#[derive(Debug)]
pub struct Paths<'a>(pub BTreeMap<NodeId, &'a FleetReport>);

/// Two control nodes that both report, although at least one of them cannot connect to the other.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct BrokenPair {
    /// A node that cannot connect. If neither can, this is the one with the lower ID.
    pub from: NodeId,
    pub to: NodeId,
    pub is_mutual: bool,
}

impl Paths<'_> {
    /// Whether `from` has a session with `to`, or `None` if it has not reported on that.
    fn reaches(&self, from: NodeId, to: NodeId) -> Option<bool> {
        Some(self.0.get(&from)?.relays.get(&to)?.is_ok())
    }

    /// Whether `from` cannot connect to `to`, although a third control node can.
    fn is_broken(&self, from: NodeId, to: NodeId) -> bool {
        from != to
            && self.0.contains_key(&to)
            && self.reaches(from, to) == Some(false)
            && self.0.keys().any(|third| *third != to && self.reaches(*third, to) == Some(true))
    }

    /// Whether the path between two nodes is broken in either direction.
    #[must_use]
    pub fn separates(&self, one: NodeId, other: NodeId) -> bool {
        self.is_broken(one, other) || self.is_broken(other, one)
    }

    #[must_use]
    pub fn broken_pairs(&self) -> Vec<BrokenPair> {
        let mut pairs = Vec::new();
        for from in self.0.keys().copied() {
            for to in self.0.keys().copied().filter(|to| self.is_broken(from, *to)) {
                let is_mutual = self.is_broken(to, from);
                if !is_mutual || from < to {
                    pairs.push(BrokenPair { from, to, is_mutual });
                }
            }
        }
        pairs
    }

    /// Whether `node` and every other control node can connect to each other.
    fn reaches_all(&self, node: NodeId) -> bool {
        let mut others = self.0.keys().copied().filter(|other| *other != node);
        others.all(|other| self.reaches(node, other) == Some(true) && self.reaches(other, node) == Some(true))
    }
}

/// What the leader knows about another control node.
#[derive(Clone, Copy, Debug)]
pub struct Follower {
    pub votes: bool,
    /// Whether it acknowledges the leader's Raft messages.
    pub responds: bool,
    /// When its last report arrived.
    pub heard: MonotonicTime,
}

/// When the leader lost contact with each follower that is still cut off, within the current term.
#[derive(Debug, Default)]
pub struct CutOff(BTreeMap<NodeId, MonotonicTime>);

impl CutOff {
    /// Returns the voter that should replace `leader`, if any. That voter has no broken path, so it stays the leader.
    pub fn successor(
        &mut self,
        now: MonotonicTime,
        leader: NodeId,
        followers: &BTreeMap<NodeId, Follower>,
        paths: &Paths<'_>,
    ) -> Option<NodeId> {
        let cut_off: BTreeSet<NodeId> =
            followers.keys().copied().filter(|node| paths.separates(leader, *node)).collect_set();
        self.0.retain(|node, _| cut_off.contains(node));
        let mut is_due = false;
        for (node, follower) in followers.iter().filter(|(node, _)| cut_off.contains(node)) {
            let since = *self.0.entry(*node).or_insert(now);
            let wait = if follower.responds { ONE_WAY_BROKEN_AFTER } else { TRANSFER_AFTER };
            // The last report of a node that has just died is recent too, but older than the failure.
            is_due |= follower.heard > since && now.duration_since(since) >= wait;
        }
        if !is_due {
            return None;
        }
        let mut voters = followers.iter().filter(|(_, follower)| follower.votes && follower.responds);
        voters.find(|(node, _)| paths.reaches_all(**node)).map(|(node, _)| *node)
    }
}

/// Detects a leader that accepts no connections. Raft keeps working, because the leader dials its followers, but no
/// report or command reaches the leader.
#[doc(hidden)]
#[derive(Debug, Default)]
#[non_exhaustive]
pub struct MissingReports {
    /// Since when the responding followers have formed a quorum without the leader.
    quorum_since: Option<MonotonicTime>,
}

impl MissingReports {
    /// Whether the leader should step down. `responding` has the other voters that acknowledge its Raft messages, each
    /// with the time of its last report. `voters` is the number of all voters.
    pub fn should_step_down(
        &mut self,
        now: MonotonicTime,
        voters: usize,
        responding: &BTreeMap<NodeId, Option<MonotonicTime>>,
    ) -> bool {
        // A successor could not reach this node, so it must be able to win without this node's vote.
        if 2 * responding.len() <= voters {
            self.quorum_since = None;
            return false;
        }
        let since = *self.quorum_since.get_or_insert(now);
        now.duration_since(since) >= FIRST_REPORT_WAIT
            && responding.values().flatten().all(|heard| now.duration_since(*heard) >= REPORTS_MISSING_AFTER)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Builds the reports of nodes 1, 2, and so on. Each mark is a session with one of them: `+` works and `-` fails.
    fn reports(marks: &[&str]) -> Vec<FleetReport> {
        let session = |mark| if mark == '+' { Ok(900) } else { Err("no response".to_owned()) };
        let report = |marks: &&str| FleetReport {
            relays: (1..).map(NodeId).zip(marks.chars().map(session)).collect(),
            ..FleetReport::default()
        };
        marks.iter().map(report).collect()
    }

    fn at(seconds: u64) -> MonotonicTime {
        MonotonicTime::ZERO.saturating_add(Duration::from_secs(seconds))
    }

    #[test]
    fn pair_is_broken_only_if_both_report_and_a_third_node_connects() {
        for (what, marks, expected) in [
            ("healthy", vec!["+++", "+++", "+++"], vec![]),
            ("both directions", vec!["+-+", "-++", "+++"], vec![(1, 2, true)]),
            ("one direction", vec!["+++", "+++", "+-+"], vec![(3, 2, false)]),
            ("a closed port", vec!["+-+", "+++", "+-+"], vec![]),
            ("the third node has stopped reporting", vec!["++-", "+++"], vec![]),
        ] {
            let reports = reports(&marks);
            let pairs = Paths((1..).map(NodeId).zip(&reports).collect()).broken_pairs();
            let found: Vec<_> = pairs.iter().map(|pair| (pair.from.0, pair.to.0, pair.is_mutual)).collect();
            assert_eq!(found, expected, "{what}");
        }
    }

    // Each follower responds to Raft throughout, and reports until the given second.
    #[test]
    fn leader_steps_down_only_if_a_quorum_of_followers_responds_and_none_reports() {
        for (what, voters, reports_until, expected) in [
            ("healthy", 3, vec![Some(99), Some(99)], None),
            ("the port is blocked", 3, vec![Some(28), Some(30)], Some(42)),
            ("the port was blocked before the election", 3, vec![None, None], Some(20)),
            ("one follower still reports", 3, vec![Some(30), Some(99)], None),
            ("one of three voters is down", 3, vec![Some(30)], None),
            ("two voters", 2, vec![Some(30)], None),
            ("one of five voters is down", 5, vec![Some(30); 3], Some(42)),
        ] {
            let mut missing = MissingReports::default();
            let found = (0..60_u64).find(|second| {
                let heard = reports_until.iter().map(|last: &Option<u64>| last.map(|last| at(last.min(*second))));
                missing.should_step_down(at(*second), voters, &(2..).map(NodeId).zip(heard).collect())
            });
            assert_eq!(found, expected, "{what}");
        }
    }

    // Node 1 is the leader, and node 2 is the follower in question.
    #[test]
    fn leader_moves_only_for_a_running_follower_and_to_a_node_that_reaches_all() {
        for (what, marks, responds, is_running, expected) in [
            ("cut off", vec!["+-+", "-++", "+++"], false, true, Some((5, 3))),
            ("only the follower cannot connect", vec!["+++", "-++", "+++"], true, true, Some((25, 3))),
            ("the follower has just died", vec!["+-+", "+++", "+++"], false, false, None),
            ("the follower's disk is stalled", vec!["+++", "+++", "+++"], false, true, None),
            ("a pair of followers", vec!["+++", "++-", "+-+"], true, true, None),
            ("no node reaches all others", vec!["+-++", "-+++", "+++-", "++-+"], false, true, None),
        ] {
            let reports = reports(&marks);
            let paths = Paths((1..).map(NodeId).zip(&reports).collect());
            let mut cut_off = CutOff::default();
            let found = (0..60).find_map(|second| {
                let healthy = Follower { votes: true, responds: true, heard: at(second) };
                let mut followers: BTreeMap<_, _> = paths.0.keys().skip(1).map(|node| (*node, healthy)).collect();
                let heard = if is_running { at(second) } else { at(0) };
                followers.insert(NodeId(2), Follower { votes: true, responds, heard });
                Some((second, cut_off.successor(at(second), NodeId(1), &followers, &paths)?.0))
            });
            assert_eq!(found, expected, "{what}");
        }
    }
}
