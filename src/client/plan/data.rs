//! Locates a workload's data, and waits for a move or a promotion to finish. These changes are recorded in the Raft
//! log, and the cluster aborts them if they make no progress.

use std::time::{Duration, Instant};

use postroad_api::{
    Failure, Output,
    status::workload::{DataStatus, DataStep, OutcomeStatus, WorkloadStatus},
    types::Workload,
};
use postroad_cluster::workload::{
    container::mount::{Mount, MountKind, MountOrigin},
    data::DataRoot,
};

use super::{
    outcome::Outcome,
    rollout::{Progress, Until, View, WorkloadPoller},
};
use crate::Client;
pub use crate::options::workload::data::{has_data, has_standby};

/// How long the leader may take to start moving data off a drained owner. It checks every second.
const BEGIN_TIMEOUT: Duration = Duration::from_secs(30);

/// How long to wait for the new owner's replica in order to measure the downtime. Database recovery takes less.
const START_TIMEOUT: Duration = Duration::from_mins(2);

/// How long to wait for a deletion. Deleting millions of files takes about a minute.
const DISCARD_TIMEOUT: Duration = Duration::from_mins(15);

pub fn status(workload: &Workload) -> Option<&DataStatus> {
    workload.status.as_ref()?.data.as_deref()
}

/// Where a host stores a mount's data, or `None` if it is not a data mount.
pub fn root(mount: &Mount) -> Option<DataRoot> {
    let root = if mount.origin == MountOrigin::Bind { DataRoot::Path } else { DataRoot::Volume };
    (mount.kind == MountKind::Data).then(|| root(mount.source.clone()))
}

/// The node that holds a workload's data, or that would hold it.
pub fn owner(workload: &Workload) -> Option<&String> {
    let only = if workload.spec.on.len() == 1 { workload.spec.on.first() } else { None };
    let host = workload
        .status
        .as_ref()
        .and_then(|status| status.replicas.first().map(|replica| &replica.node).or(status.ran_last.first()));
    status(workload).map(|data| &data.owner).or(only).or(host).or(workload.spec.on.first())
}

/// Identifies the ownership change to wait for.
#[derive(Clone, Copy, Debug)]
pub enum Aim<'a> {
    /// The change that this log entry started, which moves the data to this node.
    To(u64, &'a str),
    /// The first change at or after this log entry, which should move the data off this node.
    Off(u64, &'a str),
}

/// The result of waiting for an ownership change.
#[derive(Clone, Debug)]
pub struct Followed {
    pub outcome: Outcome,
    pub view: View,
    /// The result as reported by the cluster.
    pub ended: Option<OutcomeStatus>,
    /// The downtime, from the last response before the move stopped the replica to the first response in which the new
    /// owner serves. `None` unless both were observed.
    pub gap: Option<Duration>,
}

/// Waits until the owner has changed and its replica serves or fails, or until the change is aborted.
pub fn follow(
    client: &Client,
    first: Output,
    aim: Aim<'_>,
    report: &mut dyn FnMut(Progress<'_>),
) -> Result<Followed, Failure> {
    let mut watch = WorkloadPoller::new(client, first, Until::End)?;
    let (Aim::To(entry, _) | Aim::Off(entry, _)) = aim;
    let mut last_seen = Instant::now();
    let mut served = None;
    let mut ended = None;
    let outcome = loop {
        let workload = &watch.view.workload;
        if let Some((status, data)) = workload.status.as_ref().zip(status(workload)) {
            let is_there = match aim {
                Aim::To(_, node) => data.owner == node,
                Aim::Off(_, node) => data.owner != node,
            };
            ended = data.outcome.clone().filter(|ended| ended.id >= entry);
            match (&ended, &data.change) {
                (Some(_), _) if is_there => break Outcome::Done,
                (Some(ended), _) if matches!(aim, Aim::To(..)) && ended.id > entry => break Outcome::Superseded,
                (Some(_), _) => break Outcome::Failed,
                (None, Some(change)) => {
                    last_seen = Instant::now();
                    if change.step == DataStep::Copying {
                        served = status.serving().next().map(|_| last_seen);
                    }
                }
                (None, None) if is_there && (workload.as_of >= entry || matches!(aim, Aim::Off(..))) => {
                    break Outcome::Done;
                }
                (None, None) => {}
            }
        }
        let is_late = !watch.is_unresponsive() && last_seen.elapsed() >= BEGIN_TIMEOUT;
        if let Some(outcome) = watch.should_abort(is_late) {
            break outcome;
        }
        report(Progress::Continues(&watch.view));
        watch.poll_again(report)?;
    };
    let has_started = outcome == Outcome::Done && await_start(&mut watch, report)?;
    let gap = served.filter(|_| has_started).map(|served| served.elapsed());
    Ok(Followed { outcome, view: watch.view, ended, gap })
}

/// Waits for the owner's replica to start serving, and returns whether it did.
fn await_start(watch: &mut WorkloadPoller<'_>, report: &mut dyn FnMut(Progress<'_>)) -> Result<bool, Failure> {
    let began = Instant::now();
    let failed = watch.view.workload.status.as_ref().and_then(WorkloadStatus::last_failure);
    while began.elapsed() < START_TIMEOUT {
        let workload = &watch.view.workload;
        if let Some((status, data)) = workload.status.as_ref().zip(status(workload)) {
            if status.serving().any(|replica| replica.node == data.owner) {
                return Ok(true);
            }
            if !status.is_wanted() || status.last_failure() > failed || data.loss().is_some() {
                break;
            }
        }
        report(Progress::Continues(&watch.view));
        watch.poll_again(report)?;
    }
    Ok(false)
}

/// Waits until a node has deleted its data or is currently unable to. `first` is the response to the delete request.
pub fn await_discard(client: &Client, first: Output, node: &str) -> Result<(Outcome, View), Failure> {
    let mut watch = WorkloadPoller::new(client, first, Until::End)?;
    let began = Instant::now();
    let entry = watch.view.workload.entry.unwrap_or_default();
    let outcome = loop {
        let data = status(&watch.view.workload).filter(|_| watch.view.workload.as_of >= entry);
        if data.is_some_and(|data| data.discarding.iter().all(|other| other != node)) {
            break Outcome::Done;
        }
        let is_stuck = data.is_some_and(|data| data.is_unreachable(node) || data.trouble_of(node).is_some());
        if let Some(outcome) =
            watch.should_abort(began.elapsed() >= if is_stuck { BEGIN_TIMEOUT } else { DISCARD_TIMEOUT })
        {
            break outcome;
        }
        watch.poll_again(&mut |_| {})?;
    };
    Ok((outcome, watch.view))
}
