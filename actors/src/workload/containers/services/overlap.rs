//! Zero-downtime updates, in which a service's new containers start alongside its old containers (AV-15). Such a
//! service has an [`Overlap`] from the update until all its containers run the same version and have their final names.
//!
//! | Event | Effect |
//! |---|---|
//! | An update starts | The healthy containers become the *old* containers (`Overlap::former`), and keep serving. |
//! | The new containers are ready | Traffic switches to them, and the old containers stand by (`switch`). |
//! | The trial ends | The old containers drain, and are then removed like any outdated container. |
//! | A rollback starts | The old containers become current again, and the new containers drain. |
//! | Another update starts | The old containers serve again, and the unproven new containers drain. |
//! | An old container exits | It is removed, and the service is down until a new container is ready. |
//!
//! - `listeners`: waits for a replaced server to listen again, and recovers Unix sockets that an overlap has broken
//! - `spread`: load-balances across the active containers

mod listeners;
mod spread;

use std::{collections::BTreeSet, mem::take};

use postroad_cluster::workload::report::OverlapStage;
use postroad_core::{collect::Collect, time::MonotonicTime};

use super::{
    Phase, Services, is_missing_name, may_run,
    records::{Lifecycle, Progress},
    stops::has_exited,
};
use crate::ports::{
    engine::Container,
    services::{Overlap, Service},
};

/// Selects among a service's containers while it has containers of two versions.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(in super::super) enum Choice {
    /// The containers that get the connections.
    Active,
    /// The containers that get a connection if the active containers refuse it.
    Standby,
    /// The containers of the current version, which health checks target.
    Newest,
}

fn old_serves(overlap: &Overlap) -> bool {
    !overlap.former.is_empty() && !overlap.is_switched
}

impl Services {
    /// Whether the container with this service and ID matches `choice`.
    pub(in super::super) fn is_chosen(&self, choice: Choice, service: &str, id: &str) -> bool {
        let Some(overlap) = self.overlaps.get(service) else { return choice != Choice::Standby };
        let is_old_container = overlap.former.contains(id);
        match choice {
            Choice::Active if old_serves(overlap) => is_old_container,
            Choice::Active | Choice::Newest => !is_old_container && !overlap.draining.contains(id),
            Choice::Standby => is_old_container && overlap.is_switched,
        }
    }

    pub(in super::super) fn has_overlaps(&self) -> bool {
        !self.overlaps.is_empty()
    }

    /// Whether the old containers of a service get its connections.
    pub(in super::super) fn is_served_by_old_containers(&self, service: &str) -> bool {
        self.overlaps.get(service).is_some_and(old_serves)
    }

    /// Whether the main service is in an overlap and has containers that are serving. `named` is used as the name of
    /// the main service if there is no plan yet.
    pub(in super::super) fn is_serving_during_update(&self, named: &str) -> bool {
        let main = self.main.as_deref().unwrap_or(named);
        self.is_switched(main) || (self.has_old_containers(main) && !self.are_old_containers_stopped(main))
    }

    pub(in super::super) const fn generation(&self) -> Option<u64> {
        if self.is_reloading { None } else { Some(self.generation) }
    }

    pub(super) fn overlap_stage(&self) -> Option<OverlapStage> {
        if self.overlaps.values().any(old_serves) {
            return Some(OverlapStage::OldServes);
        }
        if self.has_overlaps() { Some(OverlapStage::NewServes) } else { None }
    }

    /// The suffix for a service's state in its report.
    pub(super) fn overlap_clause(&self, service: &str) -> &'static str {
        match self.overlaps.get(service) {
            None => "",
            Some(_) if self.are_old_containers_stopped(service) => "",
            Some(overlap) if old_serves(overlap) => "; its old container is serving",
            Some(overlap) if !overlap.former.is_empty() => "; its old container is the fallback",
            Some(_) => "; its other container is being stopped",
        }
    }

    /// Whether the current version starts this service alongside its old containers.
    pub(super) fn should_overlap(&self, service: &Service) -> bool {
        let available = &self.rules.available;
        let is_available = available.contains(&service.name) || (self.is_main(&service.name) && available.contains(""));
        self.rules.is_allowed && service.scale > 0 && (service.starts_first || (service.may_overlap && is_available))
    }

    pub(super) fn is_switched(&self, service: &str) -> bool {
        self.overlaps.get(service).is_some_and(|overlap| overlap.is_switched)
    }

    pub(super) fn has_old_containers(&self, service: &str) -> bool {
        self.overlaps.get(service).is_some_and(|overlap| !overlap.former.is_empty())
    }

    /// Whether a service has old or draining containers, which may hold the names that the desired containers need.
    pub(super) fn has_other_version(&self, service: &str) -> bool {
        self.has_old_containers(service)
            || self.overlaps.get(service).is_some_and(|overlap| !overlap.draining.is_empty())
    }

    pub(super) fn is_old_container(&self, container: &Container) -> bool {
        self.overlaps.get(&container.service).is_some_and(|overlap| overlap.former.contains(&container.id))
    }

    pub(super) fn old_containers<'a>(&'a self, service: &'a str) -> impl Iterator<Item = &'a Container> {
        self.containers.iter().filter(move |container| container.service == service && self.is_old_container(container))
    }

    /// Whether someone manually stopped all old containers of a service. An old container that is not running must have
    /// been stopped manually, because any other exit removes it from the overlap.
    pub(super) fn are_old_containers_stopped(&self, service: &str) -> bool {
        self.old_containers(service).next().is_some() && !self.old_containers(service).any(may_run)
    }

    pub(super) fn is_draining(&self, container: &Container) -> bool {
        self.overlaps.get(&container.service).is_some_and(|overlap| overlap.draining.contains(&container.id))
    }

    /// Whether a container's drain period is over. The period is not cut short when the node's own connections have
    /// closed, because the node cannot see connections from other services. It is skipped if the container has taken
    /// over a Unix socket path from the desired containers, because it would keep getting new connections.
    pub(super) fn has_drained(&self, now: MonotonicTime, container: &Container) -> bool {
        let Some(overlap) = self.overlaps.get(&container.service) else { return true };
        !self.is_draining(container)
            || now.duration_since(overlap.since) >= self.rules.drain
            || !self.cut_off_containers(&container.service).is_empty()
    }

    /// Switches a service's connections to its desired containers, or back to its old containers.
    pub(super) fn switch(&mut self, now: MonotonicTime, service: &str, is_switched: bool) {
        let overlap = self.overlaps.entry(service.to_owned()).or_default();
        overlap.is_switched = is_switched;
        overlap.since = now;
        self.generation += 1;
    }

    /// Decides which outdated containers keep running for now. The others are left to `mark_obsolete`.
    pub(super) fn mark_outdated_as_old(&mut self, now: MonotonicTime) {
        if self.phase == Phase::Leaving {
            return;
        }
        let all = self.all.clone();
        self.overlaps.retain(|name, _| all.iter().any(|service| service.name == *name));
        for service in &all {
            self.mark_service_as_old(now, service);
        }
    }

    fn mark_service_as_old(&mut self, now: MonotonicTime, service: &Service) {
        let name = &service.name;
        let mut outdated = BTreeSet::new();
        let mut healthy_ids = BTreeSet::new();
        for container in self.desired(name).filter(|container| self.is_outdated(container, service)) {
            outdated.insert(container.id.clone());
            if self.can_keep_running(container) {
                healthy_ids.insert(container.id.clone());
            }
        }
        let has_old_containers = self.has_old_containers(name);
        let is_rolled_back = self.old_containers(name).any(|container| !self.is_outdated(container, service));

        if is_rolled_back {
            self.overlaps.entry(name.clone()).or_default().former.clear();
            self.drain(name, outdated);
            self.switch(now, name, true);
            self.service_record(name).progress = Progress::Started;
        } else if !self.should_overlap(service) || self.has_other_traefik_labels(service) {
            if has_old_containers || !outdated.is_empty() {
                self.overlaps.remove(name);
            }
        } else if has_old_containers && !outdated.is_empty() {
            self.drain(name, outdated);
            self.switch(now, name, false);
        } else if !healthy_ids.is_empty() {
            self.overlaps.entry(name.clone()).or_default().former = healthy_ids;
            self.switch(now, name, false);
        }
    }

    /// Whether a container of this service has other Traefik labels than the current version. Traefik drops a router
    /// that two containers define differently, so an overlap would take the site down for the whole trial.
    fn has_other_traefik_labels(&self, service: &Service) -> bool {
        let mut containers = self.desired(&service.name).chain(self.old_containers(&service.name));
        containers
            .any(|container| !container.traefik_digest.is_empty() && container.traefik_digest != service.traefik_digest)
    }

    /// Whether an outdated container is still useful while its successor starts.
    fn can_keep_running(&self, container: &Container) -> bool {
        let is_unhealthy = container.health.as_ref().is_some_and(|health| health.is_healthy == Some(false));
        let runs = container.pid().is_some() && self.lifecycle(container) != Lifecycle::Recovering;
        runs && !is_unhealthy
            && !self.is_result_deferred(container)
            && (self.rules.may_keep_main || !self.is_main(&container.service))
    }

    fn drain(&mut self, service: &str, ids: BTreeSet<String>) {
        let overlap = self.overlaps.entry(service.to_owned()).or_default();
        for id in ids {
            self.container_records.entry(id.clone()).or_default().disposition.discard();
            overlap.former.remove(&id);
            overlap.draining.insert(id);
        }
    }

    /// Starts draining the old containers of all services.
    pub(super) fn retire_old_containers(&mut self) {
        for (name, overlap) in self.overlaps.clone() {
            self.drain(&name, overlap.former);
        }
    }

    /// Discards the old containers that have exited, and drops removed or sealed containers from the overlaps.
    pub(super) fn drop_ended_from_overlaps(&mut self) {
        for name in self.overlaps.keys().cloned().collect::<Vec<_>>() {
            let exited = self.old_containers(&name).filter(|container| has_exited(container));
            let exited = exited.map(|container| container.id.clone()).collect_set();
            self.drain(&name, exited);
        }
        let left = self
            .containers
            .iter()
            .filter(|container| self.is_old_container(container) || self.has_name_conflict(container));
        let left = left.map(|container| container.id.clone()).collect_set();
        for overlap in self.overlaps.values_mut() {
            overlap.former.retain(|id| left.contains(id));
            overlap.draining.retain(|id| left.contains(id));
        }
    }

    /// Ends the overlap of each service whose containers are all of one version, are listening, and have attempted
    /// their renames.
    pub(super) fn end_overlaps(&mut self) {
        let mut overlaps = take(&mut self.overlaps);
        overlaps.retain(|name, overlap| {
            let awaits_name =
                self.desired(name).any(|container| is_missing_name(container) && self.rename_at(container).is_none());
            awaits_name || self.awaits_listener(name) || !overlap.former.is_empty() || !overlap.draining.is_empty()
        });
        self.overlaps = overlaps;
    }
}
