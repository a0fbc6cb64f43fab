//! Replica lifecycle handling that is shared by replicas with and without a lease.

use std::{convert::Infallible, future::pending, sync::Arc, time::Duration};

use postroad_cluster::{
    id::{Name, Version},
    workload::{
        checker::Remedy,
        lease::{Epoch, claimant::Cause},
        preparer,
        restart::{RestartBackoff, STEADY_AFTER},
    },
};
use postroad_core::behavior::Behavior;
use postroad_runtime::handle::Handle;
use postroad_store::StoreError;

use super::{Workloads, replicas::RunningReplica};
use crate::addresses;

/// How a replica ended.
pub(super) enum Ending {
    /// It was stopped, or it ran an outdated version.
    Stopped(Cause),
    /// It exited or failed its health check.
    Failed {
        /// The restart delay of a strict replica.
        wait: Duration,
        /// Whether another node should try.
        moves: bool,
    },
}

impl Workloads {
    /// Stores the epoch and the version of the next replica, and sends the actor `written` once they are on disk.
    pub(super) fn write_epoch<B: Behavior>(
        self: &Arc<Self>,
        workload: &Name,
        epoch: Epoch,
        version: Version,
        me: &Handle<B>,
        written: B::Event,
    ) {
        let back = me.clone();
        let done = move |stored: Result<(), StoreError>| match stored {
            Ok(()) => _ = back.send(written),
            Err(error) => back.fail(format!("failed to store an epoch: {error}")),
        };
        let workloads = Arc::clone(self);
        let workload = workload.clone();
        me.spawn_in_trace(async move {
            // This comes first, because the replica starts as soon as the epoch is written.
            workloads.failures.mark_output(&workloads.replicas, &workload).await;
            workloads.replicas.check_roots(&workload).await;
            workloads.replicas.write(&workload, epoch, version, Box::new(done));
        });
    }

    /// Notifies the actor when the current replica is completely gone, and returns that replica's epoch.
    pub(super) fn watch<B: Behavior>(
        self: &Arc<Self>,
        workload: &Name,
        me: &Handle<B>,
        gone: fn(Epoch, Ending) -> B::Event,
    ) -> Option<Epoch> {
        let replica = self.replicas.get(workload)?;
        let epoch = replica.epoch;
        self.replicas.notify_checker(workload);
        self.report_soon.notify_waiters();
        self.watch_replica(workload, replica, me, gone);
        Some(epoch)
    }

    /// Notifies the actor when a replica is completely gone.
    pub(super) fn watch_replica<B: Behavior>(
        self: &Arc<Self>,
        workload: &Name,
        replica: RunningReplica,
        me: &Handle<B>,
        gone: fn(Epoch, Ending) -> B::Event,
    ) {
        let workloads = Arc::clone(self);
        let workload = workload.clone();
        let back = me.clone();
        me.spawn(async move {
            let ending = workloads.follow_to_end(&workload, &replica).await;
            let _ = back.send(gone(replica.epoch, ending));
        });
    }

    /// Waits until a replica is completely gone, and records how it ended.
    pub(super) async fn follow_to_end(&self, workload: &Name, watched: &RunningReplica) -> Ending {
        // Wake the preparer now. If the replica's image was pruned, the start waits until the preparer has fetched it
        // again.
        self.notify_preparer(workload, watched);
        let end = tokio::select! {
            biased;
            end = watched.handle.ended() => end,
            never = self.follow_services(workload, watched) => match never {},
        };
        let replica = self.replicas.release(workload, watched.epoch);
        if let Some(replica) = replica.as_ref().filter(|replica| end.cause == Cause::Exited && !replica.is_ending) {
            let reason = end.failure.clone().unwrap_or_else(|| "it exited".to_owned());
            self.note_failure(workload, replica, reason).await;
        }
        let cause = end.cause;
        let has_failed = replica
            .as_ref()
            .is_some_and(|replica| replica.remedy.is_some() || cause == Cause::Exited && !replica.is_ending);
        self.replicas.end_one_offs(workload, watched.epoch, has_failed).await;
        self.replicas.note_end(workload, watched.epoch, end);
        self.report_soon.notify_waiters();
        self.notify_preparer(workload, watched);
        replica.map_or(Ending::Stopped(cause), |replica| self.ending(workload, &replica, cause))
    }

    /// Handles changes to a project's services while its replica keeps running.
    async fn follow_services(&self, workload: &Name, watched: &RunningReplica) -> Infallible {
        let Some(containers) = watched.handle.containers() else { pending::<!>().await };
        loop {
            let news = containers.news().await;
            let present =
                self.replicas.get(workload).filter(|replica| replica.epoch == watched.epoch && !replica.is_ending);
            let Some(replica) = present else { continue };
            // Restart the health checks only if the replica was serving. Otherwise a service that keeps exiting would
            // reset its start period each time, and would never time out.
            if news.has_main_ended && replica.serves {
                self.replicas.restart_checks(workload, replica.epoch);
            } else if news.has_switched && replica.serves {
                self.replicas.restart_trial(workload, replica.epoch);
            }
            if news.is_renewed {
                self.failures.mark_output(&self.replicas, workload).await;
                self.replicas.note_renewed(workload, &replica);
                self.notify_preparer(workload, &replica);
            }
            if let Some(reason) = news.failure {
                tracing::warn!(%workload, epoch = replica.epoch.0, reason, "workload service failed");
                self.note_failure(workload, &replica, reason).await;
            }
            self.report_soon.notify_waiters();
        }
    }

    fn notify_preparer(&self, workload: &Name, replica: &RunningReplica) {
        if let (Some(preparer), Some(_)) = (addresses::preparer(&self.node.registry), replica.handle.containers()) {
            let _ = preparer.send(preparer::Event::ReplicaChanged { workload: workload.clone() });
        }
    }

    /// Records a failure of the program with its last output, and triggers an immediate report.
    pub(super) async fn note_failure(&self, workload: &Name, replica: &RunningReplica, reason: String) {
        self.failures.note(&self.node, &self.replicas, workload, replica, reason).await;
        self.report_soon.notify_waiters();
    }

    fn ending(&self, workload: &Name, replica: &RunningReplica, cause: Cause) -> Ending {
        let wanted = self.item(workload).and_then(|item| item.replica);
        if wanted.as_ref().is_some_and(|wanted| wanted.version > replica.version) {
            return Ending::Stopped(Cause::Replaced);
        }
        if cause != Cause::Exited && replica.remedy.is_none() {
            return Ending::Stopped(cause);
        }
        let was_steady = self.node.wall().since(replica.since) >= STEADY_AFTER;
        let in_a_row = self.failures.count_in_a_row(workload, was_steady);
        // By default, a strict replica restarts immediately. Nothing else serves in the meantime, and if it keeps
        // failing, its node yields the lease to another node.
        let backoff = wanted.map(|wanted| wanted.restart).filter(|restart| *restart != RestartBackoff::default());
        let wait = backoff.map_or(Duration::ZERO, |backoff| backoff.wait(in_a_row));
        Ending::Failed { wait, moves: replica.remedy == Some(Remedy::Move) }
    }
}
