//! The decision logic for the containers of a Compose project. It does no I/O: the project's loop passes in the state
//! that the engine reported, and asks for the next [`Step`]. The same rules cover the first start, an exit and an
//! update, so a lost response or a node restart needs no special handling.
//!
//! A project has one [`Phase`], which starts as `Steady`:
//!
//! | from | transition | to |
//! |---|---|---|
//! | any | `resume`: a rediscovered replica gets its plan | `Resuming` |
//! | `Resuming` | `accept_found_containers`: the engine listed them | `Steady`, or `Settling` in an overlap |
//! | any | `renew`: the replica switches to another version | `Replacing` |
//! | `Replacing` | `finish_replacing`: all outdated containers are gone, and all new ones exist | `Settling` |
//! | `Settling` | `finish_settling`: each new service has shown whether it works | `Steady` |
//! | any | `leave`: the adopted containers are being handed back to the user | `Leaving` |
//!
//! - `records`: the states of each container and each service
//! - `observe`: processes the engine's list of containers, and finds those that must be removed
//! - `exits`: handles exits, engine errors and health check results
//! - `start_period`: the time that a new container has to become ready
//! - `stops`: interrupted runs, and services that stay stopped
//! - `finished`: services that run to completion
//! - `foreign`: containers that someone else created for a service
//! - `overlap`: services that start alongside their old containers. `switch` decides which containers get the
//!   connections, and `announcing` updates the other services.
//! - `notes`: the state that survives a restart of the worker or the replica
//! - `steps`: chooses the next step
//! - `standing`: what each service is waiting for, and the project's progress

mod announcing;
mod exits;
mod finished;
mod foreign;
mod notes;
mod observe;
mod overlap;
mod records;
mod standing;
mod start_period;
mod steps;
mod stops;
mod switch;
#[cfg(test)]
mod tests;

use std::{
    collections::{BTreeMap, BTreeSet},
    time::Duration,
};

use postroad_core::{collect::Collect, time::MonotonicTime};

use self::records::{ContainerRecord, Disposition, Lifecycle, ServiceRecord};
pub(super) use self::{notes::data_directories, overlap::Choice};
use crate::ports::{
    engine::{Container, ContainerState},
    fence::{HeldProject, StopRule},
    services::{Announced, Announcement, Finished, News, Overlap, OverlapRules, Part, Service, Stopped, Timing},
};

/// The stop timeout for a container whose service does not set one.
const GRACE_DEFAULT: Duration = Duration::from_secs(10);

/// The services of one replica.
#[derive(Debug, Default)]
pub(super) struct Services {
    phase: Phase,
    /// The workload's name, for the commands in reports.
    pub(super) workload: String,
    /// The services of the plan. A rediscovered replica has none until it gets its plan.
    all: Vec<Service>,
    /// The service that has the workload's port and health check.
    main: Option<String>,
    timing: Timing,
    /// The IDs of the originals (adopted containers) that the keeper supervises, including those that have stopped.
    originals: BTreeSet<String>,
    /// The digest of each service's settings at the takeover. Containers that Postroad creates have this digest in a
    /// label, but adopted containers do not.
    adopted: BTreeMap<String, String>,
    /// The IDs of the adopted containers that earlier replicas or earlier workers replaced.
    replaced: BTreeSet<String>,
    /// The cgroup parent of the containers if they are persistent, and otherwise empty.
    lasting_gate: String,
    /// The Compose project name on the containers that Postroad created.
    project_name: Option<String>,
    /// The containers as the engine last described them, except that a container whose run is in `interrupted` is shown
    /// as never started.
    containers: Vec<Container>,
    /// Keyed by container ID.
    container_records: BTreeMap<String, ContainerRecord>,
    /// Keyed by service name.
    service_records: BTreeMap<String, ServiceRecord>,
    /// The runs that were stopped by Postroad, a user or a shutdown, by container ID.
    interrupted: BTreeMap<String, String>,
    stopped: BTreeMap<String, Stopped>,
    /// When someone last removed a container of a stopped service.
    removed_at: Option<MonotonicTime>,
    foreign: foreign::Foreign,
    finished: Finished,
    restored: notes::RestoredState,
    /// The overlap rules of the plan.
    pub(super) rules: OverlapRules,
    /// Keyed by service name.
    overlaps: BTreeMap<String, Overlap>,
    /// The listening ports by container ID, for services that are waiting for a switch.
    pub(super) listening: BTreeMap<String, BTreeSet<u16>>,
    announced: Announced,
    /// Incremented whenever connections are switched to other containers, or a proxy reloads.
    generation: u64,
    /// Whether the current step may make a proxy reload.
    is_reloading: bool,
    /// Whether any container has run in this replica.
    has_run: bool,
    /// When the replica or its latest update started.
    began: MonotonicTime,
    /// The changes since the project's loop last collected them.
    pub(super) news: News,
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
enum Phase {
    /// The services start, run and restart as the plan says.
    #[default]
    Steady,
    /// The replica was rediscovered, and the engine has not described its containers since it got its plan.
    Resuming,
    /// Containers of an earlier version remain, or new containers are missing.
    Replacing,
    /// The new containers exist, but have not all shown whether they work.
    Settling,
    /// The clones are stopped and removed, and nothing starts.
    Leaving,
}

/// The next action of the project's loop. The containers of one step are handled concurrently.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) enum Step {
    /// Updates the containers' name resolution with the current addresses of the services.
    Announce(Announcement),
    /// Stops containers, killing each after its timeout.
    Stop(Vec<(String, Duration)>),
    /// Ensures that an adopted container has exited and cannot restart, before its replacement uses its data.
    Seal(String),
    Remove(Vec<String>),
    Create(Part),
    /// Gives clones the names that Compose would give them.
    Rename(Vec<Container>),
    Start(Vec<String>),
    /// Nothing is due before this time, unless something happens.
    Rest(MonotonicTime),
}

/// Whether a container may have processes. A state that Postroad does not know counts as running.
pub(super) const fn may_run(container: &Container) -> bool {
    matches!(container.state, ContainerState::Running { .. } | ContainerState::Other(_))
}

fn is_missing_name(container: &Container) -> bool {
    !container.wanted_name.is_empty() && container.name != container.wanted_name
}

/// The service that the workload specifies, or else the only long-running service.
fn main_service(all: &[Service], named: &str) -> Option<String> {
    if !named.is_empty() {
        return Some(named.to_owned());
    }
    let lasting: Vec<&Service> = all.iter().filter(|service| !service.is_one_off && service.scale > 0).collect();
    match lasting[..] {
        [only] => Some(only.name.clone()),
        _ => None,
    }
}

fn settings_in<'a>(all: &'a [Service], name: &str) -> Option<&'a str> {
    let service = all.iter().find(|service| service.name == name)?;
    Some(service.settings.as_str())
}

impl Services {
    /// `lasting_gate` is the cgroup parent of the containers if they are persistent, and otherwise empty.
    pub(super) fn new(held: &HeldProject, lasting_gate: String) -> Self {
        Self {
            originals: held.originals.iter().cloned().collect_set(),
            adopted: held.adopted.clone(),
            lasting_gate,
            has_run: !held.running.is_empty(),
            ..Self::default()
        }
    }

    /// Updates the timing settings. The services' start timeout is reset when the pre-rollout command finishes, because
    /// that command has its own timeout.
    pub(super) const fn set_timing(&mut self, now: MonotonicTime, timing: Timing) {
        if self.timing.awaits_command && !timing.awaits_command {
            self.began = now;
        }
        self.timing = timing;
    }

    /// Starts a new replica. Its services start their trial (canary period), unless they were adopted while running.
    pub(super) fn begin(&mut self, now: MonotonicTime, all: Vec<Service>, main: &str) {
        self.set_plan(now, all, main);
        for record in self.service_records.values_mut() {
            record.is_on_trial = !self.has_run;
            record.may_get_idle_container = self.originals.is_empty();
        }
    }

    /// Resumes a rediscovered replica.
    pub(super) fn resume(&mut self, now: MonotonicTime, all: Vec<Service>, main: &str) {
        self.set_plan(now, all, main);
        self.phase = Phase::Resuming;
    }

    /// Switches to another version, and returns whether the main service is replaced.
    pub(super) fn renew(&mut self, now: MonotonicTime, all: Vec<Service>, main: &str) -> bool {
        // Collect the services that were unhealthy before this update, whose faults are not blamed on it. A service
        // with old containers on standby is excluded, because only its new containers have the problem.
        let has_problem =
            |service: &&Service| self.problem(service).is_some() && !self.has_old_containers(&service.name);
        let unwell = self.all.iter().filter(has_problem);
        let unwell: BTreeSet<String> = unwell.map(|service| service.name.clone()).collect_set();
        let was_renewing = self.is_renewing();
        self.clear_stops_for_deploy();
        self.service_records.retain(|name, _| settings_in(&self.all, name) == settings_in(&all, name));
        self.set_plan(now, all, main);
        self.phase = Phase::Replacing;
        self.mark_outdated_as_old(now);
        self.mark_obsolete();
        for service in &self.all {
            let keeps_container = self.desired(&service.name).next().is_some();
            let has_old_containers = self.has_old_containers(&service.name);
            let Some(record) = self.service_records.get_mut(&service.name) else { continue };
            record.is_rejected = false;
            if !keeps_container && !record.progress.is_done() {
                let is_exempt = unwell.contains(&service.name);
                *record = ServiceRecord { is_on_trial: true, is_exempt, ..ServiceRecord::default() };
            } else if !was_renewing && !has_old_containers {
                // This service is unchanged, so it is not on trial. It stays on trial only if this update interrupts an
                // earlier update that started it.
                record.is_on_trial = false;
            }
        }
        self.retry_failed_one_offs();
        self.news.failure = None;
        let Some(main) = &self.main else { return false };
        self.service_records.get(main).is_none_or(|record| record.is_on_trial)
    }

    /// Requests that the clones be stopped and removed, so that the adopted containers can be handed back to the user.
    pub(super) fn leave(&mut self) {
        self.phase = Phase::Leaving;
        self.overlaps.clear();
    }

    fn set_plan(&mut self, now: MonotonicTime, all: Vec<Service>, main: &str) {
        self.main = main_service(&all, main);
        self.finished.retain(|name, _| all.iter().any(|service| service.name == *name));
        self.all = all;
        self.began = now;
        self.skip_finished();
    }

    pub(super) fn has_clones(&self) -> bool {
        self.containers.iter().any(|container| !self.is_original(container))
    }

    pub(super) const fn has_never_run(&self) -> bool {
        !self.has_run
    }

    /// Whether any adopted container is running, or may run again.
    pub(super) fn has_original(&self) -> bool {
        let is_in_use =
            |container: &Container| may_run(container) || self.disposition(container) == Disposition::Desired;
        self.containers.iter().any(|container| self.is_original(container) && is_in_use(container))
    }

    /// The IDs of the adopted containers that have stopped and may run again.
    pub(super) fn idle_originals(&self) -> Vec<String> {
        let mut idle = Vec::new();
        for container in &self.containers {
            if self.is_original(container) && self.is_desired(container) && !may_run(container) {
                idle.push(container.id.clone());
            }
        }
        idle
    }

    /// The containers that make up the replica: the desired containers, and any others that have not stopped yet.
    pub(super) fn present(&self) -> Vec<Container> {
        self.containers.iter().filter(|container| may_run(container) || self.is_desired(container)).cloned().collect()
    }

    /// How a keeper stops a container of this service.
    pub(super) fn stop_rule(&self, name: &str) -> StopRule {
        let needs = self.dependencies(name);
        let mut grace = self.service(name).and_then(|service| service.grace);
        // Its dependencies stop only after it does, so it needs a timeout. A service without dependencies blocks
        // nothing, and may use the workload's entire stop timeout.
        if grace.is_none() && !needs.is_empty() {
            grace = Some(GRACE_DEFAULT);
        }
        StopRule { service: name.to_owned(), needs, grace }
    }

    const fn has_plan(&self) -> bool {
        !self.all.is_empty()
    }

    const fn is_lasting(&self) -> bool {
        !self.lasting_gate.is_empty()
    }

    /// Whether the node may restart adopted containers. They do not mount the gate directory, so the engine could
    /// execute a delayed start after a lease has expired. Under a lease, a stopped one is replaced by a clone instead.
    const fn may_start_originals(&self) -> bool {
        self.is_lasting() && !self.timing.has_lease
    }

    /// Whether an update is in progress.
    const fn is_renewing(&self) -> bool {
        matches!(self.phase, Phase::Replacing | Phase::Settling)
    }

    fn service(&self, name: &str) -> Option<&Service> {
        self.all.iter().find(|service| service.name == name)
    }

    fn is_main(&self, service: &str) -> bool {
        self.main.as_deref() == Some(service)
    }

    /// The direct and transitive dependencies of a service.
    fn dependencies(&self, name: &str) -> BTreeSet<String> {
        let mut found = BTreeSet::new();
        let mut unvisited = vec![name];
        while let Some(next) = unvisited.pop() {
            let Some(service) = self.service(next) else { continue };
            for need in &service.needs {
                if found.insert(need.service.clone()) {
                    unvisited.push(need.service.as_str());
                }
            }
        }
        found.remove(name);
        found
    }

    fn is_original(&self, container: &Container) -> bool {
        self.originals.contains(&container.id)
    }

    fn lifecycle(&self, container: &Container) -> Lifecycle {
        self.container_records.get(&container.id).map_or_default(|record| record.lifecycle)
    }

    fn disposition(&self, container: &Container) -> Disposition {
        self.container_records.get(&container.id).map_or_default(|record| record.disposition)
    }

    /// Whether a container belongs to the current version. An old container on standby does not, although a rollback
    /// may make it current again.
    fn is_desired(&self, container: &Container) -> bool {
        self.disposition(container) == Disposition::Desired && !self.is_old_container(container)
    }

    /// Whether a container must still be stopped, removed or sealed before another can take its place.
    fn has_name_conflict(&self, container: &Container) -> bool {
        match self.disposition(container) {
            Disposition::Desired => false,
            Disposition::Obsolete => true,
            Disposition::Sealed => may_run(container),
        }
    }

    /// The containers of a service that should stay.
    fn desired<'a>(&'a self, service: &'a str) -> impl Iterator<Item = &'a Container> {
        self.containers.iter().filter(move |container| container.service == service && self.is_desired(container))
    }
}
