//! Tracks the one-off commands on this node, and binds them to its replicas.
//!
//! A one-off is bound to a replica if the replica has a lease, or is a project whose networks the one-off uses. The
//! one-off's keeper then gets the same deadlines as the replica, and the lease is released only when both have ended.
//! Any other one-off only requires that the workload is placed on this node.

use std::{
    collections::BTreeMap,
    sync::{
        Arc,
        atomic::{AtomicBool, Ordering},
    },
    task::{Context, Waker},
};

use postroad_cluster::{
    id::Name,
    workload::{
        lease::{
            Epoch,
            keeper::{Deadline, Order, is_distant},
        },
        record::ProgramSpec,
        view::{ReplicaView, WorkloadView},
    },
};
use postroad_core::time::{MonotonicTime, WallTime};
use postroad_runtime::locks::lock;

use super::{Replicas, RunningReplica};
use crate::{
    ports::{
        command::CommandRequest,
        one_off::{EPOCHS_END, OneOff, OneOffStart},
        replica::{FoundReplica, ReplicaHandle, ReplicaStart},
    },
    workload::secrets,
};

/// The maximum number of `workload run` one-offs on a node. Each has a keeper, and they are started manually.
const RUNS_MAX: usize = 32;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Purpose {
    Run,
    BeforeRollout,
    /// The previous worker started it, and nothing reads its output anymore.
    Found,
}

pub(crate) struct OneOffSpec {
    pub(crate) purpose: Purpose,
    pub(crate) program: ProgramSpec,
    pub(crate) links: BTreeMap<Name, u16>,
    pub(crate) request: CommandRequest,
    /// The replica that it is bound to.
    pub(crate) beside: Option<RunningReplica>,
    /// Its first deadline, unless it follows the lease of that replica.
    pub(crate) deadline: Option<Deadline>,
    /// Set when it is stopped because that replica has ended.
    pub(crate) is_aborted: Arc<AtomicBool>,
}

pub(super) struct TrackedOneOff {
    workload: Name,
    purpose: Purpose,
    beside: Option<Epoch>,
    /// An upper bound on its keeper's deadline. `NEVER` if the one-off is not bound to a replica.
    pub(super) until: MonotonicTime,
    is_aborted: Arc<AtomicBool>,
    pub(super) keeper: Arc<dyn ReplicaHandle>,
}

pub(super) struct OneOffs {
    kept: Vec<TrackedOneOff>,
    /// The last deadline sent to the keeper of each workload's replica.
    deadlines: BTreeMap<Name, Deadline>,
    /// The counter for one-off numbers. It starts from the current time, so that a new number cannot collide with a
    /// container that an earlier worker left on the engine.
    count: u64,
}

impl OneOffs {
    pub(super) fn new(found: Vec<FoundReplica>, now: WallTime) -> Self {
        let kill = |FoundReplica { workload, handle: keeper, .. }| {
            keeper.order(Order::Kill);
            let is_aborted = Arc::default();
            TrackedOneOff {
                workload,
                purpose: Purpose::Found,
                beside: None,
                until: MonotonicTime::NEVER,
                is_aborted,
                keeper,
            }
        };
        Self { kept: found.into_iter().map(kill).collect(), deadlines: BTreeMap::new(), count: now.0 }
    }

    /// The one-offs that have not been confirmed to be gone.
    fn live(&mut self) -> &[TrackedOneOff] {
        self.kept
            .retain(|kept| kept.keeper.ended().as_mut().poll(&mut Context::from_waker(Waker::noop())).is_pending());
        &self.kept
    }

    /// The one-offs that follow the deadlines of a workload's replica.
    pub(super) fn following(&mut self, workload: &Name) -> impl Iterator<Item = &mut TrackedOneOff> {
        self.kept.iter_mut().filter(move |kept| kept.beside.is_some() && kept.workload == *workload)
    }

    pub(super) fn latest_deadline(&mut self, workload: &Name) -> Option<MonotonicTime> {
        self.live().iter().filter(|kept| kept.workload == *workload).map(|kept| kept.until).max()
    }

    const fn next_epoch(&mut self) -> Epoch {
        self.count += 1;
        Epoch(1 + self.count % (EPOCHS_END.0 - 1))
    }
}

impl Replicas {
    /// Starts a keeper for a one-off. The caller starts the command, and stops the keeper afterward.
    pub(in crate::workload) async fn open_one_off(
        &self,
        workload: &Name,
        wanted: OneOffSpec,
    ) -> Result<OneOff, String> {
        let OneOffSpec { purpose, program, links, request, beside, deadline, is_aborted } = wanted;
        let runner =
            self.runner.as_ref().filter(|runner| runner.is_host()).ok_or("this host does not run workloads")?;
        if self.is_stopping.load(Ordering::Relaxed) {
            return Err("this node is stopping".to_owned());
        }
        let mut neighbors = Vec::new();
        if program.workload_kind().has_services() {
            let containers = beside.as_ref().and_then(|replica| replica.handle.containers());
            neighbors =
                containers.ok_or("the project is not running")?.inspect().await.map_err(|error| error.message)?;
            if neighbors.is_empty() {
                return Err("the project's services have not started yet".to_owned());
            }
        }
        // The pass is held until this function returns, by which time the one-off is registered.
        let _pass = self.check_and_pass(workload).await?;
        let (own, deadline) = {
            let mut all = lock(&self.one_offs);
            if purpose == Purpose::Run && all.live().iter().filter(|kept| kept.purpose == purpose).count() >= RUNS_MAX {
                return Err(format!("this node is already running {RUNS_MAX} one-off commands"));
            }
            (all.next_epoch(), deadline.or_else(|| all.deadlines.get(workload).copied()))
        };
        let deadline = deadline.ok_or("a quorum of relays has not renewed the replica's lease yet")?;
        let view = ReplicaView { program, links, ..ReplicaView::default() };
        let secrets = secrets::open(&self.node, &view.program).map_err(|error| error.to_string())?;
        let setup = self.start_setup(workload, &view)?;
        let beside = beside.map(|replica| replica.epoch);
        let program = view.program;
        let epoch = beside.or_else(|| Some(self.get(workload)?.epoch)).unwrap_or(own);
        let own = ReplicaStart { workload: workload.clone(), epoch: own, program, deadline, secrets, setup };
        let opened = runner.open_one_off(OneOffStart { own, epoch, neighbors, request }).await?;

        // Because of the lock, either the replica's shutdown finds this one-off, or this code sees that the replica
        // ended.
        let mut all = lock(&self.one_offs);
        if beside
            .is_some_and(|epoch| self.both(workload).iter().all(|replica| replica.epoch != epoch || replica.is_ending))
        {
            opened.keeper.order(Order::Kill);
            return Err("the replica has stopped".to_owned());
        }
        let mut until = if beside.is_some() { deadline.until } else { MonotonicTime::NEVER };
        if let Some(latest) = all.deadlines.get(workload)
            && beside.is_some()
        {
            until = until.max(latest.until);
            opened.keeper.order(Order::Extend(*latest));
        }
        // The workload may have acquired a lease while this one-off was starting, and so was not registered yet. The
        // one-off's distant deadline would then let it outlive the lease.
        let now = self.node.now();
        let needs_lease = beside.is_some() || purpose == Purpose::Run;
        let has_lease = self.get(workload).is_some_and(|replica| !is_distant(replica.until, now));
        if needs_lease && has_lease && is_distant(until, now) {
            opened.keeper.order(Order::Kill);
            return Err("the workload acquired a lease while the command was starting; try again".to_owned());
        }
        let keeper = Arc::clone(&opened.keeper);
        all.kept.push(TrackedOneOff { workload: workload.clone(), purpose, beside, until, is_aborted, keeper });
        Ok(opened)
    }

    /// Whether a one-off could follow the lease of the workload's replica.
    pub(in crate::workload) fn has_deadline(&self, workload: &Name) -> bool {
        lock(&self.one_offs).deadlines.contains_key(workload)
    }

    /// Forwards a replica's new deadline to the one-offs that are bound to it.
    pub(super) fn extend_one_offs(&self, workload: &Name, deadline: Deadline) {
        let mut all = lock(&self.one_offs);
        all.deadlines.insert(workload.clone(), deadline);
        for kept in all.following(workload) {
            kept.until = kept.until.max(deadline.until);
            kept.keeper.order(Order::Extend(deadline));
        }
    }

    fn one_off_keepers(&self, predicate: impl Fn(&TrackedOneOff) -> bool) -> Vec<Arc<dyn ReplicaHandle>> {
        lock(&self.one_offs).live().iter().filter(|kept| predicate(kept)).map(|kept| Arc::clone(&kept.keeper)).collect()
    }

    /// The keepers of a workload's one-offs that have one of these purposes.
    pub(in crate::workload) fn one_offs(&self, workload: &Name, purposes: &[Purpose]) -> Vec<Arc<dyn ReplicaHandle>> {
        self.one_off_keepers(|kept| kept.workload == *workload && purposes.contains(&kept.purpose))
    }

    pub(in crate::workload) fn has_one_offs(&self, workload: &Name) -> bool {
        !self.one_off_keepers(|kept| kept.workload == *workload).is_empty()
    }

    /// Kills the one-offs of a replica that has lost its lease.
    pub(super) fn kill_one_offs(&self, workload: &Name, epoch: Epoch) {
        for keeper in self.one_off_keepers(|kept| kept.workload == *workload && kept.beside == Some(epoch)) {
            keeper.order(Order::Kill);
        }
    }

    /// Stops the `workload run` one-offs of workloads that are leaving this node.
    pub(in crate::workload) fn stop_unplaced_one_offs(&self, view: &WorkloadView) {
        let is_placed = |workload: &Name| view.placements.get(workload).is_some_and(|placement| placement.is_wanted);
        for keeper in self
            .one_off_keepers(|kept| kept.purpose == Purpose::Run && kept.beside.is_none() && !is_placed(&kept.workload))
        {
            keeper.order(Order::Stop);
        }
    }

    /// Stops all one-offs, and returns their keepers.
    pub(in crate::workload) fn stop_one_offs(&self) -> Vec<Arc<dyn ReplicaHandle>> {
        let keepers = self.one_off_keepers(|_| true);
        for keeper in &keepers {
            keeper.order(Order::Stop);
        }
        keepers
    }

    /// Stops the one-offs that are bound to an ended replica, and waits for them to exit. If the replica failed, the
    /// pre-rollout command is allowed to finish, because a migration may be the cause of the failure, and interrupting
    /// it would do more harm.
    pub(in crate::workload) async fn end_one_offs(&self, workload: &Name, epoch: Epoch, has_failed: bool) {
        let is_beside = |kept: &TrackedOneOff| {
            kept.workload == *workload && (kept.beside == Some(epoch) || kept.purpose == Purpose::Found)
        };
        let keeps_running = |kept: &TrackedOneOff| has_failed && kept.purpose == Purpose::BeforeRollout;
        for kept in lock(&self.one_offs).kept.iter().filter(|kept| is_beside(kept) && !keeps_running(kept)) {
            kept.is_aborted.store(true, Ordering::Relaxed);
            kept.keeper.order(Order::Stop);
        }
        for keeper in self.one_off_keepers(is_beside) {
            keeper.ended().await;
        }
        lock(&self.one_offs).deadlines.remove(workload);
    }

    /// Adds lines to a workload's output.
    pub(in crate::workload) async fn write_output(&self, workload: &Name, lines: Vec<String>) {
        if let Some(runner) = self.runner.as_ref()
            && !lines.is_empty()
        {
            runner.write_output(workload, lines).await;
        }
    }
}
