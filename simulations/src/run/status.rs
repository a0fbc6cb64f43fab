//! The last phase of a run, which waits for `status` to return to ok.

use std::time::Duration;

use tokio::time::Instant;

use super::Simulation;
use crate::checks::status::StatusCheck;

/// How long a problem may outlast the recovery of the cluster. Backoffs and cooldowns take up to a few minutes.
const OK_WITHIN: Duration = Duration::from_mins(5);

/// How long the status must stay ok. Many conditions count as problems only after they have lasted for 10 s.
const OK_FOR: Duration = Duration::from_secs(12);

/// How often the status is read. Each reading builds the complete status of every node.
const READ_INTERVAL: Duration = Duration::from_secs(4);

impl Simulation {
    pub(super) async fn await_ok_status(&mut self) {
        // A cluster that has not recovered is right to report problems.
        if self.converged_after.is_none() {
            return;
        }
        let faults = self.scenario.faults.iter().map(|timed| &timed.fault);
        let check = StatusCheck::new(&self.world, faults, self.scenario.orders.is_some());
        let started = Instant::now();
        let mut ok_since = None;
        loop {
            let remaining = check.remaining_problems(&self.world);
            if remaining.is_empty() {
                if ok_since.get_or_insert_with(Instant::now).elapsed() >= OK_FOR {
                    return;
                }
            } else if started.elapsed() >= OK_WITHIN {
                for problem in remaining {
                    self.findings.add("status", problem);
                }
                return;
            } else {
                ok_since = None;
            }
            self.until(Instant::now() + READ_INTERVAL).await;
        }
    }
}
