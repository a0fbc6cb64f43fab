//! The node's requests to a Compose project replica. A request only changes the shared state and wakes the project's
//! loop (`project_loop`), which then does the work.

use std::{future::ready, time::Duration};

use postroad_cluster::workload::record::ProgramSpec;
use postroad_transport::network::{Pending, TcpStream};

use super::{
    project_state::{Project, terms},
    replica::Replica,
    services::Choice,
};
use crate::ports::{
    engine::{ContainerPlan, EngineError, EngineFuture, ExecOutput},
    services::{OverlapRules, ProjectHandle, ProjectStatus, Quiet, Service},
};

impl Replica {
    /// Calls `with` under the state lock, after passing the replica's latest timing settings to the services. Returns
    /// the default value if the replica is not a project.
    pub(super) fn with_project<T: Default>(&self, with: impl FnOnce(&mut Project) -> T) -> T {
        let mut outcome = T::default();
        self.change(|state| {
            if let Some(project) = &mut state.project {
                project.services.set_timing(self.clock.now(), state.timing);
                outcome = with(project);
            }
        });
        outcome
    }

    /// Changes the desired state of the services, and wakes the project's loop.
    fn request<T: Default>(&self, change: impl FnOnce(&mut Project) -> T) -> T {
        self.with_project(|project| {
            project.requests += 1;
            change(project)
        })
    }

    fn planned_services(&self, plan: &ContainerPlan) -> Result<Vec<Service>, EngineError> {
        let engine = self
            .engine
            .projects()
            .ok_or_else(|| EngineError::refused("the engine does not support Compose projects"))?;
        engine.services(plan)
    }

    /// Allows a manually stopped service to start again.
    pub(super) fn clear_stop(&self, service: &str) {
        self.request(|project| project.services.clear_stop(service));
    }

    /// Asks the project's loop to stop and remove the clones. Returns whether any clone is left, or is being created.
    pub(super) fn remove_clones(&self) -> bool {
        self.request(|project| {
            project.services.leave();
            project.services.has_clones() || project.is_launching
        })
    }
}

impl ProjectHandle for Replica {
    fn takes(&self, program: &ProgramSpec) -> bool {
        self.state().project.as_ref().is_some_and(|project| project.terms == terms(program))
    }

    fn has_plan(&self) -> bool {
        self.state().project.as_ref().is_some_and(|project| project.plan.is_some())
    }

    fn set_plan(&self, plan: ContainerPlan, rules: OverlapRules) -> Result<(), EngineError> {
        let services = self.planned_services(&plan)?;
        let now = self.clock.now();
        self.request(|project| {
            project.services.rules = rules;
            project.resume(now, plan, services);
        });
        Ok(())
    }

    fn renew(&self, plan: ContainerPlan, rules: OverlapRules, quiet: Quiet) -> Result<bool, EngineError> {
        let services = self.planned_services(&plan)?;
        let now = self.clock.now();
        Ok(self.request(|project| {
            project.services.rules = rules;
            project.renew(now, plan, services, quiet)
        }))
    }

    fn note_pending_revision(&self, is_pending: bool) {
        // Most calls change nothing, and must not make the loop query the engine.
        let has_changed =
            self.state().project.as_ref().is_some_and(|project| project.has_pending_revision != is_pending);
        if has_changed {
            self.request(|project| project.note_pending_revision(is_pending));
        }
    }

    fn takes_requests(&self, service: &str) -> bool {
        let state = self.state();
        let Some(project) = &state.project else { return false };
        // Use `state.containers`, which is restored after a node reload before the engine has responded.
        let mut containers = state.containers.iter();
        containers.any(|container| container.service == service && project.services.takes_requests(container))
    }

    fn is_on_trial(&self, service: &str) -> bool {
        self.state().project.as_ref().is_some_and(|project| project.services.counts_against_version(service))
    }

    fn is_serving_during_update(&self) -> bool {
        let state = self.state();
        state.project.as_ref().is_some_and(|project| project.services.is_serving_during_update(&state.main_service))
    }

    fn generation(&self) -> Option<u64> {
        self.state().project.as_ref()?.services.generation()
    }

    fn note_passed(&self) {
        // Most checks change nothing, and must not make the loop query the engine.
        let is_awaited = self.state().project.as_ref().is_some_and(|project| project.services.awaits_pass());
        if is_awaited {
            self.request(|project| project.services.note_passed());
        }
    }

    fn repeat_own_check(&self) -> EngineFuture<bool> {
        let main = self.project_status().main;
        let container = main.and_then(|main| self.state().running_container(Some(&main), Choice::Newest).ok());
        match self.engine.projects().zip(container) {
            Some((engine, container)) => engine.run_health_check(container),
            None => Box::pin(ready(Ok(true))),
        }
    }

    fn is_scaled(&self, service: &str) -> bool {
        self.state().project.as_ref().is_some_and(|project| project.services.is_scaled(service))
    }

    fn scaled_containers(&self) -> Vec<String> {
        let state = self.state();
        let containers =
            state.project.iter().flat_map(|project| project.services.scaled_containers("", Choice::Newest));
        containers.map(|container| container.id.clone()).collect()
    }

    fn connect_to_container(&self, id: &str, port: u16, avoids_loopback: bool) -> Pending<TcpStream> {
        let state = self.state();
        let container = state.containers.iter().find(|container| container.id == id);
        let service = container.map_or("", |container| container.service.as_str());
        self.network.connect_among(service, port, avoids_loopback, &|_, other| other == id)
    }

    fn exec_in_container(&self, id: &str, command: Vec<String>, timeout: Duration) -> EngineFuture<ExecOutput> {
        self.engine.exec(id.to_owned(), command, timeout)
    }

    fn note_container_check(&self, id: &str, has_passed: Option<bool>) {
        self.with_project(|project| project.services.note_container_check(id, has_passed));
    }

    fn recover(&self) {
        self.request(|project| project.services.recover(self.clock.now()));
    }

    fn project_status(&self) -> ProjectStatus {
        self.state().project.as_ref().map_or_default(|project| project.services.project_status(self.clock.now()))
    }
}
