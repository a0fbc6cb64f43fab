//! Decides which nodes keep the images that a rollback may need (AV-5). An image that was built or pushed exists only on
//! the hosts, so losing the last copy makes its revision unusable.

use std::collections::BTreeSet;

use postroad_core::collect::Collect;

use crate::{
    id::NodeId,
    workload::{
        limits::{DRAINED_HOSTS_MAX, IMAGE_SOURCES_MAX},
        record::WorkloadRecord,
    },
};

impl WorkloadRecord {
    /// Records that a node is being drained, so that it keeps its images although it stops being a host. `drained` has
    /// all drained nodes.
    pub(in crate::workload) fn note_drain(&mut self, node: NodeId, drained: &BTreeSet<NodeId>) {
        if !self.needs_preparation() || !self.hosts().any(|host| host == node) {
            return;
        }
        self.drained_hosts.retain(|host| *host != node);
        self.drained_hosts.push(node);
        while self.drained_hosts.len() > DRAINED_HOSTS_MAX
            && let Some(oldest) = self.drained_hosts.iter().position(|host| !drained.contains(host))
        {
            self.drained_hosts.remove(oldest);
        }
    }

    /// The nodes that keep the images since a drain, latest first. A node that is no longer listed does not.
    pub(in crate::workload) fn hosts_before_drains(&self) -> impl Iterator<Item = NodeId> {
        let listed = &self.spec.on;
        self.drained_hosts.iter().rev().copied().filter(move |node| listed.is_empty() || listed.contains(node))
    }

    /// The nodes that have the images of every proven revision, and serve them to the other hosts. A drained node is
    /// among them only if the workload has too few other hosts.
    pub(in crate::workload) fn image_mirrors(&self) -> BTreeSet<NodeId> {
        let mut seen = BTreeSet::new();
        let nodes = self.hosts().chain(self.hosts_before_drains());
        nodes.filter(|node| seen.insert(*node)).take(IMAGE_SOURCES_MAX).collect_set()
    }
}
