//! What the replicas of one host share, and the removal of what they have left on its engine.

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

/// The first pause before a call is repeated. An engine notices the exit of a container within some such pauses.
const PAUSE_MIN: Duration = Duration::from_millis(25);

/// The longest pause, and so the longest that a replica waits after its engine has come back.
const PAUSE_MAX: Duration = Duration::from_secs(2);

#[derive(Debug)]
pub(super) struct Host {
    pub(super) engine: Arc<dyn Engine>,
    pub(super) fence: Arc<dyn Fence>,
    pub(super) clock: Arc<dyn Clock>,
    /// The replicas that have not ended. Everything else with this node's labels may be removed, unless it lasts.
    live: Mutex<BTreeMap<ReplicaId, Arc<Replica>>>,
    /// The same for one-offs.
    pub(super) one_offs: Mutex<BTreeSet<ReplicaId>>,
    pub(super) originals: Mutex<BTreeMap<Name, KnownOriginal>>,
}

/// What this run of the node remembers of an original.
#[derive(Debug, Default)]
pub(super) struct KnownOriginal {
    /// The original, from the time that its restart policies are off until a keeper holds it.
    pub(super) unprotected: Option<Original>,
    /// Whether its keeper has ended it, and the engine may not have noticed.
    pub(super) is_winding_down: bool,
    /// The containers that were stopped for having come in its place.
    pub(super) newcomers: BTreeSet<String>,
    /// When the original itself was last stopped for having been started again.
    pub(super) stopped_again: Option<MonotonicTime>,
    /// Whether a part of it was started again in order to give it back.
    pub(super) was_restarted: bool,
    /// The entry that added the workload whose original was given back.
    pub(super) given_back: Option<Version>,
}

/// Pauses that double.
pub(super) struct Pauses<'a> {
    clock: &'a dyn Clock,
    next: Duration,
}

impl Pauses<'_> {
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

    pub(super) fn pauses(&self) -> Pauses<'_> {
        Pauses { clock: &*self.clock, next: PAUSE_MIN }
    }

    /// The work's result; nothing if it takes longer than the limit.
    pub(super) async fn within<T>(&self, limit: Duration, work: impl Future<Output = T>) -> Option<T> {
        tokio::select! {
            biased;
            done = work => Some(done),
            () = sleep(&*self.clock, limit) => None,
        }
    }

    /// Repeats a call until it succeeds. The caller bounds the wait.
    pub(super) async fn insist<T, E, F: Future<Output = Result<T, E>>>(&self, call: impl Fn() -> F) -> T {
        let mut pauses = self.pauses();
        loop {
            let outcome = call().await.ok();
            if let Some(done) = outcome {
                return done;
            }
            pauses.pause().await;
        }
    }

    /// Removes the containers of replicas that have ended, of one workload or of all. Among them are those that a
    /// reboot has left, and those that the engine has created after their replica had ended.
    pub(super) async fn sweep(&self, only: Option<&Name>) -> Result<(), EngineError> {
        let mut outcome = Ok(());
        for replica in self.engine.replicas().await? {
            // A replica is live before it has any container, so none that was listed can become live later.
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

    /// Removes what outlasts replicas, of the projects that have no replica here and are not among `kept`.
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
