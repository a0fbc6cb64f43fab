//! The workload spec, in which an operator defines a workload's program, nodes, ports and policy.

use core::time::Duration;
use std::collections::{BTreeMap, BTreeSet};

use postroad_core::codec::Since;
use serde::{Deserialize, Serialize};

use self::{data::DataSpec, kind::WorkloadKind, mode::Mode, policy::Policy, settings::ProcessSettings};
use super::{
    container::{ContainerKind, ContainerSpec},
    health::{check_plan::CheckSpec, http_probe::HealthCheck, restart::RestartBackoff},
    lease::Terms,
    limits::PROVE_AFTER_SECONDS,
    routing::{backend::Backend, ingress::HttpAddresses, request::ReplicaProtocol},
    secret::SecretUse,
};
use crate::id::{Name, NodeId, Version};

pub(super) mod data;
pub(super) mod kind;
pub(super) mod mode;
pub mod policy;
pub mod settings;

#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct WorkloadSpec {
    /// The program that each replica runs.
    pub program: ProgramSpec,
    /// The nodes that may run the workload, in order of preference. Empty means every node that runs workloads.
    pub on: Vec<NodeId>,
    /// Whether those nodes are ranked by free capacity instead of by their order.
    #[serde(default, with = "Since::<3>")]
    pub is_unordered: bool,
    /// How soon another node takes over.
    pub failover: FailoverSpeed,
    /// The port on which the replica accepts connections, if any.
    pub port: Option<u16>,
    /// The nodes whose programs connect to the workload, each with the address at which that node listens.
    pub consumers: BTreeMap<NodeId, String>,
    /// The number of replicas, and how they are replaced.
    pub policy: Policy,
    /// The path of the HTTP health check, if there is one.
    pub health: Option<String>,
    /// How long a replica has for a planned stop, if not the default.
    #[serde(default, with = "Since::<2>")]
    pub stop_timeout_seconds: Option<u32>,
    /// A health check by TCP or by a command, and the timing of any check.
    #[serde(default, with = "Since::<2>")]
    pub check: Option<CheckSpec>,
    #[serde(default, with = "Since::<2>")]
    pub restart: RestartBackoff,
    /// How long a replica must be healthy to prove its revision, if not the default.
    #[serde(default, with = "Since::<2>")]
    pub prove_after_seconds: Option<u32>,
    /// The links and workloads that the containers reach by name, each with the port that they connect to. A command
    /// may omit the port. Changing links does not require a restart (AV-17).
    #[serde(default, with = "Since::<2>")]
    pub links: BTreeMap<Name, Option<u16>>,
    /// A command that runs once with each new revision before any replica gets it; empty if there is none.
    #[serde(default, with = "Since::<3>")]
    pub before_rollout: Vec<String>,
    /// Alternative names for some of those links inside the containers.
    #[serde(default, with = "Since::<3>")]
    pub aliases: BTreeMap<Name, String>,
    /// How the ingress sends requests to its replicas.
    #[serde(default, with = "Since::<2>")]
    pub protocol: ReplicaProtocol,
    /// The maximum request body size that the ingress buffers before forwarding a request to a replica.
    #[serde(default, with = "Since::<3>")]
    pub request_buffer_bytes: Option<u64>,
    /// Whether an overloaded relay rejects connections to this workload last (RP-20).
    #[serde(default, with = "Since::<2>")]
    pub is_reserved: bool,
    /// Where a process keeps data, and how data is copied.
    #[doc(hidden)]
    #[serde(default, with = "Since::<3>")]
    pub data: DataSpec,
}

impl WorkloadSpec {
    /// The nodes in the operator's order, or an empty slice if they are ranked by free capacity.
    #[doc(hidden)]
    #[must_use]
    pub fn order(&self) -> &[NodeId] {
        if self.is_unordered { &[] } else { &self.on }
    }

    /// The node of a strict workload that lists only one node. From format level 3 on, such a workload has no lease.
    pub(crate) fn only_node(&self) -> Option<NodeId> {
        match (self.policy.mode(), &self.on[..]) {
            (Mode::Strict, [only]) => Some(*only),
            (Mode::Strict | Mode::Available | Mode::Replicated, _) => None,
        }
    }

    /// Whether it is strict and may run on any node. Such a workload needs no lease while there are too few relays.
    pub(crate) const fn is_strict_anywhere(&self) -> bool {
        self.policy.mode().needs_lease() && self.on.is_empty()
    }

    /// Whether a replica's successor becomes ready alongside it on the same host.
    #[must_use]
    pub fn has_two_slots(&self) -> bool {
        self.program.workload_kind().updates_in_second_slot() && self.policy.mode().allows_overlap()
    }

    /// The consumers that forward HTTP requests, each with its addresses. The other consumers listen on a port.
    #[doc(hidden)]
    pub fn http_consumers(&self) -> impl Iterator<Item = (NodeId, HttpAddresses<'_>)> {
        self.consumers.iter().filter_map(|(node, text)| Some((*node, HttpAddresses::new(text)?)))
    }

    /// The services and ports that the workload's addresses refer to.
    pub(crate) fn backends(&self) -> BTreeSet<Backend> {
        let mut backends = BTreeSet::new();
        for (_, addresses) in self.http_consumers() {
            if addresses.have_backends() {
                backends.extend(addresses.parse_each().unwrap_or_default().into_iter().map(|address| address.backend));
            }
        }
        backends.remove(&Backend::default());
        backends
    }

    /// Whether a backend is the workload's own service and port.
    pub(crate) fn is_main(&self, backend: &Backend) -> bool {
        self.program.is_main_service(&backend.service) && (backend.port.is_none() || backend.port == self.port)
    }

    /// Whether an address specifies a service or a port, or a secret specifies a service. Each requires format level 4.
    pub(crate) fn names_services(&self) -> bool {
        self.http_consumers().any(|(_, addresses)| addresses.have_backends())
            || self.program.secrets.iter().any(|used| used.target.service().is_some())
    }

    /// How many replicas an update may start on other nodes before it stops old ones.
    #[must_use]
    pub fn surge(&self) -> u32 {
        if self.has_two_slots() { 0 } else { self.policy.surge() }
    }

    /// The port that a replica occupies on its host. A container has its own ports.
    #[must_use]
    pub fn host_port(&self) -> Option<u16> {
        if self.program.uses_host_network() { self.port } else { None }
    }

    /// How long a replica must be healthy to prove its revision.
    #[must_use]
    pub fn prove_after(&self) -> Duration {
        Duration::from_secs(self.prove_after_seconds.unwrap_or(PROVE_AFTER_SECONDS).into())
    }

    /// Its HTTP health check, if it has one.
    #[must_use]
    pub fn health_check(&self) -> Option<HealthCheck> {
        Some(HealthCheck::new(self.port?, self.health.as_deref()?))
    }
}

/// What a replica runs.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct ProgramSpec {
    /// The path of the program, then its arguments. For a container, it replaces the image's command unless it is
    /// empty.
    pub command: Vec<String>,
    /// The environment variables. They are visible in the console, so they must not contain passwords.
    pub environment: BTreeMap<String, String>,
    /// The resource limits of each replica.
    pub limits: Limits,
    #[serde(default, with = "Since::<2>")]
    pub settings: ProcessSettings,
    /// The secrets, each pinned to a version so that a revision identifies the values that it runs with.
    #[serde(default, with = "Since::<2>")]
    pub secrets: Vec<SecretUse>,
    /// The containers, or `None` for a process on the host.
    #[serde(default, with = "Since::<2>")]
    pub containers: Option<ContainerSpec>,
    /// Whether connections reach the containers from 127.0.0.1, if the operator has specified this.
    #[doc(hidden)]
    #[serde(default, with = "Since::<4>")]
    pub loopback: Option<bool>,
    /// Whether a process without its own task limit gets its host's default limit. The cluster sets this when the
    /// workload is added, so older workloads stay unlimited.
    #[serde(default, with = "Since::<6>")]
    pub has_default_task_limit: bool,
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

    /// Whether this is the service that has the workload's port. An empty name also refers to that service.
    #[doc(hidden)]
    #[must_use]
    pub fn is_main_service(&self, service: &str) -> bool {
        service.is_empty() || self.containers.as_ref().is_some_and(|containers| containers.service == service)
    }

    /// Whether it is a process that runs as the same user as its node.
    #[must_use]
    pub const fn inherits_user(&self) -> bool {
        self.containers.is_none() && self.settings.user.is_none()
    }

    /// The limits of a replica. `default_tasks` returns the default task limit of its host.
    #[must_use]
    pub fn limits_with(&self, default_tasks: impl FnOnce() -> Option<u32>) -> Limits {
        let mut limits = self.limits;
        if limits.tasks.is_none() && self.has_default_task_limit {
            limits.tasks = default_tasks();
        }
        limits
    }

    /// The container kind, or `None` for a process.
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

    /// Whether both programs are equivalent. Changing between equivalent programs does not restart any replica.
    #[must_use]
    pub fn runs_like(&self, other: &Self) -> bool {
        let Self { command, environment, limits, settings, secrets, containers, loopback, has_default_task_limit: _ } =
            self;
        let has_same_containers = match (containers, &other.containers) {
            (Some(own), Some(other)) => own.runs_like(other),
            (own, other) => own == other,
        };
        has_same_containers
            && (command, environment, limits) == (&other.command, &other.environment, &other.limits)
            && (settings, secrets, loopback) == (&other.settings, &other.secrets, &other.loopback)
    }

    /// The words of its command, and the names and values of its variables.
    pub fn texts(&self) -> impl Iterator<Item = &String> {
        self.command.iter().chain(self.environment.iter().flat_map(|(name, value)| [name, value]))
    }

    /// The total size of the command, variables, settings, and the names of secrets and images, in bytes.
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
    /// Fails over after about 8 s. The replica stops if its node cannot reach a majority of the relays for 3 s.
    #[default]
    Fast,
    /// Fails over after about 15 s. The replica stops after 7 s without a majority.
    Normal,
    /// Fails over after about 40 s. The replica stops after 25 s without a majority.
    #[serde(rename = "calm")]
    Slow,
}

impl FailoverSpeed {
    pub const ALL: [Self; 3] = [Self::Fast, Self::Normal, Self::Slow];

    /// The name that is shown to users.
    #[must_use]
    pub const fn as_str(self) -> &'static str {
        match self {
            Self::Fast => "fast",
            Self::Normal => "normal",
            Self::Slow => "slow",
        }
    }

    /// The lease terms for this speed.
    #[must_use]
    pub const fn terms(self) -> Terms {
        match self {
            Self::Fast => Terms::FAST,
            Self::Normal => Terms::NORMAL,
            Self::Slow => Terms::SLOW,
        }
    }
}
