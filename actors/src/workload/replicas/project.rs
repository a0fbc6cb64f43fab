//! Node-side handling of Compose project replicas, whose services restart individually and are updated in place.

use std::{sync::Arc, time::Duration};

use postroad_cluster::{
    id::Name,
    workload::{
        lease::Epoch,
        report::ReplicaHealth,
        view::{PlacementView, ReplicaView, WorkloadView},
    },
};
use postroad_core::level::Level;
use postroad_runtime::locks::lock;

use super::{
    Replicas, RequestedEpoch, RunningReplica,
    confirmation::{Confirmation, Observation},
    running,
};
use crate::{
    ports::{
        driver::ContainerSetup,
        engine::{ContainerPlan, EngineFuture},
        services::{OverlapRules, ProjectHandle, Quiet, Timing},
        sleep,
    },
    workload::{containers, secrets},
};

impl RunningReplica {
    pub(in crate::workload) fn project(&self) -> Option<&dyn ProjectHandle> {
        self.handle.containers()?.project()
    }

    pub(super) fn is_serving_during_update(&self) -> bool {
        self.project().is_some_and(ProjectHandle::is_serving_during_update)
    }

    /// Whether its main service may get connections, either because the checker considers it healthy or because it is
    /// serving through a zero-downtime update.
    pub(super) fn takes_work(&self) -> bool {
        self.serves || self.is_serving_during_update()
    }

    /// Restarts the replica's health checks. If `keeps_work` is set, the main service is unaffected and keeps serving
    /// in the meantime.
    fn begin_run(&mut self, keeps_work: bool) {
        self.serves = keeps_work;
        self.run = self.run.wrapping_add(1);
        self.is_found = self.serves;
        self.health = None;
    }

    /// Whether the replica still needs its first passing check since an update stopped its old containers.
    pub(in crate::workload) fn is_confirmation_due(&self) -> bool {
        self.confirmation == Confirmation::Due
    }

    /// Whether it can be updated in place to the desired version.
    pub(super) fn takes(&self, wanted: &ReplicaView) -> bool {
        wanted.renews(self.version) && self.project().is_some_and(|project| project.takes(&wanted.program))
    }

    /// Combines the check results with the state of the services. An update is complete only when all of them have
    /// started.
    pub(super) fn with_services(&self, health: ReplicaHealth) -> ReplicaHealth {
        let Some(project_status) = self.project().map(ProjectHandle::project_status) else { return health };
        ReplicaHealth {
            healthy_since: if project_status.renewal.is_none() { health.healthy_since } else { None },
            has_proved: health.has_proved && project_status.may_prove,
            failed_check: health.failed_check.or(project_status.renewal),
            services: project_status.services,
            overlap: if self.takes_work() { project_status.overlap } else { None },
            ..health
        }
    }
}

/// Whether the node's replica of a workload is under a lease, or is about to get one.
pub(super) fn has_lease(view: &WorkloadView, workload: &Name) -> bool {
    view.workloads.get(workload).is_some_and(|item| item.replica.is_some()) || !view.placements.contains_key(workload)
}

pub(super) fn timing(wanted: &ReplicaView, has_lease: bool) -> Timing {
    let check = wanted.check.as_ref();
    Timing {
        backoff: wanted.restart,
        start_period: check.and_then(|check| check.start_period),
        patience: check.map_or_default(|check| check.interval * check.threshold),
        awaits_command: wanted.awaits_command,
        has_lease,
        is_deploying: wanted.prove_after_seconds.is_some(),
    }
}

impl Replicas {
    fn plan(&self, view: &WorkloadView, workload: &Name, wanted: &ReplicaView) -> Result<ContainerPlan, String> {
        let setup = self.setup(view, workload, &wanted.program)?;
        let setup = ContainerSetup { links: self.peers.links(workload, wanted), ..setup };
        let plan = containers::plan(workload.clone(), wanted.program.clone(), &setup);
        Ok(ContainerPlan {
            secrets: secrets::open(&self.node, &wanted.program).map_err(|error| error.to_string())?,
            ..plan
        })
    }

    fn overlap_rules(
        &self,
        replica: &RunningReplica,
        wanted: &ReplicaView,
        placed: Option<&PlacementView>,
    ) -> OverlapRules {
        let has_other_port = replica.port.zip(wanted.port).is_some_and(|(own, other)| own != other);
        let seconds = |seconds: u32| Duration::from_secs(seconds.into());
        OverlapRules {
            // Below format level 4, the node may be rolled back to a release that would mistake a service's old and new
            // containers for a single version.
            is_allowed: self.node.snapshot().is_some_and(|accepted| accepted.content.level >= Level(4)),
            available: wanted.available_services.clone(),
            may_keep_main: replica.takes_work() && !has_other_port,
            has_port: wanted.port.is_some(),
            trial: seconds(wanted.prove_after_seconds.unwrap_or(0)),
            drain: placed.map_or_else(|| wanted.drain_time(), |placed| seconds(placed.drain_seconds)),
        }
    }

    /// Exports a Compose file for what this node should run, and returns its path.
    pub(in crate::workload) fn export(&self, workload: &Name) -> Result<EngineFuture<String>, String> {
        let accepted = self.node.snapshot().ok_or("this node has no snapshot yet")?;
        let view = &accepted.content.workloads;
        let wanted = running::wanted(view, workload).ok_or("this node does not run the workload")?;
        let engine = self.driver().and_then(|driver| driver.engine().projects());
        let engine = engine.ok_or("this host has no container engine")?;
        Ok(engine.export(Arc::new(self.plan(view, workload, wanted)?)))
    }

    /// Gives a project its desired plan. Returns whether it switched to another version.
    pub(super) fn renew(&self, view: &WorkloadView, workload: &Name, wanted: &ReplicaView, is_prepared: bool) -> bool {
        let Some(replica) = self.get(workload).filter(|replica| !replica.is_ending) else { return false };
        let Some(containers) = replica.handle.containers() else { return false };
        containers.set_timing(timing(wanted, has_lease(view, workload)));
        let Some(project) = containers.project() else { return false };
        let epoch = replica.epoch;
        let placed = view.placements.get(workload);
        let is_outdated = replica.version < placed.map_or(wanted.version, |placed| placed.oldest);
        let is_due = is_prepared && placed.is_none_or(|placed| placed.is_wanted) && replica.takes(wanted);
        if !is_outdated && let Some(preparation) = view.preparations.get(workload) {
            project.note_pending_revision(preparation.revisions.keys().any(|number| *number > wanted.revision));
        }
        if is_outdated && !is_due || !is_outdated && project.has_plan() {
            return false;
        }
        let drain = placed.map_or_else(|| wanted.drain_time(), PlacementView::drain_time);
        let plan = self.plan(view, workload, wanted);
        let rules = self.overlap_rules(&replica, wanted, placed);
        if !is_outdated {
            if let Err(error) = plan.and_then(|plan| project.set_plan(plan, rules).map_err(|error| error.message)) {
                tracing::warn!(%workload, error, "cannot restart the replica's services");
            }
            return false;
        }
        // Connections are counted under this lock, so none can be opened unnoticed while the drain is set up.
        let mut running = lock(&self.running);
        let present = running.present.get_mut(workload).filter(|replica| replica.epoch == epoch && !replica.is_ending);
        let Some(present) = present else { return false };
        let quiet = self.quiet(&replica, drain);
        // Use `takes_work` and not `serves`: after a rollback, the old containers keep serving even though the new
        // containers failed their checks.
        let took_work = present.takes_work();
        match plan.and_then(|plan| project.renew(plan, rules, quiet).map_err(|error| error.message)) {
            Ok(replaces_main) => present.begin_run(took_work && !replaces_main),
            Err(error) => {
                drop(running);
                tracing::warn!(%workload, error, "replacing the entire replica because its services cannot be updated");
                self.stop_when_quiet(workload, &replica);
                return false;
            }
        }
        tracing::info!(%workload, epoch = epoch.0, "updating the replica's changed services");
        containers.set_program(&wanted.program);
        present.version = wanted.version;
        present.confirmation = Confirmation::for_update(wanted.prove_after_seconds.is_some());
        present.avoids_loopback = wanted.avoids_loopback;
        present.program = Arc::new(wanted.program.clone());
        true
    }

    /// Creates a future for each service that completes when its current connections have closed, or after `drain`.
    fn quiet(&self, replica: &RunningReplica, drain: Duration) -> Quiet {
        let mut quiet = Quiet::new();
        for service in replica.open.services() {
            let open = Arc::clone(&replica.open);
            let drained = sleep(&*self.node.clock, drain);
            let name = service.clone();
            let waiting = async move {
                tokio::select! {
                    biased;
                    () = open.closed_to(&name) => {}
                    () = drained => {}
                }
            };
            quiet.insert(service, Box::pin(waiting));
        }
        quiet
    }

    /// Persists a replica's version once no container of an earlier version remains. Until then, the next worker would
    /// restart the update.
    pub(in crate::workload) fn note_renewed(&self, workload: &Name, replica: &RunningReplica) {
        if RequestedEpoch::load(&self.node.store, workload).is_ok_and(|asked| asked.epoch == replica.epoch) {
            let writes = RequestedEpoch { epoch: replica.epoch, version: replica.version, at: replica.since }
                .writes(workload, None);
            let _ = self.node.store.write_when_possible(writes, Box::new(drop));
        }
    }

    /// Counts a health check toward the confirmation of an update. `checked` is the replica when the check started.
    pub(in crate::workload) fn note_check(
        &self,
        workload: &Name,
        checked: &RunningReplica,
        is_settled: bool,
        has_passed: bool,
    ) {
        let mut is_confirmed = false;
        self.update(workload, checked.epoch, |replica| {
            if replica.run == checked.run && replica.confirmation != Confirmation::Done {
                let seen = Observation { is_settled, has_passed, has_traffic: replica.open.take_activity() };
                replica.confirmation = replica.confirmation.after(self.node.now(), seen);
                is_confirmed = replica.confirmation == Confirmation::Done;
            }
        });
        if is_confirmed {
            self.notify_checker(workload);
        }
    }

    /// Restarts a replica's trial after a backend service has switched to new containers. The checks go through the
    /// main service, and until now reached only the backend's old containers.
    pub(in crate::workload) fn restart_trial(&self, workload: &Name, epoch: Epoch) {
        self.update(workload, epoch, |replica| replica.begin_run(replica.serves));
        self.notify_checker(workload);
    }

    /// Stops routing to a replica whose main service has to pass its check again.
    pub(in crate::workload) fn restart_checks(&self, workload: &Name, epoch: Epoch) {
        self.update(workload, epoch, |replica| replica.begin_run(false));
        self.notify_checker(workload);
    }
}
