//! Checks that a standby has the secrets and the program that a start would need. Otherwise only a promotion would
//! reveal a problem. The preparer does the same for containers.

use std::{mem, time::Duration};

use postroad_core::level::Level;

use super::jobs::JobRunner;
use crate::{ports::sleep, workload::start_checks};

/// The time between two checks. Each looks up a user and a few paths.
const INTERVAL: Duration = Duration::from_secs(10);

/// Checks this host for as long as the custodian runs.
pub(super) async fn repeat(runner: JobRunner) {
    loop {
        let found = find_obstacle(&runner).await;
        let before = mem::replace(&mut runner.custody.state().start_obstacle, found.clone());
        if before != found {
            runner.workloads.report_soon.notify_waiters();
        }
        sleep(&*runner.workloads.node.clock, INTERVAL).await;
    }
}

async fn find_obstacle(runner: &JobRunner) -> Option<String> {
    let node = &runner.workloads.node;
    // Below this level, a standby gets no secrets, and its report has no field for an obstacle.
    if node.snapshot()?.content.level < Level(4) {
        return None;
    }
    let view = runner.workloads.data_view(&runner.workload)?;
    let is_standby = view.ownership.receivers().any(|receiver| receiver == node.me);
    if !is_standby {
        return None;
    }
    start_checks::find_obstacle(node, &runner.workloads.replicas, &runner.workload, view.program).await
}
