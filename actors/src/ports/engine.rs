//! The port for a host's container engine. A response from the engine never proves that a replica has stopped. Only the
//! [`Fence`](super::fence::Fence) can prove that.

mod error;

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

pub use self::error::{EngineError, EngineErrorKind};
pub use super::original::{Definition, Obstacle};
use super::{
    command::{CommandRequest, StartedCommand},
    foreign::ForeignEngine,
    links::{ImagePeers, PeerStream, ReplicaLinks},
    original::{Description, OriginalQuery, StorageTask},
    output::OutputFuture,
    secret::ReplicaSecret,
    services::{Announcement, Endpoint, Need, ProjectEngine, UnixListener},
};

/// A call to the engine. It completes within a bounded time, and nothing is sent until it is polled.
pub type EngineFuture<T> = Pin<Box<dyn Future<Output = Result<T, EngineError>> + Send>>;

/// Completes when an event occurs. It has no timeout.
pub type WakeFuture = Pin<Box<dyn Future<Output = ()> + Send>>;

/// A container engine on this host. Calls that change something are idempotent.
pub trait Engine: Send + Sync + fmt::Debug + 'static {
    /// Queries the engine's current details. It may have been upgraded since the last call.
    fn info(&self) -> EngineFuture<EngineInfo>;

    /// Describes the container or project that matches the query, with everything needed to adopt it. Changes nothing.
    fn describe(&self, query: OriginalQuery) -> EngineFuture<Option<Description>>;

    /// Lists the running containers that were not created by a Postroad node, excluding Compose one-offs.
    #[doc(hidden)]
    fn list_running(&self) -> EngineFuture<Vec<RunningContainer>> {
        Box::pin(std::future::ready(Err(EngineError::refused("this engine does not support listing containers"))))
    }

    /// Returns an identifier for the engine's image with this name that is the same on all hosts. No registry is
    /// contacted.
    fn find_image(&self, reference: String) -> EngineFuture<Option<String>>;

    /// Pins the image with this ID, or else with this name. The image is pulled if the engine does not have it.
    fn pin(&self, reference: String, id: Option<String>) -> EngineFuture<PinnedImage>;

    /// Runs a task on this host's volumes, files or images on behalf of a command.
    #[doc(hidden)]
    fn storage(&self, _task: StorageTask) -> EngineFuture<serde_json::Value> {
        Box::pin(std::future::ready(Err(EngineError::refused("this engine does not support volumes"))))
    }

    /// Serves another host's request for one of the `allowed` images.
    fn serve_images(&self, stream: Box<dyn PeerStream>, allowed: Vec<PinnedImage>) -> WakeFuture;

    /// Receives an image from an untrusted client. The image's only name is one that contains its digest.
    #[doc(hidden)]
    fn receive_image(&self, _client: Box<dyn PeerStream>, _image: PinnedImage) -> WakeFuture {
        Box::pin(std::future::ready(()))
    }

    /// Removes the images that this node has fetched or named, except for these.
    fn keep_images(&self, images: Vec<PinnedImage>) -> EngineFuture<()>;

    /// Fetches an image if it is missing. Without peers, nothing is pulled and an absent image is reported as missing.
    fn fetch_image(&self, image: PinnedImage, peers: Option<Arc<dyn ImagePeers>>) -> EngineFuture<()>;

    /// Keeps the claimed volumes from being pruned, also while the node is down, and releases all others.
    #[doc(hidden)]
    fn keep_volumes(&self, _claims: VolumeClaims) -> EngineFuture<()> {
        Box::pin(std::future::ready(Ok(())))
    }

    /// Fetches missing images, and does a dry run of creating the containers. This is cheap if nothing is missing.
    /// Without peers, nothing is pulled and an absent image is reported as missing.
    fn prepare(&self, plan: Arc<ContainerPlan>, peers: Option<Arc<dyn ImagePeers>>) -> EngineFuture<()>;

    /// Creates those containers of a replica that do not exist yet. Each mounts the [`Gate`] directory, and has no
    /// restart policy.
    fn create(&self, plan: Arc<ContainerPlan>, epoch: Epoch, gate: Gate) -> EngineFuture<()>;

    /// Starts any of a replica's containers that have never been started.
    fn start(&self, plan: Arc<ContainerPlan>, epoch: Epoch, gate: Gate) -> EngineFuture<()>;

    /// Creates and starts a container for one command, and returns its ID. This call is never retried. The container is
    /// removed like a replica with the epoch [`OneOffContainer::name`].
    #[doc(hidden)]
    fn start_one_off(
        &self,
        _plan: Arc<ContainerPlan>,
        _wanted: OneOffContainer,
    ) -> EngineFuture<(String, StartedCommand)> {
        Box::pin(std::future::ready(Err(EngineError::refused("this engine does not support one-off commands"))))
    }

    /// The selected containers that exist.
    fn inspect(&self, selection: Selection) -> EngineFuture<Vec<Container>>;

    /// Completes when a container may have started, stopped or changed its health since this call, or when the engine
    /// starts or stops.
    fn changed(&self) -> WakeFuture;

    /// The replicas of this node that have containers or networks on the engine, in whatever state.
    fn replicas(&self) -> EngineFuture<Vec<ReplicaId>>;

    /// Removes the containers and networks that were created for a replica. Adopted containers are never removed.
    fn remove(&self, replica: ReplicaId) -> EngineFuture<()>;

    /// Sets a container's restart policy, in the syntax of `docker update --restart`, without affecting its process.
    fn set_restart_policy(&self, container: String, policy: String) -> EngineFuture<()>;

    /// Starts a container that Postroad did not create.
    fn start_original(&self, container: String) -> EngineFuture<()>;

    /// Stops a container that Postroad did not create, without removing it.
    fn stop(&self, container: String) -> EngineFuture<()>;

    /// Runs a command in a running container. On timeout, the command is killed and has no exit code.
    fn exec(&self, container: String, command: Vec<String>, timeout: Duration) -> EngineFuture<ExecOutput>;

    /// Starts a command in a running container, with its streams.
    #[doc(hidden)]
    fn start_command(&self, _container: String, _request: CommandRequest) -> EngineFuture<StartedCommand> {
        Box::pin(std::future::ready(Err(EngineError::refused("this engine does not support streaming commands"))))
    }

    /// Copies a container's output to the workload's output until the container has stopped and everything is copied.
    /// Resumes where an earlier run of the node left off.
    fn record_output(&self, workload: Name, container: Container) -> WakeFuture;

    /// Reads a workload's recorded output after a position, or the newest part.
    fn output(&self, workload: &Name, after: Option<u64>) -> OutputFuture;

    /// The sockets of a replica. It may be used before the replica has containers.
    fn network(&self, replica: &ReplicaId) -> Arc<dyn ReplicaNetwork>;

    /// The per-service API. Without it, a project starts, fails and is replaced as a whole.
    #[doc(hidden)]
    fn projects(&self) -> Option<Arc<dyn ProjectEngine>> {
        None
    }

    /// The API for containers that others created for a project's services. `None` if nobody else uses the engine.
    #[doc(hidden)]
    fn foreign(&self) -> Option<Arc<dyn ForeignEngine>> {
        None
    }
}

/// Sockets inside the network namespaces of a replica's containers. No call waits for the engine.
pub trait ReplicaNetwork: Send + Sync + fmt::Debug {
    /// Announces that containers are about to start in the gate's cgroup. This lets the network open the listeners for
    /// links before the containers' programs run.
    fn expect(&self, gate: &Gate);

    /// Reports the currently running containers. Called again after every inspection.
    fn enter(&self, containers: &[Container]);

    /// Connects to a port inside a service's container. The caller bounds the wait.
    fn connect(&self, service: &str, port: u16) -> Pending<TcpStream>;

    /// Like `connect`, but only to containers that `is_chosen` accepts by service and ID. With `avoids_loopback`, the
    /// source address is not 127.0.0.1.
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

    /// The TCP ports on which a container listens, excluding ephemeral ports.
    #[doc(hidden)]
    fn listening_ports(&self, _container: &Container) -> BTreeSet<u16> {
        BTreeSet::new()
    }

    /// The Unix sockets on which a container listens, excluding those without a path.
    #[doc(hidden)]
    fn unix_listeners(&self, _container: &Container) -> Vec<UnixListener> {
        Vec::new()
    }

    /// Tells a project's containers the addresses of its services. Returns the IDs of the containers that should have
    /// reloaded but have no proxy that can. Fails if a proxy did not apply the change.
    #[doc(hidden)]
    fn announce(&self, _announcement: Announcement) -> EngineFuture<BTreeSet<String>> {
        Box::pin(std::future::ready(Ok(BTreeSet::new())))
    }

    /// Sets the links that the containers reach by name, whether or not they are already running.
    fn set_links(&self, links: ReplicaLinks);

    /// Releases the replica's namespaces after it has stopped.
    fn close(&self);
}

#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct EngineInfo {
    /// The product and its version, such as `Docker 28.5.2`.
    pub version: String,
    /// The platform in image notation, such as `linux/amd64`.
    pub platform: String,
    pub cgroup_driver: CgroupDriver,
    /// Podman runs health checks only under systemd, and reports many settings differently.
    pub is_podman: bool,
    /// Whether the engine cannot change the restart policy of an existing container, like Podman before 5.1.
    pub has_fixed_restart_policies: bool,
}

/// What manages the engine's cgroups.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub enum CgroupDriver {
    #[default]
    Cgroupfs,
    Systemd,
}

/// Identifies a replica on a node.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct ReplicaId {
    pub workload: Name,
    pub epoch: Epoch,
}

impl ReplicaId {
    /// The ID for a project's persistent resources, which stay on a host across replicas. Its epoch is reserved.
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

/// The inputs for creating a replica's containers, independent of its epoch.
#[derive(Clone, Debug)]
pub struct ContainerPlan {
    pub workload: Name,
    pub program: ProgramSpec,
    /// The decrypted definition of a clone or of a Compose project.
    pub definition: Option<Definition>,
    pub secrets: Vec<ReplicaSecret>,
    /// The names under which the containers reach links, with their addresses.
    pub hosts: Vec<(Name, std::net::IpAddr)>,
    /// Like `hosts`, for the links that have an alias.
    #[doc(hidden)]
    pub aliases: Vec<(String, std::net::IpAddr)>,
    /// The decrypted definitions of all workloads that this host prepares. New networks must avoid their fixed subnets.
    #[doc(hidden)]
    pub neighbors: Vec<Definition>,
    /// Whether the containers replace adopted containers on the same host, and therefore publish the same ports.
    pub has_original: bool,
    /// The workload's adopted container or project, if it is on this host. A project's new containers join its
    /// networks.
    #[doc(hidden)]
    pub original: Option<Original>,
    #[doc(hidden)]
    pub data: DataSetup,
}

/// The settings for containers whose data may move between hosts.
#[doc(hidden)]
#[derive(Clone, Debug, Default)]
pub struct DataSetup {
    /// Whether another host owns the data, so that this host has at most a copy.
    pub is_standby: bool,
    /// The workload's adopted container or project, regardless of which host it is on.
    pub original: Option<Original>,
}

/// The directory and cgroup that the fence assigns to a replica's containers. The keeper *closes the gate* by removing
/// the directory, after which the containers cannot start.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Gate {
    /// The directory that every container mounts. It holds the files of the replica's secrets.
    pub directory: String,
    /// The containers' `CgroupParent`, in the form that the engine's cgroup driver takes.
    pub cgroup_parent: String,
    /// The directory of that cgroup.
    pub cgroup: String,
}

/// A container for one command. It has a service's settings, but none of its ports or names.
#[doc(hidden)]
#[derive(Clone, Debug)]
pub struct OneOffContainer {
    /// Identifies the container. It comes from a range of epochs that replicas never use.
    pub name: Epoch,
    /// The value of `POSTROAD_EPOCH` for the command.
    pub epoch: Epoch,
    pub gate: Gate,
    /// The containers of the running project, whose networks it joins.
    pub neighbors: Vec<Container>,
    pub request: CommandRequest,
}

/// A container filter.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Selection {
    /// The containers that this node created for a replica.
    Replica(ReplicaId),
    /// The containers with these full IDs.
    Ids(Vec<String>),
    /// The running containers with this name.
    Named(String),
    /// The running containers of this Compose project.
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
    /// Whether it is expected to exit while the other containers keep running.
    pub is_one_off: bool,
    /// The policy in the syntax of `docker update --restart`.
    pub restart_policy: String,
    /// A signal name or number, from its image or definition. The default is SIGTERM.
    pub stop_signal: Option<String>,
    /// The result of its own health check, if it has one.
    #[serde(skip)]
    pub health: Option<ContainerHealth>,
    /// The host file that is mounted as its `/etc/hosts`. Empty if there is none.
    pub hosts_path: String,
    /// The digest of its service's settings, if Postroad created it for a project.
    #[doc(hidden)]
    pub settings: String,
    /// The digest of its service's Traefik labels. Empty if the container was adopted or created by an older release.
    #[doc(hidden)]
    #[serde(skip)]
    pub traefik_digest: String,
    /// Its `depends_on` entries, as Compose recorded them on the container.
    #[doc(hidden)]
    #[serde(skip)]
    pub needs: Vec<Need>,
    /// Its last start time, as the engine formats it. This distinguishes its runs.
    #[doc(hidden)]
    pub run: String,
    /// Its cgroup parent if it is persistent (reused by later replicas), and otherwise empty.
    #[doc(hidden)]
    pub lasting_gate: String,
    /// The name that Compose would give it, if Postroad created it with Compose's labels.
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
        /// The host PID of its init process.
        pid: u32,
    },
    Exited {
        status: i32,
        is_out_of_memory: bool,
    },
    /// Any other state, by the engine's name for it. Such a container is treated as possibly running.
    Other(String),
}

impl Container {
    /// The host PID of its init process, if it is running.
    #[must_use]
    pub const fn pid(&self) -> Option<u32> {
        if let ContainerState::Running { pid } = self.state { Some(pid) } else { None }
    }
}

#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct ContainerHealth {
    /// `None` while the container is still starting.
    pub is_healthy: Option<bool>,
    /// The number of consecutive checks that have failed.
    pub failures: u64,
    /// The output of the last check.
    pub output: String,
    /// The time since the last check finished, or since the container started if there was no check.
    pub age: Duration,
    /// The age by which the engine should have run another check.
    pub age_max: Duration,
}

/// The result of a command in a container.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct ExecOutput {
    /// `None` if the command was killed on timeout.
    pub exit_code: Option<i32>,
    pub stdout: String,
    pub stderr: String,
    /// Whether the output was truncated.
    pub is_cut: bool,
}

/// Buffers the start of a command's output, for a response that is sent when the command exits.
#[doc(hidden)]
#[derive(Debug, Default)]
pub struct KeptOutput {
    stdout: Vec<u8>,
    stderr: Vec<u8>,
    is_cut: bool,
}

impl KeptOutput {
    /// The limit for each output stream. Both are sent to the operator in one JSON message.
    const BYTES_MAX: usize = 64 << 10;

    pub fn add(&mut self, is_error: bool, bytes: &[u8]) {
        let kept = if is_error { &mut self.stderr } else { &mut self.stdout };
        let remaining = Self::BYTES_MAX - kept.len();
        kept.extend_from_slice(&bytes[..remaining.min(bytes.len())]);
        self.is_cut |= bytes.len() > remaining;
    }

    pub fn with(&self, exit_code: Option<i32>) -> ExecOutput {
        let text = |bytes: &[u8]| String::from_utf8_lossy(bytes).into_owned();
        ExecOutput { exit_code, stdout: text(&self.stdout), stderr: text(&self.stderr), is_cut: self.is_cut }
    }
}
