//! What people and the leader change of a workload's replicas.

use postroad_core::time::WallTime;
use serde::{Deserialize, Serialize};

use super::{
    before_rollout::CommandOutcome,
    data::{ChangeCause, Origin},
    health::report::ReplicaFailure,
    lease::VoterId,
    restore::RestoreStep,
    rollout::RestartState,
    spare::SpareStep,
};
pub use crate::deprecated::in_workload_change::*;
use crate::id::{NodeId, Version};

/// What a person wants of a workload's replica.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum ReplicaOrder {
    /// It runs, first where it ran last.
    Start,
    /// It does not run, anywhere.
    Stop,
    /// It runs on this node from now on.
    MoveTo(NodeId),
    /// It stops, and restarts on the same node.
    Restart,
    /// Whatever has failed is tried again without the usual wait.
    Retry,
    /// Each running replica gets its reload signal.
    Reload,
}

/// A change that a workload needs, planned for one revision of its policy.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Step {
    pub revision: u64,
    pub change: Change,
}

/// What the cluster changes by itself.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Change {
    /// These nodes may run it.
    Candidates(Vec<NodeId>),
    /// A relay votes on it.
    VoterAdded(VoterId),
    /// A relay votes on it no longer.
    VoterRemoved(VoterId),
    /// Any candidate may start the workload, and not only the chosen one.
    AnyNode,
    /// No replica runs, and none can start.
    StopProved {
        /// The node that ran it last.
        last: Option<NodeId>,
    },
    /// These nodes run one of several replicas each.
    Placed(Vec<NodeId>),
    /// A node is to stop its replica.
    Leaving(NodeId),
    /// Nothing runs any more on a node that was to stop its replica.
    Vacated(NodeId),
    /// A node is to replace its replica, which runs something older than the workload does now.
    Renewed(NodeId),
    /// The workload runs again on a node that its operator prefers.
    Returned(NodeId),
    /// A workload without a lease gets one, now that none of its replicas runs. It starts first on the given node,
    /// which ran the last replica.
    Leased(Option<NodeId>),
    /// The latest rollout has come further, or has met a failure.
    Rollout(RolloutStep),
    /// These nodes get the images of a workload without a lease beforehand.
    Standbys(Vec<NodeId>),
    /// The node to which the only replica is to move has the images.
    MoveBegun,
    /// That node cannot get them, or may no longer run the workload.
    MoveGivenUp,
    /// The takeover or the return of the original has reached its next step.
    Adoption(AdoptionStep),
    /// Most voters were removed from the cluster, and these relays vote instead.
    VotersReplaced(Vec<VoterId>),
    #[doc(hidden)]
    Spares(SpareStep),
    /// A strict replica comes under a lease while it runs. No other node may start one yet.
    #[doc(hidden)]
    LeasedInPlace,
    /// That replica has ended, or can no longer outlast its lease.
    #[doc(hidden)]
    LeaseConfirmed,
    /// A step for the workload's data. It applies only if the ownership still has this revision.
    #[doc(hidden)]
    Data { revision: u64, step: DataStep },
    /// A step of the restore that this entry has begun.
    #[doc(hidden)]
    Restore { id: Version, step: RestoreStep },
    /// This node backs up and restores the images of a workload without data.
    #[doc(hidden)]
    ImageHost(NodeId),
    /// Most voters are gone, and the lease ends. These nodes have yet to prove that they run no replica.
    #[doc(hidden)]
    LeaseGivenUp(Vec<NodeId>),
}

/// What the leader has found out about a workload's data.
#[doc(hidden)]
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum DataStep {
    /// The owner has recorded its role on its own disk.
    Recorded,
    /// These nodes get copies.
    Receivers { standby: Option<NodeId>, next: Option<NodeId> },
    /// A node has deleted its data.
    Discarded(NodeId),
    /// A drain's move or an automatic promotion begins.
    Begun { to: NodeId, cause: ChangeCause },
    /// A move stops the replica, since little is left to send and the new node could start one.
    Stopping,
    /// No replica runs, and a promotion raises the term.
    Fencing,
    /// The owner changes. `age_seconds` is the age of the copy that the new owner begins with.
    Committed { origin: Origin, age_seconds: u64 },
    /// The change ends. The reason continues a sentence that begins with the node's name.
    GivenUp { node: NodeId, reason: String },
    /// The hosts have said after a restore who owns the data, and which of them have owned it before.
    Resolved { owner: NodeId, since: u64, is_recorded: bool, replaced: Vec<NodeId> },
}

/// What the leader has found out about an original.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum AdoptionStep {
    /// The original cannot run any more without its node's consent.
    TakenOver,
    /// No other node holds the lease, and none can get it.
    Closed,
    /// The original is back under the operator's control, so the workload is removed.
    GivenBack,
}

/// What the leader has found out about a rollout.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum RolloutStep {
    /// A replica of this revision has been healthy for long enough.
    Proven(u32),
    /// A replica of the current revision has failed.
    ReplicaFailed { node: NodeId, failure: Box<ReplicaFailure> },
    /// The node that was to prove the current revision is unreachable.
    NodeLost(NodeId),
    /// The rollout has made no progress for too long.
    Stalled { node: Option<NodeId>, reason: String },
    /// Every replica runs the current revision, and is healthy.
    Finished,
    /// The nodes that run a replica have the images of the current revision.
    Prepared,
    /// A node that the rollout needs cannot get them, or its engine refuses the containers.
    Unprepared { node: NodeId, reason: String },
    /// The restart enters this state, or has ended.
    #[doc(hidden)]
    Restart(Option<RestartState>),
    /// This node is to run the command before the rollout. `started` identifies the node's process.
    #[doc(hidden)]
    CommandBegun { node: NodeId, started: WallTime },
    /// Nothing of that run is left, or its node is lost.
    #[doc(hidden)]
    CommandEnded { id: Version, outcome: CommandOutcome },
    /// The same as [`Self::Stalled`], with the last output of the replica that holds the rollout up.
    #[doc(hidden)]
    ReplicaStalled { node: NodeId, failure: Box<ReplicaFailure> },
}
