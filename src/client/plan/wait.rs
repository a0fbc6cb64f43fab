//! Waits until a change of a workload has taken effect, for as long as the workload makes progress.

use std::{
    thread::sleep,
    time::{Duration, Instant},
};

use postroad_api::{
    Failure, Output, endpoint,
    status::workload::{ReplicaStatus, WorkloadStatus},
    types::Workload,
};
use postroad_cluster::{id::Name, workload::limits::BEFORE_ROLLOUT_TIMEOUT};

use super::{goal::Goal, present, starting::StartTime};
use crate::Client;

/// How long a command waits for the next replica to reach its goal, beside its start period. A node that can start
/// one does so within seconds.
const WAIT_MAX: Duration = Duration::from_secs(30);

/// How long a command waits after a replica has failed. A replica that fails for several seconds will keep failing.
const FAILING_MAX: Duration = Duration::from_secs(6);

/// How long a command waits while hosts get images, beside its other waits. Few pulls take longer.
const PREPARING_MAX: Duration = Duration::from_mins(15);
const ASK_EVERY: Duration = Duration::from_millis(300);

/// When a command says what it waits for. Most changes are done by then.
const EXPLAINED_AFTER: Duration = Duration::from_secs(9);

/// How many answers in a row must show the same replicas running. A program that cannot run has exited by then.
const STEADY_ANSWERS: usize = 4;

/// Once the workload runs, a command waits for at most this many answers until another node could take it over. That
/// needs one step of the leader and one report.
const SPARE_ANSWERS_MAX: usize = 16;

/// How long a command waits for an original's return, beside the time that replicas have to stop. The longest lease
/// ends sooner.
const RETURN_MAX: Duration = Duration::from_secs(90);

/// What happens during a wait.
#[derive(Clone, Copy, Debug)]
pub enum Progress<'a> {
    /// One of several replicas has begun to serve, or has stopped.
    Advanced(&'a Workload),
    /// The wait takes unusually long, which is reported once. Replicas from before the change may still have to stop.
    Slow { workload: &'a Workload, awaits_stop: bool },
}

/// How a wait has ended.
#[derive(Clone, Debug)]
pub struct Waited {
    pub is_reached: bool,
    /// The workload as it was last seen. Without a status, the node knows nothing that could be waited for.
    pub workload: Workload,
    /// The answer that describes it.
    pub answer: Output,
}

/// The counts by which a wait sees progress. Several replicas are started, moved and replaced one after the other.
#[derive(Clone, Copy, PartialEq, Eq)]
struct Counts {
    serving: usize,
    outdated: usize,
    from_before: usize,
    is_on_trial: bool,
}

/// Waits until the workload has reached the goal, or makes no more progress. `before` is its status before the change.
/// The wait ends at the `deadline` of `--timeout`, if there is one.
pub fn wait(
    client: &Client,
    name: &Name,
    before: Option<&WorkloadStatus>,
    goal: Goal<'_>,
    deadline: Option<Instant>,
    report: &mut dyn FnMut(Progress<'_>),
) -> Result<Waited, Failure> {
    let mut last_failure = before.and_then(WorkloadStatus::last_failure);
    let mut failures = 0;
    let mut start_time = StartTime::default();
    let mut progressed = Instant::now();
    let mut waited = Duration::ZERO;
    let mut preparing = Duration::ZERO;
    let mut last_epochs = Vec::new();
    let mut same_answers = 0;
    let mut last_counts: Option<Counts> = None;
    let mut is_explained = false;
    let mut spare_answers = 0;
    loop {
        let (workload, answer) = present::workload(client, name)?;
        let Some(status) = &workload.status else { return Ok(Waited { is_reached: false, workload, answer }) };
        let epochs: Vec<u64> = status.replicas.iter().map(|replica| replica.epoch).collect();
        same_answers = if last_epochs == epochs { same_answers + 1 } else { 1 };
        let is_steady = epochs.is_empty() || same_answers >= STEADY_ANSWERS;
        last_epochs = epochs;
        let is_starting = matches!(goal, Goal::Added | Goal::Running);
        if is_starting && status.failed_command().is_some() {
            return Ok(Waited { is_reached: false, workload, answer });
        }
        let awaits_command = is_starting && status.awaits_command;
        let is_at_goal = goal.is_reached(before, status) && !awaits_command;
        let counts = Counts {
            serving: status.serving().count(),
            outdated: status.replicas.iter().filter(|replica| replica.is_old).count(),
            from_before: count_from_before(before, status),
            is_on_trial: status.is_restart_on_trial,
        };
        if last_counts != Some(counts) && !is_at_goal {
            let has_advanced = |last: Counts| last.serving != counts.serving || last.outdated != counts.outdated;
            if status.wanted > 1 && last_counts.is_some_and(has_advanced) {
                report(Progress::Advanced(&workload));
            }
            last_counts = Some(counts);
            waited = Duration::ZERO;
            start_time = StartTime::default();
            progressed = Instant::now();
        }
        if status.last_failure() > last_failure {
            last_failure = status.last_failure();
            failures += 1;
        }
        // A single failure may be an old one, or that of a program which has started before its database.
        let may_still_start = failures <= 1 && start_time.spend(&workload, ASK_EVERY);
        let is_failing = failures > 0 && !may_still_start;
        let awaits_stop = counts.from_before > 0;
        let limit = if is_failing {
            FAILING_MAX
        } else if awaits_stop {
            WAIT_MAX + workload.spec.stop_timeout() + Duration::from_secs(workload.spec.policy.drain_seconds.into())
        } else {
            WAIT_MAX
        };
        let limit = limit + if status.is_restart_on_trial { workload.spec.prove_after() } else { Duration::ZERO };
        let is_preparing = preparing < PREPARING_MAX
            && status.is_wanted()
            && status.candidates.iter().any(|candidate| candidate.is_preparing);
        let runs_command = awaits_command && status.command_node.is_some();
        let is_preparing = is_preparing || runs_command && preparing < PREPARING_MAX + BEFORE_ROLLOUT_TIMEOUT;
        let is_reached = is_steady && is_at_goal;
        if is_reached && status.awaits_spare() && spare_answers < SPARE_ANSWERS_MAX {
            spare_answers += 1;
            sleep(ASK_EVERY);
            continue;
        }
        let has_halted = goal == Goal::Replaced && status.restart_error.is_some();
        let is_late = waited >= limit || deadline.is_some_and(|deadline| Instant::now() >= deadline);
        if is_reached || has_halted || is_late || is_steady && !is_preparing && status.has_no_node_left() {
            return Ok(Waited { is_reached, workload, answer });
        }
        if progressed.elapsed() >= EXPLAINED_AFTER && !is_explained {
            is_explained = true;
            report(Progress::Slow { workload: &workload, awaits_stop });
        }
        sleep(ASK_EVERY);
        // Images do not help a replica that fails.
        if is_preparing && !is_failing {
            preparing += ASK_EVERY;
        } else if !may_still_start {
            waited += ASK_EVERY;
        }
    }
}

/// How many replicas from before the change still run, on nodes that the change reaches.
fn count_from_before(before: Option<&WorkloadStatus>, status: &WorkloadStatus) -> usize {
    let Some(before) = before else { return 0 };
    let is_from_before = |replica: &&ReplicaStatus| {
        before.replicas.iter().any(|old| old.node == replica.node && old.epoch == replica.epoch)
            && status.unreached.iter().all(|(node, _)| *node != replica.node)
    };
    status.replicas.iter().filter(is_from_before).count()
}

/// Gives a workload's original back, and waits until the cluster has removed the workload, which it does once the
/// original's node has let go. `report` gets each new reason for waiting. Returns whether the workload is gone, and the last
/// answer that described it.
pub fn give_back(
    client: &Client,
    workload: &Workload,
    report: &mut dyn FnMut(&str),
) -> Result<(bool, Output), Failure> {
    let mut last = client.send(endpoint::WORKLOAD_GIVE_BACK.request(&workload.name))?;
    let deadline = Instant::now() + RETURN_MAX + workload.spec.stop_timeout();
    let mut reported = None;
    while Instant::now() < deadline {
        match present::workload(client, &workload.name) {
            Ok((now, answer)) => {
                let reason = now.status.and_then(|status| status.reason);
                if let Some(reason) = reason.filter(|reason| reported.as_ref() != Some(reason)) {
                    report(&reason);
                    reported = Some(reason);
                }
                last = answer;
            }
            Err(failure) if present::is_unknown_workload(&failure) => return Ok((true, last)),
            Err(failure) if failure.kind.may_help_elsewhere() => {}
            Err(failure) => return Err(failure),
        }
        sleep(ASK_EVERY);
    }
    Ok((false, last))
}
