//! Simulated keepers for containers. They run the real keeper's logic, and never wait for the engine.

use std::{future::ready, sync::Arc, time::Duration};

use postroad_actors::ports::{
    data::Pending,
    engine::{Gate, ReplicaId, WakeFuture},
    fence::{
        Fence, FenceHandle, FenceStart, FenceSubject, FindFencesFuture, FirstProcess, FoundFence, HeldProject,
        OpenFuture,
    },
    one_off::is_one_off,
    replica::{EndFuture, HostUsage, OutcomeFuture, ReplicaEnd, StopKill},
};
use postroad_cluster::{
    id::Name,
    workload::{
        lease::{
            claimant::Cause,
            keeper::{Effect, Event, Keeper, Order, Phase, Shortened},
        },
        limits::OUTLIVES_NODE,
        settings::ProcessSignal,
    },
};
use postroad_core::{
    behavior::{Behavior as _, Turn},
    time::{Clock as _, MonotonicTime},
};
use tokio::sync::mpsc;

use super::{Access, Machine, SimContainer};
use crate::replicas::{Defect, ENDS_AFTER, visit::lease_end_after};

#[derive(Debug)]
pub(super) struct SimKeeper {
    /// Whether containers can still start behind its gate.
    pub(super) is_open: bool,
    pub(super) is_leased: bool,
    /// When the lease ends, or `NEVER` if the replica needs no lease.
    lease_ends: MonotonicTime,
    shortened: Option<Shortened>,
    is_original: bool,
    is_started: bool,
    is_stopping: bool,
    held: Vec<String>,
    project: Option<HeldProject>,
    /// The keeper's task ends when this is dropped.
    orders: Option<mpsc::UnboundedSender<Order>>,
    end: Option<ReplicaEnd>,
}

#[derive(Clone, Debug)]
struct Handle {
    access: Access,
    replica: ReplicaId,
}

const fn end(cause: Cause, failure: Option<String>) -> ReplicaEnd {
    ReplicaEnd { cause, failure, kill: None }
}

fn outcome(outcome: Result<(), &str>) -> OutcomeFuture {
    Box::pin(ready(outcome.map_err(str::to_owned)))
}

impl SimKeeper {
    /// Whether this keeper currently allows the lasting containers that mount `lasting_gate` to start.
    pub(super) fn opens(&self, lasting_gate: &str) -> bool {
        self.is_open && self.project.as_ref().is_some_and(|project| project.lasting == lasting_gate)
    }

    pub(super) fn has_service(&self, id: &str) -> bool {
        self.end.is_none() && self.project.is_some() && self.held.iter().any(|held| held == id)
    }
}

impl Machine {
    /// Returns when a container's lease ends. Without a keeper, a container that needs a lease has none.
    pub(super) fn lease_end(&self, container: &SimContainer) -> MonotonicTime {
        let live = self.keepers.iter().filter(|(_, keeper)| keeper.end.is_none());
        let own = live.filter(|(replica, keeper)| container.is_of(replica) || keeper.held.contains(&container.seen.id));
        let end_without_keeper = if container.is_leased { MonotonicTime::ZERO } else { MonotonicTime::NEVER };
        own.map(|(_, keeper)| keeper.lease_ends).max().unwrap_or(end_without_keeper)
    }

    fn project(&self, replica: &ReplicaId) -> Option<HeldProject> {
        let keeper = self.keepers.get(replica)?;
        let running = keeper.held.iter().filter(|id| self.runs(id)).cloned().collect();
        Some(HeldProject { running, is_stopping: keeper.is_stopping, ..keeper.project.clone()? })
    }

    /// Returns why it would be unsafe for a keeper to let lasting containers start now. Opening their gate also lets a
    /// delayed start request from an earlier replica succeed. That is safe only without a lease, and only after the
    /// previous keeper has proved that its replica is gone.
    fn gate_misuse(&self, replica: &ReplicaId, lasting_gate: &str, is_leased: bool) -> Option<&'static str> {
        if lasting_gate.is_empty() {
            return None;
        }
        let has_gate = |(other, keeper): (&ReplicaId, &SimKeeper)| {
            let is_same = keeper.project.as_ref().is_some_and(|project| project.lasting == lasting_gate);
            other.workload == replica.workload && is_same && keeper.end.is_none()
        };
        if is_leased {
            Some("under a lease")
        } else if self.keepers.iter().any(has_gate) {
            Some("that another keeper has")
        } else {
            None
        }
    }

    fn runs(&self, id: &str) -> bool {
        self.containers.get(id).is_some_and(SimContainer::runs)
    }
}

impl Access {
    fn start_keeper(&self, FenceStart { replica, deadline, subject, .. }: FenceStart) -> Result<Handle, ReplicaEnd> {
        let now = self.clock.now();
        let keeper = Keeper::new(now, deadline).filter(|_| self.network.is_current());
        let keeper = keeper.ok_or_else(|| end(Cause::Kept, Some("its lease ends too soon".to_owned())))?;
        let (processes, project) = match subject {
            FenceSubject::Original(processes) => (processes, None),
            FenceSubject::Gated { .. } => (Vec::new(), None),
            FenceSubject::Project { originals, held, .. } => (originals, Some(held)),
        };
        let mut held: Vec<String> = processes.into_iter().map(|process| process.container).collect();
        let mut truth = self.engines.truth();
        let machine = truth.machine(self.host);
        if !held.iter().all(|id| machine.runs(id)) {
            return Err(end(Cause::Kept, Some("the original has just stopped".to_owned())));
        }
        if let Some(project) = &project {
            held.clone_from(&project.originals);
        }
        // A deadline from a lease is always shorter than this.
        let is_original = !held.is_empty();
        let is_leased = deadline.until < now.saturating_add(OUTLIVES_NODE / 2);
        for (_, container) in machine.containers.iter_mut().filter(|(id, _)| held.contains(id)) {
            container.is_leased = is_leased;
        }
        let misuse = project.as_ref().and_then(|project| machine.gate_misuse(&replica, &project.lasting, is_leased));
        machine.originals.extend(is_original.then(|| (replica.workload.clone(), false)));
        let (orders, heard) = mpsc::unbounded_channel();
        let is_open = !is_original || project.is_some();
        let is_started = is_original || project.is_some();
        let orders = Some(orders);
        let new = SimKeeper {
            is_open,
            is_leased,
            lease_ends: if is_leased { deadline.ends_from() } else { MonotonicTime::NEVER },
            shortened: None,
            is_original,
            is_started,
            is_stopping: false,
            held,
            project,
            orders,
            end: None,
        };
        machine.keepers.insert(replica.clone(), new);
        truth.doubles.extend(misuse.map(|what| format!("{replica:?} on {:?} opens a lasting gate {what}", self.host)));
        let handle = Handle { access: self.clone(), replica };
        tokio::spawn(handle.clone().keep(keeper, heard));
        Ok(handle)
    }
}

impl Fence for Access {
    fn obstacle(&self) -> Option<String> {
        None
    }

    fn open(&self, start: FenceStart) -> OpenFuture {
        let this = self.clone();
        Box::pin(async move { this.start_keeper(start).map(|handle| Arc::new(handle) as Arc<dyn FenceHandle>) })
    }

    fn find(&self) -> FindFencesFuture {
        let mut truth = self.engines.truth();
        let live = truth.machine(self.host).keepers.iter().filter(|(_, keeper)| keeper.end.is_none());
        let found = live.map(|(replica, keeper)| FoundFence {
            replica: replica.clone(),
            original: match &keeper.project {
                Some(project) => project.originals.clone(),
                None if keeper.is_original => keeper.held.clone(),
                None => Vec::new(),
            },
            is_started: keeper.is_started,
            handle: Arc::new(Handle { access: self.clone(), replica: replica.clone() }),
        });
        Box::pin(ready(Ok(found.collect())))
    }

    fn seal(&self, workload: &Name) -> OutcomeFuture {
        let mut truth = self.engines.truth();
        let machine = truth.machine(self.host);
        if machine
            .containers
            .values()
            .any(|container| container.workload == *workload && container.epoch.is_none() && container.runs())
        {
            return outcome(Err("its cgroup is still there"));
        }
        machine.originals.entry(workload.clone()).and_modify(|is_sealed| *is_sealed = true);
        outcome(Ok(()))
    }

    fn seal_container(&self, _workload: &Name, container: &str) -> OutcomeFuture {
        let runs = self.engines.truth().machine(self.host).runs(container);
        outcome(if runs { Err("its cgroup is still there") } else { Ok(()) })
    }

    /// The originals of a workload share one seal here.
    fn unseal_container(&self, workload: &Name, _container: &str) -> OutcomeFuture {
        if let Some(is_sealed) = self.engines.truth().machine(self.host).originals.get_mut(workload) {
            *is_sealed = false;
        }
        outcome(Ok(()))
    }

    fn unseal(&self, workload: &Name) -> OutcomeFuture {
        self.engines.truth().machine(self.host).originals.remove(workload);
        outcome(Ok(()))
    }

    fn originals(&self) -> Vec<Name> {
        self.engines.truth().machine(self.host).originals.keys().cloned().collect()
    }
}

impl Handle {
    /// Calls `ask` on the keeper, if both the keeper and the node are running.
    fn ask<T>(&self, ask: impl FnOnce(&mut SimKeeper) -> T) -> Option<T> {
        let is_current = self.access.network.is_current();
        let mut truth = self.access.engines.truth();
        truth
            .machine(self.access.host)
            .keepers
            .get_mut(&self.replica)
            .filter(|keeper| is_current && keeper.end.is_none())
            .map(ask)
    }

    /// Blocks further starts, and returns when the registered containers will exit after their stop signal. Returns
    /// `now` if there are none.
    fn terminate(&self, now: MonotonicTime) -> MonotonicTime {
        let mut truth = self.access.engines.truth();
        let host = self.access.host;
        truth.data.terminate(host, &self.replica.workload);
        let Machine { keepers, containers, .. } = truth.machine(host);
        let Some(keeper) = keepers.get_mut(&self.replica) else { return now };
        keeper.is_open = false;
        keeper.is_stopping = true;
        let hangs =
            |id: &String| containers.get(id).is_some_and(|container| container.defect(host) == Some(Defect::Hang));
        match (keeper.held.is_empty(), keeper.held.iter().any(hangs)) {
            (true, _) => now,
            (false, true) => MonotonicTime::NEVER,
            (false, false) => now.saturating_add(ENDS_AFTER),
        }
    }

    /// Blocks further starts, kills any remaining containers, and reports the replica as gone.
    fn finish(&self, end: ReplicaEnd) {
        let Access { engines, host, .. } = &self.access;
        engines.change(|truth| {
            let Machine { keepers, containers, .. } = truth.machine(*host);
            let Some(keeper) = keepers.get_mut(&self.replica) else { return };
            let own =
                containers.iter().filter(|(id, container)| container.is_of(&self.replica) || keeper.held.contains(id));
            let own: Vec<String> =
                own.filter(|(_, container)| !container.has_escaped).map(|(id, _)| id.clone()).collect();
            keeper.is_open = false;
            keeper.end = Some(end);
            for id in own {
                engines.end(truth, *host, &id, 0);
            }
        });
    }

    /// Confirms a shortened deadline to the node. From now on, requests are checked as for any leased replica.
    fn confirm(&self, shortened: Shortened, ends_from: MonotonicTime) {
        let mut truth = self.access.engines.truth();
        let Some(keeper) = truth.machine(self.access.host).keepers.get_mut(&self.replica) else { return };
        keeper.shortened = Some(shortened);
        if keeper.lease_ends == MonotonicTime::NEVER {
            keeper.lease_ends = ends_from;
        }
    }

    /// The keeper's process.
    async fn keep(self, mut keeper: Keeper, mut heard: mpsc::UnboundedReceiver<Order>) {
        let Access { engines, host, clock, .. } = &self.access;
        let mut due = clock.now();
        let mut ends = MonotonicTime::NEVER;
        let mut effects = Vec::new();
        let mut kill = None;
        let exited = |machine: &Machine| {
            let keeper = machine.keepers.get(&self.replica).filter(|keeper| keeper.project.is_none())?;
            // The keeper of a one-off outlives its process.
            let keeper = (!is_one_off(self.replica.epoch)).then_some(keeper)?;
            keeper.held.iter().find(|id| !machine.runs(id)).cloned()
        };
        while clock.now() < ends {
            let event = tokio::select! {
                biased;
                order = heard.recv() => match order {
                    Some(order) => Event::from(order),
                    // The keeper has detached, or its host has lost power.
                    None => return,
                },
                id = engines.until(*host, exited), if keeper.phase == Phase::Running => {
                    return self.finish(end(Cause::Exited, Some(format!("{id} has exited"))));
                }
                () = clock.sleep_until(due.min(ends)) => Event::Timer,
            };
            let before = keeper.phase;
            let now = clock.now();
            if now >= ends {
                break;
            }
            keeper.on(Turn { now, ..Turn::default() }, event, &mut effects);
            kill = StopKill::of(before, keeper.phase, now);
            for effect in effects.drain(..) {
                match effect {
                    Effect::Terminate => ends = ends.min(self.terminate(now)),
                    Effect::Kill => ends = now,
                    Effect::WakeAt { at } => due = at,
                    Effect::Confirm(shortened) => self.confirm(shortened, keeper.deadline.ends_from()),
                }
            }
        }
        self.finish(ReplicaEnd { kill, ..end(Cause::Kept, None) });
    }
}

impl FenceHandle for Handle {
    fn gate(&self) -> Option<Gate> {
        let mut truth = self.access.engines.truth();
        let keeper = truth.machine(self.access.host).keepers.get(&self.replica);
        let project = keeper.and_then(|keeper| keeper.project.as_ref());
        let cgroup_parent = project.map_or_default(|project| project.lasting.clone());
        let has_gate = project.is_some() || keeper.is_none_or(|keeper| !keeper.is_original);
        has_gate.then_some(Gate { cgroup_parent, ..Gate::default() })
    }

    fn hold(&self, process: FirstProcess) -> OutcomeFuture {
        let id = process.container;
        if !self.access.engines.truth().machine(self.access.host).runs(&id) {
            return outcome(Err("its process has exited"));
        }
        if self.access.engines.truth().machine(self.access.host).containers[&id].has_escaped {
            return outcome(Err("it runs outside the replica's cgroup"));
        }
        let held = self.ask(|keeper| {
            if !keeper.held.contains(&id) {
                keeper.held.push(id);
            }
        });
        outcome(held.ok_or("the keeper has exited"))
    }

    fn project(&self) -> Option<HeldProject> {
        self.access.engines.truth().machine(self.access.host).project(&self.replica)
    }

    fn changed(&self) -> WakeFuture {
        let Self { access, replica } = self.clone();
        let seen = self.project();
        let has_changed = move |machine: &Machine| (machine.project(&replica) != seen).then_some(());
        Box::pin(async move { access.engines.until(access.host, has_changed).await })
    }

    fn started(&self) -> OutcomeFuture {
        outcome(self.ask(|keeper| keeper.is_started = true).ok_or("the keeper has exited"))
    }

    fn order(&self, order: Order) {
        // A keeper that has exited receives nothing.
        self.ask(|keeper| {
            keeper.lease_ends = lease_end_after(keeper.lease_ends, order);
            keeper.orders.as_ref().map(|orders| orders.send(order))
        });
    }

    fn signal(&self, container: String, _signal: ProcessSignal) -> OutcomeFuture {
        let is_held = self.ask(|keeper| keeper.held.contains(&container)) == Some(true);
        outcome(is_held.then_some(()).ok_or("the keeper does not hold that container"))
    }

    fn detach(&self) -> OutcomeFuture {
        if self.ask(|keeper| keeper.is_original && !keeper.is_stopping) != Some(true) {
            return outcome(Err("a stop has begun"));
        }
        let is_clone = |container: &SimContainer| container.is_of(&self.replica) && container.runs();
        if self.access.engines.truth().machine(self.access.host).containers.values().any(is_clone) {
            return outcome(Err("a clone still runs"));
        }
        self.ask(|keeper| {
            keeper.is_open = false;
            keeper.orders = None;
            keeper.end = Some(end(Cause::Kept, None));
        });
        self.access.engines.0.changed.notify_waiters();
        outcome(Ok(()))
    }

    fn freeze(&self, at_most: Duration) -> OutcomeFuture {
        if self.ask(|keeper| keeper.is_stopping) != Some(false) {
            return outcome(Err("a stop has begun"));
        }
        self.access.engines.truth().data.freeze(self.access.host, at_most)
    }

    fn thaw(&self) -> Pending<Result<Duration, String>> {
        self.access.engines.truth().data.thaw(self.access.host)
    }

    fn shortened(&self) -> Option<Shortened> {
        self.ask(|keeper| keeper.shortened)?
    }

    fn gap(&self) -> Option<String> {
        None
    }

    fn usage(&self) -> HostUsage {
        HostUsage::default()
    }

    fn ended(&self) -> EndFuture {
        let Self { access, replica } = self.clone();
        Box::pin(async move {
            access.engines.until(access.host, |machine| machine.keepers.get(&replica)?.end.clone()).await
        })
    }
}
