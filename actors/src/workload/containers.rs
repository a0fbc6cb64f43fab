//! The driver for container replicas. It uses the engine (Docker or Podman) to create and start containers, but trusts
//! only the fence port to confirm that they have stopped. All of its I/O goes through those two ports, so it also runs
//! in the simulation.
//!
//! Each replica has a *keeper*, a watchdog process that stops the replica by its deadline. The driver registers each
//! running container with the keeper, which the code calls *holding* the container. Every container that the driver
//! creates mounts the replica's *gate* directory. The keeper *closes the gate* by removing that directory, after which
//! those containers cannot start.
//!
//! An *original* is a container or Compose project that was already running when Postroad adopted it, and a *clone* is
//! a container that Postroad creates to replace it. An original does not mount the gate directory. To keep it from
//! starting again, the driver *seals* it by putting an empty, frozen cgroup in place of its cgroup.
//!
//! - `replica`: the node's handle to one replica
//! - `replica_state`: the phases of a replica
//! - `host`: state shared by a host's replicas, and cleanup of their leftovers
//! - `life`: the task that runs a replica. Its stages are `subject` (choose what the keeper supervises), `room` (wait
//!   for ports and data to be released), `launch` or `project_loop` (run the containers), and `ending`.
//! - `observer`: inspects containers and records their output
//! - `project_loop`: keeps the services of a project running
//! - `services`: the decision logic of that loop
//! - `project`: the node's requests to the loop
//! - `project_state`: the state shared by the node and the loop
//! - `project_notes`: the loop's persistent state
//! - `project_overlaps`: the loop's network handling for services with containers of two versions
//! - `foreign`: stops and blocks containers that someone else created for a workload
//! - `one_off`: a container that runs a single command
//! - `original`: manages an adopted container or project while it is not running as a replica

mod ending;
mod foreign;
mod host;
mod launch;
mod life;
mod observer;
mod one_off;
mod original;
mod project;
mod project_loop;
mod project_notes;
mod project_overlaps;
mod project_state;
mod replica;
mod replica_state;
mod room;
mod services;
mod subject;

use std::{
    collections::BTreeSet,
    sync::{Arc, Mutex},
};

use postroad_cluster::{
    id::Name,
    workload::container::{
        PinnedImage,
        original::{OriginalReport, OriginalView},
    },
};
use postroad_core::time::Clock;
use postroad_runtime::locks::lock;
use tokio::task::JoinSet;

pub(super) use self::launch::plan;
use self::{host::Host, replica::Replica};
use crate::ports::{
    command::CommandFuture,
    driver::{ContainerDriver, Preparation},
    engine::{Engine, EngineFuture, ReplicaId},
    fence::{Fence, FoundFence},
    one_off::{OneOff, OneOffStart, is_one_off},
    replica::{FindFuture, FoundReplica, OutputFuture, ReplicaHandle, ReplicaRunner, ReplicaStart},
};

/// Runs containers on this host. When it is dropped, its replicas keep running under their keepers.
#[derive(Debug)]
pub struct ContainerRunner {
    host: Arc<Host>,
    /// One task per replica.
    tasks: Arc<Mutex<JoinSet<()>>>,
}

impl ContainerRunner {
    #[must_use]
    pub fn new(engine: Arc<dyn Engine>, fence: Arc<dyn Fence>, clock: Arc<dyn Clock>) -> Self {
        Self { host: Arc::new(Host::new(engine, fence, clock)), tasks: Arc::default() }
    }
}

fn spawn(tasks: &Mutex<JoinSet<()>>, task: impl Future<Output = ()> + Send + 'static) {
    let mut tasks = lock(tasks);
    while tasks.try_join_next().is_some() {}
    tasks.spawn(task);
}

impl ReplicaRunner for ContainerRunner {
    fn is_host(&self) -> bool {
        true
    }

    fn start(&self, start: ReplicaStart) -> Arc<dyn ReplicaHandle> {
        let id = ReplicaId { workload: start.workload.clone(), epoch: start.epoch };
        let others = self.host.replicas_of(&id.workload);
        let replica = Replica::starting(id, &self.host.engine, &self.host.clock, &start, &others);
        self.host.add(&replica);
        spawn(&self.tasks, life::begin(Arc::clone(&self.host), Arc::clone(&replica), start, others.is_empty()));
        replica
    }

    fn open_one_off(&self, start: OneOffStart) -> CommandFuture<OneOff> {
        let host = Arc::clone(&self.host);
        let tasks = Arc::clone(&self.tasks);
        Box::pin(async move {
            let (opened, removal) = one_off::open(host, start).await?;
            spawn(&tasks, removal);
            Ok(opened)
        })
    }

    fn find(&self) -> FindFuture {
        let host = Arc::clone(&self.host);
        let tasks = Arc::clone(&self.tasks);
        Box::pin(async move {
            let resume = |found: FoundFence| {
                if is_one_off(found.replica.epoch) {
                    let ReplicaId { workload, epoch } = found.replica.clone();
                    let network = host.engine.network(&found.replica);
                    let (handle, removal) = one_off::register(&host, found.replica, found.handle, network);
                    spawn(&tasks, removal);
                    return FoundReplica { workload, epoch, handle };
                }
                let replica = Replica::found(&host.engine, &host.clock, &found);
                host.add(&replica);
                let ReplicaId { workload, epoch } = found.replica.clone();
                spawn(&tasks, life::resume(Arc::clone(&host), Arc::clone(&replica), found));
                FoundReplica { workload, epoch, handle: replica }
            };
            Ok(host.fence.find().await?.into_iter().map(resume).collect())
        })
    }

    fn output(&self, workload: &Name, after: Option<u64>) -> OutputFuture {
        self.host.engine.output(workload, after)
    }
}

impl ContainerDriver for ContainerRunner {
    fn engine(&self) -> Arc<dyn Engine> {
        Arc::clone(&self.host.engine)
    }

    fn obstacle(&self) -> Option<String> {
        self.host.fence.obstacle()
    }

    fn prepare(&self, preparation: Preparation) -> EngineFuture<()> {
        let Preparation { workload, program, setup, peers } = preparation;
        self.host.engine.prepare(Arc::new(launch::plan(workload, program, &setup)), peers)
    }

    fn tend(&self, workload: &Name, original: OriginalView) -> EngineFuture<OriginalReport> {
        let host = Arc::clone(&self.host);
        let workload = workload.clone();
        Box::pin(async move { original::reconcile(&host, &workload, &original).await })
    }

    fn clean_up(&self, images: BTreeSet<PinnedImage>, originals: BTreeSet<Name>) -> EngineFuture<()> {
        let host = Arc::clone(&self.host);
        Box::pin(async move {
            // A failure in one part must not block the others. Containers are removed before the images that they use.
            let forgotten = original::forget_others(&host, &originals).await;
            let swept = host.sweep(None).await;
            let kept = host.engine.keep_images(images.into_iter().collect()).await;
            forgotten.and(swept).and(kept)
        })
    }

    fn remove_lasting(&self, kept: BTreeSet<Name>) -> EngineFuture<()> {
        let host = Arc::clone(&self.host);
        Box::pin(async move { host.remove_lasting(&kept).await })
    }
}
