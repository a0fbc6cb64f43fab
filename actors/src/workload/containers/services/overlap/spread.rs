//! Distributes the connections of a scaled service over its healthy containers, in round-robin order.

use super::{super::Services, Choice};
use crate::ports::engine::Container;

impl Services {
    /// Resolves the empty name, which stands for the main service.
    fn name_or_main<'a>(&'a self, service: &'a str) -> &'a str {
        if service.is_empty() { self.main.as_deref().unwrap_or_default() } else { service }
    }

    pub(in super::super::super) fn is_scaled(&self, service: &str) -> bool {
        self.service(self.name_or_main(service)).is_some_and(|service| service.scale > 1)
    }

    /// The running containers of a service that match `choice`. There are none unless the service is scaled.
    pub(in super::super::super) fn scaled_containers(&self, service: &str, choice: Choice) -> Vec<&Container> {
        if !self.is_scaled(service) {
            return Vec::new();
        }
        let name = self.name_or_main(service);
        let running = self.containers.iter().filter(|container| container.service == name && container.pid().is_some());
        running.filter(|container| self.is_chosen(choice, name, &container.id)).collect()
    }

    pub(in super::super::super) fn note_container_check(&mut self, id: &str, has_passed: Option<bool>) {
        if let Some(record) = self.container_records.get_mut(id) {
            record.checked = has_passed.map(|has_passed| (record.run.clone(), has_passed));
        }
    }

    /// The result of the workload's health check for the container's current run, if it has one.
    fn has_passed(&self, container: &Container) -> Option<bool> {
        let (run, has_passed) = self.container_records.get(&container.id)?.checked.as_ref()?;
        (*run == container.run).then_some(*has_passed)
    }

    /// The IDs of the healthy containers of a scaled service, in the order in which the next connection tries them.
    pub(in super::super::super) fn next_targets(&mut self, service: &str) -> Vec<String> {
        let mut healthy = self.scaled_containers(service, Choice::Active);
        let are_checked = healthy.iter().any(|container| self.has_passed(container).is_some());
        healthy
            .retain(|container| self.takes_requests(container) && self.has_passed(container).unwrap_or(!are_checked));
        let Some(name) = healthy.first().map(|container| container.service.clone()) else { return Vec::new() };
        let mut ids: Vec<String> = healthy.into_iter().map(|container| container.id.clone()).collect();
        let record = self.service_record(&name);
        let first = record.connections % ids.len();
        record.connections = record.connections.wrapping_add(1);
        ids.rotate_left(first);
        ids
    }
}
