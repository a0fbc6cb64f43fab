//! The port to the keepers of containers. A keeper talks only to the kernel, so it stops a replica by its deadline and
//! proves it gone while the engine hangs, and whether or not this node still runs.

use std::{
    collections::{BTreeMap, BTreeSet},
    fmt,
    future::Future,
    pin::Pin,
    sync::Arc,
    time::Duration,
};

use postroad_cluster::{
    id::Name,
    workload::{
        lease::keeper::{Deadline, Order, Shortened},
        record::Limits,
        settings::ProcessSignal,
    },
};

use super::{
    engine::{CgroupDriver, Gate, ReplicaId, WakeFuture},
    replica::{EndFuture, HostUsage, OutcomeFuture, ReplicaEnd, ReplicaSecret},
};

/// Gives each replica that consists of containers a keeper.
pub trait Fence: Send + Sync + fmt::Debug + 'static {
    /// Why this host cannot fence containers, with a next step; nothing if it can.
    fn obstacle(&self) -> Option<String>;

    /// Starts a keeper, which has recorded the replica and opened its gate when this completes. If that fails, nothing
    /// is left, and the error is the replica's end.
    fn open(&self, start: FenceStart) -> OpenFuture;

    /// The replicas that an earlier run of the node has left. One whose keeper is dead is killed, and its end tells
    /// when that is proved. This also renews all seals. It is called once, before any keeper is started.
    fn find(&self) -> FindFencesFuture;

    /// Keeps the engine from starting the original that a keeper has held for this workload, also after a reboot. It
    /// fails while the engine has not removed the original's cgroups, and succeeds if no original was held.
    fn seal(&self, workload: &Name) -> OutcomeFuture;

    /// The same for one container of the original. Success proves that the container has ended.
    #[doc(hidden)]
    fn seal_container(&self, workload: &Name, _container: &str) -> OutcomeFuture {
        self.seal(workload)
    }

    /// Removes the seal of one container of the original, if it has one. A keeper must hold that container's cgroup.
    #[doc(hidden)]
    fn unseal_container(&self, _workload: &Name, _container: &str) -> OutcomeFuture {
        Box::pin(std::future::ready(Ok(())))
    }

    /// Removes the seal, if there is one, and forgets the original.
    fn unseal(&self, workload: &Name) -> OutcomeFuture;

    /// The workloads whose originals were held and not forgotten since.
    fn originals(&self) -> Vec<Name>;
}

pub type OpenFuture = Pin<Box<dyn Future<Output = Result<Arc<dyn FenceHandle>, ReplicaEnd>> + Send>>;

pub type FindFencesFuture = Pin<Box<dyn Future<Output = Result<Vec<FoundFence>, String>> + Send>>;

/// A replica that is to get a keeper.
#[derive(Clone, Debug)]
pub struct FenceStart {
    pub replica: ReplicaId,
    pub deadline: Deadline,
    /// Whether the kernel is to kill the containers when their keeper dies.
    pub is_tied: bool,
    pub subject: FenceSubject,
}

/// What a keeper holds.
#[derive(Clone, Debug)]
pub enum FenceSubject {
    /// Containers that will be created behind a gate, in one cgroup.
    Gated {
        cgroup_driver: CgroupDriver,
        /// The limits of all containers together.
        limits: Limits,
        /// Those that are files go into the gate.
        secrets: Vec<ReplicaSecret>,
    },
    /// Containers that run already, each in its own cgroup. The keeper holds all of them, or fails and harms none.
    Original(Vec<FirstProcess>),
    /// The services of a project: both of the above, as far as it has them. No exit of a container ends the replica.
    #[doc(hidden)]
    Project {
        cgroup_driver: CgroupDriver,
        limits: Limits,
        secrets: Vec<ReplicaSecret>,
        originals: Vec<FirstProcess>,
        /// What the keeper is to tell each later run of the node.
        held: HeldProject,
    },
}

/// What the keeper of a project knows. Fields are only added, each with a default.
#[doc(hidden)]
#[derive(Clone, Debug, Default, PartialEq, Eq, serde::Serialize, serde::Deserialize)]
#[serde(default)]
pub struct HeldProject {
    /// Stands for the limits, the tie and the secrets with which the keeper was started.
    pub terms: String,
    /// The ids of the adopted containers. The keeper also holds the cgroups of those that have stopped.
    pub originals: Vec<String>,
    /// The digest of each service's settings at the takeover.
    pub adopted: BTreeMap<String, String>,
    /// The ids of the containers whose first processes run.
    pub running: Vec<String>,
    pub is_stopping: bool,
    /// Not empty if the containers outlast the replica. The keepers with the same text have the same gate and cgroup,
    /// one after another.
    pub lasting: String,
    /// Whether the networks belong to the project, and not to the replica.
    pub has_project_networks: bool,
}

/// The place of a container in a planned stop.
#[doc(hidden)]
#[derive(Clone, Debug, Default, PartialEq, Eq, serde::Serialize, serde::Deserialize)]
#[serde(default)]
pub struct StopRule {
    pub service: String,
    /// These services get their stop signals only when it has exited.
    pub needs: BTreeSet<String>,
    /// How long after its stop signal it is killed.
    pub grace: Option<Duration>,
}

/// The first process of a running container.
#[derive(Clone, Debug, PartialEq, Eq, serde::Serialize, serde::Deserialize)]
pub struct FirstProcess {
    /// The container's full id. The keeper refuses a process whose cgroup does not name it.
    pub container: String,
    pub pid: u32,
    /// A name with or without `SIG`, or a number. The default is SIGTERM.
    pub stop_signal: Option<String>,
    /// Whether the replica goes on when this process exits. The exit of any other ends the replica.
    pub is_one_off: bool,
}

/// A replica whose keeper was started by an earlier run of the node.
#[derive(Clone, Debug)]
pub struct FoundFence {
    pub replica: ReplicaId,
    /// The ids of its containers if it is an original, and otherwise empty.
    pub original: Vec<String>,
    /// Whether [`FenceHandle::started`] was called. If not, the node stopped in the middle of the start.
    pub is_started: bool,
    pub handle: Arc<dyn FenceHandle>,
}

/// A keeper. It closes the gate before it sends any stop signal.
pub trait FenceHandle: Send + Sync + fmt::Debug {
    /// Nothing for an original.
    fn gate(&self) -> Option<Gate>;

    /// Has the keeper watch, signal and tie a container that has started behind the gate. Holding it again changes
    /// nothing. It fails if the process has exited, or is outside the replica's cgroup.
    fn hold(&self, process: FirstProcess) -> OutcomeFuture;

    /// The same for a container of a project. Holding it again changes only its rule.
    #[doc(hidden)]
    fn hold_service(&self, process: FirstProcess, _rule: StopRule) -> OutcomeFuture {
        self.hold(process)
    }

    /// Nothing unless it was started for a [`FenceSubject::Project`].
    #[doc(hidden)]
    fn project(&self) -> Option<HeldProject> {
        None
    }

    /// Completes when [`Self::project`] may have changed since this was called.
    #[doc(hidden)]
    fn changed(&self) -> WakeFuture {
        Box::pin(std::future::pending())
    }

    /// Records that all containers have been started and held. An original is started from the beginning.
    fn started(&self) -> OutcomeFuture;

    /// Tells the keeper something, without waiting. Whatever it hears, it stops the replica by its deadline. A keeper
    /// that holds no process yet has nobody to ask, and kills at once.
    fn order(&self, order: Order);

    /// The keeper's latest answer to [`Order::Shorten`]. A keeper of an earlier release gives none.
    #[doc(hidden)]
    fn shortened(&self) -> Option<Shortened> {
        None
    }

    /// Sends a signal to the first process of this container.
    fn signal(&self, container: String, signal: ProcessSignal) -> OutcomeFuture;

    /// Has the keeper of an original untie it and exit, while the containers run on. The replica then ends without a
    /// failure. This fails once a stop has begun, and while a clone runs.
    fn detach(&self) -> OutcomeFuture;

    /// Has the keeper freeze every process, and completes when they are frozen. The keeper thaws them after `at_most`,
    /// and before any stop.
    #[doc(hidden)]
    fn freeze(&self, _at_most: Duration) -> OutcomeFuture {
        Box::pin(std::future::ready(Err("the replica cannot be frozen".to_owned())))
    }

    /// Thaws them, and says for how long they were frozen. It fails unless the freeze was unbroken.
    #[doc(hidden)]
    fn thaw(&self) -> super::data::Pending<Result<Duration, String>> {
        Box::pin(std::future::ready(Err("the replica was not frozen".to_owned())))
    }

    /// What this host cannot promise of the replica, as a sentence; nothing where it is as strict as can be.
    fn gap(&self) -> Option<String>;

    /// Fails if connections to this port of the host's 127.0.0.1 reach a program outside the replica's cgroups.
    fn check_port(&self, _port: u16) -> OutcomeFuture {
        Box::pin(std::future::ready(Ok(())))
    }

    /// What the replica's cgroups have used.
    fn usage(&self) -> HostUsage;

    /// Completes when the gate is closed and the cgroups are empty.
    fn ended(&self) -> EndFuture;
}
