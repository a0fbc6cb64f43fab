//! What a replica of containers is made from, and the way into its containers.

use std::{sync::Arc, time::Duration};

use postroad_cluster::{
    id::{Name, Version},
    workload::{container::original::OriginalView, record::ProgramSpec},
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
    /// The hosts that may have its images. Without them nothing is pulled, and an image that is not there is
    /// [`Missing`](super::engine::EngineErrorKind::Missing).
    pub peers: Option<Arc<dyn ImagePeers>>,
}

/// What containers are made from, besides their program. It is empty for a process.
#[derive(Clone, Debug, Default)]
pub struct ContainerSetup {
    /// The decrypted definition of a clone or of a Compose project.
    pub definition: Option<Definition>,
    pub links: ReplicaLinks,
    /// The workload's original, if it is on this host. While its order is to take over and it runs, it is the replica.
    pub original: Option<OriginalView>,
    /// The decrypted definitions of everything that this host prepares, whose fixed subnets must stay free.
    #[doc(hidden)]
    pub neighbors: Vec<Definition>,
    #[doc(hidden)]
    pub data: DataSetup,
    /// Whether no node can go back to a release that knows nothing of what outlasts a replica.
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
    /// Whether the replica is the workload's original, or may turn out to be.
    fn is_original(&self) -> bool;

    /// Why the engine has not started the replica yet, while that start is being tried again.
    fn delay(&self) -> Option<String>;

    /// Its containers as the engine sees them now; none until all of them have been started.
    fn inspect(&self) -> EngineFuture<Vec<Container>>;

    /// Connects to a port of the service that has the workload's port. It never waits for the engine.
    fn connect(&self, port: u16) -> Pending<TcpStream>;

    /// The same for any service, where an empty name stands for that one. With `avoids_loopback`, the connection comes
    /// from another address than 127.0.0.1. While a service has containers of two versions, a check reaches only those
    /// of the replica's own.
    #[doc(hidden)]
    fn connect_to(&self, service: &str, port: u16, avoids_loopback: bool, is_check: bool) -> Pending<TcpStream>;

    /// Runs a command in the container of a service, by default of the one that has the workload's port.
    fn exec(&self, service: Option<String>, command: Vec<String>, timeout: Duration) -> EngineFuture<ExecOutput>;

    /// Runs the command of a health check there, in a container of the replica's own version.
    #[doc(hidden)]
    fn exec_check(&self, command: Vec<String>, timeout: Duration) -> EngineFuture<ExecOutput> {
        self.exec(None, command, timeout)
    }

    /// Changes the links of the running containers (AV-17).
    fn set_links(&self, links: ReplicaLinks);

    /// Tells a replica that was found which program it runs, and so which service has the port.
    fn set_program(&self, program: &ProgramSpec);

    /// Whether the engine has been asked to start the containers, and that start has not ended. No other process of
    /// the node could finish it.
    fn is_launching(&self) -> bool {
        false
    }

    /// Its containers as the engine last described them; none until all of them have been started.
    fn last_seen(&self) -> Vec<Container> {
        Vec::new()
    }

    /// Tells a replica that was found what the node's last worker has seen, so that it is reached without the engine.
    fn set_last_seen(&self, _containers: Vec<Container>) {}

    /// Its services, if they restart alone. Those of a keeper of an earlier release do not.
    #[doc(hidden)]
    fn project(&self) -> Option<&dyn ProjectHandle> {
        None
    }

    #[doc(hidden)]
    fn set_timing(&self, _timing: Timing) {}

    /// It never completes for a replica without such services.
    #[doc(hidden)]
    fn news(&self) -> NewsFuture {
        Box::pin(std::future::pending())
    }
}
