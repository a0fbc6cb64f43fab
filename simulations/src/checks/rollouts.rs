//! Checks rollouts by comparing the committed records with the replicas that are actually running. A rollout must keep
//! as many healthy replicas as the policy requires, finish, roll back only to a proven revision, and never run two
//! strict replicas. No container may be started without its image.

use std::{collections::BTreeMap, time::Duration};

use postroad_cluster::{
    id::NodeId,
    workload::{lease::Epoch, record::WorkloadRecord, rollout::Rollout},
};
use tokio::time::Instant;

use crate::{
    deploys::Kind,
    replicas::{SeenReplica, SimProgram},
    world::World,
};

/// How far the leader's view can lag behind reality. A report is valid for 15 s, and may itself arrive late.
const LAG: Duration = Duration::from_secs(30);

/// If two checks are further apart than this, replicas may have started and stopped unnoticed.
const CHECK_GAP: Duration = Duration::from_millis(1_500);

#[derive(Debug, Default)]
pub struct RolloutCheck {
    workloads: BTreeMap<Kind, Observed>,
    /// When each host was last down.
    down: BTreeMap<usize, Instant>,
    /// When a fault was last active.
    faulty: Option<Instant>,
}

/// The observations of one workload so far.
#[derive(Debug)]
struct Observed {
    at: Instant,
    record: WorkloadRecord,
    /// When a node last ran a revision without a defect.
    healthy_since: BTreeMap<(NodeId, u32), Instant>,
    /// The healthy replica on each node, and when it was first seen. Replicas from the first check count as
    /// established.
    steady: BTreeMap<NodeId, (Epoch, Option<Instant>)>,
}

fn is_recent(at: Option<&Instant>) -> bool {
    at.is_some_and(|at| at.elapsed() < LAG)
}

/// Returns a workload's running replicas with their nodes. For a node with two slots, the older replica comes first.
pub(super) fn running(world: &World, kind: Kind) -> Vec<(NodeId, SeenReplica)> {
    let node = |replica: &SeenReplica| world.hosts.iter().find(|host| host.host == replica.host)?.id;
    let all = world.replicas.all(&kind.name()).into_iter().chain(world.engines.all(&kind.name()));
    all.filter_map(|replica| Some((node(&replica)?, replica))).collect()
}

impl RolloutCheck {
    /// Fails if a healthy replica was just told to stop for another revision while too few others are healthy. A
    /// replica that was recently lost to a fault still counts, because the leader may not know about the loss yet.
    fn check_taken(&self, seen: &Observed, record: &WorkloadRecord, world: &World) -> Result<(), String> {
        let was_down = |node: NodeId| is_recent(world.index_of(node).and_then(|index| self.down.get(&index)));
        let staying = || record.placements.iter().filter(|(_, placement)| !placement.is_leaving);
        let policy = record.spec.policy;
        for (node, before) in seen.record.placements.iter().filter(|(_, placement)| !placement.is_leaving) {
            let needed = match record.placements.get(node).filter(|placement| !placement.is_leaving) {
                Some(now) if now.revision != before.revision => policy.replicas - policy.max_unavailable,
                // After a fault, a replica may leave because its node is lost.
                None if before.revision != record.history.current && !is_recent(self.faulty.as_ref()) => {
                    policy.replicas
                }
                _ => continue,
            };
            let was_steady = seen.steady.get(node).is_some_and(|(_, since)| !is_recent(since.as_ref()));
            let others = staying().filter(|(other, _)| *other != node);
            let healthy = others.filter(|(other, replica)| {
                was_down(**other) || is_recent(seen.healthy_since.get(&(**other, replica.revision)))
            });
            let healthy = healthy.count();
            if was_steady && !was_down(*node) && healthy < needed as usize {
                return Err(format!(
                    "the replica on {node} was taken down while only {healthy} of the required {needed} others were healthy"
                ));
            }
        }
        Ok(())
    }

    fn follow(&mut self, kind: Kind, record: WorkloadRecord, world: &World) -> Result<(), String> {
        let mut taken = Ok(());
        let now = Instant::now();
        let mut healthy_since = running(world, kind);
        healthy_since.retain(|(_, replica)| replica.is_well);
        let mut seen = self.workloads.remove(&kind).unwrap_or_else(|| Observed {
            at: now,
            record: record.clone(),
            healthy_since: BTreeMap::new(),
            steady: healthy_since.iter().map(|(node, replica)| (*node, (replica.epoch, None))).collect(),
        });
        for (node, replica) in &healthy_since {
            let revisions = record.history.revisions.iter();
            let own =
                revisions.filter(|revision| SimProgram::command_of(&revision.template.program) == replica.command);
            seen.healthy_since.extend(own.map(|revision| ((*node, revision.number), now)));
        }
        // The record may be outdated while the most advanced control node is down.
        if record.lease.revision >= seen.record.lease.revision {
            if now.duration_since(seen.at) < CHECK_GAP {
                taken = self.check_taken(&seen, &record, world);
            }
            seen.at = now;
            seen.record = record;
        }
        let steady = healthy_since.iter().map(|(node, replica)| {
            let known = seen.steady.get(node).filter(|(epoch, _)| *epoch == replica.epoch);
            (*node, known.copied().unwrap_or((replica.epoch, Some(now))))
        });
        seen.steady = steady.collect();
        self.workloads.insert(kind, seen);
        taken
    }
}

/// Checks that only programs without defects are proven, and that every rollback targets a proven revision.
fn check_proofs(record: &WorkloadRecord) -> Result<(), String> {
    let history = &record.history;
    let mut proven = history.revisions.iter().filter(|revision| revision.proven.is_some());
    if let Some(bad) =
        proven.find(|revision| SimProgram::of(&SimProgram::command_of(&revision.template.program)).defect.is_some())
    {
        return Err(format!("revision {} has a defect, but is marked as proven", bad.number));
    }
    if history.rollout().is_some_and(Rollout::is_rollback) && !history.is_proven(history.current) {
        return Err(format!("a rollback targets revision {}, which is not proven", history.current));
    }
    Ok(())
}

impl RolloutCheck {
    /// Returns the current violations, each with the name of its property.
    pub(super) fn look(&mut self, world: &World, is_faulty: bool) -> Vec<(&'static str, String)> {
        let now = Instant::now();
        if world.replicas.started() == 0 && !world.engines.are_used() {
            return Vec::new();
        }
        let down =
            world.hosts.iter().enumerate().filter(|(index, host)| host.node.is_none() || world.is_paused(*index));
        self.down.extend(down.map(|(index, _)| (index, now)));
        self.faulty = is_faulty.then_some(now).or(self.faulty);
        let strict = world.replicas.places(&Kind::Strict.name());
        let beside = (strict.len() > 1).then(|| format!("the strict workload runs on {strict:?}"));
        let doubles = world.replicas.doubles().into_iter().chain(world.engines.doubles()).chain(beside);
        let unprepared = world.engines.unprepared_starts().into_iter().map(|violation| ("images-first", violation));
        let mut found: Vec<_> = doubles.map(|violation| ("strict", violation)).chain(unprepared).collect();
        for (kind, record) in records(world) {
            let results =
                [("rollback", check_proofs(&record)), ("rollout-availability", self.follow(kind, record, world))];
            found.extend(
                results.into_iter().filter_map(|(check, result)| Some((check, format!("{kind:?}: {}", result.err()?)))),
            );
        }
        found
    }

    /// Records that a host was down, possibly between two checks.
    pub(super) fn note_start(&mut self, host: usize) {
        self.down.insert(host, Instant::now());
        self.faulty = Some(Instant::now());
    }
}

fn records(world: &World) -> impl Iterator<Item = (Kind, WorkloadRecord)> {
    Kind::ALL.into_iter().filter_map(|kind| Some((kind, kind.record(world)?)))
}

/// Returns the workloads whose rollout is in progress.
pub(super) fn unfinished(world: &World) -> impl Iterator<Item = Kind> {
    records(world).filter(|(_, record)| record.history.is_updating()).map(|(kind, _)| kind)
}

/// Checks that every rollout has finished, and that each workload has the right number of healthy replicas, all on its
/// current revision.
///
/// # Errors
/// Describes the first workload that fails the check.
pub fn have_settled(world: &World) -> Result<(), String> {
    for (kind, record) in records(world) {
        let replicas = running(world, kind);
        let rollout = record.history.rollout();
        let command = SimProgram::command_of(&record.spec.program);
        let is_right = |(_, replica): &(NodeId, SeenReplica)| replica.is_well && replica.command == command;
        if rollout.is_some_and(|rollout| rollout.state.is_under_way())
            || replicas.len() != kind.policy().replicas as usize
            || !replicas.iter().all(is_right)
        {
            return Err(format!("{kind:?} runs {replicas:?} with {:?} in {rollout:?}", record.placements));
        }
    }
    Ok(())
}
