//! The replicated state of workloads: what runs, which nodes may run it, and which relays vote on its lease.

use std::collections::{BTreeMap, BTreeSet};

use postroad_core::{codec::Since, time::WallTime};
use serde::{Deserialize, Serialize};

pub use super::spec::{FailoverSpeed, Limits, ProgramSpec, WorkloadSpec};
use super::{
    container::original::{Adoption, AdoptionState},
    lease::{LeasePolicy, VoterId, Wanted},
    limits::CONTAINER_STOP_TIMEOUT_SECONDS,
    revision::History,
    secret::{Sealed, SecretRecords},
    spare::{SpareRecord, Spares},
    spec::mode::Scheduling,
};
use crate::id::{Name, NodeId, Version};

mod revisions;

/// The replicated state of all workloads.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(remote = "Self")]
pub struct WorkloadRecords {
    pub workloads: BTreeMap<Name, WorkloadRecord>,
    /// Drained nodes: their replicas move to other nodes, and they get no new ones.
    pub drained: BTreeSet<NodeId>,
    #[serde(default)]
    pub secrets: SecretRecords,
    /// The definitions of Compose projects and of containers cloned from adopted containers, keyed by the log entry
    /// that stored each. They may contain passwords, so they are encrypted and distributed in the same way as secrets.
    #[serde(default)]
    pub definitions: BTreeMap<Version, Sealed>,
    #[doc(hidden)]
    #[serde(default, with = "Since::<4>")]
    pub backups: super::backup::Backups,
    /// The location of each removed workload's data.
    #[doc(hidden)]
    #[serde(default, with = "Since::<4>")]
    pub last_owners: BTreeMap<Name, super::data::LastOwner>,
    /// The lease voters whose hosts an operator has marked as lost (`--off`).
    #[doc(hidden)]
    #[serde(default, with = "Since::<4>")]
    pub switched_off: BTreeSet<NodeId>,
    #[doc(hidden)]
    #[serde(default, with = "Since::<5>")]
    pub timelines: BTreeMap<Name, super::timeline::Timeline>,
}

impl WorkloadRecords {
    /// All encrypted secret versions and definitions.
    pub fn sealed(&self) -> impl Iterator<Item = &Sealed> {
        self.secrets.versions().map(|version| &version.sealed).chain(self.definitions.values())
    }

    /// The encrypted credentials and passwords that backups need. They do not count toward the limits for secrets.
    pub(crate) fn sealed_for_backups(&self) -> impl Iterator<Item = &Sealed> {
        let shared =
            self.backups.settings.iter().flat_map(|settings| [&settings.target.variables, &settings.target.key]);
        shared.chain(self.workloads.values().filter_map(|record| record.backups.password.as_ref()))
    }
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(remote = "Self")]
pub struct WorkloadRecord {
    pub spec: WorkloadSpec,
    /// When the workload was added.
    pub made: WallTime,
    /// The log entry that added the workload.
    pub added: Version,
    /// Log index of the last command that set the specification, even to the same value.
    pub changed: Version,
    /// Log index of the last update, rollback or restart. If the workload has a lease, a replica with a lower version
    /// is replaced.
    #[serde(rename = "copy_version")]
    pub replica_version: Version,
    /// Log index of the last removal of the port or of a consumer. Connections opened before it are closed.
    pub links_version: Version,
    /// The lease's candidates and voters, and whether a replica should run.
    pub lease: LeasePolicy,
    /// The voters before the last voter change. They differ from the current voters by at most one.
    pub former_voters: BTreeSet<VoterId>,
    /// Set once the leader has proven that all replicas have stopped.
    pub stopped: Option<Stopped>,
    /// The nodes on which the leader has placed a replica. Empty if the workload has a lease.
    pub placements: BTreeMap<NodeId, PlacementRecord>,
    #[serde(default)]
    pub history: History,
    /// Log index of the last order to reload.
    #[serde(default)]
    pub reloaded: Version,
    /// The nodes that pull the images of a workload without a lease in advance. With a lease, the candidates do that
    /// instead.
    #[serde(default)]
    pub standbys: Vec<NodeId>,
    /// The node to which the only replica moves once that node has the images.
    #[serde(default)]
    pub moves_to: Option<NodeId>,
    #[serde(default)]
    pub adoption: Option<Adoption>,
    /// The nodes that replace a lost replica while there is no leader. Only a workload without a lease has spares.
    #[doc(hidden)]
    #[serde(default, with = "Since::<3>")]
    pub spares: Spares,
    /// The node on which the strict replica was placed without a lease. If the running replica gets a lease, this stays
    /// set until the lease is confirmed.
    #[doc(hidden)]
    #[serde(default, with = "Since::<3>")]
    pub unleased: Option<NodeId>,
    #[doc(hidden)]
    #[serde(default, with = "Since::<3>")]
    pub ownership: Option<Box<super::data::Ownership>>,
    #[doc(hidden)]
    #[serde(default, with = "Since::<4>")]
    pub backups: Box<super::backup::WorkloadBackups>,
    #[doc(hidden)]
    #[serde(default, with = "Since::<4>")]
    pub restores: Box<super::restore::Restores>,
    /// The entry that added the removed workload whose data this workload inherited.
    #[doc(hidden)]
    #[serde(default, with = "Since::<4>")]
    pub predecessor: Option<Version>,
    /// Whether the workload was added at format level 4 or later. The containers of an older workload may rely on
    /// connections coming from 127.0.0.1, so they keep that default.
    #[doc(hidden)]
    #[serde(default, with = "Since::<4>")]
    pub avoids_loopback_by_default: bool,
    /// Whether the workload was added at format level 6 or later. An older workload keeps the stop timeout of 30 s.
    #[serde(default, with = "Since::<6>")]
    pub has_container_stop_timeout: bool,
    /// The nodes that were hosts of the workload when they were drained, oldest first. They keep its images.
    #[serde(default, with = "Since::<6>")]
    pub drained_hosts: Vec<NodeId>,
}

/// A node that runs one of several replicas.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct PlacementRecord {
    /// Log index of the program that this node has to run. A replica with a lower version is replaced.
    #[serde(rename = "copy_version")]
    pub replica_version: Version,
    /// Whether the node must stop its replica. The placement is removed once the replica is proven to have stopped.
    pub is_leaving: bool,
    /// The number of the revision that its replica starts with; 0 while the workload has no history.
    #[serde(default, with = "Since::<2>")]
    pub revision: u32,
}

/// The record of a confirmed stop of all of a workload's replicas.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Stopped {
    /// When the stop was confirmed.
    pub at: WallTime,
    /// The node that last ran the replica.
    pub last: Option<NodeId>,
}

impl WorkloadRecord {
    /// Whether the workload should run, as opposed to being stopped.
    #[must_use]
    pub const fn is_wanted(&self) -> bool {
        matches!(self.lease.wanted, Wanted::Running | Wanted::OnlyOn(_))
    }

    /// Whether relays vote on which node runs the only replica. A workload that is changing to several replicas keeps
    /// its lease until they take over.
    #[must_use]
    pub fn has_lease(&self) -> bool {
        !self.lease.voters.is_empty()
    }

    /// Returns the node whose running replica got a lease that the node has not confirmed yet. That replica may still
    /// outlive the lease, so no other node may start a replica in the meantime.
    #[doc(hidden)]
    #[must_use]
    pub fn unconfirmed(&self) -> Option<NodeId> {
        if self.has_lease() { self.unleased } else { None }
    }

    /// How the workload is currently scheduled. After a change of mode, this lags behind what the new mode requires.
    #[doc(hidden)]
    #[must_use]
    pub fn scheduling(&self) -> Scheduling {
        if self.has_lease() { Scheduling::Lease } else { Scheduling::Placements }
    }

    /// The scheduling that the workload's mode requires.
    pub(crate) const fn wanted_scheduling(&self) -> Scheduling {
        self.spec.policy.mode().scheduling()
    }

    /// Whether the workload's mode has changed, and its lease has not been added or removed yet.
    pub(crate) fn is_switching_scheduling(&self) -> bool {
        self.scheduling() != self.wanted_scheduling()
    }

    #[must_use]
    pub const fn has_containers(&self) -> bool {
        self.spec.program.workload_kind().needs_engine()
    }

    /// Whether a node has to get images before it can start a replica.
    #[doc(hidden)]
    #[must_use]
    pub const fn needs_preparation(&self) -> bool {
        self.spec.program.workload_kind().needs_preparation()
    }

    /// The default stop timeout in seconds, unless it is the usual one. Projects and adopted containers keep the usual
    /// default, because their definitions may ask for it.
    #[must_use]
    pub fn default_stop_timeout_seconds(&self) -> Option<u32> {
        let program = &self.spec.program;
        let is_plain_image = program.containers.is_some() && program.definition().is_none();
        if self.has_container_stop_timeout && is_plain_image && !self.has_data() {
            Some(CONTAINER_STOP_TIMEOUT_SECONDS)
        } else {
            None
        }
    }

    /// Returns the adoption while the adopted container or project is being taken over or given back. The workload
    /// cannot be changed during that time (AV-62).
    #[must_use]
    pub fn adoption_under_way(&self) -> Option<&Adoption> {
        self.adoption.as_ref().filter(|adoption| adoption.state != AdoptionState::Adopted)
    }

    /// The nodes that may run a replica, and may therefore receive connections.
    pub fn targets(&self) -> impl Iterator<Item = NodeId> {
        let spares = self.spares.nodes.iter().map(|spare| &spare.node);
        self.lease.candidates.iter().chain(self.placements.keys()).chain(spares).copied()
    }

    pub(crate) fn spare(&self, node: NodeId) -> Option<&SpareRecord> {
        self.spares.nodes.iter().find(|spare| spare.node == node)
    }

    /// Returns a node's placement. A spare is treated as a leaving placement, because it has not been told to run a
    /// replica but may be running one.
    pub(crate) fn placement_on(&self, node: NodeId) -> Option<PlacementRecord> {
        let spare_placement = |spare: &SpareRecord| PlacementRecord {
            replica_version: spare.version,
            is_leaving: true,
            revision: spare.revision,
        };
        self.placements.get(&node).copied().or_else(|| self.spare(node).map(spare_placement))
    }
}
