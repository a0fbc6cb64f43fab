//! Turns the leader's observations of replicas into timeline entries.
//!
//! A lost replica opens an entry. The next replica that starts in its place makes the entry a restart or a failover,
//! and the entry ends when that replica is healthy. The times and texts come from nodes, so they are bounded here.

use std::collections::BTreeSet;

use postroad_core::time::WallTime;

use super::{Recorder, failed};
use crate::{
    id::{NodeId, Version},
    workload::{
        lease::Epoch,
        limits::TIMELINE_REPEAT_WITHIN,
        timeline::{
            Cause, Kind, KnownReplica, Observation, Outcome, ReplicaState, TimelineEntry, bounded_reason,
            takeover_trace,
        },
    },
};

const RUNNING: &[ReplicaState] = &[ReplicaState::Starting, ReplicaState::Healthy];

impl Recorder<'_> {
    pub(super) fn observe(&mut self, observation: Observation, drained: &BTreeSet<NodeId>) {
        let now = self.entry.at;
        match observation {
            Observation::Running { node, epoch, version, since } => {
                let replica = KnownReplica { epoch, version, since, state: ReplicaState::Starting, is_outgoing: false };
                self.on_running(node, replica, drained);
            }
            Observation::Healthy { node, epoch, since } => {
                if self.enter(node, epoch, &[ReplicaState::Starting], ReplicaState::Healthy) {
                    self.on_healthy(node, self.plausible(since));
                } else if let Some(known) = self.timeline.replicas.get_mut(&node)
                    && known.epoch == epoch
                    && known.state == ReplicaState::Healthy
                {
                    known.since = known.since.max(since);
                }
            }
            Observation::Stopped { node, epoch } => {
                if self.enter(node, epoch, RUNNING, ReplicaState::Stopped) {
                    self.end_starts(node, &Outcome::Cancelled, now);
                }
            }
            Observation::Failed { node, epoch, version, at, reason } => {
                let before = [ReplicaState::Starting, ReplicaState::Healthy, ReplicaState::Stopped];
                if self.enter(node, epoch, &before, ReplicaState::Failed) {
                    self.on_failed(node, version, self.plausible(at), &reason);
                }
            }
            Observation::Unreachable { node, epoch, since, has_reported } => {
                if self.enter(node, epoch, RUNNING, ReplicaState::Unreachable) {
                    let since = self.plausible(since);
                    self.end_starts(node, &failed("the node became unreachable"), since);
                    self.open(Kind::Failover, Cause::Unreachable { has_reported }, node, since);
                }
            }
            Observation::MoveAbandoned { to } => {
                let to = Some(self.node_name(to));
                for known in self.timeline.open_entries().filter(|known| known.is_pending_move() && known.to == to) {
                    known.end(failed("no replica started there"), now);
                }
            }
        }
    }

    /// Limits a reported time to the workload's lifetime.
    fn plausible(&self, time: WallTime) -> WallTime {
        time.max(self.record.made).min(self.entry.at)
    }

    /// Changes a replica's state if it is one of `before`, and returns whether it did.
    fn enter(&mut self, node: NodeId, epoch: Epoch, before: &[ReplicaState], after: ReplicaState) -> bool {
        let Some(known) = self.timeline.replicas.get_mut(&node) else { return false };
        let is_expected = known.epoch == epoch && before.contains(&known.state);
        if is_expected {
            known.state = after;
        }
        is_expected
    }

    fn open(&mut self, kind: Kind, cause: Cause, from: NodeId, began: WallTime) {
        let from = Some(self.node_name(from));
        let new = TimelineEntry::new(self.entry.version, kind, cause, began);
        self.timeline.entries.push(TimelineEntry { from, ..new });
    }

    /// Ends the entries that are waiting for this node's replica to become healthy.
    fn end_starts(&mut self, node: NodeId, outcome: &Outcome, at: WallTime) {
        let node = Some(self.node_name(node));
        for known in self.timeline.open_entries() {
            if known.outcome == Outcome::Starting && known.to == node {
                known.end(outcome.clone(), at);
            }
        }
    }

    fn on_running(&mut self, node: NodeId, replica: KnownReplica, drained: &BTreeSet<NodeId>) {
        let name = Some(self.node_name(node));
        let before = self.timeline.replicas.get(&node).copied();
        if let Some(before) = before.filter(|before| before.epoch == replica.epoch) {
            if before.is_running() && before.version == replica.version {
                return;
            }
            // The replica kept running while its node was unreachable, so there was no failover.
            self.timeline.entries.retain(|known| !known.awaits_replacement() || known.from != name);
            self.timeline.replicas.insert(node, replica);
            return;
        }
        let since = self.plausible(replica.since);
        let mut explained = self.planned_arrivals(node);
        explained.extend(self.replaced_loss(node, before.is_none()));
        if explained.is_empty() {
            explained.extend(self.open_for_unannounced(node, replica.version, since, drained));
        }
        // Use the trace of the leader's placement, if there is one. Otherwise, the node started the replica on its own:
        // after an election, after a crash, or as a spare that the voters approved.
        let trace = match self.timeline.placement_traces.remove(&node) {
            Some(trace) if !self.record.has_lease() => trace,
            _ => takeover_trace(self.name, node, replica.epoch),
        };
        for index in explained {
            let known = &mut self.timeline.entries[index];
            known.to.clone_from(&name);
            known.outcome = Outcome::Starting;
            known.trace = Some(trace);
            if matches!(known.kind, Kind::Failover | Kind::Restart) {
                known.kind = if known.from == name { Kind::Restart } else { Kind::Failover };
            }
            // The takeover may have happened while there was no leader, and thus before this leader noticed the loss.
            // Make sure that the entry does not begin after the replica started.
            if known.cause == (Cause::Unreachable { has_reported: false }) {
                known.began = known.began.min(since);
            }
        }
        self.timeline.replicas.insert(node, replica);
    }

    /// The indices of the open moves, failbacks and promotions whose destination is this node.
    fn planned_arrivals(&self, node: NodeId) -> Vec<usize> {
        let node = Some(self.node_name(node));
        let mut indices = Vec::new();
        for (index, known) in self.timeline.entries.iter().enumerate() {
            let is_planned = matches!(known.kind, Kind::Move | Kind::Failback | Kind::Promotion);
            if is_planned && known.ended.is_none() && known.to == node {
                indices.push(index);
            }
        }
        indices
    }

    /// Returns the index of the entry for the lost replica that a new replica on this node replaces. Without a lease, a
    /// node that already had a replica can replace only that replica, and not another node's.
    fn replaced_loss(&self, node: NodeId, is_new_node: bool) -> Option<usize> {
        let node = Some(self.node_name(node));
        let entries = &self.timeline.entries;
        let own = entries.iter().position(|known| known.awaits_replacement() && known.from == node);
        if own.is_none() && (is_new_node || self.record.has_lease()) {
            return entries.iter().position(TimelineEntry::awaits_replacement);
        }
        own
    }

    /// Opens an entry for a new replica that no entry was waiting for, and returns its index. A first start, an
    /// additional replica and a replica of a new version get no entry.
    fn open_for_unannounced(
        &mut self,
        node: NodeId,
        version: Version,
        since: WallTime,
        drained: &BTreeSet<NodeId>,
    ) -> Option<usize> {
        let record = self.record;
        let has_lease = record.has_lease();
        let is_new_node = has_lease || !self.timeline.replicas.contains_key(&node);
        let explain = |from: NodeId, previous: &KnownReplica| {
            let is_move = from != node && is_new_node;
            if is_move && drained.contains(&from) {
                Some((Kind::Move, Cause::Drain))
            } else if is_move && !record.spec.on.is_empty() && !record.spec.on.contains(&from) {
                Some((Kind::Move, Cause::Unlisted))
            } else if (has_lease || from == node) && previous.version == version {
                Some((Kind::Restart, Cause::Unknown))
            } else {
                None
            }
        };
        let mut candidates = self.timeline.replicas.iter_mut().filter(|(_, previous)| !previous.is_outgoing);
        let (from, (kind, cause)) = candidates.find_map(|(from, previous)| {
            let explanation = explain(*from, previous)?;
            previous.is_outgoing = true;
            Some((*from, explanation))
        })?;
        self.open(kind, cause, from, since);
        Some(self.timeline.entries.len() - 1)
    }

    fn on_healthy(&mut self, node: NodeId, at: WallTime) {
        self.end_starts(node, &Outcome::Healthy, at);
        let desired = self.record.spec.policy.replicas as usize;
        let restarted = self.record.restarted();
        let is_restarted =
            |replica: &&KnownReplica| replica.state == ReplicaState::Healthy && replica.version >= restarted;
        if self.timeline.replicas.values().filter(is_restarted).count() >= desired {
            for restart in self.timeline.open_entries().filter(|known| known.is_ordered_restart()) {
                restart.end(Outcome::Healthy, at);
            }
        }
    }

    fn on_failed(&mut self, node: NodeId, version: Version, at: WallTime, reason: &str) {
        let outcome = failed(reason);
        self.end_starts(node, &outcome, at);
        for restart in self.timeline.open_entries().filter(|known| known.is_ordered_restart() && known.id <= version) {
            restart.end(outcome.clone(), at);
        }
        let reason = bounded_reason(reason);
        if !self.count_repeated_failure(node, at, &reason) {
            self.open(Kind::Restart, Cause::ReplicaFailed { reason, count: 1, last: at }, node, at);
        }
    }

    /// Reopens the entry of this node's previous failure, so that a crash loop does not displace the other entries.
    /// Returns false if that failure is old, led to a successful failover, or was followed by another kind of event.
    fn count_repeated_failure(&mut self, node: NodeId, at: WallTime, new_reason: &str) -> bool {
        let node = Some(self.node_name(node));
        for known in self.timeline.entries.iter_mut().rev() {
            let Cause::ReplicaFailed { reason, count, last } = &mut known.cause else { return false };
            if known.kind == Kind::Failover && known.outcome == Outcome::Healthy {
                return false;
            }
            if known.from == node && at.since(*last) < TIMELINE_REPEAT_WITHIN {
                new_reason.clone_into(reason);
                *count = count.saturating_add(1);
                *last = at;
                let reopened = TimelineEntry::new(known.id, Kind::Restart, known.cause.clone(), known.began);
                *known = TimelineEntry { from: node, ..reopened };
                return true;
            }
        }
        false
    }
}
