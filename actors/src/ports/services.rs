//! The services of a Compose project: what an engine says of them, and what a node asks of a replica that has some.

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
use serde::{Deserialize, Serialize};

use super::engine::{Container, ContainerPlan, ContainerState, EngineError, EngineFuture, Gate, WakeFuture};

/// The part of an engine that handles a project service by service. Every call may be repeated.
pub trait ProjectEngine: Send + Sync + fmt::Debug {
    /// The services of a plan. The engine is not asked.
    fn services(&self, plan: &ContainerPlan) -> Result<Vec<Service>, EngineError>;

    /// Provides what the containers that exist already need for a start, such as the files in the gate.
    fn provide(&self, _plan: Arc<ContainerPlan>, _site: Site) -> EngineFuture<()> {
        Box::pin(ready(Ok(())))
    }

    /// Creates the containers of `part` behind the gate, under names that nothing else has.
    fn create(&self, plan: Arc<ContainerPlan>, site: Site, part: Part) -> EngineFuture<()>;

    /// Gives a container its wanted name. A stopped original makes way by taking another name. It is refused if any
    /// other container has the name.
    fn rename(&self, plan: Arc<ContainerPlan>, container: Container) -> EngineFuture<()>;

    /// Gives the originals that have made way their names back, as far as those are free.
    fn restore_names(&self, _workload: Name) -> EngineFuture<()> {
        Box::pin(ready(Ok(())))
    }

    /// Starts a container, also if it has run before. The error is `Missing` if its network or a container whose
    /// namespace it shares is gone.
    fn start(&self, container: String) -> EngineFuture<()>;

    /// Sends a container its stop signal, and kills it after this time.
    fn stop(&self, container: String, grace: Duration) -> EngineFuture<()>;

    /// Why a container has exited. The engine remembers that only for a short while.
    fn exit_cause(&self, container: Container) -> EngineFuture<ExitCause>;

    /// Removes a container that this node has created. Its data stays.
    fn remove(&self, container: String) -> EngineFuture<()>;

    /// What was last written for a workload. The notes go with its lasting containers. The engine is not asked.
    fn read_notes(&self, workload: Name) -> EngineFuture<ProjectNotes>;

    /// A full disk must hold up no restart, so this logs its errors and completes.
    fn write_notes(&self, workload: Name, notes: ProjectNotes) -> WakeFuture;

    /// The record that a volume or a directory carries. It is copied, restored and deleted with the data.
    fn read_finished(&self, workload: Name, root: DataRoot) -> EngineFuture<Finished>;

    fn write_finished(&self, workload: Name, root: DataRoot, finished: Finished) -> EngineFuture<()>;

    /// Writes a Compose file that runs the plan on the same data without Postroad, and returns its path.
    fn export(&self, _plan: Arc<ContainerPlan>) -> EngineFuture<String> {
        Box::pin(ready(Err(EngineError::refused("this engine writes no Compose files"))))
    }
}

/// Where the containers of one replica go.
#[derive(Clone, Debug, Default)]
pub struct Site {
    pub epoch: Epoch,
    pub gate: Gate,
    /// Whether they outlast the replica.
    pub is_lasting: bool,
    /// Whether their networks belong to the project, and not to the replica.
    pub has_project_networks: bool,
}

/// The containers that are to be created.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Part {
    /// How many each of these services is to have, apart from originals.
    pub counts: BTreeMap<String, usize>,
    /// The numbers of the containers that those services lack.
    pub numbers: BTreeMap<String, Vec<u32>>,
    /// The id of a container of each other service that has one, for those that share its namespaces.
    pub others: BTreeMap<String, String>,
    /// The Compose project of the replica's earlier containers, if it has had any.
    pub project: Option<String>,
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum ExitCause {
    /// Its program has ended or crashed.
    #[default]
    Own,
    /// Somebody has told the engine to stop or to kill it.
    Hand,
    /// The engine or the host has shut down.
    Shutdown,
}

/// What a host keeps on its disk about the services of a project. Fields are only added, each with a default.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct ProjectNotes {
    /// The replica that has written them, and the terms of its keeper.
    pub epoch: Epoch,
    pub terms: String,
    /// The cgroup parent of its gate, if its containers outlast it.
    pub lasting_gate: String,
    /// Whether the node has told that replica to stop. The next one then starts the stopped services too.
    pub was_told_to_stop: bool,
    /// The services that Postroad does not start.
    pub stopped: BTreeMap<String, Stopped>,
    /// The runs that have not ended by themselves, by the ids of their containers.
    pub interrupted: BTreeMap<String, String>,
    /// The ids of the originals that the keeper holds, and of those among them that must not start again.
    pub originals: BTreeSet<String>,
    pub replaced: BTreeSet<String>,
    /// The settings of the services that still have an original.
    pub adopted: BTreeMap<String, String>,
    pub finished: Finished,
    pub overlaps: BTreeMap<String, Overlap>,
    pub announced: Announced,
}

/// A service that has containers of two versions. The sets have the ids of containers.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct Overlap {
    /// The outdated containers that serve until their successors are ready, and stand by during the trial.
    pub former: BTreeSet<String>,
    /// Those that get no connections any more, and stop when their drain is over.
    pub draining: BTreeSet<String>,
    /// Whether the containers of the replica's present version get the connections.
    pub is_switched: bool,
    /// When the connections were last led to other containers.
    pub since: MonotonicTime,
}

/// What the version of a replica says about overlaps.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct OverlapRules {
    /// Whether the cluster's format level allows any.
    pub is_allowed: bool,
    /// The services for which the workload's mode asks for one. The main service may have an empty name here.
    pub available: BTreeSet<String>,
    /// Whether the old containers of the main service serve, and at the port of this version.
    pub may_keep_main: bool,
    /// Whether the workload's check says anything about a port of the main service.
    pub has_port: bool,
    /// How long an old container stands by.
    pub trial: Duration,
    /// How long a container has for its open connections.
    pub drain: Duration,
}

/// The place of a container in one network.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Endpoint {
    pub network: String,
    pub addresses: Vec<IpAddr>,
    pub aliases: Vec<String>,
}

/// What the containers of a project have been told of each other.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct Announced {
    /// Where the names of each service lead, or have led when it last ran.
    pub addresses: BTreeMap<String, BTreeSet<IpAddr>>,
    /// The ids of the containers to which their names lead, although containers of another version have them too.
    pub pinned: BTreeSet<String>,
    /// The runs that know those names, by the ids of their containers.
    pub runs: BTreeMap<String, String>,
}

#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Announcement {
    pub content: Announced,
    pub running: Vec<Container>,
    /// The ids of the containers whose proxies have to resolve their names again.
    pub reloaded: BTreeSet<String>,
}

/// A service that stays stopped until somebody starts it, or its settings change.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct Stopped {
    pub settings: String,
    /// Otherwise a shutdown has stopped it, and its restart policy is `no`.
    pub is_by_hand: bool,
}

#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Service {
    pub name: String,
    /// A digest of all that shapes its containers. They are replaced when it changes.
    pub settings: String,
    /// The same without what differs between hosts. A service that has finished runs again when this changes.
    pub work: String,
    /// How many containers it has.
    pub scale: usize,
    pub needs: Vec<Need>,
    /// The services with whose containers its own are replaced.
    pub follows: Vec<String>,
    /// Nothing if its files name no policy.
    pub restart: Option<RestartPolicy>,
    pub is_one_off: bool,
    /// Its own time to stop, if its files name one.
    pub grace: Option<Duration>,
    /// How long after its start its own health check has a verdict at the latest.
    pub verdict_within: Duration,
    /// Whether it overlaps in an update, because its own key asks for that.
    pub starts_first: bool,
    /// Whether it overlaps if the workload's mode asks for that.
    pub may_overlap: bool,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum RestartPolicy {
    No,
    Always,
    UnlessStopped,
    /// At most so often, if there is a limit.
    OnFailure(Option<u32>),
}

impl RestartPolicy {
    /// As `docker update --restart` names it.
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
    /// As Compose names it.
    #[must_use]
    pub fn parse(text: &str) -> Self {
        match text {
            "service_healthy" => Self::Healthy,
            "service_completed_successfully" => Self::Completed,
            _ => Self::Started,
        }
    }

    /// Whether a container meets it now.
    ///
    /// # Errors
    /// What the container has done instead, so that waiting does not help.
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

/// A replica whose services restart alone, and that takes another version without ending.
pub trait ProjectHandle: Send + Sync {
    /// Whether it can take this program. It cannot if its keeper would have to be another.
    fn takes(&self, program: &ProgramSpec) -> bool;

    /// Whether it knows what it runs. One that was found does not.
    fn has_plan(&self) -> bool;

    /// Tells a replica that was found what it runs.
    fn set_plan(&self, plan: ContainerPlan, rules: OverlapRules) -> Result<(), EngineError>;

    /// Replaces the services that differ in this plan, and returns whether the main service is among them. Nothing
    /// stops before each of those is quiet.
    fn renew(&self, plan: ContainerPlan, rules: OverlapRules, quiet: Quiet) -> Result<bool, EngineError>;

    /// Whether a service other than the main one may get a request now.
    fn takes_requests(&self, service: &str) -> bool;

    /// Whether the replica's present version has started a service, and answers for it.
    fn is_on_trial(&self, service: &str) -> bool;

    /// Whether the main service overlaps, and has a container that gets connections whatever the checks say.
    fn is_bridged(&self) -> bool;

    /// A connection may be reused only while this stays the same. It is nothing while a proxy of the project reloads,
    /// since the proxy may then close a connection just when a request is sent.
    fn generation(&self) -> Option<u64>;

    /// The workload's health check has passed.
    fn note_passed(&self);

    /// The workload's health check has failed for good. This restarts the main service, unless the new version of
    /// another service is to blame.
    fn heal(&self);

    fn standing(&self) -> Standing;
}

/// For each service that has connections, a future that completes when those have ended or have had their time. The
/// main service has an empty name here.
pub type Quiet = BTreeMap<String, WakeFuture>;

/// Each [`Service::work`] that a service has finished, the oldest first.
pub type Finished = BTreeMap<String, Vec<String>>;

/// The waits of a workload that apply to each of its services, and what else may change while a replica runs.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Timing {
    pub backoff: RestartBackoff,
    /// The start period, if the operator has set one.
    pub start_period: Option<Duration>,
    /// How long a service that has turned unhealthy is left alone.
    pub patience: Duration,
    /// Whether the main service waits for the command before the rollout.
    pub awaits_command: bool,
    pub has_lease: bool,
}

/// How far the services of a replica are. The *main* service has the workload's port and health check.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Standing {
    /// The main service, if it has one.
    pub main: Option<String>,
    /// Why the main service cannot be checked yet.
    pub holdup: Option<Holdup>,
    /// Whether the main service is within the time that its own health check allows for a start.
    pub is_main_starting: bool,
    /// What an update is still waiting for.
    pub renewal: Option<String>,
    /// Whether every service that this version has started is well, or has finished.
    pub may_prove: bool,
    /// A service that somebody has stopped. While there is one, no failed check counts.
    pub stopped_by_hand: Option<String>,
    pub overlap: Option<OverlapStage>,
    pub services: Vec<ServiceReport>,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Holdup {
    /// The project's own order has not come to it.
    Waiting(String),
    /// Only the command before the rollout is still to run.
    Command,
    /// What it waits for has failed.
    Failed(String),
}

impl Holdup {
    #[must_use]
    pub fn into_reason(self) -> String {
        match self {
            Self::Waiting(why) | Self::Failed(why) => why,
            Self::Command => "waits for the command of --before-rollout".to_owned(),
        }
    }
}

/// What has happened to the services since the node has asked last.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct News {
    /// The latest failure that counts against the replica's version.
    pub failure: Option<String>,
    pub has_main_ended: bool,
    /// Whether the new containers of another service than the main one have got its connections.
    pub has_switched: bool,
    /// Whether the containers of an earlier version have all been replaced.
    pub is_renewed: bool,
}

/// Completes when there is news, or when the state of a service has changed.
pub type NewsFuture = Pin<Box<dyn Future<Output = News> + Send>>;
