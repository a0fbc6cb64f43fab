//! Keeps replicas running while their node replaces its worker or stops. They continue under their keepers, so the node
//! only has to extend their leases, wait for changes that no other worker could finish, and pass on its state.

use std::{
    io,
    sync::{Arc, atomic::Ordering},
    time::Duration,
};

use postroad_cluster::{
    id::Name,
    workload::{
        lease::claimant::Event,
        limits::{RELOAD_WAIT, REQUESTS_WAIT},
    },
};
use serde::{Deserialize, Serialize};

use super::{Workloads, failures::FailureHistory, replicas::Notes};
use crate::{
    addresses::{self, CLAIMANTS},
    ports::{driver::ContainerHandle, handover::Parcel, sleep},
};

const KIND: &str = "replicas";

/// The polling interval while a reload waits.
const POLL_INTERVAL: Duration = Duration::from_millis(10);

/// How long the voters have to grant extended leases. Waiting longer would not help, because a holder that cannot reach
/// a quorum for much longer loses its replica even without a reload.
const PROMISES_WAIT: Duration = Duration::from_secs(2);

/// How long a CLI command has to fetch the result of its job. It polls ten times per second.
const RESULT_WAIT: Duration = Duration::from_millis(500);

/// The content of one parcel, as JSON.
#[derive(Serialize, Deserialize)]
struct WorkloadNotes {
    workload: Name,
    #[serde(default)]
    notes: Notes,
    #[serde(default)]
    failures: FailureHistory,
}

impl Workloads {
    /// Counts a remote job until the returned guard is dropped. A reload waits for such jobs.
    #[must_use]
    pub fn count_job(&self) -> impl Send + Sized + use<> {
        Arc::clone(&self.jobs)
    }

    fn has_jobs(&self) -> bool {
        Arc::strong_count(&self.jobs) > 1
    }

    /// Drains the replicas of a stopping node: they get no new connections, and open connections can finish.
    pub async fn finish_requests(&self) {
        self.replicas.stop_starting();
        tokio::select! {
            biased;
            () = self.replicas.connections_closed() => {}
            () = sleep(&*self.node.clock, REQUESTS_WAIT) => {}
        }
    }

    /// Describes the operation that a handover would interrupt now, if any.
    pub(super) fn change_in_progress(&self) -> Option<String> {
        if let Some(workload) = self.commands.in_progress() {
            return Some(format!("the --before-rollout command of {workload} is running"));
        }
        if let Some(workload) = self.stopped_for_move() {
            return Some(format!("the final copy for a move of {workload} is in progress"));
        }
        if let Some(workload) = self.stopped_for_restore() {
            return Some(format!("a restore is writing the files of {workload}"));
        }
        let workload_obstacle = |workload: Name| {
            let replica = self.replicas.get(&workload)?;
            if replica.handle.containers().is_some_and(ContainerHandle::is_launching) {
                return Some(format!("the containers of {workload} are being started"));
            }
            // The next worker may no longer see the workload, and could then neither renew nor release its lease.
            let has_lease = addresses::claimant(&self.node.registry, &workload).is_some();
            (replica.is_ending && has_lease).then(|| format!("the strict replica of {workload} is stopping"))
        };
        let job =
            || self.has_jobs().then(|| "a command is using this host's replicas or its container engine".to_owned());
        self.replicas.running().into_iter().find_map(workload_obstacle).or_else(job)
    }

    pub(super) fn set_reloading(&self, is_reloading: bool) {
        self.is_reloading.store(is_reloading, Ordering::SeqCst);
        for workload in addresses::workloads(&self.node.registry, CLAIMANTS) {
            if let Some(claimant) = addresses::claimant(&self.node.registry, &workload) {
                let _ = claimant.send(Event::Reloading { is_reloading });
            }
        }
    }

    /// A workload whose lease could expire before the next worker renews it.
    fn short_lease(&self) -> Option<Name> {
        addresses::workloads(&self.node.registry, CLAIMANTS).into_iter().find(|workload| {
            let claimant = addresses::claimant(&self.node.registry, workload).and_then(|handle| handle.published());
            claimant.is_some_and(|(claimant, _)| !claimant.outlasts_reload())
        })
    }

    /// Polls `find` until it returns `None` or the limit is reached, and returns its last result.
    async fn wait_until_expired<T: Send>(&self, limit: Duration, find: impl Fn() -> Option<T> + Send) -> Option<T> {
        let until = self.node.now().saturating_add(limit);
        loop {
            let found = find();
            if found.is_none() || self.node.now() >= until {
                return found;
            }
            sleep(&*self.node.clock, POLL_INTERVAL).await;
        }
    }

    /// Waits for changes in progress, and then for extended leases.
    pub(super) async fn settle(&self) {
        let had_jobs = self.has_jobs();
        if self.wait_until_expired(RELOAD_WAIT, || self.change_in_progress()).await.is_none() && had_jobs {
            sleep(&*self.node.clock, RESULT_WAIT).await;
        }
        self.set_reloading(true);
        // The next worker would not know that a replica is frozen, and would count its failed checks.
        self.wait_until_expired(RELOAD_WAIT, || self.paused()).await;
        if let Some(workload) = self.wait_until_expired(PROMISES_WAIT, || self.short_lease()).await {
            tracing::warn!(%workload, "the replica may stop because a quorum of relays has not extended its lease");
        }
    }

    pub(super) fn deposit_notes(&self) -> io::Result<()> {
        self.replicas.stop_starting();
        let parcel = |workload: Name| {
            let notes = self.replicas.notes(&workload);
            let failures = self.failures.get(&workload);
            Ok(Parcel {
                bytes: serde_json::to_vec(&WorkloadNotes { workload, notes, failures })?,
                connections: Vec::new(),
            })
        };
        let parcels = self.replicas.known().into_iter().map(parcel).collect::<io::Result<Vec<_>>>()?;
        if parcels.is_empty() { Ok(()) } else { self.node.handover.port.deposit(KIND, parcels) }
    }

    /// Loads the previous worker's notes. Without them, a replica is treated as after a crash: it counts as healthy
    /// until its first check.
    pub(super) fn take_notes(&self) {
        for parcel in self.node.handover.port.take(KIND) {
            match serde_json::from_slice(&parcel.bytes) {
                Ok(WorkloadNotes { workload, notes, failures }) => {
                    self.replicas.inherit(&workload, notes);
                    self.failures.inherit(&workload, failures);
                }
                // Log only the column, because the error's text could quote an environment variable.
                Err(error) => {
                    tracing::warn!(column = error.column(), "cannot read a replica's state from the previous worker");
                }
            }
        }
    }
}
