//! How a node's next worker goes on with the checks of a replica, so that a reload neither gives work to a replica
//! that is not ready nor begins its start period or its trial again.

use postroad_core::time::MonotonicTime;
use serde::{Deserialize, Serialize};

use super::{Checker, Earlier, Stage, Watch, Watched};
use crate::workload::lease::Epoch;

/// What the checks of a replica have found so far. Its times are valid until the host reboots, which also ends the
/// replica.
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
    /// Returns `None` if the checker watches no replica.
    #[must_use]
    pub fn progress(&self) -> Option<Progress> {
        let Watch { replica, stage, since, streak, failed_check, .. } = self.watch.clone()?;
        Some(Progress { epoch: replica.epoch, stage, since, streak, failed_check, earlier: self.earlier })
    }

    /// A checker that continues from `progress`. Its next check is due at the timer with the number 0.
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
