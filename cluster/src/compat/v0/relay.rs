//! Decodes format 0 recordings of the `relay` actor. In that format, the `Revoked` event always contained a revocation
//! list, which is now optional.

use postroad_core::{behavior::ReplyId, codec::WireError, recording, time::WallTime};
use serde::{Deserialize, Serialize};

use super::recording::Recording;
use crate::{
    id::{ChannelToken, Name, NodeId, PublicKeyBytes, Version},
    relays::{
        revocation::Revocations,
        service::{self as live, GrantVerification, Timer},
        view::RelayPolicy,
        wire::session::{NodeRequest, RelayResponse},
    },
    verified::Verified,
};

/// Reads a recording of format 0.
pub fn decode(bytes: &[u8]) -> Result<recording::Recording<live::Relay>, WireError> {
    Recording::<live::Relay, Event, live::Effect>::decode(bytes)
}

#[derive(Serialize, Deserialize)]
enum Event {
    Policy {
        cluster: Name,
        version: Version,
        issued: WallTime,
        ends: WallTime,
        policy: Box<RelayPolicy>,
    },
    Revoked {
        revocations: Verified<Revocations>,
    },
    Connected {
        connection: u64,
        node: NodeId,
        public: PublicKeyBytes,
    },
    Disconnected {
        connection: u64,
        reason: String,
    },
    Activity {
        connection: u64,
    },
    Request {
        connection: u64,
        reply: ReplyId,
        request: NodeRequest,
        grant: GrantVerification,
        draws: [ChannelToken; 4],
    },
    Answered {
        ask: u64,
        response: Result<RelayResponse, String>,
    },
    GrantVerified {
        waiting: u64,
        grant: GrantVerification,
    },
    Timer(Timer),
}

impl From<Event> for live::Event {
    fn from(old: Event) -> Self {
        match old {
            Event::Policy { cluster, version, issued, ends, policy } => {
                Self::Policy { cluster, version, issued, ends, policy }
            }
            Event::Revoked { revocations } => Self::Revoked { revocations: Some(revocations) },
            Event::Connected { connection, node, public } => Self::Connected { connection, node, public },
            Event::Disconnected { connection, reason } => Self::Disconnected { connection, reason },
            Event::Activity { connection } => Self::Activity { connection },
            Event::Request { connection, reply, request, grant, draws } => {
                Self::Request { connection, reply, request, grant, draws }
            }
            Event::Answered { ask, response } => Self::Answered { ask, response },
            Event::GrantVerified { waiting, grant } => Self::GrantVerified { waiting, grant },
            Event::Timer(timer) => Self::Timer(timer),
        }
    }
}
