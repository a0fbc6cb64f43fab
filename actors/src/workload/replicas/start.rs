//! Starts a replica, after the steps that give it permission to start.
//!
//! The *starter* of a workload is the actor that decides when a replica starts: the claimant if the workload needs a
//! lease, and otherwise the placement.
//!
//! 1. [`Replicas::notify_starter`] tells the starter whether a start could succeed: the data gate (see `gate`) is open,
//!    and the preparer has fetched what the containers need.
//! 2. The starter chooses an epoch. [`Replicas::check_roots`] checks the data, and [`Replicas::write`] stores the
//!    epoch.
//! 3. A claimant then acquires the lease for that epoch.
//! 4. [`Replicas::start`] takes a pass from the gate, hands the replica to the host, registers it, and drops the pass.
//!
//! The first step only avoids attempts that would fail. The pass is what protects the data, because the gate may have
//! closed since then.

use std::sync::{Arc, atomic::Ordering};

use postroad_cluster::{
    id::{Name, Version},
    workload::{
        lease::{Epoch, claimant, keeper::Deadline},
        placement,
        view::ReplicaView,
    },
};
use postroad_runtime::locks::lock;
use postroad_store::Done;

use super::{Replicas, RequestedEpoch, RunningReplica, project, running::wanted, unstarted::Unstarted};
use crate::{addresses, ports::replica::ReplicaStart, workload::secrets};

impl Replicas {
    /// Tells a workload's starter whether it may start a replica. A running project is switched to a new version here,
    /// as soon as that version is prepared.
    pub(in crate::workload) fn notify_starter(&self, workload: &Name) {
        // The lock keeps an older state from overtaking a newer one.
        let in_order = lock(&self.notify_lock);
        let Some(accepted) = self.node.snapshot() else { return };
        let view = &accepted.content.workloads;
        let has_data = self.custody(workload).is_some();
        let Some(replica) = wanted(view, workload) else { return };
        if !has_data && !replica.program.workload_kind().needs_preparation() {
            // A process without data needs no preparation, so its starter is not waiting for a notification.
            return;
        }
        let is_barred = self.is_barred(workload);
        let is_prepared = !is_barred && self.findings().may_start(view, workload, replica);
        let is_renewed = self.renew(view, workload, replica, is_prepared);
        if let Some(claimant) = addresses::claimant(&self.node.registry, workload) {
            let _ = claimant.send(claimant::Event::Prepared { is_prepared });
        }
        if let Some(placement) = addresses::placement(&self.node.registry, workload) {
            if has_data {
                let _ = placement.send(placement::Event::Barred { is_barred });
            }
            let _ = placement.send(self.preparation_event(workload, replica.version, is_prepared));
        }
        // `notify_checker` takes the same lock.
        drop(in_order);
        if is_renewed {
            self.notify_checker(workload);
        }
    }

    /// The event that tells a placement whether `version` is prepared.
    fn preparation_event(&self, workload: &Name, version: Version, is_prepared: bool) -> placement::Event {
        if !is_prepared {
            return placement::Event::Prepared { version: None };
        }
        match self.get(workload) {
            // The running project has already switched to this version. On `Prepared`, a placement that does not know
            // that yet would replace the whole replica.
            Some(present) if present.run > 0 && present.version == version => {
                placement::Event::Renewed { epoch: present.epoch, version }
            }
            _ => placement::Event::Prepared { version: Some(version) },
        }
    }

    /// Stores the epoch and the version of the next replica, and calls `done` with the result.
    pub(in crate::workload) fn write(&self, workload: &Name, epoch: Epoch, version: Version, done: Done) {
        let former = self.former(workload);
        let former =
            former.map(|former| RequestedEpoch { epoch: former.epoch, version: former.version, at: former.since });
        let next = RequestedEpoch { epoch, version, at: self.node.wall() };
        // An error is also passed to `done`.
        let _ = self.node.store.write_when_possible(next.writes(workload, former), done);
    }

    /// Starts a replica. Returns false if the gate refuses a pass, which is not a failure of the program.
    ///
    /// A node that is stopping, or that has never run workloads, starts nothing and returns true.
    #[must_use]
    pub(in crate::workload) fn start(
        &self,
        workload: &Name,
        epoch: Epoch,
        replica: ReplicaView,
        deadline: Deadline,
    ) -> bool {
        let Some(runner) = &self.runner else { return true };
        if self.is_stopping.load(Ordering::Relaxed) {
            return true;
        }
        // The pass is held until this function returns, by which time the replica is registered.
        let Ok(_pass) = self.pass(workload) else { return false };
        let stop_timeout = replica.stop_timeout();
        let has_lease = self.node.snapshot().is_none_or(|known| project::has_lease(&known.content.workloads, workload));
        let timing = project::timing(&replica, has_lease);

        tracing::info!(%workload, epoch = epoch.0, "starting replica");
        let secrets = secrets::open(&self.node, &replica.program).map_err(|error| error.to_string());
        let handle = match (secrets, self.start_setup(workload, &replica)) {
            (Ok(secrets), Ok(setup)) => {
                let program = replica.program.clone();
                runner.start(ReplicaStart { workload: workload.clone(), epoch, program, deadline, secrets, setup })
            }
            (Err(reason), _) | (_, Err(reason)) => Arc::new(Unstarted(reason)),
        };
        if let Some(containers) = handle.containers() {
            containers.set_timing(timing);
        }

        let mut running = RunningReplica::new(&self.node, workload, epoch, replica, self.node.wall(), handle);
        // A replica in strict mode may get connections before it has passed a health check. Block them until its port
        // is verified, because another program may be listening there.
        running.is_port_suspect = running.host_port.is_some();
        running.until = deadline.until;
        lock(&self.usage).entry(workload.clone()).or_default().starts += 1;
        self.extend_one_offs(workload, deadline);
        lock(&self.running).present.insert(workload.clone(), running);

        self.set_stop_timeout(workload, stop_timeout);
        // A snapshot may have changed the links since the start was decided.
        if let Some(accepted) = self.node.snapshot()
            && let Some(newest) = wanted(&accepted.content.workloads, workload)
        {
            self.set_links(workload, newest);
        }
        true
    }
}
