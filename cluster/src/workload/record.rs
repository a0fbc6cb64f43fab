//! Workloads as the cluster has agreed on them: what runs, which nodes may run it, and which relays vote on that.

use std::collections::{BTreeMap, BTreeSet};

use postroad_core::{codec::Since, time::WallTime};
use serde::{Deserialize, Serialize};

pub use super::spec::{FailoverSpeed, Limits, ProgramSpec, WorkloadSpec};
use super::{
    container::original::{Adoption, AdoptionState},
    lease::{LeasePolicy, VoterId, Wanted},
    revision::History,
    secret::{Sealed, SecretRecords},
    spare::{SpareRecord, Spares},
    spec::mode::Scheduling,
};
use crate::id::{Name, NodeId, Version};

mod revisions;

/// The agreed state of all workloads.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(remote = "Self")]
pub struct WorkloadRecords {
    pub workloads: BTreeMap<Name, WorkloadRecord>,
    /// Drained nodes: their replicas move to other nodes, and they get no new ones.
    pub drained: BTreeSet<NodeId>,
    #[serde(default)]
    pub secrets: SecretRecords,
    /// The definitions of clones and Compose projects, by the log entry that stored each. They hold passwords, so they
    /// are encrypted and passed on as secrets are.
    #[serde(default)]
    pub definitions: BTreeMap<Version, Sealed>,
    #[doc(hidden)]
    #[serde(default, with = "Since::<4>")]
    pub backups: super::backup::Backups,
    /// Where the data of removed workloads has stayed.
    #[doc(hidden)]
    #[serde(default, with = "Since::<4>")]
    pub last_owners: BTreeMap<Name, super::data::LastOwner>,
    /// The voters of leases whose hosts an operator has declared off.
    #[doc(hidden)]
    #[serde(default, with = "Since::<4>")]
    pub switched_off: BTreeSet<NodeId>,
    #[doc(hidden)]
    #[serde(default, with = "Since::<5>")]
    pub timelines: BTreeMap<Name, super::timeline::Timeline>,
}

impl WorkloadRecords {
    /// Everything that is encrypted: each version of each secret, and the definitions.
    pub fn sealed(&self) -> impl Iterator<Item = &Sealed> {
        self.secrets.versions().map(|version| &version.sealed).chain(self.definitions.values())
    }

    /// What backups need and is encrypted. It does not count towards the limits of secrets.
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
    /// When it was added.
    pub made: WallTime,
    /// The entry that added it.
    pub added: Version,
    /// Log index of the last command that set the specification, even to the same value.
    pub changed: Version,
    /// Log index of the last update, rollback or restart. A replica with a lease that is older is replaced.
    #[serde(rename = "copy_version")]
    pub replica_version: Version,
    /// Log index of the last removal of the port or of a consumer. Connections opened before it are closed.
    pub links_version: Version,
    /// The lease's candidates and voters, and whether a replica should run.
    pub lease: LeasePolicy,
    /// The voters before the last change of voters, from which the present ones differ by at most one.
    pub former_voters: BTreeSet<VoterId>,
    /// Set once the leader has proved that no replica runs.
    pub stopped: Option<Stopped>,
    /// The nodes that run a replica, where there are several.
    pub placements: BTreeMap<NodeId, PlacementRecord>,
    #[serde(default)]
    pub history: History,
    /// Log index of the last order to reload.
    #[serde(default)]
    pub reloaded: Version,
    /// The nodes that get the images of a workload without a lease beforehand. With a lease, the candidates do.
    #[serde(default)]
    pub standbys: Vec<NodeId>,
    /// The node to which the only replica moves once that node has the images.
    #[serde(default)]
    pub moves_to: Option<NodeId>,
    #[serde(default)]
    pub adoption: Option<Adoption>,
    /// The nodes that replace a lost replica without a lease while no leader could.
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
    /// Set if it was added at format level 4 or later. The containers of an earlier workload may count on connections
    /// from 127.0.0.1.
    #[doc(hidden)]
    #[serde(default, with = "Since::<4>")]
    pub avoids_loopback_by_default: bool,
}

/// A node that runs one of several replicas.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct PlacementRecord {
    /// Log index of the program that this node has to run. A replica with an older one is replaced.
    #[serde(rename = "copy_version")]
    pub replica_version: Version,
    /// Whether the node is to stop its replica. It is forgotten once nothing runs there.
    pub is_leaving: bool,
    /// The number of the revision with which its replica starts; 0 while the workload has no history.
    #[serde(default, with = "Since::<2>")]
    pub revision: u32,
}

/// The proof that no replica of a workload runs.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Stopped {
    /// When the stop was confirmed.
    pub at: WallTime,
    /// The node that ran it last.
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

    /// The node whose replica got its lease while it was running, and may still outlast that lease. No other node may
    /// start a replica meanwhile.
    #[doc(hidden)]
    #[must_use]
    pub fn unconfirmed(&self) -> Option<NodeId> {
        if self.has_lease() { self.unleased } else { None }
    }

    /// Who decides now where its replicas run. After a change of mode, this lags behind what the mode asks for.
    #[doc(hidden)]
    #[must_use]
    pub fn scheduling(&self) -> Scheduling {
        if self.has_lease() { Scheduling::Lease } else { Scheduling::Placements }
    }

    /// The scheduling that its mode asks for.
    pub(crate) const fn wanted_scheduling(&self) -> Scheduling {
        self.spec.policy.mode().scheduling()
    }

    /// Whether its mode was changed, and it has yet to get or lose its lease.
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

    /// Its adoption, while the original is being taken over or given back. Nothing else changes meanwhile (AV-62).
    #[must_use]
    pub fn adoption_under_way(&self) -> Option<&Adoption> {
        self.adoption.as_ref().filter(|adoption| adoption.state != AdoptionState::Adopted)
    }

    /// The nodes to which connections may lead.
    pub fn targets(&self) -> impl Iterator<Item = NodeId> {
        let spares = self.spares.nodes.iter().map(|spare| &spare.node);
        self.lease.candidates.iter().chain(self.placements.keys()).chain(spares).copied()
    }

    pub(crate) fn spare(&self, node: NodeId) -> Option<&SpareRecord> {
        self.spares.nodes.iter().find(|spare| spare.node == node)
    }

    /// A node's placement. A spare counts as one that is leaving: it is not told to run a replica, and may have one.
    pub(crate) fn placement_on(&self, node: NodeId) -> Option<PlacementRecord> {
        let of_spare = |spare: &SpareRecord| PlacementRecord {
            replica_version: spare.version,
            is_leaving: true,
            revision: spare.revision,
        };
        self.placements.get(&node).copied().or_else(|| self.spare(node).map(of_spare))
    }
}
