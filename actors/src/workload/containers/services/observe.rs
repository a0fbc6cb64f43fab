//! Updates the services from the engine's list of containers, and finds the containers that must be removed.

use std::{collections::BTreeMap, time::Duration};

use postroad_core::time::MonotonicTime;

use super::{
    Phase, Services,
    records::{ContainerRecord, Disposition, Lifecycle},
};
use crate::ports::{
    engine::{Container, ContainerState},
    services::{ExitCause, Service},
};

/// The delay before retrying a rename whose name was taken.
const RENAME_PAUSE: Duration = Duration::from_secs(10);

impl Services {
    /// Processes the engine's list of containers. `causes` has the exit causes for [`Self::new_exits`], by container
    /// ID.
    pub(in super::super) fn observe(
        &mut self,
        now: MonotonicTime,
        containers: Vec<Container>,
        causes: &BTreeMap<String, ExitCause>,
    ) {
        let removed = self.removed_from(&containers);
        self.containers = containers;
        self.hide_interrupted_runs();
        self.update_container_records();
        if !self.may_decide() {
            return;
        }
        if self.phase == Phase::Resuming {
            self.accept_found_containers();
        }
        self.mark_outdated_as_old(now);
        // Mark obsolete containers before handling exits, so that the exit of an outdated container is not a failure.
        self.mark_obsolete();
        self.note_exit_causes(now, causes);
        self.note_removals(now, &removed, causes);
        self.resume_replaced(now);
        self.drop_ended_from_overlaps();
        self.clear_ended_stops();
        self.defer_unhealthy_results(now);
        self.note_starting_services(now);
        for container in self.containers.clone() {
            self.note_state(now, &container);
        }
        // Run this again. An adopted container that just exited may need replacing, along with its dependents.
        self.mark_obsolete();
        if self.phase == Phase::Replacing {
            self.finish_replacing();
        }
        self.advance_overlaps(now);
        self.note_failed_waits(now);
        self.repeat_failures(now);
        self.warn_of_foreign(now);
        if self.phase == Phase::Settling {
            self.finish_settling(now);
        }
    }

    /// Records that this adopted container was sealed, so that the engine cannot start it.
    pub(in super::super) fn note_sealed(&mut self, container: &str) {
        if let Some(record) = self.container_records.get_mut(container) {
            record.disposition.seal();
        }
        self.interrupted.remove(container);
    }

    /// Records that another container has this container's desired name.
    pub(in super::super) fn note_name_taken(&mut self, now: MonotonicTime, container: &str) {
        if let Some(record) = self.container_records.get_mut(container) {
            record.rename_at = Some(now.saturating_add(RENAME_PAUSE));
        }
    }

    /// Forgets the containers that are gone, and gives each new one a record.
    fn update_container_records(&mut self) {
        let containers = self.containers.clone();
        self.container_records.retain(|id, _| containers.iter().any(|container| container.id == *id));
        for container in &containers {
            let grace = self.service(&container.service).and_then(|service| service.grace);
            let mut new = self.first_record(container, &containers);
            if self.is_draining(container) {
                new.disposition.discard();
            }
            let record = self.container_records.entry(container.id.clone()).or_insert(new);
            record.grace = record.grace.or(grace);
            if matches!(record.lifecycle, Lifecycle::Ended { .. }) && record.run != container.run {
                record.lifecycle = Lifecycle::Unobserved;
            }
            record.run.clone_from(&container.run);
            if !container.wanted_name.is_empty() {
                self.project_name = Some(container.project.clone());
            }
        }
    }

    fn first_record(&self, container: &Container, all: &[Container]) -> ContainerRecord {
        if !self.is_original(container) {
            return ContainerRecord { settings: container.settings.clone(), ..ContainerRecord::default() };
        }
        let settings = self.adopted.get(&container.service).unwrap_or(&container.settings).clone();
        let had_ended = matches!(container.state, ContainerState::Exited { .. });
        let has_clone = all.iter().any(|other| other.service == container.service && !self.is_original(other));
        let is_replaced = self.replaced.contains(&container.id) || (had_ended && has_clone);
        let disposition = if is_replaced { Disposition::Obsolete } else { Disposition::Desired };
        ContainerRecord { settings, disposition, had_ended, ..ContainerRecord::default() }
    }

    /// Treats the containers of a rediscovered replica as up to date. Their settings digests cannot be compared,
    /// because the release that created the containers may compute digests differently.
    fn accept_found_containers(&mut self) {
        self.phase = if self.overlaps.is_empty() { Phase::Steady } else { Phase::Settling };
        for container in &self.containers {
            let Some(service) = self.all.iter().find(|service| service.name == container.service) else { continue };
            // A container that is waiting to start may be left over from a replica of another version.
            if self.is_old_container(container) || (self.is_lasting() && container.state == ContainerState::Created) {
                continue;
            }
            if let Some(record) = self.container_records.get_mut(&container.id) {
                record.settings.clone_from(&service.settings);
            }
        }
        // A replica from an earlier release has no notes, and creates all containers before it starts any. Once any
        // container has started, a one-off service without a container must therefore have finished earlier.
        let has_started = self.containers.iter().any(|container| container.state != ContainerState::Created);
        if !has_started || !self.missing_notes() {
            return;
        }
        for service in &self.all {
            let has_container = self.containers.iter().any(|container| container.service == service.name);
            if !service.is_one_off || has_container {
                continue;
            }
            self.service_records.entry(service.name.clone()).or_default().progress.assume_done();
            self.finished.insert(service.name.clone(), vec![service.work.clone()]);
        }
    }

    /// Moves from `Replacing` to `Settling` once all outdated containers are gone and all new containers exist.
    fn finish_replacing(&mut self) {
        let is_any_left = self.containers.iter().any(|container| self.has_name_conflict(container));
        // A container that is waiting for its backoff to end also counts as missing.
        let is_any_missing = self.due_creation(MonotonicTime::NEVER).is_some();
        if !is_any_left && !is_any_missing {
            self.phase = Phase::Settling;
            self.news.is_renewed = true;
        }
    }

    /// Moves from `Settling` to `Steady` once each service on trial has either succeeded or failed.
    fn finish_settling(&mut self, now: MonotonicTime) {
        if self.unsettled(now).is_none() {
            self.phase = Phase::Steady;
        }
    }

    /// Discards the containers that must be removed. It handles one at a time, because each affects the decision for
    /// the others.
    pub(super) fn mark_obsolete(&mut self) {
        while let Some(id) = self.next_to_discard() {
            self.container_records.entry(id).or_default().disposition.discard();
        }
    }

    fn next_to_discard(&self) -> Option<String> {
        let container =
            self.containers.iter().find(|container| self.is_desired(container) && self.must_be_removed(container))?;
        Some(container.id.clone())
    }

    fn must_be_removed(&self, container: &Container) -> bool {
        let Some(service) = self.service(&container.service) else { return true };
        let is_surplus = self.desired(&service.name).skip(service.scale).any(|other| other.id == container.id);
        let has_other_gate = !self.is_original(container) && container.lasting_gate != self.lasting_gate;
        if self.is_outdated(container, service) || is_surplus || has_other_gate {
            return true;
        }
        if self.phase == Phase::Leaving {
            return !self.is_original(container);
        }
        self.containers
            .iter()
            .any(|other| self.is_being_replaced(other) && self.is_replaced_with_dependency(service, other))
    }

    pub(super) fn is_outdated(&self, container: &Container, service: &Service) -> bool {
        self.container_records.get(&container.id).is_none_or(|record| record.settings != service.settings)
    }

    /// Whether `service` must be replaced because its dependency `other` is being replaced. That causes downtime, so it
    /// is skipped if the dependency has a zero-downtime update (an overlap). It is also skipped if the dependency is a
    /// one-off and `service` uses overlaps.
    fn is_replaced_with_dependency(&self, service: &Service, other: &Container) -> bool {
        if !service.follows.contains(&other.service) || self.overlaps.contains_key(&other.service) {
            return false;
        }
        let overlaps = self.should_overlap(service) || self.overlaps.contains_key(&service.name);
        !overlaps || self.service(&other.service).is_none_or(|followed| !followed.is_one_off)
    }

    fn is_being_replaced(&self, container: &Container) -> bool {
        let had_ended = self.container_records.get(&container.id).is_some_and(|record| record.had_ended);
        self.has_name_conflict(container) && !had_ended
    }
}
