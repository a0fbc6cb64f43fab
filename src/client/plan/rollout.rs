//! Follows a rollout to its end. The rollout is in the cluster's log, so it needs neither this client nor the present
//! leader.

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

use self::subject::Found;
pub use self::subject::Subject;
use super::{outcome::Outcome, present, starting::StartTime};
use crate::{Client, answer::read, runtime};

const ASK_EVERY: Duration = Duration::from_millis(300);

/// How long the command goes on without an answer of a node that has a leader. An election or a restart takes less.
/// While there is a leader, the cluster itself ends a rollout that makes no progress.
const SILENCE_MAX: Duration = Duration::from_mins(2);

/// How long the command waits after a rollout's end for the nodes' reports to agree. A new leader collects them anew.
const REPORTS_MAX: Duration = Duration::from_secs(30);

/// How long a rollout is followed.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Until {
    /// Only until the cluster has accepted the change.
    Accepted,
    /// To its end, but no longer than this.
    Deadline(Instant),
    End,
}

/// The newest that is known of a workload and of the rollout that is followed.
#[derive(Clone, Debug)]
pub struct View {
    pub workload: Workload,
    /// The answer that describes the workload.
    pub answer: Output,
    /// Nothing while the node has not applied the change, or once the cluster has forgotten the rollout.
    pub rollout: Option<RolloutStatus>,
}

/// What happens while a rollout is followed.
#[derive(Clone, Copy, Debug)]
pub enum Progress<'a> {
    /// The wait continues. This is reported for each answer, whether or not anything has changed.
    Continues(&'a View),
    /// No node that has a leader answers any more, for a reason that may pass.
    Silence(&'a Failure),
    /// A restart has to wait for this workload's rollout.
    Queued(&'a Name),
}

/// How following a rollout has ended.
#[derive(Clone, Debug)]
pub struct Followed {
    pub outcome: Outcome,
    pub view: View,
    /// The last output of the failed replica, if the rollout has failed and this node may read it.
    pub failed_output: Result<Option<String>, Failure>,
    /// Why no node that has a leader answered in the end.
    pub silence: Option<Failure>,
}

/// Follows the subject's rollout, beginning with the workload as `first` describes it. Returns nothing if there is no such
/// rollout, as after a change that replaces no replica, or at format level 1.
pub fn follow(
    client: &Client,
    first: Output,
    mut subject: Subject,
    until: Until,
    report: &mut dyn FnMut(Progress<'_>),
) -> Result<Option<Followed>, Failure> {
    let mut watch = Watch::new(client, first, until)?;
    let mut ended = None;
    let mut start_time = StartTime::default();
    let mut is_first = true;
    let outcome = loop {
        watch.view.rollout = match subject.find(&watch.view.workload) {
            Found::Nothing => return Ok(None),
            Found::Forgotten => {
                watch.view.rollout = None;
                break Outcome::Superseded;
            }
            Found::NotYet => None,
            Found::Rollout(rollout) => Some(rollout),
        };
        if until == Until::Accepted {
            break Outcome::Detached;
        }
        let workload = &watch.view.workload;
        let rollout = watch.view.rollout.as_ref();
        let is_late = watch.deadline.is_some_and(|deadline| Instant::now() >= deadline);
        if let Some(verdict) = rollout.and_then(|rollout| subject.verdict(rollout, workload, is_first)) {
            // A replica may be starting long after the rollout, as after a failover.
            if start_time.spend(workload, ASK_EVERY) {
                ended = None;
            }
            let is_overdue = is_late || ended.get_or_insert_with(Instant::now).elapsed() >= REPORTS_MAX;
            if let Some(outcome) = confirmed(verdict, rollout, workload, is_overdue) {
                break outcome;
            }
        } else if let Some(outcome) = watch.gives_up(is_late) {
            break if rollout.is_some_and(|rollout| subject.is_lost(rollout)) { Outcome::Failed } else { outcome };
        }
        report(Progress::Continues(&watch.view));
        is_first = false;
        watch.ask_again(report)?;
    };
    let Watch { view, silence, .. } = watch;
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
    let mut watch = Watch::new(client, first, Until::End)?;
    let mut last = None;
    while let Some(status) =
        watch.view.workload.status.clone().filter(|status| status.is_restart_queued && status.is_wanted())
    {
        if last.is_none() {
            report(Progress::Queued(&status.name));
        }
        if let Some((_, failure)) = watch.silence.take_if(|(since, _)| since.elapsed() >= SILENCE_MAX) {
            return Err(failure);
        }
        watch.view.rollout.clone_from(&status.rollout);
        report(Progress::Continues(&watch.view));
        last = Some(status);
        watch.ask_again(report)?;
    }
    Ok(last)
}

fn failed_output(client: &Client, name: &Name, id: u64) -> Result<Option<String>, Failure> {
    let (history, _) = present::history(client, name)?;
    Ok(history.rollouts.into_iter().find(|record| record.rollout.id == id).and_then(|record| record.output))
}

/// The outcome once the nodes' reports show what the log says, so that the command names what really serves.
fn confirmed(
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
    let is_whole = status.is_settled() && !status.replicas.iter().any(is_outgoing);
    match verdict {
        Outcome::Done if is_whole => Some(verdict),
        Outcome::Done => is_overdue.then_some(Outcome::TimedOut),
        _ if rollout.state == RolloutState::RolledBack => (is_whole || is_overdue).then_some(verdict),
        _ => (status.state != WorkloadState::Unknown || is_overdue).then_some(verdict),
    }
}

/// Asks a node for a workload again and again.
pub(super) struct Watch<'a> {
    client: &'a Client,
    deadline: Option<Instant>,
    pub(super) view: View,
    /// Since when, and why, there has been no answer of a node that has a leader.
    silence: Option<(Instant, Failure)>,
}

impl<'a> Watch<'a> {
    pub(super) fn new(client: &'a Client, answer: Output, until: Until) -> Result<Self, Failure> {
        let deadline = match until {
            Until::Deadline(deadline) => Some(deadline),
            Until::Accepted | Until::End => None,
        };
        Ok(Self { client, deadline, view: View { workload: read(&answer)?, answer, rollout: None }, silence: None })
    }

    /// Asks for the workload after a pause. A failure that may pass is only noted.
    pub(super) fn ask_again(&mut self, report: &mut dyn FnMut(Progress<'_>)) -> Result<(), Failure> {
        sleep(ASK_EVERY);
        let request = endpoint::WORKLOAD_SHOW.request(&self.view.workload.name);
        // The last request may end a moment after the deadline, so that it can still bring the result.
        let left = self.deadline.map(|deadline| deadline.saturating_duration_since(Instant::now()));
        let limit = left.map_or(SILENCE_MAX, |left| left + Duration::from_secs(2));
        let answer = runtime()?.block_on(async { timeout(limit, self.client.fetch(&request)).await });
        let failure = match answer.unwrap_or_else(|_| Err(Failure::timed_out("the node did not answer in time"))) {
            Ok(mut answer) => {
                let workload: Workload = read(&answer)?;
                // The only warning of this page is that the leader did not confirm it.
                let doubt = answer.warnings.pop().map(Failure::timed_out);
                if workload.as_of >= self.view.workload.as_of {
                    self.view.answer = answer;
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

    pub(super) const fn is_silent(&self) -> bool {
        self.silence.is_some()
    }

    /// Why the command stops following a change that has not ended, if it does.
    pub(super) fn gives_up(&self, is_late: bool) -> Option<Outcome> {
        match self.silence.as_ref().filter(|(since, _)| since.elapsed() >= SILENCE_MAX) {
            Some((_, failure)) if failure.kind == Kind::Unreachable => Some(Outcome::Unknown),
            Some(_) => Some(Outcome::TimedOut),
            None => is_late.then_some(Outcome::TimedOut),
        }
    }
}
