//! Container-specific handling of a node's replicas: preparation, start setup, links and image serving.

use std::{collections::BTreeMap, sync::Arc};

use postroad_cluster::{
    id::{Name, NodeId},
    workload::{
        container::{PinnedImage, original::OriginalOrder, preparation::PreparationView},
        preparer::Findings,
        record::ProgramSpec,
        view::{ReplicaView, WorkloadView},
    },
};
use postroad_core::level::Level;
use postroad_runtime::locks::lock;

use super::{Replicas, project};
use crate::{
    ports::{
        driver::{ContainerDriver, ContainerSetup, Preparation},
        engine::DataSetup,
        links::{ImagePeers, PeerStream},
    },
    workload::secrets,
};

impl Replicas {
    /// The driver of containers, if this host has an engine.
    pub(in crate::workload) fn driver(&self) -> Option<Arc<dyn ContainerDriver>> {
        self.runner.as_ref()?.containers()
    }

    pub(in crate::workload) fn findings(&self) -> Arc<Findings> {
        Arc::clone(&lock(&self.findings))
    }

    /// Stores the preparer's results, and notifies the actors that wait for them.
    pub(in crate::workload) fn set_findings(&self, findings: Findings) {
        *lock(&self.findings) = Arc::new(findings);
        let Some(accepted) = self.node.snapshot() else { return };
        for workload in accepted.content.workloads.preparations.keys() {
            self.notify_starter(workload);
            self.notify_checker(workload);
        }
    }

    pub(super) fn setup(
        &self,
        view: &WorkloadView,
        workload: &Name,
        program: &ProgramSpec,
    ) -> Result<ContainerSetup, String> {
        let definition = secrets::definition(&self.node, program).map_err(|error| error.to_string())?;
        let original = view.originals.get(workload).cloned();
        // Only a workload with a stored definition has its own networks, so other workloads need no neighbors.
        let programs = view
            .preparations
            .values()
            .flat_map(|preparation| preparation.revisions.values())
            .filter(|_| definition.is_some());
        let neighbors = programs.filter_map(|program| secrets::definition(&self.node, program).ok()?).collect();
        let data = view.data.get(workload).map_or_else(DataSetup::default, |data| DataSetup {
            is_standby: data.ownership.owner != self.node.me,
            original: data.original.clone(),
        });
        Ok(ContainerSetup { definition, original, neighbors, data, ..ContainerSetup::default() })
    }

    /// Builds the driver's input for preparing a program, or returns why this node cannot.
    pub(in crate::workload) fn preparation(
        &self,
        view: &WorkloadView,
        workload: &Name,
        program: &ProgramSpec,
        may_pull: bool,
    ) -> Result<Preparation, String> {
        let setup = self.setup(view, workload, program)?;
        let peers = may_pull.then(|| self.peers.images(workload));
        Ok(Preparation { workload: workload.clone(), program: program.clone(), setup, peers })
    }

    /// The hosts from which this node can get a workload's images.
    pub(in crate::workload) fn image_peers(&self, workload: &Name) -> Arc<dyn ImagePeers> {
        self.peers.images(workload)
    }

    /// Builds the driver's input for starting a replica, or returns why no replica may start.
    pub(super) fn start_setup(&self, workload: &Name, replica: &ReplicaView) -> Result<ContainerSetup, String> {
        let Some(accepted) = self.node.snapshot() else { return Ok(ContainerSetup::default()) };
        if !replica.program.workload_kind().needs_engine() {
            return Ok(ContainerSetup::default());
        }
        if self.driver().is_none() {
            return Err("no container engine is configured on this host".to_owned());
        }
        let setup = self.setup(&accepted.content.workloads, workload, &replica.program)?;
        if setup.original.as_ref().is_some_and(|original| matches!(original.order, OriginalOrder::GiveBack { .. })) {
            return Err("the workload is being disabled".to_owned());
        }
        Ok(ContainerSetup {
            links: self.peers.links(workload, replica),
            has_level_4: accepted.content.level >= Level(4),
            has_lease: project::has_lease(&accepted.content.workloads, workload),
            added: replica.added,
            ..setup
        })
    }

    /// Updates the links of running containers without a restart (AV-17).
    pub(in crate::workload) fn set_links(&self, workload: &Name, wanted: &ReplicaView) {
        for replica in lock(&self.running).both_mut(workload) {
            if replica.links.as_ref() == Some(&wanted.links) && replica.aliases == wanted.aliases {
                continue;
            }
            let Some(containers) = replica.handle.containers() else { continue };
            containers.set_links(self.peers.links(workload, wanted));
            replica.links = Some(wanted.links.clone());
            replica.aliases.clone_from(&wanted.aliases);
        }
    }

    /// Stops the replicas that do not run the workload's adopted containers, and returns whether there are any.
    pub(in crate::workload) fn stop_clones(&self, workload: &Name) -> bool {
        let mut clones = self.both(workload);
        clones.retain(|replica| replica.handle.containers().is_none_or(|containers| !containers.is_original()));
        for replica in clones.iter().filter(|replica| !replica.is_ending) {
            self.stop_when_quiet(workload, replica);
        }
        !clones.is_empty()
    }

    /// Lets another host of a workload fetch that workload's images, and no others.
    pub(in crate::workload) async fn serve_images(&self, workload: &Name, peer: NodeId, stream: Box<dyn PeerStream>) {
        let allowed = self
            .node
            .snapshot()
            .and_then(|snapshot| images_for(&snapshot.content.workloads.preparations, workload, peer));
        let Some(driver) = self.driver() else { return };
        let Some(allowed) = allowed else { return };
        let serving = driver.engine().serve_images(stream, allowed);
        serving.await;
    }
}

/// The images of a workload that a peer may fetch.
///
/// The host that pins an image chooses its digest, so a compromised host could pin the digest of another workload's
/// image in order to download it. A digest that has a different name in another workload is therefore served only to
/// hosts that did not pin it.
fn images_for(all: &BTreeMap<Name, PreparationView>, workload: &Name, peer: NodeId) -> Option<Vec<PinnedImage>> {
    let own = all.get(workload)?;
    let is_borrowed = |image: &PinnedImage| {
        let mut others = all.iter().filter(|(name, _)| *name != workload).flat_map(|(_, other)| &other.images);
        others.any(|other| other.digest == image.digest && other.reference != image.reference)
    };
    let is_pinned_by_another = |image: &PinnedImage| {
        let in_use = own.revisions.values().filter_map(|program| program.containers.as_ref());
        in_use
            .filter(|containers| containers.pinned_on != Some(peer))
            .any(|containers| containers.images.values().any(|pinned| pinned == image))
    };
    // If this node is not a host and never was one, it has the images only because it pinned them itself.
    let has_only_pinned = own.revisions.is_empty() && !own.is_former_host;
    let is_allowed = |image: &&PinnedImage| has_only_pinned || !is_borrowed(image) || is_pinned_by_another(image);
    Some(own.images.iter().filter(is_allowed).cloned().collect())
}

#[cfg(test)]
mod tests {
    use postroad_cluster::workload::container::ContainerSpec;

    use super::*;

    #[test]
    fn pinning_a_digest_gives_no_access_to_another_workloads_image() {
        let pinned = |name: &str, reference: &str, by: u64| {
            let image =
                PinnedImage { reference: reference.to_owned(), digest: "d".to_owned(), ..PinnedImage::default() };
            let images = [(String::new(), image.clone())].into();
            let pinned_on = Some(NodeId(by));
            let containers = Some(ContainerSpec { images, pinned_on, ..ContainerSpec::default() });
            let revisions = [(1, ProgramSpec { containers, ..ProgramSpec::default() })].into();
            (name.parse().unwrap(), PreparationView { revisions, images: [image].into(), ..PreparationView::default() })
        };
        for (reference, peer, expected) in [("blog/web:1", 2, 0), ("blog/web:1", 3, 1), ("bank/web:1", 2, 1)] {
            let all = [pinned("bank", "bank/web:1", 1), pinned("blog", reference, 2)].into();
            let found = images_for(&all, &"blog".parse().unwrap(), NodeId(peer)).unwrap();
            assert_eq!(found.len(), expected, "{reference} for {peer}");
        }
        let (blog, view) = pinned("blog", "blog/web:1", 2);
        let drained = PreparationView { revisions: BTreeMap::new(), is_former_host: true, ..view };
        let all = [pinned("bank", "bank/web:1", 1), (blog, drained)].into();
        assert_eq!(images_for(&all, &"blog".parse().unwrap(), NodeId(2)), Some(Vec::new()));
    }
}
