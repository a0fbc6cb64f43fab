//! The changes that operators request and that the leader plans for a workload's replicas.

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

/// An operator's request concerning a workload's replica.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum ReplicaOrder {
    /// Start the replica, preferably on the node where it last ran.
    Start,
    /// Stop the replica on every node.
    Stop,
    /// Move the replica to this node.
    MoveTo(NodeId),
    /// Restart the replica on the same node.
    Restart,
    /// Retry whatever has failed, skipping the usual backoff.
    Retry,
    /// Send the reload signal to each running replica.
    Reload,
}

/// A change that a workload needs, planned for one revision of its policy.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Step {
    pub revision: u64,
    pub change: Change,
}

/// A change that the cluster makes automatically.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Change {
    /// Sets the nodes that may run the replica.
    Candidates(Vec<NodeId>),
    /// Adds a relay to the lease's voters.
    VoterAdded(VoterId),
    /// Removes a relay from the lease's voters.
    VoterRemoved(VoterId),
    /// Allows any candidate to start the workload, instead of only the chosen node.
    AnyNode,
    /// Records that no replica is running and none can start.
    StopProved {
        /// The node that last ran the replica.
        last: Option<NodeId>,
    },
    /// Places one replica of a multi-replica workload on each of these nodes.
    Placed(Vec<NodeId>),
    /// Tells a node to stop its replica.
    Leaving(NodeId),
    /// Records that a node has stopped its replica as ordered.
    Vacated(NodeId),
    /// Tells a node to replace its outdated replica.
    Renewed(NodeId),
    /// Moves the workload back to a node that the operator prefers (failback).
    Returned(NodeId),
    /// Gives a lease to a workload that had none, now that all of its replicas have stopped. The workload starts first
    /// on the given node, which ran the last replica.
    Leased(Option<NodeId>),
    /// Records progress or a failure of the latest rollout.
    Rollout(RolloutStep),
    /// Sets the nodes that pull the images of a workload without a lease in advance.
    Standbys(Vec<NodeId>),
    /// Starts moving the only replica, now that the destination has the images.
    MoveBegun,
    /// Aborts the move because the destination cannot get the images or may no longer run the workload.
    MoveGivenUp,
    /// Advances the takeover or the return of an adopted container or project.
    Adoption(AdoptionStep),
    /// Replaces the voters with these relays, because most voters were removed from the cluster.
    VotersReplaced(Vec<VoterId>),
    #[doc(hidden)]
    Spares(SpareStep),
    /// Puts a running strict replica under a lease. No other node may start a replica yet.
    #[doc(hidden)]
    LeasedInPlace,
    /// Records that a replica that got its lease through `LeasedInPlace` has stopped, or can no longer outlive its
    /// lease.
    #[doc(hidden)]
    LeaseConfirmed,
    /// A step for the workload's data. It applies only if the ownership still has this revision.
    #[doc(hidden)]
    Data { revision: u64, step: DataStep },
    /// A step of the restore that was started by log entry `id`.
    #[doc(hidden)]
    Restore { id: Version, step: RestoreStep },
    /// Selects the node that backs up and restores the images of a workload without data.
    #[doc(hidden)]
    ImageHost(NodeId),
    /// Ends the lease because most voters are gone. These nodes must still prove that they are not running a replica.
    #[doc(hidden)]
    LeaseGivenUp(Vec<NodeId>),
}

/// A step that the leader has planned for a workload's data.
#[doc(hidden)]
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum DataStep {
    /// The owner has recorded its role on its own disk.
    Recorded,
    /// Sets the nodes that receive copies.
    Receivers { standby: Option<NodeId>, next: Option<NodeId> },
    /// A node has deleted its data.
    Discarded(NodeId),
    /// Starts a move for a drain, or an automatic promotion.
    Begun { to: NodeId, cause: ChangeCause },
    /// Stops the replica for a move, because little is left to send and the new node is able to start a replica.
    Stopping,
    /// Raises the term for a promotion, now that no replica is running.
    Fencing,
    /// Changes the owner. `age_seconds` is the age of the copy that the new owner starts with.
    Committed { origin: Origin, age_seconds: u64 },
    /// Aborts the change. `reason` completes a sentence that starts with the node's name.
    GivenUp { node: NodeId, reason: String },
    /// After a cluster restore, records the current owner and the former owners, as reported by the hosts.
    Resolved { owner: NodeId, since: u64, is_recorded: bool, replaced: Vec<NodeId> },
}

/// A step that the leader has planned for an adopted container or project (the *original*).
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum AdoptionStep {
    /// The original can no longer run outside its node's control.
    TakenOver,
    /// The original can be given back, because no other node holds the lease or can acquire it.
    Closed,
    /// The original is back under the operator's control, so the workload is removed.
    GivenBack,
}

/// A step that the leader has planned for a rollout.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum RolloutStep {
    /// A replica of this revision has been healthy for long enough.
    Proven(u32),
    /// A replica of the current revision has failed.
    ReplicaFailed { node: NodeId, failure: Box<ReplicaFailure> },
    /// The node that was chosen to prove the current revision is unreachable.
    NodeLost(NodeId),
    /// The rollout has made no progress for too long.
    Stalled { node: Option<NodeId>, reason: String },
    /// Every replica runs the current revision, and is healthy.
    Finished,
    /// The nodes that run a replica have the images of the current revision.
    Prepared,
    /// A node that the rollout needs cannot get the images, or its engine rejects the containers.
    Unprepared { node: NodeId, reason: String },
    /// The restart enters this state, or has ended if the state is `None`.
    #[doc(hidden)]
    Restart(Option<RestartState>),
    /// Assigns the `--before-rollout` command to this node. `started` identifies the node's process.
    #[doc(hidden)]
    CommandBegun { node: NodeId, started: WallTime },
    /// The command's run has ended completely, or its node is lost.
    #[doc(hidden)]
    CommandEnded { id: Version, outcome: CommandOutcome },
    /// Like [`Self::Stalled`], but includes the last output of the replica that is blocking the rollout.
    #[doc(hidden)]
    ReplicaStalled { node: NodeId, failure: Box<ReplicaFailure> },
}
