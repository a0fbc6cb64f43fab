//! What people and the leader change of a workload's replicas.

use postroad_core::time::WallTime;
use serde::{Deserialize, Serialize};

use super::{
    before_rollout::CommandOutcome,
    data::{ChangeCause, Origin},
    health::report::ReplicaFailure,
    lease::VoterId,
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
    /// What has failed is tried again without the usual wait.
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
    /// It need not start on one certain node any more.
    AnyNode,
    /// Nothing of it runs, and nothing will.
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
    /// Nothing runs of a workload that had several replicas and is to have one, which gets a lease. It runs first where
    /// the last replica did.
    Leased(Option<NodeId>),
    /// The latest rollout has come further, or has met a failure.
    Rollout(RolloutStep),
    /// These nodes get the images of a workload without a lease beforehand.
    Standbys(Vec<NodeId>),
    /// The node to which the only replica is to move has the images.
    MoveBegun,
    /// That node cannot get them, or may no longer run the workload.
    MoveGivenUp,
    /// The original is being taken over or given back, and that has come further.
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
    /// A step for the ownership of this revision.
    #[doc(hidden)]
    Data { revision: u64, step: DataStep },
}

/// What the leader has found out about a workload's data.
#[doc(hidden)]
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum DataStep {
    /// The owner has recorded that it is.
    Recorded,
    /// These nodes get copies.
    Receivers { standby: Option<NodeId>, next: Option<NodeId> },
    /// A node has deleted its data.
    Discarded(NodeId),
    /// A drain's move or an automatic promotion begins.
    Begun { to: NodeId, cause: ChangeCause },
    /// Little is left to send of a move, and its node could start the replica.
    Stopping,
    /// No replica runs, and a promotion raises the term.
    Fencing,
    /// The owner changes. The copy that it begins with is so old.
    Committed { origin: Origin, age_seconds: u64 },
    /// The change ends. The reason continues a sentence that begins with the node's name.
    GivenUp { node: NodeId, reason: String },
    /// The hosts have said after a restore who owns the data, and which of them have owned it before.
    Resolved { owner: NodeId, since: u64, is_recorded: bool, replaced: Vec<NodeId> },
}

/// What the leader has found out about an original.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum AdoptionStep {
    /// It cannot run without its node's consent any more.
    TakenOver,
    /// No other node holds the lease, and none can get it.
    Closed,
    /// It is its owner's again, so the workload is removed.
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
    /// Nothing has come further for too long.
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
    /// The process of this node that has started at this time runs the command before the rollout.
    #[doc(hidden)]
    CommandBegun { node: NodeId, started: WallTime },
    /// Nothing of that run is left, or its node is lost.
    #[doc(hidden)]
    CommandEnded { id: Version, outcome: CommandOutcome },
    /// The same as [`Self::Stalled`], with the last output of the replica that holds the rollout up.
    #[doc(hidden)]
    ReplicaStalled { node: NodeId, failure: Box<ReplicaFailure> },
}
