//! The state shared by the container replicas on a host, and the cleanup of what they leave on its engine.

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::{Arc, Mutex},
    time::Duration,
};

use postroad_cluster::{
    id::{Name, Version},
    workload::container::original::Original,
};
use postroad_core::time::{Clock, MonotonicTime, Timer};
use postroad_runtime::locks::lock;

use super::replica::Replica;
use crate::ports::{
    engine::{Engine, EngineError, ReplicaId},
    fence::Fence,
    sleep,
};

/// The initial retry delay. An engine notices a container's exit within a few such delays.
const PAUSE_MIN: Duration = Duration::from_millis(25);

/// The maximum retry delay, which bounds how long a replica waits after its engine comes back.
const PAUSE_MAX: Duration = Duration::from_secs(2);

#[derive(Debug)]
pub(super) struct Host {
    pub(super) engine: Arc<dyn Engine>,
    pub(super) fence: Arc<dyn Fence>,
    pub(super) clock: Arc<dyn Clock>,
    /// The replicas that have not ended. Anything else with this node's labels may be removed, unless it is persistent.
    live: Mutex<BTreeMap<ReplicaId, Arc<Replica>>>,
    /// The one-offs that have not ended.
    pub(super) one_offs: Mutex<BTreeSet<ReplicaId>>,
    pub(super) originals: Mutex<BTreeMap<Name, KnownOriginal>>,
}

/// This worker's in-memory state for an original (an adopted container or project).
#[derive(Debug, Default)]
pub(super) struct KnownOriginal {
    /// Set from when its restart policies are disabled until a keeper supervises it. If the workload is removed in that
    /// time, the policies are restored from this value.
    pub(super) unprotected: Option<Original>,
    /// Whether its keeper has stopped it, which the engine may not have noticed yet.
    pub(super) is_winding_down: bool,
    /// The IDs of the containers that someone started in its place, and that the node has stopped.
    pub(super) new_containers: BTreeSet<String>,
    /// When the original was last stopped because someone had restarted it.
    pub(super) stopped_again: Option<MonotonicTime>,
    /// Whether some of its containers were started while others kept running, when it was handed back to the user. Its
    /// proxies then have to reload.
    pub(super) was_restarted: bool,
    /// Set once the original has been handed back to the user. The value is the log entry that added the workload.
    pub(super) released: Option<Version>,
}

/// Exponential backoff.
pub(super) struct Backoff<'a> {
    clock: &'a dyn Clock,
    next: Duration,
}

impl Backoff<'_> {
    pub(super) fn pause(&mut self) -> Timer {
        let pause = sleep(self.clock, self.next);
        self.next = (self.next * 2).min(PAUSE_MAX);
        pause
    }
}

impl Host {
    pub(super) fn new(engine: Arc<dyn Engine>, fence: Arc<dyn Fence>, clock: Arc<dyn Clock>) -> Self {
        Self { engine, fence, clock, live: Mutex::default(), one_offs: Mutex::default(), originals: Mutex::default() }
    }

    pub(super) fn add(&self, replica: &Arc<Replica>) {
        lock(&self.live).insert(replica.id.clone(), Arc::clone(replica));
    }

    pub(super) fn forget(&self, replica: &ReplicaId) {
        lock(&self.live).remove(replica);
    }

    pub(super) fn replicas_of(&self, workload: &Name) -> Vec<Arc<Replica>> {
        lock(&self.live).values().filter(|replica| replica.id.workload == *workload).cloned().collect()
    }

    pub(super) fn known<T>(&self, workload: &Name, with: impl FnOnce(&mut KnownOriginal) -> T) -> T {
        with(lock(&self.originals).entry(workload.clone()).or_default())
    }

    pub(super) fn backoff(&self) -> Backoff<'_> {
        Backoff { clock: &*self.clock, next: PAUSE_MIN }
    }

    /// Runs `work` with a timeout, and returns `None` if it expires.
    pub(super) async fn within<T>(&self, limit: Duration, work: impl Future<Output = T>) -> Option<T> {
        tokio::select! {
            biased;
            done = work => Some(done),
            () = sleep(&*self.clock, limit) => None,
        }
    }

    /// Retries a call until it succeeds. The caller applies the timeout.
    pub(super) async fn retry_until_ok<T, E, F: Future<Output = Result<T, E>>>(&self, call: impl Fn() -> F) -> T {
        let mut backoff = self.backoff();
        loop {
            let outcome = call().await.ok();
            if let Some(done) = outcome {
                return done;
            }
            backoff.pause().await;
        }
    }

    /// Removes the containers of ended replicas, for one workload or for all. This includes containers left by a
    /// reboot, and containers that the engine created after their replica had ended.
    pub(super) async fn sweep(&self, only: Option<&Name>) -> Result<(), EngineError> {
        let mut outcome = Ok(());
        for replica in self.engine.replicas().await? {
            // A replica is registered as live before its containers are created. A listed replica that is not live has
            // therefore ended, and cannot be one that is still starting.
            let is_live = lock(&self.live).contains_key(&replica) || lock(&self.one_offs).contains(&replica);
            if !is_live && !replica.is_lasting() && only.is_none_or(|workload| *workload == replica.workload) {
                match self.engine.remove(replica).await {
                    Err(error) if error.is_transient() => return Err(error),
                    removed => outcome = outcome.and(removed),
                }
            }
        }
        outcome
    }

    /// Removes the persistent resources of projects that have no replica here and are not in `kept`.
    pub(super) async fn remove_lasting(&self, kept: &BTreeSet<Name>) -> Result<(), EngineError> {
        let mut outcome = Ok(());
        for replica in self.engine.replicas().await? {
            if replica.is_lasting()
                && !kept.contains(&replica.workload)
                && self.replicas_of(&replica.workload).is_empty()
            {
                outcome = outcome.and(self.engine.remove(replica).await);
            }
        }
        outcome
    }
}
