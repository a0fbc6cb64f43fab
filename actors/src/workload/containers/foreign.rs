//! Stops and blocks *foreign* containers, which someone else created for a workload, for example with
//! `docker compose up`. They are not fenced by the keeper, and may write to the workload's data.

use std::{convert::Infallible, future::pending, sync::Arc};

use postroad_cluster::id::Name;
use tokio::sync::Mutex;

use super::{host::Host, replica::Replica};
use crate::ports::{
    engine::{ContainerPlan, EngineError},
    foreign::{ForeignContainer, ForeignEngine, ForeignQuery, ForeignState},
};

/// The maximum number of attempts to block the containers in one check. Compose may start a container just before it is
/// blocked. If that keeps happening, the next check tries again.
const ATTEMPTS_MAX: usize = 3;

/// Stops a foreign container without removing it.
pub(super) async fn stop(host: &Host, workload: &Name, id: &str, name: &str) -> Result<(), EngineError> {
    tracing::warn!(%workload, container = name, "stopping a container that Postroad did not create");
    disable_restarts(host, id).await;
    host.engine.stop(id.to_owned()).await
}

/// Keeps the engine from starting a container at the next boot.
async fn disable_restarts(host: &Host, id: &str) {
    // Ignore the error: Podman cannot change the restart policy, but the container must still be stopped.
    let _ = host.engine.set_restart_policy(id.to_owned(), "no".to_owned()).await;
}

/// Keeps the foreign containers of a project's replica from running.
pub(super) struct Guard<'a> {
    host: &'a Host,
    replica: &'a Replica,
    /// The IDs of the adopted containers that the keeper supervises. They belong to the replica and are not foreign.
    originals: Vec<String>,
    /// Held during a check, so that concurrent checks cannot overwrite a newer container list with an older list.
    checking: Mutex<()>,
}

impl<'a> Guard<'a> {
    pub(super) fn new(host: &'a Host, replica: &'a Replica, originals: Vec<String>) -> Self {
        Self { host, replica, originals, checking: Mutex::new(()) }
    }

    /// Runs a check after each engine event. The project's loop cannot do that, because one of its steps may take
    /// minutes.
    pub(super) async fn watch(&self) -> Infallible {
        if self.host.engine.foreign().is_none() {
            pending::<!>().await;
        }
        loop {
            let changed = self.host.engine.changed();
            // The project's loop makes the same check, and reports and retries its errors.
            let _ = self.check().await;
            changed.await;
        }
    }

    /// Stops and blocks the foreign containers, and reports them to `Services`. Returns the plan that was checked, or
    /// `None` if there is no plan yet.
    pub(super) async fn check(&self) -> Result<Option<Arc<ContainerPlan>>, EngineError> {
        let _checking = self.checking.lock().await;
        let query = self.replica.with_project(|project| Some(project.services.foreign_query(project.plan.clone()?)));
        let Some(query) = query else { return Ok(None) };
        let Some(engine) = self.host.engine.foreign() else { return Ok(Some(query.plan)) };
        let mut found = self.list(&*engine, &query).await?;
        for _ in 0..ATTEMPTS_MAX {
            if found.iter().all(|container| container.state == ForeignState::Blocked) {
                break;
            }
            for container in found.iter().filter(|container| container.state != ForeignState::Blocked) {
                if let Err(error) = self.block(&*engine, container).await {
                    let workload = &self.replica.id.workload;
                    tracing::debug!(%workload, container = container.name, %error, "failed to block container");
                }
            }
            found = self.list(&*engine, &query).await?;
        }
        Ok(Some(query.plan))
    }

    async fn list(
        &self,
        engine: &dyn ForeignEngine,
        query: &ForeignQuery,
    ) -> Result<Vec<ForeignContainer>, EngineError> {
        let mut found = engine.list(query.clone()).await?;
        found.retain(|container| !self.originals.contains(&container.id));
        for container in &mut found {
            if container.state == ForeignState::Stopped && self.is_sealed(&query.plan, &container.id) {
                container.state = ForeignState::Blocked;
            }
        }
        self.replica.with_project(|project| {
            if project.services.note_foreign(self.host.clock.now(), &found) {
                project.requests += 1;
            }
        });
        Ok(found)
    }

    /// Whether this is an adopted container that an earlier replica ran. Such a container cannot start, because this
    /// replica waited until it was sealed (see `room`).
    fn is_sealed(&self, plan: &ContainerPlan, id: &str) -> bool {
        let mut recorded = plan.original.iter().flat_map(|original| &original.containers);
        self.originals.is_empty()
            && recorded.any(|original| original.id == id)
            && self.host.fence.originals().contains(&plan.workload)
    }

    async fn block(&self, engine: &dyn ForeignEngine, container: &ForeignContainer) -> Result<(), EngineError> {
        let workload = &self.replica.id.workload;
        let ForeignContainer { id, name, .. } = container;
        if container.state == ForeignState::Running {
            // Only stop it for now. The next attempt blocks it, unless it is an adopted container that has been sealed
            // by then.
            return stop(self.host, workload, id, name).await;
        }
        let state = engine.block(workload.clone(), container.clone()).await?;
        if let ForeignState::Removed { image } = &state {
            tracing::warn!(%workload, container = name, image, "saved and removed a container that Postroad did not create");
            let removed = ForeignContainer { state, ..container.clone() };
            self.replica.with_project(|project| project.services.note_foreign_removed(self.host.clock.now(), removed));
        } else {
            tracing::warn!(%workload, container = name, "blocked a container that Postroad did not create");
            disable_restarts(self.host, id).await;
        }
        Ok(())
    }
}
