//! Starts a fleet's new workloads in parallel, and polls them all with a single request.
//!
//! Earlier workloads can delay later ones: hosts limit concurrent image pulls, the leader limits concurrent placements,
//! and a program may fail until its database is up. A workload's start timeout and `--timeout` therefore only begin
//! once the earlier workloads have finished starting. It counts as done as soon as it is running.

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

/// The size of the sliding window of additions, counted from the oldest workload that is not running yet. It limits
/// concurrent starts, and how much is added after a workload that later fails. A cluster accepts about this many
/// workloads in the time that one takes to start.
const PENDING_MAX: usize = 32;

/// The workloads that were added and are still starting.
pub(in crate::cli) struct Additions<'a> {
    context: &'a Context,
    timeout: Option<Duration>,
    /// Oldest first.
    pending: Vec<Addition>,
    /// The number of workloads added so far.
    count: usize,
    last_response: Instant,
}

struct Addition {
    /// The caller's index for this workload.
    index: usize,
    /// The number of workloads added before this one.
    number: usize,
    draft: Draft,
    workload: Workload,
    wait: Wait<'static>,
    /// The `--timeout` deadline, once the timeout has started.
    deadline: Option<Instant>,
}

/// The response to a request for all workloads.
#[derive(Default)]
struct WorkloadListing {
    statuses: BTreeMap<Name, WorkloadStatus>,
    warnings: Vec<String>,
}

impl<'a> Additions<'a> {
    pub(in crate::cli) fn new(context: &'a Context, following: &Following) -> Self {
        let timeout = following.timeout.map(|seconds| Duration::from_secs(seconds.into()));
        Self { context, timeout, pending: Vec::new(), count: 0, last_response: Instant::now() }
    }

    pub(in crate::cli) fn is_empty(&self) -> bool {
        self.pending.is_empty()
    }

    pub(in crate::cli) fn has_capacity(&self) -> bool {
        self.pending.first().is_none_or(|oldest| self.count - oldest.number < PENDING_MAX)
    }

    /// Submits a new workload, and returns once the cluster has accepted it.
    pub(in crate::cli) fn add(&mut self, index: usize, prepared: Prepared, yes: bool) -> Result<(), Failure> {
        let (draft, _) = prepared.create_prerequisites(self.context, yes)?;
        let workload = read(&self.context.change(Wanted::Workload(&draft))?)?;
        let wait = Wait::new(None, Goal::Added);
        self.pending.push(Addition { index, number: self.count, draft, workload, wait, deadline: None });
        self.count += 1;
        Ok(())
    }

    /// Polls the workloads once after a delay, and returns the index and result of each one that has finished. If
    /// `is_stopping`, all timeouts run concurrently so that the command exits soon.
    pub(in crate::cli) fn follow(&mut self, is_stopping: bool) -> Vec<(usize, Result<Output, Failure>)> {
        let pause = self.last_response.elapsed();
        sleep(ASK_EVERY.saturating_sub(pause));
        // Do not count time spent on prompts, uploads or other additions, because no polling happened then.
        for addition in &mut self.pending {
            addition.deadline = addition.deadline.map(|deadline| deadline + pause.saturating_sub(ASK_EVERY));
        }
        let listed = self.list();
        self.last_response = Instant::now();
        let mut ended = Vec::new();
        for mut addition in mem::take(&mut self.pending) {
            let is_due = is_stopping || self.pending.is_empty();
            let polled = match &listed {
                Ok(listed) => self.poll_result(&mut addition, listed, is_due),
                Err(failure) => Err(failure.clone()),
            };
            match polled {
                Ok(None) => self.pending.push(addition),
                Ok(Some(waited)) => ended.push((addition.index, build_result(self.context, addition.draft, waited))),
                Err(failure) => ended.push((addition.index, Err(failure))),
            }
        }
        ended
    }

    /// Fetches all workloads. The list is long, so it is skipped if only one workload is starting.
    fn list(&self) -> Result<WorkloadListing, Failure> {
        let mut listed = WorkloadListing::default();
        if self.pending.len() > 1 {
            let (page, response) = self.context.call(endpoint::WORKLOAD_PAGE.request())?;
            for status in page.workloads {
                listed.statuses.insert(status.name.clone(), status);
            }
            listed.warnings = response.warnings;
        }
        Ok(listed)
    }

    /// Returns the result of a workload's wait, if it has finished. Its timeout only runs if `is_due`.
    fn poll_result(
        &self,
        addition: &mut Addition,
        listed: &WorkloadListing,
        is_due: bool,
    ) -> Result<Option<Waited>, Failure> {
        let warnings = if let Some(status) = listed.statuses.get(&addition.draft.name) {
            addition.workload.status = Some(status.clone());
            listed.warnings.clone()
        } else {
            let (workload, response) = present::workload(&self.context.client()?, &addition.draft.name)?;
            addition.workload = workload;
            response.warnings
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
        let response = endpoint::WORKLOAD_SHOW.answer(&addition.workload).warn(warnings);
        Ok(Some(Waited { is_reached, workload: addition.workload.clone(), answer: response }))
    }
}

/// Builds the same result that `workload add` would return after this wait.
fn build_result(context: &Context, draft: Draft, waited: Waited) -> Result<Output, Failure> {
    let output = wait::build_result(context, &draft.name, None, waited)?;
    change::addition_result(context, draft, output)
}
