//! Mutations: deliberate bugs that are enabled at run time to prove that the checks detect them. A release build
//! includes them only with the `mutations` feature.

use clap::ValueEnum;
use serde::{Deserialize, Serialize};

/// A deliberate bug.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize, ValueEnum)]
#[serde(rename_all = "kebab-case")]
pub enum Mutation {
    /// A delayed goodbye from an old session removes the new session's registrations.
    OldGoodbye,
    /// A vote is acknowledged before it is on disk.
    UnsyncedVote,
    /// After an outage, new packets are sent before the lost packets are retransmitted.
    RingLast,
    /// Two records of a lane are sealed with the same nonce.
    NonceTwice,
    /// The end of a lane's connection is mistaken for the end of its flow.
    UnsealedEnd,
    /// A record is acknowledged before it is delivered to the application.
    EarlyAck,
    /// A rollout replaces the next replica even if too few other replicas are serving.
    HastyRollout,
    /// The leader never notices that an update is complete.
    EndlessRollout,
    /// A rollback returns to the previous revision even if it is not proven.
    BlindRollback,
    /// The new revision of a workload in strict mode starts without a lease.
    UnleasedUpdate,
    /// A detached flow drops the data that its application has not read yet.
    PendingDropped,
    /// A detached flow is reattached without comparing the counters of its two ends.
    CountersIgnored,
    /// EOF is not delivered to the application of a flow that was detached.
    EndLost,
    /// Replicas are placed by count, ignoring the capacity of the hosts.
    CapacityIgnored,
    /// A spare replaces a replica that another spare has already replaced.
    StandInOverlooked,
    /// A leader waits forever for a certificate order that the previous leader started.
    EndlessOrder,
    /// A leader aborts the previous leader's certificate order immediately, although that node may still be running it.
    HastyOrder,
    /// A replica's node checks only the first request of a connection for admission, and lets later requests through.
    UnguardedReuse,
    /// Every kind of request is retried after it failed on a reused connection.
    ResentWrite,
    /// The last pass of a copy reads the files without freezing the program.
    NoFreeze,
    /// A copy freezes the program separately for each root.
    FreezePerRoot,
    /// Files are hashed without `fdatasync`.
    NoDataSync,
    /// A copy skips the first freeze, which lets in-flight writes finish.
    NoFirstFreeze,
    /// A file's stamp is trusted no matter how recent it is.
    YoungStampTrusted,
    /// A copy is accepted although its freeze ended early.
    EarlyThawIgnored,
    /// A standby acknowledges a copy before it is on its disk.
    UnsyncedJournal,
    /// A standby accepts a copy from a term that it has rejected.
    OldTermAccepted,
    /// An owner that returns with an empty disk starts the workload on that disk.
    LostDataForgotten,
    /// A node that is running late does not extend its peers' timeouts.
    LatenessIgnored,
    /// The survival forecast counts voters that would be lost, so it is too optimistic.
    LostVotersCounted,
    /// The survival forecast treats a majority as insufficient, so it warns about harmless losses.
    EveryVoterNeeded,
    /// A standby keeps no earlier copy, not even the last one before a deletion.
    NothingKept,
    /// A standby lists earlier copies, but does not save the blocks that it overwrites.
    BlocksNotSaved,
    /// A standby rejects an owner whose disk was rolled back only until that owner's counter has caught up.
    SetBackUnnoticed,
}

impl Mutation {
    /// Whether this build includes mutations.
    pub const POSSIBLE: bool = postroad_core::planted::POSSIBLE;
}

/// Enables a mutation and disables all others on the current thread, which runs one simulation.
pub fn apply(mutation: Option<Mutation>) {
    use postroad_cluster::mutation::{OrderFault, RolloutFault, VerdictFault};
    use postroad_copier::mutation::CopyFault;

    postroad_copier::mutation::plant(match mutation {
        Some(Mutation::NoFreeze) => Some(CopyFault::NoFreeze),
        Some(Mutation::FreezePerRoot) => Some(CopyFault::FreezePerRoot),
        Some(Mutation::NoDataSync) => Some(CopyFault::NoDataSync),
        Some(Mutation::NoFirstFreeze) => Some(CopyFault::NoFirstFreeze),
        Some(Mutation::YoungStampTrusted) => Some(CopyFault::YoungStampTrusted),
        Some(Mutation::EarlyThawIgnored) => Some(CopyFault::EarlyThawIgnored),
        Some(Mutation::UnsyncedJournal) => Some(CopyFault::UnsyncedJournal),
        Some(Mutation::OldTermAccepted) => Some(CopyFault::OldTermAccepted),
        Some(Mutation::NothingKept) => Some(CopyFault::NothingKept),
        Some(Mutation::BlocksNotSaved) => Some(CopyFault::BlocksNotSaved),
        Some(Mutation::SetBackUnnoticed) => Some(CopyFault::SetBackUnnoticed),
        _ => None,
    });
    postroad_cluster::mutation::forget_lost_data(mutation == Some(Mutation::LostDataForgotten));
    postroad_cluster::mutation::break_rollouts(match mutation {
        Some(Mutation::HastyRollout) => Some(RolloutFault::Hasty),
        Some(Mutation::EndlessRollout) => Some(RolloutFault::Endless),
        Some(Mutation::BlindRollback) => Some(RolloutFault::BlindRollback),
        Some(Mutation::UnleasedUpdate) => Some(RolloutFault::Unleased),
        _ => None,
    });
    postroad_cluster::mutation::break_orders(match mutation {
        Some(Mutation::EndlessOrder) => Some(OrderFault::Endless),
        Some(Mutation::HastyOrder) => Some(OrderFault::Hasty),
        _ => None,
    });
    postroad_cluster::mutation::break_verdicts(match mutation {
        Some(Mutation::LostVotersCounted) => Some(VerdictFault::LostVotersCounted),
        Some(Mutation::EveryVoterNeeded) => Some(VerdictFault::EveryVoterNeeded),
        _ => None,
    });
    postroad_cluster::mutation::ignore_lateness(mutation == Some(Mutation::LatenessIgnored));
    postroad_cluster::mutation::ignore_capacity(mutation == Some(Mutation::CapacityIgnored));
    postroad_cluster::mutation::ignore_stand_ins(mutation == Some(Mutation::StandInOverlooked));
    postroad_cluster::mutation::overlook_requests(mutation == Some(Mutation::UnguardedReuse));
    postroad_cluster::mutation::resend_after_reuse(mutation == Some(Mutation::ResentWrite));
    postroad_cluster::mutation::accept_stale_goodbyes(mutation == Some(Mutation::OldGoodbye));
    postroad_cluster::mutation::ignore_positions(mutation == Some(Mutation::CountersIgnored));
    postroad_transport::mutation::drop_pending_bytes(mutation == Some(Mutation::PendingDropped));
    postroad_transport::mutation::lose_ends_of_file(mutation == Some(Mutation::EndLost));
    postroad_raft::mutation::skip_vote_sync(mutation == Some(Mutation::UnsyncedVote));
    postroad_transport::mutation::resend_after_new_packets(mutation == Some(Mutation::RingLast));
    postroad_transport::mutation::reuse_nonces(mutation == Some(Mutation::NonceTwice));
    postroad_transport::mutation::trust_lane_ends(mutation == Some(Mutation::UnsealedEnd));
    postroad_transport::mutation::acknowledge_early(mutation == Some(Mutation::EarlyAck));
}
