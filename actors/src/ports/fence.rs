//! The port for container fencing. A keeper (a watchdog process) talks only to the kernel. It therefore stops a replica
//! by its deadline and proves that it is gone, even if the engine hangs or this node is no longer running.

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

/// Starts a keeper for each container replica.
pub trait Fence: Send + Sync + fmt::Debug + 'static {
    /// Why this host cannot fence containers, with a next step. `None` if it can.
    fn obstacle(&self) -> Option<String>;

    /// Starts a keeper. On success, the keeper has recorded the replica and opened its gate. On failure, nothing is
    /// left behind, and the error is the replica's exit result.
    fn open(&self, start: FenceStart) -> OpenFuture;

    /// Finds the replicas left by an earlier run of the node, and renews all seals. A replica whose keeper is dead is
    /// killed, and is reported as ended once that is proven. Called once, before any keeper is started.
    fn find(&self) -> FindFencesFuture;

    /// Prevents the engine from starting the original that a keeper held for this workload, even after a reboot. Fails
    /// until the engine has removed the original's cgroups. Succeeds if no original was held.
    fn seal(&self, workload: &Name) -> OutcomeFuture;

    /// Like `seal`, for one container of the original. Success proves that the container has exited.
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

    /// The workloads whose originals were held and have not been unsealed since.
    fn originals(&self) -> Vec<Name>;
}

pub type OpenFuture = Pin<Box<dyn Future<Output = Result<Arc<dyn FenceHandle>, ReplicaEnd>> + Send>>;

pub type FindFencesFuture = Pin<Box<dyn Future<Output = Result<Vec<FoundFence>, String>> + Send>>;

/// The parameters for starting a keeper.
#[derive(Clone, Debug)]
pub struct FenceStart {
    pub replica: ReplicaId,
    pub deadline: Deadline,
    /// Whether the kernel should kill the containers when their keeper dies.
    pub is_tied: bool,
    pub subject: FenceSubject,
}

/// What a keeper supervises.
#[derive(Clone, Debug)]
pub enum FenceSubject {
    /// Containers that will be created behind a gate, in one cgroup.
    Gated {
        cgroup_driver: CgroupDriver,
        /// The limits of all containers together.
        limits: Limits,
        /// Secrets that are files are written to the gate directory.
        secrets: Vec<ReplicaSecret>,
    },
    /// Containers that are already running, each in its own cgroup. The keeper either takes over all of them, or fails
    /// without affecting any.
    Original(Vec<FirstProcess>),
    /// The services of a project, which may include both gated containers and originals. A container exit does not end
    /// the replica.
    #[doc(hidden)]
    Project {
        cgroup_driver: CgroupDriver,
        limits: Limits,
        secrets: Vec<ReplicaSecret>,
        originals: Vec<FirstProcess>,
        /// The state that the keeper passes on to later runs of the node.
        held: HeldProject,
    },
}

/// The state that a project's keeper holds. Fields may only be added, and each needs a default.
#[doc(hidden)]
#[derive(Clone, Debug, Default, PartialEq, Eq, serde::Serialize, serde::Deserialize)]
#[serde(default)]
pub struct HeldProject {
    /// Identifies the limits, the tie and the secrets with which the keeper was started.
    pub terms: String,
    /// The ids of the adopted containers. The keeper also holds the cgroups of those that have stopped.
    pub originals: Vec<String>,
    /// The digest of each service's settings at the takeover.
    pub adopted: BTreeMap<String, String>,
    /// The ids of the containers whose first processes run.
    pub running: Vec<String>,
    pub is_stopping: bool,
    /// Non-empty if the containers outlast the replica. Successive keepers with the same value use the same gate and
    /// cgroup.
    pub lasting: String,
    /// Whether the networks belong to the project, and not to the replica.
    pub has_project_networks: bool,
}

/// A container's position in the order of a planned stop.
#[doc(hidden)]
#[derive(Clone, Debug, Default, PartialEq, Eq, serde::Serialize, serde::Deserialize)]
#[serde(default)]
pub struct StopRule {
    pub service: String,
    /// These services get their stop signals only after this container has exited.
    pub needs: BTreeSet<String>,
    /// How long after its stop signal it is killed.
    pub grace: Option<Duration>,
}

/// The first process of a running container.
#[derive(Clone, Debug, PartialEq, Eq, serde::Serialize, serde::Deserialize)]
pub struct FirstProcess {
    /// The container's full ID. The keeper rejects a process whose cgroup does not contain this ID.
    pub container: String,
    pub pid: u32,
    /// A name with or without `SIG`, or a number. The default is SIGTERM.
    pub stop_signal: Option<String>,
    /// Whether the replica keeps running when this process exits. The exit of any other process ends the replica.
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
    /// The gate, or `None` for an original.
    fn gate(&self) -> Option<Gate>;

    /// Tells the keeper to watch, signal and tie a container that started behind the gate. This is idempotent. Fails if
    /// the process has exited or is outside the replica's cgroup.
    fn hold(&self, process: FirstProcess) -> OutcomeFuture;

    /// Like `hold`, for a container of a project. Calling it again changes only the rule.
    #[doc(hidden)]
    fn hold_service(&self, process: FirstProcess, _rule: StopRule) -> OutcomeFuture {
        self.hold(process)
    }

    /// Returns `None` unless the keeper was started for a [`FenceSubject::Project`].
    #[doc(hidden)]
    fn project(&self) -> Option<HeldProject> {
        None
    }

    /// Completes when [`Self::project`] may have changed since this was called.
    #[doc(hidden)]
    fn changed(&self) -> WakeFuture {
        Box::pin(std::future::pending())
    }

    /// Records that all containers have been started and held. An original always counts as started.
    fn started(&self) -> OutcomeFuture;

    /// Sends the keeper an order without waiting. Regardless of orders, it stops the replica by its deadline. A keeper
    /// that holds no process yet has nothing to signal, and kills immediately.
    fn order(&self, order: Order);

    /// The keeper's latest response to [`Order::Shorten`]. Keepers from earlier releases do not respond.
    #[doc(hidden)]
    fn shortened(&self) -> Option<Shortened> {
        None
    }

    /// Sends a signal to the first process of this container.
    fn signal(&self, container: String, signal: ProcessSignal) -> OutcomeFuture;

    /// Tells an original's keeper to untie it and exit, leaving the containers running. The replica then ends without a
    /// failure. Fails once a stop has started, and while a clone is running.
    fn detach(&self) -> OutcomeFuture;

    /// Tells the keeper to freeze every process, and completes when they are frozen. The keeper thaws them after
    /// `at_most`, and before any stop.
    #[doc(hidden)]
    fn freeze(&self, _at_most: Duration) -> OutcomeFuture {
        Box::pin(std::future::ready(Err("the replica cannot be frozen".to_owned())))
    }

    /// Thaws the processes and returns how long they were frozen. Fails if the freeze was interrupted.
    #[doc(hidden)]
    fn thaw(&self) -> super::data::Pending<Result<Duration, String>> {
        Box::pin(std::future::ready(Err("the replica was not frozen".to_owned())))
    }

    /// Describes the guarantees that this host cannot give for the replica. `None` if fencing is fully enforced.
    fn gap(&self) -> Option<String>;

    /// Fails if connections to this port of the host's 127.0.0.1 reach a program outside the replica's cgroups.
    fn check_port(&self, _port: u16) -> OutcomeFuture {
        Box::pin(std::future::ready(Ok(())))
    }

    /// The resource usage of the replica's cgroups.
    fn usage(&self) -> HostUsage;

    /// Completes when the gate is closed and the cgroups are empty.
    fn ended(&self) -> EndFuture;
}
