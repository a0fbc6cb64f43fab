//! The events and effects of the custodian, the per-host replication agent for a workload's data.

use postroad_core::{behavior::DeliveryClass, time::MonotonicTime};
use serde::{Deserialize, Serialize};

use super::standing::{Recorded, Standing, Transfer};
use crate::{
    id::NodeId,
    workload::data::{DataTrouble, DataView, Generation, TroubleKind},
};

/// A copier operation. `Send` and `Receive` are *copies*, and all others are *record jobs*.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Job {
    /// Read the record that the host stores next to the data.
    ReadRecord,
    /// Record that the host owns the current contents of its roots, starting with this term.
    CreateOwnerRecord { since: u64 },
    /// Check that the standby has this copy, and record that it owns the data starting with this term.
    TakeOver { copy: Generation, since: u64 },
    /// Check that the owner's roots match the record, and record the term.
    ConfirmOwner { term: u64 },
    /// Record that the host is a standby that rejects lower terms, and check its copy. A former owner becomes a standby
    /// only if `sent_for_move` is the last copy that it sent.
    StandBy { term: u64, sent_for_move: Option<Generation> },
    /// Record that the owner was replaced. Its files are kept.
    StepDown { term: u64 },
    /// Delete the files of a standby or of a replaced owner.
    Discard,
    /// Send a copy to another node.
    Send(Transfer),
    /// Receive a copy on the stream that this node has offered.
    Receive { from: NodeId },
}

/// The result of a job. A successful job returns the host's updated record.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Outcome {
    Done { record: Option<Recorded> },
    Failed { kind: TroubleKind, reason: String },
    Cancelled,
}

#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub enum Event {
    /// The view on the node's disk has changed. `None` means that there is no view.
    ViewChanged { view: Option<Box<DataView>> },
    /// The running job has ended.
    JobEnded { outcome: Outcome },
    /// A move's copy needs the replica to stop, because the remaining data has stopped shrinking.
    AwaitsStop,
    /// This node has opened a stream to send a copy, and is waiting for a response.
    Offered { from: NodeId },
    /// The check of the roots that runs before a replica starts has failed.
    CheckFailed { kind: TroubleKind, reason: String },
    /// The timer set by [`Effect::WakeAt`] has fired, or the actor has started.
    Timer,
}

#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub enum Effect {
    /// Run a job on the roots of this view, and send [`Event::JobEnded`].
    StartJob { job: Job, view: Option<Box<DataView>> },
    /// Cancel the job. It still sends [`Event::JobEnded`].
    CancelJob,
    /// Let a move's copy send the remaining data, once nothing is running on the data.
    SendRest,
    /// Tell the node that offered a copy why this host rejects it.
    RefuseOffer { trouble: DataTrouble },
    /// Publish this status for the pre-start check and the node's reports. If `is_news` is set, report to the leader
    /// immediately.
    Publish { standing: Box<Standing>, is_news: bool },
    /// Send [`Event::Timer`] at this time, or never if it is `None`. Replaces any earlier timer.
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
