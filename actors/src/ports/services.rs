//! The services of a Compose project: what an engine says of them, and what a node asks of a replica that has some.

use std::{collections::BTreeMap, fmt, future::Future, pin::Pin, sync::Arc, time::Duration};

use postroad_cluster::workload::{lease::Epoch, record::ProgramSpec, report::ServiceReport, restart::RestartBackoff};

use super::engine::{Container, ContainerPlan, ContainerState, EngineError, EngineFuture, Gate, WakeFuture};

/// The part of an engine that handles a project service by service. Every call may be repeated.
pub trait ProjectEngine: Send + Sync + fmt::Debug {
    /// The services of a plan. The engine is not asked.
    fn services(&self, plan: &ContainerPlan) -> Result<Vec<Service>, EngineError>;

    /// Creates containers behind the gate until each service of `part` has its number.
    fn create(&self, plan: Arc<ContainerPlan>, epoch: Epoch, gate: Gate, part: Part) -> EngineFuture<()>;

    /// Starts a container that was created behind a gate, also if it has run before.
    fn start(&self, container: String) -> EngineFuture<()>;

    /// Sends a container its stop signal, and kills it after this time.
    fn stop(&self, container: String, grace: Duration) -> EngineFuture<()>;

    /// Removes a container that this node has created. Its data stays.
    fn remove(&self, container: String) -> EngineFuture<()>;
}

/// The containers that are to be created.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Part {
    /// How many each of these services is to have, apart from originals.
    pub counts: BTreeMap<String, usize>,
    /// The id of a container of each other service that has one, for those that share its namespaces.
    pub others: BTreeMap<String, String>,
}

#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Service {
    pub name: String,
    /// A digest of all that shapes its containers. They are replaced when it changes.
    pub settings: String,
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
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum RestartPolicy {
    No,
    Always,
    /// At most so often, if there is a limit.
    OnFailure(Option<u32>),
}

impl RestartPolicy {
    /// As `docker update --restart` names it.
    #[must_use]
    pub fn parse(text: &str) -> Option<Self> {
        match text.split_once(':').unwrap_or((text, "")) {
            ("no", _) => Some(Self::No),
            ("always" | "unless-stopped", _) => Some(Self::Always),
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
    fn set_plan(&self, plan: ContainerPlan) -> Result<(), EngineError>;

    /// Replaces the services that differ in this plan, and returns whether the main service is among them. If so,
    /// nothing stops before `quiet` has completed.
    fn renew(&self, plan: ContainerPlan, quiet: WakeFuture) -> Result<bool, EngineError>;

    /// Restarts the main service.
    fn heal(&self);

    fn standing(&self) -> Standing;

    fn finished(&self) -> Finished;

    /// Tells a replica that was found what the node's last worker has known.
    fn set_finished(&self, finished: Finished);
}

/// The settings with which each one-off service has finished, the oldest first.
pub type Finished = BTreeMap<String, Vec<String>>;

/// The waits of a workload that apply to each of its services.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Timing {
    pub backoff: RestartBackoff,
    /// The start period, if the operator has set one.
    pub start_period: Option<Duration>,
    /// How long a service that has turned unhealthy is left alone.
    pub patience: Duration,
    /// Whether the main service waits for the command before the rollout.
    pub awaits_command: bool,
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
    /// Whether the containers of an earlier version have all been replaced.
    pub is_renewed: bool,
}

/// Completes when there is news, or when the state of a service has changed.
pub type NewsFuture = Pin<Box<dyn Future<Output = News> + Send>>;
