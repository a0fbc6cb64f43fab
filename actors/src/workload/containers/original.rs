//! Manages an *original* (an adopted container or project) while it is not running as a replica: before the takeover,
//! after it stops, and when it is handed back to the user. Nothing here removes or recreates an original.
//!
//! A stopped original is *sealed*: an empty, frozen cgroup takes the place of its cgroup, so the engine cannot start
//! it.

use std::{collections::BTreeSet, time::Duration};

use postroad_cluster::{
    id::Name,
    workload::container::original::{Original, OriginalOrder, OriginalReport, OriginalState, OriginalView},
};
use postroad_core::collect::Collect;
use postroad_runtime::locks::lock;

use super::{
    foreign,
    host::{Host, KnownOriginal},
    replica::Replica,
    services::may_run,
};
use crate::ports::{
    driver::ContainerHandle as _,
    engine::{Container, ContainerState, EngineError, EngineErrorKind, ReplicaId, Selection},
    replica::ReplicaHandle as _,
    services::{Announcement, Condition, Need},
};

/// The restart policy that tells the engine never to restart a container.
const NO_RESTART: &str = "no";

/// How long sealing is retried before it is reported as a problem. Sealing fails until the engine has removed the
/// container's cgroup, which it does soon after the container exits.
pub(super) const SEAL_TIMEOUT: Duration = Duration::from_secs(3);

/// How long a keeper may take to exit after it has detached.
const DETACH_TIMEOUT: Duration = Duration::from_secs(10);

/// How long to report that someone started the original. The report expires because no user action would clear it.
const CONFLICT_SHOWN_FOR: Duration = Duration::from_mins(15);

pub(super) async fn inspect(host: &Host, original: &Original) -> Result<Vec<Container>, EngineError> {
    host.engine
        .inspect(Selection::Ids(original.containers.iter().map(|container| container.id.clone()).collect()))
        .await
}

/// Disables all enabled restart policies, and returns whether there were any.
async fn turn_off_restarts(host: &Host, containers: &[Container]) -> Result<bool, EngineError> {
    let armed: Vec<&Container> = containers.iter().filter(|container| container.restart_policy != NO_RESTART).collect();
    for container in &armed {
        host.engine.set_restart_policy(container.id.clone(), NO_RESTART.to_owned()).await?;
    }
    Ok(!armed.is_empty())
}

/// Ensures that the engine will not restart the original. Each returned container is either running or stopped.
pub(super) async fn disable_restart_policies(
    host: &Host,
    workload: &Name,
    original: &Original,
) -> Result<Vec<Container>, EngineError> {
    let mut containers = inspect(host, original).await?;
    if containers.iter().any(may_run) {
        // Any existing state belongs to an earlier workload with the same name.
        let unprotected = Some(original.clone());
        host.known(workload, |known| *known = KnownOriginal { unprotected, ..KnownOriginal::default() });
    }
    if turn_off_restarts(host, &containers).await? {
        // Inspect again, because disabling a policy does not cancel a restart that is already pending.
        containers = inspect(host, original).await?;
    }
    for Container { name, state, restart_policy, .. } in &containers {
        if let ContainerState::Other(state) = state {
            return Err(EngineError::unavailable(format!(
                "container {name} is {state}, but must be running or stopped"
            )));
        }
        if restart_policy != NO_RESTART {
            return Err(EngineError::unavailable(format!("container {name} still has its restart policy")));
        }
    }
    Ok(containers)
}

fn inactive_state(original: &Original, containers: &[Container]) -> OriginalState {
    if containers.len() == original.containers.len() { OriginalState::Stopped } else { OriginalState::Lost }
}

pub(super) async fn reconcile(
    host: &Host,
    workload: &Name,
    view: &OriginalView,
) -> Result<OriginalReport, EngineError> {
    let OriginalView { added, original, order } = view;
    let is_held = host.replicas_of(workload).iter().any(|replica| replica.is_original() && replica.keeper().is_some());
    let (state, problem) = match *order {
        OriginalOrder::GiveBack { starts } => (release_original(host, workload, view, starts).await?, None),
        OriginalOrder::TakeOver if is_held => (OriginalState::Running, None),
        OriginalOrder::TakeOver => {
            let containers = disable_restart_policies(host, workload, original).await?;
            let is_waiting = containers.iter().any(may_run);
            (if is_waiting { OriginalState::Waiting } else { inactive_state(original, &containers) }, None)
        }
        OriginalOrder::Keep => keep(host, workload, original).await?,
    };
    Ok(OriginalReport { added: *added, state, problem })
}

async fn keep(
    host: &Host,
    workload: &Name,
    original: &Original,
) -> Result<(OriginalState, Option<String>), EngineError> {
    // This is read before the inspection. If the replica ends during the inspection, the next call sees that.
    let was_replica = is_replica(host, workload);
    let containers = inspect(host, original).await?;
    turn_off_restarts(host, &containers).await?;
    let conflict = stop_new_containers(host, workload, original).await?;
    // Compose may have removed a replaced container of a project, while the replica still runs the others.
    let is_complete = containers.len() == original.containers.len();
    let in_replica = if is_complete { OriginalState::Running } else { OriginalState::Lost };
    if was_replica || is_replica(host, workload) {
        return Ok((in_replica, conflict));
    }
    for container in containers.iter().filter(|container| may_run(container)) {
        // A replica that has just started may start this container again.
        if is_replica(host, workload) {
            return Ok((in_replica, conflict));
        }
        host.engine.stop(container.id.clone()).await?;
        if !host.known(workload, |known| known.is_winding_down) {
            tracing::warn!(%workload, container = container.name, "stopped the original because it was restarted");
            host.known(workload, |known| known.stopped_again = Some(host.clock.now()));
        }
    }
    host.known(workload, |known| {
        known.is_winding_down = false;
        known.unprotected = None;
    });
    let unsealed = if containers.is_empty() { None } else { seal(host, workload).await.err() };
    let stopped_again = host.known(workload, |known| known.stopped_again);
    let restarted = stopped_again.filter(|at| host.clock.now().duration_since(*at) < CONFLICT_SHOWN_FOR).map(|_| {
        format!(
            "the original {} was started outside Postroad and has been stopped again. To get it back: postroad \
             workload disable {workload}",
            original.name
        )
    });
    Ok((inactive_state(original, &containers), conflict.or(restarted).or(unsealed)))
}

/// Whether a replica of the workload runs the original, or may start it.
fn is_replica(host: &Host, workload: &Name) -> bool {
    host.replicas_of(workload).iter().any(|replica| replica.is_original())
}

async fn seal(host: &Host, workload: &Name) -> Result<(), String> {
    let attempt = || async {
        // Do not seal if a new replica has appeared, because it could then not start these containers.
        if is_replica(host, workload) { Ok(()) } else { host.fence.seal(workload).await }
    };
    match host.within(SEAL_TIMEOUT, host.retry_until_ok(attempt)).await {
        Some(()) => Ok(()),
        None => attempt().await.map_err(|reason| format!("cannot prevent the original from being restarted: {reason}")),
    }
}

/// Seals a stopped replica's adopted containers if a start request for any of them got no response. The engine may
/// still execute that request, so only the seal proves that no part of the replica can run.
pub(super) async fn prevent_late_starts(host: &Host, replica: &Replica) {
    let is_detached = replica.state().is_detached;
    if is_detached || replica.with_project(|project| project.pending_original_starts) == 0 {
        return;
    }
    let held = replica.keeper().and_then(|keeper| keeper.project()).unwrap_or_default();
    let mut backoff = host.backoff();
    while host.fence.seal(&replica.id.workload).await.is_err() {
        for container in &held.originals {
            // The next seal attempt shows whether this worked.
            let _ = host.engine.stop(container.clone()).await;
        }
        backoff.pause().await;
    }
}

async fn restore_names(host: &Host, workload: &Name) -> Result<(), EngineError> {
    let Some(engine) = host.engine.projects() else { return Ok(()) };
    engine.restore_names(workload.clone()).await
}

/// Stops containers that replaced the original, and reports them for as long as they exist.
async fn stop_new_containers(host: &Host, workload: &Name, original: &Original) -> Result<Option<String>, EngineError> {
    let is_project = original.containers.iter().any(|container| !container.service.is_empty());
    let name = original.name.clone();
    let running =
        host.engine.inspect(if is_project { Selection::Project(name) } else { Selection::Named(name) }).await?;
    // A service that was not running at adoption, such as a migration, does not replace anything.
    let is_new_container = |container: &&Container| {
        original.containers.iter().all(|recorded| recorded.id != container.id)
            && (!is_project || original.containers.iter().any(|recorded| recorded.service == container.service))
    };
    for container in running.iter().filter(is_new_container) {
        host.known(workload, |known| known.new_containers.insert(container.id.clone()));
        foreign::stop(host, workload, &container.id, &container.name).await?;
        // Compose stopped the workload's container in order to replace it, so that container is started again.
        for replica in host.replicas_of(workload) {
            replica.clear_stop(&container.service);
        }
    }
    let known = host.known(workload, |known| known.new_containers.iter().cloned().collect());
    let left = host.engine.inspect(Selection::Ids(known)).await?;
    host.known(workload, |known| {
        known.new_containers = left.iter().map(|container| container.id.clone()).collect_set();
    });
    let names: Vec<&str> = left.iter().map(|container| container.name.as_str()).collect();
    Ok((!names.is_empty()).then(|| {
        let names = names.join(" ");
        format!(
            "a container was started outside Postroad in place of the original and has been stopped. Save any files \
             that exist only inside it, then remove it on its host: docker rm {names}"
        )
    }))
}

async fn release_original(
    host: &Host,
    workload: &Name,
    view: &OriginalView,
    starts: bool,
) -> Result<OriginalState, EngineError> {
    if host.known(workload, |known| known.released == Some(view.added)) {
        return Ok(OriginalState::GivenBack);
    }
    // First check that the engine responds. Otherwise the original would lose its keeper while its restart policies
    // could not be restored.
    inspect(host, &view.original).await?;
    for replica in host.replicas_of(workload) {
        let keeper = replica.keeper();
        let Some(keeper) = keeper.filter(|_| replica.is_original()) else {
            return Err(EngineError::unavailable("a replica of the workload has not stopped yet"));
        };
        if replica.remove_clones() {
            return Err(EngineError::unavailable("its clones are stopping"));
        }
        replica.change(|state| state.is_detached = true);
        if let Err(reason) = keeper.detach().await {
            replica.change(|state| state.is_detached = false);
            let has_ended = replica.state().ended().is_some();
            host.known(workload, |known| known.is_winding_down |= has_ended);
            return Err(EngineError::unavailable(format!("the keeper has not released the original: {reason}")));
        }
        let ended = host.within(DETACH_TIMEOUT, replica.ended()).await;
        ended.ok_or_else(|| EngineError::unavailable("the original's keeper has not exited yet"))?;
    }
    // A clone may still have the original's name and published ports.
    host.sweep(Some(workload)).await?;
    host.engine.remove(ReplicaId::lasting(workload.clone())).await?;
    restore_names(host, workload).await?;
    let containers = inspect(host, &view.original).await?;
    if host.known(workload, |known| known.is_winding_down) {
        // The keeper has ended these containers, even if the engine still lists them as running. The engine must list
        // them as stopped before it can start them.
        for container in containers.iter().filter(|container| may_run(container)) {
            host.engine.stop(container.id.clone()).await?;
        }
        host.known(workload, |known| known.is_winding_down = false);
    }
    host.fence.unseal(workload).await.map_err(EngineError::unavailable)?;
    if let Some(engine) = host.engine.foreign() {
        for container in &containers {
            engine.unblock(workload.clone(), container.id.clone()).await?;
        }
    }
    restore_policies(host, &view.original).await?;
    if starts {
        if containers.iter().any(may_run) && !containers.iter().all(may_run) {
            host.known(workload, |known| known.was_restarted = true);
        }
        start_in_order(host, &view.original).await?;
        reload_proxies(host, workload, &view.original).await?;
    }
    host.known(workload, |known| {
        known.released = Some(view.added);
        known.unprotected = None;
    });
    Ok(OriginalState::GivenBack)
}

/// Makes the proxies in an adopted project resolve service names again. A proxy that kept running while clones replaced
/// other services may still have the addresses of those clones.
async fn reload_proxies(host: &Host, workload: &Name, original: &Original) -> Result<(), EngineError> {
    if !host.known(workload, |known| known.was_restarted) {
        return Ok(());
    }
    let running = inspect(host, original).await?;
    let reloaded = running.iter().map(|container| container.id.clone()).collect_set();
    let network = host.engine.network(&ReplicaId::lasting(workload.clone()));
    if let Err(error) = network.announce(Announcement { running, reloaded, ..Announcement::default() }).await {
        tracing::warn!(%workload, %error, "failed to update service discovery for the original");
    }
    host.known(workload, |known| known.was_restarted = false);
    Ok(())
}

/// Starts the stopped containers in `depends_on` order. Returns a transient error while a health check has no result
/// yet.
async fn start_in_order(host: &Host, original: &Original) -> Result<(), EngineError> {
    let mut started = BTreeSet::new();
    loop {
        let containers = inspect(host, original).await?;
        let stopped: Vec<&Container> =
            containers.iter().filter(|container| !may_run(container) && !started.contains(&container.id)).collect();
        let is_awaited = |need: &Need| {
            let is_checked =
                |container: &Container| container.pid().is_some() && need.condition.is_met(container) == Ok(false);
            let mut others = containers.iter().filter(|other| other.service == need.service);
            others.any(|other| stopped.contains(&other) || need.condition == Condition::Healthy && is_checked(other))
        };
        let due = stopped.iter().find(|container| !container.needs.iter().any(is_awaited));
        match (due, stopped.first()) {
            (Some(container), _) => {
                host.engine.start_original(container.id.clone()).await?;
                started.insert(container.id.clone());
            }
            (None, Some(first)) => {
                return Err(EngineError::unavailable(format!("{} is waiting for its dependencies", first.name)));
            }
            (None, None) => return Ok(()),
        }
    }
}

async fn restore_policies(host: &Host, original: &Original) -> Result<(), EngineError> {
    for container in original.containers.iter().filter(|container| container.restart_policy != NO_RESTART) {
        match host.engine.set_restart_policy(container.id.clone(), container.restart_policy.clone()).await {
            Err(error) if error.kind != EngineErrorKind::Missing => return Err(error),
            Ok(()) | Err(_) => {}
        }
    }
    Ok(())
}

/// Releases the originals of removed workloads. An original that was never taken over gets its restart policies back.
pub(super) async fn forget_others(host: &Host, kept: &BTreeSet<Name>) -> Result<(), EngineError> {
    let mut all: BTreeSet<Name> = lock(&host.originals).keys().cloned().collect_set();
    all.extend(host.fence.originals());
    for workload in all.difference(kept) {
        // Remove the clones first, because they have the names that the adopted containers get back. An error is
        // ignored here, because the caller's own sweep reports it.
        let _ = host.sweep(Some(workload)).await;
        restore_names(host, workload).await?;
        host.fence.unseal(workload).await.map_err(EngineError::unavailable)?;
        if let Some(original) = host.known(workload, |known| known.unprotected.clone()) {
            restore_policies(host, &original).await?;
        }
        lock(&host.originals).remove(workload);
    }
    Ok(())
}
