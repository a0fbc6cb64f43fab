//! The node's handle for inspecting and controlling a container replica. The replica's own task (`life`) changes the
//! same state.

use std::{
    fmt,
    future::ready,
    mem::take,
    sync::{Arc, Mutex, MutexGuard},
    time::Duration,
};

use postroad_cluster::workload::{
    container::original::OriginalOrder,
    lease::keeper::{Order, Shortened},
    record::ProgramSpec,
    settings::ProcessSignal,
    view::OtherWriter,
};
use postroad_core::time::{Clock, MonotonicTime};
use postroad_runtime::locks::lock;
use postroad_transport::network::{Pending, TcpStream};
use tokio::sync::Notify;

use super::{project_state::is_persistent, replica_state::State, services::Choice};
use crate::ports::{
    command::{CommandFuture, CommandRequest, StartedCommand},
    driver::ContainerHandle,
    engine::{Container, Engine, EngineError, EngineFuture, ExecOutput, ReplicaId, ReplicaNetwork, Selection},
    fence::{FenceHandle, FoundFence},
    links::ReplicaLinks,
    replica::{EndFuture, HostUsage, OutcomeFuture, ReplicaHandle, ReplicaStart},
    services::{NewsFuture, ProjectHandle, Timing},
};

pub(super) struct Replica {
    pub(super) id: ReplicaId,
    pub(super) network: Arc<dyn ReplicaNetwork>,
    pub(super) engine: Arc<dyn Engine>,
    pub(super) clock: Arc<dyn Clock>,
    shared: Arc<Shared>,
}

/// The state has its own `Arc`, because the futures that wait on it outlive a borrow of the replica.
struct Shared {
    state: Mutex<State>,
    changed: Notify,
}

impl fmt::Debug for Replica {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "Replica({:?})", self.id)
    }
}

impl Shared {
    /// Calls `find` now and after each change of the state, until it returns something.
    async fn wait_for<T>(&self, find: impl Fn(&mut State) -> Option<T>) -> T {
        loop {
            let changed = self.changed.notified();
            let found = find(&mut lock(&self.state));
            if let Some(found) = found {
                return found;
            }
            changed.await;
        }
    }
}

impl Replica {
    fn new(id: ReplicaId, engine: &Arc<dyn Engine>, clock: &Arc<dyn Clock>, state: State) -> Arc<Self> {
        let shared = Arc::new(Shared { state: Mutex::new(state), changed: Notify::new() });
        Arc::new(Self {
            network: engine.network(&id),
            id,
            engine: Arc::clone(engine),
            clock: Arc::clone(clock),
            shared,
        })
    }

    /// Creates a new replica. `others` are the workload's other replicas on this host. If one of them runs the adopted
    /// containers, this replica does not use those containers.
    pub(super) fn starting(
        id: ReplicaId,
        engine: &Arc<dyn Engine>,
        clock: &Arc<dyn Clock>,
        start: &ReplicaStart,
        others: &[Arc<Self>],
    ) -> Arc<Self> {
        let takes_over = start.setup.original.as_ref().is_some_and(|view| view.order == OriginalOrder::TakeOver);
        let may_restart_original = start.setup.original.is_some() && is_persistent(start);
        let is_original = (takes_over || may_restart_original) && !others.iter().any(|other| other.is_original());
        let replica = Self::new(id, engine, clock, State::new(start.deadline, is_original));
        replica.set_program(&start.program);
        replica.set_links(start.setup.links.clone());
        replica
    }

    /// Creates the handle for a replica left by the previous worker.
    pub(super) fn found(engine: &Arc<dyn Engine>, clock: &Arc<dyn Clock>, found: &FoundFence) -> Arc<Self> {
        Self::new(found.replica.clone(), engine, clock, State::found(found))
    }

    /// Locks the state. Changes made through this guard do not wake any waiters.
    pub(super) fn state(&self) -> MutexGuard<'_, State> {
        lock(&self.shared.state)
    }

    /// Changes the state, and wakes the tasks that wait for a change.
    pub(super) fn change(&self, change: impl FnOnce(&mut State)) {
        change(&mut self.state());
        self.shared.changed.notify_waiters();
    }

    pub(super) async fn wait_until(&self, holds: impl Fn(&State) -> bool) {
        self.shared.wait_for(|state| holds(state).then_some(())).await;
    }

    pub(super) async fn stop_requested(&self) {
        self.wait_until(|state| state.is_stop_requested).await;
    }

    /// When its keeper will start stopping it, unless its deadline is extended.
    pub(super) fn ends_from(&self) -> MonotonicTime {
        self.state().deadline.map_or(MonotonicTime::NEVER, |deadline| deadline.ends_from())
    }

    /// Records an engine error as the reason why the replica has not started yet.
    pub(super) fn note_delay(&self, error: &EngineError) {
        self.change(|state| state.delay = Some(error.message.clone()));
    }

    /// Its keeper, if it has one yet. The state is unlocked again before the caller uses the keeper.
    pub(super) fn keeper(&self) -> Option<Arc<dyn FenceHandle>> {
        self.state().keeper().cloned()
    }

    /// Whether its containers are persistent, meaning that later replicas reuse them. Always false under a keeper from
    /// an earlier release.
    pub(super) fn is_lasting(&self) -> bool {
        self.keeper().and_then(|keeper| keeper.project()).is_some_and(|held| !held.lasting.is_empty())
    }

    /// The ID that identifies this replica's containers to the engine.
    pub(super) fn id_on_engine(&self) -> ReplicaId {
        if self.is_lasting() { ReplicaId::lasting(self.id.workload.clone()) } else { self.id.clone() }
    }

    fn running_container(&self, service: Option<&str>, choice: Choice) -> Result<String, EngineError> {
        self.state().running_container(service, choice)
    }

    fn exec_in(
        &self,
        container: Result<String, EngineError>,
        command: Vec<String>,
        timeout: Duration,
    ) -> EngineFuture<ExecOutput> {
        match container {
            Ok(container) => self.engine.exec(container, command, timeout),
            Err(error) => Box::pin(ready(Err(error))),
        }
    }
}

/// Tries the second connection only if the first fails.
fn with_fallback(first: Pending<TcpStream>, second: Pending<TcpStream>) -> Pending<TcpStream> {
    Box::pin(async move {
        match first.await {
            Ok(tcp) => Ok(tcp),
            Err(_) => second.await,
        }
    })
}

impl ReplicaHandle for Replica {
    fn order(&self, order: Order) {
        self.change(|state| state.apply_order(order));
    }

    fn shortened(&self) -> Option<Shortened> {
        self.keeper()?.shortened()
    }

    fn gap(&self) -> Option<String> {
        self.keeper()?.gap()
    }

    fn usage(&self) -> HostUsage {
        self.keeper().map_or_default(|keeper| keeper.usage())
    }

    fn ended(&self) -> EndFuture {
        let shared = Arc::clone(&self.shared);
        Box::pin(async move { shared.wait_for(|state| state.ended().cloned()).await })
    }

    fn start_command(&self, request: CommandRequest) -> CommandFuture<StartedCommand> {
        let starting = match self.running_container(request.service.as_deref(), Choice::Active) {
            Ok(container) => self.engine.start_command(container, request),
            Err(error) => return Box::pin(ready(Err(error.message))),
        };
        Box::pin(async move { starting.await.map_err(|error| error.message) })
    }

    fn check_port(&self, port: u16) -> OutcomeFuture {
        let keeper = self.keeper();
        Box::pin(async move { keeper.ok_or("its containers have not started")?.check_port(port).await })
    }

    fn reload(&self, signal: ProcessSignal) -> OutcomeFuture {
        let container = self.running_container(None, Choice::Newest);
        let keeper = self.keeper();
        Box::pin(async move {
            let container = container.map_err(|error| error.message)?;
            keeper.ok_or("the replica has no keeper")?.signal(container, signal).await
        })
    }

    fn freeze(&self, at_most: Duration) -> OutcomeFuture {
        let keeper = self.keeper();
        let held = keeper.as_ref().and_then(|keeper| keeper.project()).unwrap_or_default();
        let mut unfrozen = self.state().containers.clone();
        unfrozen.retain(|container| held.originals.contains(&container.id) && !held.running.contains(&container.id));
        self.state().unfrozen = unfrozen;
        Box::pin(async move { keeper.ok_or("the replica is still starting")?.freeze(at_most).await })
    }

    /// A freeze does not cover adopted containers that were stopped when it began. This therefore fails if any of them
    /// was started during the freeze.
    fn thaw(&self) -> crate::ports::data::Pending<Result<Duration, String>> {
        let keeper = self.keeper();
        let unfrozen = take(&mut self.state().unfrozen);
        let engine = Arc::clone(&self.engine);
        Box::pin(async move {
            let frozen_for = keeper.ok_or("the replica was not frozen")?.thaw().await?;
            for before in unfrozen {
                let inspected = engine.inspect(Selection::Ids(vec![before.id])).await.map_err(|error| error.message)?;
                if inspected.iter().any(|after| after.run != before.run) {
                    return Err(format!("the container {} was started during the pause", before.name));
                }
            }
            Ok(frozen_for)
        })
    }

    fn containers(&self) -> Option<&dyn ContainerHandle> {
        Some(self)
    }
}

impl ContainerHandle for Replica {
    fn is_original(&self) -> bool {
        self.state().is_original
    }

    fn delay(&self) -> Option<String> {
        self.state().delay.clone()
    }

    fn inspect(&self) -> EngineFuture<Vec<Container>> {
        let state = self.state();
        let is_newest = |container: &&Container| state.is_chosen(Choice::Newest, &container.service, &container.id);
        let ids: Vec<String> =
            state.containers.iter().filter(is_newest).map(|container| container.id.clone()).collect();
        let has_started = state.has_started();
        drop(state);
        if !ids.is_empty() {
            return self.engine.inspect(Selection::Ids(ids));
        }
        if has_started {
            // The replica was rediscovered and its containers are not known yet. Return an error, because an empty list
            // would make a healthy replica look down to its checker.
            return Box::pin(ready(Err(EngineError::unavailable(
                "the engine has not reported the replica's state yet",
            ))));
        }
        Box::pin(ready(Ok(Vec::new())))
    }

    fn connect(&self, port: u16) -> Pending<TcpStream> {
        self.connect_to("", port, false, false)
    }

    fn connect_to(&self, service: &str, port: u16, avoids_loopback: bool, is_check: bool) -> Pending<TcpStream> {
        let mut state = self.state();
        let targets = match &mut state.project {
            Some(project) if !is_check => project.services.next_targets(service),
            _ => Vec::new(),
        };
        let service = if service.is_empty() { state.main_service.as_str() } else { service };
        let connect = |choice: Choice| {
            let is_chosen = |its_service: &str, id: &str| state.is_chosen(choice, its_service, id);
            self.network.connect_among(service, port, avoids_loopback, &is_chosen)
        };
        if is_check {
            return connect(Choice::Newest);
        }
        let mut connecting = connect(Choice::Active);
        for target in targets.iter().rev() {
            let preferred = self.network.connect_among(service, port, avoids_loopback, &|_, id| id == target);
            connecting = with_fallback(preferred, connecting);
        }
        if !state.project.as_ref().is_some_and(|project| project.services.has_overlaps()) {
            return connecting;
        }
        // Fall back to the old containers. If a new container crashes during its trial, connections then still succeed,
        // no matter how late the engine reports the crash.
        with_fallback(connecting, connect(Choice::Standby))
    }

    fn exec(&self, service: Option<String>, command: Vec<String>, timeout: Duration) -> EngineFuture<ExecOutput> {
        self.exec_in(self.running_container(service.as_deref(), Choice::Active), command, timeout)
    }

    fn exec_check(&self, command: Vec<String>, timeout: Duration) -> EngineFuture<ExecOutput> {
        self.exec_in(self.running_container(None, Choice::Newest), command, timeout)
    }

    fn set_links(&self, links: ReplicaLinks) {
        self.network.set_links(links);
    }

    fn set_program(&self, program: &ProgramSpec) {
        self.change(|state| {
            state.main_service = program.containers.as_ref().map_or_default(|spec| spec.service.clone());
            state.program = Some(program.clone());
        });
    }

    fn other_writers(&self) -> Vec<OtherWriter> {
        self.state().other_writers.clone()
    }

    fn is_launching(&self) -> bool {
        self.state().is_launching()
    }

    fn project(&self) -> Option<&dyn ProjectHandle> {
        let has_services = self.state().project.is_some();
        has_services.then_some(self)
    }

    fn set_timing(&self, timing: Timing) {
        self.change(|state| {
            if state.timing == timing {
                return;
            }
            state.timing = timing;
            if let Some(project) = &mut state.project {
                project.requests += 1;
            }
        });
    }

    fn news(&self) -> NewsFuture {
        let shared = Arc::clone(&self.shared);
        Box::pin(async move { shared.wait_for(|state| state.project.as_mut()?.news.take()).await })
    }

    fn last_seen(&self) -> Vec<Container> {
        self.state().containers.clone()
    }

    fn set_last_seen(&self, containers: Vec<Container>) {
        self.change(|state| {
            // If the engine has already described the containers to this worker, that description is newer.
            if state.is_missing_description() {
                self.network.enter(&containers);
                state.containers = containers;
            }
        });
    }
}
