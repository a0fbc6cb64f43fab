//! Where and when the command before a rollout runs, and what the leader makes of its end.

use postroad_core::time::{MonotonicTime, WallTime};

use super::{Planner, placements::may_stay};
use crate::{
    id::{Name, NodeId},
    workload::{
        before_rollout::{CommandOutcome, CommandRun},
        change::RolloutStep,
        limits::{REPORT_LASTS, STEADY_RUNNER, UNSTARTABLE_FAILURES},
        record::WorkloadRecord,
    },
};

impl Planner {
    /// Ends a run whose node has reported its outcome, or is lost.
    pub(super) fn command_end(
        &self,
        now: MonotonicTime,
        name: &Name,
        record: &WorkloadRecord,
        run: &CommandRun,
    ) -> Option<RolloutStep> {
        let report = self.reports.get(&run.node).and_then(|heard| heard.report.commands.get(name));
        let outcome = report.filter(|report| report.id == run.id).and_then(|report| report.outcome.clone());
        let outcome = match outcome {
            Some(CommandOutcome::Failed(failure)) => CommandOutcome::Failed(Box::new(failure.bounded())),
            Some(succeeded) => succeeded,
            None if self.is_lost(now, record, run.node) => CommandOutcome::failed(
                WallTime::default(),
                "has an unknown outcome, since its node became unreachable. Look whether it still runs there",
            ),
            None => return None,
        };
        Some(RolloutStep::CommandEnded { id: run.id, outcome })
    }

    /// The next step toward a run, in place of `prepared`, which is what the images alone would allow.
    pub(super) fn command_step(
        &self,
        now: MonotonicTime,
        name: &Name,
        record: &WorkloadRecord,
        prepared: Option<RolloutStep>,
    ) -> Option<RolloutStep> {
        if !record.is_command_due() || matches!(prepared, Some(RolloutStep::Unprepared { .. })) {
            return prepared;
        }
        let is_held = record.history.held.is_some();
        let lacks_images = is_held && record.needs_preparation() && prepared.is_none();
        if lacks_images || !record.may_run_command() || record.history.command.run.is_some() {
            return None;
        }
        let images = self.images(now, name, record, record.history.current);
        let can_run = |node: &NodeId| {
            self.is_heard(now, *node) && self.is_host_for(record, *node) == Some(true) && images.are_on(*node)
        };
        let placed = record.placements.iter().filter(|(_, placement)| !placement.is_leaving).map(|(node, _)| *node);
        let node = if !record.has_lease() {
            let runs = |node: &NodeId| self.runs_on(now, name, *node);
            let able = placed.filter(can_run).filter(|node| runs(node) || !record.command_needs_replica());
            able.min_by_key(|node| (!may_stay(self, record, *node), !runs(node)))
        } else if record.command_needs_replica() {
            let runner = self.runners.get(name).filter(|(_, since)| now.duration_since(*since) >= STEADY_RUNNER);
            runner.map(|(node, _)| *node).filter(can_run)
        } else {
            // Without a lease of its own, the command begins only when nobody holds one.
            self.stop_proved(now, name, record).and_then(|_| record.lease.candidates.iter().copied().find(can_run))
        };
        match node {
            Some(node) => Some(RolloutStep::CommandBegun { node, started: self.reports.get(&node)?.report.started }),
            // An update that mends a broken workload must not wait for a replica of it.
            None => (is_held && self.is_down_for_good(now, name, record)).then_some(RolloutStep::Prepared),
        }
    }

    /// Whether no replica of the revision that is held runs, and none is likely to.
    fn is_down_for_good(&self, now: MonotonicTime, name: &Name, record: &WorkloadRecord) -> bool {
        let images = self.images(now, name, record, record.history.active());
        let fails = |node: NodeId| {
            let failure = self.reports.get(&node).and_then(|it| it.report.conditions.get(name)?.failure.as_ref());
            failure.is_some_and(|failure| failure.count >= UNSTARTABLE_FAILURES)
        };
        record.command_needs_replica()
            && now.duration_since(self.since) >= REPORT_LASTS
            && !self.is_holder_silent(now, name, record)
            && !record.targets().any(|node| self.runs_on(now, name, node))
            && (record.targets().any(fails) || !record.targets().any(|node| images.are_on(node)))
    }
}
