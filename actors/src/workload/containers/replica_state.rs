//! The state that the node and a container replica's task share. A single lock protects all of it.
//!
//! | from | transition | to |
//! |---|---|---|
//! | `Preparing` | `launch`: the engine is asked to start the containers | `Launching` |
//! | `Preparing`, `Launching` | `start`: the containers are running and registered with the keeper | `Started` |
//! | `Preparing` | `start_project`: a project has its keeper, and its loop starts the services | `Started` |
//! | any | `end`: all of its containers have stopped, and none can start | `Ended` |
//!
//! A replica that is rediscovered after a worker restart starts as `Started` if its keeper recorded that, and as
//! `Preparing` otherwise. An order to stop is not a separate phase, because it can arrive in any phase.

use std::{mem::discriminant, sync::Arc};

use postroad_cluster::workload::{
    lease::keeper::{Deadline, Order},
    record::ProgramSpec,
    view::OtherWriter,
};

use super::{project_state::Project, services::Choice};
use crate::ports::{
    engine::{Container, EngineError, EngineErrorKind},
    fence::{FenceHandle, FoundFence},
    replica::ReplicaEnd,
    services::Timing,
};

#[derive(Default)]
pub(super) struct State {
    phase: Phase,
    keeper: Keeper,
    /// `None` if the replica was rediscovered, or runs without a deadline.
    pub(super) deadline: Option<Deadline>,
    pub(super) is_stop_requested: bool,
    /// Whether the replica runs the workload's original (its adopted containers), or may still take it over. For a
    /// project, this stays true as long as any adopted container may run.
    pub(super) is_original: bool,
    /// Whether its keeper was told to exit and to leave the adopted containers running.
    pub(super) is_detached: bool,
    /// The service that has the workload's port.
    pub(super) main_service: String,
    /// What the replica runs. A rediscovered replica does not know this until the node has told it.
    pub(super) program: Option<ProgramSpec>,
    /// The containers outside the workload that mount its data for writing.
    pub(super) other_writers: Vec<OtherWriter>,
    /// Its containers as the engine last described them. There are none before the phase `Started`.
    pub(super) containers: Vec<Container>,
    /// Why the engine has not started the replica yet.
    pub(super) delay: Option<String>,
    /// The services of a project, once it has a keeper.
    pub(super) project: Option<Project>,
    pub(super) timing: Timing,
    /// The adopted containers that were not running when the latest freeze started.
    pub(super) unfrozen: Vec<Container>,
}

#[derive(Debug, Default, PartialEq, Eq)]
enum Phase {
    /// The keeper is being started, or the containers are being created.
    #[default]
    Preparing,
    /// The engine has been asked to start the containers. No other worker could finish that start.
    Launching,
    /// The containers have been started. The engine may not have described them to this worker yet.
    Started,
    Ended {
        end: ReplicaEnd,
        had_started: bool,
    },
}

enum Keeper {
    /// There is no keeper yet. The latest order of each kind is queued for it.
    Awaited(Vec<Order>),
    Started(Arc<dyn FenceHandle>),
}

impl Default for Keeper {
    fn default() -> Self {
        Self::Awaited(Vec::new())
    }
}

impl State {
    pub(super) fn new(deadline: Deadline, is_original: bool) -> Self {
        Self { deadline: Some(deadline), is_original, ..Self::default() }
    }

    pub(super) fn found(found: &FoundFence) -> Self {
        Self {
            phase: if found.is_started { Phase::Started } else { Phase::Preparing },
            keeper: Keeper::Started(Arc::clone(&found.handle)),
            is_original: !found.original.is_empty(),
            project: Project::held_by(&*found.handle),
            ..Self::default()
        }
    }

    pub(super) fn launch(&mut self) {
        if self.phase == Phase::Preparing {
            self.phase = Phase::Launching;
        }
    }

    pub(super) fn start(&mut self, containers: Vec<Container>) {
        self.phase = Phase::Started;
        self.containers = containers;
        self.delay = None;
    }

    pub(super) fn start_project(&mut self, project: Project) {
        self.phase = Phase::Started;
        self.project = Some(project);
        self.delay = None;
    }

    pub(super) fn end(&mut self, end: ReplicaEnd) {
        self.phase = Phase::Ended { end, had_started: self.has_started() };
        self.containers = Vec::new();
        self.delay = None;
    }

    /// Whether the replica has reached the phase `Started`, even if it has ended since.
    pub(super) const fn has_started(&self) -> bool {
        matches!(self.phase, Phase::Started | Phase::Ended { had_started: true, .. })
    }

    /// How the replica ended, if it has.
    pub(super) const fn ended(&self) -> Option<&ReplicaEnd> {
        match &self.phase {
            Phase::Ended { end, .. } => Some(end),
            Phase::Preparing | Phase::Launching | Phase::Started => None,
        }
    }

    /// Whether the engine is starting containers for this replica. If so, a reload of the node should wait.
    pub(super) fn is_launching(&self) -> bool {
        match self.phase {
            Phase::Launching => true,
            Phase::Preparing | Phase::Started => self.project.as_ref().is_some_and(|project| project.is_launching),
            Phase::Ended { .. } => false,
        }
    }

    /// Whether the containers have been started, but this worker has no description of them.
    pub(super) fn is_missing_description(&self) -> bool {
        self.phase == Phase::Started && self.containers.is_empty()
    }

    pub(super) const fn keeper(&self) -> Option<&Arc<dyn FenceHandle>> {
        match &self.keeper {
            Keeper::Awaited(_) => None,
            Keeper::Started(keeper) => Some(keeper),
        }
    }

    /// Sends the queued orders to the new keeper. The lock keeps later orders from overtaking them.
    pub(super) fn set_keeper(&mut self, keeper: &Arc<dyn FenceHandle>) {
        if let Keeper::Awaited(waiting) = &self.keeper {
            for order in waiting {
                keeper.order(*order);
            }
        }
        self.keeper = Keeper::Started(Arc::clone(keeper));
    }

    /// Records an order, and passes it to the keeper or queues it until there is a keeper.
    pub(super) fn apply_order(&mut self, order: Order) {
        match order {
            Order::Extend(new) => {
                let is_later = self.deadline.is_some_and(|known| new.until > known.until);
                if is_later {
                    self.deadline = Some(new);
                } else if self.keeper().is_none() {
                    // Do not overwrite a later deadline that is already queued.
                    return;
                }
            }
            Order::Release => self.deadline = None,
            Order::Stop | Order::Kill => self.is_stop_requested = true,
            Order::StopTimeout(_) | Order::Shorten { .. } => {}
        }
        match &mut self.keeper {
            Keeper::Started(keeper) => keeper.order(order),
            Keeper::Awaited(waiting) => {
                let kind = discriminant(&order);
                match waiting.iter().position(|known| discriminant(known) == kind) {
                    Some(index) => waiting[index] = order,
                    None => waiting.push(order),
                }
            }
        }
    }

    /// Whether the container with this service and ID matches `choice`. Only projects distinguish between containers.
    pub(super) fn is_chosen(&self, choice: Choice, service: &str, id: &str) -> bool {
        self.project.as_ref().is_none_or(|project| project.services.is_chosen(choice, service, id))
    }

    /// The ID of a service's running container. The default is the main service.
    pub(super) fn running_container(&self, service: Option<&str>, choice: Choice) -> Result<String, EngineError> {
        let wanted = service.unwrap_or(&self.main_service);
        let mut running: Vec<&Container> =
            self.containers.iter().filter(|container| container.pid().is_some()).collect();
        running.retain(|container| self.is_chosen(choice, &container.service, &container.id));
        if let Some(container) = running.iter().find(|container| container.service == wanted) {
            return Ok(container.id.clone());
        }
        match running[..] {
            [only] if wanted.is_empty() => Ok(only.id.clone()),
            [] if self.ended().is_some() => Err(EngineError::new(EngineErrorKind::Missing, "the replica has stopped")),
            [] => Err(EngineError::unavailable("the replica has not started yet")),
            _ => Err(EngineError::refused(no_such_service(wanted, &running))),
        }
    }
}

/// Explains why no running container belongs to the requested service.
fn no_such_service(wanted: &str, running: &[&Container]) -> String {
    let mut services: Vec<&str> = running.iter().map(|container| container.service.as_str()).collect();
    services.retain(|service| !service.is_empty());
    if services.is_empty() {
        return "the workload is a single container and has no services".to_owned();
    }
    let services = services.join(", ");
    if wanted.is_empty() {
        return format!("the project has multiple services; specify one of {services}");
    }
    format!("service {wanted} is not running; the project's running services are {services}")
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use postroad_cluster::workload::lease::claimant::Cause;
    use postroad_core::time::MonotonicTime;

    use super::*;
    use crate::ports::fence::HeldProject;

    fn deadline(until: u64) -> Deadline {
        Deadline { until: MonotonicTime(until), grace: Duration::ZERO, kill: Duration::ZERO }
    }

    #[test]
    fn a_replica_is_launching_until_it_has_started_or_ended() {
        let stopped = ReplicaEnd { cause: Cause::Kept, failure: None, kill: None };
        for (transitions, is_launching, has_started, has_ended) in [
            ("", false, false, false),
            ("launch", true, false, false),
            ("launch launch", true, false, false),
            ("launch start", false, true, false),
            ("launch end", false, false, true),
            ("launch start end", false, true, true),
            ("start", false, true, false),
            ("end", false, false, true),
            ("project", false, true, false),
            ("project service", true, true, false),
            ("project service end", false, true, true),
        ] {
            let mut state = State::new(deadline(10), false);
            for transition in transitions.split_whitespace() {
                match transition {
                    "launch" => state.launch(),
                    "start" => state.start(Vec::new()),
                    "project" => state.start_project(Project::new(&HeldProject::default(), String::new())),
                    "service" => state.project.as_mut().unwrap().is_launching = true,
                    _ => state.end(stopped.clone()),
                }
            }
            assert_eq!(state.is_launching(), is_launching, "{transitions}");
            assert_eq!(state.has_started(), has_started, "{transitions}");
            assert_eq!(state.ended().is_some(), has_ended, "{transitions}");
        }
    }

    #[test]
    fn latest_order_of_each_kind_is_queued_until_the_keeper_is_ready() {
        let extend = |until| Order::Extend(deadline(until));
        for (orders, expected, until) in [
            (vec![extend(20), Order::Stop, extend(30)], vec![extend(30), Order::Stop], Some(30)),
            (vec![extend(30), extend(20)], vec![extend(30)], Some(30)),
            (vec![extend(5)], vec![], Some(10)),
            (vec![Order::Release, extend(20)], vec![Order::Release], None),
            (vec![Order::Stop, Order::Kill, Order::Stop], vec![Order::Stop, Order::Kill], Some(10)),
        ] {
            let mut state = State::new(deadline(10), false);
            for order in &orders {
                state.apply_order(*order);
            }
            assert!(matches!(&state.keeper, Keeper::Awaited(waiting) if *waiting == expected), "{orders:?}");
            assert_eq!(state.deadline, until.map(deadline), "{orders:?}");
            assert_eq!(state.is_stop_requested, orders.contains(&Order::Stop), "{orders:?}");
        }
    }
}
