//! The conditions that a command waits for after changing a workload, and how to detect them in the workload's status.

use postroad_api::{
    status::workload::{ReplicaStatus, WorkloadState, WorkloadStatus},
    types::{Workload, WorkloadOrder, WorkloadSpec},
};
use postroad_cluster::workload::container::original::AdoptionState;

/// The condition that ends a wait.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Goal<'a> {
    /// The workload is running as specified.
    Running,
    /// The workload is running, and a keeper supervises any containers that it adopted.
    Added,
    /// It is running, and the replicas that are no longer needed have stopped.
    Moved,
    /// Like `Moved`, and no surplus replica or replica outside these nodes is left. An empty list allows every node.
    Placed(&'a [String]),
    /// Like `Moved`, and only the replica on this node is serving.
    ServedOnlyBy(&'a str),
    /// It is running, with replicas only on this node.
    On(&'a str),
    /// It is running or stopped, and has no replica on this node.
    Off(&'a str),
    /// It is running, and every replica started after the change.
    Replaced,
    /// Every remaining replica has received the reload signal from this log entry.
    Reloaded(u64),
    Stopped,
    /// Replicas remain only on nodes that the change cannot reach.
    StoppedWhereReached,
}

impl<'a> Goal<'a> {
    /// The goal for an order that the cluster accepted as the log entry `entry`.
    pub fn of_order(order: &'a WorkloadOrder, entry: u64) -> Self {
        match order {
            WorkloadOrder::Start | WorkloadOrder::Retry => Self::Running,
            WorkloadOrder::Stop => Self::Stopped,
            WorkloadOrder::Restart => Self::Replaced,
            WorkloadOrder::Reload => Self::Reloaded(entry),
            WorkloadOrder::Move { to } => Self::On(to),
        }
    }

    /// The goal for a change that started no rollout, or `None` if it affects no replica. Format level 1 has no
    /// rollouts, so such a change may also replace the program.
    pub fn without_rollout(before: &WorkloadSpec, sent: &WorkloadSpec, response: &'a Workload) -> Option<Self> {
        let runs_another = sent.program != before.program || sent.health != before.health;
        if runs_another && response.rollouts.is_empty() {
            return Some(Self::Replaced);
        }
        Self::of_placement(before, sent, response)
    }

    /// The goal for a change of the nodes, the number of replicas or the mode, or `None` if these stay the same.
    pub fn of_placement(before: &WorkloadSpec, sent: &WorkloadSpec, response: &'a Workload) -> Option<Self> {
        let has_same_placement = sent.on == before.on
            && sent.policy.replicas == before.policy.replicas
            && sent.policy.mode() == before.policy.mode();
        (!has_same_placement).then_some(Self::Placed(&response.spec.on))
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
            Self::Placed(nodes) => {
                Self::Moved.is_reached(before, status)
                    && status.replicas.len() <= status.wanted as usize
                    && replicas.all(|replica| nodes.is_empty() || nodes.contains(&replica.node))
            }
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

/// Whether a replica on any other node is serving.
pub fn serves_elsewhere(status: &WorkloadStatus, node: &str) -> bool {
    status.serving().any(|replica| replica.node != node)
}
