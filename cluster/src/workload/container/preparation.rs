//! What a host gets ready before it may start containers, and how far it has come (AV-5).

use std::collections::{BTreeMap, BTreeSet};

use postroad_core::{collect::Collect, level::Level};
use serde::{Deserialize, Serialize};

use super::PinnedImage;
use crate::{
    id::{NodeId, Version},
    workload::{
        data::DataRoot,
        record::{ProgramSpec, WorkloadRecord},
    },
};

/// A workload of containers, as a node sees it that runs it, stands by for it, or has pinned its images.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct PreparationView {
    /// The log entry that added the workload.
    pub added: Version,
    /// The revisions that the node must be able to start, by number. A node that has only pinned images has none.
    pub revisions: BTreeMap<u32, ProgramSpec>,
    /// The images of all revisions in the history. The node keeps those that it has, and gives them to the workload's
    /// other hosts.
    pub images: BTreeSet<PinnedImage>,
}

/// What a node has prepared for a workload.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct PreparationReport {
    /// As in the view, so that the report does not count for a later workload of the same name.
    pub added: Version,
    pub revisions: BTreeMap<u32, Prepared>,
}

/// Whether a node could start a revision at once.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum Prepared {
    /// The first attempt is under way.
    #[default]
    Working,
    /// Every image is there, and the engine would create the containers.
    Ready,
    /// The last attempt met something that may pass, such as a registry that is still starting (AV-29).
    Delayed { reason: String },
    /// The last attempt was refused. The node tries again, but no rollout waits for that.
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
    /// The nodes that run a replica, may run one, or are prepared for one. A node may come more than once.
    pub fn hosts(&self) -> impl Iterator<Item = NodeId> {
        let receivers = self.ownership.iter().flat_map(|ownership| ownership.receivers());
        self.targets().chain(self.standbys.iter().copied()).chain(receivers)
    }

    /// The node that gets its images from a backup, and those on which they were pinned, that of the newest revision
    /// first. A node may come more than once.
    pub fn image_sources(&self) -> impl Iterator<Item = NodeId> {
        let programs = self.history.revisions.iter().rev().map(|revision| &revision.template.program);
        let pinned = programs.filter_map(|program| program.containers.as_ref()?.pinned_on);
        self.image_host().into_iter().chain(pinned).chain(self.adoption.as_ref().map(|adoption| adoption.original.node))
    }

    /// The entry that began its last restore, if that has succeeded. It may have brought images that hosts have lacked.
    pub(crate) fn last_restored(&self) -> Option<Version> {
        let outcome = self.restores.outcome.as_ref()?;
        outcome.result.is_ok().then_some(outcome.restore.id)
    }

    /// What a node learns of the volumes with data that any revision in the history names. A rollback may return to
    /// each of them.
    pub(crate) fn volumes_for(&self, node: NodeId, level: Level) -> Option<BTreeSet<String>> {
        if level < Level(4) || self.spec.program.containers.is_none() {
            return None;
        }
        let is_host = self.hosts().any(|host| host == node);
        let may_have_data = is_host || self.spec.on.contains(&node) || self.data_nodes().contains(&node);
        if !may_have_data {
            // The log does not say which nodes were standbys before they were taken off the list.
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

    pub(crate) fn preparation(&self, node: NodeId) -> Option<PreparationView> {
        self.spec.program.containers.as_ref()?;
        let is_host = self.hosts().any(|host| host == node);
        if !is_host && !self.image_sources().any(|source| source == node) {
            return None;
        }
        let numbers: BTreeSet<u32> = self.revisions_in_use().filter(|_| is_host).collect_set();
        let all = || self.history.revisions.iter().map(|revision| (revision.number, &revision.template.program));
        let needed = all().filter(|(number, _)| numbers.contains(number));
        let containers = all().filter_map(|(_, program)| program.containers.as_ref());
        Some(PreparationView {
            added: self.added,
            revisions: needed.map(|(number, program)| (number, program.clone())).collect_map(),
            images: containers.flat_map(|spec| spec.images.values().cloned()).collect_set(),
        })
    }
}
