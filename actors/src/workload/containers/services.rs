//! Decides what happens next to the containers of a project. Nothing here calls a port: the project's loop passes in
//! what the engine has said, and asks for the next [`Step`]. The same rules cover the first start, an exit and an
//! update, so a lost answer or a restart of the node needs no rule of its own.
//!
//! A project has one [`Phase`], which is `Steady` at first:
//!
//! | from | transition | to |
//! |---|---|---|
//! | any | `resume`: a replica that was found is told its plan | `Resuming` |
//! | `Resuming` | `accept_found_containers`: the engine has described them | `Steady`; in an overlap, `Settling` |
//! | any | `renew`: the replica takes another version | `Replacing` |
//! | `Replacing` | `finish_replacing`: no outdated container is left, and no new one is lacking | `Settling` |
//! | `Settling` | `finish_settling`: each new service has shown whether it works | `Steady` |
//! | any | `leave`: the originals are to be given back | `Leaving` |
//!
//! - `records`: the states of each container and each service
//! - `observe`: takes in the engine's list of containers, and finds those that must go
//! - `exits`: what an exit, a refusal or the verdict of a health check means for a service
//! - `stops`: the runs that have not ended by themselves, and the services that stay stopped
//! - `overlap`: the services that start beside their old containers; `switch`: which of those get the connections;
//!   `announcing`: how the other services learn of that
//! - `notes`: what outlasts the node's process and the replica
//! - `steps`: the next step
//! - `standing`: what a service waits for, and how far the project is

mod announcing;
mod exits;
mod notes;
mod observe;
mod overlap;
mod records;
mod standing;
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

use self::records::{ContainerRecord, Fate, Life, Progress, ServiceRecord};
pub(super) use self::{notes::data_directories, overlap::Choice};
use crate::ports::{
    engine::{Container, ContainerState},
    fence::{HeldProject, StopRule},
    services::{Announced, Announcement, Finished, News, Overlap, OverlapRules, Part, Service, Stopped, Timing},
};

/// How long the engine gives a container to stop, if its service names no time.
const GRACE_DEFAULT: Duration = Duration::from_secs(10);

/// The services of one replica.
#[derive(Debug, Default)]
pub(super) struct Services {
    phase: Phase,
    /// The services of the plan. A replica that was found has none until it is told its plan.
    all: Vec<Service>,
    /// The service that has the workload's port and health check.
    main: Option<String>,
    timing: Timing,
    /// The ids of the adopted containers that the keeper has held.
    originals: BTreeSet<String>,
    /// The settings of each service at the takeover. A clone has its settings in a label, and an original has not.
    adopted: BTreeMap<String, String>,
    /// The originals that earlier replicas, or earlier processes of the node, have replaced.
    replaced: BTreeSet<String>,
    /// The cgroup parent of the gate, if the containers outlast the replica.
    lasting_gate: String,
    /// The Compose project of its clones.
    project_name: Option<String>,
    /// The containers as the engine last described them, except that an interrupted one counts as never started.
    containers: Vec<Container>,
    /// By the id of the container.
    container_records: BTreeMap<String, ContainerRecord>,
    /// By the name of the service.
    service_records: BTreeMap<String, ServiceRecord>,
    /// The runs that have not ended by themselves, by the ids of their containers.
    interrupted: BTreeMap<String, String>,
    stopped: BTreeMap<String, Stopped>,
    finished: Finished,
    recall: notes::Recall,
    /// Those of the plan.
    pub(super) rules: OverlapRules,
    /// By the name of the service.
    overlaps: BTreeMap<String, Overlap>,
    /// The ports on which the containers listen whose services wait for a switch, by their ids.
    pub(super) listening: BTreeMap<String, BTreeSet<u16>>,
    announced: Announced,
    /// Grows whenever connections are led to other containers, or a proxy has reloaded.
    generation: u64,
    /// Whether the present step may make a proxy reload.
    is_reloading: bool,
    /// Whether any container has run in this replica.
    has_run: bool,
    /// When the replica or its latest update began.
    began: MonotonicTime,
    /// What has happened since the project's loop last took this.
    pub(super) news: News,
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
enum Phase {
    /// The services start, run and restart as the plan says.
    #[default]
    Steady,
    /// The replica was found, and the engine has not described its containers since it was told its plan.
    Resuming,
    /// Containers of an earlier version are left, or new ones are lacking.
    Replacing,
    /// The new containers exist, but have not all shown whether they work.
    Settling,
    /// The clones are stopped and removed, and nothing starts.
    Leaving,
}

/// What the project's loop does next. It handles the containers of one step side by side.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) enum Step {
    /// Tells the containers where the services are.
    Announce(Announcement),
    /// Stops containers, each of which is killed after its time.
    Stop(Vec<(String, Duration)>),
    /// Makes sure that an original has ended and cannot start, before a clone gets its data.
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

fn lacks_name(container: &Container) -> bool {
    !container.wanted_name.is_empty() && container.name != container.wanted_name
}

/// The service that the workload has named, or else the only one that is meant to keep running.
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
    /// `lasting_gate` is the cgroup parent of the keeper's gate, if the containers outlast the replica.
    pub(super) fn new(held: &HeldProject, lasting_gate: String) -> Self {
        Self {
            originals: held.originals.iter().cloned().collect_set(),
            adopted: held.adopted.clone(),
            lasting_gate,
            has_run: !held.running.is_empty(),
            ..Self::default()
        }
    }

    /// The command before the rollout has a time limit of its own, so the services' time begins when it has ended.
    pub(super) const fn set_timing(&mut self, now: MonotonicTime, timing: Timing) {
        if self.timing.awaits_command && !timing.awaits_command {
            self.began = now;
        }
        self.timing = timing;
    }

    /// Begins a new replica. Its services are on trial, unless they were adopted as they ran.
    pub(super) fn begin(&mut self, now: MonotonicTime, all: Vec<Service>, main: &str) {
        self.set_plan(now, all, main);
        for record in self.service_records.values_mut() {
            record.is_on_trial = !self.has_run;
            record.may_get_idle_container = self.originals.is_empty();
        }
    }

    /// Goes on with a replica that was found.
    pub(super) fn resume(&mut self, now: MonotonicTime, all: Vec<Service>, main: &str) {
        self.set_plan(now, all, main);
        self.phase = Phase::Resuming;
    }

    /// Takes another version, and returns whether its main service is replaced.
    pub(super) fn renew(&mut self, now: MonotonicTime, all: Vec<Service>, main: &str) -> bool {
        // A service whose old containers stand by was well before the trouble of their successors.
        let is_unwell = |service: &&Service| self.trouble(service).is_some() && !self.has_formers(&service.name);
        let unwell = self.all.iter().filter(is_unwell);
        let unwell: BTreeSet<String> = unwell.map(|service| service.name.clone()).collect_set();
        let was_renewing = self.is_renewing();
        self.service_records.retain(|name, _| settings_in(&self.all, name) == settings_in(&all, name));
        self.set_plan(now, all, main);
        self.phase = Phase::Replacing;
        self.set_outdated_aside(now);
        self.mark_unwanted();
        for service in &self.all {
            let keeps_container = self.wanted(&service.name).next().is_some();
            let has_formers = self.has_formers(&service.name);
            let Some(record) = self.service_records.get_mut(&service.name) else { continue };
            record.is_rejected = false;
            if !keeps_container && !record.progress.is_done() {
                let is_excused = unwell.contains(&service.name);
                *record = ServiceRecord { is_on_trial: true, is_excused, ..ServiceRecord::default() };
            } else if !was_renewing && !has_formers {
                // An update that interrupts another one also answers for the services which that one has started.
                record.is_on_trial = false;
            }
        }
        self.news.failure = None;
        let Some(main) = &self.main else { return false };
        self.service_records.get(main).is_none_or(|record| record.is_on_trial)
    }

    /// Has the clones stop and go, so that the originals can be given back.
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

    /// Gives each service a record, and keeps those from starting that have finished before.
    fn skip_finished(&mut self) {
        for service in self.all.clone() {
            let has_finished = self.rewind_finished(&service);
            let record = self.service_records.entry(service.name).or_default();
            if has_finished && record.progress == Progress::Unstarted {
                record.progress = Progress::DoneEarlier;
            }
        }
    }

    /// Returns whether a service has finished this work before, and if so forgets its later runs.
    ///
    /// A rollback must not run an earlier migration again, because that may not know what a later one has made.
    fn rewind_finished(&mut self, service: &Service) -> bool {
        // A service that was one-off at the adoption had finished by then.
        if service.is_one_off && self.adopted.get(&service.name) == Some(&service.settings) {
            self.finished.entry(service.name.clone()).or_insert_with(|| vec![service.work.clone()]);
        }
        if !self.may_finish(service) {
            return false;
        }
        let Some(history) = self.finished.get_mut(&service.name) else { return false };
        let Some(place) = history.iter().position(|work| *work == service.work) else { return false };
        history.truncate(place + 1);
        true
    }

    pub(super) fn has_clones(&self) -> bool {
        self.containers.iter().any(|container| !self.is_original(container))
    }

    pub(super) const fn has_never_run(&self) -> bool {
        !self.has_run
    }

    /// Whether an original runs, or may run again.
    pub(super) fn has_original(&self) -> bool {
        let is_in_use = |container: &Container| may_run(container) || self.fate(container) == Fate::Wanted;
        self.containers.iter().any(|container| self.is_original(container) && is_in_use(container))
    }

    /// The ids of the originals that have stopped and may run again.
    pub(super) fn idle_originals(&self) -> Vec<String> {
        let mut idle = Vec::new();
        for container in &self.containers {
            if self.is_original(container) && self.is_wanted(container) && !may_run(container) {
                idle.push(container.id.clone());
            }
        }
        idle
    }

    pub(super) fn project_name(&self) -> Option<String> {
        self.project_name.clone()
    }

    pub(super) fn has_service(&self, name: &str) -> bool {
        self.service(name).is_some()
    }

    /// The containers that make up the replica: those that are to stay, and those that have not stopped yet.
    pub(super) fn present(&self) -> Vec<Container> {
        self.containers.iter().filter(|container| may_run(container) || self.is_wanted(container)).cloned().collect()
    }

    /// How a keeper stops a container of this service.
    pub(super) fn stop_rule(&self, name: &str) -> StopRule {
        let needs = self.dependencies(name);
        let mut grace = self.service(name).and_then(|service| service.grace);
        // Its dependencies stop only after it, so it needs a limit. A service without any holds nothing up, and may use
        // the workload's whole stop timeout.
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

    /// An original has no gate, so a late start could outlive a lease. Under a lease, a clone takes its place.
    const fn may_start_originals(&self) -> bool {
        self.is_lasting() && !self.timing.has_lease
    }

    /// Whether an update is under way.
    const fn is_renewing(&self) -> bool {
        matches!(self.phase, Phase::Replacing | Phase::Settling)
    }

    fn service(&self, name: &str) -> Option<&Service> {
        self.all.iter().find(|service| service.name == name)
    }

    fn is_main(&self, service: &str) -> bool {
        self.main.as_deref() == Some(service)
    }

    /// The services that this one needs, directly or through others.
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

    fn life(&self, container: &Container) -> Life {
        self.container_records.get(&container.id).map(|record| record.life).unwrap_or_default()
    }

    fn fate(&self, container: &Container) -> Fate {
        self.container_records.get(&container.id).map(|record| record.fate).unwrap_or_default()
    }

    /// Whether a container belongs to the present version. One that stands by does not, although its fate is open.
    fn is_wanted(&self, container: &Container) -> bool {
        self.fate(container) == Fate::Wanted && !self.is_former(container)
    }

    /// Whether a container must still be stopped, removed or sealed before another can take its place.
    fn is_in_the_way(&self, container: &Container) -> bool {
        match self.fate(container) {
            Fate::Wanted => false,
            Fate::Unwanted => true,
            Fate::Sealed => may_run(container),
        }
    }

    /// The containers of a service that are to stay.
    fn wanted<'a>(&'a self, service: &'a str) -> impl Iterator<Item = &'a Container> {
        self.containers.iter().filter(move |container| container.service == service && self.is_wanted(container))
    }
}
