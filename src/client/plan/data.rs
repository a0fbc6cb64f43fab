//! Where a workload's data is, and following a move or a promotion to its end. Such a change is in the cluster's log,
//! and the cluster ends one that makes no progress.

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
    rollout::{Progress, Until, View, Watch},
};
use crate::Client;
pub use crate::options::workload::data::{has_data, has_standby};

/// How long the leader may take to begin the move of a drained owner. It looks every second.
const BEGIN_MAX: Duration = Duration::from_secs(30);

/// How long a new owner's replica is watched for the length of the gap. A database recovers sooner.
const START_MAX: Duration = Duration::from_mins(2);

/// How long a deletion is awaited. It takes a minute for millions of files.
const DISCARD_MAX: Duration = Duration::from_mins(15);

pub fn status(workload: &Workload) -> Option<&DataStatus> {
    workload.status.as_ref()?.data.as_deref()
}

/// Where a host keeps the data of a mount, if that has any.
pub fn root(mount: &Mount) -> Option<DataRoot> {
    let root = if mount.origin == MountOrigin::Bind { DataRoot::Path } else { DataRoot::Volume };
    (mount.kind == MountKind::Data).then(|| root(mount.source.clone()))
}

/// The node that has a workload's data, or would get it.
pub fn owner(workload: &Workload) -> Option<&String> {
    let only = if workload.spec.on.len() == 1 { workload.spec.on.first() } else { None };
    let host = workload
        .status
        .as_ref()
        .and_then(|status| status.replicas.first().map(|replica| &replica.node).or(status.ran_last.first()));
    status(workload).map(|data| &data.owner).or(only).or(host).or(workload.spec.on.first())
}

/// The change of owner that is followed.
#[derive(Clone, Copy, Debug)]
pub enum Aim<'a> {
    /// The one that this log entry has begun, to this node.
    To(u64, &'a str),
    /// The first one from this log entry on, which is to take the data off this node.
    Off(u64, &'a str),
}

/// How following a change has ended.
#[derive(Clone, Debug)]
pub struct Followed {
    pub outcome: Outcome,
    pub view: View,
    /// What the cluster says of the change's end.
    pub ended: Option<OutcomeStatus>,
    /// From the last answer before a move's stop to the first in which the new owner serves, if both were seen.
    pub gap: Option<Duration>,
}

/// Follows a change until the owner has changed and its replica serves or fails, or until the change is given up.
pub fn follow(
    client: &Client,
    first: Output,
    aim: Aim<'_>,
    report: &mut dyn FnMut(Progress<'_>),
) -> Result<Followed, Failure> {
    let mut watch = Watch::new(client, first, Until::End)?;
    let (Aim::To(entry, _) | Aim::Off(entry, _)) = aim;
    let mut seen = Instant::now();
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
                    seen = Instant::now();
                    if change.step == DataStep::Copying {
                        served = status.serving().next().map(|_| seen);
                    }
                }
                (None, None) if is_there && (workload.as_of >= entry || matches!(aim, Aim::Off(..))) => {
                    break Outcome::Done;
                }
                (None, None) => {}
            }
        }
        let is_late = !watch.is_silent() && seen.elapsed() >= BEGIN_MAX;
        if let Some(outcome) = watch.gives_up(is_late) {
            break outcome;
        }
        report(Progress::Continues(&watch.view));
        watch.ask_again(report)?;
    };
    let has_started = outcome == Outcome::Done && await_start(&mut watch, report)?;
    let gap = served.filter(|_| has_started).map(|served| served.elapsed());
    Ok(Followed { outcome, view: watch.view, ended, gap })
}

/// Whether the owner's replica has come to serve.
fn await_start(watch: &mut Watch<'_>, report: &mut dyn FnMut(Progress<'_>)) -> Result<bool, Failure> {
    let began = Instant::now();
    let failed = watch.view.workload.status.as_ref().and_then(WorkloadStatus::last_failure);
    while began.elapsed() < START_MAX {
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
        watch.ask_again(report)?;
    }
    Ok(false)
}

/// Waits until a node has deleted its data, or cannot do that now. `first` is the answer to the order.
pub fn await_discard(client: &Client, first: Output, node: &str) -> Result<(Outcome, View), Failure> {
    let mut watch = Watch::new(client, first, Until::End)?;
    let began = Instant::now();
    let entry = watch.view.workload.entry.unwrap_or_default();
    let outcome = loop {
        let data = status(&watch.view.workload).filter(|_| watch.view.workload.as_of >= entry);
        if data.is_some_and(|data| data.discarding.iter().all(|other| other != node)) {
            break Outcome::Done;
        }
        let is_stuck = data.is_some_and(|data| data.is_unreachable(node) || data.trouble_of(node).is_some());
        if let Some(outcome) = watch.gives_up(began.elapsed() >= if is_stuck { BEGIN_MAX } else { DISCARD_MAX }) {
            break outcome;
        }
        watch.ask_again(&mut |_| {})?;
    };
    Ok((outcome, watch.view))
}
