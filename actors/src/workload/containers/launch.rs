//! How the containers of a replica come to run behind an open gate.
//!
//! A call that has timed out may be carried out later. So each attempt begins again with the creation, which finds what
//! is there, and only the gate decides whether a late start still runs anything.

use std::{convert::Infallible, sync::Arc, time::Duration};

use postroad_cluster::{id::Name, workload::record::ProgramSpec};

use super::{observer::Observer, replica_state::State};
use crate::ports::{
    driver::ContainerSetup,
    engine::{Container, ContainerPlan, ContainerState, EngineError, EngineErrorKind, Gate},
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

/// What a message calls a container.
fn called(container: &Container) -> String {
    if container.service.is_empty() { "its container".to_owned() } else { format!("its service {}", container.service) }
}

/// Why a container has ended its replica, if the engine knows that it has.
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

/// Whether a creation or a start that has failed with this error is tried again. An image that is missing because
/// somebody has pruned it comes back with the next preparation.
pub(super) fn is_worth_retrying(error: &EngineError) -> bool {
    error.is_transient() || error.kind == EngineErrorKind::Missing
}

/// Why the node gives up a replica.
pub(super) enum Refusal {
    /// The engine has refused its containers, or one of them has exited.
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

/// How an attempt has ended, unless a call to the engine has failed.
enum Attempt {
    /// The containers run, and the keeper holds them.
    Running(Vec<Container>),
    GiveUp(Refusal),
}

impl Launch<'_, '_> {
    /// Tries until the containers run or are refused. The caller drops this when the replica ends.
    pub(super) async fn run(mut self) -> Result<Vec<Container>, Refusal> {
        let host = self.observer.host;
        let replica = self.observer.replica;
        let mut pauses = host.pauses();
        loop {
            match self.attempt().await {
                Ok(Attempt::Running(containers)) => return Ok(containers),
                Ok(Attempt::GiveUp(refusal)) => return Err(refusal),
                Err(error) if is_worth_retrying(&error) => replica.note_delay(&error),
                Err(error) => return Err(Refusal::Failed(format!("it could not be started: {error}"))),
            }
            pauses.pause().await;
        }
    }

    async fn attempt(&mut self) -> Result<Attempt, EngineError> {
        let host = self.observer.host;
        let replica = self.observer.replica;
        host.engine.create(Arc::clone(&self.plan), replica.id.epoch, self.gate.clone()).await?;
        replica.change(State::launch);
        replica.network.expect(&self.gate);
        let starting = host.engine.start(Arc::clone(&self.plan), replica.id.epoch, self.gate.clone());
        tokio::select! {
            biased;
            started = starting => started?,
            never = self.hold_as_they_start() => match never {},
        }

        let mut pauses = host.pauses();
        let give_up_at = host.clock.now().saturating_add(UNHELD_MAX);
        loop {
            let (containers, unheld) = self.inspect_and_hold().await?;
            if let Some(why) = containers.iter().find_map(exit_reason) {
                return Ok(Attempt::GiveUp(Refusal::Failed(why)));
            }
            if containers.is_empty() || containers.iter().any(|container| container.state == ContainerState::Created) {
                return Err(EngineError::unavailable("the engine has not started all of its containers"));
            }
            let Some(why) = unheld else { return Ok(Attempt::Running(containers)) };
            if host.clock.now() >= give_up_at {
                return Ok(Attempt::GiveUp(Refusal::Unfenced(why)));
            }
            pauses.pause().await;
        }
    }

    /// Has the keeper hold containers while their start is still unanswered. The start of a project may wait minutes
    /// for one service, and the answer to any start may be lost.
    async fn hold_as_they_start(&mut self) -> Infallible {
        let mut changed = self.observer.host.engine.changed();
        loop {
            changed.await;
            changed = self.observer.host.engine.changed();
            // If this fails, the inspection after the start makes up for it.
            let _ = self.inspect_and_hold().await;
        }
    }

    /// Asks the engine for the containers, and has the keeper hold those that run. Returns the containers, and the
    /// reason if one that may be running is not held.
    async fn inspect_and_hold(&mut self) -> Result<(Vec<Container>, Option<String>), EngineError> {
        let containers = self.observer.inspect().await?;
        let mut unheld = None;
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
