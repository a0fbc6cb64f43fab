//! Makes a simulated disk slow or nearly full, and reports its usage to the node.

use std::{future::ready, mem, time::Duration};

use postroad_actors::ports::{
    data::Pending,
    disks::{DiskMeter, WatchedData},
};
use postroad_cluster::disks::{DiskRole, DiskUsage};

use super::{Failure, SimDisk};

/// The size that every simulated disk reports.
const TOTAL_BYTES: u64 = 100 << 30;

#[derive(Default)]
pub(super) struct Condition {
    commit_delay: Option<Duration>,
    /// The commits that are waiting for the delay to pass. They are lost with the process.
    pub(super) deferred: Vec<Box<dyn FnOnce() + Send>>,
    used_percent: u64,
}

#[doc(hidden)]
impl SimDisk {
    /// Makes each commit take this long. `None` makes the disk fast again, and completes the pending commits.
    ///
    /// A blocking write is not delayed, because the simulation has only one thread.
    pub fn delay_commits(&self, delay: Option<Duration>) {
        self.lock().condition.commit_delay = delay;
        if delay.is_none() {
            self.run_deferred();
        }
    }

    /// Sets the usage that the disk reports while writes still succeed.
    pub fn set_used_percent(&self, percent: u64) {
        self.lock().condition.used_percent = percent.min(100);
    }

    /// Returns the disk for the node's next process. Writes that the last process left waiting never complete.
    pub(crate) fn for_next_process(&self) -> Self {
        let is_slow = self.lock().condition.commit_delay.is_some();
        if is_slow || self.is_full() {
            self.kill();
        }
        self.restarted()
    }

    fn is_full(&self) -> bool {
        matches!(self.lock().failure, Some(Failure::Full | Failure::FullToTheLastBlock))
    }

    pub(super) fn defer(&self, commit: Box<dyn FnOnce() + Send>) -> bool {
        let Ok(mut state) = self.enter() else { return false };
        let Some(delay) = state.condition.commit_delay else { return false };
        if state.condition.deferred.is_empty() {
            let disk = self.clone();
            tokio::spawn(async move {
                tokio::time::sleep(delay).await;
                disk.run_deferred();
            });
        }
        state.condition.deferred.push(commit);
        true
    }

    fn run_deferred(&self) {
        let deferred = mem::take(&mut self.lock().condition.deferred);
        for commit in deferred {
            commit();
        }
    }
}

impl DiskMeter for SimDisk {
    fn measure(&self, _data: WatchedData) -> Pending<Vec<DiskUsage>> {
        let used_percent = if self.is_full() { 100 } else { self.lock().condition.used_percent };
        let usage = DiskUsage {
            path: "/var/lib/postroad".to_owned(),
            roles: [DiskRole::Node].into(),
            total_bytes: TOTAL_BYTES,
            free_bytes: TOTAL_BYTES / 100 * (100 - used_percent),
            ..DiskUsage::default()
        };
        Box::pin(ready(vec![usage]))
    }
}
