//! The reasons why the planner waits. `wording.rs` has the message for each reason.

use core::time::Duration;

use crate::id::NodeId;

/// What a concern waits for.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum Reason {
    // Shared by several concerns
    NoReport { node: NodeId },
    NoImages { node: NodeId },
    TooFewRelays,

    // Data
    OwnerInQuestion,
    MoveCopying { owner: NodeId, to: NodeId },
    MoveAwaitsUpdate { to: NodeId },
    MoveAwaitsLastCopy { owner: NodeId, to: NodeId },
    OwnerReportedLately { owner: NodeId },
    OwnerMayStillRun { owner: NodeId },
    PromotionUnrecorded { to: NodeId },
    RestoreUnresolved,
    OwnerUnavailable { owner: NodeId },
    OwnerMayBeAlive { owner: NodeId },
    OwnerSilentTooBriefly { owner: NodeId, to: NodeId, left: Duration },
    CopyTooOld { node: NodeId },
    NoWholeCopy,
    StandbyCannotStart { node: NodeId },
    NoNodeForData,
    NextStandbyCopying { node: NodeId },
    RetryDelayed { left: Duration },
    RestorePreparing { node: NodeId },
    RestoreAwaitsUpdate,
    RestoreWriting { node: NodeId },

    // Replicas that the log does not account for
    SpareMayRun { node: NodeId },
    LeaseUnconfirmed { node: NodeId },
    UnconfirmedNodeSilent { node: NodeId },
    OriginalNotTakenOver { node: NodeId },
    OriginalHasRivals { node: NodeId },
    OriginalNotGivenBack { node: NodeId },

    // Rollouts and restarts
    CommandRunning { node: NodeId },
    CommandFailed,
    NoNodeForCommand,
    ImagesOnTheirWay,
    RevisionOnTrial { revision: u32 },
    RevisionSpreading { revision: u32 },
    RolloutFailed,
    RestartOnTrial,
    RestartSpreading,
    RestartHalted,

    // Leases
    VotersRemoved,
    VotersChangedLately,
    VoterChangeUnsafe,
    NoRelayToVote,
    VoterSilent { relay: NodeId },
    LeaseStillNeeded { node: NodeId },
    NoNodeForPlacements,
    ChosenNodeNotStarted { node: NodeId },
    HolderSilent { holder: NodeId },
    NoHolder,
    DrainHasNoSuccessor { node: NodeId },
    Stopped,
    PromisesStillRun,

    // Placements
    ReplicaMayStillRun { node: NodeId },
    ReplicaNotReadyForLease { node: NodeId },
    NoSuccessorWithImages { node: NodeId },
    OnlyNodeCannotStart { node: NodeId },
    SurplusStillNeeded,
    NoFreeNode { missing: usize },
    ReplicaNodeSilent { node: NodeId },
    ReplicaNotServing { node: NodeId },
    ReplicaOutdated { node: NodeId },
    FailbackNotDue { node: NodeId },

    // The limits of a round
    TooManyStarting,
    ProposalFull,
    ProposalUnanswered,
}
