//! Stops newcomers: containers that someone started in place of a workload's containers, as `docker compose up` does.
//! They have no gate, and may use the same data.

use postroad_cluster::id::Name;

use super::{host::Host, replica::Replica};
use crate::ports::engine::{Container, EngineError, Selection};

/// Stops a newcomer without removing it. Compose stopped the workload's container in order to replace it, so that
/// container is started again.
pub(super) async fn stop(host: &Host, workload: &Name, newcomer: &Container) -> Result<(), EngineError> {
    tracing::warn!(%workload, container = newcomer.name, "stopping a container that has come in the workload's place");
    // Otherwise the engine would start it again at the next boot. Podman cannot change the policy, but must still stop
    // it.
    let _ = host.engine.set_restart_policy(newcomer.id.clone(), "no".to_owned()).await;
    host.engine.stop(newcomer.id.clone()).await?;
    for replica in host.replicas_of(workload) {
        replica.lift_stop(&newcomer.service);
    }
    Ok(())
}

/// Stops the newcomers in the Compose project of a replica's containers.
pub(super) async fn stop_in_project(host: &Host, replica: &Replica) -> Result<(), EngineError> {
    let Some(name) = replica.with_project(|project| project.services.project_name()) else { return Ok(()) };
    for container in host.engine.inspect(Selection::Project(name)).await? {
        if replica.with_project(|project| project.services.has_service(&container.service)) {
            stop(host, &replica.id.workload, &container).await?;
        }
    }
    Ok(())
}
