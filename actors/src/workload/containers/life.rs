//! The task that runs one replica, from its start to its end.
//!
//! A new replica first chooses what its keeper (the watchdog process) will supervise, in `subject`, and starts that
//! keeper. It then runs in one of three ways, until the keeper reports that the replica has stopped:
//!
//! | the keeper supervises | function | what happens |
//! |---|---|---|
//! | a project | [`run_project`] | It waits out any [`Conflict`]. Then `project_loop` keeps the services running. |
//! | adopted containers | [`take_over`] | The containers are already running, so nothing is started. |
//! | new containers | [`run_containers`] | It waits out any [`Conflict`]. Then `launch` creates and starts them once. |
//!
//! All three lead to `ending`, which reports the end and removes the containers unless they are persistent. Pending
//! engine calls are dropped when the keeper ends, so a hung engine cannot delay that report for long.

use std::{convert::Infallible, future::pending, sync::Arc};

use postroad_cluster::workload::{
    container::original::Original,
    lease::{
        claimant::Cause,
        keeper::{Deadline, Order},
    },
};
use postroad_core::time::MonotonicTime;

use super::{
    ending::{abort, close, failed, report_end, stopped},
    foreign::Guard,
    host::Host,
    launch::{self, Launch},
    observer::Observer,
    project_loop::ProjectLoop,
    project_state::Project,
    replica::Replica,
    room::Conflict,
    subject::{Choice, choose_subject},
};
use crate::ports::{
    engine::{Container, ContainerPlan, Gate, Selection},
    fence::{FenceHandle, FenceStart, FoundFence},
    replica::{ReplicaEnd, ReplicaStart},
};

/// Runs a new replica. `is_alone` means that the workload has no other replica on this host.
pub(super) async fn begin(host: Arc<Host>, replica: Arc<Replica>, start: ReplicaStart, is_alone: bool) {
    let host = &*host;
    let replica = &*replica;
    let mut plan = launch::plan(start.workload.clone(), start.program.clone(), &start.setup);
    plan.secrets.clone_from(&start.secrets);
    if !is_alone {
        // Do not publish the adopted container's ports, because the deployment's other replica may still be using them.
        plan.has_original = false;
    }

    let has_services = start.program.workload_kind().has_services();
    let mut services = None;
    if let Some(engine) = host.engine.projects()
        && has_services
    {
        match engine.services(&plan) {
            Ok(planned) => services = Some(planned),
            Err(error) => return report_end(host, replica, failed(format!("it could not be started: {error}"))),
        }
    }

    let Choice { subject, taken } = tokio::select! {
        biased;
        () = replica.stop_requested() => return report_end(host, replica, stopped()),
        () = deadline_too_near(host, replica) => return report_end(host, replica, stopped()),
        choice = choose_subject(host, replica, &start, services.as_deref()) => choice,
    };
    let spec = start.program.containers.clone().unwrap_or_default();
    let deadline = replica.state().deadline.unwrap_or(Deadline { until: MonotonicTime::NEVER, ..start.deadline });
    let opening = FenceStart { replica: replica.id.clone(), deadline, is_tied: !spec.is_untied, subject };
    let keeper = match host.fence.open(opening).await {
        Ok(keeper) => keeper,
        Err(end) => return report_end(host, replica, end),
    };
    replica.change(|state| state.set_keeper(&keeper));

    let original = start.setup.original.as_ref().map(|view| &view.original);
    let is_original = replica.state().is_original;
    let replaced = if is_alone && !is_original { original } else { None };
    let conflict = Conflict::needed(replaced, spec.anchor().is_some(), plan.has_original || has_services);
    if let Some(mut project) = Project::held_by(&*keeper)
        && let Some(services) = services
    {
        if !taken.is_empty() {
            note_original_held(host, replica);
        }
        project.begin(host.clock.now(), plan, services);
        replica.change(|state| state.start_project(project));
        return run_project(host, replica, &*keeper, conflict).await;
    }
    match keeper.gate() {
        Some(gate) => run_containers(host, replica, &*keeper, conflict, Arc::new(plan), gate).await,
        None => take_over(host, replica, &*keeper, original, taken).await,
    }
}

/// Resumes a replica left by the previous worker.
pub(super) async fn resume(host: Arc<Host>, replica: Arc<Replica>, found: FoundFence) {
    let host = &*host;
    let replica = &*replica;
    let keeper = found.handle;
    if keeper.project().is_some() {
        return run_project(host, replica, &*keeper, Conflict::NotNeeded).await;
    }
    let selection =
        if found.original.is_empty() { Selection::Replica(found.replica) } else { Selection::Ids(found.original) };
    let mut observer = Observer::new(host, replica, vec![selection.clone()]);
    let resuming = async {
        if found.is_started {
            let containers = host.retry_until_ok(|| host.engine.inspect(selection.clone())).await;
            observer.note(&containers);
            replica.change(|state| state.start(containers));
        } else {
            // This worker cannot finish the start, because the secrets and the definition existed only in the previous
            // worker's memory. The next epoch starts from scratch.
            keeper.order(Order::Kill);
        }
    };
    let end = guard_until_ended(host, replica, &*keeper, resuming).await;
    close(observer, end, None).await;
}

async fn run_project(host: &Host, replica: &Replica, keeper: &dyn FenceHandle, conflict: Conflict<'_>) {
    let originals = keeper.project().map_or_default(|held| held.originals);
    let mut selections = Vec::new();
    if !originals.is_empty() {
        selections.push(Selection::Ids(originals));
    }
    selections.push(Selection::Replica(replica.id_on_engine()));
    let mut observer = Observer::new(host, replica, selections);
    let mut given_up = None;
    let running = async {
        let Some(engine) = host.engine.projects() else { return };
        conflict.wait(host, replica).await;
        let refusal = ProjectLoop::new(&mut observer, keeper, engine).run().await;
        given_up = abort(host, replica, keeper, refusal);
    };
    let end = until_ended(keeper, running).await;
    close(observer, end, given_up).await;
}

async fn run_containers(
    host: &Host,
    replica: &Replica,
    keeper: &dyn FenceHandle,
    conflict: Conflict<'_>,
    plan: Arc<ContainerPlan>,
    gate: Gate,
) {
    let mut observer = Observer::new(host, replica, vec![Selection::Replica(replica.id.clone())]);
    let mut given_up = None;
    let launching = async {
        conflict.wait(host, replica).await;
        let launch = Launch { observer: &mut observer, keeper, plan, gate };
        match launch.run().await {
            Ok(containers) => {
                // If this fails, the keeper is gone, and the replica's end follows.
                let _ = keeper.started().await;
                replica.change(|state| state.start(containers));
            }
            Err(refusal) => given_up = abort(host, replica, keeper, refusal),
        }
    };
    let end = guard_until_ended(host, replica, keeper, launching).await;
    close(observer, end, given_up).await;
}

/// Runs the adopted containers as the replica. If some of them have already stopped, the rest are stopped too.
async fn take_over(
    host: &Host,
    replica: &Replica,
    keeper: &dyn FenceHandle,
    original: Option<&Original>,
    containers: Vec<Container>,
) {
    note_original_held(host, replica);
    let running = containers.iter().filter(|container| container.pid().is_some()).count();
    let is_whole = original.is_some_and(|original| original.containers.len() == running);
    let ids: Vec<String> = containers.iter().map(|container| container.id.clone()).collect();
    let mut observer = Observer::new(host, replica, vec![Selection::Ids(ids)]);
    observer.note(&containers);
    if is_whole {
        replica.change(|state| state.start(containers));
    } else {
        keeper.order(Order::Stop);
    }
    let mut end = guard_until_ended(host, replica, keeper, async {}).await;
    if !is_whole {
        let reason = "a part of the original had stopped before its takeover, so a clone replaces it".to_owned();
        end.cause = Cause::Kept;
        end.failure = Some(reason);
    }
    close(observer, end, None).await;
}

/// Records that a keeper now supervises the adopted containers. From now on, removing the workload must not re-enable
/// their restart policies.
fn note_original_held(host: &Host, replica: &Replica) {
    host.known(&replica.id.workload, |known| known.unprotected = None);
}

/// Completes when the replica's deadline is so near that a keeper would refuse to start.
async fn deadline_too_near(host: &Host, replica: &Replica) {
    // The deadline may be extended during the sleep.
    while host.clock.now() < replica.ends_from() {
        host.clock.sleep_until(replica.ends_from()).await;
    }
}

/// Runs `work` while waiting for the keeper to end. Unfinished work is dropped at that point.
async fn until_ended(keeper: &dyn FenceHandle, work: impl Future<Output = ()>) -> ReplicaEnd {
    let work = async {
        work.await;
        pending::<Infallible>().await
    };
    tokio::select! {
        biased;
        end = keeper.ended() => end,
        never = work => match never {},
    }
}

/// Like [`until_ended`], and then guards the data of a single container. A project's loop has its own guard.
async fn guard_until_ended(
    host: &Host,
    replica: &Replica,
    keeper: &dyn FenceHandle,
    work: impl Future<Output = ()>,
) -> ReplicaEnd {
    let guarded = async {
        work.await;
        match Guard::new(host, replica, Vec::new()).watch().await {}
    };
    until_ended(keeper, guarded).await
}
