//! The node's requests to a Compose project replica. A request only changes the shared state and wakes the project's
//! loop (`project_loop`), which then does the work.

use postroad_cluster::workload::record::ProgramSpec;

use super::{
    project_state::{Project, terms},
    replica::Replica,
};
use crate::ports::{
    engine::{ContainerPlan, EngineError},
    services::{OverlapRules, ProjectHandle, Quiet, Service, Standing},
};

impl Replica {
    /// Calls `with` under the state lock, after giving the services the replica's latest timing. Returns the default
    /// value if the replica is not a project.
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
        let engine = self.engine.projects().ok_or_else(|| EngineError::refused("the engine runs no projects"))?;
        engine.services(plan)
    }

    /// Allows a manually stopped service to start again.
    pub(super) fn lift_stop(&self, service: &str) {
        self.request(|project| project.services.lift_stop(service));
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

    fn takes_requests(&self, service: &str) -> bool {
        let state = self.state();
        let Some(project) = &state.project else { return false };
        // After a reload, the containers are known before the engine has responded.
        let mut containers = state.containers.iter();
        containers.any(|container| container.service == service && project.services.takes_requests(container))
    }

    fn is_on_trial(&self, service: &str) -> bool {
        self.state().project.as_ref().is_some_and(|project| project.services.blames_version(service))
    }

    fn is_bridged(&self) -> bool {
        let state = self.state();
        state.project.as_ref().is_some_and(|project| project.services.is_bridged(&state.main_service))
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

    fn heal(&self) {
        self.request(|project| project.services.heal(self.clock.now()));
    }

    fn standing(&self) -> Standing {
        self.state().project.as_ref().map(|project| project.services.standing(self.clock.now())).unwrap_or_default()
    }
}
