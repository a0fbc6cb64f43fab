//! What happens to the custodian of a workload's data, and what it does.

use postroad_core::{behavior::DeliveryClass, time::MonotonicTime};
use serde::{Deserialize, Serialize};

use super::standing::{Recorded, Standing, Transfer};
use crate::{
    id::NodeId,
    workload::data::{DataTrouble, DataView, Generation, TroubleKind},
};

/// A call of the copier. `Send` and `Receive` are *copies*, and the others are *jobs on the record*.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Job {
    /// Read what the host has recorded beside the data.
    ReadRecord,
    /// Record that the host owns whatever its roots hold, since this term.
    CreateOwnerRecord { since: u64 },
    /// Check that a standby has this copy, and record that it owns the data since this term.
    TakeOver { copy: Generation, since: u64 },
    /// Check that an owner's roots are the recorded ones, and record the term.
    ConfirmOwner { term: u64 },
    /// Record that the host is a standby that refuses lower terms, and check its copy. A former owner becomes a standby
    /// only if `sent_for_move` is the last copy that it has sent.
    StandBy { term: u64, sent_for_move: Option<Generation> },
    /// Record that an owner was replaced. Its files stay.
    StepDown { term: u64 },
    /// Delete the files of a standby or of a replaced owner.
    Discard,
    /// Send a copy to another node.
    Send(Transfer),
    /// Receive a copy on the stream that this node has offered.
    Receive { from: NodeId },
}

/// How a job has ended. One that is done returns what the host has recorded afterwards.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Outcome {
    Done { record: Option<Recorded> },
    Failed { kind: TroubleKind, reason: String },
    Cancelled,
}

#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub enum Event {
    /// The node has this view on its disk, or has none.
    ViewChanged { view: Option<Box<DataView>> },
    /// The running job has ended.
    JobEnded { outcome: Outcome },
    /// The copy of a move needs the replica to stop, because what is left to send no longer shrinks.
    AwaitsStop,
    /// This node has opened a stream to send a copy, and waits for an answer.
    Offered { from: NodeId },
    /// The gate has checked the roots before a start, and that has failed.
    CheckFailed { kind: TroubleKind, reason: String },
    /// The time of [`Effect::WakeAt`] has come, or the actor has started.
    Timer,
}

#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub enum Effect {
    /// Carry out a job on the roots of this view, and send [`Event::JobEnded`].
    StartJob { job: Job, view: Option<Box<DataView>> },
    /// Break the job off. It still sends [`Event::JobEnded`].
    CancelJob,
    /// Let the copy of a move send the rest, once nothing runs on the data.
    SendRest,
    /// Tell the node that has offered a copy why this host does not accept it.
    RefuseOffer { trouble: DataTrouble },
    /// Hand this standing to the gate and to the node's reports. If it is news, the leader gets a report at once.
    Publish { standing: Box<Standing>, is_news: bool },
    /// Send [`Event::Timer`] at this time or never, in place of any earlier request.
    WakeAt { at: Option<MonotonicTime> },
}

impl postroad_core::behavior::Event for Event {
    fn kind(&self) -> &'static str {
        match self {
            Self::ViewChanged { .. } => "changed",
            Self::JobEnded { .. } => "ended",
            Self::AwaitsStop => "awaits-stop",
            Self::Offered { .. } => "offered",
            Self::CheckFailed { .. } => "check-failed",
            Self::Timer => "timer",
        }
    }

    fn class(&self) -> DeliveryClass {
        match self {
            Self::ViewChanged { .. } => DeliveryClass::Latest { key: 0 },
            Self::Offered { .. } => DeliveryClass::Latest { key: 1 },
            Self::CheckFailed { .. } => DeliveryClass::Latest { key: 2 },
            Self::JobEnded { .. } | Self::AwaitsStop | Self::Timer => DeliveryClass::Internal,
        }
    }
}
