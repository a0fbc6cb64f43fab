//! Chooses the next step for the containers of a project. The first applicable step wins:
//!
//! 1. Announce the services' addresses to the containers, if an overlap changed them.
//! 2. Stop the containers that are obsolete and drained, or that must restart.
//! 3. Remove the obsolete containers that Postroad created, and then seal each obsolete adopted container.
//! 4. Create the missing containers.
//! 5. Rename the new containers to the names that Compose would give them.
//! 6. Start the containers whose dependencies are met, unless a foreign container of the same service may run.
//! 7. Sleep until a backoff or timeout expires.

use std::{collections::BTreeSet, time::Duration};

use postroad_core::{collect::Collect, time::MonotonicTime};

use super::{GRACE_DEFAULT, Phase, Services, Step, is_missing_name, may_run, records::Lifecycle};
use crate::ports::{
    engine::{Container, ContainerState},
    services::Part,
};

/// How often the new containers of an update are polled. No event signals that a container has started listening.
const POLL_INTERVAL: Duration = Duration::from_secs(1);

impl Services {
    pub(in super::super) fn next_step(&self, now: MonotonicTime) -> Step {
        if !self.may_decide() || self.phase == Phase::Resuming {
            return Step::Rest(MonotonicTime::NEVER);
        }
        if let Some(announcement) = self.due_announcement() {
            return Step::Announce(announcement);
        }
        if let Some(step) = self.due_stop(now) {
            return step;
        }
        if let Some(step) = self.due_removal() {
            return step;
        }
        if self.phase == Phase::Leaving {
            return Step::Rest(MonotonicTime::NEVER);
        }
        if let Some(step) = self.due_creation(now) {
            return step;
        }
        if let Some(step) = self.due_rename(now) {
            return step;
        }
        if let Some(step) = self.due_start(now) {
            return step;
        }
        Step::Rest(self.wake_at(now))
    }

    /// The next containers to stop. Dependents are stopped before their dependencies.
    fn due_stop(&self, now: MonotonicTime) -> Option<Step> {
        let due: Vec<&Container> = self.containers.iter().filter(|container| self.must_stop(now, container)).collect();
        if due.is_empty() {
            return None;
        }
        let needed: BTreeSet<String> =
            due.iter().flat_map(|container| self.dependencies(&container.service)).collect_set();
        let mut first = due.clone();
        first.retain(|container| !needed.contains(&container.service));
        if first.is_empty() {
            // The dependencies form a cycle. Compose rejects that, but a definition may come from a compromised host.
            first = due;
        }
        let mut stops = Vec::new();
        for container in first {
            let grace = self.container_records.get(&container.id).and_then(|record| record.grace);
            stops.push((container.id.clone(), grace.unwrap_or(GRACE_DEFAULT)));
        }
        Some(Step::Stop(stops))
    }

    fn must_stop(&self, now: MonotonicTime, container: &Container) -> bool {
        if !may_run(container) {
            return false;
        }
        if self.is_desired(container) {
            return self.lifecycle(container) == Lifecycle::Recovering
                || self.are_old_containers_stopped(&container.service);
        }
        self.has_name_conflict(container) && self.has_drained(now, container)
    }

    fn due_removal(&self) -> Option<Step> {
        let due = self.containers.iter().filter(|container| self.has_name_conflict(container) && !may_run(container));
        let ids = due.map(|container| container.id.clone());
        let (originals, clones): (Vec<String>, Vec<String>) = ids.partition(|id| self.originals.contains(id));
        if !clones.is_empty() {
            return Some(Step::Remove(clones));
        }
        originals.into_iter().next().map(Step::Seal)
    }

    pub(super) fn due_creation(&self, now: MonotonicTime) -> Option<Step> {
        let mut part =
            Part { project: self.project_name.clone(), is_deploying: self.timing.is_deploying, ..Part::default() };
        for service in &self.all {
            let name = &service.name;
            let is_due = self.service_records.get(name).is_some_and(|record| {
                (!record.progress.is_done() || record.may_get_idle_container) && now >= record.not_before
            });
            let lacking = service.scale.saturating_sub(self.desired(name).count());
            // Wait until obsolete containers are gone, so that a service never has containers of three versions.
            if is_due && lacking > 0 && !self.is_outgoing(name) && !self.stays_removed(now, name) {
                let originals = self.desired(name).filter(|container| self.is_original(container)).count();
                part.counts.insert(name.clone(), service.scale - originals);
                let is_free = |number: &u32| self.desired(name).all(|container| container.number != *number);
                part.numbers.insert(name.clone(), (1..=u32::MAX).filter(is_free).take(lacking).collect());
            } else if let Some(container) = self.desired(name).chain(self.old_containers(name)).next() {
                part.others.insert(name.clone(), container.id.clone());
            }
        }
        if part.counts.is_empty() { None } else { Some(Step::Create(part)) }
    }

    fn due_rename(&self, now: MonotonicTime) -> Option<Step> {
        let mut due = Vec::new();
        for container in &self.containers {
            let is_due = is_missing_name(container) && self.rename_at(container).is_none_or(|at| now >= at);
            if is_due && self.is_desired(container) && !self.has_other_version(&container.service) {
                due.push(container.clone());
            }
        }
        if due.is_empty() { None } else { Some(Step::Rename(due)) }
    }

    /// When to retry renaming a container whose desired name was taken.
    pub(super) fn rename_at(&self, container: &Container) -> Option<MonotonicTime> {
        if container.name == container.wanted_name {
            return None;
        }
        self.container_records.get(&container.id)?.rename_at
    }

    fn due_start(&self, now: MonotonicTime) -> Option<Step> {
        let due = self.containers.iter().filter(|container| self.may_start(now, container));
        let ids: Vec<String> = due.map(|container| container.id.clone()).collect();
        if ids.is_empty() { None } else { Some(Step::Start(ids)) }
    }

    fn may_start(&self, now: MonotonicTime, container: &Container) -> bool {
        let Some(service) = self.service(&container.service) else { return false };
        let Some(record) = self.service_records.get(&container.service) else { return false };
        if !self.is_desired(container) || now < record.not_before || self.foreign.may_run(&service.name) {
            return false;
        }
        match container.state {
            ContainerState::Created if record.progress.is_done() || self.stopped.contains_key(&service.name) => false,
            ContainerState::Created => record.progress.has_started() || self.blocker(now, service).is_none(),
            ContainerState::Exited { .. } => self.lifecycle(container) == Lifecycle::Ended { restarts: true },
            ContainerState::Running { .. } | ContainerState::Other(_) => false,
        }
    }

    /// The next time at which a step becomes due without any event.
    pub(super) fn wake_at(&self, now: MonotonicTime) -> MonotonicTime {
        let limits = self.containers.iter().filter_map(|container| self.time_limit(container));
        let limits = limits.chain(self.foreign_deadlines(now)).chain(self.recreate_at());
        let backoff = self.service_records.values().map(|record| record.not_before);
        let renames = self.containers.iter().filter_map(|container| self.rename_at(container));
        let earliest =
            limits.chain(backoff).chain(renames).filter(|at| *at > now).min().unwrap_or(MonotonicTime::NEVER);
        let is_polling = self.has_overlaps() || self.phase == Phase::Settling;
        if is_polling { earliest.min(now.saturating_add(POLL_INTERVAL)) } else { earliest }
    }

    /// When a container's current state times out.
    fn time_limit(&self, container: &Container) -> Option<MonotonicTime> {
        match self.lifecycle(container) {
            // At this time, the wait for its dependencies times out.
            Lifecycle::Unobserved => Some(self.began.saturating_add(self.order_limit())),
            Lifecycle::Running(uptime) if self.is_result_deferred(container) => {
                Some(uptime.since.saturating_add(self.start_period()))
            }
            Lifecycle::Running(uptime) => {
                if let Some(since) = uptime.unhealthy_since {
                    // At this time, it has been unhealthy for too long and must be restarted.
                    return Some(since.saturating_add(self.timing.patience));
                }
                // If its service has a fault, the fault is cleared once the container has run steadily.
                let record = self.service_records.get(&container.service)?;
                record.fault.is_some().then_some(uptime.steady_from())
            }
            Lifecycle::Recovering | Lifecycle::Ended { .. } => None,
        }
    }
}
