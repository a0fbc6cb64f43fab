//! Computes the status of a project: what each service is waiting for, and the overall progress.

use std::time::Duration;

use postroad_cluster::{
    printable::shortened,
    workload::{limits::SERVICE_STATE_BYTES_MAX, report::ServiceReport},
};
use postroad_core::time::MonotonicTime;

use super::{
    Phase, Services,
    records::{Lifecycle, Progress, ServiceRecord},
};
use crate::ports::{
    engine::{Container, ContainerHealth, ContainerState},
    services::{Condition, Need, ProjectStatus, Service, StartBlocker},
};

/// How long services may wait for each other. It allows for a migration, and ends before a rollout counts as stalled.
const ORDER_MAX: Duration = Duration::from_mins(10);

/// The reason shown for an update that is not waiting for any particular service.
pub(super) const OUTDATED_STOP: &str = "its outdated services are being stopped";

impl Services {
    /// How long a service may wait for its dependencies, which get at least their start period.
    pub(super) fn order_limit(&self) -> Duration {
        ORDER_MAX.max(self.start_period())
    }

    /// Whether a `depends_on` entry of `service` is met. An error describes why the other service can no longer meet
    /// it.
    fn is_met(&self, service: &Service, need: &Need) -> Result<bool, String> {
        let Some(other) = self.service(&need.service) else { return Ok(true) };
        let Some(record) = self.service_records.get(&need.service) else { return Ok(true) };
        if self.stopped.contains_key(&other.name) {
            // A stopped dependency does not block a server, because Docker would also start the server after a reboot.
            // It does block a one-off, because a migration must not run without its database.
            return Ok(need.condition != Condition::Completed && !service.is_one_off);
        }
        if record.progress == Progress::DoneEarlier || self.desired(&other.name).next().is_none() {
            return is_met_without_container(need.condition, other, record);
        }
        let mut is_met = true;
        for container in self.desired(&other.name) {
            // Ignore a failed condition on a running container that is not on trial. The waiting service has run
            // alongside that container before, and a rollback must be able to start it again.
            let has_run_before = !record.is_on_trial && container.pid().is_some();
            match need.condition.is_met(container) {
                Ok(false) => is_met = false,
                Err(why) if !has_run_before => return Err(why),
                Ok(true) | Err(_) => {}
            }
        }
        if !is_met && !record.progress.has_started() && record.fault.is_some() {
            return Err("cannot start".to_owned());
        }
        Ok(is_met)
    }

    /// The `depends_on` entries of a service, plus those of its dependencies that are skipped because they finished
    /// earlier. An application may wait only for its migration, and rely on the migration to wait for the database.
    fn needs_at_start<'a>(&'a self, service: &'a Service) -> Vec<&'a Need> {
        let mut needs: Vec<&Need> = service.needs.iter().collect();
        for name in self.dependencies(&service.name) {
            let is_skipped =
                self.service_records.get(&name).is_some_and(|record| record.progress == Progress::DoneEarlier);
            if let Some(skipped) = self.service(&name)
                && is_skipped
            {
                needs.extend(&skipped.needs);
            }
        }
        needs
    }

    /// What blocks a service's first start.
    pub(super) fn blocker(&self, now: MonotonicTime, service: &Service) -> Option<StartBlocker> {
        let name = &service.name;
        let mut awaited: Option<&String> = None;
        for need in self.needs_at_start(service) {
            match self.is_met(service, need) {
                Ok(false) => awaited = awaited.or(Some(&need.service)),
                Err(why) if need.is_required => {
                    let reason =
                        format!("the service {} {why}, so {name} {}", need.service, ServiceReport::CANNOT_START);
                    return Some(StartBlocker::Failed(reason));
                }
                Ok(true) | Err(_) => {}
            }
        }
        let Some(awaited) = awaited else { return self.awaits_command(name).then_some(StartBlocker::Command) };
        let waits = format!("the service {name} is waiting for {awaited}");
        // Waiting for the pre-rollout command does not count toward the limit, because it has its own timeout.
        let is_behind_command = self.dependencies(name).iter().any(|other| self.awaits_command(other));
        if is_behind_command || now.duration_since(self.began) < self.order_limit() {
            return Some(StartBlocker::Waiting(waits));
        }
        Some(StartBlocker::Failed(format!("{waits} after more than {} minutes", self.order_limit().as_secs() / 60)))
    }

    /// Whether a service starts only after the pre-rollout command.
    fn awaits_command(&self, service: &str) -> bool {
        self.timing.awaits_command && self.is_main(service)
    }

    /// Why a service that should run has no container yet that could be checked.
    fn delay(&self, now: MonotonicTime, service: &Service) -> Option<StartBlocker> {
        let name = &service.name;
        let record = self.service_records.get(name)?;
        if let Some(why) = self.why_stopped(name) {
            // Only a stopped main service delays the check. Without a main service, the running services are checked.
            return self.is_main(name).then_some(StartBlocker::Waiting(why));
        }
        if self.desired(name).any(|container| self.lifecycle(container) == Lifecycle::Recovering) {
            return Some(StartBlocker::Waiting(format!("the service {name} {}", ServiceReport::IS_RESTARTED)));
        }
        if self.awaits_pins(name) {
            return Some(StartBlocker::Waiting(format!("the service {name} is being started")));
        }
        if record.progress != Progress::Unstarted || service.scale == 0 {
            return None;
        }
        if let Some(blocker) = self.failed_dependency(now, service).or_else(|| self.blocker(now, service)) {
            return Some(blocker);
        }
        match &record.fault {
            Some(fault) => Some(StartBlocker::Failed(fault.clone())),
            None => Some(StartBlocker::Waiting(format!("the service {name} is being started"))),
        }
    }

    /// Whether a new container of an overlapping service may still resolve its own name to the old containers.
    fn awaits_pins(&self, service: &str) -> bool {
        let is_unpinned = |container: &Container| {
            container.pid().is_some() && self.announced.runs.get(&container.id) != Some(&container.run)
        };
        self.is_served_by_old_containers(service)
            && !self.announced.pinned.is_empty()
            && self.desired(service).any(is_unpinned)
    }

    /// The blocker of the first dependency whose own wait has failed.
    fn failed_dependency(&self, now: MonotonicTime, service: &Service) -> Option<StartBlocker> {
        let dependencies = self.dependencies(&service.name);
        for other in &self.all {
            let record = self.service_records.get(&other.name);
            let is_unstarted = record.is_some_and(|record| !record.progress.has_started());
            if !is_unstarted || !dependencies.contains(&other.name) {
                continue;
            }
            if let Some(StartBlocker::Failed(why)) = self.blocker(now, other) {
                return Some(StartBlocker::Failed(why));
            }
        }
        None
    }

    /// Describes a service on trial that has not shown yet whether it works.
    pub(super) fn unsettled(&self, now: MonotonicTime) -> Option<String> {
        self.all.iter().find_map(|service| self.unsettled_reason(now, service))
    }

    fn unsettled_reason(&self, now: MonotonicTime, service: &Service) -> Option<String> {
        let name = &service.name;
        let record = self.service_records.get(name)?;
        let is_done_or_stopped = record.progress.is_done() || self.stopped.contains_key(name);
        if !record.is_on_trial || is_done_or_stopped || record.fault.is_some() {
            return None;
        }
        let awaits_verdict = self.health_checks(name).any(|health| health.is_healthy.is_none());
        match self.delay(now, service) {
            Some(StartBlocker::Waiting(why)) => Some(why),
            Some(StartBlocker::Command) => Some(format!("the service {name} {}", StartBlocker::Command.into_reason())),
            None if service.is_one_off && service.scale > 0 => Some(format!("the service {name} has not finished")),
            None if self.is_renewing() && !record.is_exempt && awaits_verdict => {
                Some(format!("the service {name} has not passed its own health check yet"))
            }
            None if record.awaits_listener => Some(format!("the service {name} is not listening yet")),
            Some(StartBlocker::Failed(_)) | None => None,
        }
    }

    /// The states of the container health checks of a service.
    pub(super) fn health_checks<'a>(&'a self, service: &'a str) -> impl Iterator<Item = &'a ContainerHealth> {
        self.desired(service).filter_map(|container| container.health.as_ref())
    }

    /// Whether a container may get a request, according to its own state and health check.
    pub(in super::super) fn takes_requests(&self, container: &Container) -> bool {
        let is_healthy = container.health.as_ref().is_none_or(|health| health.is_healthy == Some(true));
        let stays = self.is_old_container(container)
            || (self.is_desired(container) && self.lifecycle(container) != Lifecycle::Recovering);
        container.pid().is_some() && is_healthy && stays && !self.timing.awaits_command
    }

    /// Whether a service has a container that still has to be stopped or removed.
    pub(in super::super) fn is_outgoing(&self, service: &str) -> bool {
        self.containers.iter().any(|container| container.service == service && self.has_name_conflict(container))
    }

    pub(in super::super) fn counts_against_version(&self, service: &str) -> bool {
        self.service_records.get(service).is_some_and(ServiceRecord::counts_against_version)
    }

    /// Whether any service has a fault that is blamed on the current version.
    pub(super) fn is_failing(&self) -> bool {
        self.service_records.values().any(|record| record.counts_against_version() && record.fault.is_some())
    }

    /// The current problem of a service, if any.
    pub(super) fn problem(&self, service: &Service) -> Option<String> {
        let name = &service.name;
        let fault = self.service_records.get(name).and_then(|record| record.fault.clone());
        // The fault of an earlier run is not cleared while a container is paused, and must not hide that state.
        let paused = self.desired(name).find(|container| matches!(container.state, ContainerState::Other(_)));
        let current = self.why_stopped(name).or_else(|| paused.and_then(container_problem));
        current.or(fault).or_else(|| self.desired(name).find_map(container_problem))
    }

    /// How long each service may have to wait for the health checks of others, in the order of `all`.
    fn start_bounds(&self) -> Vec<Duration> {
        let mut bounds = vec![Duration::ZERO; self.all.len()];
        // Each round follows the chains of `depends_on` one step further.
        for _ in 0..self.all.len() {
            let longer: Vec<Duration> = self.all.iter().map(|service| self.start_bound(service, &bounds)).collect();
            if longer == bounds {
                break;
            }
            bounds = longer;
        }
        bounds
    }

    /// How long a service may have to wait, given the waits of the other services in `bounds`.
    fn start_bound(&self, service: &Service, bounds: &[Duration]) -> Duration {
        let mut longest = Duration::ZERO;
        for need in &service.needs {
            let Some(at) = self.all.iter().position(|other| other.name == need.service) else { continue };
            let mut wait = bounds[at];
            if need.condition == Condition::Healthy {
                wait = wait.saturating_add(self.all[at].verdict_within.max(self.start_period()));
            }
            longest = longest.max(wait);
        }
        longest.min(self.order_limit())
    }

    fn report(&self, now: MonotonicTime, service: &Service, bound: Duration) -> Option<ServiceReport> {
        let name = &service.name;
        let record = self.service_records.get(name)?;
        let trouble = self.problem(service);
        let has_trouble = trouble.is_some() || record.foreign_warning.is_some();
        let running = self.desired(name).find(|container| container.pid().is_some());
        let mut state = if let Some(why) = trouble {
            why
        } else if let Some(blocker) = self.delay(now, service) {
            blocker.into_reason()
        } else {
            normal_state(service, record, running).to_owned()
        };
        state.push_str(self.overlap_clause(name));
        if let Some(container) = self.desired(name).find(|container| self.rename_at(container).is_some()) {
            state = format!("{state}{}{}", ServiceReport::NAME_IS_TAKEN, container.wanted_name);
        }
        // Strip the service's name from the message, because the report has a separate field for it.
        let subjects = [format!("its service {name} "), format!("the service {name} ")];
        let state = subjects.iter().find_map(|subject| state.strip_prefix(subject)).unwrap_or(&state);
        // Omit the warning if it does not fit, because it ends with a command that must not be truncated.
        let warned = record.foreign_warning.as_ref().map(|warning| format!("{state}; {warning}"));
        let state = warned.as_deref().filter(|warned| warned.len() <= SERVICE_STATE_BYTES_MAX).unwrap_or(state);
        Some(ServiceReport {
            name: name.clone(),
            state: shortened(state, SERVICE_STATE_BYTES_MAX),
            has_trouble,
            is_original: running.is_some_and(|container| self.is_original(container)),
            is_one_off: service.is_one_off,
            restarts: record.restarts,
            waits_seconds_max: bound.as_secs() as u32,
        })
    }

    /// Whether the main service is within the time that its own health check allows for a start. A start period set by
    /// the operator replaces that time.
    fn is_main_starting(&self) -> bool {
        let Some(main) = self.main.as_deref().and_then(|name| self.service(name)) else { return false };
        let is_first_try = self.service_records.get(&main.name).is_some_and(|record| record.failures == 0);
        let awaits_verdict = self.desired(&main.name).any(|container| {
            let is_pending = |health: &ContainerHealth| health.is_healthy.is_none() && health.age <= health.age_max;
            container.health.as_ref().is_some_and(is_pending) && !self.is_result_deferred(container)
        });
        self.timing.start_period.is_none() && is_first_try && awaits_verdict
    }

    pub(in super::super) fn project_status(&self, now: MonotonicTime) -> ProjectStatus {
        // The containers of a rediscovered replica may be healthy, even though nothing is known about them yet.
        if self.phase == Phase::Resuming || !self.has_plan() {
            return ProjectStatus {
                main: self.main.clone(),
                stopped_manually: self.stopped_manually(),
                overlap: self.overlap_stage(),
                ..ProjectStatus::default()
            };
        }
        // If there is no main service, the workload's health check waits for all services.
        let mut checked = self.all.iter().filter(|service| self.main.is_none() || self.is_main(&service.name));
        let blocker = checked.find_map(|service| self.delay(now, service));
        let unsettled = self.unsettled(now);
        // A version is proven only after all overlaps end, so that the new containers have their names when the rollout
        // ends.
        let may_prove = unsettled.is_none() && !self.is_renewing() && !self.is_failing() && self.overlaps.is_empty();
        let overlap_wait = self.all.iter().find_map(|service| self.overlap_wait(service));
        let mut renewal = None;
        if self.is_renewing() || overlap_wait.is_some() {
            renewal = Some(unsettled.or(overlap_wait).unwrap_or_else(|| OUTDATED_STOP.to_owned()));
        }
        let with_bounds = self.all.iter().zip(self.start_bounds());
        ProjectStatus {
            main: self.main.clone(),
            blocker,
            is_main_starting: self.is_main_starting(),
            renewal,
            may_prove,
            replaced_server: self.replaced_server(now),
            stopped_manually: self.stopped_manually(),
            overlap: self.overlap_stage(),
            services: with_bounds.filter_map(|(service, bound)| self.report(now, service, bound)).collect(),
        }
    }
}

/// Evaluates a `depends_on` condition for a service that has no container. The container may not have been created yet,
/// may have been pruned, or may have run in an earlier replica.
fn is_met_without_container(condition: Condition, service: &Service, record: &ServiceRecord) -> Result<bool, String> {
    if service.scale == 0 || (condition == Condition::Started && record.progress.has_started()) {
        return Ok(true);
    }
    if record.fault.is_some() {
        return Err("has failed".to_owned());
    }
    if condition == Condition::Healthy && record.progress.is_done() {
        return Err("has exited".to_owned());
    }
    Ok(record.progress.is_done())
}

fn container_problem(container: &Container) -> Option<String> {
    let is_unhealthy = container.health.as_ref().is_some_and(|health| health.is_healthy == Some(false));
    match &container.state {
        ContainerState::Other(state) => Some(format!("its service {} is {state}", container.service)),
        ContainerState::Running { .. } if is_unhealthy => {
            Some(format!("its service {} is unhealthy", container.service))
        }
        _ => None,
    }
}

/// The state of a service that has no problem and is not waiting. `running` is one of its running containers.
fn normal_state(service: &Service, record: &ServiceRecord, running: Option<&Container>) -> &'static str {
    match running.map(|container| &container.health) {
        None if record.progress.is_done() || service.scale == 0 => ServiceReport::HAS_FINISHED,
        None => ServiceReport::IS_RESTARTED,
        Some(None) => ServiceReport::RUNS,
        Some(Some(health)) if health.is_healthy.is_some() => ServiceReport::IS_HEALTHY,
        Some(Some(_)) => ServiceReport::AWAITS_HEALTH_CHECK,
    }
}
