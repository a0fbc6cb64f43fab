//! The port through which replicas of workloads run on this host. Each has a keeper, a process of its own that stops it
//! by its deadline, whether or not this node still runs.

use std::{
    collections::BTreeSet,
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
    /// Whether this host runs workloads. One that does no longer may still have replicas, which are to stop.
    fn is_host(&self) -> bool;

    /// Has a keeper start a replica. If that fails, the replica has stopped with the reason.
    fn start(&self, replica: ReplicaStart) -> Arc<dyn ReplicaHandle>;

    /// Why this host could not start a process, as far as that shows without starting it.
    #[doc(hidden)]
    fn find_obstacle(&self, _process: ProgramSpec) -> super::data::Pending<Option<String>> {
        Box::pin(ready(None))
    }

    /// Starts the keeper of a one-off.
    #[doc(hidden)]
    fn open_one_off(&self, _start: OneOffStart) -> CommandFuture<OneOff> {
        Box::pin(ready(Err("this host runs no one-off commands".to_owned())))
    }

    /// Adds the lines of a one-off to a workload's output.
    #[doc(hidden)]
    fn write_output(&self, _workload: &Name, _lines: Vec<String>) -> WakeFuture {
        Box::pin(ready(()))
    }

    /// The replicas and one-offs that an earlier run of the node has left. It is called once, before any is started.
    fn find(&self) -> FindFuture;

    /// What the replicas of a workload have written on this host after a position, or the newest part of it.
    fn output(&self, workload: &Name, after: Option<u64>) -> OutputFuture;

    /// A part of that output with its times, whatever the kind of the workload.
    #[doc(hidden)]
    fn timed_output(&self, _workload: &Name, _place: OutputPlace) -> TimedOutputFuture {
        Box::pin(ready(Err("this host records no times".to_owned())))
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

/// Runs the replicas that consist of containers. The node decides when each of these calls is made, and repeats it.
pub trait ContainerDriver: ReplicaRunner {
    /// The engine, for the requests that concern no replica.
    fn engine(&self) -> Arc<dyn Engine>;

    /// Why this host cannot fence containers, with a next step; nothing if it can.
    fn obstacle(&self) -> Option<String>;

    /// Makes sure that a replica of a program could start at once. This is cheap when nothing is lacking.
    fn prepare(&self, preparation: Preparation) -> EngineFuture<()>;

    /// Carries out the order for an original as far as is possible now, and says what state the original is in. Calls
    /// for one workload never overlap.
    ///
    /// | order | what the driver does |
    /// |---|---|
    /// | take over | It turns the restart policies off. The takeover itself is the next [`ReplicaRunner::start`]. |
    /// | keep | It seals an original that has stopped, and stops containers that have come in its place. |
    /// | give back | It lets go of the original, which ends that replica. The node has stopped any clone before. |
    fn tend(&self, workload: &Name, original: OriginalView) -> EngineFuture<OriginalReport>;

    /// Removes what Postroad has made on this host and no longer needs, and the seals of other originals than these.
    fn clean_up(&self, images: BTreeSet<PinnedImage>, originals: BTreeSet<Name>) -> EngineFuture<()>;

    /// Removes the lasting containers and networks of the projects that have no replica here and are not among these.
    #[doc(hidden)]
    fn remove_lasting(&self, _kept: BTreeSet<Name>) -> EngineFuture<()> {
        Box::pin(ready(Ok(())))
    }
}

/// The replicas that were found.
pub type FindFuture = Pin<Box<dyn Future<Output = Result<Vec<FoundReplica>, String>> + Send>>;

/// A replica that is to be started.
#[derive(Clone, Debug)]
pub struct ReplicaStart {
    pub workload: Name,
    pub epoch: Epoch,
    /// What it runs.
    pub program: ProgramSpec,
    /// How long it may run.
    pub deadline: Deadline,
    /// The values of the secrets that the program names.
    pub secrets: Vec<ReplicaSecret>,
    pub setup: ContainerSetup,
}

/// A replica that runs since an earlier run of the node. A deployment may have two.
#[derive(Clone, Debug)]
pub struct FoundReplica {
    pub workload: Name,
    pub epoch: Epoch,
    /// The replica.
    pub handle: Arc<dyn ReplicaHandle>,
}

/// A replica and its keeper.
pub trait ReplicaHandle: Send + Sync + fmt::Debug {
    /// Tells the keeper something, without waiting. Whatever it hears, it stops the replica by its deadline.
    fn order(&self, order: Order);

    /// The keeper's latest answer to [`Order::Shorten`]. A keeper of an earlier release gives none.
    #[doc(hidden)]
    fn shortened(&self) -> Option<Shortened> {
        None
    }

    /// What this host cannot promise of the replica, as a sentence; nothing where it is as strict as can be.
    fn gap(&self) -> Option<String>;

    /// What the replica uses, as far as the host counts that.
    fn usage(&self) -> HostUsage;

    /// Completes when nothing of the replica is left and nothing can start in its place.
    fn ended(&self) -> EndFuture;

    /// Runs a health check's command inside the replica, with its user, directory and environment. The check passes if
    /// the command exits with status 0 within the timeout. Nothing that the command has started is left afterwards.
    ///
    /// Containers are checked through [`ContainerHandle::exec`], which tells a silent engine from a failed command.
    fn check(&self, _command: Vec<String>, _timeout: Duration) -> OutcomeFuture {
        Box::pin(ready(Err("the replica has no process to run the command in".to_owned())))
    }

    /// Starts an operator's command inside the replica, so that the replica's stop ends it.
    #[doc(hidden)]
    fn start_command(&self, _request: CommandRequest) -> CommandFuture<StartedCommand> {
        Box::pin(ready(Err("the replica has no process to run the command in".to_owned())))
    }

    /// Fails if connections to this port of 127.0.0.1 reach a program that is no part of the replica. It passes while
    /// nothing listens there.
    fn check_port(&self, _port: u16) -> OutcomeFuture {
        Box::pin(ready(Ok(())))
    }

    /// Sends a signal to the replica's program, and not to the processes that the program has started.
    fn reload(&self, signal: ProcessSignal) -> OutcomeFuture;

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

    /// Its containers; nothing for a process.
    fn containers(&self) -> Option<&dyn ContainerHandle> {
        None
    }
}

/// Whether a request to a replica has succeeded, or else a sentence that says why not. It completes within a bounded
/// time, also if the replica has stopped. Nothing is requested until the future is polled.
pub type OutcomeFuture = Pin<Box<dyn Future<Output = Result<(), String>> + Send>>;

/// What a host says of a replica together with all that it has started.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct HostUsage {
    pub memory_bytes: Option<u64>,
    /// The CPU time that it has used since its start.
    pub cpu: Option<Duration>,
}

/// The end of a replica.
pub type EndFuture = Pin<Box<dyn Future<Output = ReplicaEnd> + Send>>;

/// How a replica has stopped.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ReplicaEnd {
    /// What that means for its lease.
    pub cause: Cause,
    /// Why, for people; nothing if it was told to.
    pub failure: Option<String>,
    /// Whether it was told to stop, and had to be killed.
    pub kill: Option<StopKill>,
}
