//! Inspects a replica's containers, and keeps the replica's network and output recording in sync with them.

use std::collections::BTreeMap;

use tokio::task::JoinSet;

use super::{host::Host, replica::Replica};
use crate::ports::engine::{Container, ContainerState, EngineError, Selection};

pub(super) struct Observer<'a> {
    pub(super) host: &'a Host,
    pub(super) replica: &'a Replica,
    /// Which containers belong to the replica.
    selections: Vec<Selection>,
    /// One recorder per started container, by container ID.
    recorders: BTreeMap<String, Recorder>,
}

/// Copies the output of one run of a container, until it is dropped.
struct Recorder {
    /// The PID of the container's init process in that run. `None` if the container had already exited when it was
    /// first inspected.
    pid: Option<u32>,
    task: JoinSet<()>,
}

impl<'a> Observer<'a> {
    pub(super) const fn new(host: &'a Host, replica: &'a Replica, selections: Vec<Selection>) -> Self {
        Self { host, replica, selections, recorders: BTreeMap::new() }
    }

    /// Queries the engine for the containers and records them.
    pub(super) async fn inspect(&mut self) -> Result<Vec<Container>, EngineError> {
        let mut containers = Vec::new();
        for selection in &self.selections {
            containers.extend(self.host.engine.inspect(selection.clone()).await?);
        }
        self.note(&containers);
        Ok(containers)
    }

    /// Reports these containers to the replica's network, and starts recording the output of those that have started.
    pub(super) fn note(&mut self, containers: &[Container]) {
        let started: Vec<Container> =
            containers.iter().filter(|container| container.state != ContainerState::Created).cloned().collect();
        // Leave out a project's unstarted containers, because a service may wait minutes for its start. The project's
        // loop notifies the network just before it starts them.
        let has_services = self.replica.state().project.is_some();
        self.replica.network.enter(if has_services { &started } else { containers });
        self.recorders.retain(|id, _| containers.iter().any(|container| container.id == *id));
        for container in started {
            let id = container.id.clone();
            let pid = container.pid();
            let is_new_run = self.recorders.get(&id).is_none_or(|recorder| pid.is_some() && pid != recorder.pid);
            if is_new_run {
                let mut task = JoinSet::new();
                task.spawn(self.host.engine.record_output(self.replica.id.workload.clone(), container));
                self.recorders.insert(id, Recorder { pid, task });
            }
        }
    }

    /// Drops the recorder of a container that is about to restart. This ensures that the next run is recorded, even if
    /// it has already exited by the next inspection.
    pub(super) fn forget(&mut self, container: &str) {
        self.recorders.remove(container);
    }

    /// Completes when a container has stopped, and all its output is recorded.
    pub(super) async fn output_recorded(&mut self, container: &str) {
        if let Some(recorder) = self.recorders.get_mut(container) {
            recorder.task.join_next().await;
        }
    }

    /// Completes when all containers have stopped, and all their output is recorded.
    pub(super) async fn all_output_recorded(&mut self) {
        for recorder in self.recorders.values_mut() {
            recorder.task.join_next().await;
        }
    }
}
