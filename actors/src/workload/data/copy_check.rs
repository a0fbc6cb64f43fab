//! Detects that a standby's copy was deleted. Otherwise only the next copy would reveal that, and the owner may never
//! send one.

use std::time::Duration;

use postroad_cluster::workload::data::{
    DataRole, Generation,
    custodian::{Custodian, Event},
};
use postroad_copier::Error;
use postroad_runtime::handle::Handle;

use super::jobs::JobRunner;
use crate::{
    ports::{data::DataPurpose, sleep},
    workload::replicas::{describe_error, desired_data},
};

/// The time between two checks. Each reads the data record and the top level of each volume or directory, and queries
/// the engine for each volume.
const INTERVAL: Duration = Duration::from_secs(45);

/// Checks this host's copy periodically, for as long as the custodian runs.
pub(super) async fn repeat(runner: JobRunner, custodian: Handle<Custodian>) {
    loop {
        sleep(&*runner.workloads.node.clock, INTERVAL).await;
        check(&runner, &custodian).await;
    }
}

async fn check(runner: &JobRunner, custodian: &Handle<Custodian>) {
    let Some(generation) = standby_copy(runner) else {
        set_missing(runner, None);
        return;
    };
    match find_copy(runner).await {
        Ok(()) => {
            set_missing(runner, None);
        }
        // A job may have changed the copy or the host's role during the check.
        Err(error @ Error::Lost(_)) if standby_copy(runner) == Some(generation) => {
            let is_news = set_missing(runner, Some(generation));
            if is_news {
                let (kind, reason) = describe_error(&error);
                tracing::warn!(workload = %runner.workload, reason, "this host's copy of the data is missing");
                let _ = custodian.send(Event::CheckFailed { kind, reason });
            }
        }
        // An engine that is down says nothing about the files.
        Err(_) => {}
    }
}

/// The generation of the copy in this host's data record, if the host is a standby.
fn standby_copy(runner: &JobRunner) -> Option<Generation> {
    let record = runner.custody.state().standing.record?;
    if record.role != DataRole::Standby {
        return None;
    }
    Some(record.copy?.report.generation)
}

async fn find_copy(runner: &JobRunner) -> Result<(), Error> {
    let JobRunner { workloads, workload, host, .. } = runner;
    let Some(view) = workloads.data_view(workload) else { return Ok(()) };
    let data = host.open(desired_data(workload, &view, DataPurpose::Inspect)).await?;
    postroad_copier::check_copy(&data.files, &*host.threads()).await
}

/// Excludes a missing copy from the host's reports, and returns whether that is a change. The custodian's job also
/// corrects the record, but that job fails for as long as a disk is not mounted.
fn set_missing(runner: &JobRunner, missing: Option<Generation>) -> bool {
    let before = std::mem::replace(&mut runner.custody.state().missing_copy, missing);
    let has_changed = before != missing;
    if has_changed {
        runner.workloads.report_soon.notify_waiters();
    }
    has_changed
}
