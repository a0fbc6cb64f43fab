//! Implements the node's replica port for process workloads, using this host's keepers.

use std::{
    collections::{BTreeMap, BTreeSet},
    path::Path,
    sync::Arc,
    time::Duration,
};

use postroad_actors::ports::{
    command::{CommandFuture, CommandRequest, StartedCommand},
    data::{DataHost, Pending},
    engine::WakeFuture,
    one_off::{OneOff, OneOffStart},
    replica::{
        self, EndFuture, FindFuture, FoundReplica, HostUsage, OutcomeFuture, OutputFuture, OutputPlace, ReplicaHandle,
        ReplicaRunner, ReplicaStart, TimedOutputFuture,
    },
};
use postroad_cluster::{
    id::Name,
    workload::{
        lease::{
            claimant::Cause,
            keeper::{Order, Shortened},
        },
        record::ProgramSpec,
        settings::ProcessSignal,
    },
};
use postroad_host::output::errors::Failure;
use tokio::sync::{mpsc, watch};

use super::{
    OWN_PROGRAM, activation,
    cgroup::Cgroup,
    command_streams,
    data::SystemData,
    docker::engine::SystemEngine,
    message::{ContainmentKind, ProcessSetup, ReplicaEnd, ReplicaLabel, ReplicaSpec, StartError},
    output_log, prerequisites,
    replicas::{Replicas, RunningReplica, STOPPED},
};
pub use crate::deprecated::in_workload_runner::*;

/// The queue size for orders that arrive while a replica is starting. Renewals arrive twice per second, and a keeper
/// that takes more than a few seconds is abandoned.
const ORDERS_MAX: usize = 64;

/// The default `PATH`, which is the same as systemd's default for services.
pub(super) const DEFAULT_PATH: &str = "/usr/local/sbin:/usr/local/bin:/usr/sbin:/usr/bin:/sbin:/bin";

/// The placeholder program that a one-off's keeper runs. The real command runs alongside it in the same way as a
/// `workload exec` command, which gives it its own input and output.
const IDLE: [&str; 2] = ["/bin/sleep", "2147483647"];

/// Runs replicas on this host.
#[derive(Clone, Debug)]
pub struct SystemReplicaRunner {
    replicas: Replicas,
    is_host: bool,
    allowed_users: Option<Vec<String>>,
    data: SystemData,
}

/// A replica that is starting or running.
#[derive(Debug)]
struct SystemReplica {
    orders: mpsc::Sender<Order>,
    state: watch::Receiver<ReplicaState>,
}

#[derive(Clone, Debug, Default)]
struct ReplicaState {
    gap: Option<String>,
    group: Option<Arc<Cgroup>>,
    /// Set while the replica is running.
    running: Option<Arc<RunningReplica>>,
    end: Option<replica::ReplicaEnd>,
}

impl SystemReplicaRunner {
    /// Opens the runner for the node with this data directory. `is_host` is whether the node runs workloads.
    ///
    /// # Errors
    /// Fails if the replica directory cannot be created.
    pub fn open(data: &Path, is_host: bool) -> Result<Self, Failure> {
        let opened =
            if is_host { Replicas::open(data, OWN_PROGRAM) } else { Ok(Replicas::remaining(data, OWN_PROGRAM)) };
        let opened = opened.map_err(|error| {
            let message = format!("could not create the replica directory in {}: {error}", data.display());
            Failure::failed("COPIES", message).hint("Check the directory's owner and the disk")
        });
        opened.map(|replicas| Self { replicas, is_host, allowed_users: None, data: SystemData::new(data, is_host) })
    }

    /// Restricts the users that replicas run as and that their data is copied as. This is the host's `workload.users`.
    #[must_use]
    pub fn allowing(mut self, allowed_users: Option<Vec<String>>) -> Self {
        self.data.allowed_users.clone_from(&allowed_users);
        Self { allowed_users, ..self }
    }

    /// Sets the engine that is used to locate the data of containers.
    #[doc(hidden)]
    #[must_use]
    pub fn with_volumes_of(mut self, engine: SystemEngine) -> Self {
        self.data.engine = Some(engine);
        self
    }
}

fn spec(start: ReplicaStart, allowed_users: Option<Vec<String>>) -> ReplicaSpec {
    let limits = start.program.limits_with(|| super::task_limit::host_default(Path::new("/")));
    let mut command = start.program.command.into_iter();
    let mut environment = start.program.environment;
    environment.entry("PATH".to_owned()).or_insert_with(|| DEFAULT_PATH.to_owned());
    ReplicaSpec {
        label: ReplicaLabel { policy: start.workload, epoch: start.epoch },
        program: command.next().unwrap_or_default().into(),
        arguments: command.collect(),
        environment,
        deadline: start.deadline,
        limits,
        containments: ContainmentKind::ALL.to_vec(),
        setup: ProcessSetup { settings: start.program.settings, secrets: start.secrets, allowed_users, epoch: None },
    }
}

/// Describes any guarantee that this host cannot provide for a replica.
fn gap(replica: &RunningReplica) -> Option<String> {
    if replica.containment() != ContainmentKind::Cgroup {
        return Some(replica.containment().gap().to_owned());
    }
    let unenforced = "some of its limits are not enforced: this host has no cgroup controllers for them";
    replica.has_unenforced_limits().then(|| unenforced.to_owned())
}

impl SystemReplica {
    /// Spawns a task that forwards orders once the replica is running, and records when it stops.
    fn follow(starting: impl Future<Output = Result<RunningReplica, StartError>> + Send + 'static) -> Self {
        let (orders, mut received) = mpsc::channel(ORDERS_MAX);
        let (seen, state) = watch::channel(ReplicaState::default());
        tokio::spawn(async move {
            let end = match starting.await {
                Err(error) => ReplicaEnd::NotStarted(error),
                Ok(replica) => {
                    let replica = Arc::new(replica);
                    seen.send_modify(|state| {
                        state.running = Some(Arc::clone(&replica));
                        state.gap = gap(&replica);
                        state.group = replica.group().map(Arc::new);
                    });
                    loop {
                        tokio::select! {
                            biased;
                            end = replica.ended() => break end,
                            Some(order) = received.recv() => {
                                // Ignore errors. Even if the keeper is dead or hung, the replica is stopped by its
                                // deadline.
                                let _ = replica.order(order);
                            }
                        }
                    }
                }
            };
            seen.send_modify(|state| {
                state.running = None;
                state.end = Some(end.into());
            });
        });
        Self { orders, state }
    }
}

/// Waits for the replica to start, and returns it.
async fn running(mut state: watch::Receiver<ReplicaState>) -> Result<Arc<RunningReplica>, String> {
    let known = state.wait_for(|state| state.running.is_some() || state.end.is_some()).await;
    known.ok().and_then(|state| state.running.clone()).ok_or_else(|| STOPPED.to_owned())
}

impl From<ReplicaEnd> for replica::ReplicaEnd {
    fn from(end: ReplicaEnd) -> Self {
        let kept = |failure: Option<&str>| Self { cause: Cause::Kept, failure: failure.map(str::to_owned), kill: None };
        let exited = |failure: String| Self { cause: Cause::Exited, failure: Some(failure), kill: None };
        match end {
            ReplicaEnd::NotStarted(StartError::TooLate) | ReplicaEnd::Stopped | ReplicaEnd::Killed => kept(None),
            ReplicaEnd::NotStarted(error) => exited(format!("{error}. {}", error.hint())),
            ReplicaEnd::Exited { status } => exited(format!("its program exited with status {status}")),
            ReplicaEnd::ContainerExited => exited("its container stopped".to_owned()),
            ReplicaEnd::OutOfMemory => exited("it ran out of memory, and the kernel killed it".to_owned()),
            ReplicaEnd::Expired => kept(Some("its node could not reach a quorum of its voting relays")),
            ReplicaEnd::KeeperLost => {
                kept(Some("its keeper (watchdog process) was killed, or froze until its deadline"))
            }
            ReplicaEnd::HostRestarted => kept(Some("its host lost power or restarted")),
            ReplicaEnd::StoppedByKill(kill) => Self { kill: Some(kill), ..kept(None) },
        }
    }
}

impl ReplicaHandle for SystemReplica {
    fn order(&self, order: Order) {
        // A full queue means that the keeper is hung, in which case the replica stops by its deadline.
        let _ = self.orders.try_send(order);
    }

    fn shortened(&self) -> Option<Shortened> {
        self.state.borrow().running.as_ref()?.shortened()
    }

    fn gap(&self) -> Option<String> {
        self.state.borrow().gap.clone()
    }

    fn usage(&self) -> HostUsage {
        let group = self.state.borrow().group.clone();
        group.map_or_default(|group| group.usage())
    }

    fn ended(&self) -> EndFuture {
        let mut state = self.state.clone();
        Box::pin(async move {
            let ended = state.wait_for(|state| state.end.is_some()).await.ok().and_then(|state| state.end.clone());
            match ended {
                Some(end) => end,
                // The node is shutting down, and the replica keeps running without it.
                None => std::future::pending().await,
            }
        })
    }

    fn check(&self, command: Vec<String>, timeout: Duration) -> OutcomeFuture {
        let state = self.state.clone();
        Box::pin(async move { running(state).await?.check(command, timeout).await })
    }

    fn start_command(&self, request: CommandRequest) -> CommandFuture<StartedCommand> {
        let state = self.state.clone();
        Box::pin(async move { command_streams::start(&*running(state).await?, request).await })
    }

    fn check_port(&self, port: u16) -> OutcomeFuture {
        let state = self.state.clone();
        Box::pin(async move { running(state).await?.check_port(port).await })
    }

    fn reload(&self, signal: ProcessSignal) -> OutcomeFuture {
        let state = self.state.clone();
        Box::pin(async move { running(state).await?.reload(signal).await })
    }

    fn freeze(&self, at_most: Duration) -> OutcomeFuture {
        let state = self.state.clone();
        Box::pin(async move { running(state).await?.freeze(at_most).await })
    }

    fn thaw(&self) -> Pending<Result<Duration, String>> {
        let state = self.state.clone();
        Box::pin(async move { running(state).await?.thaw().await })
    }
}

impl ReplicaRunner for SystemReplicaRunner {
    fn is_host(&self) -> bool {
        self.is_host
    }

    fn is_root(&self) -> bool {
        nix::unistd::geteuid().is_root()
    }

    fn start(&self, start: ReplicaStart) -> Arc<dyn ReplicaHandle> {
        let replicas = self.replicas.clone();
        let spec = spec(start, self.allowed_users.clone());
        Arc::new(SystemReplica::follow(async move { replicas.start(&spec).await }))
    }

    fn find_obstacle(&self, process: ProgramSpec) -> Pending<Option<String>> {
        let allowed = self.allowed_users.clone();
        let find =
            move || activation::find_obstacle().or_else(|| prerequisites::find_obstacle(&process, allowed.as_deref()));
        Box::pin(async move { tokio::task::spawn_blocking(find).await.ok()? })
    }

    fn listening_sockets(&self, ports: &BTreeSet<u16>) -> BTreeMap<u16, u64> {
        super::listeners::sockets_on(ports)
    }

    fn open_one_off(&self, OneOffStart { mut own, epoch, request, .. }: OneOffStart) -> CommandFuture<OneOff> {
        own.program.command = IDLE.map(str::to_owned).into();
        let replicas = self.replicas.clone();
        let mut spec = spec(own, self.allowed_users.clone());
        spec.setup.epoch = Some(epoch);
        Box::pin(async move {
            let keeper = Arc::new(SystemReplica::follow(async move { replicas.start(&spec).await }));
            Ok(OneOff { start: keeper.start_command(request), keeper })
        })
    }

    fn write_output(&self, workload: &Name, lines: Vec<String>) -> WakeFuture {
        let path = self.replicas.output_file(workload);
        let write = move || {
            let text = lines.join("\n") + "\n";
            let mut file = None;
            output_log::Log::new(|text: &[u8], time| output_log::append(text, time, &path, &mut file))
                .write(text.as_bytes());
        };
        Box::pin(async move { drop(tokio::task::spawn_blocking(write).await) })
    }

    fn find(&self) -> FindFuture {
        let replicas = self.replicas.clone();
        Box::pin(async move {
            let found = replicas.find().await.map_err(|error| error.to_string())?;
            let adopt = |replica: RunningReplica| {
                let ReplicaLabel { policy: workload, epoch } = replica.label().clone();
                FoundReplica { workload, epoch, handle: Arc::new(SystemReplica::follow(async { Ok(replica) })) }
            };
            Ok(found.into_iter().map(adopt).collect())
        })
    }

    fn output(&self, workload: &Name, after: Option<u64>) -> OutputFuture {
        output_log::read_soon(self.replicas.output_file(workload), after)
    }

    fn timed_output(&self, workload: &Name, place: OutputPlace) -> TimedOutputFuture {
        output_log::read_timed_soon(self.replicas.output_file(workload), place)
    }

    fn data(&self) -> Option<Arc<dyn DataHost>> {
        Some(Arc::new(self.data.clone()))
    }
}
