//! Stops and blocks *foreign* containers, which someone else created for a workload or on its data, for example with
//! `docker compose up`. They are not fenced by the keeper, and may write to the workload's data.
//!
//! | role | what the guard does | where it is reported |
//! |---|---|---|
//! | [`ForeignRole::Member`] | stops and blocks it | the state of its service |
//! | [`ForeignRole::Duplicate`] | stops and blocks it | the replica's other writers |
//! | [`ForeignRole::Writer`] | nothing | the replica's other writers |

use std::{collections::BTreeSet, convert::Infallible, future::pending, sync::Arc};

use postroad_cluster::{id::Name, workload::view::OtherWriter};
use tokio::sync::Mutex;

use super::{host::Host, launch, replica::Replica};
use crate::ports::{
    driver::ContainerSetup,
    engine::{ContainerPlan, EngineError},
    foreign::{
        ForeignContainer, ForeignEngine, ForeignList, ForeignQuery, ForeignRole, ForeignState, ReservationChanges,
    },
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

/// Whether a container has to be stopped or blocked.
fn needs_blocking(container: &ForeignContainer) -> bool {
    container.role != ForeignRole::Writer && container.state != ForeignState::Blocked
}

/// Keeps the foreign containers of a replica from running.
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
        // A rediscovered replica learns its program only after its task has started.
        self.replica.wait_until(|state| state.program.is_some()).await;
        loop {
            let changed = self.host.engine.changed();
            // The same check precedes every start, where its errors are reported and retried.
            let _ = self.check().await;
            changed.await;
        }
    }

    /// Stops, blocks and reports the foreign containers. Returns the plan that was checked, or `None` if there is no
    /// plan yet or nothing to guard.
    ///
    /// # Errors
    /// Fails if the engine does, or if a duplicate is still running. No container may start in that case.
    pub(super) async fn check(&self) -> Result<Option<Arc<ContainerPlan>>, EngineError> {
        let _checking = self.checking.lock().await;
        let Some(query) = self.query() else { return Ok(None) };
        let Some(engine) = self.host.engine.foreign() else { return Ok(Some(query.plan)) };
        let mut found = self.list(&*engine, &query).await?;
        for _ in 0..ATTEMPTS_MAX {
            if !found.containers.iter().any(needs_blocking) {
                break;
            }
            for container in found.containers.iter().filter(|container| needs_blocking(container)) {
                if let Err(error) = self.block(&*engine, container).await {
                    let workload = &self.replica.id.workload;
                    tracing::debug!(%workload, container = container.name, %error, "failed to block container");
                }
            }
            found = self.list(&*engine, &query).await?;
        }
        self.reserve_names(&*engine, found.reservations).await;
        let is_running_duplicate = |container: &&ForeignContainer| {
            container.role == ForeignRole::Duplicate && container.state == ForeignState::Running
        };
        if let Some(ForeignContainer { name, .. }) = found.containers.iter().find(is_running_duplicate) {
            return Err(EngineError::unavailable(format!(
                "the container {name} uses its data and has not stopped yet"
            )));
        }
        Ok(Some(query.plan))
    }

    fn query(&self) -> Option<ForeignQuery> {
        let state = self.replica.state();
        if let Some(project) = &state.project {
            return Some(project.services.foreign_query(project.plan.clone()?));
        }
        let program = state.program.clone()?;
        drop(state);
        if program.data_roots().is_empty() {
            return None;
        }
        let plan = launch::plan(self.replica.id.workload.clone(), program, &ContainerSetup::default());
        Some(ForeignQuery { plan: Arc::new(plan), is_project: false, project: None, one_offs: BTreeSet::new() })
    }

    async fn list(&self, engine: &dyn ForeignEngine, query: &ForeignQuery) -> Result<ForeignList, EngineError> {
        let mut found = engine.list(query.clone()).await?;
        found.containers.retain(|container| !self.originals.contains(&container.id));
        let mut members = Vec::new();
        let mut writers = Vec::new();
        for container in &mut found.containers {
            if container.state == ForeignState::Stopped && self.is_sealed(&query.plan, &container.id) {
                container.state = ForeignState::Blocked;
            }
            if container.role == ForeignRole::Member {
                members.push(container.clone());
            } else {
                let is_duplicate = container.role == ForeignRole::Duplicate;
                writers.push(OtherWriter { container: container.name.clone(), is_duplicate });
            }
        }
        self.replica.state().other_writers = writers;
        self.replica.with_project(|project| {
            if project.services.note_foreign(self.host.clock.now(), &members) {
                project.requests += 1;
            }
        });
        Ok(found)
    }

    /// An error does not fail the check, because the guard also stops containers without reserved names. The next check
    /// tries again.
    async fn reserve_names(&self, engine: &dyn ForeignEngine, changes: ReservationChanges) {
        let workload = &self.replica.id.workload;
        if changes != ReservationChanges::default()
            && let Err(error) = engine.change_reservations(workload.clone(), changes).await
        {
            tracing::warn!(%workload, %error, "failed to reserve the container names that Compose would use");
        }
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
        if container.state == ForeignState::Running && container.has_running_owner {
            // A database that shuts down cleanly writes a checkpoint, which would overwrite the files of the real one.
            engine.kill(id.clone()).await?;
            tracing::warn!(%workload, container = name, "killed a second container on the workload's data");
            disable_restarts(self.host, id).await;
            return Ok(());
        }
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
