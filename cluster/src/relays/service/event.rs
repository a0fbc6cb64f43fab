//! What happens to the relay service, and what its actor is to do.

use postroad_core::{
    behavior::{DeliveryClass, ReplyId},
    time::WallTime,
};
use serde::{Deserialize, Serialize};

use crate::{
    id::{ChannelToken, LaneToken, Name, NodeId, PublicKeyBytes, Version},
    relays::{
        grant::{Grant, SignedGrant},
        lane::pairing::Admission,
        revocation::Revocations,
        shedding::Resources,
        view::RelayPolicy,
        wire::session::{NodeRequest, NodeResponse, RelayRequest, RelayResponse},
    },
    verified::Verified,
};

/// One end of a channel, as the packet switch needs it.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct ChannelEnd {
    pub node: NodeId,
    /// The connection of its session: packets come from its address, and go there.
    pub connection: u64,
    /// The token that the node writes and the switch looks up.
    pub token_out: ChannelToken,
    /// The token that the switch writes into packets for the node.
    pub token_in: ChannelToken,
}

/// The result of the actor's check of a request's grant.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum GrantVerification {
    /// The request has none.
    Absent,
    /// An issuer of the accepted snapshot has signed it.
    Good(Verified<Grant>),
    /// Its signer is not in the accepted snapshot, but may be in the next.
    Unknown,
    /// It does not decode, or its signature is invalid.
    Bad,
}

/// What happens to the relay service.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub enum Event {
    /// A snapshot was accepted; built from it by [`Event::policy`].
    Policy {
        cluster: Name,
        version: Version,
        issued: WallTime,
        /// When its lease ends.
        ends: WallTime,
        /// The policy in it.
        policy: Box<RelayPolicy>,
    },
    /// Other revocations count from now on.
    Revoked {
        /// All of them; nothing if there are none any more.
        revocations: Option<Verified<Revocations>>,
    },
    /// A node has connected; its certificate is valid and has the role node.
    Connected {
        connection: u64,
        node: NodeId,
        /// The key of its certificate.
        public: PublicKeyBytes,
    },
    /// A connection has ended.
    Disconnected {
        connection: u64,
        /// Why, for people.
        reason: String,
    },
    /// Something arrived from a node: the answer to a ping, or anything that its transport acknowledged.
    Activity { connection: u64 },
    /// A node's request.
    Request {
        connection: u64,
        /// Identifies the answer.
        reply: ReplyId,
        request: NodeRequest,
        /// The result for the grant in it.
        grant: GrantVerification,
        /// Fresh, unpredictable numbers for the tokens of a channel.
        draws: [ChannelToken; 4],
    },
    /// A node has answered, or did not in time.
    Answered {
        ask: u64,
        /// The answer, or why there is none.
        response: Result<RelayResponse, String>,
    },
    /// A waiting request's grant was checked against the newest snapshot.
    GrantVerified {
        /// The waiting request.
        waiting: u64,
        /// The result.
        grant: GrantVerification,
    },
    /// A timer has run out.
    Timer(Timer),
    /// The relay's resources were measured.
    Resources {
        resources: Resources,
        /// Whether the pool has no other relay in service.
        is_alone: bool,
    },
    /// From now on, silent nodes get this much extra time, because the relay runs late.
    #[doc(hidden)]
    Grace { ms: u64 },
}

/// The timers of the relay service.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub enum Timer {
    /// Check every session and what waits.
    Sweep,
}

/// What the relay's actor is to do.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub enum Effect {
    /// Answer a request.
    Reply {
        /// The request.
        reply: ReplyId,
        /// The answer.
        response: NodeResponse,
    },
    /// Send a node a request and report its answer, or that none came in time.
    Ask {
        connection: u64,
        /// The number of the request.
        ask: u64,
        request: RelayRequest,
    },
    /// Notify a node; its answer does not matter.
    Notify {
        connection: u64,
        /// The notification.
        request: RelayRequest,
    },
    /// Ping a node; its answer is an `Activity`.
    Ping {
        connection: u64,
        /// Counts up.
        sequence: u64,
    },
    /// Forward packets between two sessions, both ways.
    SwitchOpen {
        /// The two ends.
        ends: [ChannelEnd; 2],
    },
    /// Stop forwarding packets with these tokens.
    SwitchClose {
        /// The tokens that the two ends write.
        tokens: [ChannelToken; 2],
    },
    /// Close a connection.
    CloseSession {
        connection: u64,
        /// Why, for people.
        reason: String,
    },
    /// Check the grant of a waiting request against the newest snapshot.
    VerifyGrant {
        /// The waiting request.
        waiting: u64,
        grant: SignedGrant,
    },
    /// Start a timer, in place of an earlier one of the same name.
    StartTimer {
        timer: Timer,
        /// When it runs out.
        after_ms: u64,
    },
    /// Make the switch admit a lane, if the channel is the session's and there is room, and answer with the outcome.
    SwitchLane {
        /// The request.
        reply: ReplyId,
        /// Who asks.
        admission: Admission,
        /// The sender's token, and the receiver's.
        tokens: [LaneToken; 2],
    },
}

impl postroad_core::behavior::Event for Event {
    fn kind(&self) -> &'static str {
        match self {
            Self::Policy { .. } => "policy",
            Self::Revoked { .. } => "revoked",
            Self::Connected { .. } => "connected",
            Self::Disconnected { .. } => "disconnected",
            Self::Activity { .. } => "activity",
            Self::Request { .. } => "request",
            Self::Answered { .. } => "answered",
            Self::GrantVerified { .. } => "grant-verified",
            Self::Timer(_) => "timer",
            Self::Resources { .. } => "resources",
            Self::Grace { .. } => "grace",
        }
    }

    fn class(&self) -> DeliveryClass {
        match self {
            Self::Policy { .. } => DeliveryClass::Latest { key: 0 },
            Self::Revoked { .. } => DeliveryClass::Latest { key: u64::MAX },
            Self::Activity { connection } => DeliveryClass::Latest { key: connection.wrapping_add(1) },
            Self::Request { .. } => DeliveryClass::Request,
            _ => DeliveryClass::Internal,
        }
    }
}
