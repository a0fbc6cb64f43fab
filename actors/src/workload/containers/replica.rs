//! One replica of containers, as the node sees and orders it.

use std::{
    fmt,
    future::ready,
    mem::discriminant,
    sync::{Arc, Mutex, MutexGuard},
    time::Duration,
};

use postroad_cluster::workload::{
    container::original::OriginalOrder,
    lease::keeper::{Deadline, Order},
    record::ProgramSpec,
    settings::ProcessSignal,
};
use postroad_core::time::{Clock, MonotonicTime};
use postroad_runtime::locks::lock;
use postroad_transport::network::{Pending, TcpStream};
use tokio::sync::Notify;

use super::project_state::Project;
use crate::ports::{
    command::{CommandFuture, CommandRequest, StartedCommand},
    driver::ContainerHandle,
    engine::{
        Container, Engine, EngineError, EngineErrorKind, EngineFuture, ExecOutput, ReplicaId, ReplicaNetwork, Selection,
    },
    fence::{FenceHandle, FoundFence},
    links::ReplicaLinks,
    replica::{EndFuture, HostUsage, OutcomeFuture, ReplicaEnd, ReplicaHandle, ReplicaStart},
    services::{NewsFuture, ProjectHandle, Timing},
};

pub(super) struct Replica {
    pub(super) id: ReplicaId,
    pub(super) network: Arc<dyn ReplicaNetwork>,
    pub(super) engine: Arc<dyn Engine>,
    pub(super) clock: Arc<dyn Clock>,
    shared: Arc<Shared>,
}

/// What futures need that outlive a borrow of the replica.
#[derive(Default)]
struct Shared {
    state: Mutex<State>,
    changed: Notify,
}

#[derive(Default)]
pub(super) struct State {
    pub(super) keeper: Option<Arc<dyn FenceHandle>>,
    /// The latest order of each kind that has come before the keeper.
    waiting: Vec<Order>,
    /// Nothing if the replica was found, or goes on without a deadline.
    pub(super) deadline: Option<Deadline>,
    pub(super) is_told_to_stop: bool,
    pub(super) is_original: bool,
    /// Whether its keeper was told to let go of it.
    pub(super) is_detached: bool,
    /// The service that has the workload's port.
    service: String,
    /// As the engine last described them. Empty until all have been started.
    pub(super) containers: Vec<Container>,
    /// Whether all have been started, even if the engine has not described them yet.
    pub(super) is_started: bool,
    /// Whether the engine has been asked to start them.
    pub(super) is_launched: bool,
    pub(super) delay: Option<String>,
    pub(super) end: Option<ReplicaEnd>,
    /// Its services, from its keeper's start on.
    pub(super) project: Option<Project>,
    pub(super) timing: Timing,
}

impl fmt::Debug for Replica {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "Replica({:?})", self.id)
    }
}

impl Shared {
    async fn until<T>(&self, look: impl Fn(&mut State) -> Option<T>) -> T {
        loop {
            let changed = self.changed.notified();
            let seen = look(&mut lock(&self.state));
            if let Some(seen) = seen {
                return seen;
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

    /// `others` are the workload's replicas on this host. At most one of all is the original.
    pub(super) fn starting(
        id: ReplicaId,
        engine: &Arc<dyn Engine>,
        clock: &Arc<dyn Clock>,
        start: &ReplicaStart,
        others: &[Arc<Self>],
    ) -> Arc<Self> {
        let takes_over = start.setup.original.as_ref().is_some_and(|view| view.order == OriginalOrder::TakeOver);
        let is_original = takes_over && !others.iter().any(|other| other.is_original());
        let replica =
            Self::new(id, engine, clock, State { deadline: Some(start.deadline), is_original, ..State::default() });
        replica.set_program(&start.program);
        replica.set_links(start.setup.links.clone());
        replica
    }

    pub(super) fn found(engine: &Arc<dyn Engine>, clock: &Arc<dyn Clock>, found: &FoundFence) -> Arc<Self> {
        let state = State {
            keeper: Some(Arc::clone(&found.handle)),
            is_original: !found.original.is_empty(),
            is_started: found.is_started,
            project: found.handle.project().map(Project::new),
            ..State::default()
        };
        Self::new(found.replica.clone(), engine, clock, state)
    }

    pub(super) fn state(&self) -> MutexGuard<'_, State> {
        lock(&self.shared.state)
    }

    pub(super) fn change(&self, change: impl FnOnce(&mut State)) {
        change(&mut self.state());
        self.shared.changed.notify_waiters();
    }

    pub(super) async fn until(&self, holds: impl Fn(&State) -> bool) {
        self.shared.until(|state| holds(state).then_some(())).await;
    }

    pub(super) async fn told_to_stop(&self) {
        self.until(|state| state.is_told_to_stop).await;
    }

    /// When its keeper begins to stop it, unless its deadline is extended.
    pub(super) fn ends_from(&self) -> MonotonicTime {
        self.state().deadline.map_or(MonotonicTime::NEVER, |deadline| deadline.ends_from())
    }

    pub(super) fn set_keeper(&self, keeper: &Arc<dyn FenceHandle>) {
        self.change(|state| {
            // Under the lock, so that no later order overtakes these.
            state.waiting.drain(..).for_each(|order| keeper.order(order));
            state.keeper = Some(Arc::clone(keeper));
        });
    }

    /// The running container of a service, by default of the one that has the workload's port.
    fn container(&self, service: Option<&str>) -> Result<String, EngineError> {
        let state = self.state();
        let running: Vec<&Container> = state.containers.iter().filter(|it| it.pid().is_some()).collect();
        let wanted = service.unwrap_or(&state.service);
        let named = running.iter().find(|it| it.service == wanted);
        match (named, &running[..]) {
            (Some(container), _) => Ok(container.id.clone()),
            (None, [only]) if wanted.is_empty() => Ok(only.id.clone()),
            (None, []) if state.end.is_none() => Err(EngineError::unavailable("the replica has not started yet")),
            (None, []) => Err(EngineError::new(EngineErrorKind::Missing, "the replica has stopped")),
            (None, all) => {
                let services: Vec<&str> = all.iter().map(|it| &*it.service).filter(|it| !it.is_empty()).collect();
                Err(EngineError::refused(match (wanted, &services[..]) {
                    (_, []) => "the workload is a single container, and has no services".to_owned(),
                    ("", _) => format!("the project has several services, so name one of {}", services.join(", ")),
                    _ => format!("no service {wanted} runs in the project, which has {}", services.join(", ")),
                }))
            }
        }
    }
}

impl ReplicaHandle for Replica {
    fn order(&self, order: Order) {
        self.change(|state| {
            match order {
                Order::Extend(later) if state.deadline.is_some_and(|known| later.until > known.until) => {
                    state.deadline = Some(later);
                }
                Order::Extend(_) if state.keeper.is_none() => return,
                Order::Release => state.deadline = None,
                Order::Stop | Order::Kill => state.is_told_to_stop = true,
                Order::Extend(_) | Order::StopTimeout(_) => {}
            }
            if let Some(keeper) = &state.keeper {
                return keeper.order(order);
            }
            match state.waiting.iter_mut().find(|known| discriminant(*known) == discriminant(&order)) {
                Some(known) => *known = order,
                None => state.waiting.push(order),
            }
        });
    }

    fn gap(&self) -> Option<String> {
        let keeper = self.state().keeper.clone();
        keeper?.gap()
    }

    fn usage(&self) -> HostUsage {
        let keeper = self.state().keeper.clone();
        keeper.map(|keeper| keeper.usage()).unwrap_or_default()
    }

    fn ended(&self) -> EndFuture {
        let shared = Arc::clone(&self.shared);
        Box::pin(async move { shared.until(|state| state.end.clone()).await })
    }

    fn start_command(&self, request: CommandRequest) -> CommandFuture<StartedCommand> {
        let starting = self.container(request.service.as_deref()).map(|it| self.engine.start_command(it, request));
        Box::pin(async move { starting.map_err(|error| error.message)?.await.map_err(|error| error.message) })
    }

    fn check_port(&self, port: u16) -> OutcomeFuture {
        let keeper = self.state().keeper.clone();
        Box::pin(async move { keeper.ok_or("its containers have not started")?.check_port(port).await })
    }

    fn reload(&self, signal: ProcessSignal) -> OutcomeFuture {
        let (container, keeper) = (self.container(None), self.state().keeper.clone());
        Box::pin(async move {
            let container = container.map_err(|error| error.message)?;
            keeper.ok_or("the replica has no keeper")?.signal(container, signal).await
        })
    }

    fn freeze(&self, at_most: Duration) -> OutcomeFuture {
        let keeper = self.state().keeper.clone();
        Box::pin(async move { keeper.ok_or("the replica is just starting")?.freeze(at_most).await })
    }

    fn thaw(&self) -> crate::ports::data::Pending<Result<Duration, String>> {
        let keeper = self.state().keeper.clone();
        Box::pin(async move { keeper.ok_or("the replica was not frozen")?.thaw().await })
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
        let (ids, is_started): (Vec<_>, _) =
            (state.containers.iter().map(|it| it.id.clone()).collect(), state.is_started);
        drop(state);
        match (ids.is_empty(), is_started) {
            (false, _) => self.engine.inspect(Selection::Ids(ids)),
            (true, false) => Box::pin(ready(Ok(Vec::new()))),
            // A replica that was found may be well, although the engine has not answered yet.
            (true, true) => {
                Box::pin(ready(Err(EngineError::unavailable("the engine has not described the replica yet"))))
            }
        }
    }

    fn connect(&self, port: u16) -> Pending<TcpStream> {
        let service = self.state().service.clone();
        self.network.connect(&service, port)
    }

    fn exec(&self, service: Option<String>, command: Vec<String>, timeout: Duration) -> EngineFuture<ExecOutput> {
        match self.container(service.as_deref()) {
            Ok(container) => self.engine.exec(container, command, timeout),
            Err(error) => Box::pin(ready(Err(error))),
        }
    }

    fn set_links(&self, links: ReplicaLinks) {
        self.network.set_links(links);
    }

    fn set_program(&self, program: &ProgramSpec) {
        self.state().service = program.containers.as_ref().map(|spec| spec.service.clone()).unwrap_or_default();
    }

    fn is_launching(&self) -> bool {
        let state = self.state();
        let is_busy = state.project.as_ref().is_some_and(|project| project.is_busy);
        (is_busy || state.is_launched && !state.is_started) && state.end.is_none()
    }

    fn project(&self) -> Option<&dyn ProjectHandle> {
        let has_services = self.state().project.is_some();
        has_services.then_some(self)
    }

    fn set_timing(&self, timing: Timing) {
        self.change(|state| {
            let is_new = std::mem::replace(&mut state.timing, timing) != timing;
            state.project.iter_mut().for_each(|project| project.requests += u64::from(is_new));
        });
    }

    fn news(&self) -> NewsFuture {
        let shared = Arc::clone(&self.shared);
        Box::pin(async move { shared.until(|state| state.project.as_mut()?.news.take()).await })
    }

    fn last_seen(&self) -> Vec<Container> {
        self.state().containers.clone()
    }

    fn set_last_seen(&self, containers: Vec<Container>) {
        self.change(|state| {
            // What the engine has said to this process is newer.
            if state.is_started && state.containers.is_empty() && state.end.is_none() {
                self.network.enter(&containers);
                state.containers = containers;
            }
        });
    }
}
