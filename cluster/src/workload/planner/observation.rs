//! Maintains the leader's timers, which measure how long each workload has been in a given state.
//!
//! An election restarts the timers, which can delay a step but never triggers one.

use core::time::Duration;
use std::collections::BTreeMap;

use postroad_core::time::MonotonicTime;

use super::{
    conditions::healthy_node_on_trial,
    data,
    facts::Facts,
    knowledge::{Planner, Progress, SeenReplicas, SeenRollout},
};
use crate::{
    id::{Name, NodeId, Version},
    workload::{
        health::report::ServiceReport,
        lease::Wanted,
        limits::{FAILED_FOR, FAILING_AFTER, UNSTARTABLE_AFTER},
        record::WorkloadRecord,
    },
};

pub(super) fn observe_all(planner: &mut Planner, now: MonotonicTime) {
    planner.progress = observe_each(planner, now, |facts| Some(observe_policy(facts)));
    planner.removed = observe_removed_nodes(planner, now);
    planner.replicas = observe_each(planner, now, observe_replicas);
    planner.runners = observe_each(planner, now, observe_runner);
    planner.rollouts = observe_each(planner, now, observe_rollout);
    planner.trials = observe_each(planner, now, observe_trial);
    planner.data = observe_each(planner, now, data::timers::observe_data);
}

/// Updates the trials that a node has just reported on. If this waited for the next round, a replica's first responses
/// would not be counted.
pub(super) fn observe_reported_trials(planner: &mut Planner, now: MonotonicTime, reporter: NodeId) {
    let Some(heard) = planner.reports.get(&reporter) else { return };
    for name in heard.report.conditions.keys() {
        let Some(facts) = Facts::find(planner, now, name) else { continue };
        if let Some(trial) = observe_trial(facts) {
            planner.trials.insert(name.clone(), trial);
        } else {
            planner.trials.remove(name);
        }
    }
}

fn observe_each<T>(planner: &Planner, now: MonotonicTime, observe: fn(Facts<'_>) -> Option<T>) -> BTreeMap<Name, T> {
    let mut all = BTreeMap::new();
    for (name, record) in &planner.agreed.workloads {
        if let Some(seen) = observe(Facts { planner, now, name, record }) {
            all.insert(name.clone(), seen);
        }
    }
    all
}

fn observe_policy(facts: Facts<'_>) -> Progress {
    let Facts { planner, now, name, record } = facts;
    let revision = record.lease.revision;
    let mut progress = match planner.progress.get(name) {
        Some(known) if known.revision == revision => *known,
        _ => Progress { revision, since: now, stored_since: None },
    };
    // Do not start the chosen node's timeout yet. That node cannot start until the previous replica has stopped, which
    // may take its full stop timeout.
    if let Wanted::OnlyOn(chosen) = record.lease.wanted
        && record.spec.policy.mode().needs_lease()
        && facts.runner().is_some_and(|runner| runner != chosen)
    {
        progress.since = now;
    }
    if progress.stored_since.is_none() && facts.does_majority_show(|_| true) {
        progress.stored_since = Some(now);
    }
    progress
}

/// The nodes that were removed while they may have run a replica without a lease.
fn observe_removed_nodes(planner: &Planner, now: MonotonicTime) -> BTreeMap<NodeId, MonotonicTime> {
    let mut removed = BTreeMap::new();
    for record in planner.agreed.workloads.values() {
        for node in record.placements.keys().chain(&record.unleased) {
            if !planner.is_member(*node) {
                removed.insert(*node, planner.removed.get(node).copied().unwrap_or(now));
            }
        }
    }
    removed
}

fn has_stopped_service(facts: Facts<'_>, node: NodeId) -> bool {
    let condition = facts.planner.current_report(facts.now, node).and_then(|report| report.conditions.get(facts.name));
    let health = condition.and_then(|condition| condition.running.as_ref());
    health.is_some_and(|health| health.services.iter().any(ServiceReport::was_stopped_by_hand))
}

/// Tracks which replicas should be serving but are not, and on which nodes the program has failed to come up.
fn observe_replicas(facts: Facts<'_>) -> Option<SeenReplicas> {
    let Facts { planner, now, name, record } = facts;
    if !record.is_wanted() {
        return None;
    }
    let before = planner.replicas.get(name).cloned().unwrap_or_default();
    let mut idle = BTreeMap::new();
    for node in record.placements.keys() {
        if !facts.serves(*node) && !record.starts_after_command() {
            // A replica does not count as failed while one of its services is manually stopped.
            let since = if has_stopped_service(facts, *node) { None } else { before.idle.get(node).copied() };
            idle.insert(*node, since.unwrap_or(now));
        }
    }

    let is_down = facts.staying().all(|node| idle.contains_key(&node));
    // How long to avoid a node on which the program failed. The time is shorter if no replica is serving, because the
    // program may have been at fault rather than the node, and a retry on any node is better than staying down.
    let avoided_for = if !is_down {
        FAILED_FOR
    } else if facts.staying().all(|node| facts.is_lost(node)) {
        Duration::ZERO
    } else {
        FAILING_AFTER
    };
    let mut failed = before.failed;
    failed.retain(|node, (at, version)| {
        let serves = record.placements.contains_key(node) && !idle.contains_key(node);
        !serves && *version == record.replica_version && facts.time_since(*at) < avoided_for
    });

    let start_period = record.spec.check.as_ref().and_then(|check| check.start_period_seconds);
    let failing_after = FAILING_AFTER.max(Duration::from_secs(start_period.unwrap_or(0).into()));
    for (&node, &idle_since) in &idle {
        // A replica that waits for its engine or its images has not failed (AV-33).
        let could_start = facts.images(record.revision_on(node)).are_on(node);
        let limit = if is_down && facts.keeps_failing(node) { UNSTARTABLE_AFTER } else { failing_after };
        if facts.is_heard(node) && could_start && facts.time_since(idle_since) >= limit {
            failed.insert(node, (now, record.replica_version));
        }
    }
    Some(SeenReplicas { idle, failed, changed: before.changed })
}

/// The node that runs the only replica, and since when.
fn observe_runner(facts: Facts<'_>) -> Option<(NodeId, MonotonicTime)> {
    let runner = facts.runner()?;
    match facts.planner.runners.get(facts.name) {
        Some(&(known, since)) if known == runner => Some((runner, since)),
        _ => Some((runner, facts.now)),
    }
}

/// Tracks when a rollout last made progress. The rollout of a stopped workload waits until the workload starts.
fn observe_rollout(facts: Facts<'_>) -> Option<SeenRollout> {
    let record = facts.record;
    let rollout = record.history.rollout()?;
    if !rollout.state.is_under_way() || !record.is_wanted() {
        return None;
    }
    let placements = facts.staying().filter(|node| record.has_current(*node)).count();
    let have_images_arrived = record.needs_preparation() && record.history.held.is_none();
    let replaced = placements + usize::from(have_images_arrived) + count_command_steps(record);
    if let Some(known) = facts.planner.rollouts.get(facts.name)
        && known.entry == rollout.entry
        && known.state == rollout.state
        && known.replaced >= replaced
    {
        // A rollout cannot continue while the data's owner is undecided, so that wait does not count as a stall.
        let since = if facts.is_owner_uncertain() { facts.now } else { known.since };
        return Some(SeenRollout { since, ..*known });
    }
    Some(SeenRollout { entry: rollout.entry, state: rollout.state, replaced, since: facts.now })
}

/// Counts the start and the success of the `--before-rollout` command as one step of progress each.
fn count_command_steps(record: &WorkloadRecord) -> usize {
    if record.spec.before_rollout.is_empty() {
        0
    } else if record.is_command_due() {
        usize::from(record.history.command.run.is_some_and(|run| !run.is_cancelled))
    } else {
        2
    }
}

/// The log entry of a trial that has a healthy replica, and when this leader first saw the replica healthy.
fn observe_trial(facts: Facts<'_>) -> Option<(Version, MonotonicTime)> {
    let trial = facts.record.trial()?;
    healthy_node_on_trial(facts, &trial)?;
    match facts.planner.trials.get(facts.name) {
        Some(&(entry, since)) if entry == trial.entry => Some((entry, since)),
        _ => Some((trial.entry, facts.now)),
    }
}
