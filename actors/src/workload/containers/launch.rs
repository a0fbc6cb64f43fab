//! How the containers of a replica come to run behind an open gate.
//!
//! A call that has timed out may be carried out later. So each attempt begins again with the creation, which finds what
//! is there, and only the gate decides whether a late start still runs anything.

use std::{collections::BTreeMap, convert::Infallible, sync::Arc, time::Duration};

use postroad_cluster::{id::Name, workload::record::ProgramSpec};
use tokio::task::JoinSet;

use super::{host::Host, replica::Replica};
use crate::ports::{
    driver::ContainerSetup,
    engine::{Container, ContainerPlan, ContainerState, EngineError, EngineErrorKind, Gate, Selection},
    fence::{FenceHandle, FirstProcess},
};

/// How long the engine may go on calling a container running that its keeper cannot hold. One that has merely exited
/// is reported as such within a second, also on a busy host.
pub(super) const UNHELD_MAX: Duration = Duration::from_secs(5);

pub(in crate::workload) fn plan(workload: Name, program: ProgramSpec, setup: &ContainerSetup) -> ContainerPlan {
    ContainerPlan {
        workload,
        program,
        definition: setup.definition.clone(),
        secrets: Vec::new(),
        hosts: setup.links.plain_hosts(),
        aliases: setup.links.alias_hosts(),
        neighbors: setup.neighbors.clone(),
        has_original: setup.original.is_some(),
        original: setup.original.as_ref().map(|view| view.original.clone()),
        data: setup.data.clone(),
    }
}

pub(super) fn first_process(container: &Container) -> Option<FirstProcess> {
    Some(FirstProcess {
        container: container.id.clone(),
        pid: container.pid()?,
        stop_signal: container.stop_signal.clone(),
        is_one_off: container.is_one_off,
    })
}

/// How people know a container.
fn called(container: &Container) -> String {
    if container.service.is_empty() { "its container".to_owned() } else { format!("its service {}", container.service) }
}

/// Why a container has ended its replica, if the engine knows that it has.
pub(super) fn exit(container: &Container) -> Option<String> {
    match container.state {
        ContainerState::Exited { status: 0, .. } if container.is_one_off => None,
        ContainerState::Exited { is_out_of_memory: true, .. } => {
            Some(format!("{} ran out of memory, and the kernel killed it", called(container)))
        }
        ContainerState::Exited { status, .. } => {
            Some(format!("{} stopped with exit status {status}", called(container)))
        }
        _ => None,
    }
}

/// Keeps a replica's network and output in step with its containers.
pub(super) struct Observer<'a> {
    pub(super) host: &'a Host,
    pub(super) replica: &'a Replica,
    selections: Vec<Selection>,
    /// For each container that has started: the process that it was seen with, and the task that copies its output.
    recorders: BTreeMap<String, (Option<u32>, JoinSet<()>)>,
}

impl<'a> Observer<'a> {
    pub(super) const fn new(host: &'a Host, replica: &'a Replica, selections: Vec<Selection>) -> Self {
        Self { host, replica, selections, recorders: BTreeMap::new() }
    }

    pub(super) async fn look(&mut self) -> Result<Vec<Container>, EngineError> {
        let mut containers = Vec::new();
        for selection in &self.selections {
            containers.extend(self.host.engine.inspect(selection.clone()).await?);
        }
        self.note(&containers);
        Ok(containers)
    }

    pub(super) fn note(&mut self, containers: &[Container]) {
        let started: Vec<Container> =
            containers.iter().filter(|it| it.state != ContainerState::Created).cloned().collect();
        // A service may wait for minutes, and its start is announced.
        let has_services = self.replica.state().project.is_some();
        self.replica.network.enter(if has_services { &started } else { containers });
        self.recorders.retain(|id, _| containers.iter().any(|container| container.id == *id));
        for container in started {
            let (id, pid) = (container.id.clone(), container.pid());
            if self.recorders.get(&id).is_none_or(|(known, _)| pid.is_some() && pid != *known) {
                let mut recorder = JoinSet::new();
                recorder.spawn(self.host.engine.record_output(self.replica.id.workload.clone(), container));
                self.recorders.insert(id, (pid, recorder));
            }
        }
    }

    /// A container is about to start again, and may have exited before the next look.
    pub(super) fn forget(&mut self, container: &str) {
        self.recorders.remove(container);
    }

    /// Completes when a container has stopped, and all its output is recorded.
    pub(super) async fn drained_of(&mut self, container: &str) {
        if let Some((_, recorder)) = self.recorders.get_mut(container) {
            recorder.join_next().await;
        }
    }

    /// The same for all.
    pub(super) async fn drained(&mut self) {
        for (_, recorder) in self.recorders.values_mut() {
            recorder.join_next().await;
        }
    }
}

/// Why a replica will never run.
pub(super) enum Refusal {
    Failed(String),
    /// A container runs where its keeper cannot reach it.
    Unfenced(String),
    /// It has stopped for a reason that is no fault of its revision.
    Abandoned(String),
}

/// The start of one replica.
pub(super) struct Launch<'a, 'b> {
    pub(super) observer: &'b mut Observer<'a>,
    pub(super) keeper: &'b dyn FenceHandle,
    pub(super) plan: Arc<ContainerPlan>,
    pub(super) gate: Gate,
}

impl Launch<'_, '_> {
    /// Tries until the containers run or are refused. The replica's end bounds this.
    pub(super) async fn run(mut self) -> Result<Vec<Container>, Refusal> {
        let (host, replica) = (self.observer.host, self.observer.replica);
        let mut pauses = host.pauses();
        loop {
            match self.attempt().await {
                Ok(outcome) => return outcome,
                // An image that somebody has pruned comes back with the next preparation.
                Err(error) if error.is_transient() || error.kind == EngineErrorKind::Missing => {
                    replica.change(|state| state.delay = Some(error.message));
                }
                Err(error) => return Err(Refusal::Failed(format!("it could not be started: {error}"))),
            }
            pauses.pause().await;
        }
    }

    async fn attempt(&mut self) -> Result<Result<Vec<Container>, Refusal>, EngineError> {
        let (host, replica) = (self.observer.host, self.observer.replica);
        host.engine.create(Arc::clone(&self.plan), replica.id.epoch, self.gate.clone()).await?;
        replica.change(|state| state.is_launched = true);
        replica.network.expect(&self.gate);
        let starting = host.engine.start(Arc::clone(&self.plan), replica.id.epoch, self.gate.clone());
        tokio::select! {
            biased;
            started = starting => started?,
            never = self.hold_as_they_start() => match never {},
        }
        let (mut pauses, give_up) = (host.pauses(), host.clock.now().saturating_add(UNHELD_MAX));
        loop {
            let (containers, unheld) = self.hold().await?;
            if let Some(exit) = containers.iter().find_map(exit) {
                return Ok(Err(Refusal::Failed(exit)));
            }
            if containers.is_empty() || containers.iter().any(|it| it.state == ContainerState::Created) {
                return Err(EngineError::unavailable("the engine has not started all of its containers"));
            }
            match unheld {
                None => return Ok(Ok(containers)),
                Some(why) if host.clock.now() >= give_up => return Ok(Err(Refusal::Unfenced(why))),
                Some(_) => pauses.pause().await,
            }
        }
    }

    /// A project's start may wait minutes for a service, and the answer to any start may be lost.
    async fn hold_as_they_start(&mut self) -> Infallible {
        let mut changed = self.observer.host.engine.changed();
        loop {
            changed.await;
            changed = self.observer.host.engine.changed();
            // The look after the start makes up for this one.
            let _ = self.hold().await;
        }
    }

    /// Has the keeper hold what runs. Returns the containers, and why one that may be running is not held.
    async fn hold(&mut self) -> Result<(Vec<Container>, Option<String>), EngineError> {
        let (containers, mut unheld) = (self.observer.look().await?, None);
        for container in &containers {
            let held = match (first_process(container), &container.state) {
                (Some(process), _) => self.keeper.hold(process).await,
                (None, ContainerState::Other(state)) if !container.is_one_off => Err(format!("its state is {state}")),
                (None, _) => Ok(()),
            };
            if let Err(why) = held {
                unheld = Some(format!("the keeper cannot hold {}: {why}", called(container)));
            }
        }
        Ok((containers, unheld))
    }
}
