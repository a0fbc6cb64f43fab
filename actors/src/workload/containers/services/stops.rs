//! Tracks interrupted container runs, and services that must stay stopped.
//!
//! A run is *interrupted* if Postroad, a person or a shutdown stopped it. Its exit status then says nothing about the
//! service, so the container counts as never started, and the rules for a first start apply to it.
//!
//! | a service stays stopped after | until |
//! |---|---|
//! | `docker stop` or `docker kill` | it is started or changed; with the policy `always`, also until a shutdown |
//! | a shutdown, with the policy `no` | it is started or changed |
//!
//! `docker compose down` stops each container before it removes it, and so counts as a stop. `docker rm --force` does
//! not. If Compose stops a container only to replace it, the service is started again (see `foreign`).
//!
//! During an overlap, the old containers have the names that the user knows. Stopping them therefore also stops the new
//! containers, until one of the old containers is started again.
//!
//! Both kinds of stop are also cleared when a replica ends, if the node told it to stop or its containers are not
//! persistent (see `notes`).

use std::{collections::BTreeMap, time::Duration};

use postroad_cluster::workload::report::ServiceReport;
use postroad_core::time::MonotonicTime;

use super::{
    Services, Step, may_run,
    records::{Disposition, Lifecycle},
};
use crate::ports::{
    engine::{Container, ContainerState},
    services::{ExitCause, RestartPolicy, Stopped},
};

/// How long to wait before recreating the removed container of a stopped service. If `docker compose down` is running,
/// it removes the next service within this time, even if that service takes the default stop timeout.
const RECREATE_DELAY: Duration = Duration::from_secs(15);

pub(super) const fn has_exited(container: &Container) -> bool {
    matches!(container.state, ContainerState::Exited { .. })
}

impl Services {
    /// The containers in a fresh list whose exit causes must be fetched from the engine before [`Self::observe`].
    pub(in super::super) fn new_exits(&self, containers: &[Container]) -> Vec<Container> {
        if !self.may_decide() {
            return Vec::new();
        }
        let is_new = |container: &&Container| {
            let record = self.container_records.get(&container.id);
            let is_known = record.is_some_and(|record| {
                matches!(record.lifecycle, Lifecycle::Ended { .. }) && record.run == container.run
            });
            has_exited(container)
                && self.disposition(container) == Disposition::Desired
                && !is_known
                && !self.is_interrupted(container)
        };
        let mut exits: Vec<Container> = containers.iter().filter(is_new).cloned().collect();
        let was_running = |container: &Container| {
            matches!(self.lifecycle(container), Lifecycle::Running(_)) && !self.is_interrupted(container)
        };
        exits.extend(self.removed_from(containers).into_iter().filter(was_running));
        exits
    }

    /// The desired containers that are missing from a fresh list.
    pub(super) fn removed_from(&self, containers: &[Container]) -> Vec<Container> {
        let is_removed = |known: &&Container| {
            self.disposition(known) == Disposition::Desired
                && containers.iter().all(|container| container.id != known.id)
        };
        self.containers.iter().filter(is_removed).cloned().collect()
    }

    /// Processes the containers that someone removed. Their exits may not have been seen.
    pub(super) fn note_removals(
        &mut self,
        now: MonotonicTime,
        removed: &[Container],
        causes: &BTreeMap<String, ExitCause>,
    ) {
        for Container { id, service, .. } in removed {
            if causes.get(id) == Some(&ExitCause::Manual) {
                self.news.has_main_ended |= self.is_main(service) && !self.desired(service).any(may_run);
                self.keep_stopped(service, true);
                self.note_manual_stop(now, service);
            }
            if self.stopped.contains_key(service) {
                self.removed_at = Some(now);
                self.note_manual_removal(now, service);
            }
        }
    }

    /// Whether to hold off recreating the removed container of a manually stopped service. After a prune, the container
    /// is recreated so that `docker start` works. After `docker compose down` it is not, because creating a container
    /// may write to an empty volume.
    pub(super) fn stays_removed(&self, now: MonotonicTime, service: &str) -> bool {
        let is_removed = self.stopped.get(service).is_some_and(|stopped| stopped.is_by_hand)
            && self.desired(service).chain(self.old_containers(service)).next().is_none();
        is_removed && (self.recreate_at().is_some_and(|at| now < at) || !self.containers.iter().any(may_run))
    }

    pub(super) fn recreate_at(&self) -> Option<MonotonicTime> {
        self.removed_at.map(|at| at.saturating_add(RECREATE_DELAY))
    }

    /// Records what a step is about to do, because the engine cannot distinguish our stop of a container from a manual
    /// stop.
    pub(in super::super) fn note_step(&mut self, step: &Step) {
        self.is_reloading = matches!(step, Step::Announce(announcement) if !announcement.reloaded.is_empty());
        let Step::Stop(stops) = step else { return };
        for container in &self.containers {
            if stops.iter().any(|(id, _)| *id == container.id) {
                self.interrupted.insert(container.id.clone(), container.run.clone());
            }
        }
    }

    /// Allows a stopped service to start again.
    pub(in super::super) fn clear_stop(&mut self, service: &str) {
        self.stopped.remove(service);
    }

    /// Lets a deploy start all services of a project that was taken down, as `docker compose up` would. Otherwise, only
    /// the changed services would run.
    pub(super) fn clear_stops_for_deploy(&mut self) {
        if self.timing.is_deploying && !self.containers.iter().any(may_run) {
            self.stopped.retain(|_, stopped| !stopped.is_by_hand);
        }
    }

    fn is_interrupted(&self, container: &Container) -> bool {
        self.interrupted.get(&container.id) == Some(&container.run)
    }

    /// Treats containers whose runs were interrupted as never started, and forgets earlier runs.
    pub(super) fn hide_interrupted_runs(&mut self) {
        let containers = &mut self.containers;
        self.interrupted
            .retain(|id, run| containers.iter().any(|container| container.id == *id && container.run == *run));
        for container in containers {
            if has_exited(container) && self.interrupted.contains_key(&container.id) {
                container.state = ContainerState::Created;
                container.health = None;
            }
        }
    }

    pub(super) fn note_exit_causes(&mut self, now: MonotonicTime, causes: &BTreeMap<String, ExitCause>) {
        for container in self.containers.clone() {
            let cause = causes.get(&container.id).copied().unwrap_or_default();
            if cause == ExitCause::Manual && self.is_old_container(&container) {
                self.keep_old_stopped(&container);
                self.note_manual_stop(now, &container.service);
            }
            if cause == ExitCause::Own || !self.is_desired(&container) {
                continue;
            }
            self.interrupted.insert(container.id.clone(), container.run.clone());
            if self.is_main(&container.service) && self.desired(&container.service).all(|other| other.pid().is_none()) {
                self.news.has_main_ended = true;
            }
            if cause == ExitCause::Manual {
                self.keep_stopped(&container.service, true);
                self.note_manual_stop(now, &container.service);
            } else {
                self.note_shutdown();
                self.keep_stopped_by_policy(&container.service);
            }
        }
        self.hide_interrupted_runs();
    }

    /// Records that the engine or the host restarted. Docker then starts a container with the policy `always`, even if
    /// it was stopped manually.
    pub(super) fn note_shutdown(&mut self) {
        for service in &self.all {
            if service.restart == Some(RestartPolicy::Always) {
                self.stopped.remove(&service.name);
            }
        }
    }

    /// Keeps a service with the policy `no` stopped after a shutdown, unless the project cannot start without it.
    pub(super) fn keep_stopped_by_policy(&mut self, name: &str) {
        let has_policy_no = self.service(name).is_some_and(|service| service.restart == Some(RestartPolicy::No));
        let is_needed = self.all.iter().flat_map(|other| &other.needs).any(|need| need.service == name);
        let is_done = self.service_records.get(name).is_some_and(|record| record.progress.is_done());
        if has_policy_no && !is_needed && !is_done && !self.is_main(name) && !self.stopped.contains_key(name) {
            self.keep_stopped(name, false);
        }
    }

    fn keep_stopped(&mut self, name: &str, is_by_hand: bool) {
        let Some(service) = self.service(name) else { return };
        let stopped = Stopped { settings: service.settings.clone(), is_by_hand };
        self.stopped.insert(name.to_owned(), stopped);
    }

    /// Records a manual stop of an old container during an overlap. The stop is stored with the old settings, so it
    /// survives a rollback and is cleared when that container is started again.
    fn keep_old_stopped(&mut self, container: &Container) {
        self.interrupted.insert(container.id.clone(), container.run.clone());
        let Some(record) = self.container_records.get(&container.id) else { return };
        let stopped = Stopped { settings: record.settings.clone(), is_by_hand: true };
        self.stopped.entry(container.service.clone()).or_insert(stopped);
    }

    /// Clears the stops of services that have changed, or whose containers have all been started since.
    pub(super) fn clear_ended_stops(&mut self) {
        for (name, stopped) in self.stopped.clone() {
            let started = self.desired(&name).filter(|container| container.state != ContainerState::Created).count();
            let holds = self
                .service(&name)
                .is_some_and(|service| service.settings == stopped.settings && started < service.scale);
            if !holds && !self.are_old_containers_stopped(&name) {
                self.stopped.remove(&name);
            }
        }
    }

    /// The first manually stopped service.
    pub(super) fn stopped_manually(&self) -> Option<String> {
        self.stopped.iter().find(|(_, stopped)| stopped.is_by_hand).map(|(name, _)| name.clone())
    }

    /// Why a service stays stopped, and how to start it.
    pub(super) fn why_stopped(&self, name: &str) -> Option<String> {
        let reason = if self.stopped.get(name)?.is_by_hand {
            ServiceReport::WAS_STOPPED
        } else {
            "stays stopped after a shutdown (restart policy: no)"
        };
        Some(match self.old_containers(name).chain(self.desired(name)).find(|container| container.pid().is_none()) {
            Some(container) => format!("the service {name} {reason}; to start it: docker start {}", container.name),
            None => format!("the service {name} {reason}; to start it: postroad workload restart {}", self.workload),
        })
    }
}
