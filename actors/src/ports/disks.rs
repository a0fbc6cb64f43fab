//! The port for measuring the disks that a node depends on.

use std::{collections::BTreeSet, fmt};

use postroad_cluster::{
    disks::DiskUsage,
    id::Name,
    workload::{data::DataRoot, view::WorkloadView},
};

use super::data::Pending;

/// The volumes and directories that workloads keep their data in, each with its workload.
pub type WatchedData = BTreeSet<(Name, DataRoot)>;

pub trait DiskMeter: Send + Sync + fmt::Debug + 'static {
    /// Measures the file systems of the node's directory, the engine's storage and `data`. Paths that do not exist on
    /// this host are left out. Completes within a few seconds, even if a disk or the engine hangs.
    fn measure(&self, data: WatchedData) -> Pending<Vec<DiskUsage>>;
}

/// The data that this node may run a workload on, or keeps a copy of.
pub(crate) fn watched_data(view: &WorkloadView) -> WatchedData {
    let mounted = view.replicas().map(|(name, replica)| (name, replica.program.data_roots()));
    let copied = view.data.iter().map(|(name, data)| (name, data.roots.clone()));
    let archived = view.archivists.iter().map(|(name, archivist)| (name, archivist.roots.clone()));
    let mut watched = WatchedData::new();
    for (name, roots) in mounted.chain(copied).chain(archived) {
        watched.extend(roots.into_iter().map(|root| (name.clone(), root)));
    }
    watched
}
