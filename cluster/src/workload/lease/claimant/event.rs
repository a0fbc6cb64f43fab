//! The events and effects of the claimant, the behavior that acquires and renews a lease.

use core::time::Duration;

use postroad_core::behavior::DeliveryClass;
use serde::{Deserialize, Serialize};

use crate::workload::lease::{Answer, Ask, Epoch, LeasePolicy, VoterId, VoterView, keeper::Deadline};

/// Why a replica is gone.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Cause {
    /// The replica exited on its own.
    Exited,
    /// The keeper (the watchdog process) stopped the replica, or the replica was never started.
    Kept,
    /// It was told to stop so that another one starts in its place, on the same node.
    Replaced,
}

/// An input to the claimant.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
#[serde(remote = "Self")]
pub enum Event {
    /// A timer has fired.
    Timer { number: u64 },
    /// The epoch is on disk.
    Written { epoch: Epoch },
    /// A voter has responded to a poll.
    Viewed {
        /// The voter that responded.
        from: VoterId,
        /// The voter's current promise and epoch.
        view: VoterView,
    },
    /// A voter has responded to a request for its promise.
    Answered {
        /// The voter that responded.
        from: VoterId,
        answer: Answer,
    },
    /// There is a newer policy.
    PolicyChanged { policy: Box<LeasePolicy> },
    /// The claimant has just started, and has found a replica whose keeper responds.
    Found { epoch: Epoch },
    /// The replica is proven to be gone.
    Gone { epoch: Epoch, cause: Cause },
    /// Appears only in recordings from release 0.1.0. The lease does not depend on a replica's health.
    Checked { epoch: Epoch, serves: bool },
    /// The node may no longer run the workload, and may not receive any later policy.
    Withdrawn {
        /// The version of the snapshot that withdrew the workload.
        version: u64,
    },
    /// A replica that exited or failed its health check is proven to be gone.
    Failed {
        epoch: Epoch,
        /// The restart delay.
        wait: Duration,
        /// Whether the replica never became healthy. If so, another node should try.
        moves: bool,
    },
    /// Whether the host could start the workload's containers now.
    Prepared { is_prepared: bool },
    /// Whether the node is about to replace its worker, and so will renew nothing for a while.
    Reloading { is_reloading: bool },
}

/// An action for the actor to perform.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
#[serde(remote = "Self")]
pub enum Effect {
    /// Persist that this epoch is about to be requested, and then send [`Event::Written`].
    Write { epoch: Epoch },
    /// Poll a voter for its state.
    Look {
        /// The voter to poll.
        to: VoterId,
        /// The revision of the policy that this node knows.
        revision: u64,
    },
    /// Ask a voter for its promise.
    Ask {
        /// The voter to ask.
        to: VoterId,
        /// The request.
        ask: Box<Ask>,
    },
    /// Start the replica under a keeper with this deadline. The keeper may still decide that it is too late to start.
    Start { epoch: Epoch, deadline: Deadline },
    /// Tell the keeper that the lease has been extended.
    Extend {
        /// The new deadline.
        deadline: Deadline,
    },
    /// Have the keeper stop the replica, within its stop timeout.
    Stop,
    /// Have the keeper kill the replica immediately.
    Kill,
    /// Tell all voters that no replica of this epoch is running or will ever run.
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
