//! Lists a workload's backups, and follows a restore until it finishes. A restore is recorded in the cluster's log, so
//! it depends on neither this client nor the current leader.

pub mod trial;

use std::time::{Duration, Instant};

use postroad_api::{
    Failure, Output,
    restore_points::RestorePoints,
    status::workload::{
        WorkloadStatus,
        restore::{Moment, RestoreOutcomeStatus},
    },
    types::{
        Task,
        backups::{ListedBackup, MomentSource},
    },
};
use postroad_cluster::id::Name;

use super::{
    jobs,
    outcome::Outcome,
    rollout::{Progress, Until, View, WorkloadPoller},
};
use crate::Client;

/// How long to keep following a restore while its host is unreachable. This is longer than a reboot. The restore itself
/// keeps waiting after the client gives up.
const HOST_UNRESPONSIVE_TIMEOUT: Duration = Duration::from_mins(3);

/// How long to wait for the replica after a restore, in order to measure the downtime. A database recovers within this
/// time.
const START_MAX: Duration = Duration::from_mins(2);

/// How long a host may keep reporting missing images after a restore that should have loaded them.
const IMAGES_MAX: Duration = Duration::from_secs(20);

/// Asks a host of a workload's data for the workload's backups.
pub fn backups(client: &Client, name: &Name, host: &str) -> Result<Vec<ListedBackup>, Failure> {
    jobs::run(client, host, Task::ListBackups { workload: name.clone() })
}

/// Identifies a restore point exactly, so that the cluster restores the one that the operator saw.
#[must_use]
pub fn source(point: &Moment) -> MomentSource {
    match &point.snapshot {
        Some(snapshot) => MomentSource::Backup { snapshot: snapshot.clone(), taken: point.taken },
        None => MomentSource::Copy { id: point.id.clone() },
    }
}

/// The result of following a restore.
#[derive(Clone, Debug)]
pub struct Followed {
    pub outcome: Outcome,
    pub view: View,
    /// The outcome that the cluster reported.
    pub ended: Option<RestoreOutcomeStatus>,
    /// The downtime, from the last response before the stop to the first response in which a replica is serving again.
    /// `None` unless both were observed.
    pub gap: Option<Duration>,
}

/// Follows the restore that the log entry `id` started, until it has finished and the replica is serving or has failed.
pub fn follow(
    client: &Client,
    first: Output,
    id: u64,
    report: &mut dyn FnMut(Progress<'_>),
) -> Result<Followed, Failure> {
    let mut watch = WorkloadPoller::new(client, first, Until::End)?;
    let mut host_last_seen = Instant::now();
    let mut served = None;
    let mut ended = None;
    let outcome = loop {
        let workload = &watch.view.workload;
        if let Some(status) = &workload.status {
            ended = status.last_restore.as_deref().filter(|last| last.id == id).cloned();
            match (&ended, status.restore.as_deref().filter(|restore| restore.id == id)) {
                (Some(last), _) if last.failure.is_some() => break Outcome::Failed,
                (Some(_), _) => break Outcome::Done,
                (None, Some(restore)) => {
                    if !status.silent_hosts.contains(&restore.node) {
                        host_last_seen = Instant::now();
                    }
                    if !restore.is_writing {
                        served = status.serving().next().map(|_| Instant::now());
                    }
                }
                (None, None) if workload.as_of >= id => break Outcome::Superseded,
                (None, None) => {}
            }
        }
        let is_late = !watch.is_unresponsive() && host_last_seen.elapsed() >= HOST_UNRESPONSIVE_TIMEOUT;
        if let Some(outcome) = watch.should_abort(is_late) {
            break outcome;
        }
        report(Progress::Continues(&watch.view));
        watch.poll_again(report)?;
    };
    let was_stopped = ended.as_ref().is_some_and(|last| last.was_writing);
    let has_started = was_stopped && await_start(&mut watch, report)?;
    let gap = if has_started { served.map(|served| served.elapsed()) } else { None };
    Ok(Followed { outcome, view: watch.view, ended, gap })
}

/// Waits for a replica to start serving, and returns whether one did.
fn await_start(watch: &mut WorkloadPoller<'_>, report: &mut dyn FnMut(Progress<'_>)) -> Result<bool, Failure> {
    let began = Instant::now();
    let failed = watch.view.workload.status.as_ref().and_then(WorkloadStatus::last_failure);
    while began.elapsed() < START_MAX {
        if let Some(status) = &watch.view.workload.status {
            if status.serving().next().is_some() {
                return Ok(true);
            }
            let is_stuck = status.half_restored().is_some_and(|cleanup| cleanup.failure.is_some());
            let points = RestorePoints::of_copies(status);
            let is_missing_images =
                status.last_restore.as_ref().is_some_and(|last| points.missing_images(&last.node).is_some())
                    && (points.rollback_target_of_last_restore().is_some() || began.elapsed() > IMAGES_MAX);
            if !status.is_wanted() || status.last_failure() > failed || is_stuck || is_missing_images {
                break;
            }
        }
        report(Progress::Continues(&watch.view));
        watch.poll_again(report)?;
    }
    Ok(false)
}
