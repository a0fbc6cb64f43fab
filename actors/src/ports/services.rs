//! Per-service management of Compose projects: the engine's API for services, and the node's handle to a project
//! replica.

use std::{
    collections::{BTreeMap, BTreeSet},
    fmt,
    future::{Future, ready},
    net::IpAddr,
    pin::Pin,
    sync::Arc,
    time::Duration,
};

use postroad_cluster::{
    id::Name,
    workload::{
        data::DataRoot,
        lease::Epoch,
        record::ProgramSpec,
        report::{OverlapStage, ServiceReport},
        restart::RestartBackoff,
    },
};
use postroad_core::time::MonotonicTime;
use postroad_transport::network::{Pending, TcpStream};
use serde::{Deserialize, Serialize};
use serde_json::Value;

use super::engine::{
    Container, ContainerPlan, ContainerState, EngineError, EngineFuture, ExecOutput, Gate, WakeFuture,
};

/// The engine API that manages a project's services individually. Every call is idempotent.
pub trait ProjectEngine: Send + Sync + fmt::Debug {
    /// Lists the services of a plan, without contacting the engine.
    fn services(&self, plan: &ContainerPlan) -> Result<Vec<Service>, EngineError>;

    /// Prepares what existing containers need in order to start, such as their mounts and the files in the gate
    /// directory.
    fn provide(&self, _plan: Arc<ContainerPlan>, _site: Site) -> EngineFuture<()> {
        Box::pin(ready(Ok(())))
    }

    /// Creates the containers of `part` with unique names. Each mounts the gate directory.
    fn create(&self, plan: Arc<ContainerPlan>, site: Site, part: Part) -> EngineFuture<()>;

    /// Renames a container to its desired name. A stopped adopted container with that name is renamed out of the way.
    /// Fails if any other container has the name.
    fn rename(&self, plan: Arc<ContainerPlan>, container: Container) -> EngineFuture<()>;

    /// Restores the names of adopted containers that were renamed, if those names are free.
    fn restore_names(&self, _workload: Name) -> EngineFuture<()> {
        Box::pin(ready(Ok(())))
    }

    /// Starts a container, even if it has run before. The error is `Missing` if its network or a container whose
    /// namespace it shares is gone.
    fn start(&self, container: String) -> EngineFuture<()>;

    /// Sends a container its stop signal, and kills it after this time.
    fn stop(&self, container: String, grace: Duration) -> EngineFuture<()>;

    /// Runs a container's own health check now, and returns whether it passed. The default suits an engine whose
    /// reported results are always current.
    fn run_health_check(&self, _container: String) -> EngineFuture<bool> {
        Box::pin(ready(Ok(true)))
    }

    /// Why a container exited. The engine keeps this information only briefly.
    fn exit_cause(&self, container: Container) -> EngineFuture<ExitCause>;

    /// Removes a container that this node created, but keeps its data.
    fn remove(&self, container: String) -> EngineFuture<()>;

    /// Reads the last notes written for a workload, without contacting the engine. The notes are removed along with its
    /// persistent containers.
    fn read_notes(&self, workload: Name) -> EngineFuture<ProjectNotes>;

    /// Writes a workload's notes. Errors are logged instead of returned, because a full disk must not block a restart.
    fn write_notes(&self, workload: Name, notes: ProjectNotes) -> WakeFuture;

    /// Reads the record of finished services from a volume or directory. It is copied, restored and deleted with the
    /// data.
    fn read_finished(&self, workload: Name, root: DataRoot) -> EngineFuture<Finished>;

    fn write_finished(&self, workload: Name, root: DataRoot, finished: Finished) -> EngineFuture<()>;

    /// Writes a Compose file that runs the plan on the same data without Postroad, and returns its path.
    fn export(&self, _plan: Arc<ContainerPlan>) -> EngineFuture<String> {
        Box::pin(ready(Err(EngineError::refused("this engine does not support exporting Compose files"))))
    }

    /// Waits a limited time for the node to clean up after a removed workload. Returns whether it has finished.
    fn await_removal(&self, _workload: Name) -> EngineFuture<bool> {
        Box::pin(ready(Ok(true)))
    }

    /// Lists those of the networks and volumes that already exist with other settings. Both maps are keyed by name.
    fn find_outdated(
        &self,
        _networks: BTreeMap<String, Value>,
        _volumes: BTreeMap<String, Value>,
    ) -> EngineFuture<Vec<String>> {
        Box::pin(ready(Ok(Vec::new())))
    }
}

/// The epoch, gate and lifetime with which the containers of one replica are created.
#[derive(Clone, Debug, Default)]
pub struct Site {
    pub epoch: Epoch,
    pub gate: Gate,
    /// Whether the containers are persistent, meaning that later replicas reuse them.
    pub is_lasting: bool,
    /// Whether their networks belong to the project, and not to the replica.
    pub has_project_networks: bool,
}

/// The containers to create.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Part {
    /// The desired container count for each of these services, excluding adopted containers.
    pub counts: BTreeMap<String, usize>,
    /// The numbers of the containers that those services are missing.
    pub numbers: BTreeMap<String, Vec<u32>>,
    /// One container ID for each service that is not being created. A new container needs the ID if it shares a
    /// namespace with that service.
    pub others: BTreeMap<String, String>,
    /// The Compose project of the replica's earlier containers, if it has had any.
    pub project: Option<String>,
    /// Whether the plan's revision is not proven yet. If so, a network that cannot get its new settings is an error.
    pub is_deploying: bool,
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum ExitCause {
    /// Its program exited or crashed.
    #[default]
    Own,
    /// Someone told the engine to stop or kill it.
    Manual,
    /// The engine or the host has shut down.
    Shutdown,
}

/// A host's on-disk record of a project's services. Fields may only be added, and each needs a default.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct ProjectNotes {
    /// The epoch of the replica that wrote the notes, and the settings that its keeper was started with.
    pub epoch: Epoch,
    pub terms: String,
    /// The cgroup parent of its containers if they are persistent, and otherwise empty.
    pub lasting_gate: String,
    /// Whether the node told that replica to stop. If so, the next replica also starts the stopped services.
    pub was_told_to_stop: bool,
    /// The services that Postroad does not start.
    pub stopped: BTreeMap<String, Stopped>,
    /// The runs that were stopped by Postroad, a user or a shutdown, by container ID.
    pub interrupted: BTreeMap<String, String>,
    /// The IDs of the adopted containers that the keeper supervises. `replaced` has those that must not start again.
    pub originals: BTreeSet<String>,
    pub replaced: BTreeSet<String>,
    /// The settings digest of each service that still has an adopted container.
    pub adopted: BTreeMap<String, String>,
    pub finished: Finished,
    pub overlaps: BTreeMap<String, Overlap>,
    pub announced: Announced,
}

/// A service that has containers of two versions during an update. The sets contain container IDs.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct Overlap {
    /// The outdated containers that serve until their successors are ready, and stand by during the trial.
    pub former: BTreeSet<String>,
    /// The containers that get no new connections, and stop once they are drained.
    pub draining: BTreeSet<String>,
    /// Whether the containers of the replica's current version get the connections.
    pub is_switched: bool,
    /// When connections were last switched to other containers.
    pub since: MonotonicTime,
}

/// The overlap settings of a replica's version.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct OverlapRules {
    /// Whether the cluster's format level allows overlaps.
    pub is_allowed: bool,
    /// The services for which the workload's mode requests an overlap. An empty name may stand for the main service.
    pub available: BTreeSet<String>,
    /// Whether the main service's old containers are serving, and on the same port as this version.
    pub may_keep_main: bool,
    /// Whether the workload's health check covers a port of the main service.
    pub has_port: bool,
    /// How long an old container stands by.
    pub trial: Duration,
    /// How long a container may take to finish its open connections.
    pub drain: Duration,
}

/// A container's attachment to one network.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Endpoint {
    pub network: String,
    pub addresses: Vec<IpAddr>,
    pub aliases: Vec<String>,
}

/// A listening Unix socket that was bound to a path.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct UnixListener {
    /// The inode of the socket itself, which identifies it.
    pub id: u64,
    pub path: String,
    /// The inode of the file that is at the path now, if there is one.
    pub file: Option<u64>,
}

/// The name resolution data that a project's containers have received.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct Announced {
    /// The addresses that each service's names resolve to, or resolved to when it last ran.
    pub addresses: BTreeMap<String, BTreeSet<IpAddr>>,
    /// The IDs of the containers that service names are pinned to. A pinned name resolves only to these containers,
    /// even though containers of another version have the same name.
    pub pinned: BTreeSet<String>,
    /// The container runs that have received the pinned names, by container ID.
    pub runs: BTreeMap<String, String>,
}

#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Announcement {
    pub content: Announced,
    pub running: Vec<Container>,
    /// The ids of the containers whose proxies have to resolve their names again.
    pub reloaded: BTreeSet<String>,
}

/// A service that stays stopped until someone starts it or its settings change.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct Stopped {
    pub settings: String,
    /// If false, a shutdown stopped the service and its restart policy is `no`.
    pub is_by_hand: bool,
}

#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Service {
    pub name: String,
    /// A digest of everything that defines its containers. They are replaced when it changes.
    pub settings: String,
    /// Like `settings`, excluding host-specific values. A finished service runs again when this changes.
    pub work: String,
    /// How many containers it has.
    pub scale: usize,
    pub needs: Vec<Need>,
    /// Its containers are replaced whenever the containers of these services are.
    pub follows: Vec<String>,
    /// `None` if its Compose files set no policy.
    pub restart: Option<RestartPolicy>,
    pub is_one_off: bool,
    /// Its own stop timeout, if its Compose files set one.
    pub grace: Option<Duration>,
    /// The maximum time after its start until its own health check has a result.
    pub verdict_within: Duration,
    /// Whether its own Compose key requests an overlap during updates.
    pub starts_first: bool,
    /// Whether it overlaps if the workload's mode requests that.
    pub may_overlap: bool,
    /// A digest of its `traefik.*` labels. Containers with different digests do not overlap.
    pub traefik_digest: String,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum RestartPolicy {
    No,
    Always,
    UnlessStopped,
    /// With an optional retry limit.
    OnFailure(Option<u32>),
}

impl RestartPolicy {
    /// Parses the syntax of `docker update --restart`.
    #[must_use]
    pub fn parse(text: &str) -> Option<Self> {
        match text.split_once(':').unwrap_or((text, "")) {
            ("no", _) => Some(Self::No),
            ("always", _) => Some(Self::Always),
            ("unless-stopped", _) => Some(Self::UnlessStopped),
            ("on-failure", tries) => Some(Self::OnFailure(tries.parse().ok().filter(|tries| *tries > 0))),
            _ => None,
        }
    }
}

/// An entry of `depends_on`.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Need {
    pub service: String,
    pub condition: Condition,
    pub is_required: bool,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Condition {
    Started,
    Healthy,
    Completed,
}

impl Condition {
    /// Parses a Compose condition name.
    #[must_use]
    pub fn parse(text: &str) -> Self {
        match text {
            "service_healthy" => Self::Healthy,
            "service_completed_successfully" => Self::Completed,
            _ => Self::Started,
        }
    }

    /// Whether the container currently meets the condition.
    ///
    /// # Errors
    /// Describes why the container can no longer meet it, so that waiting is pointless.
    pub fn is_met(self, other: &Container) -> Result<bool, String> {
        match (self, &other.state, &other.health) {
            (_, ContainerState::Created | ContainerState::Other(_), _) => Ok(false),
            (Self::Started, ..) | (Self::Completed, ContainerState::Exited { status: 0, .. }, _) => Ok(true),
            (_, ContainerState::Exited { status, .. }, _) => Err(format!("has exited with status {status}")),
            (Self::Completed, ..) => Ok(false),
            (Self::Healthy, _, None) => Err("has no health check".to_owned()),
            (Self::Healthy, _, Some(health)) if health.is_healthy == Some(false) => Err("is unhealthy".to_owned()),
            (Self::Healthy, _, Some(health)) => Ok(health.is_healthy.is_some()),
        }
    }
}

/// A replica whose services restart individually, and that can be updated to another version without stopping.
pub trait ProjectHandle: Send + Sync {
    /// Whether it can be updated to this program in place. It cannot if the program needs a different keeper.
    fn takes(&self, program: &ProgramSpec) -> bool;

    /// Whether it has its plan. A rediscovered replica does not.
    fn has_plan(&self) -> bool;

    /// Gives a rediscovered replica its plan.
    fn set_plan(&self, plan: ContainerPlan, rules: OverlapRules) -> Result<(), EngineError>;

    /// Replaces the services that differ in this plan, and returns whether the main service is among them. Nothing
    /// stops until all of those services are drained.
    fn renew(&self, plan: ContainerPlan, rules: OverlapRules, quiet: Quiet) -> Result<bool, EngineError>;

    /// Reports whether a newer revision is waiting to replace the current plan. If that revision is abandoned, the
    /// plan's mounts are provided again, because a deploy writes its files to them in advance.
    #[doc(hidden)]
    fn note_pending_revision(&self, _is_pending: bool) {}

    /// Whether a service other than the main one may get a request now.
    fn takes_requests(&self, service: &str) -> bool;

    /// Whether the replica's current version started this service, and is therefore responsible for its failures.
    fn is_on_trial(&self, service: &str) -> bool;

    /// Whether the main service is in a zero-downtime update, and has a container that gets connections regardless of
    /// the health checks.
    fn is_serving_during_update(&self) -> bool;

    /// A connection may be reused only while this value is unchanged. It is `None` while one of the project's proxies
    /// reloads, because the proxy may then close a connection just as a request is sent.
    fn generation(&self) -> Option<u64>;

    /// Reports that the workload's health check passed.
    fn note_passed(&self);

    /// Runs the main service's own health check now, and returns whether it passed. A service without one passes.
    fn repeat_own_check(&self) -> EngineFuture<bool>;

    /// Whether a service has several containers. An empty name stands for the main service.
    fn is_scaled(&self, service: &str) -> bool;

    /// The IDs of the main service's newest running containers, if the service is scaled.
    fn scaled_containers(&self) -> Vec<String>;

    fn connect_to_container(&self, id: &str, port: u16, avoids_loopback: bool) -> Pending<TcpStream>;

    fn exec_in_container(&self, id: &str, command: Vec<String>, timeout: Duration) -> EngineFuture<ExecOutput>;

    /// Reports whether one of the [`Self::scaled_containers`] passed the workload's health check. `None` clears the
    /// result.
    fn note_container_check(&self, id: &str, has_passed: Option<bool>);

    /// Reports that the workload's health check has definitely failed. This restarts the main service, unless the new
    /// version of another service is at fault.
    fn recover(&self);

    fn project_status(&self) -> ProjectStatus;
}

/// For each service with connections, a future that completes when they have closed or timed out. The main service has
/// an empty name here.
pub type Quiet = BTreeMap<String, WakeFuture>;

/// The [`Service::work`] digests that each service has completed, oldest first.
pub type Finished = BTreeMap<String, Vec<String>>;

/// The workload's delays that apply to each of its services, and other settings that may change while a replica runs.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Timing {
    pub backoff: RestartBackoff,
    /// The start period, if the operator has set one.
    pub start_period: Option<Duration>,
    /// How long a service may stay unhealthy before it is restarted.
    pub patience: Duration,
    /// Whether the main service waits for the pre-rollout command.
    pub awaits_command: bool,
    pub has_lease: bool,
    /// Whether the replica's revision is being deployed. A rollback is not a deploy, because its revision is proven.
    pub is_deploying: bool,
}

/// The progress of a replica's services. The *main* service has the workload's port and health check.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct ProjectStatus {
    /// The main service, if it has one.
    pub main: Option<String>,
    /// Why the main service cannot be checked yet.
    pub blocker: Option<StartBlocker>,
    /// Whether the main service is within the time that its own health check allows for a start.
    pub is_main_starting: bool,
    /// What an update is still waiting for.
    pub renewal: Option<String>,
    /// Whether every service that this version started is healthy or has finished.
    pub may_prove: bool,
    /// A manually stopped service. While there is one, failed checks do not count.
    pub stopped_manually: Option<String>,
    /// A backend of the main service that is down because an update is replacing it. While there is one, failed checks
    /// do not count.
    pub replaced_server: Option<String>,
    pub overlap: Option<OverlapStage>,
    pub services: Vec<ServiceReport>,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub enum StartBlocker {
    /// The project's start order has not reached it yet.
    Waiting(String),
    /// Only the pre-rollout command still has to run.
    Command,
    /// A dependency failed.
    Failed(String),
}

impl StartBlocker {
    #[must_use]
    pub fn into_reason(self) -> String {
        match self {
            Self::Waiting(reason) | Self::Failed(reason) => reason,
            Self::Command => "is waiting for the --before-rollout command".to_owned(),
        }
    }
}

/// The changes to the services since the node last asked.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct News {
    /// The latest failure that counts against the replica's version.
    pub failure: Option<String>,
    pub has_main_ended: bool,
    /// Whether a service other than the main service has switched its connections to new containers.
    pub has_switched: bool,
    /// Whether the containers of an earlier version have all been replaced.
    pub is_renewed: bool,
}

/// Completes when there is news, or when the state of a service has changed.
pub type NewsFuture = Pin<Box<dyn Future<Output = News> + Send>>;
