//! The port to a host's container engine. Nothing that an engine says proves that a replica has stopped: only the
//! [`Fence`](super::fence::Fence) does.

use std::{collections::BTreeSet, fmt, future::Future, pin::Pin, sync::Arc, time::Duration};

use postroad_api::types::adoptable::RunningContainer;
use postroad_cluster::{
    id::Name,
    workload::{
        container::{PinnedImage, original::Original},
        lease::Epoch,
        preparer::VolumeClaims,
        record::ProgramSpec,
    },
};
use postroad_transport::network::{Pending, TcpStream};
use serde::{Deserialize, Serialize};

pub use super::original::{Definition, Obstacle};
use super::{
    command::{CommandRequest, StartedCommand},
    links::{ImagePeers, PeerStream, ReplicaLinks},
    original::{Description, OriginalQuery, StorageTask},
    output::OutputFuture,
    secret::ReplicaSecret,
    services::{Announcement, Endpoint, Need, ProjectEngine},
};

/// A call to the engine. It completes within a bounded time, and nothing is sent until it is polled.
pub type EngineFuture<T> = Pin<Box<dyn Future<Output = Result<T, EngineError>> + Send>>;

/// Completes when something has happened. It has no deadline.
pub type WakeFuture = Pin<Box<dyn Future<Output = ()> + Send>>;

/// A container engine on this host. Every call that changes something may be repeated.
pub trait Engine: Send + Sync + fmt::Debug + 'static {
    /// What the engine is now. It may have been upgraded since the last call.
    fn info(&self) -> EngineFuture<EngineInfo>;

    /// The container or project that the query names, with all that is needed to adopt it. It changes nothing.
    fn describe(&self, query: OriginalQuery) -> EngineFuture<Option<Description>>;

    /// The running containers that no node has created, apart from the one-offs of Compose.
    #[doc(hidden)]
    fn list_running(&self) -> EngineFuture<Vec<RunningContainer>> {
        Box::pin(std::future::ready(Err(EngineError::refused("this engine does not list its containers"))))
    }

    /// A text that identifies the engine's image of this name, and is equal on all hosts. No registry is asked.
    fn find_image(&self, reference: String) -> EngineFuture<Option<String>>;

    /// Pins the image with this id, or else the one of this name. It is pulled if the engine lacks it.
    fn pin(&self, reference: String, id: Option<String>) -> EngineFuture<PinnedImage>;

    /// Does something with this host's volumes, files or images for a command.
    #[doc(hidden)]
    fn storage(&self, _task: StorageTask) -> EngineFuture<serde_json::Value> {
        Box::pin(std::future::ready(Err(EngineError::refused("this engine has no volumes"))))
    }

    /// Answers another host that asks for one of these images.
    fn serve_images(&self, stream: Box<dyn PeerStream>, allowed: Vec<PinnedImage>) -> WakeFuture;

    /// Takes an image from a command, which is not trusted. The image gets no name but one that holds its digest.
    #[doc(hidden)]
    fn receive_image(&self, _client: Box<dyn PeerStream>, _image: PinnedImage) -> WakeFuture {
        Box::pin(std::future::ready(()))
    }

    /// Removes the images that this node has fetched or named, except for these.
    fn keep_images(&self, images: Vec<PinnedImage>) -> EngineFuture<()>;

    /// Keeps the claimed volumes from being pruned, also while the node is down, and releases all others.
    #[doc(hidden)]
    fn keep_volumes(&self, _claims: VolumeClaims) -> EngineFuture<()> {
        Box::pin(std::future::ready(Ok(())))
    }

    /// Gets the images that the engine lacks, and tries whether it would create the containers. This is cheap when
    /// nothing is lacking. Without peers nothing is pulled, and an image that is not there is missing.
    fn prepare(&self, plan: Arc<ContainerPlan>, peers: Option<Arc<dyn ImagePeers>>) -> EngineFuture<()>;

    /// Creates those containers of a replica that do not exist yet. Each mounts the gate, and has no restart policy.
    fn create(&self, plan: Arc<ContainerPlan>, epoch: Epoch, gate: Gate) -> EngineFuture<()>;

    /// Starts those containers of a replica that have never been started.
    fn start(&self, plan: Arc<ContainerPlan>, epoch: Epoch, gate: Gate) -> EngineFuture<()>;

    /// Creates and starts a container for one command, and returns its id. This call is not repeated. The container is
    /// removed as the replica of the epoch [`OneOffContainer::name`].
    #[doc(hidden)]
    fn start_one_off(
        &self,
        _plan: Arc<ContainerPlan>,
        _wanted: OneOffContainer,
    ) -> EngineFuture<(String, StartedCommand)> {
        Box::pin(std::future::ready(Err(EngineError::refused("this engine runs no one-off commands"))))
    }

    /// The selected containers that exist.
    fn inspect(&self, selection: Selection) -> EngineFuture<Vec<Container>>;

    /// Completes when a container may have started, stopped or changed its health since this was called, and when the
    /// engine comes or goes.
    fn changed(&self) -> WakeFuture;

    /// The replicas of this node that have containers or networks on the engine, in whatever state.
    fn replicas(&self) -> EngineFuture<Vec<ReplicaId>>;

    /// Removes the containers and networks that were created for a replica. An original is never among them.
    fn remove(&self, replica: ReplicaId) -> EngineFuture<()>;

    /// Sets a container's restart policy, as `docker update --restart` names it, without touching its process.
    fn set_restart_policy(&self, container: String, policy: String) -> EngineFuture<()>;

    /// Starts a container that Postroad has not created.
    fn start_original(&self, container: String) -> EngineFuture<()>;

    /// Stops a container that Postroad has not created, and keeps it.
    fn stop(&self, container: String) -> EngineFuture<()>;

    /// Runs a command in a running container. At the timeout the command is killed, and has no exit code.
    fn exec(&self, container: String, command: Vec<String>, timeout: Duration) -> EngineFuture<ExecOutput>;

    /// Starts a command in a running container, with its streams.
    #[doc(hidden)]
    fn start_command(&self, _container: String, _request: CommandRequest) -> EngineFuture<StartedCommand> {
        Box::pin(std::future::ready(Err(EngineError::refused("this engine has no streams of commands"))))
    }

    /// Copies what a container writes to the workload's output, until the container has stopped and all is copied. It
    /// goes on where an earlier run of the node has left off.
    fn record_output(&self, workload: Name, container: Container) -> WakeFuture;

    /// What was recorded for a workload after a position, or the newest part of it.
    fn output(&self, workload: &Name, after: Option<u64>) -> OutputFuture;

    /// The sockets of a replica. It may be used before the replica has containers.
    fn network(&self, replica: &ReplicaId) -> Arc<dyn ReplicaNetwork>;

    /// The calls for single services. Without them a project starts, fails and is replaced as a whole.
    #[doc(hidden)]
    fn projects(&self) -> Option<Arc<dyn ProjectEngine>> {
        None
    }
}

/// Sockets inside the network namespaces of a replica's containers. No call waits for the engine.
pub trait ReplicaNetwork: Send + Sync + fmt::Debug {
    /// Containers are about to start in the gate's cgroup. Listeners must be there before their programs run.
    fn expect(&self, gate: &Gate);

    /// These containers run now. It is called again after every look at them.
    fn enter(&self, containers: &[Container]);

    /// Connects to a port inside a service's container. The caller bounds the wait.
    fn connect(&self, service: &str, port: u16) -> Pending<TcpStream>;

    /// The same among the containers that `is_chosen` takes by their service and their id. With `avoids_loopback`, the
    /// connection comes from another address than 127.0.0.1.
    #[doc(hidden)]
    fn connect_among(
        &self,
        service: &str,
        port: u16,
        _avoids_loopback: bool,
        _is_chosen: &dyn Fn(&str, &str) -> bool,
    ) -> Pending<TcpStream> {
        self.connect(service, port)
    }

    /// The TCP ports on which a container listens, without those that the kernel has chosen.
    #[doc(hidden)]
    fn listening_ports(&self, _container: &Container) -> BTreeSet<u16> {
        BTreeSet::new()
    }

    /// Tells the containers of a project where its services are. Returns the ids of those that were to reload,
    /// and have no proxy that could. It fails if a proxy has not taken the change over.
    #[doc(hidden)]
    fn announce(&self, _announcement: Announcement) -> EngineFuture<BTreeSet<String>> {
        Box::pin(std::future::ready(Ok(BTreeSet::new())))
    }

    /// The links that the containers reach by name from now on, whether they run already or not.
    fn set_links(&self, links: ReplicaLinks);

    /// The replica has stopped, so nothing may keep its namespaces alive.
    fn close(&self);
}

/// Why a call to the engine has failed.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct EngineError {
    pub kind: EngineErrorKind,
    /// What happened and, where that is known, what to do. It holds no secret.
    pub message: String,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum EngineErrorKind {
    /// The request was not sent, or something that it needs is away for now.
    Unavailable,
    /// No answer has come. The engine may have carried out the request, or may still do so.
    Unanswered,
    /// The engine has no such container or image.
    Missing,
    /// The request is wrong, or the engine has refused it.
    Refused,
}

impl EngineError {
    pub fn new(kind: EngineErrorKind, message: impl Into<String>) -> Self {
        Self { kind, message: message.into() }
    }

    pub fn refused(message: impl Into<String>) -> Self {
        Self::new(EngineErrorKind::Refused, message)
    }

    pub fn unavailable(message: impl Into<String>) -> Self {
        Self::new(EngineErrorKind::Unavailable, message)
    }

    /// Whether the error says nothing about the workload, so that it delays an operation and fails no replica.
    #[must_use]
    pub const fn is_transient(&self) -> bool {
        matches!(self.kind, EngineErrorKind::Unavailable | EngineErrorKind::Unanswered)
    }
}

impl fmt::Display for EngineError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.message)
    }
}

impl std::error::Error for EngineError {}

#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct EngineInfo {
    /// The product and its version, such as `Docker 28.5.2`.
    pub version: String,
    /// As images name it, such as `linux/amd64`.
    pub platform: String,
    pub cgroup_driver: CgroupDriver,
    /// Podman 4 cannot change a restart policy, and runs health checks only under systemd.
    pub is_podman: bool,
}

/// Who makes the engine's cgroups.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub enum CgroupDriver {
    #[default]
    Cgroupfs,
    Systemd,
}

/// A replica among those of one node.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct ReplicaId {
    pub workload: Name,
    pub epoch: Epoch,
}

impl ReplicaId {
    /// Stands for what a project keeps on a host from one replica to the next. No replica has this epoch.
    #[doc(hidden)]
    #[must_use]
    pub const fn lasting(workload: Name) -> Self {
        Self { workload, epoch: Epoch(u64::MAX) }
    }

    #[doc(hidden)]
    #[must_use]
    pub const fn is_lasting(&self) -> bool {
        self.epoch.0 == u64::MAX
    }
}

/// What the containers of a replica are made from, whatever its epoch.
#[derive(Clone, Debug)]
pub struct ContainerPlan {
    pub workload: Name,
    pub program: ProgramSpec,
    /// The decrypted definition of a clone or of a Compose project.
    pub definition: Option<Definition>,
    pub secrets: Vec<ReplicaSecret>,
    /// The names under which the containers reach links, with their addresses.
    pub hosts: Vec<(Name, std::net::IpAddr)>,
    /// The same for the links that have an alias.
    #[doc(hidden)]
    pub aliases: Vec<(String, std::net::IpAddr)>,
    /// The decrypted definitions of everything that this host prepares, whose fixed subnets must stay free.
    #[doc(hidden)]
    pub neighbors: Vec<Definition>,
    /// Whether the containers take the place of an original on its own host, and so publish its ports.
    pub has_original: bool,
    /// The workload's original, if that is on this host. The clones of a project join its networks.
    #[doc(hidden)]
    pub original: Option<Original>,
    #[doc(hidden)]
    pub data: DataSetup,
}

/// What changes for containers whose data may move.
#[doc(hidden)]
#[derive(Clone, Debug, Default)]
pub struct DataSetup {
    /// Whether another host owns the data, so that this one has a copy at most.
    pub is_standby: bool,
    /// The workload's original, on whichever host.
    pub original: Option<Original>,
}

/// Where the fence wants the containers of a replica. They cannot start once it has closed the gate.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Gate {
    /// The directory that every container mounts. It holds the files of the replica's secrets.
    pub directory: String,
    /// The containers' `CgroupParent`, in the form that the engine's cgroup driver takes.
    pub cgroup_parent: String,
    /// The directory of that cgroup.
    pub cgroup: String,
}

/// A container for one command, which has the settings of a service and none of its ports and names.
#[doc(hidden)]
#[derive(Clone, Debug)]
pub struct OneOffContainer {
    /// An epoch that no replica has.
    pub name: Epoch,
    /// What its command finds in `POSTROAD_EPOCH`.
    pub epoch: Epoch,
    pub gate: Gate,
    /// The containers of the running project, whose networks it joins.
    pub neighbors: Vec<Container>,
    pub request: CommandRequest,
}

/// Which containers are meant.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Selection {
    /// Those that this node has created for a replica.
    Replica(ReplicaId),
    /// Those with these full ids.
    Ids(Vec<String>),
    /// The running ones that have this name.
    Named(String),
    /// The running ones of this Compose project.
    Project(String),
}

/// A container, as the engine last saw it.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct Container {
    pub id: String,
    pub name: String,
    /// Its Compose service; empty outside a project.
    pub service: String,
    pub state: ContainerState,
    /// Whether it is meant to exit while the others go on.
    pub is_one_off: bool,
    /// As `docker update --restart` names it.
    pub restart_policy: String,
    /// A name or a number, as its image or definition has it. The default is SIGTERM.
    pub stop_signal: Option<String>,
    /// The verdict of its own health check, if it has one.
    #[serde(skip)]
    pub health: Option<ContainerHealth>,
    /// The file of the host that it sees as `/etc/hosts`; empty if it has none.
    pub hosts_path: String,
    /// The digest of its service's settings, if Postroad has created it for a project.
    #[doc(hidden)]
    pub settings: String,
    /// What Compose has noted on it of its `depends_on`.
    #[doc(hidden)]
    #[serde(skip)]
    pub needs: Vec<Need>,
    /// When it was last started, in the engine's words. That tells its runs apart.
    #[doc(hidden)]
    pub run: String,
    /// The cgroup parent of its gate, if it outlasts its replica.
    #[doc(hidden)]
    pub lasting_gate: String,
    /// The name that Compose would give it, if Postroad has created it with Compose's labels.
    #[doc(hidden)]
    pub wanted_name: String,
    /// Its Compose project, and its number among the containers of its service.
    #[doc(hidden)]
    pub project: String,
    #[doc(hidden)]
    pub number: u32,
    #[doc(hidden)]
    #[serde(skip)]
    pub endpoints: Vec<Endpoint>,
}

#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub enum ContainerState {
    /// It has never been started.
    #[default]
    Created,
    Running {
        /// Its first process, as the host numbers it.
        pid: u32,
    },
    Exited {
        status: i32,
        is_out_of_memory: bool,
    },
    /// The engine's word for any other state. Such a container counts as possibly running.
    Other(String),
}

impl Container {
    /// Its first process, if it runs.
    #[must_use]
    pub const fn pid(&self) -> Option<u32> {
        if let ContainerState::Running { pid } = self.state { Some(pid) } else { None }
    }
}

#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct ContainerHealth {
    /// Nothing while the container is still starting.
    pub is_healthy: Option<bool>,
    /// What the last check has written.
    pub output: String,
    /// How long ago the last check has ended, or else the container has started.
    pub age: Duration,
    /// The age up to which the engine can be expected to have checked again.
    pub age_max: Duration,
}

/// What a command in a container has done.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct ExecOutput {
    /// Nothing if it was killed at its timeout.
    pub exit_code: Option<i32>,
    pub stdout: String,
    pub stderr: String,
    /// Whether it wrote more than was kept.
    pub is_cut: bool,
}

/// The beginning of what a command has written, for an answer that comes at its end.
#[doc(hidden)]
#[derive(Debug, Default)]
pub struct KeptOutput {
    stdout: Vec<u8>,
    stderr: Vec<u8>,
    is_cut: bool,
}

impl KeptOutput {
    /// How much of each output is kept. Both travel to the operator in one message, as JSON.
    const BYTES_MAX: usize = 64 << 10;

    pub fn add(&mut self, is_error: bool, bytes: &[u8]) {
        let kept = if is_error { &mut self.stderr } else { &mut self.stdout };
        let room = Self::BYTES_MAX - kept.len();
        kept.extend_from_slice(&bytes[..room.min(bytes.len())]);
        self.is_cut |= bytes.len() > room;
    }

    pub fn with(&self, exit_code: Option<i32>) -> ExecOutput {
        let text = |bytes: &[u8]| String::from_utf8_lossy(bytes).into_owned();
        ExecOutput { exit_code, stdout: text(&self.stdout), stderr: text(&self.stderr), is_cut: self.is_cut }
    }
}
