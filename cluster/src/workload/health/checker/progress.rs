//! Passes a replica's health check state to the node's next worker.
//!
//! Without this state, a reload could send traffic to a replica that is not ready, or restart its start period or its
//! trial.

use postroad_core::time::MonotonicTime;
use serde::{Deserialize, Serialize};

use super::{Checker, Earlier, Stage, Watch, Watched};
use crate::workload::lease::Epoch;

/// The results of a replica's checks so far. The times are valid until the host reboots, which also ends the replica.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Progress {
    pub epoch: Epoch,
    pub stage: Stage,
    since: MonotonicTime,
    streak: u32,
    failed_check: Option<String>,
    earlier: Earlier,
}

impl Checker {
    /// Returns `None` if the checker is not watching a replica.
    #[must_use]
    pub fn progress(&self) -> Option<Progress> {
        let Watch { replica, stage, since, streak, failed_check, .. } = self.watch.clone()?;
        Some(Progress { epoch: replica.epoch, stage, since, streak, failed_check, earlier: self.earlier })
    }

    /// Creates a checker that resumes from `progress`. Its next check runs when timer 0 fires.
    #[must_use]
    pub fn resume(replica: Watched, progress: Progress) -> Self {
        let Progress { stage, since, streak, failed_check, earlier, .. } = progress;
        let reload_sent = replica.reloaded;
        let is_checking = false;
        let watch =
            Watch { replica, stage, since, streak, failed_check, is_checking, reload_sent, delayed_since: None };
        Self { watch: Some(watch), earlier, timer: 0 }
    }
}
