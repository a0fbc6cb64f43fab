//! Keeps a host ready to start containers. It checks that the engine responds, pulls the images, and carries out the
//! leader's orders for adopted containers and projects (the *originals*).
//!
//! Any result can become stale, because people prune images, restart engines and start containers manually. Every job
//! therefore runs periodically, and an error only delays the job (AV-5, AV-29, AV-33).

use core::time::Duration;
use std::collections::{BTreeMap, BTreeSet};

use postroad_core::{
    behavior::{Behavior, Turn},
    collect::Collect,
    time::MonotonicTime,
};
use serde::{Deserialize, Serialize};

pub use self::event::{Duties, Duty, Effect, Event, Job, Outcome};
#[doc(hidden)]
pub use self::volumes::{MountedVolume, VolumeClaims};
use super::{
    container::{
        EngineReport,
        original::{OriginalOrder, OriginalReport, OriginalState},
        preparation::{PreparationReport, Prepared},
    },
    view::{ReplicaView, WorkloadView},
};
use crate::id::Name;

mod event;
mod volumes;

/// The interval for rechecking something that was in the desired state. Health checks have the same default.
const POLL_INTERVAL: Duration = Duration::from_secs(30);

/// The recheck interval for an original that is being taken over. The operator's command is waiting for the takeover.
const TAKEOVER_INTERVAL: Duration = Duration::from_millis(500);

/// The interval between periodic cleanups, and between checks of the images that only a rollback needs.
const CLEAN_UP_INTERVAL: Duration = Duration::from_mins(10);

/// The backoff after a job's first error. It doubles with each further error.
const RETRY_FIRST: Duration = Duration::from_secs(1);

/// The maximum backoff for an unavailable engine. Querying the engine is cheap, and nothing starts until it responds.
const RETRY_ENGINE_MAX: Duration = Duration::from_secs(8);

/// The maximum backoff after a rejection, because registries have rate limits.
const RETRY_REFUSED_MAX: Duration = Duration::from_mins(5);

/// The maximum number of concurrent workload jobs that do not pull, so that a starting node does not flood its engine.
const INSPECTIONS_MAX: usize = 4;

/// The maximum number of concurrent pulls. More pulls would only compete for the same network and disk.
const PULLS_MAX: usize = 2;

/// The state of a host that has a container engine.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub struct Preparer {
    pub duties: Duties,
    pub findings: Findings,
    /// The jobs that the duties require. Empty until the first snapshot, because a cleanup before then would not know
    /// what is still needed.
    pub schedule: Vec<Scheduled>,
    /// The running jobs, each with whether it may pull. Some may no longer be scheduled.
    pub under_way: Vec<(Job, bool)>,
    /// When the timer fires, if it is set.
    pub wakes_at: Option<MonotonicTime>,
}

/// A job and the time of its next run.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Scheduled {
    pub job: Job,
    pub due: MonotonicTime,
    /// Whether the last attempt found that an image must be pulled.
    pub must_pull: bool,
    /// The number of consecutive failed attempts.
    pub errors: u32,
}

/// The results of a host's jobs.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Findings {
    pub engine: EngineReport,
    pub preparations: BTreeMap<Name, PreparationReport>,
    pub originals: BTreeMap<Name, OriginalReport>,
    /// The workloads whose originals are known not to restart automatically.
    pub tended: BTreeSet<Name>,
}

impl Findings {
    const fn has_engine(&self) -> bool {
        !self.engine.version.is_empty() && self.engine.problem.is_none()
    }

    /// Whether every revision that this host must be able to start is ready.
    fn has_prepared(&self, workload: &Name) -> bool {
        let mut revisions = self.preparations.get(workload).into_iter().flat_map(|report| report.revisions.values());
        revisions.all(|prepared| *prepared == Prepared::Ready)
    }

    /// Whether the node may start this replica now, or stop an older one for it. A process needs no preparation.
    #[must_use]
    pub fn may_start(&self, view: &WorkloadView, workload: &Name, replica: &ReplicaView) -> bool {
        if !replica.program.workload_kind().needs_preparation() {
            return true;
        }
        let added = view.preparations.get(workload).map(|preparation| preparation.added);
        let report = self.preparations.get(workload).filter(|report| Some(report.added) == added);
        let is_settled = view.originals.get(workload).is_none_or(|original| {
            !matches!(original.order, OriginalOrder::GiveBack { .. }) && self.tended.contains(workload)
        });
        self.has_engine()
            && is_settled
            && report.is_some_and(|report| report.revisions.get(&replica.revision) == Some(&Prepared::Ready))
    }

    /// Drops the results that the duties no longer need, and adds entries for new revisions.
    fn follow(&mut self, duties: &Duties) {
        let duty = |name: &Name, added| duties.workloads.get(name).filter(|duty| duty.added == added);
        self.preparations.retain(|name, report| duty(name, report.added).is_some());
        self.originals.retain(|name, report| duty(name, report.added).is_some_and(|duty| duty.order.is_some()));
        self.tended.retain(|name| self.originals.contains_key(name));
        for (name, duty) in &duties.workloads {
            let report = self.preparations.entry(name.clone()).or_default();
            let known = |number: &u32| (*number, report.revisions.get(number).cloned().unwrap_or_default());
            *report =
                PreparationReport { added: duty.added, revisions: duty.revisions.iter().map(known).collect_map() };
        }
    }

    fn record_outcome(&mut self, job: &Job, outcome: Outcome) {
        match (job, outcome) {
            (Job::Engine, Outcome::Engine(engine)) => self.engine = engine,
            (Job::Engine, Outcome::Delayed { reason } | Outcome::Failed { reason }) => {
                self.engine.problem = Some(reason);
            }
            (Job::Original { workload, .. }, Outcome::Original(report)) => {
                self.originals.insert(workload.clone(), report);
                self.tended.insert(workload.clone());
            }
            (Job::Original { workload, added }, Outcome::Delayed { reason } | Outcome::Failed { reason }) => {
                let state = self.originals.get(workload).map_or(OriginalState::Waiting, |report| report.state);
                self.originals.insert(workload.clone(), OriginalReport { added: *added, state, problem: Some(reason) });
            }
            (Job::Revision { workload, number, .. }, outcome) => {
                let known = self.preparations.get_mut(workload).and_then(|report| report.revisions.get_mut(number));
                let Some(prepared) = known else { return };
                match outcome {
                    Outcome::Done => *prepared = Prepared::Ready,
                    Outcome::Delayed { reason } => *prepared = Prepared::Delayed { reason },
                    Outcome::Failed { reason } => *prepared = Prepared::Failed { reason },
                    // The reason for an earlier error is kept while the job is retried.
                    Outcome::Lacking if *prepared == Prepared::Ready => *prepared = Prepared::Working,
                    Outcome::Lacking | Outcome::Engine(_) | Outcome::Original(_) => {}
                }
            }
            _ => {}
        }
    }
}

impl Scheduled {
    /// Schedules the next attempt. A request to repeat the job that arrived while it was running is preserved.
    fn plan(&mut self, now: MonotonicTime, outcome: &Outcome, order: Option<OriginalOrder>) {
        let longest = match outcome {
            Outcome::Delayed { .. } | Outcome::Failed { .. } if self.job == Job::Engine => Some(RETRY_ENGINE_MAX),
            Outcome::Failed { .. } => Some(RETRY_REFUSED_MAX),
            // An earlier image may be gone for good, and nothing waits for it.
            Outcome::Delayed { .. } if matches!(self.job, Job::Mirror { .. }) => Some(RETRY_REFUSED_MAX),
            Outcome::Delayed { .. } | Outcome::Original(OriginalReport { problem: Some(_), .. }) => Some(POLL_INTERVAL),
            _ => None,
        };
        self.must_pull = *outcome == Outcome::Lacking;
        let after = match longest {
            _ if self.must_pull => Duration::ZERO,
            Some(longest) => RETRY_FIRST.saturating_mul(2_u32.saturating_pow(self.errors)).min(longest),
            None if matches!(self.job, Job::CleanUp | Job::Mirror { .. }) => CLEAN_UP_INTERVAL,
            None if matches!(self.job, Job::Original { .. }) && order != Some(OriginalOrder::Keep) => TAKEOVER_INTERVAL,
            None => POLL_INTERVAL,
        };
        if !self.must_pull {
            self.errors = longest.map_or(0, |_| self.errors.saturating_add(1));
        }
        self.due = self.due.min(now.saturating_add(after));
    }
}

impl Preparer {
    fn order(&self, job: &Job) -> Option<OriginalOrder> {
        self.duties.workloads.get(job.workload()?)?.order
    }

    fn expedite(&mut self, now: MonotonicTime, is_meant: impl Fn(&Job) -> bool) {
        for scheduled in self.schedule.iter_mut().filter(|scheduled| is_meant(&scheduled.job)) {
            scheduled.due = scheduled.due.min(now);
        }
    }

    fn on_engine_change(&mut self, now: MonotonicTime) {
        self.expedite(now, |job| matches!(job, Job::Engine | Job::Original { .. }));
        // Someone may have stopped the placeholder container that protects the volumes from pruning, so check it now.
        // Skip this if that container failed to start, because the failure itself triggers this event and would bypass
        // the retry backoff.
        let has_failed =
            self.schedule.iter().any(|scheduled| scheduled.job == Job::HoldVolumes && scheduled.errors > 0);
        if !has_failed {
            self.expedite(now, |job| *job == Job::HoldVolumes);
        }
    }

    fn follow(&mut self, now: MonotonicTime, duties: Duties) {
        let mut known: BTreeMap<Job, Scheduled> =
            self.schedule.drain(..).map(|scheduled| (scheduled.job.clone(), scheduled)).collect_map();
        let plan = |job: Job| known.remove(&job).unwrap_or(Scheduled { job, due: now, must_pull: false, errors: 0 });
        self.schedule = duties.jobs().map(plan).collect();
        self.findings.follow(&duties);
        let had = core::mem::replace(&mut self.duties, duties.clone());
        let has = duties;
        let order = |duties: &Duties, name: &Name| duties.workloads.get(name).and_then(|duty| duty.order);
        self.expedite(now, |job| match job {
            Job::Original { workload, .. } => order(&had, workload) != order(&has, workload),
            Job::CleanUp => {
                let is_removed = |name: &Name| !has.workloads.contains_key(name);
                !had.images.is_subset(&has.images)
                    || had.originals().ne(has.originals())
                    || had.workloads.keys().any(is_removed)
                    || has.volumes.is_empty() && !had.volumes.is_empty()
            }
            Job::HoldVolumes => had.volumes != has.volumes,
            Job::Revision { workload, .. } => had.restored.get(workload) != has.restored.get(workload),
            Job::Mirror { workload, .. } => {
                let before = had.workloads.get(workload).map(|duty| &duty.mirrored);
                before != has.workloads.get(workload).map(|duty| &duty.mirrored)
            }
            Job::Engine => false,
        });
    }

    fn ended(&mut self, now: MonotonicTime, job: &Job, outcome: Outcome) {
        self.under_way.retain(|(other, _)| other != job);
        let order = self.order(job);
        let had_engine = self.findings.has_engine();
        let Some(scheduled) = self.schedule.iter_mut().find(|scheduled| scheduled.job == *job) else { return };
        scheduled.plan(now, &outcome, order);
        let should_recheck_engine = had_engine && *job != Job::Engine && matches!(outcome, Outcome::Delayed { .. });
        self.findings.record_outcome(job, outcome);
        if should_recheck_engine {
            self.expedite(now, |job| *job == Job::Engine);
        } else if !had_engine && self.findings.has_engine() {
            self.expedite(now, |job| *job != Job::Engine);
        }
    }

    /// Whether a job may start once it is due. This changes only with an event, never just with time.
    fn may_start_job(&self, scheduled: &Scheduled) -> bool {
        let is_same = |other: &Job| match (other, &scheduled.job) {
            // A job for an earlier workload with the same name also counts, because both may operate on the same
            // container.
            (Job::Original { workload: one, .. }, Job::Original { workload: other, .. }) => one == other,
            (one, other) => one == other,
        };
        if self.under_way.iter().any(|(other, _)| is_same(other)) {
            return false;
        }
        let workload_jobs = self.under_way.iter().filter(|(job, _)| job.workload().is_some());
        let same_kind_count = workload_jobs.filter(|(_, pulls)| *pulls == scheduled.must_pull).count();
        let has_engine = self.findings.has_engine();
        match &scheduled.job {
            Job::Engine => true,
            Job::CleanUp | Job::HoldVolumes => has_engine,
            // Do not pull during a cleanup. If the cleanup started before this image was needed, it would remove the
            // image.
            Job::Revision { .. } if scheduled.must_pull => {
                has_engine && same_kind_count < PULLS_MAX && self.under_way.iter().all(|(job, _)| *job != Job::CleanUp)
            }
            // Earlier images are fetched last, and always leave a slot free for an image that a replica needs.
            Job::Mirror { workload, .. } if scheduled.must_pull => {
                has_engine
                    && same_kind_count == 0
                    && self.findings.has_prepared(workload)
                    && self.under_way.iter().all(|(job, _)| *job != Job::CleanUp)
            }
            Job::Revision { .. } | Job::Mirror { .. } => has_engine && same_kind_count < INSPECTIONS_MAX,
            Job::Original { workload, .. } => {
                same_kind_count < INSPECTIONS_MAX && self.may_maintain(workload, self.order(&scheduled.job))
            }
        }
    }

    fn may_maintain(&self, workload: &Name, order: Option<OriginalOrder>) -> bool {
        let Findings { preparations, originals, .. } = &self.findings;
        if order == Some(OriginalOrder::TakeOver) {
            // A takeover turns off the original's restart policy, so wait until this host could start a replacement.
            let revisions = || preparations.get(workload).into_iter().flat_map(|report| report.revisions.values());
            let is_ready = revisions().next().is_some() && revisions().all(|prepared| *prepared == Prepared::Ready);
            return is_ready && self.findings.has_engine();
        }
        // An original that was given back belongs to the operator, so this node leaves it alone.
        originals.get(workload).is_none_or(|report| report.state != OriginalState::GivenBack)
    }

    /// Starts the jobs that are due, most overdue first, and sets the timer for the others.
    fn advance(&mut self, now: MonotonicTime, effects: &mut Vec<Effect>) {
        loop {
            let possible = self.schedule.iter().enumerate().filter(|(_, scheduled)| self.may_start_job(scheduled));
            let Some((due, next)) = possible.map(|(index, scheduled)| (scheduled.due, index)).min() else { return };
            if due > now {
                if self.wakes_at.replace(due) != Some(due) {
                    effects.push(Effect::WakeAt { at: due });
                }
                return;
            }
            let scheduled = &mut self.schedule[next];
            scheduled.due = MonotonicTime::NEVER;
            self.under_way.push((scheduled.job.clone(), scheduled.must_pull));
            effects.push(Effect::Begin { job: scheduled.job.clone(), may_pull: scheduled.must_pull });
        }
    }
}

impl Behavior for Preparer {
    const NAME: &'static str = "preparer";
    type Event = Event;
    type Effect = Effect;

    fn on(&mut self, turn: Turn, event: Event, effects: &mut Vec<Effect>) {
        let now = turn.now;
        let before = self.findings.clone();
        match event {
            Event::Changed { duties } => self.follow(now, *duties),
            Event::EngineChanged => self.on_engine_change(now),
            Event::ReplicaChanged { workload } if self.duties.workloads.contains_key(&workload) => {
                self.expedite(now, |job| job.workload() == Some(&workload));
            }
            // This replica belongs to a removed workload. Its images, and the seal (a frozen cgroup) that blocked its
            // original from starting, may be unused now.
            Event::ReplicaChanged { .. } => self.expedite(now, |job| *job == Job::CleanUp),
            Event::Ended { job, outcome } => self.ended(now, &job, outcome),
            Event::Timer => self.wakes_at = None,
        }
        if self.findings != before {
            effects.push(Effect::Report { findings: Box::new(self.findings.clone()) });
        }
        self.advance(now, effects);
    }
}

#[cfg(test)]
mod tests;
