//! Selects the local replica that gets a connection to a backend, and connects to it.
//!
//! The workload's health check decides for the main service. Any other service of a project serves based on its own
//! state, so it keeps serving while the main service is replaced or unhealthy.

use std::sync::atomic::Ordering;

use postroad_cluster::{
    id::{BackendId, Name},
    workload::{backend::Backend, lease::Epoch},
};
use postroad_runtime::locks::lock;
use postroad_transport::network::{Pending, TcpStream};

use super::{Replicas, RunningReplica, running::wanted, slots::Slots};
use crate::ports::services::ProjectHandle;

/// How many requests a connection to a scaled service carries. Only new connections are spread over its containers, so
/// one reused connection would send all requests of a quiet site to the same container.
const SCALED_REQUESTS_MAX: u32 = 4;

/// Identifies the target of a connection. A connection is reused only while its target is unchanged.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Serving {
    /// Distinguishes the two replicas of a deployment during an update.
    epoch: Epoch,
    /// Included because an in-place update of a project can change it without changing the epoch.
    avoids_loopback: bool,
    /// See [`ProjectHandle::generation`].
    generation: Option<u64>,
    /// Whether the service has several containers.
    is_scaled: bool,
}

impl Serving {
    /// Whether a connection to this target may get another request. `now` is the target that currently serves, and
    /// `reuses` is how often the connection has been reused so far.
    pub(crate) fn allows_reuse(self, now: Option<Self>, reuses: u32) -> bool {
        let is_exhausted = self.is_scaled && reuses >= SCALED_REQUESTS_MAX - 1;
        self.generation.is_some() && now == Some(self) && !is_exhausted
    }
}

impl RunningReplica {
    /// Whether a service other than the main one may get a request now.
    pub(in crate::workload) fn takes_requests(&self, service: &str) -> bool {
        !self.is_ending && self.project().map_or(self.serves, |project| project.takes_requests(service))
    }
}

impl Replicas {
    /// The backend with this ID, if one of the workload's addresses refers to it.
    fn backend(&self, workload: &Name, id: BackendId) -> Option<Backend> {
        if id == BackendId::MAIN {
            return Some(Backend::default());
        }
        let accepted = self.node.snapshot()?;
        let named = &wanted(&accepted.content.workloads, workload)?.backends;
        named.iter().find(|backend| backend.id() == id).cloned()
    }

    fn find_serving<'a>(&self, slots: &'a Slots, workload: &Name, service: &str) -> Option<&'a RunningReplica> {
        if self.is_stopping.load(Ordering::SeqCst) {
            return None;
        }
        match slots.present.get(workload) {
            Some(replica) if !replica.program.is_main_service(service) => {
                replica.takes_requests(service).then_some(replica)
            }
            Some(_) | None => slots.serving(workload),
        }
    }

    /// The replica that [`Replicas::connect`] would currently connect to.
    pub(in crate::workload) fn serving(&self, workload: &Name, id: BackendId) -> Option<Serving> {
        let backend = self.backend(workload, id)?;
        let running = lock(&self.running);
        let replica = self.find_serving(&running, workload, &backend.service)?;
        let generation = replica.project().map_or(Some(0), ProjectHandle::generation);
        let is_scaled = replica.project().is_some_and(|project| project.is_scaled(&backend.service));
        Some(Serving { epoch: replica.epoch, avoids_loopback: replica.avoids_loopback, generation, is_scaled })
    }

    /// Connects to a backend, if a replica currently serves it. `port` is the workload's port according to the
    /// snapshot.
    pub(in crate::workload) fn connect(&self, workload: &Name, id: BackendId, port: u16) -> Option<Pending<TcpStream>> {
        let backend = self.backend(workload, id)?;
        // The connection is counted under the lock, so a stop either waits for it or keeps it from being made.
        let running = lock(&self.running);
        let replica = self.find_serving(&running, workload, &backend.service)?.clone();
        let service = if replica.program.is_main_service(&backend.service) { "" } else { backend.service.as_str() };
        let open = replica.open.count(service);
        drop(running);
        let own_port = if replica.handle.containers().is_some() { backend.port.or(replica.port) } else { None };
        let connecting = replica.connect(&self.node, service, own_port.unwrap_or(port));
        Some(Box::pin(async move { Ok(open.attach(connecting.await?)) }))
    }

    /// Counts a connection that the previous worker opened to a replica, as a connection to its main service.
    pub(in crate::workload) fn count_again(&self, workload: &Name, tcp: TcpStream) -> TcpStream {
        match self.shown(workload) {
            Some(replica) => replica.open.count("").attach(tcp),
            None => tcp,
        }
    }

    /// The services and ports of the workload's addresses that must work before a replica proves its revision. A
    /// project is responsible only for the services that this revision started.
    pub(in crate::workload) fn backends_on_trial(
        &self,
        workload: &Name,
        replica: &RunningReplica,
    ) -> Vec<(String, u16)> {
        let mut all = Vec::new();
        let Some(accepted) = self.node.snapshot() else { return all };
        let Some(view) = wanted(&accepted.content.workloads, workload) else { return all };
        let Some(containers) = &replica.program.containers else { return all };
        if view.version != replica.version || view.prove_after_seconds.is_none() {
            return all;
        }
        for backend in &view.backends {
            let service = if backend.service.is_empty() { &containers.service } else { &backend.service };
            if let Some(port) = backend.port.or(view.port)
                && replica.project().is_none_or(|project| project.is_on_trial(service))
            {
                all.push((service.clone(), port));
            }
        }
        all
    }
}
