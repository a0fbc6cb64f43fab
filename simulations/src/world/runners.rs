//! Which hosts run workloads, and by which drivers.

use std::sync::Arc;

use postroad_actors::{ports::replica::ReplicaRunner, workload::kinds::KindRunner};

use super::{SimHost, World};
use crate::replicas::{SimEngines, SimReplicas};

impl World {
    /// Lets a host run workloads; in force from its next start on.
    pub fn run_workloads(&mut self, index: usize) {
        self.hosts[index].runs_workloads = true;
    }

    /// The same, and gives it a container engine.
    pub fn run_containers(&mut self, index: usize) {
        self.run_workloads(index);
        self.hosts[index].has_engine = true;
    }
}

impl SimHost {
    /// The runner for a node that is starting on the host's present network.
    pub(super) fn runner(&self, replicas: &SimReplicas, engines: &SimEngines) -> Option<Arc<dyn ReplicaRunner>> {
        if !self.runs_workloads {
            return None;
        }
        let processes = Arc::new(replicas.on(self.host, self.clock.clone(), self.applications.clone()));
        if !self.has_engine {
            return Some(processes);
        }
        let containers = Arc::new(engines.on(self.host, self.clock.clone(), self.applications.clone()));
        Some(Arc::new(KindRunner { processes, containers }))
    }
}
