//! Records orders, owner changes and restores in the workloads' timelines, and keeps the timelines within their limits.
//! `timeline/observed.rs` records what the leader has observed.

use std::collections::BTreeMap;

use postroad_core::trace::TraceId;

use super::refusals::name_of;
use crate::{
    capability::{Applied, ClusterInfo, Entry},
    id::{Name, NodeId, Version},
    workload::{
        data::{ChangeCause, Origin},
        lease::Wanted,
        limits::{TIMELINE_BYTES_OF_ALL_MAX, TIMELINE_ENTRIES_MAX},
        record::{WorkloadRecord, WorkloadRecords},
        restore::RestoreSource,
        rollout::RestartState,
        timeline::{
            Cause, Kind, KnownReplica, Observation, Outcome, ReplicaState, TIMELINE_LEVEL, Timeline, TimelineEntry,
            bounded_reason,
        },
    },
};

mod observed;

/// The approximate size of the numbers, times and lengths in one entry.
const FIXED_BYTES: usize = 80;

/// A fact about an action that the workload's record does not keep.
#[derive(Clone)]
pub(crate) enum Detail {
    Move(NodeId),
    Failback(NodeId),
    CopyAge(u64),
    Placed { nodes: Vec<NodeId>, trace: TraceId },
}

/// Brings every timeline up to date with its workload's record, after an action has been applied.
pub(crate) fn update(
    records: &mut WorkloadRecords,
    entry: Entry,
    details: &BTreeMap<Name, Detail>,
    cluster: &dyn ClusterInfo,
) {
    if cluster.check_level(TIMELINE_LEVEL).is_err() {
        return;
    }
    let WorkloadRecords { workloads, timelines, .. } = records;
    timelines.retain(|name, _| workloads.contains_key(name));
    for (name, record) in &*workloads {
        // The timeline of a workload from an earlier format level starts with this log entry.
        let recorded_up_to = record.added.max(Version(entry.version.0.saturating_sub(1)));
        let timeline =
            timelines.entry(name.clone()).or_insert_with(|| Timeline { recorded_up_to, ..Timeline::default() });
        Recorder { timeline, name, record, entry, cluster }.follow_record(details.get(name).cloned());
    }
    prune(timelines);
}

/// Applies the leader's observations. This changes nothing but the timelines.
pub(crate) fn observe(
    records: &mut WorkloadRecords,
    entry: Entry,
    observations: BTreeMap<Name, Vec<Observation>>,
    cluster: &dyn ClusterInfo,
) -> Applied {
    update(records, entry, &BTreeMap::new(), cluster);
    for (name, observations) in observations {
        let Some(record) = records.workloads.get(&name).filter(|record| record.is_wanted()) else { continue };
        let Some(timeline) = records.timelines.get_mut(&name) else { continue };
        let mut recorder = Recorder { timeline, name: &name, record, entry, cluster };
        for observation in observations {
            recorder.observe(observation, &records.drained);
        }
        recorder.settle();
    }
    prune(&mut records.timelines);
    Applied::Changed { audit: None }
}

/// Updates one workload's timeline while a log entry is applied.
struct Recorder<'a> {
    timeline: &'a mut Timeline,
    name: &'a Name,
    record: &'a WorkloadRecord,
    entry: Entry,
    cluster: &'a dyn ClusterInfo,
}

impl Recorder<'_> {
    fn node_name(&self, node: NodeId) -> String {
        name_of(node, self.cluster)
    }

    fn follow_record(&mut self, detail: Option<Detail>) {
        let count = self.timeline.entries.len();
        let mut copy_age_seconds = None;
        match detail {
            Some(Detail::Move(to)) => self.record_move(Kind::Move, Cause::Operator, to),
            Some(Detail::Failback(to)) => self.record_move(Kind::Failback, Cause::PreferredNodeHealthy, to),
            Some(Detail::CopyAge(seconds)) => copy_age_seconds = Some(seconds),
            Some(Detail::Placed { nodes, trace }) => {
                self.timeline.placement_traces.extend(nodes.into_iter().map(|node| (node, trace)));
            }
            None => {}
        }
        let placements = &self.record.placements;
        self.timeline.placement_traces.retain(|node, _| placements.contains_key(node));
        self.follow_owner_change(copy_age_seconds);
        self.follow_restore();
        self.follow_restart();
        if self.timeline.entries.len() > count {
            self.timeline.recorded_up_to = self.entry.version;
        }
        self.settle();
    }

    /// Records a move of a workload without data, unless the log entry changed nothing.
    fn record_move(&mut self, kind: Kind, cause: Cause, to: NodeId) {
        let Entry { version, at } = self.entry;
        if self.record.lease.revision != version.0 || self.record.ownership.is_some() {
            return;
        }
        for earlier in self.timeline.open_entries().filter(|earlier| earlier.is_pending_move()) {
            earlier.end(Outcome::Cancelled, at);
        }
        let running = self.timeline.replicas.iter().filter(|(_, replica)| replica.is_running());
        let running: Vec<NodeId> = running.map(|(node, _)| *node).collect();
        if running.contains(&to) {
            return;
        }
        let from = match running[..] {
            [only] => Some(self.node_name(only)),
            _ => None,
        };
        let to = Some(self.node_name(to));
        self.timeline.entries.push(TimelineEntry { from, to, ..TimelineEntry::new(version, kind, cause, at) });
    }

    fn follow_owner_change(&mut self, copy_age_seconds: Option<u64>) {
        let record = self.record;
        let ownership = record.ownership.as_deref();
        let current = ownership.and_then(|ownership| ownership.change);
        let ended = ownership.and_then(|ownership| ownership.outcome.as_ref());
        for change in ended.map(|ended| ended.change).into_iter().chain(current) {
            if change.id <= self.timeline.recorded_up_to {
                continue;
            }
            let (kind, cause) = match change.cause {
                ChangeCause::Move => (Kind::Move, Cause::Operator),
                ChangeCause::Drain => (Kind::Move, Cause::Drain),
                ChangeCause::Promotion => (Kind::Promotion, Cause::Operator),
                ChangeCause::AutomaticPromotion => (Kind::Promotion, Cause::OwnerUnreachable),
            };
            let owner = ownership.map(|ownership| ownership.owner).filter(|owner| *owner != change.to);
            let from = owner.map(|owner| self.node_name(owner));
            let to = Some(self.node_name(change.to));
            let new = TimelineEntry::new(change.id, kind, cause, change.began);
            self.timeline.entries.push(TimelineEntry { from, to, ..new });
        }
        let Some(ended) = ended else { return };
        let is_match = |known: &&mut TimelineEntry| {
            known.id == ended.change.id && known.kind != Kind::Restore && known.outcome == Outcome::Pending
        };
        let Some(known) = self.timeline.open_entries().find(is_match) else { return };
        if let Some(failure) = &ended.failure {
            known.end(failed(failure), ended.ended);
            return;
        }
        let origin = ownership.map(|ownership| ownership.origin);
        if matches!(origin, Some(Origin::Promoted(_) | Origin::PromotedIncomplete(_))) {
            known.copy_age_seconds = copy_age_seconds;
        }
        if record.is_wanted() && !record.is_closed() {
            known.outcome = Outcome::Starting;
        } else {
            known.end(Outcome::Completed, ended.ended);
        }
    }

    fn follow_restore(&mut self) {
        let restores = &self.record.restores;
        let ended = restores.outcome.as_ref();
        for restore in ended.map(|ended| &ended.restore).into_iter().chain(&restores.current) {
            // A restore into another directory does not affect the workload.
            if restore.id <= self.timeline.recorded_up_to || restore.order.directory.is_some() {
                continue;
            }
            let is_backup = matches!(restore.order.source, RestoreSource::Backup { .. });
            let cause = Cause::RestorePoint { taken: restore.order.taken, is_backup };
            let to = Some(self.node_name(restore.node));
            let new = TimelineEntry::new(restore.id, Kind::Restore, cause, restore.began);
            self.timeline.entries.push(TimelineEntry { to, ..new });
        }
        let Some(ended) = ended else { return };
        let is_match = |known: &&mut TimelineEntry| known.id == ended.restore.id && known.kind == Kind::Restore;
        if let Some(known) = self.timeline.open_entries().find(is_match) {
            let outcome = match &ended.result {
                Ok(_) => Outcome::Completed,
                Err(error) => failed(error),
            };
            known.end(outcome, ended.ended);
        }
    }

    fn follow_restart(&mut self) {
        let at = self.entry.at;
        let restarted = self.record.restarted();
        if restarted > self.timeline.recorded_up_to {
            for earlier in self.timeline.open_entries().filter(|earlier| earlier.is_ordered_restart()) {
                earlier.end(Outcome::Cancelled, at);
            }
            self.timeline.entries.push(TimelineEntry::new(restarted, Kind::Restart, Cause::Operator, at));
        }
        if let Some(RestartState::Halted(failure)) = self.record.restart_state() {
            for restart in self.timeline.open_entries().filter(|known| known.is_ordered_restart()) {
                restart.end(failed(&failure.reason), at);
            }
        }
    }

    /// Ends the entries that have nothing left to wait for, and updates which replicas are expected to stop.
    fn settle(&mut self) {
        let record = self.record;
        let at = self.entry.at;
        if !record.is_wanted() {
            self.timeline.replicas.clear();
            // Owner changes and restores continue while the workload is stopped.
            let change = record.ownership.as_ref().and_then(|ownership| ownership.change).map(|change| change.id);
            for known in self.timeline.open_entries() {
                if known.kind != Kind::Restore && Some(known.id) != change {
                    known.end(Outcome::Cancelled, at);
                }
            }
            return;
        }
        let replicas = &mut self.timeline.replicas;
        let is_changing =
            record.is_closed() || record.is_switching_scheduling() || record.adoption_under_way().is_some();
        for (node, replica) in &mut *replicas {
            let is_moving = matches!(record.lease.wanted, Wanted::OnlyOn(to) if to != *node);
            replica.is_outgoing |= is_changing || is_moving;
        }
        // If no replica is running, keep the stopped replicas, because they are needed to explain why the next replica
        // started.
        if replicas.values().any(KnownReplica::is_running) {
            replicas.retain(|node, replica| replica.is_running() || record.placements.contains_key(node));
        }
        let healthy = replicas.values().filter(|replica| replica.state == ReplicaState::Healthy).count();
        if healthy >= record.spec.policy.replicas as usize {
            for known in self.timeline.open_entries().filter(|known| known.awaits_replacement()) {
                known.end(Outcome::Cancelled, at);
            }
        }
    }
}

fn failed(reason: &str) -> Outcome {
    Outcome::Failed(bounded_reason(reason))
}

/// Drops the oldest entries that exceed the limits. If the total size is too large, the longest timeline is shortened
/// first, so that one unstable workload does not displace the entries of the others.
fn prune(timelines: &mut BTreeMap<Name, Timeline>) {
    let mut total = 0;
    for Timeline { entries, .. } in timelines.values_mut() {
        entries.drain(..entries.len().saturating_sub(TIMELINE_ENTRIES_MAX));
        total += entries.iter().map(bytes).sum::<usize>();
    }
    while total > TIMELINE_BYTES_OF_ALL_MAX
        && let Some(longest) = timelines.values_mut().max_by_key(|timeline| timeline.entries.len())
    {
        total -= bytes(&longest.entries.remove(0));
    }
}

fn bytes(entry: &TimelineEntry) -> usize {
    let mut bytes = FIXED_BYTES + entry.from.iter().chain(&entry.to).map(String::len).sum::<usize>();
    if let Cause::ReplicaFailed { reason, .. } = &entry.cause {
        bytes += reason.len();
    }
    if let Outcome::Failed(reason) = &entry.outcome {
        bytes += reason.len();
    }
    bytes
}
