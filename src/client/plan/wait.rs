//! Polls a workload until a change has taken effect, or until the workload stops making progress.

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
use postroad_core::time::WallTime;

use super::{
    goal::Goal,
    present,
    starting::{StartTime, unstarted_services},
};
use crate::Client;

/// How long to wait for the next replica to reach its goal, in addition to its start period. A node that is able to
/// start a replica does so within seconds.
const WAIT_MAX: Duration = Duration::from_secs(30);

/// How long to wait after a replica fails. A replica that fails for several seconds will keep failing.
const FAILING_MAX: Duration = Duration::from_secs(6);

/// How long to wait for hosts to fetch images, in addition to the other timeouts. Few pulls take longer.
const PREPARING_MAX: Duration = Duration::from_mins(15);

/// The polling interval. A wait measures its elapsed time in these intervals.
#[doc(hidden)]
pub const ASK_EVERY: Duration = Duration::from_millis(300);

/// When a command starts to explain what it is waiting for. Most changes are done by then.
const EXPLAINED_AFTER: Duration = Duration::from_secs(9);

/// How many consecutive polls must show the same replicas running. A program that cannot run has exited by then.
const STEADY_RESPONSES: usize = 4;

/// Once the workload is running, the maximum number of polls to wait until another node could take it over. That takes
/// one step by the leader and one report.
const SPARE_RESPONSES_MAX: usize = 16;

/// How long to wait for an adopted container to be released, in addition to the replicas' stop timeout.
/// Even the longest lease expires sooner.
const RETURN_MAX: Duration = Duration::from_secs(90);

/// Progress events during a wait.
#[derive(Clone, Copy, Debug)]
pub enum Progress<'a> {
    /// One of several replicas started or stopped serving.
    Advanced(&'a Workload),
    /// The wait is taking unusually long. This is reported once. `awaits_stop` means that replicas from before the
    /// change still have to stop.
    Slow { workload: &'a Workload, awaits_stop: bool },
}

/// The result of a wait.
#[derive(Clone, Debug)]
pub struct Waited {
    pub is_reached: bool,
    /// The workload as last seen. If it has no status, the node had nothing to wait for.
    pub workload: Workload,
    /// The raw response that describes the workload.
    pub answer: Output,
}

/// The counters used to detect progress. Replicas are started, moved and replaced one at a time.
#[derive(Clone, Copy, PartialEq, Eq)]
struct ProgressCounts {
    serving: usize,
    outdated: usize,
    from_before: usize,
    is_on_trial: bool,
}

/// Waits until the workload reaches the goal or stops making progress. `before` is its status before the change, and
/// `deadline` comes from `--timeout`.
pub fn wait(
    client: &Client,
    name: &Name,
    before: Option<&WorkloadStatus>,
    goal: Goal<'_>,
    deadline: Option<Instant>,
    report: &mut dyn FnMut(Progress<'_>),
) -> Result<Waited, Failure> {
    let mut wait = Wait::new(before, goal);
    loop {
        let (workload, response) = present::workload(client, name)?;
        if let Some(is_reached) = wait.judge(&workload, deadline, report) {
            return Ok(Waited { is_reached, workload, answer: response });
        }
        sleep(ASK_EVERY);
    }
}

/// The state of a wait between polls. It sends no requests itself, so one response can feed many waits.
#[doc(hidden)]
pub struct Wait<'a> {
    before: Option<&'a WorkloadStatus>,
    goal: Goal<'a>,
    last_failure: Option<WallTime>,
    last_epochs: Vec<u64>,
    same_responses: usize,
    last_counts: Option<ProgressCounts>,
    spare_responses: usize,
    spent: BudgetUsed,
}

/// How much of its time and failure budgets a wait has used.
struct BudgetUsed {
    failures: usize,
    start_time: StartTime,
    progressed: Instant,
    waited: Duration,
    preparing: Duration,
    is_explained: bool,
}

impl BudgetUsed {
    fn nothing() -> Self {
        Self {
            failures: 0,
            start_time: StartTime::default(),
            progressed: Instant::now(),
            waited: Duration::ZERO,
            preparing: Duration::ZERO,
            is_explained: false,
        }
    }
}

impl<'a> Wait<'a> {
    /// `before` is the workload's status before the change.
    pub fn new(before: Option<&'a WorkloadStatus>, goal: Goal<'a>) -> Self {
        Self {
            before,
            goal,
            last_failure: before.and_then(WorkloadStatus::last_failure),
            last_epochs: Vec::new(),
            same_responses: 0,
            last_counts: None,
            spare_responses: 0,
            spent: BudgetUsed::nothing(),
        }
    }

    /// Returns whether the goal is reached, for a workload that may be blocked by other workloads. Neither elapsed time
    /// nor failures count against it.
    pub fn is_reached_early(&mut self, workload: &Workload) -> bool {
        let verdict = self.judge(workload, None, &mut |_| {});
        self.spent = BudgetUsed::nothing();
        verdict == Some(true)
    }

    /// Processes the next poll result. Returns `None` to keep waiting, and otherwise whether the goal was reached.
    pub fn judge(
        &mut self,
        workload: &Workload,
        deadline: Option<Instant>,
        report: &mut dyn FnMut(Progress<'_>),
    ) -> Option<bool> {
        let Some(status) = &workload.status else { return Some(false) };
        let spent = &mut self.spent;
        let epochs: Vec<u64> = status.replicas.iter().map(|replica| replica.epoch).collect();
        self.same_responses = if self.last_epochs == epochs { self.same_responses + 1 } else { 1 };
        let is_steady = epochs.is_empty() || self.same_responses >= STEADY_RESPONSES;
        self.last_epochs = epochs;
        let is_starting = matches!(self.goal, Goal::Added | Goal::Running);
        if is_starting && status.failed_command().is_some() {
            return Some(false);
        }
        let awaits_command = is_starting && status.awaits_command;
        let is_at_goal = self.goal.is_reached(self.before, status) && !awaits_command;
        let counts = ProgressCounts {
            serving: status.serving().count(),
            outdated: status.replicas.iter().filter(|replica| replica.is_old).count(),
            from_before: count_from_before(self.before, status),
            is_on_trial: status.is_restart_on_trial,
        };
        if self.last_counts != Some(counts) && !is_at_goal {
            let has_advanced =
                |last: ProgressCounts| last.serving != counts.serving || last.outdated != counts.outdated;
            if status.wanted > 1 && self.last_counts.is_some_and(has_advanced) {
                report(Progress::Advanced(workload));
            }
            self.last_counts = Some(counts);
            spent.waited = Duration::ZERO;
            spent.start_time = StartTime::default();
            spent.progressed = Instant::now();
        }
        if status.last_failure() > self.last_failure {
            self.last_failure = status.last_failure();
            spent.failures += 1;
        }
        // A single failure may be old, or may come from a program that started before its database.
        let may_still_start = spent.failures <= 1 && spent.start_time.spend(workload, ASK_EVERY);
        let is_failing = spent.failures > 0 && !may_still_start;
        let awaits_stop = counts.from_before > 0;
        let limit = if is_failing {
            FAILING_MAX
        } else if awaits_stop {
            WAIT_MAX + workload.spec.stop_timeout() + Duration::from_secs(workload.spec.policy.drain_seconds.into())
        } else {
            WAIT_MAX
        };
        let limit = limit + if status.is_restart_on_trial { workload.spec.prove_after() } else { Duration::ZERO };
        let is_preparing = spent.preparing < PREPARING_MAX
            && status.is_wanted()
            && status.candidates.iter().any(|candidate| candidate.is_preparing);
        let runs_command = awaits_command && status.command_node.is_some();
        let is_preparing = is_preparing || runs_command && spent.preparing < PREPARING_MAX + BEFORE_ROLLOUT_TIMEOUT;
        let awaits_services = is_at_goal && spent.start_time.spend_on_unstarted_services(workload, ASK_EVERY);
        let is_reached = is_steady && is_at_goal && unstarted_services(workload).next().is_none();
        if is_reached && status.awaits_spare() && self.spare_responses < SPARE_RESPONSES_MAX {
            self.spare_responses += 1;
            return None;
        }
        let has_halted = self.goal == Goal::Replaced && status.restart_error.is_some();
        let is_late = spent.waited >= limit || deadline.is_some_and(|deadline| Instant::now() >= deadline);
        if is_reached || has_halted || is_late || is_steady && !is_preparing && status.has_no_node_left() {
            return Some(is_reached);
        }
        if spent.progressed.elapsed() >= EXPLAINED_AFTER && !spent.is_explained {
            spent.is_explained = true;
            report(Progress::Slow { workload, awaits_stop });
        }
        // Waiting for images does not help a failing replica.
        if is_preparing && !is_failing {
            spent.preparing += ASK_EVERY;
        } else if !may_still_start && !awaits_services {
            spent.waited += ASK_EVERY;
        }
        None
    }
}

/// The number of replicas from before the change that are still running on nodes that the change can reach.
fn count_from_before(before: Option<&WorkloadStatus>, status: &WorkloadStatus) -> usize {
    let Some(before) = before else { return 0 };
    let is_from_before = |replica: &&ReplicaStatus| {
        before.replicas.iter().any(|old| old.node == replica.node && old.epoch == replica.epoch)
            && status.unreached.iter().all(|(node, _)| *node != replica.node)
    };
    status.replicas.iter().filter(is_from_before).count()
}

/// Releases the container or project that a workload adopted, and waits until the cluster removes the workload. That
/// happens once the node has completed the release. `report` receives each new reason for waiting. Returns whether the
/// workload is gone, and the last response that described it.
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
            Ok((now, response)) => {
                let reason = now.status.and_then(|status| status.reason);
                if let Some(reason) = reason.filter(|reason| reported.as_ref() != Some(reason)) {
                    report(&reason);
                    reported = Some(reason);
                }
                last = response;
            }
            Err(failure) if present::is_unknown_workload(&failure) => return Ok((true, last)),
            Err(failure) if failure.kind.may_help_elsewhere() => {}
            Err(failure) => return Err(failure),
        }
        sleep(ASK_EVERY);
    }
    Ok((false, last))
}

#[cfg(test)]
mod tests {
    use postroad_cluster::workload::view::ReplicaUsage;
    use serde_json::json;

    use super::*;

    #[test]
    fn waiting_for_other_workloads_does_not_use_up_the_timeout() {
        let status = json!({
            "name": "api", "state": "down", "wanted": 1, "failover": "fast", "copies": [], "candidates": [], "voters": [],
        });
        let workload = json!({ "name": "api", "spec": {}, "made": 0, "changed": 1, "status": status });
        let workload: Workload = serde_json::from_value(workload).unwrap();
        for early_responses in [0, 1_000] {
            let mut wait = Wait::new(None, Goal::Added);
            for _ in 0..early_responses {
                assert!(!wait.is_reached_early(&workload));
            }
            let pauses = (0..1_000_u32).find(|_| wait.judge(&workload, None, &mut |_| {}).is_some()).unwrap();
            assert_eq!(ASK_EVERY * pauses, WAIT_MAX, "after {early_responses} early responses");
        }
    }

    fn project_with_service(service: &serde_json::Value) -> Workload {
        let replica = json!({
            "node": "ams-1", "epoch": 1, "since": 0, "is_old": false, "reloaded": 0,
            "usage": ReplicaUsage::default(), "services": [service],
        });
        let status = json!({
            "name": "shop", "state": "running", "wanted": 1, "failover": "fast", "candidates": [], "voters": [],
            "available_mode": true, "copies": [replica],
        });
        let workload = json!({ "name": "shop", "spec": {}, "made": 0, "changed": 1, "status": status });
        serde_json::from_value(workload).unwrap()
    }

    #[test]
    fn waits_until_all_long_running_services_have_started() {
        for (service, expected) in [
            (json!({ "state": "is being started" }), None),
            (json!({ "state": "is waiting for worker" }), None),
            (json!({ "state": "runs" }), Some(true)),
            (json!({ "state": "has not passed its own health check yet" }), Some(true)),
            (json!({ "state": "is waiting for db", "is_one_off": true }), Some(true)),
            (json!({ "state": "was stopped by hand", "has_trouble": true }), Some(true)),
        ] {
            let workload = project_with_service(&service);
            let mut wait = Wait::new(None, Goal::Placed(&[]));
            // This is ten times `WAIT_MAX`, which must not limit the wait for services.
            assert_eq!((0..1_000).find_map(|_| wait.judge(&workload, None, &mut |_| {})), expected, "{service}");
        }
    }

    #[test]
    fn goal_is_not_reached_if_a_service_never_starts() {
        let workload = project_with_service(&json!({ "state": "is waiting for db" }));
        let mut wait = Wait::new(None, Goal::Running);
        assert_eq!((0..10_000).find_map(|_| wait.judge(&workload, None, &mut |_| {})), Some(false));
    }
}
