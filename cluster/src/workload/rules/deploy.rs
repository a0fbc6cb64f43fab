//! Applies rollouts to a workload record: starting, advancing, failing and rolling back, and assigning each placement's
//! revision.

use postroad_core::level::Level;

use super::{
    container, data,
    deploy_command::{begin_command, cancel_command, end_command, reopen},
    history,
    refusals::{check_idle, name_of, unknown},
    spec,
};
use crate::{
    capability::{Applied, ClusterInfo, Entry},
    id::{Name, NodeId},
    printable::printable,
    refusal::{Refusal, code},
    workload::{
        change::RolloutStep,
        health::http_probe::CheckOrigin,
        limits::{END_BYTES_MAX, ROLLOUT_ATTEMPTS_MAX},
        record::{PlacementRecord, WorkloadRecord, WorkloadRecords},
        revision::{Revision, Template},
        rollout::{Failure, FailureKind, RestartState, Rollout, RolloutState},
        routing::ingress,
    },
};

impl WorkloadRecords {
    /// Whether a revision is proven, and its secrets and definition are still available.
    #[doc(hidden)]
    #[must_use]
    pub fn can_roll_back(&self, known: &WorkloadRecord, number: u32) -> bool {
        known.history().revision(number).is_some_and(
            |Revision { template: Template { program, .. }, proven, .. }| {
                proven.is_some()
                    && program.secrets.iter().all(|used| self.secrets.of(used).is_some())
                    && program.definition().is_none_or(|at| self.definitions.contains_key(&at))
            },
        )
    }
}

/// Returns the rollback target for a new rollout, which is normally the last proven revision. If a rollback to that
/// revision has just failed, the target is instead the proven revision that was serving before the rollback, if any.
pub(super) fn rollback_target(
    records: &WorkloadRecords,
    known: &WorkloadRecord,
    cluster: &dyn ClusterInfo,
) -> Option<u32> {
    let history = known.history();
    let is_still_rejected = |rollout: &&Rollout| {
        let blames_revision =
            |failure: &Failure| matches!(failure.kind, FailureKind::Replica | FailureKind::Unprepared);
        rollout.state != RolloutState::RolledBack && rollout.rollback_failures.iter().any(blames_revision)
    };
    let failed = || history.rollouts.iter().rev().take_while(is_still_rejected);
    if cluster.check_level(Level(3)).is_err() || failed().next().is_none() {
        return history.last_proven();
    }
    let can_run = |number: &u32| {
        records.can_roll_back(known, *number)
            && data::spec::has_data_of(known, *number)
            && failed().all(|rollout| rollout.fallback != Some(*number))
    };
    let manually_rolled_back = failed().filter(|rollout| rollout.is_manual_rollback).map(|rollout| rollout.revision);
    // A manual rollback may have interrupted a revision's trial. In that case, the revision before it was still
    // serving, so consider that revision too.
    let served = manually_rolled_back
        .flat_map(|number| [Some(number), history.revision(number).and_then(|revision| revision.previous)]);
    served.flatten().find(can_run).or_else(|| history.last_proven())
}

/// Makes a template the current revision, and starts its rollout.
pub(super) fn begin(
    known: &mut WorkloadRecord,
    entry: Entry,
    template: Template,
    fallback: Option<u32>,
    cluster: &dyn ClusterInfo,
) {
    let has_command = !known.spec.before_rollout.is_empty();
    let was_closed = known.serves_after_command();
    let held = held_revision(known, has_command);
    cancel_command(known);
    let history = &mut known.history;
    history.command.is_due = has_command;
    let keeps_check = |revision: &Revision| {
        revision.check_origin == CheckOrigin::Released && revision.template.health == template.health
    };
    let is_released =
        cluster.check_level(Level(3)).is_err() || history.revision(history.current).is_some_and(keeps_check);
    let check_origin = if is_released { CheckOrigin::Released } else { CheckOrigin::Loopback };
    let number = history.newest + 1;
    let revision = Revision { number, made: entry.at, template, previous: fallback, proven: None, check_origin };
    history.revisions.push(revision);
    history.current = number;
    history.newest = number;
    history.is_restart_queued = false;
    history.restart = None;
    history.held = held;
    if held.is_none() {
        known.replica_version = entry.version;
    }
    push(known, entry, number, fallback);
    if was_closed {
        renew_all(known, entry);
    }
    if crate::mutation::has(crate::mutation::RolloutFault::Unleased) && number > 1 && known.has_lease() {
        let candidates = known.lease.candidates.clone();
        super::end_lease(known);
        for node in candidates {
            place(known, entry, node);
        }
    }
}

/// Returns the revision to *hold*, if any. The held revision keeps running after another revision becomes current,
/// until the new images are pulled and the `--before-rollout` command has run.
fn held_revision(known: &WorkloadRecord, has_command: bool) -> Option<u32> {
    let runs = known.is_wanted() && !known.history.revisions.is_empty() && !known.serves_after_command();
    (runs && (known.needs_preparation() || has_command)).then(|| known.history.active())
}

/// Stops holding the previous revision, so that the current revision replaces its replicas.
pub(super) const fn release(known: &mut WorkloadRecord, entry: Entry) {
    if known.history.held.take().is_some() {
        known.replica_version = entry.version;
        known.lease.revision = entry.version.0;
    }
}

/// Adds a rollout, which supersedes any rollout in progress (AV-62).
fn push(known: &mut WorkloadRecord, entry: Entry, revision: u32, fallback: Option<u32>) {
    let rollouts = &mut known.history.rollouts;
    if let Some(last) = rollouts.last_mut().filter(|last| last.state.is_under_way()) {
        last.state = RolloutState::Superseded;
        last.since = entry.at;
    }
    rollouts.push(Rollout {
        entry: entry.version,
        began: entry.at,
        revision,
        fallback,
        is_manual_rollback: false,
        state: RolloutState::Proving,
        since: entry.at,
        rollback_began: None,
        failures: Vec::new(),
        rollback_failures: Vec::new(),
        output: String::new(),
        is_dismissed: false,
    });
}

/// Rolls back to a proven revision exactly as it is stored, including the values of its secrets.
pub(super) fn roll_back_to(
    records: &mut WorkloadRecords,
    entry: Entry,
    name: &Name,
    number: u32,
    cluster: &dyn ClusterInfo,
) -> Result<Applied, Refusal> {
    let known = records.workloads.get(name).ok_or_else(|| unknown(name))?;
    check_idle(name, known)?;
    let history = known.history();
    let hint = format!("See which revisions are proven: postroad workload history {name}");
    let Some(revision) = history.revision(number) else {
        let found = format!("the workload {name} has no revision {number}");
        return Err(Refusal::new(code::WORKLOAD_REVISION_UNKNOWN, found, hint));
    };
    if revision.proven.is_none() {
        let found = format!(
            "cannot roll back to revision {number} of {name}: it is not proven, and a failed rollback is never undone"
        );
        return Err(Refusal::new(code::WORKLOAD_NO_PROVEN_REVISION, found, hint));
    }
    let current = history.current;
    let mut restored = revision.template.within(&known.spec);
    if number != current {
        records.secrets.pin(&mut restored.program.secrets)?;
        container::check_definition(records, name, &restored.program)?;
        data::spec::check_rollback(name, known, number)?;
        spec::check_with_others(records, name, &restored, cluster)
            .map_err(|refusal| incompatible(name, number, refusal))?;
    }
    let known = records.workloads.get_mut(name).ok_or_else(|| unknown(name))?;
    if number == current {
        let failed = known.history.rollouts.last_mut().filter(|rollout| rollout.needs_attention());
        let Some(failed) = failed else { return Ok(Applied::Unchanged) };
        failed.is_dismissed = true;
        return Ok(Applied::audited(format!("workload {name} stays at revision {number}")));
    }
    push(known, entry, current, Some(number));
    if let Some(rollout) = known.history.rollouts.last_mut() {
        rollout.is_manual_rollback = true;
    }
    // Keep the active revision running until the hosts have the target's images. Unlike the target of an automatic
    // rollback, an older revision may no longer have its images on the hosts.
    let held = held_revision(known, false);
    roll_back(known, entry, number, held);
    history::prune(records);
    Ok(Applied::audited(format!("workload {name} is to roll back to revision {number}")))
}

/// Explains that the workload's other settings prevent a rollback to a revision.
pub(super) fn incompatible(name: &Name, number: u32, mut refusal: Refusal) -> Refusal {
    refusal.message = format!("revision {number} is incompatible with the current settings: {}", refusal.message);
    refusal.hint = format!("Change those settings first, or deploy a new revision: postroad workload set {name}");
    refusal
}

/// Turns the latest rollout into a rollback to a proven revision. Placements that still have that revision are left
/// untouched. The revision `held` keeps running until the hosts have the target's images.
fn roll_back(known: &mut WorkloadRecord, entry: Entry, number: u32, held: Option<u32>) {
    let Some(revision) = known.history.revision(number) else { return };
    let was_closed = known.serves_after_command();
    known.spec = revision.template.within(&known.spec);
    known.history.command.is_due = false;
    // Listeners that were added with the failed revision may conflict with this revision's port.
    let port = known.spec.port;
    let consumers = known.spec.consumers.len();
    let host_port = known.spec.host_port();
    let is_taken = |listen: &str| host_port.is_some() && ingress::listen_port(listen) == host_port;
    known.spec.consumers.retain(|_, listen| port.is_some() && !is_taken(listen));
    if known.spec.consumers.len() < consumers {
        known.links_version = entry.version;
    }
    if !known.history.is_restart_queued {
        known.history.restart = None;
    }
    // Replace the replicas now, unless they must wait for the images or already run the target. They run the target if
    // it was held during the failed rollout, because a held revision is never stopped.
    if held.is_none() && known.history.held != Some(number) {
        known.replica_version = entry.version;
    }
    known.history.current = number;
    known.history.held = held.filter(|held| *held != number);
    known.changed = entry.version;
    known.lease.revision = entry.version.0;
    if let Some(rollout) = known.history.rollouts.last_mut() {
        rollout.fallback = Some(number);
        rollout.rollback_began = Some(entry.at);
        rollout.is_dismissed = false;
    }
    enter(known, entry, RolloutState::RollingBack);
    if was_closed {
        renew_all(known, entry);
    }
}

fn enter(known: &mut WorkloadRecord, entry: Entry, state: RolloutState) {
    if let Some(rollout) = known.history.rollouts.last_mut() {
        rollout.state = state;
        rollout.since = entry.at;
    }
    if !state.is_under_way() && core::mem::take(&mut known.history.is_restart_queued) {
        restart(known, entry);
        known.lease.revision = entry.version.0;
    }
}

/// Marks every replica as outdated, so that a replica of the current revision replaces it.
pub(super) const fn restart(known: &mut WorkloadRecord, entry: Entry) {
    known.replica_version = entry.version;
    if !known.history.revisions.is_empty() {
        known.history.restarted = entry.version;
    }
}

/// Puts the first replica of a restart on trial, if another replica can keep serving in the meantime.
pub(super) fn guard_restart(known: &mut WorkloadRecord, cluster: &dyn ClusterInfo) {
    let spec = &known.spec;
    let has_other = !known.has_lease() && (spec.on.len() != 1 || spec.has_two_slots());
    let has_other = has_other && known.unleased.is_none();
    if has_other && cluster.check_level(Level(3)).is_ok() {
        known.history.restart = Some(RestartState::Proving);
    }
}

/// Applies a step from the leader, and returns the audit message for the workload. Steps are idempotent.
pub(super) fn advance(
    known: &mut WorkloadRecord,
    entry: Entry,
    step: RolloutStep,
    cluster: &dyn ClusterInfo,
) -> Option<String> {
    let failure = |kind, node, reason| Failure { kind, node, at: entry.at, reason };
    match step {
        RolloutStep::Proven(number) => prove(known, entry, number),
        RolloutStep::ReplicaFailed { node, failure } => {
            let found = failure.bounded_for_log(cluster);
            let failure = Failure { kind: FailureKind::Replica, node: Some(node), at: found.at, reason: found.reason };
            fail(known, entry, failure, found.output.join("\n"), cluster)
        }
        RolloutStep::NodeLost(node) => {
            known.placements.get_mut(&node)?.is_leaving = true;
            known.lease.revision = entry.version.0;
            let reason = "the node became unreachable before its replica had proven the revision".to_owned();
            fail(known, entry, failure(FailureKind::NodeLost, Some(node), reason), String::new(), cluster)
        }
        RolloutStep::Stalled { node, reason } => {
            fail(known, entry, failure(FailureKind::Stalled, node, reason), String::new(), cluster)
        }
        RolloutStep::ReplicaStalled { node, failure: found } => {
            let found = found.bounded();
            let output = found.output.join("\n");
            fail(known, entry, failure(FailureKind::Stalled, Some(node), found.reason), output, cluster)
        }
        RolloutStep::Prepared => {
            release(known, entry);
            if known.is_command_due() {
                renew_all(known, entry);
            }
            None
        }
        RolloutStep::Unprepared { node, reason } => {
            fail(known, entry, failure(FailureKind::Unprepared, Some(node), reason), String::new(), cluster)
        }
        RolloutStep::CommandBegun { node, started } => begin_command(known, entry, node, started, cluster),
        RolloutStep::CommandEnded { id, outcome } => end_command(known, entry, id, outcome, cluster),
        RolloutStep::Restart(state) => {
            known.history.restart.take_if(|before| Some(&*before) != state.as_ref())?;
            known.history.restart = state;
            let Some(RestartState::Halted(failure)) = &known.history.restart else { return None };
            Some(format!("halts its restart: the replica on {} failed", name_of(failure.node?, cluster)))
        }
        RolloutStep::Finished => {
            let rollout = known.history.rollout()?;
            let current = known.history.current;
            let (state, what) = match rollout.state {
                RolloutState::Replacing | RolloutState::Failed => (RolloutState::Done, "runs"),
                RolloutState::RollingBack | RolloutState::RollbackFailed => (RolloutState::RolledBack, "is back at"),
                _ => return None,
            };
            let is_news = rollout.revision > 1 || rollout.state != RolloutState::Replacing;
            enter(known, entry, state);
            is_news.then(|| format!("{what} revision {current}"))
        }
    }
}

pub(super) fn prove(known: &mut WorkloadRecord, entry: Entry, number: u32) -> Option<String> {
    let history = &mut known.history;
    let revision =
        history.revisions.iter_mut().find(|revision| revision.number == number && revision.proven.is_none())?;
    revision.proven = Some(entry.at);
    if number == history.current {
        // A failed rollout stays failed until every replica is healthy.
        if history.rollout()?.state == RolloutState::Proving {
            enter(known, entry, RolloutState::Replacing);
        }
        return None;
    }
    // An earlier revision has been proven after the current update started. That update had no rollback target until
    // now, so use this revision.
    if let Some(current) = history.revisions.iter_mut().find(|revision| revision.number == history.current) {
        current.previous = Some(number);
    }
    let rollout = history.rollouts.last_mut()?;
    rollout.fallback = Some(number);
    if !rollout.has_failed() && rollout.failures.iter().all(|failure| failure.kind != FailureKind::Replica) {
        return None;
    }
    roll_back(known, entry, number, None);
    Some(format!("rolls back to revision {number}, which is proven now"))
}

/// Counts a failed attempt. If there is a proven rollback target, one failed replica is enough to roll back, because
/// each further attempt would make more client requests fail.
pub(super) fn fail(
    known: &mut WorkloadRecord,
    entry: Entry,
    mut failure: Failure,
    output: String,
    cluster: &dyn ClusterInfo,
) -> Option<String> {
    let rollout = known.history.rollouts.last_mut().filter(|rollout| rollout.state.is_under_way())?;
    if rollout.attempts().iter().any(|counted| (counted.node, counted.at) == (failure.node, failure.at)) {
        return None;
    }
    failure.reason = printable(&failure.reason).into_owned();
    failure.reason.truncate(failure.reason.floor_char_boundary(END_BYTES_MAX));
    let kind = failure.kind;
    let number = rollout.revision;
    let is_rollback = rollout.is_rollback();
    let place = failure.node.map_or_else(String::new, |node| format!(" on {}", name_of(node, cluster)));
    if rollout.output.is_empty() {
        rollout.output = output;
    }
    let attempts = if is_rollback { &mut rollout.rollback_failures } else { &mut rollout.failures };
    attempts.push(failure);
    let is_last =
        attempts.len() >= ROLLOUT_ATTEMPTS_MAX || !matches!(kind, FailureKind::Replica | FailureKind::NodeLost);
    match rollout.fallback {
        Some(fallback) if !is_rollback && (is_last || kind == FailureKind::Replica) => {
            let fallback =
                if crate::mutation::has(crate::mutation::RolloutFault::BlindRollback) { number - 1 } else { fallback };
            let failed = known.history.revisions.iter_mut().filter(|revision| revision.number == number);
            for revision in failed {
                revision.proven = None;
            }
            roll_back(known, entry, fallback, None);
            Some(format!("rolls back to revision {fallback}: revision {number} failed{place}"))
        }
        _ if !is_last => None,
        Some(fallback) => {
            enter(known, entry, RolloutState::RollbackFailed);
            Some(format!("failed to roll back to revision {fallback}{place}"))
        }
        None => {
            enter(known, entry, RolloutState::Failed);
            Some(format!("failed with revision {number}{place}, and has no proven revision to return to"))
        }
    }
}

/// Places a replica on a node.
pub(super) fn place(known: &mut WorkloadRecord, entry: Entry, node: NodeId) {
    let before = known.placement_on(node);
    known.standbys.retain(|standby| *standby != node);
    known.spares.nodes.retain(|spare| spare.node != node);
    let history = &known.history;
    if history.revisions.is_empty() {
        let placed = PlacementRecord { replica_version: known.replica_version, ..PlacementRecord::default() };
        known.placements.insert(node, placed);
        return;
    }
    if before.is_some_and(|placement| !placement.is_leaving) {
        return;
    }
    let revision = known.revision_to_place();
    // A replica that is still running on the node is kept only if it has the same revision.
    let keeps_replica = revision == history.active() && before.is_none_or(|placement| placement.revision == revision);
    let replica_version = if keeps_replica { known.replica_version } else { entry.version };
    known.placements.insert(node, PlacementRecord { replica_version, is_leaving: false, revision });
}

/// Updates a placement to the current revision and the last restart.
pub(super) fn renew(known: &mut WorkloadRecord, entry: Entry, node: NodeId) {
    let current = known.history.current;
    let restarted = known.restarted();
    let placement = known.placements.entry(node).or_default();
    placement.replica_version = if placement.revision == current { restarted } else { entry.version };
    placement.revision = current;
}

/// Starts a stopped workload with its current revision on all nodes at the same time. A gradual rollout would not
/// protect anything, because no replica is serving. The operator may also have stopped the workload precisely so that
/// two versions never run together.
pub(super) fn start_with_current(known: &mut WorkloadRecord, entry: Entry) {
    release(known, entry);
    cancel_command(known);
    reopen(known, entry);
    renew_all(known, entry);
}

/// Gives every placement the current revision.
fn renew_all(known: &mut WorkloadRecord, entry: Entry) {
    let behind: Vec<NodeId> = known.placements.keys().copied().filter(|node| !known.has_current(*node)).collect();
    for node in behind {
        renew(known, entry, node);
    }
}
