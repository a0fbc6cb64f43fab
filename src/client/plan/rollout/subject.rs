//! Selects the rollout that a command waits for, and maps the rollout's state to the command's outcome.

use postroad_api::{status::workload::RolloutStatus, types::Workload};
use postroad_cluster::workload::{limits::HISTORY_MAX, rollout::RolloutState};

use crate::plan::outcome::Outcome;

/// The rollout that a log entry started. If the entry started none, some commands follow the previous rollout.
#[derive(Clone, Copy, Debug)]
pub struct Subject {
    entry: u64,
    command: Purpose,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Purpose {
    Change,
    Deploy,
    /// A rollback command whose rollout has not been found yet.
    RollbackRequest,
    Rollback,
    Wait,
}

pub(super) enum RolloutLookup {
    /// The responding node has not applied the entry yet.
    NotYet,
    Nothing,
    /// Later rollouts have pushed this rollout out of the cluster's history.
    Forgotten,
    Rollout(RolloutStatus),
}

impl Subject {
    /// For a command that only follows a rollout that it started.
    pub const fn change(entry: u64) -> Self {
        Self { entry, command: Purpose::Change }
    }

    /// For a command that specifies the program. If an earlier command specified the same program, this follows that
    /// rollout, so that a repeated deploy does not succeed before the revision is proven.
    pub const fn deploy(entry: u64) -> Self {
        Self { entry, command: Purpose::Deploy }
    }

    /// For `workload rollback`, which also accepts a rollback that the cluster started automatically.
    pub const fn rollback(entry: u64) -> Self {
        Self { entry, command: Purpose::RollbackRequest }
    }

    /// For `workload wait`: the latest rollout up to this entry.
    pub const fn latest(entry: u64) -> Self {
        Self { entry, command: Purpose::Wait }
    }

    /// Whether this was created by [`Self::deploy`].
    #[doc(hidden)]
    pub const fn is_deploy(&self) -> bool {
        matches!(self.command, Purpose::Deploy)
    }

    /// Finds the rollout, and tracks that same rollout from then on.
    pub(super) fn find(&mut self, workload: &Workload) -> RolloutLookup {
        if workload.as_of < self.entry {
            return RolloutLookup::NotYet;
        }
        let Some(rollout) = workload.rollouts.iter().rfind(|rollout| rollout.id <= self.entry) else {
            return if workload.rollouts.len() >= HISTORY_MAX {
                RolloutLookup::Forgotten
            } else {
                RolloutLookup::Nothing
            };
        };
        let is_followed = match (self.command, rollout.state) {
            // A workload's first revision replaces nothing, and `add` does not wait for it to be proven either.
            (Purpose::Deploy, RolloutState::Proving | RolloutState::Replacing) => rollout.revision > 1,
            _ if rollout.id == self.entry => true,
            (Purpose::Wait, _) | (Purpose::Deploy, RolloutState::Failed | RolloutState::RollbackFailed) => true,
            (Purpose::Change, _) => false,
            (Purpose::Deploy, state) => state.is_under_way(),
            (Purpose::RollbackRequest | Purpose::Rollback, state) => {
                state.is_under_way() || rollout.rollback_began.is_some()
            }
        };
        if !is_followed {
            return RolloutLookup::Nothing;
        }
        if rollout.id != self.entry && self.command != Purpose::Wait {
            // The command asked for the revision that this rollout currently targets.
            self.command = if rollout.rollback_began.is_some() { Purpose::Rollback } else { Purpose::Change };
        }
        if self.command == Purpose::RollbackRequest {
            // A rollback may be a new revision with the current secrets. If that is rolled back, the command has failed.
            self.command = if rollout.is_manual_rollback { Purpose::Rollback } else { Purpose::Change };
        }
        self.entry = rollout.id;
        RolloutLookup::Rollout(rollout.clone())
    }

    /// Whether the cluster abandoned the change that the command asked for.
    pub(super) fn is_lost(&self, rollout: &RolloutStatus) -> bool {
        match self.command {
            Purpose::Rollback => matches!(rollout.state, RolloutState::Failed | RolloutState::RollbackFailed),
            _ => rollout.has_failed,
        }
    }

    /// The rollout's outcome, or `None` if it is in progress. `is_first` is true for the first response after the
    /// change.
    pub(super) fn verdict(&self, rollout: &RolloutStatus, workload: &Workload, is_first: bool) -> Option<Outcome> {
        let is_stopped = workload.status.as_ref().is_some_and(|status| !status.is_wanted());
        Some(match rollout.state {
            RolloutState::Done => Outcome::Done,
            state if state.is_under_way() && !is_stopped => return None,
            _ if self.is_lost(rollout) => Outcome::Failed,
            RolloutState::RolledBack => Outcome::Done,
            RolloutState::Superseded => Outcome::Superseded,
            _ if is_first && self.command != Purpose::Wait => Outcome::Deferred,
            _ => Outcome::Stopped,
        })
    }
}

#[cfg(test)]
mod tests {
    use serde_json::{Value, json};

    use super::*;

    /// A rollout from revision 1 to 2. `back` says who started a rollback.
    fn rollout(id: u64, state: &str, back: &str) -> Value {
        json!({
            "id": id, "state": state, "revision": 2, "fallback": 1, "is_manual_rollback": back == "operator", "began": 0,
            "since": 0, "rollback_began": (!back.is_empty()).then_some(0), "is_dismissed": false,
            "has_failed": back == "cluster" || state.ends_with("failed"),
        })
    }

    fn followed(mut subject: Subject, rollouts: &[Value], state: &str, is_first: bool) -> &'static str {
        let status = json!({
            "name": "api", "state": state, "wanted": 1, "failover": "fast", "copies": [], "candidates": [], "voters": [],
        });
        let workload = json!({ "name": "api", "spec": {}, "made": 0, "changed": 1, "status": status, "rollouts": rollouts, "as_of": 50 });
        let workload: Workload = serde_json::from_value(workload).unwrap();
        match subject.find(&workload) {
            RolloutLookup::NotYet => "not yet",
            RolloutLookup::Nothing => "nothing",
            RolloutLookup::Forgotten => "forgotten",
            RolloutLookup::Rollout(rollout) => {
                subject.verdict(&rollout, &workload, is_first).map_or("waits", Outcome::as_str)
            }
        }
    }

    #[test]
    fn command_result_depends_on_its_own_rollout() {
        for (state, back, expected) in [
            ("proving", "", "waits"),
            ("replacing", "", "waits"),
            ("done", "", "done"),
            ("failed", "", "failed"),
            ("rolling-back", "cluster", "waits"),
            ("rolled-back", "cluster", "failed"),
            ("rollback-failed", "cluster", "failed"),
            ("superseded", "", "superseded"),
            ("superseded", "cluster", "failed"),
        ] {
            let rollouts = [rollout(5, "done", ""), rollout(7, state, back), rollout(9, "done", "")];
            assert_eq!(followed(Subject::deploy(7), &rollouts, "running", false), expected, "{state} {back}");
        }
        let later: Vec<Value> = (10..).take(HISTORY_MAX).map(|id| rollout(id, "done", "")).collect();
        assert_eq!(followed(Subject::change(7), &later, "running", false), "forgotten");
        assert_eq!(followed(Subject::change(51), &later, "running", false), "not yet");
        assert_eq!(followed(Subject::deploy(7), &[], "running", false), "nothing");
    }

    #[test]
    fn command_that_started_no_rollout_may_follow_an_earlier_one() {
        for (subject, state, back, expected) in [
            (Subject::change(8), "proving", "", "nothing"),
            (Subject::deploy(8), "proving", "", "waits"),
            (Subject::deploy(8), "failed", "", "failed"),
            (Subject::deploy(8), "done", "", "nothing"),
            (Subject::deploy(8), "rolling-back", "cluster", "waits"),
            (Subject::deploy(8), "rolled-back", "cluster", "nothing"),
            (Subject::rollback(8), "rolled-back", "cluster", "done"),
            (Subject::rollback(7), "rolled-back", "operator", "done"),
            (Subject::rollback(7), "rolled-back", "cluster", "failed"),
            (Subject::rollback(7), "rollback-failed", "operator", "failed"),
            (Subject::latest(50), "rolled-back", "cluster", "failed"),
            (Subject::latest(50), "rolled-back", "operator", "done"),
        ] {
            let found = followed(subject, &[rollout(7, state, back)], "running", false);
            assert_eq!(found, expected, "{subject:?} {state} {back}");
        }
    }

    #[test]
    fn distinguishes_stop_before_the_change_from_stop_during_rollout() {
        let proving = [rollout(7, "proving", "")];
        assert_eq!(followed(Subject::deploy(7), &proving, "stopped", true), "deferred");
        assert_eq!(followed(Subject::deploy(7), &proving, "stopping", false), "stopped");
        assert_eq!(followed(Subject::latest(50), &proving, "stopped", true), "stopped");
    }
}
