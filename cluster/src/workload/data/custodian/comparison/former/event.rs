//! What happens to the custodian of a workload's data, and what it does.

use postroad_core::{behavior::DeliveryClass, time::MonotonicTime};
use serde::{Deserialize, Serialize};

use super::standing::{Recorded, Standing, Transfer};
use crate::{
    id::NodeId,
    workload::data::{DataTrouble, DataView, Generation, TroubleKind},
};

/// A call of the copier.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Job {
    /// Read the host's record.
    Read,
    /// Own whatever the roots hold.
    Found {
        since: u64,
    },
    /// Own this copy.
    TakeOver {
        of: Generation,
        since: u64,
    },
    /// Check an owner's roots, and record the term.
    Confirm {
        term: u64,
    },
    /// Check a standby's copy, and refuse lower terms. An owner has sent `moved` as its last copy.
    StandBy {
        term: u64,
        moved: Option<Generation>,
    },
    StepDown {
        term: u64,
    },
    Discard,
    Send(Transfer),
    /// Take the stream that waits.
    Receive {
        from: NodeId,
    },
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Outcome {
    Done { record: Option<Recorded> },
    Failed { kind: TroubleKind, reason: String },
    Cancelled,
}

#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub enum Event {
    /// The node has this view on its disk, or has none.
    Changed {
        view: Option<Box<DataView>>,
    },
    /// The job has ended.
    Ended {
        outcome: Outcome,
    },
    /// The rest of a move no longer shrinks.
    AwaitsStop,
    /// A stream of this node waits.
    Offered {
        from: NodeId,
    },
    /// The roots have failed the check before a start.
    CheckFailed {
        kind: TroubleKind,
        reason: String,
    },
    Timer,
}

#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub enum Effect {
    /// Carry out a job on the roots of this view, and send [`Event::Ended`].
    Begin { job: Job, view: Option<Box<DataView>> },
    /// Break the job off. It still sends [`Event::Ended`].
    Cancel,
    /// Let a move send the rest, once nothing runs on the data.
    Finish,
    /// Tell the node whose stream waits why no copy is taken.
    Refuse { trouble: DataTrouble },
    /// Start replicas and report by this from now on. News is reported at once.
    Publish { standing: Box<Standing>, is_news: bool },
    /// Send [`Event::Timer`] at this time or never, in place of any earlier request.
    WakeAt { at: Option<MonotonicTime> },
}

impl postroad_core::behavior::Event for Event {
    fn kind(&self) -> &'static str {
        match self {
            Self::Changed { .. } => "changed",
            Self::Ended { .. } => "ended",
            Self::AwaitsStop => "awaits-stop",
            Self::Offered { .. } => "offered",
            Self::CheckFailed { .. } => "check-failed",
            Self::Timer => "timer",
        }
    }

    fn class(&self) -> DeliveryClass {
        match self {
            Self::Changed { .. } => DeliveryClass::Latest { key: 0 },
            Self::Offered { .. } => DeliveryClass::Latest { key: 1 },
            Self::CheckFailed { .. } => DeliveryClass::Latest { key: 2 },
            Self::Ended { .. } | Self::AwaitsStop | Self::Timer => DeliveryClass::Internal,
        }
    }
}
