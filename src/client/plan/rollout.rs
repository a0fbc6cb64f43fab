//! Polls a rollout until it finishes. The rollout is recorded in the Raft log, so it depends on neither this client nor
//! the current leader.

mod subject;

use std::{
    thread::sleep,
    time::{Duration, Instant},
};

use postroad_api::{
    Failure, Output, endpoint,
    status::workload::{ReplicaStatus, RolloutStatus, WorkloadState, WorkloadStatus},
    types::Workload,
};
use postroad_cluster::{id::Name, refusal::Kind, workload::rollout::RolloutState};
use tokio::time::timeout;

use self::subject::RolloutLookup;
pub use self::subject::Subject;
use super::{outcome::Outcome, present, starting::StartTime};
use crate::{Client, answer::read, runtime};

const POLL_INTERVAL: Duration = Duration::from_millis(300);

/// How long the command keeps waiting without a response from a node that has a leader. An election or a restart takes
/// less. While there is a leader, the cluster itself aborts a rollout that makes no progress.
const UNRESPONSIVE_TIMEOUT: Duration = Duration::from_mins(2);

/// How long to wait after a rollout for the nodes' reports to confirm it. A new leader has to collect them again.
const REPORTS_MAX: Duration = Duration::from_secs(30);

/// How long to wait for a rollout.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Until {
    /// Only until the cluster has accepted the change.
    Accepted,
    /// Until the rollout finishes or this deadline passes.
    Deadline(Instant),
    End,
}

/// The latest known state of a workload and of the rollout being followed.
#[derive(Clone, Debug)]
pub struct View {
    pub workload: Workload,
    /// The raw response that describes the workload.
    pub answer: Output,
    /// `None` until the node has applied the change, and after the cluster has pruned the rollout from its history.
    pub rollout: Option<RolloutStatus>,
}

/// Progress events while waiting for a rollout.
#[derive(Clone, Copy, Debug)]
pub enum Progress<'a> {
    /// Still waiting. This is reported for every response, even if nothing changed.
    Continues(&'a View),
    /// No node with a leader is responding, for a reason that may be temporary.
    Silence(&'a Failure),
    /// A restart has to wait for this workload's rollout.
    Queued(&'a Name),
}

/// The result of waiting for a rollout.
#[derive(Clone, Debug)]
pub struct Followed {
    pub outcome: Outcome,
    pub view: View,
    /// The last output of the failed replica, if the rollout failed and this node may read the output.
    pub failed_output: Result<Option<String>, Failure>,
    /// The error, if the wait ended while no node with a leader was responding.
    pub silence: Option<Failure>,
}

/// Waits for the subject's rollout, starting from the workload state in `first`. Returns `None` if there is no such
/// rollout, for example after a change that replaces no replica, or at format level 1.
pub fn follow(
    client: &Client,
    first: Output,
    mut subject: Subject,
    until: Until,
    report: &mut dyn FnMut(Progress<'_>),
) -> Result<Option<Followed>, Failure> {
    let mut watch = WorkloadPoller::new(client, first, until)?;
    let mut ended = None;
    let mut start_time = StartTime::default();
    let mut is_first = true;
    let outcome = loop {
        watch.view.rollout = match subject.find(&watch.view.workload) {
            RolloutLookup::Nothing => return Ok(None),
            RolloutLookup::Forgotten => {
                watch.view.rollout = None;
                break Outcome::Superseded;
            }
            RolloutLookup::NotYet => None,
            RolloutLookup::Rollout(rollout) => Some(rollout),
        };
        if until == Until::Accepted {
            break Outcome::Detached;
        }
        let workload = &watch.view.workload;
        let rollout = watch.view.rollout.as_ref();
        let is_late = watch.deadline.is_some_and(|deadline| Instant::now() >= deadline);
        if let Some(verdict) = rollout.and_then(|rollout| subject.verdict(rollout, workload, is_first)) {
            // A replica may still be starting long after the rollout, for example after a failover.
            if start_time.spend(workload, POLL_INTERVAL) {
                ended = None;
            }
            let is_overdue = is_late || ended.get_or_insert_with(Instant::now).elapsed() >= REPORTS_MAX;
            if let Some(outcome) = confirmed_outcome(verdict, rollout, workload, is_overdue) {
                break outcome;
            }
        } else if let Some(outcome) = watch.should_abort(is_late) {
            break if rollout.is_some_and(|rollout| subject.is_lost(rollout)) { Outcome::Failed } else { outcome };
        }
        report(Progress::Continues(&watch.view));
        is_first = false;
        watch.poll_again(report)?;
    };
    let WorkloadPoller { view, silence, .. } = watch;
    let failed_output = match &view.rollout {
        Some(rollout) if outcome == Outcome::Failed => failed_output(client, &view.workload.name, rollout.id),
        _ => Ok(None),
    };
    Ok(Some(Followed { outcome, view, failed_output, silence: silence.map(|(_, failure)| failure) }))
}

/// Waits while a restart is queued behind a rollout (AV-61). Returns the last status in which it was queued.
pub fn await_turn(
    client: &Client,
    first: Output,
    report: &mut dyn FnMut(Progress<'_>),
) -> Result<Option<WorkloadStatus>, Failure> {
    let mut watch = WorkloadPoller::new(client, first, Until::End)?;
    let mut last = None;
    while let Some(status) =
        watch.view.workload.status.clone().filter(|status| status.is_restart_queued && status.is_wanted())
    {
        if last.is_none() {
            report(Progress::Queued(&status.name));
        }
        if let Some((_, failure)) = watch.silence.take_if(|(since, _)| since.elapsed() >= UNRESPONSIVE_TIMEOUT) {
            return Err(failure);
        }
        watch.view.rollout.clone_from(&status.rollout);
        report(Progress::Continues(&watch.view));
        last = Some(status);
        watch.poll_again(report)?;
    }
    Ok(last)
}

fn failed_output(client: &Client, name: &Name, id: u64) -> Result<Option<String>, Failure> {
    let (history, _) = present::history(client, name)?;
    Ok(history.rollouts.into_iter().find(|record| record.rollout.id == id).and_then(|record| record.output))
}

/// Returns the outcome once the nodes' reports agree with the log, so that the command shows what is actually serving.
fn confirmed_outcome(
    verdict: Outcome,
    rollout: Option<&RolloutStatus>,
    workload: &Workload,
    is_overdue: bool,
) -> Option<Outcome> {
    let Some(rollout) = rollout else { return Some(verdict) };
    let Some(status) = &workload.status else { return Some(verdict) };
    if status.rollout.as_ref().is_none_or(|latest| latest.id != rollout.id) || !status.is_wanted() {
        return Some(verdict);
    }
    let is_outgoing = |replica: &ReplicaStatus| replica.is_old || replica.is_stopping();
    let is_complete = status.is_settled() && !status.replicas.iter().any(is_outgoing);
    match verdict {
        Outcome::Done if is_complete => Some(verdict),
        Outcome::Done => is_overdue.then_some(Outcome::TimedOut),
        _ if rollout.state == RolloutState::RolledBack => (is_complete || is_overdue).then_some(verdict),
        _ => (status.state != WorkloadState::Unknown || is_overdue).then_some(verdict),
    }
}

/// Polls a node for a workload's state.
pub(super) struct WorkloadPoller<'a> {
    client: &'a Client,
    deadline: Option<Instant>,
    pub(super) view: View,
    /// When and why nodes with a leader stopped responding.
    silence: Option<(Instant, Failure)>,
}

impl<'a> WorkloadPoller<'a> {
    pub(super) fn new(client: &'a Client, response: Output, until: Until) -> Result<Self, Failure> {
        let deadline = match until {
            Until::Deadline(deadline) => Some(deadline),
            Until::Accepted | Until::End => None,
        };
        Ok(Self {
            client,
            deadline,
            view: View { workload: read(&response)?, answer: response, rollout: None },
            silence: None,
        })
    }

    /// Sleeps, then polls the workload. Transient errors are recorded instead of returned.
    pub(super) fn poll_again(&mut self, report: &mut dyn FnMut(Progress<'_>)) -> Result<(), Failure> {
        sleep(POLL_INTERVAL);
        let request = endpoint::WORKLOAD_SHOW.request(&self.view.workload.name);
        // Let the last request run slightly past the deadline, so that it can still return the result.
        let left = self.deadline.map(|deadline| deadline.saturating_duration_since(Instant::now()));
        let limit = left.map_or(UNRESPONSIVE_TIMEOUT, |left| left + Duration::from_secs(2));
        let response = runtime()?.block_on(async { timeout(limit, self.client.fetch(&request)).await });
        let failure = match response.unwrap_or_else(|_| Err(Failure::timed_out("the node did not respond in time"))) {
            Ok(mut response) => {
                let workload: Workload = read(&response)?;
                // This endpoint only warns when the leader did not confirm the response.
                let doubt = response.warnings.pop().map(Failure::timed_out);
                if workload.as_of >= self.view.workload.as_of {
                    self.view.answer = response;
                    self.view.workload = workload;
                }
                doubt
            }
            Err(failure) if failure.kind.may_help_elsewhere() => Some(failure),
            Err(failure) => return Err(failure),
        };
        if let (Some(failure), None) = (&failure, &self.silence) {
            report(Progress::Silence(failure));
        }
        let since = self.silence.as_ref().map_or_else(Instant::now, |(since, _)| *since);
        self.silence = failure.map(|failure| (since, failure));
        Ok(())
    }

    pub(super) const fn is_unresponsive(&self) -> bool {
        self.silence.is_some()
    }

    /// The outcome to report if the command should stop waiting for an unfinished change.
    pub(super) fn should_abort(&self, is_late: bool) -> Option<Outcome> {
        match self.silence.as_ref().filter(|(since, _)| since.elapsed() >= UNRESPONSIVE_TIMEOUT) {
            Some((_, failure)) if failure.kind == Kind::Unreachable => Some(Outcome::Unknown),
            Some(_) => Some(Outcome::TimedOut),
            None => is_late.then_some(Outcome::TimedOut),
        }
    }
}
