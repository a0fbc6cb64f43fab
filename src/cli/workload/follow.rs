//! Follows a rollout to its end, with a line whenever a node's replica changes. The rollout is in the cluster's log, so
//! it needs neither this command nor the present leader.

mod interrupt;
mod outcome;
mod subject;

use std::{
    collections::BTreeMap,
    thread::sleep,
    time::{Duration, Instant},
};

use axum::http::Method;
use clap::Args;
use postroad_actors::workload::status::{ReplicaStatus, RolloutStatus, WorkloadState, WorkloadStatus};
use postroad_admin::api::types::{Workload, WorkloadHistory};
use postroad_cluster::{id::Name, printable::printable, refusal::Kind, workload::rollout::RolloutState};
use postroad_host::output::{errors::Failure, progress::ProgressOutput, result::Output};
use serde_json::Value;

use self::{interrupt::Interrupt, subject::Found};
pub(super) use self::{outcome::Outcome, subject::Subject};
use super::{request, text, wait};
use crate::cli::{Context, read};

const ASK_EVERY: Duration = Duration::from_millis(300);

/// How long the command goes on without an answer of a node that has a leader. An election or a restart takes less.
/// While there is a leader, the cluster itself ends a rollout that makes no progress.
const SILENCE_MAX: Duration = Duration::from_mins(2);

/// How long the command waits after a rollout's end for the nodes' reports to agree. A new leader collects them anew.
const REPORTS_MAX: Duration = Duration::from_secs(30);

/// How a command follows the rollout that it begins.
#[derive(Clone, Debug, Default, Args)]
pub(in crate::cli) struct Following {
    /// Return once the cluster has accepted the change, without waiting for its rollout
    #[arg(long)]
    pub(super) detach: bool,
    /// Stop following the rollout after this many seconds, with exit status 5; the rollout continues [default: follow
    /// it to its end]
    #[arg(long, value_name = "SECONDS", conflicts_with = "detach", value_parser = clap::value_parser!(u32).range(1..))]
    pub(super) timeout: Option<u32>,
}

/// Follows the rollouts that the log entry `entry` began in these workloads, one after the other. The data is an array
/// of their answers, and the exit status is the first that is not 0.
pub(in crate::cli) fn follow_all(
    context: &Context,
    workloads: &[Name],
    entry: u64,
    following: &Following,
) -> Result<Output, Failure> {
    let follower = Follower::new(context, following);
    let (mut all, mut data, mut texts) = (Output::default(), Vec::new(), Vec::new());
    for name in workloads {
        let first = request::present(context, name)?;
        let output = match follower.follow(first.clone(), Subject::change(entry))? {
            Some(output) => output,
            None => Outcome::Done.mark(Output { human: text::state(&read(&first)?), ..first }),
        };
        all.exit = all.exit.or(output.exit);
        all.warnings.extend(output.warnings);
        data.push(output.data);
        texts.push(output.human);
    }
    Ok(Output { data: Value::Array(data), human: texts.join("\n"), ..all })
}

pub(super) struct Follower<'a> {
    context: &'a Context,
    detach: bool,
    deadline: Option<Instant>,
    progress: ProgressOutput,
}

/// What the command knows of the workload.
struct Watch {
    answer: Output,
    workload: Workload,
    /// Since when, and why, there has been no answer of a node that has a leader.
    silence: Option<(Instant, Failure)>,
    /// The lines that were printed last: that of the rollout, and that of each node.
    headline: String,
    placements: BTreeMap<String, String>,
    /// The nodes whose last line was about their images.
    preparing: Vec<String>,
}

impl<'a> Follower<'a> {
    pub(super) fn new(context: &'a Context, following: &Following) -> Self {
        let deadline = following.timeout.map(|seconds| Instant::now() + Duration::from_secs(seconds.into()));
        let progress = ProgressOutput::new(context.style, context.global.json);
        Self { context, detach: following.detach, deadline, progress }
    }

    /// Follows the subject's rollout, beginning with the workload as `first` describes it. Returns nothing if there is no
    /// such rollout, as after a change that replaces no replica, or at format level 1.
    pub(super) fn follow(&self, first: Output, mut subject: Subject) -> Result<Option<Output>, Failure> {
        let mut watch = Watch::new(first)?;
        let before = watch.workload.status.clone();
        let interrupt = Interrupt::catch(self.context.global.json);
        let (mut ended, mut is_first) = (None, true);
        let (outcome, rollout) = loop {
            let rollout = match subject.find(&watch.workload) {
                Found::Nothing => return Ok(None),
                Found::Forgotten => break (Outcome::Superseded, None),
                Found::NotYet => None,
                Found::Rollout(rollout) => Some(rollout),
            };
            if self.detach {
                break (Outcome::Detached, rollout);
            }
            let verdict = rollout.as_ref().and_then(|rollout| subject.verdict(rollout, &watch.workload, is_first));
            let is_late = self.deadline.is_some_and(|deadline| Instant::now() >= deadline);
            if let Some(verdict) = verdict {
                let is_overdue = is_late || ended.get_or_insert_with(Instant::now).elapsed() >= REPORTS_MAX;
                if let Some(outcome) = confirmed(verdict, rollout.as_ref(), &watch.workload, is_overdue) {
                    break (outcome, rollout);
                }
            } else if let Some(outcome) = watch.gives_up(is_late) {
                let has_failed = rollout.as_ref().is_some_and(|rollout| subject.is_lost(rollout));
                break (if has_failed { Outcome::Failed } else { outcome }, rollout);
            }
            interrupt.prepare(Outcome::Interrupted.report(&watch.answer, &watch.workload, rollout.as_ref(), None));
            watch.print(rollout.as_ref(), &self.progress);
            is_first = false;
            sleep(ASK_EVERY);
            self.ask(&mut watch)?;
        };
        if !is_first {
            watch.print_placements(&self.progress);
        }
        let failed = rollout.as_ref().filter(|_| outcome == Outcome::Failed);
        let (written, unread) = match failed.map(|rollout| self.failed_output(&watch.workload.name, rollout.id)) {
            Some(Ok(written)) => (written, None),
            Some(Err(failure)) => (None, Some(format!("the replica's output was not read: {}", failure.message))),
            None => (None, None),
        };
        let output = outcome.report(&watch.answer, &watch.workload, rollout.as_ref(), written.as_deref());
        let kills = watch.workload.status.iter().flat_map(|now| wait::kills(&watch.workload, before.as_ref(), now));
        let silence = watch.silence.as_ref().map(|(_, failure)| failure.message.clone());
        Ok(Some(output.warn(kills).warn(unread).warn(silence)))
    }

    /// Waits while a restart is queued behind a rollout (AV-61). Returns the last status in which it was queued.
    pub(super) fn await_turn(&self, first: Output) -> Result<Option<WorkloadStatus>, Failure> {
        let (mut watch, mut last) = (Watch::new(first)?, None);
        while let Some(status) = watch.workload.status.clone().filter(|it| it.is_restart_queued && it.is_wanted()) {
            if last.is_none() {
                self.progress.line(format!("workload {} restarts after its rollout", status.name));
            }
            if let Some((_, failure)) = watch.silence.take_if(|(since, _)| since.elapsed() >= SILENCE_MAX) {
                return Err(failure);
            }
            watch.print(status.rollout.as_ref(), &self.progress);
            last = Some(status);
            sleep(ASK_EVERY);
            self.ask(&mut watch)?;
        }
        Ok(last)
    }

    /// Asks for the workload again. A failure that may pass is only noted.
    fn ask(&self, watch: &mut Watch) -> Result<(), Failure> {
        let (client, page) = (self.context.client()?, request::page(&watch.workload.name));
        // The last request may take a moment longer than --timeout allows, so that it can still bring the result.
        let left = self.deadline.map(|deadline| deadline.saturating_duration_since(Instant::now()));
        let limit = left.map_or(SILENCE_MAX, |left| left + Duration::from_secs(2));
        let answer = self.context.block_on(async {
            let answer = tokio::time::timeout(limit, client.request(Method::GET, &page, None)).await;
            answer.unwrap_or_else(|_| Err(Failure::timed_out("the node did not answer in time")))
        });
        let failure = match answer {
            Ok(mut answer) => {
                let workload: Workload = read(&answer)?;
                // The only warning of this page is that the leader did not confirm it.
                let doubt = answer.warnings.pop().map(Failure::timed_out);
                if workload.as_of >= watch.workload.as_of {
                    (watch.answer, watch.workload) = (answer, workload);
                }
                doubt
            }
            Err(failure) if failure.kind.may_help_elsewhere() => Some(failure),
            Err(failure) => return Err(failure),
        };
        if let (Some(failure), None) = (&failure, &watch.silence) {
            self.progress.line(format!("still waiting: {}", printable(&failure.message)));
        }
        let since = watch.silence.as_ref().map_or_else(Instant::now, |(since, _)| *since);
        watch.silence = failure.map(|failure| (since, failure));
        Ok(())
    }

    /// The last output of the rollout's failed replica, if this node may read it.
    fn failed_output(&self, name: &Name, id: u64) -> Result<Option<String>, Failure> {
        let history: WorkloadHistory = read(&request::history(self.context, name)?)?;
        Ok(history.rollouts.into_iter().find(|record| record.rollout.id == id).and_then(|record| record.output))
    }
}

/// The outcome once the nodes' reports show what the log says, so that the command names what really serves.
fn confirmed(
    verdict: Outcome,
    rollout: Option<&RolloutStatus>,
    workload: &Workload,
    is_overdue: bool,
) -> Option<Outcome> {
    let (Some(rollout), Some(status)) = (rollout, &workload.status) else { return Some(verdict) };
    if status.rollout.as_ref().is_none_or(|latest| latest.id != rollout.id) || !status.is_wanted() {
        return Some(verdict);
    }
    let is_outgoing = |replica: &ReplicaStatus| replica.is_old || replica.is_stopping();
    let is_whole = status.is_settled() && !status.replicas.iter().any(is_outgoing);
    match verdict {
        Outcome::Done if is_whole => Some(verdict),
        Outcome::Done => is_overdue.then_some(Outcome::TimedOut),
        _ if rollout.state == RolloutState::RolledBack => (is_whole || is_overdue).then_some(verdict),
        _ => (status.state != WorkloadState::Unknown || is_overdue).then_some(verdict),
    }
}

/// The line of a replica whose reported health may mislead: a node's report lags behind a stop or a failure.
fn in_transition(replica: &ReplicaStatus, rollout: Option<&RolloutStatus>) -> Option<String> {
    let Some(revision) = replica.revision else {
        return replica.obstacle.is_some().then(|| "the outgoing revision is stopping".to_owned());
    };
    let seems_healthy = replica.obstacle.is_none() && replica.failed_check.is_none();
    let rollout = rollout.filter(|rollout| seems_healthy && rollout.revision == revision)?;
    match rollout.state {
        RolloutState::Proving => Some(format!("revision {revision} is on trial")),
        RolloutState::RollingBack => Some(format!("revision {revision} is to be replaced")),
        _ => None,
    }
}

impl Watch {
    fn new(answer: Output) -> Result<Self, Failure> {
        let workload = read(&answer)?;
        Ok(Self {
            answer,
            workload,
            silence: None,
            headline: String::new(),
            placements: BTreeMap::new(),
            preparing: Vec::new(),
        })
    }

    /// Why the command stops following a rollout that has not ended, if it does.
    fn gives_up(&self, is_late: bool) -> Option<Outcome> {
        match self.silence.as_ref().filter(|(since, _)| since.elapsed() >= SILENCE_MAX) {
            Some((_, failure)) if failure.kind == Kind::Unreachable => Some(Outcome::Unknown),
            Some(_) => Some(Outcome::TimedOut),
            None => is_late.then_some(Outcome::TimedOut),
        }
    }

    /// Prints what has changed. The command's result says how the rollout has ended.
    fn print(&mut self, rollout: Option<&RolloutStatus>, progress: &ProgressOutput) {
        if let Some(rollout) = rollout.filter(|rollout| rollout.state.is_under_way()) {
            let seconds = self.workload.spec.prove_after().as_secs();
            let is_on_trial = rollout.state == RolloutState::Proving && rollout.error.is_none();
            let time = if is_on_trial { format!(" for {seconds} s") } else { String::new() };
            let is_single = self.workload.spec.policy.replicas <= 1;
            let course = if is_single && rollout.state == RolloutState::Replacing {
                format!("revision {} is proven", rollout.revision)
            } else {
                rollout.summary()
            };
            let headline = format!("workload {}: {course}{time}", self.workload.name);
            if headline != self.headline {
                progress.line(printable(&headline));
                self.headline = headline;
            }
        }
        self.print_placements(progress);
    }

    fn print_placements(&mut self, progress: &ProgressOutput) {
        // Without a leader nobody knows of any replica.
        let Some(status) = self.workload.status.as_ref().filter(|it| it.state != WorkloadState::Unknown) else {
            return;
        };
        let mut now = status.placements();
        let rollout = status.rollout.as_ref();
        now.extend(status.replicas.iter().filter_map(|it| Some((it.node.clone(), in_transition(it, rollout)?))));
        // A standby has no replica to report.
        for node in self.placements.keys().filter(|node| !self.preparing.contains(node)) {
            now.entry(node.clone()).or_insert_with(|| "no replica is reported".to_owned());
        }
        for (node, line) in now.iter().filter(|(node, line)| self.placements.get(*node) != Some(*line)) {
            progress.line(printable(&format!("  {node}: {line}")));
        }
        self.placements = now;
        self.preparing = status.preparing.iter().map(|(node, _)| node.clone()).collect();
    }
}
