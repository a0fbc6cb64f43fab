//! Decides whether a service that runs to completion, such as a migration, has to run.
//!
//! Each such service has a history of its completed *work*, where each entry is a digest of the settings that it ran
//! with. The last entry is the digest of the current version, or [`SUPERSEDED`] if that version has not finished.
//!
//! | the version's work is | in a deploy | in a rollback or restart |
//! |---|---|---|
//! | the last entry | skipped | skipped |
//! | an earlier entry | runs, as under Compose | skipped, because it may not understand data from a later version |
//! | not in the history | runs | runs |

use std::time::Duration;

use postroad_core::time::MonotonicTime;

use super::{
    Services,
    records::{Progress, ServiceRecord},
};
use crate::ports::services::Service;

/// How many versions of a finished service are remembered. This matches the number of revisions that a workload keeps.
const FINISHED_MAX: usize = 10;

/// The minimum time between two reports of a failure, so that they are not merged into one.
const REPORT_PAUSE_MIN: Duration = Duration::from_secs(1);

/// A placeholder history entry that never equals a work digest.
const SUPERSEDED: &str = "";

/// Makes `work` the last entry of a history.
fn move_to_end(history: &mut Vec<String>, work: &str) {
    history.retain(|other| other != work && other != SUPERSEDED);
    history.drain(..history.len().saturating_sub(FINISHED_MAX));
    history.push(work.to_owned());
}

impl Services {
    /// Creates a record for each service, and prevents services that already finished from starting.
    pub(super) fn skip_finished(&mut self) {
        for service in self.all.clone() {
            let has_finished = self.select_work(&service);
            let record = self.service_records.entry(service.name).or_default();
            if has_finished && record.progress == Progress::Unstarted {
                record.progress = Progress::DoneEarlier;
            }
        }
    }

    /// Updates a service's history for the current version, and returns whether its work is skipped.
    fn select_work(&mut self, service: &Service) -> bool {
        // A service that was a one-off when the project was adopted had already finished by then.
        if service.is_one_off && self.adopted.get(&service.name) == Some(&service.settings) {
            self.finished.entry(service.name.clone()).or_insert_with(|| vec![service.work.clone()]);
        }
        if !self.may_finish(service) {
            return false;
        }
        let Some(history) = self.finished.get_mut(&service.name) else { return false };
        let is_skipped = if self.timing.is_deploying {
            history.last() == Some(&service.work)
        } else {
            history.contains(&service.work)
        };
        move_to_end(history, if is_skipped { &service.work } else { SUPERSEDED });
        is_skipped
    }

    pub(super) fn note_finished(&mut self, service: &Service) {
        move_to_end(self.finished.entry(service.name.clone()).or_default(), &service.work);
    }

    /// Records that a service is running. If someone started it again, its work is unfinished until it exits.
    pub(super) fn note_unfinished(&mut self, service: &Service) {
        if let Some(history) = self.finished.get_mut(&service.name)
            && history.pop_if(|work| *work == service.work).is_some()
        {
            move_to_end(history, SUPERSEDED);
        }
    }

    /// Whether a failed run is final. A migration that failed halfway may do damage in a second run. Once its revision
    /// is proven, a failure is more likely to be temporary, so the service is retried like any other.
    pub(super) const fn runs_once(&self, service: &Service) -> bool {
        service.is_one_off && service.restart.is_none() && self.timing.is_deploying
    }

    fn failed_one_offs(&self) -> Vec<Service> {
        let has_failed = |record: &ServiceRecord| record.progress == Progress::Done && record.fault.is_some();
        let all = self.all.iter().filter(|service| service.is_one_off && service.restart.is_none());
        all.filter(|service| self.service_records.get(&service.name).is_some_and(has_failed)).cloned().collect()
    }

    /// Reports a failed one-off again after each backoff. The one-off is not rerun, but a rollout without a rollback
    /// target needs several failure reports before it fails.
    pub(super) fn repeat_failures(&mut self, now: MonotonicTime) {
        let backoff = self.timing.backoff;
        for service in self.failed_one_offs() {
            let record = self.service_record(&service.name);
            if record.counts_against_version() && now >= record.not_before {
                record.failures = record.failures.saturating_add(1);
                record.not_before = now.saturating_add(backoff.wait(record.failures).max(REPORT_PAUSE_MIN));
                self.news.failure = record.fault.clone();
            }
        }
    }

    /// Lets an update rerun the one-offs that have failed, even if it does not change them, because the update may have
    /// fixed the cause.
    pub(super) fn retry_failed_one_offs(&mut self) {
        for service in self.failed_one_offs() {
            let runs: Vec<_> =
                self.desired(&service.name).map(|container| (container.id.clone(), container.run.clone())).collect();
            self.interrupted.extend(runs);
            *self.service_record(&service.name) = ServiceRecord { is_on_trial: true, ..ServiceRecord::default() };
        }
    }
}
