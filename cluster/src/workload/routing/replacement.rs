//! Decides how long a request waits while a workload's replica is being replaced as planned (AV-43).
//!
//! The next replica may start only after the previous one has stopped, which can take the entire stop timeout. A node
//! recognizes a replacement by comparing consecutive snapshots.

use core::time::Duration;
use std::collections::{BTreeMap, BTreeSet};

use postroad_core::{collect::Collect, time::MonotonicTime};
use serde::{Deserialize, Serialize};

use crate::{
    id::{Name, NodeId, Version},
    workload::{data::ChangeCause, lease::Wanted, limits::STOP_TIMEOUT_SECONDS, record::WorkloadRecord},
};

/// How long a request waits for the next replica to start, in addition to the stop timeout.
const START_WAIT: Duration = Duration::from_secs(30);

/// The longest wait. Each waiting request holds a connection, and few clients wait longer.
const WAIT_MAX: Duration = Duration::from_mins(2);

/// What a workload's replicas are ordered to run and where, as the workload's consumers see it.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct OrdersView {
    /// The latest log entry that assigned a program to a replica, in an update, a rollback or a restart.
    pub version: Version,
    /// The nodes that may run a replica now.
    pub nodes: BTreeSet<NodeId>,
    pub stop_timeout_seconds: u32,
}

impl OrdersView {
    /// Whether these orders stop a replica that `before` allowed to run.
    fn replaces(&self, before: &Self) -> bool {
        !before.nodes.is_empty() && (self.version > before.version || !before.nodes.is_subset(&self.nodes))
    }
}

impl WorkloadRecord {
    /// Returns `None` if the workload is stopped, or is down for a promotion or a restore.
    pub(in crate::workload) fn orders(&self) -> Option<OrdersView> {
        let change = self.ownership.as_ref().and_then(|ownership| ownership.change);
        let is_moving = change.is_some_and(|change| matches!(change.cause, ChangeCause::Move | ChangeCause::Drain));
        if !self.is_wanted() || (self.is_closed() && !is_moving) {
            return None;
        }
        let staying = || self.placements.iter().filter(|(_, placement)| !placement.is_leaving);
        let nodes = match self.lease.wanted {
            _ if self.is_closed() || self.starts_after_command() => BTreeSet::new(),
            _ if !self.has_lease() => staying().map(|(node, _)| *node).collect_set(),
            Wanted::OnlyOn(node) => BTreeSet::from([node]),
            Wanted::Running | Wanted::Stopped => self.lease.candidates.iter().copied().collect_set(),
        };
        let version = staying().map(|(_, placement)| placement.replica_version).max().unwrap_or(self.replica_version);
        let stop_timeout = self.spec.stop_timeout_seconds.or_else(|| self.default_stop_timeout_seconds());
        Some(OrdersView { version, nodes, stop_timeout_seconds: stop_timeout.unwrap_or(STOP_TIMEOUT_SECONDS) })
    }
}

/// The latest replacement of each workload that a node connects to.
#[derive(Debug, Default)]
pub struct Replacements(BTreeMap<Name, Replacement>);

#[derive(Clone, Copy, Debug)]
struct Replacement {
    began: MonotonicTime,
    /// The time for stopping one replica and starting the next.
    takes: Duration,
}

impl Replacements {
    /// Processes the orders of a new snapshot and of the snapshot before it.
    pub fn follow(
        &mut self,
        now: MonotonicTime,
        before: &BTreeMap<Name, OrdersView>,
        after: &BTreeMap<Name, OrdersView>,
    ) {
        self.0.retain(|workload, _| after.contains_key(workload));
        for (workload, orders) in after {
            let Some(earlier) = before.get(workload).filter(|earlier| orders.replaces(earlier)) else { continue };
            let stop_timeout = orders.stop_timeout_seconds.max(earlier.stop_timeout_seconds);
            let takes = Duration::from_secs(stop_timeout.into()) + START_WAIT;
            self.0.insert(workload.clone(), Replacement { began: now, takes });
        }
    }

    /// Whether a request that arrived at this time keeps waiting because of a replacement.
    #[must_use]
    pub fn keeps_waiting(&self, workload: &Name, arrived: MonotonicTime, now: MonotonicTime) -> bool {
        let Some(Replacement { began, takes }) = self.0.get(workload).copied() else { return false };
        arrived < began.saturating_add(takes) && now.duration_since(arrived) < takes.min(WAIT_MAX)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const fn at(second: u64) -> MonotonicTime {
        MonotonicTime(second * 1_000_000_000)
    }

    fn api() -> Name {
        "api".parse().unwrap()
    }

    fn orders(version: u64, nodes: &[u64], stop_timeout_seconds: u32) -> BTreeMap<Name, OrdersView> {
        let nodes = nodes.iter().copied().map(NodeId).collect();
        [(api(), OrdersView { version: Version(version), nodes, stop_timeout_seconds })].into()
    }

    /// How many seconds a request waits that arrives this long after the orders changed.
    fn wait(replacements: &Replacements, arrived: u64) -> u64 {
        (0..1_000).find(|waited| !replacements.keeps_waiting(&api(), at(arrived), at(arrived + waited))).unwrap()
    }

    // AV-43
    #[test]
    fn av43_request_waits_for_the_stop_timeout_and_a_start_only_during_a_replacement() {
        for (case, before, after, arrived, expected) in [
            ("an update", orders(1, &[1], 30), orders(2, &[1], 30), 0, 60),
            ("late in an update", orders(1, &[1], 30), orders(2, &[1], 30), 59, 60),
            ("after an update", orders(1, &[1], 30), orders(2, &[1], 30), 60, 0),
            ("a long stop timeout", orders(1, &[1], 600), orders(2, &[1], 600), 500, 120),
            ("a shortened stop timeout", orders(1, &[1], 60), orders(2, &[1], 10), 0, 90),
            ("a move", orders(1, &[1, 2], 10), orders(1, &[2], 10), 0, 40),
            ("a move of the data", orders(1, &[1], 30), orders(1, &[], 30), 0, 60),
            ("another candidate", orders(1, &[1], 30), orders(1, &[1, 2], 30), 0, 0),
            ("the first placement", orders(1, &[], 30), orders(2, &[1], 30), 0, 0),
            ("a start", BTreeMap::new(), orders(2, &[1], 30), 0, 0),
        ] {
            let mut replacements = Replacements::default();
            replacements.follow(at(0), &before, &after);
            assert_eq!(wait(&replacements, arrived), expected, "{case}");
            replacements.follow(at(0), &after, &BTreeMap::new());
            assert_eq!(wait(&replacements, arrived), 0, "a stop during {case}");
        }
    }
}
