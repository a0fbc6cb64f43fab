//! Follows a rollout, and prints a line whenever a node's replica changes.

pub(super) mod interrupt;
mod outcome;

use std::{
    collections::BTreeMap,
    time::{Duration, Instant},
};

use clap::Args;
use postroad_api::{
    Failure, Output,
    status::workload::{ReplicaStatus, RolloutStatus, WorkloadState, WorkloadStatus},
    types::{Workload, WorkloadHistory},
};
use postroad_client::plan::{
    outcome::Outcome,
    present,
    rollout::{self, Followed, Progress, Subject, Until, View},
};
use postroad_cluster::{id::Name, printable::printable, workload::rollout::RolloutState};
use postroad_host::output::progress::ProgressOutput;
use serde_json::Value;

use self::{interrupt::Interrupt, outcome::report};
use super::{text, wait};
use crate::cli::{Context, read};

/// The flags that control how a command waits for its rollout.
#[derive(Clone, Debug, Default, Args)]
pub(in crate::cli) struct Following {
    /// Return as soon as the cluster accepts the change, without waiting for the rollout
    #[arg(long)]
    pub(in crate::cli) detach: bool,
    /// Stop waiting after this many seconds and exit with status 5. The rollout continues [default: wait until the
    /// rollout finishes]
    #[arg(long, value_name = "SECONDS", conflicts_with = "detach", value_parser = clap::value_parser!(u32).range(1..))]
    pub(super) timeout: Option<u32>,
}

/// Follows, one after another, the rollouts that log entry `entry` started in these workloads. The output data is an
/// array of their results, and the exit status is the first non-zero one.
pub(in crate::cli) fn follow_all(
    context: &Context,
    workloads: &[Name],
    entry: u64,
    following: &Following,
) -> Result<Output, Failure> {
    let follower = Follower::new(context, following);
    let mut all = Output::default();
    let mut data = Vec::new();
    let mut texts = Vec::new();
    for name in workloads {
        let (workload, first) = present::workload(&context.client()?, name)?;
        let output = match follower.follow(first.clone(), Subject::change(entry))? {
            Some(output) => output,
            None => Outcome::Done.mark(Output { human: text::state(&workload), ..first }),
        };
        all.exit = all.exit.or(output.exit);
        all.warnings.extend(output.warnings);
        data.push(output.data);
        texts.push(output.human);
    }
    Ok(Output { data: Value::Array(data), human: texts.join("\n"), ..all })
}

/// Follows the rollouts of one command. `--timeout` applies to all of them together.
pub(super) struct Follower<'a> {
    context: &'a Context,
    until: Until,
}

impl<'a> Follower<'a> {
    pub(super) fn new(context: &'a Context, following: &Following) -> Self {
        let until = match following.timeout {
            _ if following.detach => Until::Accepted,
            Some(seconds) => Until::Deadline(Instant::now() + Duration::from_secs(seconds.into())),
            None => Until::End,
        };
        Self { context, until }
    }

    /// Follows the subject's rollout, starting from the workload state in `first`. Returns `None` if there is no such
    /// rollout.
    pub(super) fn follow(&self, first: Output, subject: Subject) -> Result<Option<Output>, Failure> {
        let before = read::<Workload>(&first)?.status;
        let interrupt = Interrupt::catch(self.context.global.json);
        let mut printer = Printer::new(self.context);
        let mut has_waited = false;
        let followed = rollout::follow(&self.context.client()?, first, subject, self.until, &mut |progress| {
            if let Progress::Continues(view) = progress {
                has_waited = true;
                interrupt.prepare(report(Outcome::Interrupted, view, None, None));
            }
            printer.print(progress);
        })?;
        let Some(Followed { outcome, view, failed_output, silence }) = followed else { return Ok(None) };
        if has_waited {
            printer.print_placements(&view.workload);
        }
        let (written, unread) = match failed_output {
            Ok(written) => (written, None),
            Err(failure) => (None, Some(format!("could not read the replica's output: {}", failure.message))),
        };
        let history = if silence.is_none() { self.history_after_rollback(&view) } else { None };
        let output = report(outcome, &view, written.as_deref(), history.as_ref());
        let kills =
            view.workload.status.iter().flat_map(|now| wait::kill_warnings(&view.workload, before.as_ref(), now));
        Ok(Some(output.warn(kills).warn(unread).warn(silence.map(|failure| failure.message))))
    }

    /// Fetches the history if a rollback may have switched containers to different data. Errors are ignored, because
    /// the result does not depend on it.
    fn history_after_rollback(&self, view: &View) -> Option<WorkloadHistory> {
        let is_rollback = view.rollout.as_ref().is_some_and(|rollout| rollout.rollback_began.is_some());
        if !is_rollback || view.workload.spec.containers.is_none() {
            return None;
        }
        let client = self.context.client().ok()?;
        let (history, _) = present::history(&client, &view.workload.name).ok()?;
        Some(history)
    }

    /// Waits while a restart is queued behind a rollout. Returns the last status in which it was queued.
    pub(super) fn await_turn(&self, first: Output) -> Result<Option<WorkloadStatus>, Failure> {
        let mut printer = Printer::new(self.context);
        rollout::await_turn(&self.context.client()?, first, &mut |progress| printer.print(progress))
    }
}

/// Describes a replica whose reported health may be misleading, because a node's report lags behind a stop or failure.
fn in_transition(replica: &ReplicaStatus, rollout: Option<&RolloutStatus>) -> Option<String> {
    let Some(revision) = replica.revision else {
        return replica.obstacle.is_some().then(|| "the outgoing revision is stopping".to_owned());
    };
    let seems_healthy = replica.obstacle.is_none() && replica.failed_check.is_none();
    let rollout = rollout.filter(|rollout| seems_healthy && rollout.revision == revision)?;
    match rollout.state {
        RolloutState::Proving => Some(format!("revision {revision} is on trial")),
        RolloutState::RollingBack => Some(format!("revision {revision} will be replaced")),
        _ => None,
    }
}

/// Returns one line per node. A node's pending preparation takes priority, because the rollout is waiting for it.
fn describe_nodes(status: &WorkloadStatus) -> BTreeMap<String, String> {
    let mut lines = status.placements();
    for replica in &status.replicas {
        let is_preparing = status.preparing.iter().any(|(node, _)| *node == replica.node);
        if !is_preparing && let Some(line) = in_transition(replica, status.rollout.as_ref()) {
            lines.insert(replica.node.clone(), line);
        }
    }
    lines
}

/// Remembers what was printed, so that only changes are printed.
struct Printer {
    output: ProgressOutput,
    /// The last line about the rollout.
    headline: String,
    /// The last line about each node.
    placements: BTreeMap<String, String>,
    /// The nodes whose last line was about their images.
    preparing: Vec<String>,
}

impl Printer {
    fn new(context: &Context) -> Self {
        let output = ProgressOutput::new(context.style, context.global.json);
        Self { output, headline: String::new(), placements: BTreeMap::new(), preparing: Vec::new() }
    }

    fn print(&mut self, progress: Progress<'_>) {
        match progress {
            Progress::Continues(view) => self.print_view(view),
            Progress::Silence(failure) => self.output.line(format!("still waiting: {}", printable(&failure.message))),
            Progress::Queued(name) => self.output.line(format!("workload {name} will restart after its rollout")),
        }
    }

    /// Prints what has changed. The rollout's final state is left to the command's result.
    fn print_view(&mut self, View { workload, rollout, .. }: &View) {
        if let Some(rollout) = rollout.as_ref().filter(|rollout| rollout.state.is_under_way()) {
            let seconds = workload.spec.prove_after().as_secs();
            let is_on_trial = rollout.state == RolloutState::Proving && rollout.error.is_none();
            let time = if is_on_trial { format!(" for {seconds} s") } else { String::new() };
            let is_single = workload.spec.policy.replicas <= 1;
            let course = if is_single && rollout.state == RolloutState::Replacing {
                format!("revision {} is proven", rollout.revision)
            } else {
                rollout.summary()
            };
            let headline = if is_on_trial && workload.status.as_ref().is_some_and(|status| status.awaits_command) {
                format!(
                    "workload {}: revision {} is waiting for its --before-rollout command",
                    workload.name, rollout.revision
                )
            } else {
                format!("workload {}: {course}{time}", workload.name)
            };
            if headline != self.headline {
                self.output.line(printable(&headline));
                self.headline = headline;
            }
        }
        self.print_placements(workload);
    }

    fn print_placements(&mut self, workload: &Workload) {
        // Without a leader, the state of the replicas is unknown.
        let Some(status) = workload.status.as_ref().filter(|status| status.state != WorkloadState::Unknown) else {
            return;
        };
        let mut now = describe_nodes(status);
        // A standby has no replica to report.
        for node in self.placements.keys().filter(|node| !self.preparing.contains(node)) {
            now.entry(node.clone()).or_insert_with(|| "no replica reported".to_owned());
        }
        for (node, line) in now.iter().filter(|(node, line)| self.placements.get(*node) != Some(*line)) {
            self.output.line(format!("  {node}: {line}"));
        }
        self.placements = now;
        self.preparing = status.preparing.iter().map(|(node, _)| node.clone()).collect();
    }
}

#[cfg(test)]
mod tests {
    use postroad_cluster::workload::view::ReplicaUsage;
    use serde_json::json;

    use super::*;

    #[test]
    fn rollback_waiting_for_an_image_shows_the_reason() {
        let usage = ReplicaUsage::default();
        let replica = json!({ "node": "a", "epoch": 1, "since": 0, "is_old": false, "usage": usage, "revision": 2 });
        let rollout = json!({
            "id": 9, "state": RolloutState::RollingBack, "revision": 2, "fallback": 1, "is_manual_rollback": true,
            "began": 0, "since": 0, "has_failed": false, "is_dismissed": false,
        });
        let reason = "it is still preparing: web:1 is on no host";
        for (preparing, expected) in [(json!([]), "revision 2 will be replaced"), (json!([["a", reason]]), reason)] {
            let status = json!({
                "name": "api", "state": "running", "wanted": 1, "failover": "fast", "copies": [replica],
                "candidates": [], "voters": [], "rollout": rollout, "preparing": preparing,
            });
            assert_eq!(describe_nodes(&serde_json::from_value(status).unwrap())["a"], expected);
        }
    }
}
