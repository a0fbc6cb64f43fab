//! Decides which volumes a host protects from pruning.
//!
//! A standby that was removed from a workload's node list keeps its copy, but its view no longer lists that workload's
//! volumes. A host therefore remembers the volumes from earlier views until the workload is removed.

use std::collections::{BTreeMap, BTreeSet};

use serde::{Deserialize, Serialize};

use crate::{
    id::{Name, Version},
    workload::{container::mount::MountOrigin, data::DataRoot, record::ProgramSpec, view::WorkloadView},
};

/// The volumes that workloads need on one host. A workload is identified by the log entry that added it.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
#[non_exhaustive]
pub struct VolumeClaims {
    /// The volumes that the revisions in use mount, whether or not a replica runs.
    pub mounted: BTreeSet<MountedVolume>,
    /// Each workload's data volumes that the view lists.
    pub named: BTreeMap<Version, BTreeSet<String>>,
    /// The workloads that may have data in additional volumes.
    pub incomplete: BTreeSet<Version>,
    /// The volumes that earlier views listed for those workloads. Such a volume is protected only while it contains
    /// files, because the host may have discarded its copy.
    pub remembered: BTreeMap<Version, BTreeSet<String>>,
}

#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[non_exhaustive]
pub struct MountedVolume {
    pub workload: Name,
    pub volume: String,
    pub is_read_only: bool,
}

impl VolumeClaims {
    /// Builds the claims from a single view, with no remembered volumes.
    #[must_use]
    pub fn from_view(view: &WorkloadView) -> Self {
        let mut claims = Self::default();
        for (workload, preparation) in &view.preparations {
            for program in preparation.revisions.values() {
                claims.add_mounts(workload, program);
                claims.add_roots(preparation.added, &program.data_roots());
            }
        }
        // Also claim the data roots, because a former owner prepares no revision but keeps its data until the data is
        // discarded.
        for data in view.data.values() {
            claims.add_roots(data.added, &data.roots);
        }

        // Treat each workload's list as incomplete unless the view also has the volumes of its history. Below format
        // level 4, a view lists only the volumes that are in use.
        claims.incomplete.extend(claims.named.keys().copied());
        for (added, volumes) in &view.volumes {
            if volumes.is_empty() {
                claims.incomplete.insert(*added);
            } else {
                claims.incomplete.remove(added);
                claims.named.entry(*added).or_default().extend(volumes.iter().cloned());
            }
        }
        claims
    }

    fn add_mounts(&mut self, workload: &Name, program: &ProgramSpec) {
        let Some(containers) = &program.containers else { return };
        for mount in &containers.mounts {
            if mount.is_lasting() && mount.origin != MountOrigin::Bind {
                self.mounted.insert(MountedVolume {
                    workload: workload.clone(),
                    volume: mount.source.clone(),
                    is_read_only: mount.is_read_only,
                });
            }
        }
    }

    fn add_roots(&mut self, added: Version, roots: &[DataRoot]) {
        for root in roots {
            if let DataRoot::Volume(volume) = root {
                self.named.entry(added).or_default().insert(volume.clone());
            }
        }
    }

    /// Carries over the volumes from the previous claims for workloads that this view describes incompletely.
    pub fn remember(&mut self, previous: &Self) {
        for added in &self.incomplete {
            for volumes in [previous.named.get(added), previous.remembered.get(added)].into_iter().flatten() {
                self.remembered.entry(*added).or_default().extend(volumes.iter().cloned());
            }
        }
    }

    /// Whether there are no claims, which means that none of the workloads can need a volume on this host.
    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.mounted.is_empty() && self.named.is_empty() && self.incomplete.is_empty()
    }

    /// Whether the current view lists this volume.
    #[must_use]
    pub fn names(&self, volume: &str) -> bool {
        self.mounted.iter().any(|mounted| mounted.volume == volume)
            || self.named.values().any(|volumes| volumes.contains(volume))
    }

    /// Whether an earlier view listed this volume for a workload that still exists.
    #[must_use]
    pub fn remembers(&self, volume: &str) -> bool {
        self.remembered.values().any(|volumes| volumes.contains(volume))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::workload::container::{ContainerSpec, mount::Mount, preparation::PreparationView};

    const ADDED: Version = Version(3);

    /// The view of a host that prepares a revision with the volume `in_use`, and gets these names from the history.
    fn view(in_use: Option<&str>, history: Option<&[&str]>) -> WorkloadView {
        let mut view = WorkloadView::default();
        if let Some(volume) = in_use {
            let mounts = vec![Mount { source: volume.to_owned(), ..Mount::default() }];
            let containers = Some(ContainerSpec { mounts, ..ContainerSpec::default() });
            let revisions = [(1, ProgramSpec { containers, ..ProgramSpec::default() })].into();
            let preparation = PreparationView { added: ADDED, revisions, ..PreparationView::default() };
            view.preparations.insert("shop".parse().unwrap(), preparation);
        }
        if let Some(volumes) = history {
            view.volumes.insert(ADDED, volumes.iter().map(|volume| (*volume).to_owned()).collect());
        }
        view
    }

    fn held_after(views: &[WorkloadView]) -> Vec<&'static str> {
        let mut claims = VolumeClaims::default();
        for view in views {
            let mut next = VolumeClaims::from_view(view);
            next.remember(&claims);
            claims = next;
        }
        ["pg15", "pg17"].into_iter().filter(|volume| claims.names(volume) || claims.remembers(volume)).collect()
    }

    #[test]
    fn volume_is_held_while_a_revision_in_the_history_uses_it() {
        let rolled_back = view(Some("pg15"), Some(&["pg15", "pg17"]));
        assert_eq!(held_after(std::slice::from_ref(&rolled_back)), ["pg15", "pg17"]);
        assert_eq!(held_after(&[rolled_back, view(Some("pg15"), Some(&["pg15"]))]), ["pg15"]);
    }

    #[test]
    fn a_view_without_the_history_releases_no_earlier_volume() {
        assert_eq!(held_after(&[view(Some("pg17"), None), view(Some("pg15"), None)]), ["pg15", "pg17"]);
    }

    #[test]
    fn unlisted_host_holds_its_volume_until_the_workload_is_removed() {
        let listed = view(Some("pg15"), Some(&["pg15"]));
        let unlisted = view(None, Some(&[]));
        assert_eq!(held_after(&[listed.clone(), unlisted.clone(), unlisted.clone()]), ["pg15"]);
        assert_eq!(held_after(&[listed, unlisted.clone(), view(None, None)]), [""; 0]);
        assert_eq!(held_after(&[unlisted]), [""; 0], "a host that was never listed holds nothing");
    }
}
