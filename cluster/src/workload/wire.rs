//! What nodes and relays tell each other about leases and spares. It travels over the nodes' sessions, which know
//! nothing of it.
//!
//! Policies never come this way: each node has them from its own snapshot, which control nodes have signed, so that no relay
//! can stop a workload by inventing one.

use postroad_core::codec::Message;
use serde::{Deserialize, Serialize};

use super::{
    lease::{Answer, Ask, Ended, Reply, VoterId, VoterView, claimant},
    spare::SpareRequest,
};
use crate::id::Name;

/// A node's request to a relay that votes.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct LeaseRequest {
    pub workload: Name,
    /// What the node wants.
    pub kind: LeaseRequestKind,
}

impl Message for LeaseRequest {
    const NAME: &'static str = "lease request";
}

/// What a node wants of a voter.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub enum LeaseRequestKind {
    /// To see whom it supports.
    Look {
        /// The revision of the policy that the node knows. The answer does not depend on it.
        revision: u64,
    },
    /// Its promise.
    Ask(Box<Ask>),
    /// To tell it that nothing of an epoch runs or will ever run.
    Ended(Ended),
    /// Something about the spares of a workload without a lease. Those exist from format level 3 on. The response
    /// is a [`super::spare::SpareAnswer`].
    #[doc(hidden)]
    Spare(SpareRequest),
}

/// A relay's response.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub enum LeaseResponse {
    /// Whom it supports.
    View(VoterView),
    /// What it decided.
    Answer(Answer),
    /// The node and the relay know different policies. Both get the newest with their next snapshot.
    NotNow,
    /// Noted.
    Done,
}

impl Message for LeaseResponse {
    const NAME: &'static str = "lease response";
}

impl LeaseResponse {
    /// The event for the claimant that has got this response from the voter `from`.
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
