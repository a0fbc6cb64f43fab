//! What happens to a node that wants the lease, and what it does.

use core::time::Duration;

use postroad_core::behavior::DeliveryClass;
use serde::{Deserialize, Serialize};

use crate::workload::lease::{Answer, Ask, Epoch, LeasePolicy, VoterId, VoterView, keeper::Deadline};

/// Why a replica is gone.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Cause {
    /// It stopped by itself.
    Exited,
    /// Its keeper has stopped it, or it was never started.
    Kept,
    /// It was told to stop so that another one starts in its place, on the same node.
    Replaced,
}

/// What happens.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
#[serde(remote = "Self")]
pub enum Event {
    /// A timer has ended.
    Timer { number: u64 },
    /// The epoch is on disk.
    Written { epoch: Epoch },
    /// A voter has shown its state.
    Viewed {
        /// The voter.
        from: VoterId,
        /// Its state.
        view: VoterView,
    },
    /// A voter has answered.
    Answered {
        /// The voter.
        from: VoterId,
        answer: Answer,
    },
    /// There is a newer policy.
    PolicyChanged { policy: Box<LeasePolicy> },
    /// The claimant has just started, and has found a replica whose keeper answers.
    Found { epoch: Epoch },
    /// Nothing is left of the replica, and that is proven.
    Gone { epoch: Epoch, cause: Cause },
    /// Only the recordings of release 0.1.0 have this event. The lease does not depend on a replica's health.
    Checked { epoch: Epoch, serves: bool },
    /// The node may not run the workload any more, and may see no later policy.
    Withdrawn {
        /// The version of the snapshot that says so.
        version: u64,
    },
    /// Nothing is left of a replica that has exited or failed its health check, and that is proven.
    Failed {
        epoch: Epoch,
        /// The restart delay.
        wait: Duration,
        /// Whether it never became healthy, so that another node should try.
        moves: bool,
    },
    /// Whether the host could start the workload's containers now.
    Prepared { is_prepared: bool },
    /// Whether the node is about to replace its worker, and so will renew nothing for a while.
    Reloading { is_reloading: bool },
}

/// What the actor is to do.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
#[serde(remote = "Self")]
pub enum Effect {
    /// Write to disk that this epoch will be asked for, then send [`Event::Written`].
    Write { epoch: Epoch },
    /// Poll a voter for its state.
    Look {
        /// The voter.
        to: VoterId,
        /// The revision of the policy that this node knows.
        revision: u64,
    },
    /// Ask a voter for its promise.
    Ask {
        /// The voter.
        to: VoterId,
        /// The request.
        ask: Box<Ask>,
    },
    /// Start the replica with a keeper that has this deadline. The keeper may still find it too late.
    Start { epoch: Epoch, deadline: Deadline },
    /// Tell the keeper that the lease lasts longer.
    Extend {
        /// The new deadline.
        deadline: Deadline,
    },
    /// Have the keeper stop the replica, within its stop timeout.
    Stop,
    /// Have the keeper kill the replica at once.
    Kill,
    /// Tell all voters that nothing of the epoch runs or will ever run.
    SayEnded { epoch: Epoch },
    /// Send [`Event::Timer`] later.
    TimerAfter {
        /// The number of the timer.
        number: u64,
        after: Duration,
    },
}

impl postroad_core::behavior::Event for Event {
    fn kind(&self) -> &'static str {
        match self {
            Self::Timer { .. } => "timer",
            Self::Written { .. } => "written",
            Self::Viewed { .. } => "viewed",
            Self::Answered { .. } => "answered",
            Self::PolicyChanged { .. } => "policy-changed",
            Self::Found { .. } => "found",
            Self::Checked { .. } => "checked",
            Self::Gone { .. } => "gone",
            Self::Withdrawn { .. } => "withdrawn",
            Self::Failed { .. } => "failed",
            Self::Prepared { .. } => "prepared",
            Self::Reloading { .. } => "reloading",
        }
    }

    fn class(&self) -> DeliveryClass {
        match self {
            Self::PolicyChanged { .. } => DeliveryClass::Latest { key: 0 },
            Self::Prepared { .. } => DeliveryClass::Latest { key: 1 },
            Self::Reloading { .. } => DeliveryClass::Latest { key: 2 },
            _ => DeliveryClass::Internal,
        }
    }
}
