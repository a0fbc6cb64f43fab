//! Handles the end of a replica: finds out why it stopped, reports that to the node, and removes the non-persistent
//! containers.

use std::time::Duration;

use postroad_cluster::workload::lease::{claimant::Cause, keeper::Order};

use super::{
    host::Host,
    launch::{Refusal, exit_reason},
    observer::Observer,
    original, project_notes,
    replica::Replica,
    services::may_run,
};
use crate::ports::{
    engine::{Container, ContainerState, EngineErrorKind},
    fence::FenceHandle,
    replica::ReplicaEnd,
};

/// How long a failure report waits for the exit status and the last output. This also delays the next replica.
const EXPLAIN_MAX: Duration = Duration::from_millis(600);

/// The timeout for recording the last output, and separately for removing the containers. The next cleanup removes
/// anything that is left.
const CLEANUP_TIMEOUT: Duration = Duration::from_secs(30);

/// The state of a container that was killed by SIGKILL.
const KILLED: ContainerState = ContainerState::Exited { status: 137, is_out_of_memory: false };

/// The result for a replica that was stopped, which is not a failure.
pub(super) const fn stopped() -> ReplicaEnd {
    ReplicaEnd { cause: Cause::Kept, failure: None, kill: None }
}

/// The result for a replica that failed, which counts against a rollout.
pub(super) const fn failed(reason: String) -> ReplicaEnd {
    ReplicaEnd { cause: Cause::Exited, failure: Some(reason), kill: None }
}

/// Tells the keeper to kill a replica that cannot continue, and returns the error for [`close`].
///
/// If the replica is already stopping, this does nothing and returns `None`, because a stopping keeper makes every
/// container start fail, so the error is expected. [`Refusal::Unfenced`] is still returned, because the keeper cannot
/// stop a container that is not registered with it.
pub(super) fn abort(host: &Host, replica: &Replica, keeper: &dyn FenceHandle, refusal: Refusal) -> Option<Refusal> {
    let is_stop_requested = replica.state().is_stop_requested;
    let is_ending = is_stop_requested || host.clock.now() >= replica.ends_from();
    if is_ending && !matches!(refusal, Refusal::Unfenced(_)) {
        return None;
    }
    keeper.order(Order::Kill);
    Some(refusal)
}

/// Finalizes a replica whose keeper reported `end`. `given_up` is the result of [`abort`], if it was called.
pub(super) async fn close(mut observer: Observer<'_>, end: ReplicaEnd, given_up: Option<Refusal>) {
    let host = observer.host;
    let replica = observer.replica;
    if matches!(given_up, Some(Refusal::Unfenced(_))) {
        // The keeper cannot prove that an unregistered container has stopped, so the replica does not count as ended
        // until the engine has removed its containers.
        host.retry_until_ok(|| host.engine.remove(replica.id_on_engine())).await;
    }
    original::prevent_late_starts(host, replica).await;
    project_notes::note_end(host, replica).await;
    // The keeper's own reason, such as an expired lease, takes precedence over `given_up`.
    let has_own_reason = end.cause != Cause::Exited && end.failure.is_some();
    let end = match given_up {
        Some(Refusal::Failed(reason) | Refusal::Unfenced(reason)) if !has_own_reason => {
            host.within(EXPLAIN_MAX, record_last_output(&mut observer)).await;
            failed(reason)
        }
        Some(Refusal::Abandoned(reason)) if !has_own_reason => ReplicaEnd { failure: Some(reason), ..stopped() },
        _ if end.cause == Cause::Exited => explain_exit(&mut observer, end).await,
        _ => end,
    };
    report_end(host, replica, end);
    clean_up(observer).await;
}

async fn record_last_output(observer: &mut Observer<'_>) {
    // A container that exited immediately may not have been inspected yet, so its output is not being recorded.
    let _ = observer.inspect().await;
    observer.all_output_recorded().await;
}

/// Adds the engine's explanation of the exit to the keeper's report, waiting at most [`EXPLAIN_MAX`].
async fn explain_exit(observer: &mut Observer<'_>, mut end: ReplicaEnd) -> ReplicaEnd {
    let host = observer.host;
    // Declared outside the future, so that the engine's latest response is still available after a timeout.
    let mut response = Ok(Vec::new());
    let pending_request = async {
        let mut backoff = host.backoff();
        response = observer.inspect().await;
        // The engine notices an exit later than the keeper does.
        while response.as_ref().is_ok_and(|containers| containers.iter().any(may_run)) {
            backoff.pause().await;
            response = observer.inspect().await;
        }
        if response.is_ok() {
            observer.all_output_recorded().await;
        }
    };
    host.within(EXPLAIN_MAX, pending_request).await;
    match response {
        Ok(containers) => end.failure = first_exit_reason(&containers).or(end.failure),
        // An engine that shuts down stops its containers, which is not the revision's fault (AV-33).
        Err(error) if error.kind == EngineErrorKind::Unavailable => {
            end.cause = Cause::Kept;
            end.failure = end.failure.map(|failure| format!("{failure} while the container engine was down"));
        }
        Err(_) => {}
    }
    end
}

/// Why the replica ended, if the engine can tell. When one of several containers exits, the keeper kills the others, so
/// their exits are not the reason.
fn first_exit_reason(containers: &[Container]) -> Option<String> {
    containers.iter().filter(|container| containers.len() == 1 || container.state != KILLED).find_map(exit_reason)
}

/// Tells the node that the replica has ended. From then on, a clean-up may remove its containers.
pub(super) fn report_end(host: &Host, replica: &Replica, end: ReplicaEnd) {
    replica.network.close();
    let has_stopped_original = {
        let state = replica.state();
        state.is_original && state.keeper().is_some() && !state.is_detached
    };
    if has_stopped_original {
        host.known(&replica.id.workload, |known| known.is_winding_down = true);
    }
    host.forget(&replica.id);
    replica.change(|state| state.end(end));
}

/// Records the last output, and removes the containers that the node created only for this replica.
async fn clean_up(mut observer: Observer<'_>) {
    let host = observer.host;
    let replica = observer.replica;
    let (may_have_clones, is_detached) = {
        let state = replica.state();
        // A project may have both adopted containers and containers that the node created.
        (!state.is_original || state.project.is_some(), state.is_detached)
    };
    // An adopted container that was handed back to the user keeps running, so its output never ends.
    if !is_detached {
        tokio::select! {
            biased;
            _ = host.within(CLEANUP_TIMEOUT, observer.all_output_recorded()) => {}
            // The next replica reuses persistent containers. Stop recording when it starts, or each line would be
            // recorded twice.
            () = next_replica(host, replica), if replica.is_lasting() => {}
        }
    }
    if may_have_clones {
        host.within(CLEANUP_TIMEOUT, host.retry_until_ok(|| host.engine.remove(replica.id.clone()))).await;
    }
}

/// Completes when the ended replica's workload has another replica on this host.
async fn next_replica(host: &Host, ended: &Replica) {
    let mut backoff = host.backoff();
    while host.replicas_of(&ended.id.workload).is_empty() {
        backoff.pause().await;
    }
}
