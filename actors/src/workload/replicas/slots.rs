//! The table of running replicas. A workload has at most one replica on a node, except that a deployment has a second
//! replica during an update.

use std::collections::{BTreeMap, BTreeSet};

use postroad_cluster::{id::Name, workload::lease::Epoch};
use postroad_core::collect::Collect;

use super::running::RunningReplica;

#[derive(Default)]
pub(super) struct Slots {
    /// The replica that was started last. Only this one is checked.
    pub(super) present: BTreeMap<Name, RunningReplica>,
    /// The previous replica, while both are running.
    pub(super) former: BTreeMap<Name, RunningReplica>,
}

impl Slots {
    pub(super) fn workloads(&self) -> BTreeSet<&Name> {
        self.present.keys().chain(self.former.keys()).collect_set()
    }

    /// The replicas of a workload, current replica first.
    pub(super) fn both(&self, workload: &Name) -> impl Iterator<Item = &RunningReplica> {
        self.present.get(workload).into_iter().chain(self.former.get(workload))
    }

    pub(super) fn both_mut(&mut self, workload: &Name) -> impl Iterator<Item = &mut RunningReplica> {
        self.present.get_mut(workload).into_iter().chain(self.former.get_mut(workload))
    }

    /// The replica that gets new connections.
    pub(super) fn serving(&self, workload: &Name) -> Option<&RunningReplica> {
        self.both(workload).find(|replica| replica.takes_work() && !replica.is_ending && !replica.is_port_suspect)
    }

    /// The replica that users see: the serving replica, or else the newest.
    pub(super) fn shown(&self, workload: &Name) -> Option<&RunningReplica> {
        self.serving(workload).or_else(|| self.both(workload).next())
    }

    pub(super) fn set_aside(&mut self, workload: &Name, epoch: Epoch) {
        if let Some(replica) = take(&mut self.present, workload, epoch) {
            self.former.insert(workload.clone(), replica);
        }
    }

    pub(super) fn remove(&mut self, workload: &Name, epoch: Epoch) -> Option<RunningReplica> {
        take(&mut self.present, workload, epoch).or_else(|| take(&mut self.former, workload, epoch))
    }
}

fn take(slot: &mut BTreeMap<Name, RunningReplica>, workload: &Name, epoch: Epoch) -> Option<RunningReplica> {
    if slot.get(workload)?.epoch == epoch { slot.remove(workload) } else { None }
}
