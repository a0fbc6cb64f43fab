//! Measures the disk space that a promotion or a restore would need, so that the operator learns of a shortage in
//! advance.

use std::{mem, time::Duration};

use postroad_cluster::workload::data::DataRole;

use super::jobs::JobRunner;
use crate::ports::{
    data::{DataPurpose, DataRequest},
    sleep,
};

/// The time between two checks on a standby that has a copy on hold. It is short because a promotion can happen this
/// soon after the owner is lost.
const PROMOTION_INTERVAL: Duration = Duration::from_secs(10);

/// The time between two checks on the host that owns the data. Each check queries the engine for every volume.
const RESTORE_INTERVAL: Duration = Duration::from_secs(30);

/// Periodically checks which copies a promotion would drop. This needs a timer, because the free space can change even
/// when copies have stopped arriving, for example after the owner is lost.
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
        // Skip the measurement during a backup or a restore, because those use disk space only temporarily.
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
