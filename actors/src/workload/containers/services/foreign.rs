//! Decides how the services react to *foreign* containers, which someone else created for them. A service does not
//! start while one of its foreign containers is running or can be started.
//!
//! Compose stops a container both to replace it and to take the project down. The service should stay stopped only in
//! the second case, so it is started again after a manual stop in these cases:
//!
//! | what happened | what the user ran |
//! |---|---|
//! | A foreign container appeared just before the stop. | `up` or `create` with changed files |
//! | The container was removed right after its stop, and the service has another. | `up` with a leftover container |
//! | Someone started a foreign container, or tried to. | `up` after `stop` or `down` |
//!
//! The last case applies only to the services that the command included. `up db` does not start the application.

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::Arc,
    time::Duration,
};

use postroad_core::{collect::Collect, time::MonotonicTime};

use super::{GRACE_DEFAULT, Services, records::Progress};
use crate::ports::{
    engine::ContainerPlan,
    foreign::{ForeignContainer, ForeignQuery, ForeignState},
};

/// The longest expected delay between two steps of one Compose command, in addition to a stop timeout.
const COMPOSE_STEP_MAX: Duration = Duration::from_secs(5);

/// The longest expected delay between Compose creating a container and starting the first container of that command.
const COMPOSE_START_MAX: Duration = Duration::from_mins(1);

/// How long a service stays stopped after Compose appears to replace it. If the command was really
/// `docker compose down`, it has removed the foreign containers by then, and the service is not restarted.
const RESUME_DELAY: Duration = Duration::from_secs(2);

/// The polling interval for changes that the engine emits no event for: a failed start, or a container that can now be
/// blocked.
const POLL_INTERVAL: Duration = Duration::from_secs(2);

/// How long a removed container is reported. The report expires because no user action would clear it.
const REMOVED_SHOWN_FOR: Duration = Duration::from_mins(15);

/// The longest container name that fits in a report. A longer name is replaced by the short container ID.
const NAME_BYTES_MAX: usize = 48;
const SHORT_ID: usize = 12;

#[derive(Debug, Default)]
pub(super) struct Foreign {
    /// The containers at the latest check. `None` before the first check.
    listed: Option<Vec<ForeignContainer>>,
    /// The latest container of each service that was removed instead of blocked, and when.
    removed: BTreeMap<String, (ForeignContainer, MonotonicTime)>,
    /// When each running service last got a new foreign container.
    appeared_at: BTreeMap<String, MonotonicTime>,
    /// When each stopped service last got a new foreign container.
    created_at: BTreeMap<String, MonotonicTime>,
    /// When each service was last stopped manually.
    stopped_at: BTreeMap<String, MonotonicTime>,
    /// When each service that Compose is replacing starts again.
    resume_at: BTreeMap<String, MonotonicTime>,
}

impl Foreign {
    fn all(&self) -> impl Iterator<Item = &ForeignContainer> {
        self.listed.iter().flatten()
    }

    fn of<'a>(&'a self, service: &'a str) -> impl Iterator<Item = &'a ForeignContainer> {
        self.all().filter(move |container| container.service == service)
    }

    /// Whether a foreign container of this service is running or can be started.
    pub(super) fn may_run(&self, service: &str) -> bool {
        self.of(service).any(|container| container.state != ForeignState::Blocked)
    }

    fn warning(&self, now: MonotonicTime, service: &str) -> Option<String> {
        let mut shown =
            self.of(service).filter(|container| !container.is_adopted || container.state != ForeignState::Blocked);
        if let Some(ForeignContainer { id, name, state, .. }) = shown.next() {
            let name = if name.len() <= NAME_BYTES_MAX { name } else { id.get(..SHORT_ID).unwrap_or(id) };
            return Some(if *state == ForeignState::Blocked {
                format!("delete, with its files, a container that Postroad did not create: docker rm {name}")
            } else {
                format!("Postroad did not create the container {name}, and has not blocked it yet")
            });
        }
        let (container, at) = self.removed.get(service)?;
        let ForeignState::Removed { image } = &container.state else { return None };
        (now.duration_since(*at) < REMOVED_SHOWN_FOR)
            .then(|| format!("a container that Postroad did not create was saved as {image} and removed"))
    }
}

impl Services {
    pub(in super::super) fn foreign_query(&self, plan: Arc<ContainerPlan>) -> ForeignQuery {
        let one_offs = self.all.iter().filter(|service| service.is_one_off).map(|service| service.name.clone());
        ForeignQuery { plan, is_project: true, project: self.project_name.clone(), one_offs: one_offs.collect_set() }
    }

    /// Processes the engine's list of foreign containers, and returns whether it has changed.
    pub(in super::super) fn note_foreign(&mut self, now: MonotonicTime, listed: &[ForeignContainer]) -> bool {
        let before = self.foreign.listed.replace(listed.to_vec());
        let mut started = Vec::new();
        for container in listed {
            let known = before.iter().flatten().find(|known| known.id == container.id);
            if known == Some(container) {
                continue;
            }
            // A failed start in the first list may be arbitrarily old, so it does not count as a new attempt.
            let has_new_failure = container.has_failed_start && known.is_none_or(|known| !known.has_failed_start);
            if container.state == ForeignState::Running || (has_new_failure && before.is_some()) {
                started.push(container);
            }
            if before.is_some() && known.is_none() {
                if !self.stopped.contains_key(&container.service) {
                    self.foreign.appeared_at.insert(container.service.clone(), now);
                } else if !container.is_adopted {
                    self.foreign.created_at.insert(container.service.clone(), now);
                }
            }
            // A blocked container releases its name, so retry any pending rename of our containers immediately.
            for own in self.containers.iter().filter(|own| own.service == container.service) {
                if let Some(record) = self.container_records.get_mut(&own.id) {
                    record.rename_at = None;
                }
            }
        }
        if !started.is_empty() {
            self.clear_stops_for_start(now, &started);
        }
        before.unwrap_or_default() != listed
    }

    /// Clears the stops of the services that a Compose command was starting when it tried to start these containers.
    fn clear_stops_for_start(&mut self, now: MonotonicTime, started: &[&ForeignContainer]) {
        let created = started.iter().filter(|container| !container.is_adopted);
        let attempted: BTreeSet<String> = created.map(|container| container.service.clone()).collect_set();
        let mut included = attempted.clone();
        // Compose creates all containers before it starts any, and aborts at its first error. It may therefore not have
        // reached the other services that it created containers for, or their dependencies.
        for (name, at) in std::mem::take(&mut self.foreign.created_at) {
            if now.duration_since(at) <= COMPOSE_START_MAX && !attempted.contains(&name) {
                included.extend(self.dependencies(&name));
                included.insert(name);
            }
        }
        for name in included {
            self.clear_stop(&name);
        }
    }

    pub(in super::super) fn note_foreign_removed(&mut self, now: MonotonicTime, container: ForeignContainer) {
        self.foreign.removed.insert(container.service.clone(), (container, now));
    }

    /// Records that someone stopped a container of this service.
    pub(super) fn note_manual_stop(&mut self, now: MonotonicTime, service: &str) {
        self.foreign.stopped_at.insert(service.to_owned(), now);
        self.foreign.created_at.remove(service);
        let appeared_at = self.foreign.appeared_at.remove(service);
        if appeared_at.is_some_and(|at| now.duration_since(at) <= self.replacement_time(service)) {
            self.foreign.resume_at.insert(service.to_owned(), now.saturating_add(RESUME_DELAY));
        }
    }

    /// Records that someone removed a container of a stopped service.
    pub(super) fn note_manual_removal(&mut self, now: MonotonicTime, service: &str) {
        if self.foreign.stopped_at.remove(service).is_some_and(|at| now.duration_since(at) <= COMPOSE_STEP_MAX) {
            self.foreign.resume_at.insert(service.to_owned(), now.saturating_add(RESUME_DELAY));
        }
    }

    /// How long Compose may take from creating a replacement to the exit of the service's container.
    fn replacement_time(&self, service: &str) -> Duration {
        let grace = self.service(service).and_then(|service| service.grace);
        grace.unwrap_or(GRACE_DEFAULT).saturating_add(COMPOSE_STEP_MAX)
    }

    /// Restarts the services that Compose stopped only in order to replace their containers.
    pub(super) fn resume_replaced(&mut self, now: MonotonicTime) {
        for (name, at) in self.foreign.resume_at.clone() {
            if now < at {
                continue;
            }
            self.foreign.resume_at.remove(&name);
            let window = self.replacement_time(&name).saturating_add(RESUME_DELAY);
            let was_removed = self.foreign.removed.get(&name).is_some_and(|(_, at)| now.duration_since(*at) <= window);
            // Compose may also have kept a sealed adopted container and removed our clone, without creating anything.
            let has_sealed =
                self.containers.iter().any(|own| own.service == name && self.is_original(own) && !self.is_desired(own));
            if was_removed || has_sealed || self.foreign.of(&name).next().is_some() {
                self.clear_stop(&name);
            }
        }
    }

    /// Updates the warnings in the services' reports.
    pub(super) fn warn_of_foreign(&mut self, now: MonotonicTime) {
        for (name, record) in &mut self.service_records {
            // Hide the warning while the service starts, unless the foreign container blocks the start. A service with
            // a warning does not count as starting, so a deploy would not wait for it.
            let is_starting = record.progress == Progress::Unstarted && !self.stopped.contains_key(name);
            let is_shown = !is_starting || self.foreign.may_run(name);
            record.foreign_warning = if is_shown { self.foreign.warning(now, name) } else { None };
        }
    }

    /// The times at which the loop must check the foreign containers again, even if no event arrives.
    pub(super) fn foreign_deadlines(&self, now: MonotonicTime) -> impl Iterator<Item = MonotonicTime> {
        let is_polled = self.foreign.all().any(|container| {
            container.state != ForeignState::Blocked || (!container.is_adopted && !self.stopped.is_empty())
        });
        let expiries = self.foreign.removed.values().map(|(_, at)| at.saturating_add(REMOVED_SHOWN_FOR));
        self.foreign
            .resume_at
            .values()
            .copied()
            .chain(expiries)
            .chain(is_polled.then(|| now.saturating_add(POLL_INTERVAL)))
    }
}
