//! The messages about leases and spares between nodes and relays. They are sent over the nodes' sessions, which treat
//! them as opaque.
//!
//! Policies are never sent this way. Each node gets them from its own snapshot, which the control nodes have signed, so
//! a relay cannot stop a workload by forging a policy.

use postroad_core::codec::Message;
use serde::{Deserialize, Serialize};

use super::{
    lease::{Answer, Ask, Ended, Reply, VoterId, VoterView, claimant},
    spare::SpareRequest,
};
use crate::id::Name;

/// A node's request to a voting relay.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct LeaseRequest {
    pub workload: Name,
    /// The requested operation.
    pub kind: LeaseRequestKind,
}

impl Message for LeaseRequest {
    const NAME: &'static str = "lease request";
}

/// The operation that a node requests from a voter.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub enum LeaseRequestKind {
    /// Asks which node the voter supports.
    Look {
        /// The revision of the policy that the node knows. The response does not depend on it.
        revision: u64,
    },
    /// Requests the voter's promise.
    Ask(Box<Ask>),
    /// Tells the voter that the replica of an epoch has stopped or never started, and will never run again.
    Ended(Ended),
    /// A request about the spares of a workload without a lease. Spares exist from format level 3 on. The response is a
    /// [`super::spare::SpareAnswer`].
    #[doc(hidden)]
    Spare(SpareRequest),
}

/// A relay's response.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub enum LeaseResponse {
    /// The node that the voter supports.
    View(VoterView),
    /// The voter's decision.
    Answer(Answer),
    /// The node and the relay know different policies. Both get the newest with their next snapshot.
    NotNow,
    /// An acknowledgment.
    Done,
}

impl Message for LeaseResponse {
    const NAME: &'static str = "lease response";
}

impl LeaseResponse {
    /// Converts this response from the voter `from` into a claimant event.
    #[must_use]
    pub const fn into_event(self, from: VoterId) -> Option<claimant::Event> {
        match self {
            Self::View(view) => Some(claimant::Event::Viewed { from, view }),
            Self::Answer(answer) => Some(claimant::Event::Answered { from, answer }),
            Self::NotNow | Self::Done => None,
        }
    }
}

impl From<Answer> for LeaseResponse {
    fn from(answer: Answer) -> Self {
        if answer.reply == Reply::Outdated { Self::NotNow } else { Self::Answer(answer) }
    }
}
