//! Configures which hosts run workloads, with which drivers, and with how much capacity.

use std::sync::Arc;

use postroad_actors::{
    ports::{replica::ReplicaRunner, resources::ResourceMeter},
    workload::kinds::KindRunner,
};
use postroad_cluster::{
    relays::shedding::Resources,
    workload::view::{Amount, Capacity},
};
use postroad_core::time::MonotonicTime;

use super::{SimHost, World};
use crate::replicas::{SimEngines, SimReplicas};

/// An idle host of this size.
#[derive(Debug)]
struct HostSize(Amount);

impl ResourceMeter for HostSize {
    fn measure(&self, _now: MonotonicTime) -> Option<Resources> {
        None
    }

    fn host(&self) -> Option<Capacity> {
        Some(Capacity { total: self.0, taken: Amount::default() })
    }
}

impl World {
    /// Sets how much memory a host has for replicas. Takes effect at the next start.
    #[doc(hidden)]
    pub fn set_memory(&mut self, index: usize, memory_bytes: u64) {
        self.meter(index, Arc::new(HostSize(Amount { memory_bytes, cpu_percent: 400 })));
    }

    /// Lets a host run workloads. Takes effect at the next start.
    pub fn run_workloads(&mut self, index: usize) {
        self.hosts[index].runs_workloads = true;
    }

    /// Lets a host run workloads, and gives it a container engine.
    pub fn run_containers(&mut self, index: usize) {
        self.run_workloads(index);
        self.hosts[index].has_engine = true;
    }
}

impl SimHost {
    /// Returns the runner for a node that is starting on the host's current network.
    pub(super) fn runner(&self, replicas: &SimReplicas, engines: &SimEngines) -> Option<Arc<dyn ReplicaRunner>> {
        if !self.runs_workloads {
            return None;
        }
        let processes =
            Arc::new(replicas.on(self.host, self.clock.clone(), self.applications.clone(), Arc::new(engines.clone())));
        if !self.has_engine {
            return Some(processes);
        }
        let containers = Arc::new(engines.on(self.host, self.clock.clone(), self.applications.clone()));
        Some(Arc::new(KindRunner { processes, containers }))
    }
}
