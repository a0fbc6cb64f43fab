//! Creates the runner for workload replicas.

use std::sync::Arc;

use postroad_actors::{
    ports::replica::ReplicaRunner,
    workload::{containers::ContainerRunner, kinds::KindRunner},
};
use postroad_core::time::Clock;
use postroad_host::{config::Config, output::errors::Failure};
use postroad_services::workload::{
    docker::{engine::SystemEngine, fence::SystemFence},
    runner::SystemReplicaRunner,
};

/// Returns the runner, and its container engine if there is one. A node that does not run workloads needs a runner too:
/// it may have run replicas earlier, and a control node calls restic through the runner.
pub(super) fn open(
    config: &Config,
    clock: Arc<dyn Clock>,
) -> Result<(Arc<dyn ReplicaRunner>, Option<SystemEngine>), Failure> {
    let data = &config.node.data;
    let is_host = config.workload.run;
    let processes = SystemReplicaRunner::open(data, is_host)?.allowing(config.workload.users.clone());
    let Some(socket) = config.workload.engine.clone().filter(|_| is_host) else {
        return Ok((Arc::new(processes), None));
    };
    let engine = SystemEngine::open(data, socket, &config.workload)?;
    let fence = SystemFence::open(data)?;
    let processes = Arc::new(processes.with_volumes_of(engine.clone()));
    let containers = Arc::new(ContainerRunner::new(Arc::new(engine.clone()), Arc::new(fence), clock));
    Ok((Arc::new(KindRunner { processes, containers }), Some(engine)))
}
