//! Updates a service's state after an exit, an engine error or a health check result.
//!
//! Anything that goes wrong is a *fault* of the service, and is shown in its report. A fault caused by the replica's
//! version is also a *failure*, which is reported to the node and can roll back an update.

use std::time::Duration;

use postroad_core::time::MonotonicTime;

use super::{
    Services, may_run,
    records::{Lifecycle, Progress, ServiceRecord, Uptime},
};
use crate::ports::{
    engine::{Container, ContainerState},
    services::{Condition, RestartPolicy, Service, StartBlocker},
};

/// The minimum delay after the engine rejects a call. A rejected call costs the engine more than an exit.
const REFUSED_PAUSE_MIN: Duration = Duration::from_secs(1);

impl Services {
    /// Moves a container to the [`Lifecycle`] that its state on the engine implies.
    pub(super) fn note_state(&mut self, now: MonotonicTime, container: &Container) {
        let Some(service) = self.service(&container.service).cloned() else { return };
        if !self.is_desired(container) {
            if container.pid().is_some() {
                self.container_records.entry(container.id.clone()).or_default().disposition.break_seal();
            }
            return;
        }
        self.service_record(&service.name).may_get_idle_container = false;
        let before = self.lifecycle(container);
        let lifecycle = match (&container.state, before) {
            (ContainerState::Created, _) => Lifecycle::Unobserved,
            (ContainerState::Running { .. }, Lifecycle::Unobserved | Lifecycle::Ended { .. }) => {
                self.note_running(now, &service, container, Uptime::new(now))
            }
            (ContainerState::Running { .. }, Lifecycle::Running(uptime)) => {
                self.note_running(now, &service, container, uptime)
            }
            (ContainerState::Exited { .. }, Lifecycle::Recovering) => Lifecycle::Ended { restarts: true },
            (ContainerState::Exited { status, is_out_of_memory }, Lifecycle::Unobserved | Lifecycle::Running(_)) => {
                let was_steady = matches!(before, Lifecycle::Running(uptime) if now >= uptime.steady_from());
                let restarts = self.note_exit(now, &service, *status, was_steady);
                if let Some(fault) = self.exit_fault(&service, *status, *is_out_of_memory) {
                    if restarts && self.may_have_started_early(now, &service) {
                        self.service_record(&service.name).fault = Some(fault);
                    } else {
                        self.note_fault(&service.name, fault);
                    }
                }
                Lifecycle::Ended { restarts }
            }
            _ => before,
        };
        // A stopped adopted container that the node may not restart is replaced by a clone. If it was stopped manually,
        // it waits for `docker start` instead, even under a lease.
        let needs_clone = self.is_original(container)
            && !may_run(container)
            && !self.may_start_originals()
            && !self.stopped.contains_key(&service.name);
        let record = self.container_records.entry(container.id.clone()).or_default();
        record.lifecycle = lifecycle;
        if needs_clone {
            record.disposition.discard();
        }
    }

    fn note_running(
        &mut self,
        now: MonotonicTime,
        service: &Service,
        container: &Container,
        uptime: Uptime,
    ) -> Lifecycle {
        let is_healthy = container.health.as_ref().and_then(|health| health.is_healthy);
        self.has_run = true;
        self.note_unfinished(service);
        let record = self.service_record(&service.name);
        record.progress = Progress::Started;
        match is_healthy {
            Some(true) => {
                record.fault = None;
                Lifecycle::Running(Uptime { was_healthy: true, unhealthy_since: None, ..uptime })
            }
            Some(false) => self.note_unhealthy(now, service, uptime),
            // Without a health check result, the service counts as healthy once it has run for a while.
            None => {
                if now >= uptime.steady_from() {
                    record.fault = None;
                }
                Lifecycle::Running(Uptime { unhealthy_since: None, ..uptime })
            }
        }
    }

    fn note_unhealthy(&mut self, now: MonotonicTime, service: &Service, uptime: Uptime) -> Lifecycle {
        let is_main = self.is_main(&service.name);
        let is_fault = if uptime.was_healthy {
            // Once the main service has been healthy, the workload's health check decides whether it has failed.
            !is_main
        } else {
            self.is_renewing() && self.service_record(&service.name).is_on_trial
        };
        if is_fault && uptime.unhealthy_since.is_none() {
            self.note_fault(&service.name, format!("its service {} is unhealthy", service.name));
        }
        // This service may be unhealthy because it depends on a manually stopped service. Its timeout therefore starts
        // only when that service runs again.
        let unhealthy_since =
            if self.stopped_manually().is_some() { now } else { uptime.unhealthy_since.unwrap_or(now) };
        let may_restart = !service.is_one_off && service.restart != Some(RestartPolicy::No);
        let may_restart_unhealthy = uptime.was_healthy && !is_main && may_restart && self.stopped_manually().is_none();
        if may_restart_unhealthy && now.duration_since(unhealthy_since) >= self.timing.patience {
            return Lifecycle::Recovering;
        }
        Lifecycle::Running(Uptime { unhealthy_since: Some(unhealthy_since), ..uptime })
    }

    /// Records an exit, and returns whether the container will be restarted.
    fn note_exit(&mut self, now: MonotonicTime, service: &Service, status: i32, was_steady: bool) -> bool {
        let was_last = self.desired(&service.name).all(|container| container.pid().is_none());
        if was_last && self.is_main(&service.name) {
            self.news.has_main_ended = true;
        }
        self.has_run = true;
        let has_finished = status == 0 && self.may_finish(service);
        if has_finished && was_last {
            self.note_finished(service);
        }

        let backoff = self.timing.backoff;
        let is_final = has_finished || self.runs_once(service);
        let record = self.service_record(&service.name);
        let restarts = !is_final && policy_restarts(service.restart, status, record.restarts);
        if restarts {
            record.progress = Progress::Started;
            record.restarts = record.restarts.saturating_add(1);
        } else {
            record.progress = Progress::Done;
        }
        record.failures = if was_steady { 0 } else { record.failures.saturating_add(1) };
        record.not_before = now.saturating_add(backoff.wait(record.failures));
        record.fault = None;
        restarts
    }

    /// Whether exit status 0 means that a service has permanently finished its work. A service that another service
    /// waits for with `service_healthy` is treated as a server, because the project could not start again without it.
    pub(super) fn may_finish(&self, service: &Service) -> bool {
        let always_restarts = matches!(service.restart, Some(RestartPolicy::Always | RestartPolicy::UnlessStopped));
        let mut needs = self.all.iter().flat_map(|other| &other.needs);
        let is_server = needs.any(|need| need.service == service.name && need.condition == Condition::Healthy);
        service.is_one_off || !(always_restarts || is_server || self.is_main(&service.name))
    }

    /// Describes the exit if it is a fault.
    fn exit_fault(&self, service: &Service, status: i32, is_out_of_memory: bool) -> Option<String> {
        let name = &service.name;
        match status {
            0 if self.may_finish(service) || service.restart.is_some() => None,
            _ if is_out_of_memory => Some(format!("its service {name} ran out of memory, and the kernel killed it")),
            _ => Some(format!("its service {name} stopped with exit status {status}")),
        }
    }

    /// Records a fault, and reports it as a failure if this version started the service and the service was not already
    /// unhealthy. For the main service, every fault is a failure, except when the service was already unhealthy before
    /// the update and has not exited.
    pub(super) fn note_fault(&mut self, service: &str, fault: String) {
        let is_main = self.is_main(service);
        let record = self.service_records.entry(service.to_owned()).or_default();
        let has_exited = record.failures > 0 || record.progress.is_done();
        let is_failure = if is_main { has_exited || !record.is_exempt } else { record.counts_against_version() };
        if is_failure {
            self.news.failure = Some(fault.clone());
        }
        record.fault = Some(fault);
    }

    /// Records a fault for each service whose wait for a dependency has failed.
    pub(super) fn note_failed_waits(&mut self, now: MonotonicTime) {
        for service in self.all.clone() {
            let record = self.service_records.get(&service.name);
            let is_waiting = record.is_some_and(|record| record.progress == Progress::Unstarted);
            if !is_waiting || self.has_fault(&service.name) || self.stopped.contains_key(&service.name) {
                continue;
            }
            // The fault of a dependency has been reported already, or is being tolerated.
            if self.dependencies(&service.name).iter().any(|other| self.has_fault(other)) {
                continue;
            }
            if let Some(StartBlocker::Failed(reason)) = self.blocker(now, &service) {
                self.note_fault(&service.name, reason);
            }
        }
    }

    fn has_fault(&self, service: &str) -> bool {
        self.service_records.get(service).is_some_and(|record| record.fault.is_some())
    }

    pub(super) fn service_record(&mut self, service: &str) -> &mut ServiceRecord {
        self.service_records.entry(service.to_owned()).or_default()
    }

    /// Records that the engine started this container. The next exit that the engine reports then counts as a new exit.
    pub(in super::super) fn note_started(&mut self, now: MonotonicTime, container: &str) {
        self.has_run = true;
        if let Some(record) = self.container_records.get_mut(container) {
            record.lifecycle = Lifecycle::Running(Uptime::new(now));
        }
    }

    /// Records that the engine refused to create or start a service's containers.
    pub(in super::super) fn note_refusal(&mut self, now: MonotonicTime, service: &str, reason: &str) {
        self.pause_after_refusal(now, service);
        self.note_fault(service, format!("its service {service} could not be started: {reason}"));
    }

    /// Records that this container can never start because the engine is missing something that it needs, so it gets
    /// replaced.
    pub(in super::super) fn note_broken(&mut self, now: MonotonicTime, container: &Container) {
        self.container_records.entry(container.id.clone()).or_default().disposition.discard();
        self.pause_after_refusal(now, &container.service);
    }

    fn pause_after_refusal(&mut self, now: MonotonicTime, service: &str) {
        let backoff = self.timing.backoff;
        let record = self.service_record(service);
        record.failures = record.failures.saturating_add(1);
        record.not_before = now.saturating_add(backoff.wait(record.failures).max(REFUSED_PAUSE_MIN));
    }

    /// Restarts the main service's running containers after the workload's health check has failed.
    pub(in super::super) fn recover(&mut self, now: MonotonicTime) {
        if self.stopped_manually().is_some() || self.fall_back(now) {
            return;
        }
        for container in &self.containers {
            if self.is_main(&container.service) && container.pid().is_some() && self.is_desired(container) {
                self.container_records.entry(container.id.clone()).or_default().lifecycle = Lifecycle::Recovering;
            }
        }
    }
}

/// Whether a policy restarts a container after an exit. Without a policy, it always restarts.
fn policy_restarts(policy: Option<RestartPolicy>, status: i32, restarts_so_far: u32) -> bool {
    match policy {
        None | Some(RestartPolicy::Always | RestartPolicy::UnlessStopped) => true,
        Some(RestartPolicy::No) => false,
        Some(RestartPolicy::OnFailure(most)) => status != 0 && most.is_none_or(|most| restarts_so_far < most),
    }
}
