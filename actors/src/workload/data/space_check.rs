//! Measures the disk space that a promotion or a restore would need, so that the operator learns of a shortage first.

use std::{mem, time::Duration};

use postroad_cluster::workload::data::DataRole;

use super::jobs::JobRunner;
use crate::ports::{
    data::{DataPurpose, DataRequest},
    sleep,
};

/// The time between two checks of a standby with a held copy. A promotion can follow the loss of the owner this soon.
const PROMOTION_INTERVAL: Duration = Duration::from_secs(10);

/// The time between two checks of the host of the data. Each asks the engine for every volume.
const RESTORE_INTERVAL: Duration = Duration::from_secs(30);

/// The free space changes also while no copy arrives, as after the loss of the owner.
pub(super) async fn repeat_for_promotion(runner: JobRunner) {
    loop {
        sleep(&*runner.workloads.node.clock, PROMOTION_INTERVAL).await;
        let costs = runner.custody.state().kept.completion_costs.clone();
        let Some(dropped) = runner.find_dropped_by_promotion(&costs).await else { continue };
        let mut state = runner.custody.state();
        // A job may have changed the copies during the check.
        if state.kept.completion_costs == costs
            && mem::replace(&mut state.dropped_by_promotion, dropped.clone()) != dropped
        {
            runner.workloads.report_soon.notify_waiters();
        }
    }
}

pub(super) async fn repeat_for_restore(runner: JobRunner) {
    loop {
        sleep(&*runner.workloads.node.clock, RESTORE_INTERVAL).await;
        let Some(view) = runner.workloads.archivist_view(&runner.workload) else { continue };
        let is_standby = runner.custody.state().standing.record.is_some_and(|record| record.role == DataRole::Standby);
        if is_standby || view.has_only_images() {
            runner.custody.state().restore_space = None;
            continue;
        }
        // A backup or a restore uses the space only temporarily.
        if view.errand.is_some() {
            continue;
        }
        let workload = runner.workload.clone();
        let wanted = DataRequest { workload, roots: view.roots, program: view.program, purpose: DataPurpose::Inspect };
        if let Some(space) = runner.host.restore_space(wanted).await {
            runner.custody.state().restore_space = Some(space);
        }
    }
}
