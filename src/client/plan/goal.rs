//! What a command waits for after a change of a workload, and when the workload's status shows it.

use postroad_api::{
    status::workload::{ReplicaStatus, WorkloadState, WorkloadStatus},
    types::{Workload, WorkloadOrder, WorkloadSpec},
};
use postroad_cluster::workload::container::original::AdoptionState;

/// The state in which a wait ends.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Goal<'a> {
    /// The workload runs as it should.
    Running,
    /// It runs, and its original has a keeper if there is one.
    Added,
    /// It runs, and the replicas that are no longer wanted have stopped.
    Moved,
    /// The same, and only the replica on this node serves.
    ServedOnlyBy(&'a str),
    /// It runs, and has no replica but on this node.
    On(&'a str),
    /// It runs or is stopped, and has no replica on this node.
    Off(&'a str),
    /// It runs, and every replica has begun after the change.
    Replaced,
    /// Every replica that stays has got the reload signal of this log entry.
    Reloaded(u64),
    Stopped,
    /// Replicas are left only on nodes that the change does not reach.
    StoppedWhereReached,
}

impl<'a> Goal<'a> {
    /// The goal of an order that the cluster has accepted as the log entry `entry`.
    pub fn of_order(order: &'a WorkloadOrder, entry: u64) -> Self {
        match order {
            WorkloadOrder::Start | WorkloadOrder::Retry => Self::Running,
            WorkloadOrder::Stop => Self::Stopped,
            WorkloadOrder::Restart => Self::Replaced,
            WorkloadOrder::Reload => Self::Reloaded(entry),
            WorkloadOrder::Move { to } => Self::On(to),
        }
    }

    /// The goal of a change that began no rollout, if it affects any replica. At format level 1 there are no rollouts, so
    /// such a change may also name another program.
    pub fn without_rollout(before: &WorkloadSpec, sent: &WorkloadSpec, answer: &Workload) -> Option<Self> {
        let runs_another = sent.program != before.program || sent.health != before.health;
        if runs_another && answer.rollouts.is_empty() {
            return Some(Self::Replaced);
        }
        let is_placed_alike = sent.on == before.on
            && sent.policy.replicas == before.policy.replicas
            && sent.policy.mode() == before.policy.mode();
        (!is_placed_alike).then_some(Self::Moved)
    }

    /// Whether the workload has reached the goal. `before` is its status before the change.
    pub fn is_reached(self, before: Option<&WorkloadStatus>, status: &WorkloadStatus) -> bool {
        let runs = status.is_settled();
        let mut replicas = status.replicas.iter();
        match self {
            Self::Running => runs,
            Self::Added => {
                runs && status.original.as_ref().is_none_or(|original| original.state == AdoptionState::Adopted)
            }
            Self::Moved => runs && !replicas.any(ReplicaStatus::is_stopping),
            Self::ServedOnlyBy(node) => Self::Moved.is_reached(before, status) && !serves_elsewhere(status, node),
            Self::On(node) => runs && replicas.all(|replica| replica.node == node),
            Self::Off(node) => {
                (runs || status.state == WorkloadState::Stopped) && replicas.all(|replica| replica.node != node)
            }
            Self::Replaced => {
                let ran_before =
                    |epoch| before.is_some_and(|before| before.replicas.iter().any(|old| old.epoch == epoch));
                let is_proven = !status.is_restart_on_trial && status.restart_error.is_none();
                runs && is_proven && !replicas.any(|replica| replica.is_old || ran_before(replica.epoch))
            }
            Self::Reloaded(entry) => {
                let mut staying = replicas.filter(|replica| !replica.is_stopping()).peekable();
                staying.peek().is_some() && staying.all(|replica| replica.reloaded >= entry)
            }
            Self::Stopped => status.state == WorkloadState::Stopped,
            Self::StoppedWhereReached => {
                replicas.all(|replica| status.unreached.iter().any(|(node, _)| *node == replica.node))
            }
        }
    }
}

/// Whether a replica on another node than this one serves.
pub fn serves_elsewhere(status: &WorkloadStatus, node: &str) -> bool {
    status.serving().any(|replica| replica.node != node)
}
