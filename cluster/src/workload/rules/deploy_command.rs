//! Applies the `--before-rollout` command to a workload record: starting it, ending it, and changing it.

use postroad_core::time::WallTime;

use super::{
    deploy::{fail, release},
    refusals::name_of,
};
use crate::{
    capability::{ClusterInfo, Entry},
    id::{NodeId, Version},
    workload::{
        before_rollout::{CommandOutcome, CommandRun},
        record::WorkloadRecord,
        rollout::{Failure, FailureKind, RolloutState},
    },
};

pub(super) fn begin_command(
    known: &mut WorkloadRecord,
    entry: Entry,
    node: NodeId,
    started: WallTime,
    cluster: &dyn ClusterInfo,
) -> Option<String> {
    if !known.may_run_command() || known.history.command.run.is_some() || !known.may_use_data_on(node) {
        return None;
    }
    known.history.command.run = Some(CommandRun { id: entry.version, node, started, is_cancelled: false });
    Some(format!("runs its command before revision {} on {}", known.history.current, name_of(node, cluster)))
}

/// Applies the command's outcome, which either lets the rollout continue or fails it. The outcome is ignored if the run
/// was canceled or the command is no longer due.
pub(super) fn end_command(
    known: &mut WorkloadRecord,
    entry: Entry,
    id: Version,
    outcome: CommandOutcome,
    cluster: &dyn ClusterInfo,
) -> Option<String> {
    let run = known.history.command.run.take_if(|run| run.id == id)?;
    if run.is_cancelled || !known.is_command_due() {
        return None;
    }
    match outcome {
        CommandOutcome::Succeeded => {
            known.history.command.is_due = false;
            release(known, entry);
            known.lease.revision = entry.version.0;
            None
        }
        CommandOutcome::Failed(_) if !known.is_wanted() => None,
        CommandOutcome::Failed(found) => {
            reopen(known, entry);
            let found = found.bounded_for_log(cluster);
            let kind = FailureKind::BeforeRollout;
            let failure = Failure { kind, node: Some(run.node), at: entry.at, reason: found.reason };
            fail(known, entry, failure, found.output.join("\n"), cluster)
        }
    }
}

pub(super) const fn cancel_command(known: &mut WorkloadRecord) {
    if let Some(run) = &mut known.history.command.run {
        run.is_cancelled = true;
    }
}

/// Gives the `--before-rollout` command another attempt, if the rollout failed with no proven revision to roll back to.
pub(super) fn reopen(known: &mut WorkloadRecord, entry: Entry) {
    let is_due = known.is_command_due();
    if let Some(rollout) =
        known.history.rollouts.last_mut().filter(|rollout| is_due && rollout.state == RolloutState::Failed)
    {
        rollout.state = RolloutState::Proving;
        rollout.since = entry.at;
        rollout.is_dismissed = false;
        rollout.failures.clear();
        rollout.output.clear();
    }
}

/// Replaces the command. If a rollout is waiting for the old command and this change does not start a new rollout, the
/// waiting rollout runs the new command instead.
pub(super) fn set_command(known: &mut WorkloadRecord, entry: Entry, words: &[String], is_rollout: bool) {
    let before = core::mem::replace(&mut known.spec.before_rollout, words.to_vec());
    if is_rollout || before == words || !known.is_command_due() {
        return;
    }
    cancel_command(known);
    reopen(known, entry);
    known.history.command.is_due = !words.is_empty();
    if words.is_empty() && !known.needs_preparation() {
        release(known, entry);
    }
}
