//! Controls the processes that write a workload's data on this host: its replica and its one-off commands. A copy
//! freezes them through their keepers, and a move waits for them to exit.

use std::{
    future::poll_fn,
    sync::{
        Arc, Mutex,
        atomic::{AtomicBool, Ordering},
    },
    task::{Context, Poll, Waker},
    time::Duration,
};

use postroad_cluster::{
    id::Name,
    workload::container::original::{OriginalOrder, OriginalState},
};
use postroad_copier::ports::{Freezer, Pending};
use postroad_runtime::locks::lock;

use crate::{
    ports::{replica::ReplicaHandle, sleep},
    workload::{
        Workloads,
        replicas::{Custody, Purpose},
    },
};

type Keeper = Arc<dyn ReplicaHandle>;

/// A one-off command may write the data, regardless of its purpose.
const ALL_PURPOSES: [Purpose; 3] = [Purpose::Run, Purpose::BeforeRollout, Purpose::Found];

/// How long a copy waits for the node to take over adopted containers, and how often it polls.
const TAKEOVER_WAIT: Duration = Duration::from_secs(30);
const POLL_INTERVAL: Duration = Duration::from_millis(250);

/// One job's handle to the writers.
#[derive(Clone)]
pub(in crate::workload) struct Writers(Arc<Shared>);

struct Shared {
    workloads: Arc<Workloads>,
    workload: Name,
    custody: Arc<Custody>,
    freeze: Mutex<Option<Freeze>>,
    /// Whether this job is blocking new starts, by keeping the data gate (see `replicas::gate`) closed.
    is_holding_gate: AtomicBool,
}

/// A freeze that was requested and has not been thawed yet.
#[derive(Clone)]
struct Freeze {
    keepers: Vec<Keeper>,
    /// The total number of starts that had been permitted when the freeze began.
    starts_before: u64,
}

impl Writers {
    pub(in crate::workload) fn new(workloads: &Arc<Workloads>, workload: &Name, custody: &Arc<Custody>) -> Self {
        Self(Arc::new(Shared {
            workloads: Arc::clone(workloads),
            workload: workload.clone(),
            custody: Arc::clone(custody),
            freeze: Mutex::default(),
            is_holding_gate: AtomicBool::default(),
        }))
    }

    /// Waits until every writer has a keeper. Adopted containers have no keeper until the node has taken them over.
    pub(in crate::workload) async fn wait_for_keepers(&self) -> Result<(), WritersError> {
        let node = &self.0.workloads.node;
        let deadline = node.now().saturating_add(TAKEOVER_WAIT);
        while self.0.keepers().is_err() && node.now() < deadline {
            sleep(&*node.clock, POLL_INTERVAL).await;
        }
        self.0.keepers()?;
        Ok(())
    }

    pub(in crate::workload) async fn wait_for_one_offs(&self) {
        while let Some(keeper) = self.0.one_off_keepers().pop() {
            keeper.ended().await;
        }
    }

    /// Closes the gate, which blocks new starts, and waits until all writers have exited.
    ///
    /// The gate stays closed until the job has finished, even if the move is aborted earlier. Otherwise the standby
    /// could get a copy that was read while a process was writing.
    pub(in crate::workload) async fn close_gate_and_wait(&self) -> Result<(), WritersError> {
        self.0.close_gate();
        self.0.wait_for_starts().await;
        for keeper in self.0.keepers()? {
            keeper.ended().await;
        }
        // Check again, because adopted containers without a keeper may have appeared in the meantime.
        self.0.keepers()?;
        Ok(())
    }

    /// Opens the gate and thaws the writers, if a finished job left them closed or frozen.
    pub(in crate::workload) async fn release(&self) {
        self.0.open_gate();
        let is_frozen = lock(&self.0.freeze).is_some();
        if is_frozen {
            let _ = self.0.thaw().await;
        }
    }
}

/// Why a workload's writers cannot be frozen, thawed or waited for.
#[derive(Debug, thiserror::Error)]
pub(in crate::workload) enum WritersError {
    #[error("the workload's original is not under Postroad's control and may be writing")]
    UncontrolledOriginal,
    #[error("the node is reloading")]
    Reloading,
    #[error("a process of the workload is starting")]
    Starting,
    #[error("nothing was frozen")]
    NotFrozen,
    #[error("a process of the workload started during the pause")]
    StartedDuringPause,
    #[error("{0}")]
    Keeper(String),
}

impl Freezer for Writers {
    fn freeze(&self, at_most: Duration) -> Pending<Result<(), String>> {
        let shared = Arc::clone(&self.0);
        Box::pin(async move { shared.freeze(at_most).await.map_err(|error| error.to_string()) })
    }

    fn thaw(&self) -> Pending<Result<Duration, String>> {
        let shared = Arc::clone(&self.0);
        Box::pin(async move { shared.thaw().await.map_err(|error| error.to_string()) })
    }
}

impl Shared {
    /// The keepers whose processes may still be running. Fails if something may be writing without a keeper.
    fn keepers(&self) -> Result<Vec<Keeper>, WritersError> {
        let replicas = self.workloads.replicas.both(&self.workload);
        let mut keepers: Vec<Keeper> = replicas.into_iter().map(|replica| replica.handle).collect();
        keepers.retain(|keeper| !has_ended(keeper));
        if self.may_original_write_without_keeper() {
            return Err(WritersError::UncontrolledOriginal);
        }
        keepers.extend(self.one_off_keepers());
        Ok(keepers)
    }

    fn one_off_keepers(&self) -> Vec<Keeper> {
        self.workloads.replicas.one_offs(&self.workload, &ALL_PURPOSES)
    }

    /// Whether the containers that the workload adopted on this host may be writing without a keeper.
    fn may_original_write_without_keeper(&self) -> bool {
        let Some(snapshot) = self.workloads.node.snapshot() else { return false };
        let Some(original) = snapshot.content.workloads.originals.get(&self.workload) else { return false };
        match original.order {
            OriginalOrder::Keep => false,
            OriginalOrder::GiveBack { .. } => true,
            OriginalOrder::TakeOver => {
                let findings = self.workloads.replicas.findings();
                let report = findings.originals.get(&self.workload);
                let is_taken_over = report.is_some_and(|report| report.state == OriginalState::Running);
                !is_taken_over
            }
        }
    }

    async fn freeze(&self, at_most: Duration) -> Result<(), WritersError> {
        let starts_before = self.announce_pause(at_most)?;
        let result = self.freeze_keepers(at_most, starts_before).await;
        if result.is_err() {
            let _ = self.thaw().await;
        }
        result
    }

    /// Tells the rest of the node how long the workload may be frozen. Returns the total number of starts permitted so
    /// far.
    fn announce_pause(&self, at_most: Duration) -> Result<u64, WritersError> {
        let paused_until = self.workloads.node.now().saturating_add(at_most);
        let mut state = self.custody.state();
        // The flag is read under the lock, so a reload either waits for this freeze or prevents it.
        if self.workloads.is_reloading.load(Ordering::SeqCst) {
            return Err(WritersError::Reloading);
        }
        if state.passing > 0 {
            return Err(WritersError::Starting);
        }
        state.paused_until = paused_until;
        Ok(state.passed)
    }

    async fn freeze_keepers(&self, at_most: Duration, starts_before: u64) -> Result<(), WritersError> {
        let keepers = self.keepers()?;
        let freezing = keepers.iter().map(|keeper| keeper.freeze(at_most)).collect();
        *lock(&self.freeze) = Some(Freeze { keepers, starts_before });
        wait_for_all(freezing).await.map_err(WritersError::Keeper)?;
        Ok(())
    }

    /// Thaws the writers and returns the longest pause. Fails unless all writers stayed frozen the entire time.
    async fn thaw(&self) -> Result<Duration, WritersError> {
        // The freeze stays recorded during the wait, so that `release` thaws again if the job is canceled in the
        // meantime.
        let freeze = lock(&self.freeze).clone();
        let thawing = match &freeze {
            Some(freeze) => freeze.keepers.iter().map(|keeper| keeper.thaw()).collect(),
            None => Vec::new(),
        };
        let pauses = wait_for_all(thawing).await;
        *lock(&self.freeze) = None;
        self.custody.change(|state| state.paused_until = self.workloads.node.now());

        let Some(freeze) = freeze else { return Err(WritersError::NotFrozen) };
        // The thaw fails for a writer that exited during the pause, so only new writers remain to be ruled out.
        let pauses = pauses.map_err(WritersError::Keeper)?;
        if self.has_writer_started_since(&freeze)? {
            return Err(WritersError::StartedDuringPause);
        }
        Ok(pauses.into_iter().max().unwrap_or_default())
    }

    fn has_writer_started_since(&self, freeze: &Freeze) -> Result<bool, WritersError> {
        for keeper in self.keepers()? {
            let was_frozen = freeze.keepers.iter().any(|frozen| Arc::ptr_eq(frozen, &keeper));
            if !was_frozen {
                return Ok(true);
            }
        }
        Ok(self.custody.state().passed != freeze.starts_before)
    }

    /// Waits until each start that was already permitted has its keeper, or has failed.
    async fn wait_for_starts(&self) {
        loop {
            let changed = self.custody.changed.notified();
            if self.custody.state().passing == 0 {
                return;
            }
            changed.await;
        }
    }

    fn close_gate(&self) {
        let was_holding = self.is_holding_gate.swap(true, Ordering::SeqCst);
        if !was_holding {
            self.custody.state().holds += 1;
        }
    }

    fn open_gate(&self) {
        let was_holding = self.is_holding_gate.swap(false, Ordering::SeqCst);
        if was_holding {
            self.custody.state().holds -= 1;
            self.workloads.replicas.notify_starter(&self.workload);
        }
    }
}

/// Opens the gate if the actor stops in the middle of a job. The keepers thaw automatically.
impl Drop for Shared {
    fn drop(&mut self) {
        self.open_gate();
    }
}

/// Whether the keeper has ended. Does not block.
fn has_ended(keeper: &Keeper) -> bool {
    let mut context = Context::from_waker(Waker::noop());
    let mut ended = keeper.ended();
    ended.as_mut().poll(&mut context).is_ready()
}

/// Awaits all futures concurrently, so that no process is frozen for longer than the slowest keeper takes. After a
/// failure, it still waits for the others, and then returns the first error.
async fn wait_for_all<T>(mut waiting: Vec<Pending<Result<T, String>>>) -> Result<Vec<T>, String> {
    let mut results = Vec::new();
    poll_fn(|context| {
        waiting.retain_mut(|future| match future.as_mut().poll(context) {
            Poll::Ready(result) => {
                results.push(result);
                false
            }
            Poll::Pending => true,
        });
        if waiting.is_empty() { Poll::Ready(()) } else { Poll::Pending }
    })
    .await;
    results.into_iter().collect()
}
