//! Creates and starts a replica's containers, and registers them with the keeper.
//!
//! The engine may still execute a call after it has timed out. Each attempt therefore starts over with the creation
//! step, which finds existing containers. A late start is safe, because it fails once the keeper has removed the gate
//! directory that the containers mount.

use std::{convert::Infallible, sync::Arc, time::Duration};

use postroad_cluster::{id::Name, workload::record::ProgramSpec};

use super::{foreign::Guard, observer::Observer, replica_state::State};
use crate::ports::{
    driver::ContainerSetup,
    engine::{Container, ContainerPlan, ContainerState, EngineError, EngineErrorKind, Gate},
    fence::{FenceHandle, FirstProcess},
};

/// How long to retry registering a container with the keeper while the engine reports it as running. Registration also
/// fails if the container has just exited, but the engine reports that within a second, even on a busy host.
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

/// How messages refer to a container.
fn called(container: &Container) -> String {
    if container.service.is_empty() { "its container".to_owned() } else { format!("its service {}", container.service) }
}

/// Why a container ended its replica, if the engine knows that it did.
pub(super) fn exit_reason(container: &Container) -> Option<String> {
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

/// Whether a create or start call that failed with this error should be retried. An image that someone pruned is
/// fetched again by the next preparation.
pub(super) fn is_worth_retrying(error: &EngineError) -> bool {
    error.is_transient() || error.kind == EngineErrorKind::Missing
}

/// Why the node aborts a replica.
pub(super) enum Refusal {
    /// The engine rejected its containers, or one of them exited.
    Failed(String),
    /// A container may be running, but could not be registered with the keeper.
    Unfenced(String),
    /// It stopped for a reason that is not its revision's fault.
    Abandoned(String),
}

/// The start of one replica.
pub(super) struct Launch<'a, 'b> {
    pub(super) observer: &'b mut Observer<'a>,
    pub(super) keeper: &'b dyn FenceHandle,
    pub(super) plan: Arc<ContainerPlan>,
    pub(super) gate: Gate,
}

/// The outcome of an attempt in which no engine call failed.
enum Attempt {
    /// The containers are running and registered with the keeper.
    Running(Vec<Container>),
    GiveUp(Refusal),
}

impl Launch<'_, '_> {
    /// Retries until the containers are running or rejected. The caller drops this future when the replica ends.
    pub(super) async fn run(mut self) -> Result<Vec<Container>, Refusal> {
        let host = self.observer.host;
        let replica = self.observer.replica;
        let mut backoff = host.backoff();
        loop {
            match self.attempt().await {
                Ok(Attempt::Running(containers)) => return Ok(containers),
                Ok(Attempt::GiveUp(refusal)) => return Err(refusal),
                Err(error) if is_worth_retrying(&error) => replica.note_delay(&error),
                Err(error) => return Err(Refusal::Failed(format!("it could not be started: {error}"))),
            }
            backoff.pause().await;
        }
    }

    async fn attempt(&mut self) -> Result<Attempt, EngineError> {
        let host = self.observer.host;
        let replica = self.observer.replica;
        host.engine.create(Arc::clone(&self.plan), replica.id.epoch, self.gate.clone()).await?;
        // The guard recognizes a duplicate by comparing it with the new container, so this must follow the creation.
        Guard::new(host, replica, Vec::new()).check().await?;
        replica.change(State::launch);
        replica.network.expect(&self.gate);
        let starting = host.engine.start(Arc::clone(&self.plan), replica.id.epoch, self.gate.clone());
        tokio::select! {
            biased;
            started = starting => started?,
            never = self.hold_as_they_start() => match never {},
        }

        let mut backoff = host.backoff();
        let give_up_at = host.clock.now().saturating_add(UNHELD_MAX);
        loop {
            let (containers, unheld) = self.inspect_and_hold().await?;
            if let Some(reason) = containers.iter().find_map(exit_reason) {
                return Ok(Attempt::GiveUp(Refusal::Failed(reason)));
            }
            if containers.is_empty() || containers.iter().any(|container| container.state == ContainerState::Created) {
                return Err(EngineError::unavailable("the engine has not started all of its containers"));
            }
            let Some(reason) = unheld else { return Ok(Attempt::Running(containers)) };
            if host.clock.now() >= give_up_at {
                return Ok(Attempt::GiveUp(Refusal::Unfenced(reason)));
            }
            backoff.pause().await;
        }
    }

    /// Registers containers with the keeper while the start call is still pending. One service of a project may take
    /// minutes to start, and the response to any start call may be lost.
    async fn hold_as_they_start(&mut self) -> Infallible {
        let mut changed = self.observer.host.engine.changed();
        loop {
            changed.await;
            changed = self.observer.host.engine.changed();
            // If this fails, the inspection after the start call registers the containers.
            let _ = self.inspect_and_hold().await;
        }
    }

    /// Inspects the containers, and registers the running ones with the keeper. Returns the containers, plus an error
    /// message if a container that may be running could not be registered.
    async fn inspect_and_hold(&mut self) -> Result<(Vec<Container>, Option<String>), EngineError> {
        let containers = self.observer.inspect().await?;
        let mut unheld = None;
        for container in &containers {
            let held = match (first_process(container), &container.state) {
                (Some(process), _) => self.keeper.hold(process).await,
                (None, ContainerState::Other(state)) if !container.is_one_off => Err(format!("its state is {state}")),
                (None, _) => Ok(()),
            };
            if let Err(reason) = held {
                unheld = Some(format!("the keeper cannot supervise {}: {reason}", called(container)));
            }
        }
        Ok((containers, unheld))
    }
}
