//! Decides how `postroad recover` brings a workload back after the loss of hosts.
//!
//! Nothing here does any I/O. The command and the simulation both poll the workload's status, pass it to
//! [`WorkloadRecovery::advance`], and carry out the [`Action`] that it returns.
//!
//! - `steps`: what a workload needs next
//! - `plan`: the same decisions as sentences, for the operator to confirm

mod plan;
mod steps;

use std::time::Duration;

use postroad_cluster::limits::REPORT_STALE;
use postroad_core::{level::Level, time::WallTime};

pub use self::plan::describe;
use self::steps::{Step, StepInputs};
use crate::{
    restore_points::RestorePoints,
    status::workload::{WorkloadStatus, restore::Moment, restore_history::RevisionSummary},
    types::backups::ListedBackup,
};

/// How long a workload may take to start after the last order. This allows for the longest lease, an image pull and a
/// database's crash recovery. A restore in progress has no limit, because its duration depends on the size of the data.
const START_TIMEOUT: Duration = Duration::from_mins(4);

/// How long a rejected request is retried. A new host needs a few seconds to get its snapshot and the backups' keys.
const RETRY_TIMEOUT: Duration = Duration::from_mins(1);

/// The nodes that the operator has declared off.
#[derive(Clone, Debug, Default)]
pub struct LostHosts {
    pub nodes: Vec<String>,
    /// The lost nodes that get no new host.
    pub unreplaced: Vec<String>,
    /// The cluster's format level.
    pub level: Level,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Phase {
    /// In this phase, only standbys take over. A new host reuses the lost owner's identity, so if it joined first, the
    /// promotion would record it as a former owner that still has data.
    BeforeNewHosts,
    AfterNewHosts,
}

/// A change that the recovery requests from the cluster.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Order {
    /// Switch to the revision that wrote the restore point, before anything starts on that data.
    UseRevision(u32),
    Promote {
        standby: String,
        /// The standby's copy, or `None` if the standby has not listed it yet.
        copy: Option<Moment>,
    },
    /// Store the data on this node, because the lost owner gets no new host.
    ChooseHost(String),
    Restore {
        point: Moment,
        host: String,
        /// Whether the host is the standby. If so, it becomes the owner before the restore.
        takes_over: bool,
    },
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Action {
    Wait,
    /// Ask this host for the workload's backups, and call [`WorkloadRecovery::listed`].
    ListBackups(String),
    /// Send the order, and call [`WorkloadRecovery::accepted`] or [`WorkloadRecovery::rejected`].
    Send(Order),
    /// The workload needs nothing more in this phase.
    Done,
    /// The workload stays down, for this reason.
    Failed(String),
}

/// The time of a poll.
#[derive(Clone, Copy, Debug)]
pub struct Now {
    pub wall: WallTime,
    /// The time since the current phase started.
    pub elapsed: Duration,
}

/// The progress of one workload's recovery.
#[derive(Clone, Debug, Default)]
pub struct WorkloadRecovery {
    /// The repository's backups, or why they could not be listed.
    backups: Option<Result<Vec<ListedBackup>, String>>,
    /// The orders that the cluster has accepted, each with its log entry.
    accepted: Vec<(Order, u64)>,
    /// The restore point that is being promoted or restored.
    chosen: Option<Moment>,
    /// The workload's revisions at the time that the restore point was chosen.
    known_revisions: Vec<RevisionSummary>,
    last_progress: Duration,
    first_rejection: Option<Duration>,
    failure: Option<String>,
}

impl LostHosts {
    fn includes(&self, node: &str) -> bool {
        self.nodes.iter().any(|lost| lost == node)
    }

    fn is_unreplaced(&self, node: &str) -> bool {
        self.unreplaced.iter().any(|lost| lost == node)
    }

    /// Whether every node that may run the workload is lost, and none gets a new host.
    fn leaves_no_node(&self, status: &WorkloadStatus) -> bool {
        // While there are too few relays for a lease, `candidates` lists only the owner, so add the data's other nodes.
        let others = status.data.iter().flat_map(|data| data.standby.iter().chain(&data.unreachable));
        let mut nodes = status.candidates.iter().map(|candidate| &candidate.node).chain(others);
        !status.candidates.is_empty() && nodes.all(|node| self.is_unreplaced(node))
    }

    /// Whether the cluster can switch revisions without starting the current one, and restore on a standby.
    #[must_use]
    pub fn supports_takeover(&self) -> bool {
        self.level >= Level(5)
    }
}

impl WorkloadRecovery {
    /// Restarts the timeouts. Also clears a failure to list the backups, because a new host may be able to reach the
    /// repository.
    pub fn start_phase(&mut self) {
        self.last_progress = Duration::ZERO;
        self.first_rejection = None;
        self.backups.take_if(|listed| listed.is_err());
    }

    pub fn advance(&mut self, status: &WorkloadStatus, lost: &LostHosts, phase: Phase, now: Now) -> Action {
        if let Some(failure) = self.failure.clone().or_else(|| self.failed_order(status, lost)) {
            return Action::Failed(failure);
        }
        if self.chosen.is_none() {
            self.known_revisions = status.restore_history.as_ref().map_or_default(|history| history.revisions.clone());
        }
        let inputs = StepInputs {
            status,
            lost,
            backups: self.backups.as_ref(),
            chosen: self.chosen.as_ref(),
            have_all_reported: now.elapsed > REPORT_STALE,
            now: now.wall,
        };
        let step = match inputs.next_step() {
            // `status` recommends a deploy if the images are lost. Hosts still report them as missing for a moment
            // after that deploy, which must not be rolled back.
            Step::Send(Order::UseRevision(_)) if self.has_new_images(status) => Step::Wait,
            step => step,
        };
        if phase == Phase::BeforeNewHosts && !step.precedes_new_hosts() {
            return Action::Done;
        }
        match step {
            Step::Done => return Action::Done,
            Step::Blocked(reason) => return Action::Failed(reason),
            Step::ListBackups(host) => return Action::ListBackups(host),
            Step::Send(order) if !self.was_accepted(&order) => return Action::Send(order),
            Step::WaitForRestore => self.last_progress = now.elapsed,
            Step::Send(_) | Step::Wait | Step::WaitForOwner => {}
        }
        if now.elapsed.saturating_sub(self.last_progress) > START_TIMEOUT {
            return Action::Failed(status.reason.clone().unwrap_or_else(|| format!("it is {}", status.state.as_str())));
        }
        Action::Wait
    }

    /// Records the result of [`Action::ListBackups`].
    pub fn listed(&mut self, backups: Result<Vec<ListedBackup>, String>, now: Now) {
        if backups.is_ok() || self.has_retried_enough(now) {
            self.backups = Some(backups);
            self.first_rejection = None;
        }
    }

    pub fn accepted(&mut self, order: Order, entry: u64, now: Now) {
        match &order {
            Order::Promote { copy, .. } => self.chosen = Some(copy.clone().unwrap_or_default()),
            Order::Restore { point, .. } => self.chosen = Some(point.clone()),
            Order::UseRevision(_) | Order::ChooseHost(_) => {}
        }
        self.accepted.push((order, entry));
        self.last_progress = now.elapsed;
        self.first_rejection = None;
    }

    pub fn rejected(&mut self, reason: String, now: Now) {
        if self.has_retried_enough(now) {
            self.failure = Some(reason);
        }
    }

    /// The restore point that was promoted or restored.
    #[must_use]
    pub fn restore_point(&self) -> Option<&Moment> {
        self.chosen.as_ref().filter(|point| !point.id.is_empty())
    }

    fn has_retried_enough(&mut self, now: Now) -> bool {
        now.elapsed.saturating_sub(*self.first_rejection.get_or_insert(now.elapsed)) > RETRY_TIMEOUT
    }

    /// Whether the operator has deployed other images since the restore point was chosen.
    fn has_new_images(&self, status: &WorkloadStatus) -> bool {
        let Some(history) = &status.restore_history else { return false };
        let Some(current) = status.revision.and_then(|number| history.revision(number)) else { return false };
        self.known_revisions.iter().all(|known| known.images != current.images)
    }

    fn was_accepted(&self, order: &Order) -> bool {
        self.accepted.iter().any(|(accepted, _)| accepted == order)
    }

    /// Why the promotion or the restore that this recovery started has failed.
    fn failed_order(&self, status: &WorkloadStatus, lost: &LostHosts) -> Option<String> {
        let is_data_order = |order: &Order| matches!(order, Order::Promote { .. } | Order::Restore { .. });
        let (_, entry) = self.accepted.iter().find(|(order, _)| is_data_order(order))?;
        if let Some(restore) = status.last_restore.as_deref().filter(|restore| restore.id >= *entry)
            && let Some(failure) = &restore.failure
        {
            // Below format level 5, restoring the images of another revision loads them but still reports a failure.
            // That failure is expected, because the recovery switches to that revision.
            let has_switched = self.accepted.iter().any(|(order, _)| matches!(order, Order::UseRevision(_)));
            let will_switch = RestorePoints::of_copies(status).rollback_target(self.chosen.as_ref()?).is_some();
            let is_expected = restore.has_only_images && !lost.supports_takeover() && (has_switched || will_switch);
            let name = &status.name;
            let reason = format!(
                "its restore failed: {failure}. To choose another restore point: postroad workload restore {name}"
            );
            return (!is_expected).then_some(reason);
        }
        let outcome = status.data.as_ref()?.outcome.as_ref().filter(|outcome| outcome.id >= *entry)?;
        Some(format!("the promotion of {} failed: {}", outcome.to, outcome.failure.as_ref()?))
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;
    use crate::restore_points::tests::status;

    #[test]
    fn images_that_are_deployed_during_a_recovery_are_not_rolled_back() {
        let lost = LostHosts { nodes: vec!["a".to_owned()], unreplaced: Vec::new(), level: Level(5) };
        let now = Now { wall: WallTime(100_000), elapsed: Duration::ZERO };
        let stuck = status(&json!({ "candidates": [{ "node": "a", "is_reporting": true, "is_stuck": true }] }));
        // A revision with the same images, such as one for a new secret, cannot start either.
        for (image, expected) in [("web@4", Action::Wait), ("web@3", Action::Send(Order::UseRevision(1)))] {
            let mut recovery = WorkloadRecovery::default();
            recovery.advance(&stuck, &lost, Phase::AfterNewHosts, now);
            let point = Moment { revision: Some(1), ..Moment::default() };
            recovery.accepted(Order::Restore { point, host: "a".to_owned(), takes_over: false }, 1, now);

            let mut deployed = stuck.clone();
            let revision = RevisionSummary { number: 4, images: vec![image.to_owned()], ..RevisionSummary::default() };
            deployed.restore_history.as_mut().unwrap().revisions.push(revision);
            deployed.revision = Some(4);
            assert_eq!(recovery.advance(&deployed, &lost, Phase::AfterNewHosts, now), expected, "{image}");
        }
    }
}
