//! The project loop's network operations for services whose old and new containers overlap. `services` decides what to
//! do.

use std::collections::BTreeMap;

use super::{host::Host, replica::Replica};
use crate::ports::{engine::Container, services::Announcement};

/// Reports the listening ports and Unix sockets of each service that is being replaced to `Services`.
pub(super) fn check_ports(replica: &Replica, containers: &[Container]) {
    let mut listening = BTreeMap::new();
    for container in containers {
        if replica.with_project(|project| project.services.tracks_listeners(&container.service)) {
            let ports = replica.network.listening_ports(container);
            let sockets = replica.network.unix_listeners(container);
            replica.with_project(|project| project.services.note_listeners(container, !ports.is_empty(), sockets));
            listening.insert(container.id.clone(), ports);
        }
    }
    replica.with_project(|project| project.services.listening = listening);
}

pub(super) async fn announce(host: &Host, replica: &Replica, announcement: Announcement) {
    let content = announcement.content.clone();
    let outcome = replica.network.announce(announcement).await.map_err(|error| error.message);
    if let Err(error) = &outcome {
        tracing::warn!(workload = %replica.id.workload, error, "failed to update service discovery");
    }
    replica.with_project(|project| project.services.note_announced(host.clock.now(), content, &outcome));
}
