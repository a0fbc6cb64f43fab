//! Determines the name resolution updates that a project's containers need because of an overlap.
//!
//! The engine gives a service's names to both its old and its new containers. Those names are therefore *pinned* to the
//! containers that get the connections, from before the new containers start until the overlap ends.
//!
//! A proxy that resolves a name only once has to reload whenever the name's address changes. Addresses are still
//! tracked after the overlap, because the removed container leaves a free IP address. The next container that restarts
//! gets that address instead of its previous address.

use std::collections::BTreeSet;

use postroad_core::{collect::Collect, time::MonotonicTime};

use super::{Services, overlap::Choice, records::Lifecycle};
use crate::ports::{
    engine::Container,
    services::{Announced, Announcement, Service},
};

impl Services {
    pub(super) fn due_announcement(&self) -> Option<Announcement> {
        if !self.has_overlaps() && self.announced.addresses.is_empty() {
            return None;
        }
        let running: Vec<&Container> = self.containers.iter().filter(|container| container.pid().is_some()).collect();
        let content = self.content_to_announce(&running);
        if content == self.announced {
            return None;
        }
        let moved = self.moved_services(&content);
        let mut reloaded = BTreeSet::new();
        for container in running.iter().filter(|container| !self.has_name_conflict(container)) {
            let is_other = |service: &String| *service != container.service;
            // A container that started after the names were pinned may have resolved a name to both versions.
            let is_new =
                !self.announced.pinned.is_empty() && self.announced.runs.get(&container.id) != Some(&container.run);
            if moved.iter().any(is_other) || (is_new && self.overlaps.keys().any(is_other)) {
                reloaded.insert(container.id.clone());
            }
        }
        Some(Announcement { content, running: running.into_iter().cloned().collect(), reloaded })
    }

    fn content_to_announce(&self, running: &[&Container]) -> Announced {
        let mut content = Announced { addresses: self.announced.addresses.clone(), ..Announced::default() };
        content.addresses.retain(|service, _| self.service(service).is_some());
        for service in &self.all {
            let name = &service.name;
            let mut front = running.to_vec();
            front.retain(|container| container.service == *name && self.is_chosen(Choice::Active, name, &container.id));
            if front.is_empty() {
                continue;
            }
            let endpoints = front.iter().flat_map(|container| &container.endpoints);
            let addresses = endpoints.flat_map(|endpoint| &endpoint.addresses).copied().collect_set();
            content.addresses.insert(name.clone(), addresses);
            if self.overlaps.contains_key(name) {
                content.pinned.extend(front.iter().map(|container| container.id.clone()));
            }
        }
        if !content.pinned.is_empty() {
            content.runs = running.iter().map(|container| (container.id.clone(), container.run.clone())).collect_map();
        }
        content
    }

    /// The services whose addresses have changed since the last announcement.
    fn moved_services(&self, content: &Announced) -> Vec<String> {
        let mut moved = Vec::new();
        for (service, addresses) in &content.addresses {
            if self.announced.addresses.get(service).is_some_and(|before| before != addresses) {
                moved.push(service.clone());
            }
        }
        moved
    }

    /// Restarts the containers in `ids` whose services are configured to restart with the moved service, because they
    /// may have cached its old address.
    fn restart_followers(&mut self, moved: &str, ids: &BTreeSet<String>) {
        for container in self.containers.clone() {
            let follows = |service: &Service| !service.is_one_off && service.follows.iter().any(|other| other == moved);
            let is_follower = self.service(&container.service).is_some_and(follows);
            let is_steady = self.is_desired(&container) && !self.overlaps.contains_key(&container.service);
            if is_follower && is_steady && ids.contains(&container.id) {
                self.container_records.entry(container.id).or_default().lifecycle = Lifecycle::Recovering;
            }
        }
    }

    /// Records the outcome of an announcement, which is tried only once. After a failure, the old containers keep
    /// running, because a proxy may still use them. `Ok` has the IDs of the containers that needed a reload but have no
    /// proxy that supports it.
    pub(in super::super) fn note_announced(
        &mut self,
        now: MonotonicTime,
        content: Announced,
        outcome: &Result<BTreeSet<String>, String>,
    ) {
        for service in self.moved_services(&content) {
            match outcome {
                Ok(without_proxy) => self.restart_followers(&service, without_proxy),
                Err(reason) => {
                    if self.reject(now, &service) {
                        self.note_fault(
                            &service,
                            format!("its service {service} cannot get the connections: {reason}"),
                        );
                    }
                }
            }
        }
        self.announced = content;
        if self.is_reloading {
            self.is_reloading = false;
            self.generation += 1;
        }
    }
}
