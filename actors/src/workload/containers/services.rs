//! Decides what happens next to the containers of a project. Nothing here calls a port: the project's loop passes in
//! what the engine has said, and asks for the next [`Step`]. The same rules cover the first start, an exit and an
//! update, so a lost answer or a restart of the node needs no rule of its own.
//!
//! A project has one [`Phase`], which is `Steady` at first:
//!
//! | from | transition | to |
//! |---|---|---|
//! | any | `resume`: a replica that was found is told its plan | `Resuming` |
//! | `Resuming` | `accept_found_containers`: the engine has described the containers | `Steady` |
//! | any | `renew`: the replica takes another version | `Replacing` |
//! | `Replacing` | `finish_replacing`: no outdated container is left, and no new one is lacking | `Settling` |
//! | `Settling` | `finish_settling`: each new service has shown whether it works | `Steady` |
//! | any | `leave`: the originals are to be given back | `Leaving` |
//!
//! - `records`: the states of each container and each service
//! - `observe`: takes in the engine's list of containers, and finds those that must go
//! - `exits`: what an exit, a refusal or the verdict of a health check means for a service
//! - `steps`: the next step
//! - `standing`: what a service waits for, and how far the project is

mod exits;
mod observe;
mod records;
mod standing;
mod steps;
#[cfg(test)]
mod tests;

use std::{
    collections::{BTreeMap, BTreeSet},
    time::Duration,
};

use postroad_core::{collect::Collect, time::MonotonicTime};

use self::records::{ContainerRecord, Fate, Life, Progress, ServiceRecord};
use crate::ports::{
    engine::{Container, ContainerState},
    fence::StopRule,
    services::{Finished, News, Part, Service, Timing},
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
    /// The containers as the engine last described them.
    containers: Vec<Container>,
    /// By the id of the container.
    container_records: BTreeMap<String, ContainerRecord>,
    /// By the name of the service.
    service_records: BTreeMap<String, ServiceRecord>,
    pub(super) finished: Finished,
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
    /// Stops containers, each of which is killed after its time.
    Stop(Vec<(String, Duration)>),
    /// Makes sure that an original has ended and cannot start, before a clone gets its data.
    Seal(String),
    Remove(Vec<String>),
    Create(Part),
    Start(Vec<String>),
    /// Nothing is due before this time, unless something happens.
    Rest(MonotonicTime),
}

/// Whether a container may have processes. A state that Postroad does not know counts as running.
pub(super) const fn may_run(container: &Container) -> bool {
    matches!(container.state, ContainerState::Running { .. } | ContainerState::Other(_))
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
    pub(super) fn new(originals: &[String], adopted: BTreeMap<String, String>) -> Self {
        Self { originals: originals.iter().cloned().collect_set(), adopted, ..Self::default() }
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
            record.is_on_trial = self.adopted.is_empty();
        }
    }

    /// Goes on with a replica that was found.
    pub(super) fn resume(&mut self, now: MonotonicTime, all: Vec<Service>, main: &str) {
        self.set_plan(now, all, main);
        self.phase = Phase::Resuming;
    }

    /// Takes another version, and returns whether its main service is replaced.
    pub(super) fn renew(&mut self, now: MonotonicTime, all: Vec<Service>, main: &str) -> bool {
        let unwell = self.all.iter().filter(|service| self.trouble(service).is_some());
        let unwell: BTreeSet<String> = unwell.map(|service| service.name.clone()).collect_set();
        let was_renewing = self.is_renewing();
        self.service_records.retain(|name, _| settings_in(&self.all, name) == settings_in(&all, name));
        self.set_plan(now, all, main);
        self.mark_unwanted();
        for service in &self.all {
            let keeps_container = self.wanted(&service.name).next().is_some();
            let Some(record) = self.service_records.get_mut(&service.name) else { continue };
            if !keeps_container && !record.progress.is_done() {
                let is_excused = unwell.contains(&service.name);
                *record = ServiceRecord { is_on_trial: true, is_excused, ..ServiceRecord::default() };
            } else if !was_renewing {
                // An update that interrupts another one also answers for the services which that one has started.
                record.is_on_trial = false;
            }
        }
        self.phase = Phase::Replacing;
        self.news.failure = None;
        let Some(main) = &self.main else { return false };
        self.service_records.get(main).is_none_or(|record| record.is_on_trial)
    }

    /// Has the clones stop and go, so that the originals can be given back.
    pub(super) const fn leave(&mut self) {
        self.phase = Phase::Leaving;
    }

    fn set_plan(&mut self, now: MonotonicTime, all: Vec<Service>, main: &str) {
        self.main = main_service(&all, main);
        for service in &all {
            let progress = if self.rewind_finished(service) { Progress::DoneEarlier } else { Progress::Unstarted };
            let new = ServiceRecord { progress, ..ServiceRecord::default() };
            self.service_records.entry(service.name.clone()).or_insert(new);
        }
        self.finished.retain(|name, _| all.iter().any(|service| service.name == *name));
        self.all = all;
        self.began = now;
    }

    /// Returns whether a one-off service has finished with these settings before, and if so forgets its later runs.
    ///
    /// A rollback must not run an earlier migration again, because that may not know what a later one has made.
    fn rewind_finished(&mut self, service: &Service) -> bool {
        // A service that was one-off at the adoption had finished by then.
        let at_adoption: Vec<String> = self.adopted.get(&service.name).cloned().into_iter().collect();
        let history = self.finished.entry(service.name.clone()).or_insert(at_adoption);
        if !service.is_one_off {
            return false;
        }
        let Some(place) = history.iter().position(|settings| *settings == service.settings) else { return false };
        history.truncate(place + 1);
        true
    }

    pub(super) fn has_clones(&self) -> bool {
        self.containers.iter().any(|container| !self.is_original(container))
    }

    pub(super) fn has_never_run(&self) -> bool {
        self.originals.is_empty() && self.container_records.values().all(|record| record.life == Life::Unseen)
    }

    pub(super) fn runs_original(&self) -> bool {
        self.containers.iter().any(|container| self.is_original(container) && may_run(container))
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

    fn is_wanted(&self, container: &Container) -> bool {
        self.fate(container) == Fate::Wanted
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
