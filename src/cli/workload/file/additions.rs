//! New workloads of a fleet that start side by side, and are followed with one request for all.
//!
//! A workload may be held up by those before it: hosts pull few images at a time, the leader places few workloads at a
//! time, and a program may fail until its database runs. So its time to start, and that of `--timeout`, begins only
//! when those have ended. It is done as soon as it runs.

use std::{
    collections::BTreeMap,
    mem,
    thread::sleep,
    time::{Duration, Instant},
};

use postroad_api::{Failure, Output, endpoint, status::workload::WorkloadStatus, types::Workload};
use postroad_client::plan::{
    Wanted,
    draft::Draft,
    goal::Goal,
    present,
    wait::{ASK_EVERY, Progress, Wait, Waited},
};
use postroad_cluster::id::Name;
use postroad_host::output::progress::ProgressOutput;

use super::{
    super::{Following, change, wait},
    declared::Prepared,
};
use crate::cli::{Context, read};

/// How many workloads are added from the oldest one on that does not run yet. It bounds the programs that start at once,
/// and what is added beside a workload that turns out to fail. A cluster accepts about as many while one starts.
const AHEAD_MAX: usize = 32;

/// The workloads that were added and have not ended their start.
pub(in crate::cli) struct Additions<'a> {
    context: &'a Context,
    timeout: Option<Duration>,
    /// The oldest first.
    under_way: Vec<Addition>,
    /// How many were added so far.
    count: usize,
    answered: Instant,
}

struct Addition {
    /// What the caller knows it by.
    place: usize,
    /// How many were added before it.
    number: usize,
    draft: Draft,
    workload: Workload,
    wait: Wait<'static>,
    /// The end of `--timeout`, once that has begun.
    deadline: Option<Instant>,
}

/// What a node has said of all workloads.
#[derive(Default)]
struct Listed {
    statuses: BTreeMap<Name, WorkloadStatus>,
    warnings: Vec<String>,
}

impl<'a> Additions<'a> {
    pub(in crate::cli) fn new(context: &'a Context, following: &Following) -> Self {
        let timeout = following.timeout.map(|seconds| Duration::from_secs(seconds.into()));
        Self { context, timeout, under_way: Vec::new(), count: 0, answered: Instant::now() }
    }

    pub(in crate::cli) fn is_empty(&self) -> bool {
        self.under_way.is_empty()
    }

    pub(in crate::cli) fn has_room(&self) -> bool {
        self.under_way.first().is_none_or(|oldest| self.count - oldest.number < AHEAD_MAX)
    }

    /// Sends a new workload, and returns once the cluster has accepted it.
    pub(in crate::cli) fn add(&mut self, place: usize, prepared: Prepared, yes: bool) -> Result<(), Failure> {
        let (draft, _) = prepared.provide(self.context, yes)?;
        let workload = read(&self.context.change(Wanted::Workload(&draft))?)?;
        let wait = Wait::new(None, Goal::Added);
        self.under_way.push(Addition { place, number: self.count, draft, workload, wait, deadline: None });
        self.count += 1;
        Ok(())
    }

    /// Looks at the workloads once, after a pause, and returns the place and the result of each whose wait has ended.
    /// If the command `is_stopping`, the time runs for all at once, so that it ends soon.
    pub(in crate::cli) fn follow(&mut self, is_stopping: bool) -> Vec<(usize, Result<Output, Failure>)> {
        let pause = self.answered.elapsed();
        sleep(ASK_EVERY.saturating_sub(pause));
        // Nobody looks at a workload during a question, an upload or other additions, so that time is not its own.
        for addition in &mut self.under_way {
            addition.deadline = addition.deadline.map(|deadline| deadline + pause.saturating_sub(ASK_EVERY));
        }
        let listed = self.list();
        self.answered = Instant::now();
        let mut ended = Vec::new();
        for mut addition in mem::take(&mut self.under_way) {
            let is_due = is_stopping || self.under_way.is_empty();
            let looked = match &listed {
                Ok(listed) => self.look(&mut addition, listed, is_due),
                Err(failure) => Err(failure.clone()),
            };
            match looked {
                Ok(None) => self.under_way.push(addition),
                Ok(Some(waited)) => ended.push((addition.place, conclude(self.context, addition.draft, waited))),
                Err(failure) => ended.push((addition.place, Err(failure))),
            }
        }
        ended
    }

    /// The list is long, so it is not read for a single workload.
    fn list(&self) -> Result<Listed, Failure> {
        let mut listed = Listed::default();
        if self.under_way.len() > 1 {
            let (page, answer) = self.context.call(endpoint::WORKLOAD_PAGE.request())?;
            for status in page.workloads {
                listed.statuses.insert(status.name.clone(), status);
            }
            listed.warnings = answer.warnings;
        }
        Ok(listed)
    }

    /// Returns how a workload's wait has ended, if it has. Its time runs only if it `is_due`.
    fn look(&self, addition: &mut Addition, listed: &Listed, is_due: bool) -> Result<Option<Waited>, Failure> {
        let warnings = if let Some(status) = listed.statuses.get(&addition.draft.name) {
            addition.workload.status = Some(status.clone());
            listed.warnings.clone()
        } else {
            let (workload, answer) = present::workload(&self.context.client()?, &addition.draft.name)?;
            addition.workload = workload;
            answer.warnings
        };
        let verdict = if is_due {
            if addition.deadline.is_none() {
                addition.deadline = self.timeout.map(|timeout| Instant::now() + timeout);
            }
            let printer = ProgressOutput::new(self.context.style, self.context.global.json);
            let mut report = |progress: Progress<'_>| printer.line(wait::describe(progress));
            addition.wait.judge(&addition.workload, addition.deadline, &mut report)
        } else {
            addition.wait.is_reached_early(&addition.workload).then_some(true)
        };
        let Some(is_reached) = verdict else { return Ok(None) };
        let answer = endpoint::WORKLOAD_SHOW.answer(&addition.workload).warn(warnings);
        Ok(Some(Waited { is_reached, workload: addition.workload.clone(), answer }))
    }
}

/// The result that `workload add` has after this wait.
fn conclude(context: &Context, draft: Draft, waited: Waited) -> Result<Output, Failure> {
    let output = wait::conclude(context, &draft.name, None, waited)?;
    change::conclude_addition(context, draft, output)
}
