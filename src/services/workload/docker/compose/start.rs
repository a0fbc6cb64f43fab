//! Starts all of a project's containers in `depends_on` order, for callers of `Engine::start`. A node instead starts
//! them one service at a time.
//!
//! The Compose tool's own `start` is not safe to retry after a lost response, because it would rerun a finished
//! migration.

use std::time::Duration;

use futures_util::future::try_join_all;
use postroad_actors::ports::{
    engine::{Container, ContainerState, EngineError, ReplicaId, Selection},
    services::Condition,
};
use postroad_cluster::printable::some;
use serde_json::Value;
use tokio::time::{Instant, sleep};

use crate::workload::docker::{
    client::{Client, escaped},
    definition::{
        contents::{Contents, Project, member, members},
        setup::Setup,
    },
    inspect,
    names::Names,
};

/// How long services may wait for their dependencies. This allows for a migration, but expires before a rollout counts
/// as stalled.
const START_TIMEOUT: Duration = Duration::from_mins(10);

/// The interval for polling a dependency. It starts low and doubles, because most waits are short.
const PAUSE_MIN: Duration = Duration::from_millis(50);
const PAUSE_MAX: Duration = Duration::from_secs(1);

/// Starts each of a project's containers that has never been started, as soon as its dependencies allow.
///
/// # Errors
/// Fails if the engine fails, or if a dependency fails or takes too long.
pub async fn start(client: &Client, names: &Names, setup: &Setup<'_>) -> Result<(), EngineError> {
    let Contents::Project(project) = setup.contents()? else {
        return Err(EngineError::refused("the workload is not a Compose project"));
    };
    let replica = ReplicaId { workload: setup.plan.workload.clone(), epoch: setup.epoch };
    let deadline = Instant::now() + START_TIMEOUT;
    let mut pause = PAUSE_MIN;
    loop {
        let containers = inspect::containers(client, names, Selection::Replica(replica.clone())).await?;
        let due = startable(&project, &containers).map_err(EngineError::refused)?;
        let waiting: Vec<&Container> =
            containers.iter().filter(|container| container.state == ContainerState::Created).collect();
        let paths: Vec<String> =
            due.iter().map(|container| format!("/containers/{}/start", escaped(&container.id))).collect();
        try_join_all(paths.iter().map(|path| client.post(path, &Value::Null))).await?;
        if due.len() == waiting.len() {
            return Ok(());
        }
        if Instant::now() >= deadline {
            let services = some(waiting.iter().map(|container| &container.service));
            let minutes = START_TIMEOUT.as_secs() / 60;
            return Err(EngineError::refused(format!(
                "{services} timed out after waiting {minutes} minutes for other services"
            )));
        }
        if due.is_empty() {
            sleep(pause).await;
            pause = (pause * 2).min(PAUSE_MAX);
        } else {
            pause = PAUSE_MIN;
        }
    }
}

/// Returns the containers that can start now, or the reason why one of them can never start.
pub(super) fn startable<'a>(project: &Project, containers: &'a [Container]) -> Result<Vec<&'a Container>, String> {
    let mut due = Vec::new();
    for container in containers.iter().filter(|container| container.state == ContainerState::Created) {
        let needs =
            project.services.get(&container.service).map_or(&Value::Null, |service| member(service, "depends_on"));
        let mut is_due = true;
        for (service, need) in members(needs) {
            for other in containers.iter().filter(|other| other.service == *service) {
                match Condition::parse(need["condition"].as_str().unwrap_or_default()).is_met(other) {
                    Ok(is_met) => is_due &= is_met,
                    Err(_) if need["required"] == false => {}
                    Err(reason) => {
                        return Err(format!("the service {service} {reason}, so {} cannot start", container.service));
                    }
                }
            }
        }
        if is_due {
            due.push(container);
        }
    }
    Ok(due)
}
