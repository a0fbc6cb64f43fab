//! Runs a one-off container, which has its own keeper and gate directory. On the engine, it is identified by an epoch
//! from a range that replicas never use. It therefore does not belong to any replica, but the cleanup of replica
//! leftovers still removes it.

use std::{future::ready, sync::Arc, time::Duration};

use postroad_cluster::workload::{
    lease::keeper::{Order, Shortened},
    settings::ProcessSignal,
};
use postroad_runtime::locks::lock;

use super::{host::Host, launch};
use crate::ports::{
    command::StartedCommand,
    data::Pending,
    engine::{ContainerPlan, OneOffContainer, ReplicaId, ReplicaNetwork, Selection},
    fence::{FenceHandle, FenceStart, FenceSubject, FirstProcess},
    one_off::{OneOff, OneOffStart},
    replica::{EndFuture, HostUsage, OutcomeFuture, ReplicaHandle},
};

/// How long to retry registering the container with its keeper while the engine reports it as running.
const UNHELD_MAX: Duration = Duration::from_secs(5);

/// How long the removal is retried. After that, it is left to the next cleanup.
const REMOVAL_MAX: Duration = Duration::from_secs(30);

#[derive(Debug)]
struct Keeper(Arc<dyn FenceHandle>);

impl ReplicaHandle for Keeper {
    fn order(&self, order: Order) {
        self.0.order(order);
    }

    fn shortened(&self) -> Option<Shortened> {
        self.0.shortened()
    }

    fn gap(&self) -> Option<String> {
        self.0.gap()
    }

    fn usage(&self) -> HostUsage {
        self.0.usage()
    }

    fn ended(&self) -> EndFuture {
        self.0.ended()
    }

    fn reload(&self, _signal: ProcessSignal) -> OutcomeFuture {
        Box::pin(ready(Err("a one-off command cannot be reloaded".to_owned())))
    }

    fn freeze(&self, at_most: Duration) -> OutcomeFuture {
        self.0.freeze(at_most)
    }

    fn thaw(&self) -> Pending<Result<Duration, String>> {
        self.0.thaw()
    }
}

/// Marks a one-off as live, so that no cleanup removes it. Returns the node's handle to the keeper, and the task that
/// removes the container after the keeper ends.
pub(super) fn register(
    host: &Arc<Host>,
    id: ReplicaId,
    keeper: Arc<dyn FenceHandle>,
    network: Arc<dyn ReplicaNetwork>,
) -> (Arc<dyn ReplicaHandle>, impl Future<Output = ()> + Send + use<>) {
    lock(&host.one_offs).insert(id.clone());
    let host = Arc::clone(host);
    let ended = keeper.ended();
    let removal = async move {
        ended.await;
        network.close();
        lock(&host.one_offs).remove(&id);
        host.within(REMOVAL_MAX, host.retry_until_ok(|| host.engine.remove(id.clone()))).await;
    };
    (Arc::new(Keeper(keeper)), removal)
}

/// Starts the one-off's keeper. The caller must run the returned task, which removes the container afterward.
pub(super) async fn open(
    host: Arc<Host>,
    OneOffStart { own, epoch, neighbors, request }: OneOffStart,
) -> Result<(OneOff, impl Future<Output = ()> + Send), String> {
    let id = ReplicaId { workload: own.workload.clone(), epoch: own.epoch };
    let cgroup_driver = host.engine.info().await.map_err(|error| error.message)?.cgroup_driver;
    let subject = FenceSubject::Gated { cgroup_driver, limits: own.program.limits, secrets: own.secrets.clone() };
    let is_tied = own.program.containers.as_ref().is_none_or(|spec| !spec.is_untied);
    let opened = host.fence.open(FenceStart { replica: id.clone(), deadline: own.deadline, is_tied, subject }).await;
    let fence = opened.map_err(|end| end.failure.unwrap_or_else(|| "the lease expires too soon".to_owned()))?;
    let network = host.engine.network(&id);
    let (keeper, removal) = register(&host, id, Arc::clone(&fence), Arc::clone(&network));
    let plan = launch::plan(own.workload, own.program, &own.setup);
    let plan = Arc::new(ContainerPlan { secrets: own.secrets, ..plan });
    let links = own.setup.links;
    let name = own.epoch;
    let start = async move {
        let gate = fence.gate().ok_or("its keeper has no gate")?;
        network.set_links(links);
        network.expect(&gate);
        let wanted = OneOffContainer { name, epoch, gate, neighbors, request };
        let (container, started) = host.engine.start_one_off(plan, wanted).await.map_err(|error| error.message)?;
        hold(&host, &*fence, &*network, container).await.map_err(|error| error.to_string())?;
        Ok::<StartedCommand, String>(started)
    };
    Ok((OneOff { keeper, start: Box::pin(start) }, removal))
}

/// Why a one-off's container cannot be put under its keeper's control.
#[derive(Debug, thiserror::Error)]
enum HoldError {
    #[error(transparent)]
    Inspect(#[from] crate::ports::engine::EngineError),
    #[error("its keeper cannot supervise it: {0}")]
    Keeper(String),
}

/// Registers the container with the keeper, unless it has already exited. The keeper can then signal it, and the kernel
/// kills it if the keeper dies.
async fn hold(
    host: &Host,
    keeper: &dyn FenceHandle,
    network: &dyn ReplicaNetwork,
    id: String,
) -> Result<(), HoldError> {
    let mut backoff = host.backoff();
    let give_up = host.clock.now().saturating_add(UNHELD_MAX);
    loop {
        let containers = host.engine.inspect(Selection::Ids(vec![id.clone()])).await?;
        network.enter(&containers);
        let Some(process) = containers.first().and_then(launch::first_process) else { return Ok(()) };
        // `is_one_off` keeps the keeper running after the process exits. Otherwise the container could be removed
        // before its exit status has been read.
        match keeper.hold(FirstProcess { is_one_off: true, ..process }).await {
            Ok(()) => return Ok(()),
            Err(reason) if host.clock.now() >= give_up => return Err(HoldError::Keeper(reason)),
            Err(_) => {}
        }
        backoff.pause().await;
    }
}
