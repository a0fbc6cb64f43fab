//! The port for running workload replicas on this host. Each replica has a keeper, a watchdog process that stops it by
//! its deadline even if this node is no longer running.

use std::{
    collections::{BTreeMap, BTreeSet},
    fmt,
    future::{Future, ready},
    pin::Pin,
    sync::Arc,
    time::Duration,
};

pub use postroad_api::status::workload::StopKill;
use postroad_cluster::{
    id::Name,
    workload::{
        container::{
            PinnedImage,
            original::{OriginalReport, OriginalView},
        },
        lease::{
            Epoch,
            claimant::Cause,
            keeper::{Deadline, Order, Shortened},
        },
        record::ProgramSpec,
        settings::ProcessSignal,
    },
};

use super::{
    command::{CommandFuture, CommandRequest, StartedCommand},
    containers::{ContainerHandle, ContainerSetup, Preparation},
    engine::{Engine, EngineFuture, WakeFuture},
    one_off::{OneOff, OneOffStart},
};

pub use super::{
    output::{OutputFuture, OutputPart, OutputPlace, TimedOutput, TimedOutputFuture},
    secret::{ReplicaSecret, SecretPlace},
};

/// Runs replicas on this host.
pub trait ReplicaRunner: Send + Sync + fmt::Debug + 'static {
    /// Whether this host runs workloads. A host that no longer does may still have replicas, which must be stopped.
    fn is_host(&self) -> bool;

    /// Whether a process without a user runs as root.
    fn is_root(&self) -> bool {
        false
    }

    /// Starts a replica under a keeper. On failure, the handle reports a stopped replica with the reason.
    fn start(&self, replica: ReplicaStart) -> Arc<dyn ReplicaHandle>;

    /// Why this host could not start a process, as far as can be determined without starting it.
    #[doc(hidden)]
    fn find_obstacle(&self, _process: ProgramSpec) -> super::data::Pending<Option<String>> {
        Box::pin(ready(None))
    }

    /// The ID of the socket that listens on each of these TCP ports of the host. Nodes on one host get the same IDs.
    #[doc(hidden)]
    fn listening_sockets(&self, _ports: &BTreeSet<u16>) -> BTreeMap<u16, u64> {
        BTreeMap::new()
    }

    /// Starts the keeper of a one-off.
    #[doc(hidden)]
    fn open_one_off(&self, _start: OneOffStart) -> CommandFuture<OneOff> {
        Box::pin(ready(Err("this host does not support one-off commands".to_owned())))
    }

    /// Adds the lines of a one-off to a workload's output.
    #[doc(hidden)]
    fn write_output(&self, _workload: &Name, _lines: Vec<String>) -> WakeFuture {
        Box::pin(ready(()))
    }

    /// Finds the replicas and one-offs left by an earlier run of the node. Called once, before any is started.
    fn find(&self) -> FindFuture;

    /// Reads a workload's output on this host after a position, or the newest part.
    fn output(&self, workload: &Name, after: Option<u64>) -> OutputFuture;

    /// Reads a chunk of that output with timestamps, for any kind of workload.
    #[doc(hidden)]
    fn timed_output(&self, _workload: &Name, _place: OutputPlace) -> TimedOutputFuture {
        Box::pin(ready(Err("this host does not record timestamps".to_owned())))
    }

    /// The data of workloads on this host.
    #[doc(hidden)]
    fn data(&self) -> Option<Arc<dyn super::data::DataHost>> {
        None
    }

    /// The driver of containers, if the host's configuration names an engine.
    fn containers(&self) -> Option<Arc<dyn ContainerDriver>> {
        None
    }
}

/// Runs container replicas. The node decides when to make each call, and retries it.
pub trait ContainerDriver: ReplicaRunner {
    /// The engine, for requests that do not concern a replica.
    fn engine(&self) -> Arc<dyn Engine>;

    /// Why this host cannot fence containers, with a next step. `None` if it can.
    fn obstacle(&self) -> Option<String>;

    /// Ensures that a replica of the program could start immediately. This is cheap if nothing is missing.
    fn prepare(&self, preparation: Preparation) -> EngineFuture<()>;

    /// Executes the order for an original (an adopted container or project) as far as currently possible, and reports
    /// its state. Calls for one workload never overlap.
    ///
    /// | order | what the driver does |
    /// |---|---|
    /// | take over | Disables the restart policies. The takeover itself is the next [`ReplicaRunner::start`]. |
    /// | keep | Keeps the stopped original from restarting, and stops containers that someone started in its place. |
    /// | give back | Releases the original, which ends that replica. The node has already stopped any replacement. |
    fn tend(&self, workload: &Name, original: OriginalView) -> EngineFuture<OriginalReport>;

    /// Removes the resources that Postroad created on this host and no longer needs. Also unseals the adopted
    /// containers of all workloads that are not in `originals`, so that they can be started again.
    fn clean_up(&self, images: BTreeSet<PinnedImage>, originals: BTreeSet<Name>) -> EngineFuture<()>;

    /// Removes the persistent containers and networks of projects that have no replica here and are not in `kept`.
    #[doc(hidden)]
    fn remove_lasting(&self, _kept: BTreeSet<Name>) -> EngineFuture<()> {
        Box::pin(ready(Ok(())))
    }
}

/// The replicas that were found.
pub type FindFuture = Pin<Box<dyn Future<Output = Result<Vec<FoundReplica>, String>> + Send>>;

/// The parameters for starting a replica.
#[derive(Clone, Debug)]
pub struct ReplicaStart {
    pub workload: Name,
    pub epoch: Epoch,
    /// What it runs.
    pub program: ProgramSpec,
    /// How long it may run.
    pub deadline: Deadline,
    /// The values of the secrets that the program refers to.
    pub secrets: Vec<ReplicaSecret>,
    pub setup: ContainerSetup,
}

/// A replica that is still running from an earlier run of the node. A deployment may have two.
#[derive(Clone, Debug)]
pub struct FoundReplica {
    pub workload: Name,
    pub epoch: Epoch,
    /// The handle for controlling the replica and its keeper.
    pub handle: Arc<dyn ReplicaHandle>,
}

/// A replica and its keeper.
pub trait ReplicaHandle: Send + Sync + fmt::Debug {
    /// Sends the keeper an order without waiting. Regardless of orders, it stops the replica by its deadline.
    fn order(&self, order: Order);

    /// The keeper's latest response to [`Order::Shorten`]. Keepers from earlier releases do not respond.
    #[doc(hidden)]
    fn shortened(&self) -> Option<Shortened> {
        None
    }

    /// Describes the guarantees that this host cannot give for the replica. `None` if fencing is fully enforced.
    fn gap(&self) -> Option<String>;

    /// The replica's resource usage, as far as the host tracks it.
    fn usage(&self) -> HostUsage;

    /// Completes when all processes of the replica have exited, and none of them can be started again.
    fn ended(&self) -> EndFuture;

    /// Runs a health check command inside the replica, with its user, directory and environment. The check passes if
    /// the command exits with status 0 within the timeout. Any processes that it started are cleaned up.
    ///
    /// Containers are checked through [`ContainerHandle::exec`], which distinguishes an unresponsive engine from a
    /// failed command.
    fn check(&self, _command: Vec<String>, _timeout: Duration) -> OutcomeFuture {
        Box::pin(ready(Err("the replica has no process to run the command in".to_owned())))
    }

    /// Starts an operator's command inside the replica, so that stopping the replica also stops the command.
    #[doc(hidden)]
    fn start_command(&self, _request: CommandRequest) -> CommandFuture<StartedCommand> {
        Box::pin(ready(Err("the replica has no process to run the command in".to_owned())))
    }

    /// Fails if connections to this port on 127.0.0.1 reach a program outside the replica. Passes if nothing listens
    /// there.
    fn check_port(&self, _port: u16) -> OutcomeFuture {
        Box::pin(ready(Ok(())))
    }

    /// Sends a signal to the replica's main process, but not to its children.
    fn reload(&self, signal: ProcessSignal) -> OutcomeFuture;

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

    /// The replica's containers, or `None` for a process.
    fn containers(&self) -> Option<&dyn ContainerHandle> {
        None
    }
}

/// The result of a request to a replica, with a human-readable error. It completes within a bounded time, even if the
/// replica has stopped. Nothing is requested until the future is polled.
pub type OutcomeFuture = Pin<Box<dyn Future<Output = Result<(), String>> + Send>>;

/// The resource usage of a replica and all its child processes.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct HostUsage {
    pub memory_bytes: Option<u64>,
    /// The CPU time used since the replica started.
    pub cpu: Option<Duration>,
}

/// Completes when a replica has stopped.
pub type EndFuture = Pin<Box<dyn Future<Output = ReplicaEnd> + Send>>;

/// How a replica stopped.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ReplicaEnd {
    /// The cause, which determines what happens to its lease.
    pub cause: Cause,
    /// The human-readable failure. `None` if the replica was told to stop.
    pub failure: Option<String>,
    /// Set if it was told to stop, but had to be killed.
    pub kill: Option<StopKill>,
}
