//! The port for container fencing. A keeper (a watchdog process) talks only to the kernel. It therefore stops a replica
//! by its deadline and proves that it is gone, even if the engine hangs or this node is no longer running.
//!
//! A keeper *holds* the containers that it supervises. Containers that Postroad creates must mount the keeper's *gate*
//! directory, and cannot start once the keeper has closed the gate by removing that directory. An *original* (an
//! adopted container or project) has no such mount, so it is *sealed* instead: an empty, frozen cgroup keeps the engine
//! from starting it.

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

    /// Starts a keeper. On success, the keeper has recorded the replica and created its gate directory. On failure,
    /// nothing is left behind, and the error is the replica's exit result.
    fn open(&self, start: FenceStart) -> OpenFuture;

    /// Finds the replicas left by an earlier run of the node, and renews all seals. A replica whose keeper is dead is
    /// killed, and is reported as ended once that is proven. Called once, before any keeper is started.
    fn find(&self) -> FindFencesFuture;

    /// Prevents the engine from starting this workload's adopted containers, even after a reboot. Fails until the
    /// engine has removed their cgroups. Does nothing and succeeds if a keeper never supervised them.
    fn seal(&self, workload: &Name) -> OutcomeFuture;

    /// Like `seal`, for one adopted container. Success proves that the container has exited.
    #[doc(hidden)]
    fn seal_container(&self, workload: &Name, _container: &str) -> OutcomeFuture {
        self.seal(workload)
    }

    /// Removes the seal of one adopted container, if it has one. A keeper must be supervising that container's cgroup.
    #[doc(hidden)]
    fn unseal_container(&self, _workload: &Name, _container: &str) -> OutcomeFuture {
        Box::pin(std::future::ready(Ok(())))
    }

    /// Removes the seal, if there is one, and forgets the original.
    fn unseal(&self, workload: &Name) -> OutcomeFuture;

    /// The workloads whose adopted containers a keeper has supervised, and for which `unseal` has not been called
    /// since.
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
    /// Containers that have yet to be created. They will mount the gate directory and share one cgroup.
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
    /// The services of a project, which may include both new and adopted containers. A container exit does not end the
    /// replica.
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

/// The state that a project's keeper stores for the node. Fields may only be added, and each needs a default.
#[doc(hidden)]
#[derive(Clone, Debug, Default, PartialEq, Eq, serde::Serialize, serde::Deserialize)]
#[serde(default)]
pub struct HeldProject {
    /// Identifies the settings that the keeper was started with: the limits, the secrets, and whether the containers
    /// are killed when the keeper dies.
    pub terms: String,
    /// The IDs of the adopted containers. The keeper also supervises the cgroups of those that have stopped.
    pub originals: Vec<String>,
    /// The digest of each service's settings at the takeover.
    pub adopted: BTreeMap<String, String>,
    /// The IDs of the containers whose init process is running.
    pub running: Vec<String>,
    pub is_stopping: bool,
    /// Non-empty if the containers are persistent. Successive keepers with the same value use the same gate directory
    /// and cgroup, and can therefore reuse the containers.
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

/// The init process of a running container.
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
    /// The IDs of its containers if they were adopted, and otherwise empty.
    pub original: Vec<String>,
    /// Whether [`FenceHandle::started`] was called. If not, the node stopped in the middle of the start.
    pub is_started: bool,
    pub handle: Arc<dyn FenceHandle>,
}

/// A handle to a keeper. The keeper closes the gate before it sends any stop signal, so a stopped container cannot be
/// started again.
pub trait FenceHandle: Send + Sync + fmt::Debug {
    /// The gate, or `None` if the keeper supervises only adopted containers.
    fn gate(&self) -> Option<Gate>;

    /// Registers a container that was started with this keeper's gate. The keeper then watches and signals it, and ties
    /// it to itself so that the kernel kills it if the keeper dies. This is idempotent. Fails if the process has exited
    /// or is outside the replica's cgroup.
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

    /// Records that all containers have been started and registered. Adopted containers always count as started.
    fn started(&self) -> OutcomeFuture;

    /// Sends the keeper an order without waiting. Regardless of orders, it stops the replica by its deadline. If no
    /// container is registered yet, the keeper cannot send a stop signal, and kills the replica immediately.
    fn order(&self, order: Order);

    /// The keeper's latest response to [`Order::Shorten`]. Keepers from earlier releases do not respond.
    #[doc(hidden)]
    fn shortened(&self) -> Option<Shortened> {
        None
    }

    /// Sends a signal to the init process of this container.
    fn signal(&self, container: String, signal: ProcessSignal) -> OutcomeFuture;

    /// Tells the keeper to release its adopted containers and exit, leaving them running. The replica then ends without
    /// a failure. Fails once a stop has started, and while a container that Postroad created is running.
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
