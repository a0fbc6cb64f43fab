//! What the driver of containers offers beyond [`ReplicaRunner`]: images, originals, and the inside of a replica.
//!
//! The node decides when each of these calls is made, and repeats it.

use std::{collections::BTreeSet, sync::Arc, time::Duration};

use postroad_cluster::{
    id::Name,
    workload::{
        container::{
            PinnedImage,
            original::{OriginalReport, OriginalView},
        },
        record::ProgramSpec,
    },
};
use postroad_transport::network::{Pending, TcpStream};

use super::{
    engine::{Container, Definition, Engine, EngineFuture, ExecOutput},
    links::{ImagePeers, ReplicaLinks},
    replica::ReplicaRunner,
};

/// Runs the replicas that consist of containers.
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
}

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

    /// Runs a command in the container of a service, by default of the one that has the workload's port.
    fn exec(&self, service: Option<String>, command: Vec<String>, timeout: Duration) -> EngineFuture<ExecOutput>;

    /// Changes the links of the running containers (AV-17).
    fn set_links(&self, links: ReplicaLinks);

    /// Tells a replica that was found which program it runs, and so which service has the port.
    fn set_program(&self, program: &ProgramSpec);
}
