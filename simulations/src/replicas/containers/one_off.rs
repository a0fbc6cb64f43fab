//! One-off containers on a simulated engine.

use std::sync::Arc;

use postroad_actors::ports::{
    command::{CommandFuture, StartedCommand},
    engine::{ContainerPlan, ContainerState, EngineError, OneOffContainer, ReplicaId},
};
use tokio::time::sleep;

use super::{Machine, SimEngines, Truth, digests};
use crate::{
    network::Host,
    replicas::{
        SimProgram,
        one_off::{Awaited, duration_and_status, started},
    },
};

pub(super) fn start(
    engines: &SimEngines,
    truth: &mut Truth,
    host: Host,
    plan: &ContainerPlan,
    wanted: OneOffContainer,
) -> Result<(String, StartedCommand), EngineError> {
    let OneOffContainer { name: epoch, request, .. } = wanted;
    let replica = ReplicaId { workload: plan.workload.clone(), epoch };
    let machine = truth.machine(host);
    if !digests(&plan.program).all(|digest| machine.images.contains_key(&digest)) {
        truth.unprepared.push(format!("the one-off {replica:?} was asked to start on {host:?} without its image"));
        return Err(EngineError::refused("the engine has no such image"));
    }
    let is_leased = machine.keepers.get(&replica).filter(|keeper| keeper.is_open).map(|keeper| keeper.is_leased);
    let is_leased = is_leased.ok_or_else(|| EngineError::refused("the source of a mount does not exist"))?;
    let service = plan.program.containers.as_ref().map_or("", |spec| spec.service.as_str());
    let id = truth.create(host, &plan.workload, Some(epoch), &plan.program, service);
    let version = SimProgram::of(&SimProgram::command_of(&plan.program)).version;
    truth.machine(host).containers.entry(id.clone()).and_modify(|container| {
        container.is_leased = is_leased;
        container.command = SimProgram::good(&format!("{version} once"), None).command();
    });
    engines.begin(truth, host, &id);

    let (takes, status) = duration_and_status(&request.words);
    let own = engines.clone();
    let container = id.clone();
    tokio::spawn(async move {
        sleep(takes).await;
        own.change(|truth| truth.halt(host, &container, status));
    });
    let engines = engines.clone();
    let container = id.clone();
    let ended = move || -> CommandFuture<i32> {
        let engines = engines.clone();
        let container = container.clone();
        let status =
            move |machine: &Machine| match machine.containers.get(&container).map(|container| &container.seen.state) {
                Some(ContainerState::Exited { status, .. }) => Some(Ok(*status)),
                Some(_) => None,
                None => Some(Err("its container is removed".to_owned())),
            };
        Box::pin(async move { engines.until(host, status).await })
    };
    Ok((id, started(&version, Arc::new(Awaited(ended)))))
}
