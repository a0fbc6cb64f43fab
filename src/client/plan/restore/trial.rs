//! Checks that a workload keeps running after a restore. A database accepts connections while it recovers, and may exit
//! seconds later because it cannot use the restored files.

use std::{
    collections::BTreeMap,
    time::{Duration, Instant},
};

use postroad_api::{Failure, Output, status::workload::WorkloadStatus, types::Workload};
use postroad_cluster::workload::{
    container::mount::{Mount, MountKind},
    limits::RESTART_PROVE_AFTER_SECONDS,
    report::ServiceReport,
};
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
    /// The services that the trial ignored and that did not stay healthy.
    pub still_failing: Vec<String>,
}

/// How long the workload must stay healthy. This is the trial period of a restart, up to a limit.
#[must_use]
pub fn period(workload: &Workload) -> Duration {
    let seconds = workload.spec.prove_after_seconds.unwrap_or(RESTART_PROVE_AFTER_SECONDS);
    Duration::from_secs(seconds.into()).min(PERIOD_MAX)
}

/// Polls a workload until it has stayed healthy for its trial period, or keeps failing. `first` shows it running, and
/// `before` is its status before the restore.
pub fn watch(client: &Client, first: Output, before: &WorkloadStatus) -> Result<Watched, Failure> {
    let mut poller = WorkloadPoller::new(client, first, Until::End)?;
    let workload = &poller.view.workload;
    let mounts = workload.spec.containers.as_ref().map_or(&[][..], |containers| &containers.mounts);
    let mut trial = Trial::new(period(workload), before, mounts);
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
    Ok(Watched {
        outcome,
        view: poller.view,
        was_interrupted: trial.was_interrupted,
        still_failing: trial.still_failing(),
    })
}

/// The values that change when a replica or one of its services exits, even if no poll sees it down.
#[derive(PartialEq, Eq)]
struct Starts {
    epochs: Vec<u64>,
    service_restarts: Vec<u32>,
    last_failure: Option<WallTime>,
}

/// What the trial observed of a service that cannot fail it.
#[derive(Default)]
struct IgnoredService {
    first_restarts: Option<u32>,
    is_healthy: bool,
}

struct Trial {
    period: Duration,
    /// The services that have no data and were already failing, so that the restore cannot be the cause.
    ignored: BTreeMap<String, IgnoredService>,
    starts: Option<Starts>,
    /// The time of the last interruption, from the start of the trial.
    healthy_since: Duration,
    was_interrupted: bool,
}

impl Trial {
    fn new(period: Duration, before: &WorkloadStatus, mounts: &[Mount]) -> Self {
        let mut ignored = BTreeMap::new();
        for service in all_services(before).filter(|service| is_failing(service)) {
            if !mounts.iter().any(|mount| mount.kind == MountKind::Data && mount.service == service.name) {
                ignored.insert(service.name.clone(), IgnoredService::default());
            }
        }
        Self { period, ignored, starts: None, healthy_since: Duration::ZERO, was_interrupted: false }
    }

    fn still_failing(&self) -> Vec<String> {
        self.ignored.iter().filter(|(_, service)| !service.is_healthy).map(|(name, _)| name.clone()).collect()
    }

    /// Processes the next poll result. Returns `None` to keep watching.
    fn judge(&mut self, status: &WorkloadStatus, elapsed: Duration) -> Option<Outcome> {
        if !status.is_wanted() {
            return Some(Outcome::Stopped);
        }
        let mut services = Vec::new();
        for service in all_services(status) {
            if let Some(ignored) = self.ignored.get_mut(&service.name) {
                let first_restarts = *ignored.first_restarts.get_or_insert(service.restarts);
                ignored.is_healthy = is_up(service) && service.restarts == first_restarts;
            } else {
                services.push(service);
            }
        }
        let starts = Starts {
            epochs: status.replicas.iter().map(|replica| replica.epoch).collect(),
            service_restarts: services.iter().map(|service| service.restarts).collect(),
            last_failure: status.last_failure(),
        };
        let has_restarted = self.starts.as_ref().is_some_and(|before| *before != starts);
        self.starts = Some(starts);
        if has_restarted || status.serving().next().is_none() || services.into_iter().any(is_failing) {
            self.healthy_since = elapsed;
            self.was_interrupted = true;
            return (elapsed >= self.period + SETTLING_MAX).then_some(Outcome::Failed);
        }
        (elapsed >= self.healthy_since + self.period).then_some(Outcome::Done)
    }
}

fn all_services(status: &WorkloadStatus) -> impl Iterator<Item = &ServiceReport> {
    status.replicas.iter().flat_map(|replica| &replica.services)
}

fn is_up(service: &ServiceReport) -> bool {
    [ServiceReport::RUNS, ServiceReport::IS_HEALTHY].iter().any(|state| service.state.starts_with(state))
}

/// Whether a service should be running and is not. A running service may have a problem that is only a warning.
fn is_failing(service: &ServiceReport) -> bool {
    service.has_trouble && !is_up(service) && !service.is_one_off && !service.was_stopped_by_hand()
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

    fn failing(name: &str) -> Value {
        json!({ "name": name, "state": "exited with 1", "has_trouble": true })
    }

    fn running(name: &str, restarts: u64) -> Value {
        json!({ "name": name, "state": "runs", "restarts": restarts })
    }

    /// Before the restore, `sidecar` and `db` were failing and `web` was running. Only `db` has data.
    fn new_trial() -> Trial {
        let mut before = status(0, &running("web", 0));
        for name in ["sidecar", "db"] {
            before.replicas[0].services.push(serde_json::from_value(failing(name)).unwrap());
        }
        let mounts = [("db", MountKind::Data), ("sidecar", MountKind::Config)];
        let mounts = mounts.map(|(service, kind)| Mount { service: service.to_owned(), kind, ..Mount::default() });
        Trial::new(Duration::from_secs(10), &before, &mounts)
    }

    #[test]
    fn trial_passes_only_after_a_full_period_without_an_exit() {
        type StatusAt = fn(u64) -> WorkloadStatus;
        let cases: [(StatusAt, Outcome, u64); 10] = [
            (|_| status(1, &json!({ "state": "runs" })), Outcome::Done, 10),
            (|_| status(1, &json!({ "state": "runs; a warning", "has_trouble": true })), Outcome::Done, 10),
            (|second| status(1, &json!({ "restarts": second.min(3) })), Outcome::Done, 13),
            (|second| status(second / 4, &json!({})), Outcome::Failed, 20),
            (|second| status(1, &json!({ "restarts": second / 4 })), Outcome::Failed, 20),
            (|_| status(1, &json!({ "state": "exited with 1", "has_trouble": true })), Outcome::Failed, 20),
            (|_| status(1, &failing("sidecar")), Outcome::Done, 10),
            (|second| status(1, &running("sidecar", second / 4)), Outcome::Done, 10),
            (|_| status(1, &failing("db")), Outcome::Failed, 20),
            (|_| status(1, &failing("web")), Outcome::Failed, 20),
        ];
        for (status_at, outcome, after) in cases {
            let mut trial = new_trial();
            let judge = |second| Some((trial.judge(&status_at(second), Duration::from_secs(second))?, second));
            assert_eq!((0..100).find_map(judge), Some((outcome, after)));
        }
    }

    #[test]
    fn trial_lists_an_ignored_service_unless_it_has_recovered() {
        let starting = json!({ "name": "sidecar", "state": ServiceReport::AWAITS_HEALTH_CHECK });
        for (last, expected) in [
            (running("sidecar", 0), &[][..]),
            (running("sidecar", 1), &["sidecar"]),
            (failing("sidecar"), &["sidecar"]),
            (starting.clone(), &["sidecar"]),
        ] {
            let mut trial = new_trial();
            trial.judge(&status(1, &starting), Duration::ZERO);
            assert_eq!(trial.judge(&status(1, &last), Duration::from_secs(10)), Some(Outcome::Done));
            assert_eq!(trial.still_failing(), expected, "{last}");
        }
    }
}
