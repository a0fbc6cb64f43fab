//! The start period of a project's containers.
//!
//! An engine declares a container unhealthy after a few failed checks, even if it is still running a migration. A
//! container that has never been healthy therefore counts as starting until the workload's start period is over.

use std::time::Duration;

use postroad_cluster::workload::check_plan::START_PERIOD_SECONDS;
use postroad_core::time::MonotonicTime;

use super::{Services, records::Lifecycle};
use crate::ports::{engine::Container, services::Service};

/// How long a service may keep exiting after an update began, or after another new service was last seen starting. If
/// the service's version is in fact broken, its rollback is delayed by this much.
const SETTLES_WITHIN: Duration = Duration::from_secs(30);

impl Services {
    /// How long a new container has to become ready.
    pub(super) fn start_period(&self) -> Duration {
        self.timing.start_period.unwrap_or(Duration::from_secs(START_PERIOD_SECONDS.into()))
    }

    /// Whether the current version started this container less than a start period ago, and the container has not been
    /// healthy since.
    fn is_in_start_period(&self, now: MonotonicTime, container: &Container) -> bool {
        let is_on_trial = self.service_records.get(&container.service).is_some_and(|record| record.is_on_trial);
        if !is_on_trial || container.pid().is_none() || !self.is_desired(container) {
            return false;
        }
        match self.lifecycle(container) {
            Lifecycle::Running(uptime) => !uptime.was_healthy && now.duration_since(uptime.since) < self.start_period(),
            // This run is seen for the first time.
            Lifecycle::Unobserved | Lifecycle::Ended { .. } => true,
            Lifecycle::Recovering => false,
        }
    }

    /// Shows each unhealthy container that is still in its start period as one that has no health result yet.
    pub(super) fn defer_unhealthy_results(&mut self, now: MonotonicTime) {
        for index in 0..self.containers.len() {
            let is_in_start_period = self.is_in_start_period(now, &self.containers[index]);
            let container = &mut self.containers[index];
            let Some(health) = &mut container.health else { continue };
            let is_deferred = is_in_start_period && health.is_healthy == Some(false);
            if is_deferred {
                health.is_healthy = None;
            }
            self.container_records.entry(container.id.clone()).or_default().is_result_deferred = is_deferred;
        }
    }

    /// Whether the engine reports this container as unhealthy, but its start period is not over.
    pub(super) fn is_result_deferred(&self, container: &Container) -> bool {
        self.container_records.get(&container.id).is_some_and(|record| record.is_result_deferred)
    }

    /// Records which new services are running but not ready yet.
    pub(super) fn note_starting_services(&mut self, now: MonotonicTime) {
        let starting = self.all.iter().filter(|service| self.is_starting(now, service));
        let names: Vec<String> = starting.map(|service| service.name.clone()).collect();
        for name in names {
            self.service_record(&name).last_seen_starting = Some(now);
        }
    }

    fn is_starting(&self, now: MonotonicTime, service: &Service) -> bool {
        let name = &service.name;
        let Some(record) = self.service_records.get(name) else { return false };
        let is_unready = service.is_one_off
            || record.awaits_listener
            || self.awaits_own_check(name)
            || self.awaits_workload_check(name);
        is_unready && self.desired(name).any(|container| self.is_in_start_period(now, container))
    }

    /// Whether a service may have exited only because another service that started with it is not ready yet. Many
    /// projects rely on a restart policy for that instead of `depends_on`.
    pub(super) fn may_have_started_early(&self, now: MonotonicTime, service: &Service) -> bool {
        if service.restart.is_none() {
            return false;
        }
        // A service without a health check may give no sign that it is still starting.
        let has_just_begun = now.duration_since(self.began) < self.timing.start_period.unwrap_or(SETTLES_WITHIN);
        let may_be_the_cause = |other: &Service| {
            let Some(record) = self.service_records.get(&other.name) else { return false };
            let was_starting = record.last_seen_starting.is_some_and(|at| now.duration_since(at) < SETTLES_WITHIN);
            other.name != service.name && record.is_on_trial && record.failures == 0 && (has_just_begun || was_starting)
        };
        self.all.iter().any(may_be_the_cause)
    }
}
