//! Workloads as the cluster has agreed on them: what runs, which nodes may run it, and which relays vote on that.

use core::time::Duration;
use std::collections::{BTreeMap, BTreeSet};

use postroad_core::{codec::Since, time::WallTime};
use serde::{Deserialize, Serialize};

use super::{
    check::CheckSpec,
    container::{
        ContainerKind, ContainerSpec,
        original::{Adoption, AdoptionState},
    },
    ingress::HttpAddresses,
    kind::WorkloadKind,
    lease::{LeasePolicy, Terms, VoterId, Wanted},
    limits::PROVE_AFTER_SECONDS,
    mode::Scheduling,
    policy::Policy,
    readiness::HealthCheck,
    request::ReplicaProtocol,
    restart::RestartBackoff,
    revision::History,
    secret::{Sealed, SecretRecords, SecretUse},
    settings::ProcessSettings,
};
use crate::id::{Name, NodeId, Version};

/// All that the cluster agrees on of its workloads.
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
}

impl WorkloadRecords {
    /// Everything that is encrypted: each version of each secret, and the definitions.
    pub fn sealed(&self) -> impl Iterator<Item = &Sealed> {
        self.secrets.versions().map(|version| &version.sealed).chain(self.definitions.values())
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
    /// The voters before the last change of voters. The next change waits for them.
    pub former_voters: BTreeSet<VoterId>,
    /// That nothing of it runs, once that is proved.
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

/// A workload of which nothing runs.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Stopped {
    /// Since when that is known.
    pub at: WallTime,
    /// The node that ran it last.
    pub last: Option<NodeId>,
}

#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct WorkloadSpec {
    /// What its replica runs.
    pub program: ProgramSpec,
    /// The nodes that may run the workload, the preferred one first. Empty means every node that runs workloads.
    pub on: Vec<NodeId>,
    /// How soon another node takes over.
    pub failover: FailoverSpeed,
    /// The port of its host on which the replica accepts connections, if it does.
    pub port: Option<u16>,
    /// The nodes whose programs connect to it, each with the address at which the node accepts them.
    pub consumers: BTreeMap<NodeId, String>,
    /// How many replicas it has, and how they are replaced.
    pub policy: Policy,
    /// The path at which a replica says over HTTP whether it is healthy, if it does.
    pub health: Option<String>,
    /// How long a replica has for a planned stop, where that is not the default.
    #[serde(default, with = "Since::<2>")]
    pub stop_timeout_seconds: Option<u32>,
    /// A health check by TCP or by a command, and the timing of any check.
    #[serde(default, with = "Since::<2>")]
    pub check: Option<CheckSpec>,
    #[serde(default, with = "Since::<2>")]
    pub restart: RestartBackoff,
    /// How long a replica must be healthy to prove its revision, where that is not the default.
    #[serde(default, with = "Since::<2>")]
    pub prove_after_seconds: Option<u32>,
    /// The links and workloads that its containers reach by name, each with the port at which they do. A command may
    /// leave a port out. Links change without a restart (AV-17).
    #[serde(default, with = "Since::<2>")]
    pub links: BTreeMap<Name, Option<u16>>,
    /// How the ingress sends requests to its replicas.
    #[serde(default, with = "Since::<2>")]
    pub protocol: ReplicaProtocol,
    /// Whether an overloaded relay refuses the connections to its replicas last (RP-20).
    #[serde(default, with = "Since::<2>")]
    pub is_reserved: bool,
}

impl WorkloadSpec {
    /// Whether a replica's successor becomes ready beside it, on the same host.
    #[must_use]
    pub fn has_two_slots(&self) -> bool {
        self.program.workload_kind().updates_in_second_slot() && self.policy.mode().allows_overlap()
    }

    /// The consumers that pass HTTP requests on, each with its addresses. The other consumers listen on a port.
    #[doc(hidden)]
    pub fn http_consumers(&self) -> impl Iterator<Item = (NodeId, HttpAddresses<'_>)> {
        self.consumers.iter().filter_map(|(node, text)| Some((*node, HttpAddresses::new(text)?)))
    }

    /// How many replicas an update may start on other nodes before it stops old ones.
    #[must_use]
    pub fn surge(&self) -> u32 {
        if self.has_two_slots() { 0 } else { self.policy.surge() }
    }

    /// The port that a replica takes on its host. A container has ports of its own.
    #[must_use]
    pub fn host_port(&self) -> Option<u16> {
        self.port.filter(|_| self.program.uses_host_network())
    }

    /// How long a replica must be healthy to prove its revision.
    #[must_use]
    pub fn prove_after(&self) -> Duration {
        Duration::from_secs(self.prove_after_seconds.unwrap_or(PROVE_AFTER_SECONDS).into())
    }

    /// Its own check, if it has one.
    #[must_use]
    pub fn health_check(&self) -> Option<HealthCheck> {
        Some(HealthCheck { port: self.port?, path: self.health.clone()? })
    }
}

/// What a replica runs.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct ProgramSpec {
    /// The path of the program, then its arguments. For a container, it replaces the image's command unless it is empty.
    pub command: Vec<String>,
    /// Its environment. Consoles show it, so it is no place for passwords.
    pub environment: BTreeMap<String, String>,
    /// What it may use.
    pub limits: Limits,
    #[serde(default, with = "Since::<2>")]
    pub settings: ProcessSettings,
    /// The secrets that it gets, each with its version, so that a revision names the values that it runs with.
    #[serde(default, with = "Since::<2>")]
    pub secrets: Vec<SecretUse>,
    /// Its containers. Without them it is a process of the host.
    #[serde(default, with = "Since::<2>")]
    pub containers: Option<ContainerSpec>,
}

impl ProgramSpec {
    #[doc(hidden)]
    #[must_use]
    pub const fn workload_kind(&self) -> WorkloadKind {
        match &self.containers {
            Some(containers) => WorkloadKind::new(Some(containers.kind)),
            None => WorkloadKind::Process,
        }
    }

    /// The kind of its containers; nothing for a process.
    #[must_use]
    pub fn kind(&self) -> Option<ContainerKind> {
        self.containers.as_ref().map(|containers| containers.kind)
    }

    /// The log entry that stored its definition, if it has one.
    #[must_use]
    pub fn definition(&self) -> Option<Version> {
        self.containers.as_ref()?.definition
    }

    #[must_use]
    pub fn uses_host_network(&self) -> bool {
        self.containers.as_ref().is_none_or(|containers| containers.uses_host_network)
    }

    /// Whether a replica of one needs no restart to be a replica of the other.
    #[must_use]
    pub fn runs_like(&self, other: &Self) -> bool {
        let Self { command, environment, limits, settings, secrets, containers } = self;
        let has_same_containers = match (containers, &other.containers) {
            (Some(own), Some(other)) => own.runs_like(other),
            (own, other) => own == other,
        };
        has_same_containers
            && (command, environment, limits) == (&other.command, &other.environment, &other.limits)
            && (settings, secrets) == (&other.settings, &other.secrets)
    }

    /// Its words, and the names and values of its variables.
    pub fn texts(&self) -> impl Iterator<Item = &String> {
        self.command.iter().chain(self.environment.iter().flat_map(|(name, value)| [name, value]))
    }

    /// The size of those, of its settings, and of the names of its secrets and images together.
    #[must_use]
    pub fn bytes(&self) -> usize {
        let secrets: usize = self.secrets.iter().map(SecretUse::bytes).sum();
        let containers = self.containers.as_ref().map_or(0, ContainerSpec::bytes);
        self.texts().map(String::len).sum::<usize>() + self.settings.bytes() + secrets + containers
    }
}

/// Resource limits of a replica, including its child processes.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct Limits {
    pub memory_bytes: Option<u64>,
    /// CPU time, in hundredths of one core.
    pub cpu_percent: Option<u32>,
    /// Processes and threads.
    pub tasks: Option<u32>,
}

/// How soon another node takes over. With faster failover, a shorter network outage is enough to stop the replica.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum FailoverSpeed {
    /// After some 8 s. The replica stops when its node has heard no majority of the relays for 3 s.
    #[default]
    Fast,
    /// After some 15 s, and 7 s.
    Normal,
    /// After some 40 s, and 25 s.
    #[serde(rename = "calm")]
    Slow,
}

impl FailoverSpeed {
    pub const ALL: [Self; 3] = [Self::Fast, Self::Normal, Self::Slow];

    /// The name that people read.
    #[must_use]
    pub const fn as_str(self) -> &'static str {
        match self {
            Self::Fast => "fast",
            Self::Normal => "normal",
            Self::Slow => "slow",
        }
    }

    /// The terms of its lease.
    #[must_use]
    pub const fn terms(self) -> Terms {
        match self {
            Self::Fast => Terms::FAST,
            Self::Normal => Terms::NORMAL,
            Self::Slow => Terms::SLOW,
        }
    }
}

impl WorkloadRecord {
    /// Whether it is to run.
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
        self.lease.candidates.iter().chain(self.placements.keys()).copied()
    }
}
