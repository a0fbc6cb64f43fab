//! The replica state that a worker passes to the next worker, in addition to what the keepers know. The next worker may
//! run another release, so fields may only be added, and each needs a default.

use std::collections::BTreeSet;

use postroad_cluster::{
    id::{Name, Version},
    workload::{
        check_plan::CheckPlan,
        checker::{Progress, Remedy, Stage},
        lease::{Epoch, keeper::Order},
        record::ProgramSpec,
    },
};
use postroad_core::{collect::Collect, time::WallTime};
use postroad_runtime::locks::lock;
use serde::{Deserialize, Serialize};

use super::{Replicas, RunningReplica};
use crate::{
    addresses,
    ports::{driver::ContainerHandle, engine::Container},
};

/// The notes on one workload.
#[derive(Default, Serialize, Deserialize)]
#[serde(default)]
pub(in crate::workload) struct Notes {
    replicas: Vec<ReplicaNotes>,
    starts: u32,
    failure: Option<(Version, WallTime, String)>,
    kill: Option<(WallTime, String)>,
}

#[derive(Default, Serialize, Deserialize)]
#[serde(default)]
struct ReplicaNotes {
    epoch: Epoch,
    /// These are passed on because, during a rollout, the node's snapshot has the program, the check and the port of
    /// only the next revision.
    program: ProgramSpec,
    check: Option<CheckPlan>,
    port: Option<u16>,
    avoids_loopback: bool,
    unserved_address: Option<String>,
    serves: bool,
    is_ending: bool,
    remedy: Option<Remedy>,
    reloaded: Version,
    progress: Option<Progress>,
    containers: Vec<Container>,
}

impl ReplicaNotes {
    fn from_replica(replica: RunningReplica, checked: Option<&Progress>) -> Self {
        let progress = replica.progress.or_else(|| checked.filter(|checked| checked.epoch == replica.epoch).cloned());
        Self {
            epoch: replica.epoch,
            program: (*replica.program).clone(),
            check: replica.check,
            port: replica.port,
            avoids_loopback: replica.avoids_loopback,
            unserved_address: replica.unserved_address,
            serves: replica.serves,
            // Also consult the checker, because its decision to stop the replica is applied only after the replica's
            // output has been read.
            is_ending: replica.is_ending || progress.as_ref().is_some_and(|progress| progress.stage == Stage::Ending),
            remedy: replica.remedy,
            reloaded: replica.reloaded,
            progress,
            containers: replica.handle.containers().map_or_default(ContainerHandle::last_seen),
        }
    }

    fn apply(self, replica: &mut RunningReplica) {
        if let Some(containers) = replica.handle.containers() {
            containers.set_program(&self.program);
            containers.set_last_seen(self.containers);
        }
        replica.program = self.program.into();
        replica.check = self.check;
        replica.port = self.port;
        replica.avoids_loopback = self.avoids_loopback;
        replica.unserved_address = self.unserved_address;
        replica.serves = self.serves;
        replica.is_found = self.serves;
        replica.is_ending = self.is_ending;
        replica.remedy = self.remedy;
        replica.reloaded = self.reloaded;
        replica.progress = self.progress;
    }
}

impl Replicas {
    /// The workloads that have or had a replica here.
    pub(in crate::workload) fn known(&self) -> BTreeSet<Name> {
        let mut known: BTreeSet<Name> = self.running().into_iter().collect_set();
        known.extend(lock(&self.usage).keys().cloned());
        known.extend(lock(&self.kills).keys().cloned());
        known
    }

    pub(in crate::workload) fn notes(&self, workload: &Name) -> Notes {
        let checker = addresses::checker(&self.node.registry, workload).and_then(|checker| checker.published());
        let checked = checker.and_then(|(checker, _)| checker.progress());
        let replicas = self
            .both(workload)
            .into_iter()
            .map(|replica| ReplicaNotes::from_replica(replica, checked.as_ref()))
            .collect();
        // Take one lock at a time, because reports take them in a different order.
        let starts = lock(&self.usage).get(workload).map_or(0, |usage| usage.starts);
        let failure = lock(&self.failures).get(workload).cloned();
        let kill = lock(&self.kills).get(workload).cloned();
        Notes { replicas, starts, failure, kill }
    }

    /// Applies the previous worker's notes, before any actor runs. Only the keepers determine which replicas exist.
    pub(in crate::workload) fn inherit(&self, workload: &Name, notes: Notes) {
        for replica in notes.replicas {
            self.update(workload, replica.epoch, |found| replica.apply(found));
        }
        // The previous worker's stop order may not have reached the keeper, and repeating it is harmless.
        if let Some(replica) = self.get(workload).filter(|replica| replica.is_ending) {
            replica.handle.order(Order::Stop);
        }
        lock(&self.usage).entry(workload.clone()).or_default().starts = notes.starts;
        lock(&self.failures).extend(notes.failure.map(|failure| (workload.clone(), failure)));
        lock(&self.kills).extend(notes.kill.map(|kill| (workload.clone(), kill)));
    }
}
