//! Defines the events, effects and timers of the relay service.

use core::net::SocketAddr;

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
    /// The connection of the node's session. Packets are sent to and received from its address.
    pub connection: u64,
    /// The token that the node writes and the switch looks up.
    pub token_out: ChannelToken,
    /// The token that the switch writes into packets for the node.
    pub token_in: ChannelToken,
}

/// The result of the actor's check of a request's grant.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum GrantVerification {
    /// The request has no grant.
    Absent,
    /// The grant is signed by an issuer in the accepted snapshot.
    Good(Verified<Grant>),
    /// Its signer is not in the accepted snapshot, but may be in the next.
    Unknown,
    /// It does not decode, or its signature is invalid.
    Bad,
}

/// The inputs of the relay service.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub enum Event {
    /// A snapshot was accepted. [`Event::policy`] builds this event from it.
    Policy {
        cluster: Name,
        version: Version,
        issued: WallTime,
        /// When the policy's lease expires.
        ends: WallTime,
        /// The snapshot's relay policy.
        policy: Box<RelayPolicy>,
    },
    /// The set of effective revocations changed.
    Revoked {
        /// The complete set, or `None` if there are no revocations left.
        revocations: Option<Verified<Revocations>>,
    },
    /// A node connected with a valid certificate that has the node role.
    Connected {
        connection: u64,
        node: NodeId,
        /// The key of its certificate.
        public: PublicKeyBytes,
    },
    /// A connection has ended.
    Disconnected {
        connection: u64,
        /// A human-readable reason.
        reason: String,
    },
    /// The node showed activity: a ping reply, or any transport-level acknowledgement.
    Activity { connection: u64 },
    /// A node's request.
    Request {
        connection: u64,
        /// Identifies the reply.
        reply: ReplyId,
        request: NodeRequest,
        /// The result of verifying the request's grant.
        grant: GrantVerification,
        /// Fresh, unpredictable numbers for the tokens of a channel.
        draws: [ChannelToken; 4],
    },
    /// A node responded to a request, or timed out.
    Answered {
        ask: u64,
        /// The response or the error.
        response: Result<RelayResponse, String>,
    },
    /// A waiting request's grant was checked against the newest snapshot.
    GrantVerified {
        /// The waiting request.
        waiting: u64,
        /// The result of the check.
        grant: GrantVerification,
    },
    /// A timer fired.
    Timer(Timer),
    /// The relay's resources were measured.
    Resources {
        resources: Resources,
        /// Whether the pool has no other relay in service.
        is_alone: bool,
    },
    /// Sets the extra time that inactive nodes get while the relay is lagging.
    #[doc(hidden)]
    Grace { ms: u64 },
    /// The source address of a connection. It follows `Connected`.
    #[doc(hidden)]
    Address { connection: u64, address: SocketAddr },
}

/// The timers of the relay service.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub enum Timer {
    /// Check the timeouts of all sessions and waiting requests.
    Sweep,
}

/// The actions that the relay's actor performs.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub enum Effect {
    /// Reply to a request.
    Reply {
        /// Identifies the request to reply to.
        reply: ReplyId,
        /// The response to send.
        response: NodeResponse,
    },
    /// Send a request to a node, and report its response or a timeout.
    Ask {
        connection: u64,
        /// The request ID.
        ask: u64,
        request: RelayRequest,
    },
    /// Notify a node, ignoring its response.
    Notify {
        connection: u64,
        /// The notification to send.
        request: RelayRequest,
    },
    /// Ping a node. Its reply arrives as an `Activity`.
    Ping {
        connection: u64,
        /// An increasing sequence number.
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
        /// A human-readable reason.
        reason: String,
    },
    /// Check the grant of a waiting request against the newest snapshot.
    VerifyGrant {
        /// The waiting request.
        waiting: u64,
        grant: SignedGrant,
    },
    /// Start a timer, replacing any earlier timer with the same name.
    StartTimer {
        timer: Timer,
        /// The delay until it fires.
        after_ms: u64,
    },
    /// Ask the switch to admit a lane, and reply with the outcome. The channel must belong to the session, and the
    /// relay must have capacity.
    SwitchLane {
        /// Identifies the request to reply to.
        reply: ReplyId,
        /// The node that requested the lane.
        admission: Admission,
        /// The sender's and the receiver's tokens.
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
            Self::Address { .. } => "address",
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
