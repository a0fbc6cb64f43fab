//! The replica runner for a host with a container engine. It dispatches to the process or container driver, depending
//! on the workload's kind.

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::Arc,
};

use postroad_cluster::{id::Name, workload::record::ProgramSpec};

use crate::ports::{
    command::CommandFuture,
    data::{DataHost, Pending},
    driver::ContainerDriver,
    engine::WakeFuture,
    one_off::{OneOff, OneOffStart},
    replica::{FindFuture, OutputFuture, OutputPlace, ReplicaHandle, ReplicaRunner, ReplicaStart, TimedOutputFuture},
};

/// Runs both processes and containers.
#[derive(Debug)]
pub struct KindRunner {
    pub processes: Arc<dyn ReplicaRunner>,
    pub containers: Arc<dyn ContainerDriver>,
}

impl ReplicaRunner for KindRunner {
    fn is_host(&self) -> bool {
        self.processes.is_host()
    }

    fn is_root(&self) -> bool {
        self.processes.is_root()
    }

    fn start(&self, replica: ReplicaStart) -> Arc<dyn ReplicaHandle> {
        if replica.program.workload_kind().needs_engine() {
            self.containers.start(replica)
        } else {
            self.processes.start(replica)
        }
    }

    fn find_obstacle(&self, process: ProgramSpec) -> Pending<Option<String>> {
        self.processes.find_obstacle(process)
    }

    fn listening_sockets(&self, ports: &BTreeSet<u16>) -> BTreeMap<u16, u64> {
        self.processes.listening_sockets(ports)
    }

    fn open_one_off(&self, start: OneOffStart) -> CommandFuture<OneOff> {
        if start.own.program.workload_kind().needs_engine() {
            self.containers.open_one_off(start)
        } else {
            self.processes.open_one_off(start)
        }
    }

    /// Both kinds write their output to the same file.
    fn write_output(&self, workload: &Name, lines: Vec<String>) -> WakeFuture {
        self.processes.write_output(workload, lines)
    }

    fn find(&self) -> FindFuture {
        let processes = self.processes.find();
        let containers = self.containers.find();
        Box::pin(async move {
            let mut found = processes.await?;
            found.extend(containers.await?);
            Ok(found)
        })
    }

    fn output(&self, workload: &Name, after: Option<u64>) -> OutputFuture {
        let processes = self.processes.output(workload, after);
        let containers = self.containers.output(workload, after);
        Box::pin(async move {
            match processes.await? {
                Some(part) => Ok(Some(part)),
                None => containers.await,
            }
        })
    }

    fn timed_output(&self, workload: &Name, place: OutputPlace) -> TimedOutputFuture {
        self.processes.timed_output(workload, place)
    }

    fn data(&self) -> Option<Arc<dyn DataHost>> {
        self.containers.data().or_else(|| self.processes.data())
    }

    fn containers(&self) -> Option<Arc<dyn ContainerDriver>> {
        Some(Arc::clone(&self.containers))
    }
}
