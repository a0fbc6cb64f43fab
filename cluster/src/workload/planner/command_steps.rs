//! Decides where and when the `--before-rollout` command runs, and handles its outcome.

use postroad_core::time::WallTime;

use super::{answer::Answer, facts::Facts, reason::Reason};
use crate::{
    id::NodeId,
    workload::{
        before_rollout::CommandOutcome,
        change::{Change, RolloutStep},
        limits::{STEADY_RUNNER, UNSTARTABLE_FAILURES},
    },
};

/// Waits for a running command to finish. The rollout starts the command through [`begin_run`].
pub(super) fn await_command(facts: Facts<'_>) -> Answer {
    let Some(run) = facts.record.history.command.run else { return Answer::Nothing };
    if let Some(end) = end_of_run(facts) {
        return Answer::Change(Change::Rollout(end));
    }
    let reason = Reason::CommandRunning { node: run.node };
    // If the workload is being stopped, block the later concerns, because the stop is not complete while the command
    // runs.
    if facts.record.is_wanted() { Answer::NotYet(reason) } else { Answer::Wait(reason) }
}

/// Ends a run whose node has reported its outcome, or is lost.
pub(super) fn end_of_run(facts: Facts<'_>) -> Option<RolloutStep> {
    let run = facts.record.history.command.run?;
    let report = facts.planner.last_report(run.node).and_then(|report| report.commands.get(facts.name));
    let reported = report.filter(|report| report.id == run.id).and_then(|report| report.outcome.clone());
    let outcome = match reported {
        Some(CommandOutcome::Succeeded) => CommandOutcome::Succeeded,
        Some(CommandOutcome::Failed(failure)) => CommandOutcome::Failed(Box::new(failure.bounded())),
        None if facts.is_lost(run.node) => CommandOutcome::failed(
            WallTime::default(),
            "has an unknown outcome, since its node became unreachable. Look whether it still runs there",
        ),
        None => return None,
    };
    Some(RolloutStep::CommandEnded { id: run.id, outcome })
}

/// Assigns the command to a node, unless it is already running or has failed.
pub(super) fn begin_run(facts: Facts<'_>) -> Option<RolloutStep> {
    let record = facts.record;
    if !record.may_run_command() || record.history.command.run.is_some() {
        return None;
    }
    if let Some(node) = choose_node(facts) {
        let started = facts.planner.last_report(node)?.started;
        return Some(RolloutStep::CommandBegun { node, started });
    }
    // No node can run the command. If that is because it needs a running replica and the workload is permanently down,
    // let the new revision start first. Otherwise, an update that fixes the workload would wait forever.
    (record.history.held.is_some() && is_permanently_down(facts)).then_some(RolloutStep::Prepared)
}

fn choose_node(facts: Facts<'_>) -> Option<NodeId> {
    let record = facts.record;
    let images = facts.images(record.history.current);
    let can_run = |node: NodeId| facts.is_live_host(node) && images.are_on(node);
    let needs_replica = record.command_needs_replica();
    if !record.has_lease() {
        let eligible = facts.staying().filter(|node| can_run(*node) && (!needs_replica || facts.runs_on(*node)));
        return eligible.min_by_key(|node| (!facts.may_stay(*node), !facts.runs_on(*node)));
    }
    if needs_replica {
        let &(runner, since) = facts.planner.runners.get(facts.name)?;
        return (facts.time_since(since) >= STEADY_RUNNER && can_run(runner)).then_some(runner);
    }
    // The command has no lease of its own, so it starts only when no node holds the lease.
    if !facts.is_lease_vacant() {
        return None;
    }
    record.lease.candidates.iter().copied().find(|node| can_run(*node))
}

/// Whether the command needs a running replica, but the previous (held) revision has none and is unlikely to start one.
fn is_permanently_down(facts: Facts<'_>) -> bool {
    let record = facts.record;
    let images = facts.images(record.history.active());
    let has_failed_often = |node: NodeId| {
        let condition = facts.planner.last_report(node).and_then(|report| report.conditions.get(facts.name));
        let failure = condition.and_then(|condition| condition.failure.as_ref());
        failure.is_some_and(|failure| failure.count >= UNSTARTABLE_FAILURES)
    };
    let may_run = facts.unreachable_holder().is_some() || record.targets().any(|node| facts.runs_on(node));
    let cannot_start = record.targets().any(has_failed_often) || !record.targets().any(|node| images.are_on(node));
    record.command_needs_replica() && facts.had_time_for_reports() && !may_run && cannot_start
}
