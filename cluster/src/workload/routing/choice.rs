//! Load balancing: chooses the replica for each new connection, and decides when to close connections to a lost replica
//! (AV-40, AV-42).

use core::time::Duration;
use std::collections::BTreeMap;

use postroad_core::{
    collect::{Collect, StableSort},
    time::MonotonicTime,
};

use crate::{id::NodeId, workload::view::TargetsView};

/// How long a replica is deprioritized after it refuses a connection. The time doubles with each further refusal, up to
/// [`AVOIDED_MAX`], because a replica that closes connections immediately has the fewest and would otherwise get every
/// new connection.
const AVOIDED_FOR: Duration = Duration::from_secs(1);
const AVOIDED_MAX: Duration = Duration::from_mins(1);

/// How long a replica may leave all its pending requests without a response. After that, it may be hung, so other
/// replicas are preferred.
pub const SILENT_AFTER: Duration = Duration::from_secs(1);

/// How long an unresponsive replica is deprioritized after a request to it ends without a response. The time doubles on
/// each occurrence, up to [`AVOIDED_MAX`].
const STALLED_FOR: Duration = Duration::from_secs(5);

/// How often a consumer checks where the replicas are. This bounds how late a waiting connection learns of a takeover.
pub const LOOK_INTERVAL: Duration = Duration::from_millis(250);

/// The number of consecutive checks that must find a node unreachable through every relay before its connections are
/// closed, so that clients reconnect to another replica. A restarting relay comes back sooner than that.
const LOST_AFTER_CHECKS: u32 = 8;

/// The time beyond its drain period that a replica has to finish its last connections, once it receives no new ones.
const DRAIN_MARGIN: Duration = Duration::from_secs(15);

/// One consumer's statistics for a replica.
#[derive(Clone, Copy, Debug, Default)]
pub struct ReplicaLoad {
    /// The number of open connections from this consumer, excluding the ingress's idle connections.
    pub open: usize,
    /// The number of consecutive connections that the replica refused or closed without a response.
    refusals: u32,
    avoided_until: MonotonicTime,
    /// The number of HTTP requests that are waiting for a response.
    waiting: usize,
    /// When the replica received the first request since its last response.
    asked_at: Option<MonotonicTime>,
    /// The number of times that the replica was found stalled since its last response.
    stalls: u32,
    stalled_until: MonotonicTime,
}

impl ReplicaLoad {
    /// Records a connection that the replica did not accept in time, or closed without a response.
    pub fn refused(&mut self, now: MonotonicTime) {
        // Concurrent connections count as a single refusal.
        if self.is_avoided(now) {
            return;
        }
        self.avoided_until = now.saturating_add((AVOIDED_FOR * (1 << self.refusals.min(6))).min(AVOIDED_MAX));
        self.refusals = self.refusals.saturating_add(1);
    }

    /// Records a failed request, or a connection that the replica's node declined immediately. The replica is
    /// deprioritized only briefly, because a retry is cheap and a replica on trial must get traffic soon after it
    /// starts.
    pub fn failed(&mut self, now: MonotonicTime) {
        self.avoided_until = self.avoided_until.max(now.saturating_add(AVOIDED_FOR));
    }

    /// Records a successfully served connection, which resets the refusal backoff.
    pub const fn served(&mut self) {
        self.refusals = 0;
    }

    /// Records an HTTP request that is sent to the replica.
    pub fn asked(&mut self, now: MonotonicTime) {
        self.waiting += 1;
        self.asked_at.get_or_insert(now);
    }

    /// Records that a request is no longer pending. Any response proves that the replica is not hung.
    pub fn request_ended(&mut self, now: MonotonicTime, is_answered: bool) {
        if is_answered {
            self.asked_at = None;
            self.stalls = 0;
            self.stalled_until = MonotonicTime::ZERO;
        } else if self.is_silent(now) && now >= self.stalled_until {
            self.stalled_until = now.saturating_add((STALLED_FOR * (1 << self.stalls.min(4))).min(AVOIDED_MAX));
            self.stalls = self.stalls.saturating_add(1);
        }
        self.waiting = self.waiting.saturating_sub(1);
    }

    /// Whether requests are pending and the replica has not responded to any for [`SILENT_AFTER`]. A stalled replica
    /// counts as unresponsive again as soon as it gets its next request, so it gets only one request until it responds.
    #[must_use]
    pub fn is_silent(&self, now: MonotonicTime) -> bool {
        self.waiting > 0 && self.asked_at.is_some_and(|at| now.duration_since(at) >= SILENT_AFTER)
    }

    fn is_stalled(&self, now: MonotonicTime) -> bool {
        now < self.stalled_until || self.is_silent(now)
    }

    fn is_avoided(&self, now: MonotonicTime) -> bool {
        now < self.avoided_until
    }
}

/// A replica that could get a connection.
#[derive(Clone, Copy, Debug)]
pub struct Replica {
    /// The node on which it runs.
    pub node: NodeId,
    /// For a remote node, whether a relay carries a circuit to it. For the consumer's own node, whether the replica may
    /// serve.
    pub is_reachable: bool,
    /// The consumer's statistics for the replica.
    pub load: ReplicaLoad,
    /// Whether it has already failed the request that the connection is for.
    pub was_tried: bool,
    /// A random tie-breaker, so that consumers do not all begin with the same replica.
    pub chance: u64,
    /// Whether one of the workload's replicas is on trial. If so, a working replica is chosen at random, so that the
    /// trial gets its share of traffic. Otherwise, a local replica would take all traffic or none, and fast errors
    /// would look like low load.
    pub has_trial: bool,
}

/// The order in which the consumer `me` tries the replicas: its local replica first, followed by the replicas with the
/// fewest of its connections. A replica without a circuit is still tried, because the circuit may be about to open. A
/// replica that may be hung comes last, even if it is local.
#[must_use]
pub fn order(me: NodeId, now: MonotonicTime, mut replicas: Vec<Replica>) -> Vec<NodeId> {
    replicas.retain(|replica| replica.node != me || replica.is_reachable);
    replicas.stable_sort_by_key(|replica| replica.rank(me, now));
    replicas.into_iter().map(|replica| replica.node).collect()
}

impl Replica {
    /// The sort key for [`order`]. The lowest value comes first.
    #[must_use]
    pub fn rank(&self, me: NodeId, now: MonotonicTime) -> impl Ord + use<> {
        let Self { node, is_reachable, load, was_tried, chance, has_trial } = *self;
        let is_stalled = load.is_stalled(now);
        let is_preferred = node == me && !is_stalled && !has_trial;
        let open = if has_trial { 0 } else { load.open };
        (was_tried, is_stalled, load.is_avoided(now), !is_preferred, !is_reachable, open, chance)
    }
}

/// For each node, the number of consecutive checks that found it unreachable or no longer among the replicas.
#[derive(Clone, Debug, Default)]
pub struct Absences(BTreeMap<NodeId, u32>);

impl Absences {
    /// Counts one check, and returns the nodes whose connections should be closed now. `used` maps each remote node
    /// that has connections to whether it is reachable. `has_other` is whether any replica is reachable, because
    /// clients otherwise gain nothing by reconnecting.
    pub fn look(&mut self, used: &BTreeMap<NodeId, bool>, replicas: &TargetsView, has_other: bool) -> Vec<NodeId> {
        let has_left = |node: &NodeId| !replicas.nodes.contains(node);
        let absent = used.iter().filter(|(node, is_reachable)| !**is_reachable || has_left(node));
        self.0 = absent
            .map(|(node, _)| (*node, self.0.get(node).map_or(1, |absences| absences.saturating_add(1))))
            .collect_map();
        let drained = Duration::from_secs(replicas.drain_seconds.into()) + DRAIN_MARGIN;
        let ends = |node: &NodeId, absences: u32| {
            !used[node] && has_other && absences >= LOST_AFTER_CHECKS
                || has_left(node) && LOOK_INTERVAL * absences >= drained
        };
        self.0.iter().filter(|(node, absences)| ends(node, **absences)).map(|(node, _)| *node).collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const fn at(seconds: u64) -> MonotonicTime {
        MonotonicTime(seconds * 1_000_000_000)
    }

    // AV-40
    #[test]
    fn av40_prefers_the_local_replica_then_the_fewest_connections() {
        let with = |node, open| {
            let load = ReplicaLoad { open, ..ReplicaLoad::default() };
            Replica { node: NodeId(node), is_reachable: true, load, was_tried: false, chance: node, has_trial: false }
        };
        let on_trial = |node, open, chance| Replica { has_trial: true, chance, ..with(node, open) };
        let unreachable = |node| Replica { is_reachable: false, ..with(node, 0) };
        let refused = |node, second| {
            let mut replica = with(node, 0);
            replica.load.refused(at(second));
            replica
        };
        let silent = |node, open| {
            let mut replica = with(node, open);
            replica.load.asked(at(9));
            replica
        };
        let table: [(&str, Vec<Replica>, &[u64]); 14] = [
            ("random order during a trial", vec![on_trial(1, 0, 9), on_trial(2, 5, 1), on_trial(3, 0, 4)], &[2, 3, 1]),
            ("the local replica hangs", vec![silent(1, 1), refused(2, 10), with(3, 9)], &[3, 2, 1]),
            ("all replicas are slow", vec![silent(1, 9), silent(2, 1)], &[2, 1]),
            (
                "a replica already failed this request",
                vec![Replica { was_tried: true, ..with(1, 0) }, refused(2, 10)],
                &[2, 1],
            ),
            ("no replicas", vec![], &[]),
            ("the local replica, however busy", vec![with(2, 0), with(1, 99)], &[1, 2]),
            ("the local replica may not serve", vec![unreachable(1), with(2, 9)], &[2]),
            ("the fewest connections", vec![with(2, 5), with(3, 1), with(4, 3)], &[3, 4, 2]),
            ("ties are broken randomly", vec![Replica { chance: 9, ..with(2, 1) }, with(3, 1)], &[3, 2]),
            ("a replica without a circuit is tried later", vec![unreachable(2), with(3, 9)], &[3, 2]),
            ("a replica that just refused is tried last", vec![refused(2, 10), unreachable(3), with(4, 9)], &[4, 3, 2]),
            ("a local replica that just refused is tried last", vec![refused(1, 10), with(2, 9)], &[2, 1]),
            ("an old refusal does not count", vec![with(2, 1), refused(3, 9)], &[3, 2]),
            ("all replicas have refused", vec![refused(2, 10), refused(1, 10)], &[1, 2]),
        ];
        for (case, replicas, expected) in table {
            let found: Vec<u64> = order(NodeId(1), at(10), replicas).into_iter().map(|node| node.0).collect();
            assert_eq!(found, expected, "{case}");
        }
    }

    // A replica that keeps refusing connections is tried less and less often, until it serves a connection. AV-42, with
    // `request_is_retried_only_when_safe` and `requests_are_routed_to_responsive_replica`.
    #[test]
    fn a_replica_that_refuses_is_avoided() {
        let avoided_for =
            |load: &ReplicaLoad, now: u64| (0..100).find(|after| !load.is_avoided(at(now + after))).unwrap();
        let refuse = |load: &mut ReplicaLoad, now: u64| {
            load.refused(at(now));
            avoided_for(load, now)
        };
        let mut load = ReplicaLoad::default();
        let waits: Vec<_> = (0..8).map(|round| refuse(&mut load, round * 100)).collect();
        assert_eq!(waits, [1, 2, 4, 8, 16, 32, 60, 60]);
        load.failed(at(700));
        assert_eq!(avoided_for(&load, 700), 60, "a failed request must not shorten the backoff");
        load.failed(at(900));
        assert_eq!(avoided_for(&load, 900), 1);
        load.served();
        assert_eq!(refuse(&mut load, 1_000), 1);
        assert_eq!([(); 8].map(|()| refuse(&mut load, 1_000)), [1; 8], "concurrent failures should count once");
    }

    // A client that aborts does not clear the suspicion, but a response does.
    #[test]
    fn hung_replica_gets_single_requests_with_backoff() {
        let mut load = ReplicaLoad::default();
        let mut asked = Vec::new();
        for second in 0..200 {
            if !load.is_stalled(at(second)) {
                asked.push(second);
                load.asked(at(second));
                assert_eq!(load.is_stalled(at(second)), second > 0, "further requests go elsewhere meanwhile");
                load.request_ended(at(second + 1), false);
            }
        }
        assert_eq!(asked, [0, 6, 17, 38, 79, 140]);
        load.asked(at(200));
        load.request_ended(at(200), true);
        load.asked(at(200));
        assert!(!load.is_stalled(at(200)));
    }

    #[test]
    fn connections_close_when_their_replica_is_lost_or_drained() {
        let node = NodeId(2);
        // Each case lists whether the node is reachable, whether it is still a replica, whether another replica exists,
        // and the check at which its connections are closed.
        for (is_reachable, is_replica, has_other, expected) in [
            (true, true, true, None),
            (false, true, true, Some(8)),
            (false, true, false, None),
            (true, false, true, Some(80)),
            (false, false, true, Some(8)),
            (false, false, false, Some(80)),
        ] {
            let replicas =
                TargetsView { nodes: is_replica.then_some(node).into_iter().collect(), drain_seconds: 5, failed: None };
            let used = [(node, is_reachable)].into();
            let mut absences = Absences::default();
            let ends = (1..200).find(|_| absences.look(&used, &replicas, has_other) == [node]);
            assert_eq!(ends, expected, "{is_reachable} {is_replica} {has_other}");
        }
        let replicas = TargetsView { nodes: [node].into(), drain_seconds: 5, failed: None };
        let mut absences = Absences::default();
        for look in 1..40 {
            let used = [(node, look % LOST_AFTER_CHECKS == 0)].into();
            assert_eq!(absences.look(&used, &replicas, true), [], "a returning node's count should reset");
        }
    }
}
