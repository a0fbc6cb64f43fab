//! Tracks what the containers of a service listen on while an update replaces them.
//!
//! When a backend of the main service is replaced, it is down from when its old container stops until its new container
//! listens. Errors in that time say nothing about the new version, so the update is evaluated only afterward.
//!
//! Overlapping containers may bind a Unix socket to the same path in a shared volume. Each replaces the other's file
//! when it starts, and may delete the file when it stops. Only a new `bind` restores the file, so the container that
//! stays is restarted.

use std::collections::BTreeMap;

use postroad_core::time::MonotonicTime;

use super::super::{
    Services, may_run,
    records::{Lifecycle, SocketFile},
};
use crate::ports::{
    engine::Container,
    services::{Service, UnixListener},
};

impl Services {
    /// Whether [`Self::note_listeners`] must be called for the containers of a service.
    pub(in super::super::super) fn tracks_listeners(&self, service: &str) -> bool {
        self.overlaps.contains_key(service) || self.is_outgoing(service) || self.awaits_listener(service)
    }

    pub(in super::super::super) fn note_listeners(
        &mut self,
        container: &Container,
        has_port: bool,
        listeners: Vec<UnixListener>,
    ) {
        let is_listening = has_port || !listeners.is_empty();
        let known = self.container_records.get(&container.id).map(|record| &record.sockets);
        let mut sockets = BTreeMap::new();
        for UnixListener { id, path, file } in listeners {
            let inode = known.and_then(|known| known.get(&id)).map_or(file, |socket| socket.inode);
            // If the socket's file was already missing when it was first seen, its own program may have deleted it.
            // Track it only if the service has a known socket at that path, because then the other version may have.
            if inode.is_some() || self.has_socket_at(&container.service, &path) {
                sockets.insert(id, SocketFile { path, inode, is_lost: file.is_none() || file != inode });
            }
        }
        let Some(record) = self.container_records.get_mut(&container.id) else { return };
        record.is_listening = is_listening;
        // Keep the last known paths of a stopped container, because on exit it may have deleted a socket file that
        // another container just created.
        if container.pid().is_some() {
            record.sockets = sockets;
        }
    }

    fn sockets(&self, container: &Container) -> impl Iterator<Item = &SocketFile> {
        self.container_records.get(&container.id).into_iter().flat_map(|record| record.sockets.values())
    }

    fn has_socket_at(&self, service: &str, path: &str) -> bool {
        let own = self.containers.iter().filter(|container| container.service == service);
        own.flat_map(|container| self.sockets(container)).any(|socket| socket.path == path)
    }

    fn is_listening(&self, container: &Container) -> bool {
        self.container_records.get(&container.id).is_some_and(|record| record.is_listening)
    }

    /// The IDs of a service's desired containers that are unreachable on a Unix socket, because the socket file was
    /// deleted or now belongs to a container of another version.
    pub(super) fn cut_off_containers(&self, service: &str) -> Vec<String> {
        let running =
            || self.desired(service).filter(|container| matches!(self.lifecycle(container), Lifecycle::Running(_)));
        let is_reachable = |path: &str| {
            running().flat_map(|container| self.sockets(container)).any(|socket| socket.path == path && !socket.is_lost)
        };
        let cut_off = running().filter(|container| self.sockets(container).any(|socket| !is_reachable(&socket.path)));
        cut_off.map(|container| container.id.clone()).collect()
    }

    pub(in super::super) fn awaits_listener(&self, service: &str) -> bool {
        self.service_records.get(service).is_some_and(|record| record.awaits_listener)
    }

    pub(in super::super) fn track_listeners(&mut self, now: MonotonicTime) {
        let is_updating = self.is_renewing() || self.has_overlaps();
        for service in self.all.clone() {
            let name = &service.name;
            let loses_server = is_updating && self.outgoing_servers(&service).next().is_some();
            let is_down = self.restart_cut_off(name) || self.awaits_listener(name) || loses_server;
            self.service_record(name).awaits_listener = is_down && self.may_still_start(now, &service);
        }
    }

    /// Restarts the containers that have lost a socket file, once the other version can no longer delete the file
    /// again. Returns whether there were any.
    fn restart_cut_off(&mut self, service: &str) -> bool {
        let is_other_version =
            |container: &Container| container.service == service && may_run(container) && !self.is_desired(container);
        if !self.overlaps.contains_key(service) || self.containers.iter().any(is_other_version) {
            return false;
        }
        let cut_off = self.cut_off_containers(service);
        for id in &cut_off {
            self.container_records.entry(id.clone()).or_default().lifecycle = Lifecycle::Recovering;
            self.news.has_main_ended |= self.is_main(service);
        }
        !cut_off.is_empty()
    }

    /// The listening containers of a backend service that an update must stop. Empty if the service has old containers
    /// that keep serving in the meantime.
    fn outgoing_servers<'a>(&'a self, service: &'a Service) -> impl Iterator<Item = &'a Container> {
        let name = &service.name;
        let is_backend =
            self.main.is_some() && !self.is_main(name) && !service.is_one_off && !self.has_old_containers(name);
        self.containers.iter().filter(move |container| {
            is_backend
                && container.service == *name
                && self.has_name_conflict(container)
                && self.is_listening(container)
        })
    }

    /// Whether to keep waiting for a service to listen: it is not listening yet, and has neither failed nor timed out.
    /// A timeout is not a fault, because the new version may have no listener.
    fn may_still_start(&self, now: MonotonicTime, service: &Service) -> bool {
        let name = &service.name;
        let limit = self.start_period();
        let is_over = |container: &Container| {
            let Lifecycle::Running(uptime) = self.lifecycle(container) else { return false };
            (self.is_listening(container) && !self.awaits_own_check(name)) || now.duration_since(uptime.since) >= limit
        };
        let is_done = self.service_records.get(name).is_some_and(|record| record.progress.is_done());
        service.scale > 0 && !is_done && self.problem(service).is_none() && !self.desired(name).any(is_over)
    }

    /// A service whose old server is being stopped, or whose new server is not listening yet.
    pub(in super::super) fn replaced_server(&self, now: MonotonicTime) -> Option<String> {
        let is_replaced = |service: &&Service| {
            self.awaits_listener(&service.name)
                || self.outgoing_servers(service).any(|container| self.has_drained(now, container))
        };
        self.all.iter().find(is_replaced).map(|service| service.name.clone())
    }
}
