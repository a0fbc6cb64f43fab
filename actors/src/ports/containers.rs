//! The inputs for creating a container replica, and the handle for accessing its containers.

use std::{sync::Arc, time::Duration};

use postroad_cluster::{
    id::{Name, Version},
    workload::{container::original::OriginalView, record::ProgramSpec, view::OtherWriter},
};
use postroad_transport::network::{Pending, TcpStream};

use super::{
    engine::{Container, DataSetup, EngineFuture, ExecOutput},
    links::{ImagePeers, ReplicaLinks},
    original::Definition,
    services::{NewsFuture, ProjectHandle, Timing},
};

/// A program that this host may have to start. Its secrets are not known yet.
#[derive(Clone, Debug)]
pub struct Preparation {
    pub workload: Name,
    pub program: ProgramSpec,
    pub setup: ContainerSetup,
    /// The hosts that may have its images. If `None`, nothing is pulled, and an absent image is
    /// [`Missing`](super::engine::EngineErrorKind::Missing).
    pub peers: Option<Arc<dyn ImagePeers>>,
}

/// The inputs for creating containers, in addition to the program. Empty for a process.
#[derive(Clone, Debug, Default)]
pub struct ContainerSetup {
    /// The decrypted definition of a clone or of a Compose project.
    pub definition: Option<Definition>,
    pub links: ReplicaLinks,
    /// The workload's original (its adopted container or project), if it is on this host. If it is still running and
    /// the node is told to take it over, it becomes the replica.
    pub original: Option<OriginalView>,
    /// The decrypted definitions of all workloads that this host prepares. New networks must avoid their fixed subnets.
    #[doc(hidden)]
    pub neighbors: Vec<Definition>,
    #[doc(hidden)]
    pub data: DataSetup,
    /// Whether the cluster has reached format level 4. From that level on, nodes cannot roll back to a release that
    /// does not know about persistent containers and networks.
    #[doc(hidden)]
    pub has_level_4: bool,
    #[doc(hidden)]
    pub has_lease: bool,
    /// The log entry that added the workload.
    #[doc(hidden)]
    pub added: Version,
}

/// The containers of one replica.
pub trait ContainerHandle: Send + Sync {
    /// Whether the replica runs the workload's adopted containers, or may still take them over.
    fn is_original(&self) -> bool;

    /// Why the engine has not started the replica yet, while the start is being retried.
    fn delay(&self) -> Option<String>;

    /// Queries the engine for the replica's containers. Empty until all of them have been started.
    fn inspect(&self) -> EngineFuture<Vec<Container>>;

    /// Connects to a port of the service that has the workload's port. It never waits for the engine.
    fn connect(&self, port: u16) -> Pending<TcpStream>;

    /// Connects to a port of any service. An empty name means the main service. With `avoids_loopback`, the source
    /// address is not 127.0.0.1. While a service has containers of two versions, a check reaches only the containers of
    /// the replica's own version.
    #[doc(hidden)]
    fn connect_to(&self, service: &str, port: u16, avoids_loopback: bool, is_check: bool) -> Pending<TcpStream>;

    /// Runs a command in a service's container. The default is the service that has the workload's port.
    fn exec(&self, service: Option<String>, command: Vec<String>, timeout: Duration) -> EngineFuture<ExecOutput>;

    /// Runs a health check command in a container of the replica's own version.
    #[doc(hidden)]
    fn exec_check(&self, command: Vec<String>, timeout: Duration) -> EngineFuture<ExecOutput> {
        self.exec(None, command, timeout)
    }

    /// Changes the links of the running containers (AV-17).
    fn set_links(&self, links: ReplicaLinks);

    /// Tells a rediscovered replica which program it runs, and therefore which service has the port.
    fn set_program(&self, program: &ProgramSpec);

    /// The containers outside the workload that mount its data for writing.
    fn other_writers(&self) -> Vec<OtherWriter> {
        Vec::new()
    }

    /// Whether the engine is still in the middle of starting the containers. No other worker could finish that start.
    fn is_launching(&self) -> bool {
        false
    }

    /// The containers as the engine last described them. Empty until all of them have been started.
    fn last_seen(&self) -> Vec<Container> {
        Vec::new()
    }

    /// Gives a rediscovered replica the containers that the previous worker saw, so that it is reachable without the
    /// engine.
    fn set_last_seen(&self, _containers: Vec<Container>) {}

    /// The replica's services, if they restart individually. A keeper from an earlier release does not support
    /// individual restarts.
    #[doc(hidden)]
    fn project(&self) -> Option<&dyn ProjectHandle> {
        None
    }

    #[doc(hidden)]
    fn set_timing(&self, _timing: Timing) {}

    /// Waits for the next change to the services. Never completes unless the replica's services restart individually.
    #[doc(hidden)]
    fn news(&self) -> NewsFuture {
        Box::pin(std::future::pending())
    }
}
