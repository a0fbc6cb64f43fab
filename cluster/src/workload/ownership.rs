//! Determines a workload's data roots, and what each node may do with the data under the current ownership.

use core::fmt;
use std::collections::{BTreeMap, BTreeSet};

use postroad_core::{collect::Collect, time::WallTime};

use super::{
    container::{
        ContainerSpec,
        mount::{Anchor, MountKind, MountOrigin},
    },
    data::{ChangeStep, DataReport, DataRoot, DataView, Origin, Ownership},
    record::{ProgramSpec, WorkloadRecord, WorkloadSpec},
};
use crate::{
    id::{NodeId, Version},
    refusal::code,
};

impl DataRoot {
    /// Creates a root from a path, normalizing slashes so that equal paths compare equal as strings.
    #[must_use]
    pub fn of_path(path: &str) -> Self {
        let parts: Vec<&str> = path.split('/').filter(|part| !["", "."].contains(part)).collect();
        Self::Path(format!("/{}", parts.join("/")))
    }

    /// Whether the other root is this one, or lies inside it.
    #[must_use]
    pub fn contains(&self, other: &Self) -> bool {
        match (self, other) {
            (Self::Path(outer), Self::Path(inner)) => inner
                .strip_prefix(outer.trim_end_matches('/'))
                .is_some_and(|rest| rest.is_empty() || rest.starts_with('/')),
            _ => self == other,
        }
    }
}

impl fmt::Display for DataRoot {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Volume(name) => write!(f, "the volume {name}"),
            Self::Path(path) => f.write_str(path),
        }
    }
}

/// Sorts the roots, and removes any root that is nested inside another.
fn outermost_roots(roots: impl Iterator<Item = DataRoot>) -> Vec<DataRoot> {
    let mut outer: Vec<DataRoot> = Vec::new();
    let sorted: BTreeSet<DataRoot> = roots.collect_set();
    for root in sorted {
        if !outer.iter().any(|known| known.contains(&root)) {
            outer.push(root);
        }
    }
    outer
}

impl ProgramSpec {
    /// The sources of its `data` mounts.
    #[doc(hidden)]
    #[must_use]
    pub fn data_roots(&self) -> Vec<DataRoot> {
        let mounts = self.containers.iter().flat_map(|containers| &containers.mounts);
        outermost_roots(mounts.filter(|mount| mount.kind == MountKind::Data).map(|mount| match mount.origin {
            MountOrigin::Bind => DataRoot::of_path(&mount.source),
            MountOrigin::Volume | MountOrigin::Anonymous => DataRoot::Volume(mount.source.clone()),
        }))
    }
}

impl WorkloadSpec {
    /// The workload's data roots: its `data` mounts and its data directories.
    #[doc(hidden)]
    #[must_use]
    pub fn data_roots(&self) -> Vec<DataRoot> {
        outermost_roots(
            self.data.directories.iter().map(|path| DataRoot::of_path(path)).chain(self.program.data_roots()),
        )
    }

    #[doc(hidden)]
    #[must_use]
    pub fn has_data(&self) -> bool {
        !self.data_roots().is_empty()
    }

    /// What ties the workload to certain nodes, if anything does.
    #[doc(hidden)]
    #[must_use]
    pub fn anchor(&self) -> Option<Anchor> {
        self.program.containers.as_ref().and_then(ContainerSpec::anchor).or_else(|| {
            let directory = self.data.directories.first()?;
            Some(Anchor {
                code: code::AVAILABILITY_HAS_MOUNTS,
                reason: format!("keeps data in {directory} on its node"),
                remedy: format!("declare that it needs no data there, with --no-data-in {directory}"),
            })
        })
    }
}

impl WorkloadRecord {
    /// The programs that are running, or that a failed update may roll back to.
    pub(super) fn programs_in_use(&self) -> impl Iterator<Item = &ProgramSpec> {
        let numbers = self.revisions_in_use().chain(self.history.last_proven());
        numbers.filter_map(|number| Some(&self.history.revision(number)?.template.program))
    }

    /// The data roots of all revisions in use.
    #[doc(hidden)]
    #[must_use]
    pub fn data_roots(&self) -> Vec<DataRoot> {
        outermost_roots(self.programs_in_use().flat_map(ProgramSpec::data_roots).chain(self.spec.data_roots()))
    }

    #[doc(hidden)]
    #[must_use]
    pub fn has_data(&self) -> bool {
        !self.data_roots().is_empty()
    }

    /// The roots that are missing from the reporting standby's copy.
    #[doc(hidden)]
    #[must_use]
    pub fn uncopied_roots(&self, report: &DataReport) -> Vec<DataRoot> {
        let mut roots = self.data_roots();
        roots.retain(|root| report.added == self.added && report.uncopied_roots.contains(root));
        roots
    }

    /// Whether this node may run a replica on the data: it is the owner, or the data has no owner.
    pub(super) fn may_use_data_on(&self, node: NodeId) -> bool {
        self.ownership.as_ref().is_none_or(|ownership| ownership.owner == node)
    }

    /// Whether replicas are blocked from running, because the data is changing owners, is being restored, or is waiting
    /// for a restore.
    pub(super) fn is_closed(&self) -> bool {
        self.ownership.as_ref().is_some_and(|ownership| ownership.is_closed())
            || self.restores.current.as_ref().is_some_and(|restore| restore.is_writing)
            || self.restores.is_awaited
    }

    /// Whether the promotion in progress was started for a restore, which continues on the new owner.
    pub(super) fn is_promoting_for_restore(&self) -> bool {
        let change = self.ownership.as_ref().and_then(|ownership| ownership.change);
        change.zip(self.restores.current.as_ref()).is_some_and(|(change, restore)| change.id == restore.id)
    }

    /// Whether the node list and the ownership allow a node to receive copies.
    pub(super) fn may_get_copies(&self, node: NodeId) -> bool {
        let is_free =
            |ownership: &Ownership| !ownership.replaced.contains_key(&node) && !ownership.discarding.contains(&node);
        self.spec.on.contains(&node)
            && self.ownership.as_deref().is_some_and(|ownership| ownership.owner != node && is_free(ownership))
    }

    /// The nodes that have the data or may receive it. This includes the lease's candidates, because after a cluster
    /// restore the lease may list an owner that the backup does not know.
    pub(super) fn data_nodes(&self) -> BTreeSet<NodeId> {
        let Some(ownership) = &self.ownership else { return BTreeSet::new() };
        ownership.nodes().chain(self.spec.on.iter().chain(&self.lease.candidates).copied()).collect_set()
    }

    pub(super) fn data_view(&self, node: NodeId) -> Option<DataView> {
        let ownership = self.ownership.as_deref()?;
        if !self.data_nodes().contains(&node) {
            return None;
        }
        Some(DataView {
            added: self.added,
            revision: ownership.revision.max(self.lease.revision).max(self.changed.0),
            ownership: ownership.clone(),
            roots: self.data_roots(),
            program: self.template_on(ownership.owner).program.clone(),
            original: self.adoption.as_ref().map(|adoption| adoption.original.clone()),
            copy_every: self.spec.data.copy_every(),
            max_pause: self.spec.data.max_pause(),
            predecessor: self.predecessor,
        })
    }
}

impl Ownership {
    /// Creates the initial ownership. From this log entry on, the node owns whatever files it has.
    #[must_use]
    pub const fn new(owner: NodeId, entry: Version) -> Self {
        Self {
            revision: entry.0,
            owner,
            term: entry.0,
            since: entry.0,
            origin: Origin::Own,
            is_recorded: false,
            standby: None,
            standby_since: WallTime(0),
            next_standby: None,
            replaced: BTreeMap::new(),
            discarding: BTreeSet::new(),
            change: None,
            outcome: None,
            is_doubted: false,
            stale_revisions: BTreeSet::new(),
        }
    }

    /// Whether an owner change has reached a step in which no replica may run.
    #[must_use]
    pub fn is_closed(&self) -> bool {
        self.change.is_some_and(|change| change.step != ChangeStep::Copying)
    }

    /// Whether this node is the owner, and the ownership is neither changing nor uncertain. Both of those cases need a
    /// lease.
    pub(super) fn is_settled_on(&self, node: NodeId) -> bool {
        self.owner == node && self.change.is_none() && !self.is_doubted
    }

    /// The nodes that receive copies.
    pub fn receivers(&self) -> impl Iterator<Item = NodeId> + use<> {
        self.standby.into_iter().chain(self.next_standby)
    }

    /// All nodes that this ownership refers to. May contain duplicates.
    pub fn nodes(&self) -> impl Iterator<Item = NodeId> {
        self.receivers().chain([self.owner]).chain(self.replaced.keys().chain(&self.discarding).copied())
    }

    /// Whether promoting this node accepts its files as they are, instead of using a copy.
    #[must_use]
    pub fn accepts_files_of(&self, node: NodeId) -> bool {
        self.is_doubted || node == self.owner || self.replaced.contains_key(&node)
    }
}
