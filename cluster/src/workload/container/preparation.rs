//! Preparation: the images and checks that a host needs before it can start containers, and its progress (AV-5).

use std::collections::{BTreeMap, BTreeSet};

use postroad_core::{codec::Since, collect::Collect, level::Level};
use serde::{Deserialize, Serialize};

use super::PinnedImage;
use crate::{
    id::{NodeId, Version},
    workload::{
        data::DataRoot,
        record::{ProgramSpec, WorkloadRecord},
        revision::Revision,
    },
};

/// Part of the error that a node reports if every source replied that it does not have an image. Released format levels
/// carry this fact only as text, so this text must not change.
#[doc(hidden)]
pub const IMAGE_GONE: &str = "no host and no registry has this version of";

/// Like [`IMAGE_GONE`], but some hosts could not be asked.
#[doc(hidden)]
pub const IMAGE_UNREACHABLE: &str = "no reachable host and no registry has this version of";

/// A container workload, as seen by a node that runs it, is a standby for it, or has its images.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct PreparationView {
    /// The log entry that added the workload.
    pub added: Version,
    /// The revisions that the node must be able to start, by number. Empty if the node only has images.
    pub revisions: BTreeMap<u32, ProgramSpec>,
    /// The images of all revisions in the history. The node retains those that it has, and serves them to the
    /// workload's other hosts.
    pub images: BTreeSet<PinnedImage>,
    /// Those of `images` that the node must also fetch, so that they survive the loss of another host. The images of
    /// `revisions` are not repeated here.
    #[serde(default, with = "Since::<6>")]
    pub mirrored: BTreeSet<PinnedImage>,
    /// Whether the node has the images only because it was a host before a drain.
    #[serde(default, with = "Since::<6>")]
    pub is_former_host: bool,
}

/// What a node has prepared for a workload.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct PreparationReport {
    /// Copied from the view, so that the report is not applied to a later workload with the same name.
    pub added: Version,
    pub revisions: BTreeMap<u32, Prepared>,
}

/// Whether a node could start a revision immediately.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum Prepared {
    /// The first attempt is in progress.
    #[default]
    Working,
    /// All images are present, and the engine is able to create the containers.
    Ready,
    /// The last attempt hit an error that may be transient, such as a registry that is still starting (AV-29).
    Delayed { reason: String },
    /// The last attempt was rejected. The node retries, but rollouts do not wait for the retry.
    Failed { reason: String },
}

impl Prepared {
    /// Why the last attempt did not succeed.
    #[must_use]
    pub fn reason(&self) -> Option<&str> {
        match self {
            Self::Working | Self::Ready => None,
            Self::Delayed { reason } | Self::Failed { reason } => Some(reason),
        }
    }
}

impl WorkloadRecord {
    /// The nodes that run a replica, may run a replica, or are prepared for one. May contain duplicates.
    pub fn hosts(&self) -> impl Iterator<Item = NodeId> {
        let receivers = self.ownership.iter().flat_map(|ownership| ownership.receivers());
        self.targets().chain(self.standbys.iter().copied()).chain(receivers)
    }

    /// The nodes that can provide images: first the node that restores them from a backup, and then the nodes on which
    /// they were pinned, newest revision first. May contain duplicates.
    pub fn image_sources(&self) -> impl Iterator<Item = NodeId> {
        let programs = self.history.revisions.iter().rev().map(|revision| &revision.template.program);
        let pinned = programs.filter_map(|program| program.containers.as_ref()?.pinned_on);
        self.image_host().into_iter().chain(pinned).chain(self.adoption.as_ref().map(|adoption| adoption.original.node))
    }

    /// The log entry that started the last restore, if that restore succeeded. It may have provided images that hosts
    /// were missing.
    pub(crate) fn last_restored(&self) -> Option<Version> {
        let outcome = self.restores.outcome.as_ref()?;
        outcome.result.is_ok().then_some(outcome.restore.id)
    }

    /// The data volumes to include in a node's view. They cover all revisions in the history, because a rollback can
    /// return to any of them.
    pub(crate) fn volumes_for(&self, node: NodeId, level: Level) -> Option<BTreeSet<String>> {
        if level < Level(4) || self.spec.program.containers.is_none() {
            return None;
        }
        let is_host = self.hosts().any(|host| host == node);
        let may_have_data = is_host || self.spec.on.contains(&node) || self.data_nodes().contains(&node);
        if !may_have_data {
            // This node may be a former standby that still has volumes, because the log does not record standbys after
            // they leave the node list. If the data is replicated, send an empty set, which tells the node to keep
            // protecting the volumes that it remembers.
            return if self.ownership.is_some() { Some(BTreeSet::new()) } else { None };
        }
        let mut volumes = BTreeSet::new();
        for revision in &self.history.revisions {
            for root in revision.template.program.data_roots() {
                if let DataRoot::Volume(volume) = root {
                    volumes.insert(volume);
                }
            }
        }
        if volumes.is_empty() { None } else { Some(volumes) }
    }

    pub(crate) fn preparation(&self, node: NodeId, level: Level) -> Option<PreparationView> {
        self.spec.program.containers.as_ref()?;
        let is_host = self.hosts().any(|host| host == node);
        let is_former_host = !is_host && !self.image_sources().any(|source| source == node);
        if is_former_host && !self.hosts_before_drains().any(|host| host == node) {
            return None;
        }
        let numbers: BTreeSet<u32> = self.revisions_in_use().filter(|_| is_host).collect_set();
        let all = || self.history.revisions.iter().map(|revision| (revision.number, &revision.template.program));
        let needed = all().filter(|(number, _)| numbers.contains(number));
        let mut mirrored = BTreeSet::new();
        if level >= Level(6) && self.image_mirrors().contains(&node) {
            let prepared = self.images_of(|revision| numbers.contains(&revision.number));
            mirrored = self.images_of(|revision| revision.proven.is_some() || revision.number == self.history.current);
            mirrored.retain(|image| !prepared.contains(image));
        }
        Some(PreparationView {
            added: self.added,
            revisions: needed.map(|(number, program)| (number, program.clone())).collect_map(),
            images: self.images_of(|_| true),
            mirrored,
            is_former_host,
        })
    }

    fn images_of(&self, is_wanted: impl Fn(&Revision) -> bool) -> BTreeSet<PinnedImage> {
        let revisions = self.history.revisions.iter().filter(|revision| is_wanted(revision));
        let containers = revisions.filter_map(|revision| revision.template.program.containers.as_ref());
        containers.flat_map(|spec| spec.all_images().cloned()).collect_set()
    }
}
