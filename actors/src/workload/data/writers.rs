//! The processes that write a workload's data on this host: those of its replica and of its one-offs.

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

type Keepers = Vec<Arc<dyn ReplicaHandle>>;

const ALL: [Purpose; 3] = [Purpose::Run, Purpose::BeforeRollout, Purpose::Found];

/// How long a copy waits for the takeover of an original, and how often it looks.
const TAKEOVER_WAIT: Duration = Duration::from_secs(30);
const LOOK_INTERVAL: Duration = Duration::from_millis(250);

/// The writers as one job sees them.
#[derive(Clone)]
pub(super) struct Writers(Arc<Shared>);

struct Shared {
    workloads: Arc<Workloads>,
    workload: Name,
    custody: Arc<Custody>,
    /// Those that were told to freeze, and how many had passed the gate by then.
    frozen: Mutex<Option<(Keepers, u64)>>,
    /// Whether the job keeps the gate shut.
    is_holding: AtomicBool,
}

/// Waits for all at once, so that no process is frozen for longer than the slowest keeper takes.
async fn together<T>(mut waiting: Vec<Pending<Result<T, String>>>) -> Result<Vec<T>, String> {
    let mut results = Vec::new();
    poll_fn(|context| {
        waiting.retain_mut(|it| it.as_mut().poll(context).map(|result| results.push(result)).is_pending());
        if waiting.is_empty() { Poll::Ready(()) } else { Poll::Pending }
    })
    .await;
    results.into_iter().collect()
}

impl Shared {
    /// The keepers that are not proved gone. It fails if something may run without one.
    fn keepers(&self) -> Result<Keepers, String> {
        let Self { workloads, workload, .. } = self;
        let mut keepers: Keepers = workloads.replicas.both(workload).into_iter().map(|it| it.handle).collect();
        keepers.retain(|it| it.ended().as_mut().poll(&mut Context::from_waker(Waker::noop())).is_pending());
        let order = workloads.node.snapshot().and_then(|it| Some(it.content.workloads.originals.get(workload)?.order));
        let is_held = || {
            workloads.replicas.findings().originals.get(workload).is_some_and(|it| it.state == OriginalState::Running)
        };
        if !order.is_none_or(|order| order == OriginalOrder::Keep || order == OriginalOrder::TakeOver && is_held()) {
            return Err("the workload's original is not in Postroad's hands, and may be writing".to_owned());
        }
        keepers.extend(workloads.replicas.one_offs(workload, &ALL));
        Ok(keepers)
    }

    async fn freeze(&self, at_most: Duration) -> Result<(), String> {
        let until = self.workloads.node.now().saturating_add(at_most);
        let passed = {
            let mut state = self.custody.state();
            // Under the lock, a reload either waits for this freeze or prevents it.
            if self.workloads.is_reloading.load(Ordering::SeqCst) {
                return Err("the node is reloading".to_owned());
            }
            if state.passing > 0 {
                return Err("a process of the workload is starting".to_owned());
            }
            state.paused_until = until;
            state.passed
        };
        let frozen = async {
            let keepers = self.keepers()?;
            let freezing = keepers.iter().map(|keeper| keeper.freeze(at_most)).collect();
            *lock(&self.frozen) = Some((keepers, passed));
            together(freezing).await
        };
        let frozen = frozen.await.map(drop);
        if frozen.is_err() {
            let _ = self.thaw().await;
        }
        frozen
    }

    async fn thaw(&self) -> Result<Duration, String> {
        // They stay listed meanwhile, for a job that is broken off.
        let frozen = lock(&self.frozen).clone();
        let thawing = frozen.iter().flat_map(|(keepers, _)| keepers).map(|keeper| keeper.thaw()).collect();
        let pauses = together(thawing).await;
        *lock(&self.frozen) = None;
        self.custody.change(|state| state.paused_until = self.workloads.node.now());
        let ((before, passed), pauses) = (frozen.ok_or("nothing was frozen")?, pauses?);
        // One that has ended has failed its thaw.
        let are_known = self.keepers()?.iter().all(|keeper| before.iter().any(|known| Arc::ptr_eq(known, keeper)));
        if !are_known || self.custody.state().passed != passed {
            return Err("a process of the workload has started during the pause".to_owned());
        }
        Ok(pauses.into_iter().max().unwrap_or_default())
    }

    fn open_gate(&self) {
        if self.is_holding.swap(false, Ordering::SeqCst) {
            self.custody.state().holds -= 1;
            self.workloads.replicas.inform_starter(&self.workload);
        }
    }
}

/// The actor may end in the middle of a job. The keepers then thaw by themselves.
impl Drop for Shared {
    fn drop(&mut self) {
        self.open_gate();
    }
}

impl Writers {
    pub(super) fn new(workloads: &Arc<Workloads>, workload: &Name, custody: &Arc<Custody>) -> Self {
        Self(Arc::new(Shared {
            workloads: Arc::clone(workloads),
            workload: workload.clone(),
            custody: Arc::clone(custody),
            frozen: Mutex::default(),
            is_holding: AtomicBool::default(),
        }))
    }

    /// Completes when each has a keeper. Until then the host takes an original for somebody else's container.
    pub(super) async fn kept(&self) -> Result<(), String> {
        let node = &self.0.workloads.node;
        let until = node.now().saturating_add(TAKEOVER_WAIT);
        while self.0.keepers().is_err() && node.now() < until {
            sleep(&*node.clock, LOOK_INTERVAL).await;
        }
        self.0.keepers().map(drop)
    }

    pub(super) async fn one_offs_ended(&self) {
        while let Some(keeper) = self.0.workloads.replicas.one_offs(&self.0.workload, &ALL).pop() {
            keeper.ended().await;
        }
    }

    /// Completes when none is left. None starts until the job has ended, even if the move is given up before: the
    /// standby could otherwise get a copy that was read under writes.
    pub(super) async fn stopped(&self) -> Result<(), String> {
        let Shared { custody, is_holding, .. } = &*self.0;
        custody.state().holds += usize::from(!is_holding.swap(true, Ordering::SeqCst));
        loop {
            let changed = custody.changed.notified();
            if custody.state().passing == 0 {
                break;
            }
            changed.await;
        }
        for keeper in self.0.keepers()? {
            keeper.ended().await;
        }
        self.0.keepers().map(drop)
    }

    /// Undoes what a job that has ended has left.
    pub(super) async fn release(&self) {
        self.0.open_gate();
        let is_frozen = lock(&self.0.frozen).is_some();
        if is_frozen {
            let _ = self.0.thaw().await;
        }
    }
}

impl Freezer for Writers {
    fn freeze(&self, at_most: Duration) -> Pending<Result<(), String>> {
        let shared = Arc::clone(&self.0);
        Box::pin(async move { shared.freeze(at_most).await })
    }

    fn thaw(&self) -> Pending<Result<Duration, String>> {
        let shared = Arc::clone(&self.0);
        Box::pin(async move { shared.thaw().await })
    }
}
