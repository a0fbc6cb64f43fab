//! Checks that a workload keeps running after a restore. A database accepts connections while it recovers, and may exit
//! seconds later because it cannot use the restored files.

use std::time::{Duration, Instant};

use postroad_api::{Failure, Output, status::workload::WorkloadStatus, types::Workload};
use postroad_cluster::workload::{limits::RESTART_PROVE_AFTER_SECONDS, report::ServiceReport};
use postroad_core::time::WallTime;

use crate::{
    Client,
    plan::{
        outcome::Outcome,
        rollout::{Until, View, WorkloadPoller},
    },
};

/// How long failures are tolerated in addition to the trial period, because a service may exit until its database has
/// recovered.
const SETTLING_MAX: Duration = Duration::from_secs(10);

/// The longest trial period. `--prove-after` can be an hour, and an operator is waiting for the result of the restore.
const PERIOD_MAX: Duration = Duration::from_mins(1);

/// The result of a trial.
#[derive(Clone, Debug)]
pub struct Watched {
    pub outcome: Outcome,
    pub view: View,
    /// Whether the workload was interrupted during the trial, even if it passed afterwards.
    pub was_interrupted: bool,
}

/// How long the workload must stay healthy. This is the trial period of a restart, up to a limit.
#[must_use]
pub fn period(workload: &Workload) -> Duration {
    let seconds = workload.spec.prove_after_seconds.unwrap_or(RESTART_PROVE_AFTER_SECONDS);
    Duration::from_secs(seconds.into()).min(PERIOD_MAX)
}

/// Polls a workload until it has stayed healthy for its trial period, or keeps failing. `first` shows it running.
pub fn watch(client: &Client, first: Output) -> Result<Watched, Failure> {
    let mut poller = WorkloadPoller::new(client, first, Until::End)?;
    let mut trial = Trial::new(period(&poller.view.workload));
    let began = Instant::now();
    let outcome = loop {
        let outcome = match &poller.view.workload.status {
            Some(status) if !poller.is_unresponsive() => trial.judge(status, began.elapsed()),
            Some(_) => poller.should_abort(false),
            None => Some(Outcome::Unknown),
        };
        if let Some(outcome) = outcome {
            break outcome;
        }
        poller.poll_again(&mut |_| {})?;
    };
    Ok(Watched { outcome, view: poller.view, was_interrupted: trial.was_interrupted })
}

/// The values that change when a replica or one of its services exits, even if no poll sees it down.
#[derive(PartialEq, Eq)]
struct Starts {
    epochs: Vec<u64>,
    service_restarts: Vec<u32>,
    last_failure: Option<WallTime>,
}

struct Trial {
    period: Duration,
    starts: Option<Starts>,
    /// The time of the last interruption, from the start of the trial.
    healthy_since: Duration,
    was_interrupted: bool,
}

impl Trial {
    const fn new(period: Duration) -> Self {
        Self { period, starts: None, healthy_since: Duration::ZERO, was_interrupted: false }
    }

    /// Processes the next poll result. Returns `None` to keep watching.
    fn judge(&mut self, status: &WorkloadStatus, elapsed: Duration) -> Option<Outcome> {
        if !status.is_wanted() {
            return Some(Outcome::Stopped);
        }
        let mut services = status.replicas.iter().flat_map(|replica| &replica.services);
        let starts = Starts {
            epochs: status.replicas.iter().map(|replica| replica.epoch).collect(),
            service_restarts: services.clone().map(|service| service.restarts).collect(),
            last_failure: status.last_failure(),
        };
        let has_restarted = self.starts.as_ref().is_some_and(|before| *before != starts);
        self.starts = Some(starts);
        if has_restarted || status.serving().next().is_none() || services.any(is_failing) {
            self.healthy_since = elapsed;
            self.was_interrupted = true;
            return (elapsed >= self.period + SETTLING_MAX).then_some(Outcome::Failed);
        }
        (elapsed >= self.healthy_since + self.period).then_some(Outcome::Done)
    }
}

/// Whether a service should be running and is not. A running service may have a problem that is only a warning.
fn is_failing(service: &ServiceReport) -> bool {
    let is_up = [ServiceReport::RUNS, ServiceReport::IS_HEALTHY].iter().any(|state| service.state.starts_with(state));
    service.has_trouble && !is_up && !service.is_one_off && !service.was_stopped_by_hand()
}

#[cfg(test)]
mod tests {
    use postroad_cluster::workload::view::ReplicaUsage;
    use serde_json::{Value, json};

    use super::*;

    fn status(epoch: u64, service: &Value) -> WorkloadStatus {
        let replica = json!({
            "node": "ams-1", "epoch": epoch, "since": 0, "is_old": false, "reloaded": 0,
            "usage": ReplicaUsage::default(), "services": [service],
        });
        let status = json!({
            "name": "shop", "state": "running", "wanted": 1, "failover": "fast", "candidates": [], "voters": [],
            "copies": [replica],
        });
        serde_json::from_value(status).unwrap()
    }

    #[test]
    fn trial_passes_only_after_a_full_period_without_an_exit() {
        type StatusAt = fn(u64) -> WorkloadStatus;
        let cases: [(StatusAt, Outcome, u64); 6] = [
            (|_| status(1, &json!({ "state": "runs" })), Outcome::Done, 10),
            (|_| status(1, &json!({ "state": "runs; a warning", "has_trouble": true })), Outcome::Done, 10),
            (|second| status(1, &json!({ "restarts": second.min(3) })), Outcome::Done, 13),
            (|second| status(second / 4, &json!({})), Outcome::Failed, 20),
            (|second| status(1, &json!({ "restarts": second / 4 })), Outcome::Failed, 20),
            (|_| status(1, &json!({ "state": "exited with 1", "has_trouble": true })), Outcome::Failed, 20),
        ];
        for (status_at, outcome, after) in cases {
            let mut trial = Trial::new(Duration::from_secs(10));
            let judge = |second| Some((trial.judge(&status_at(second), Duration::from_secs(second))?, second));
            assert_eq!((0..100).find_map(judge), Some((outcome, after)));
        }
    }
}
