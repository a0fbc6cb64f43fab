//! What happens to a session with a relay, and what its actor is to do.

use std::collections::BTreeMap;

use postroad_core::behavior::DeliveryClass;
use serde::{Deserialize, Serialize};

use crate::{
    id::{Generation, LinkId, Version},
    refusal::Refusal,
    relays::grant::SignedGrant,
};

/// What happens to a session.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub enum Event {
    /// Start, or continue at another address.
    Target {
        /// `host:port`.
        address: String,
    },
    /// These endpoints are to be registered, no others.
    Endpoints {
        /// By link.
        wanted: BTreeMap<LinkId, (Generation, SignedGrant)>,
    },
    /// The dial succeeded.
    Connected {
        connection: u64,
    },
    DialFailed {
        reason: String,
    },
    /// The relay answered the hello.
    Welcomed {
        connection: u64,
        policy: Version,
    },
    /// A connection ended.
    Closed {
        connection: u64,
        reason: String,
    },
    /// A registration was answered.
    Registered {
        connection: u64,
        link: LinkId,
        generation: Generation,
        /// The refusal, if it was refused.
        refusal: Option<Refusal>,
    },
    /// A ping came back.
    Pong {
        connection: u64,
        /// The round-trip time in microseconds.
        round_trip_us: u64,
    },
    /// A ping was not answered in time: one direction is dead, whatever still arrives by the other.
    Silent {
        connection: u64,
    },
    /// The version of this node's revocations has changed.
    Revocations {
        /// The newest of them.
        version: Version,
    },
    /// The relay reports what it has applied.
    Applied {
        /// Everything up to this version.
        version: Version,
        /// The newest of its revocations.
        revocations: Version,
    },
    /// This node is stopping: send goodbye, and dial no more (RP-34).
    Leave,
    /// A timer has run out.
    Timer(Timer),
    /// The size of the pool has changed how often the relay is to be pinged.
    Pace {
        /// The time between two pings.
        seconds: u8,
    },
    /// The relay may be unreachable, or may not know this node's new address: a rare ping should not wait for its turn.
    Doubt,
}

/// The timers of a session.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub enum Timer {
    /// Dial again.
    Retry,
    /// Send the next ping, at the moment that [`super::pace::next_ping`] gives.
    Ping,
    /// Register again what was refused.
    Register,
    /// Forward revocations that the relay has not applied.
    ForwardRevocations,
}

/// What the session's actor is to do.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub enum Effect {
    /// Dial the relay.
    Dial {
        /// `host:port`.
        address: String,
    },
    /// Say hello on a new connection.
    Hello { connection: u64, session: Generation },
    /// Register an endpoint.
    Register {
        connection: u64,
        link: LinkId,
        /// The generation of its route.
        generation: Generation,
        grant: SignedGrant,
    },
    /// End a registration.
    Unregister { connection: u64, link: LinkId, generation: Generation },
    /// Ping the relay.
    Ping {
        connection: u64,
        /// Counts up.
        sequence: u64,
    },
    /// Say goodbye, so that the relay answers "restarting" instead of "gone" for a while.
    Goodbye { connection: u64, session: Generation },
    /// Close a connection.
    Close { connection: u64, reason: String },
    /// Start a timer, in place of an earlier one of the same name.
    StartTimer {
        timer: Timer,
        /// When it runs out.
        after_ms: u64,
    },
    /// Forward this node's revocations to the relay; answered by [`Event::Applied`].
    ForwardRevocations { connection: u64 },
    /// Get the relay's revocations, which are newer than this node's.
    FetchRevocations { connection: u64 },
    /// Notify the node of what the relay has applied.
    Applied {
        /// Everything up to this version.
        version: Version,
    },
    /// Notify the node of the round-trip time to the relay.
    Measured {
        /// The round-trip time in microseconds.
        round_trip_us: u64,
    },
    /// Notify the node that the session with the relay is established.
    Up { connection: u64 },
    /// Notify the node that it has ended.
    Down { reason: String },
    /// A ping has had no answer until the next one: have the socket find out whether UDP still gets to the relay.
    PingOverdue { connection: u64 },
    /// Ping the relay, and tell it in how many seconds the next ping follows.
    RarePing { connection: u64, seconds: u8 },
}

impl postroad_core::behavior::Event for Event {
    fn kind(&self) -> &'static str {
        match self {
            Self::Target { .. } => "target",
            Self::Endpoints { .. } => "endpoints",
            Self::Connected { .. } => "connected",
            Self::DialFailed { .. } => "dial-failed",
            Self::Welcomed { .. } => "welcomed",
            Self::Closed { .. } => "closed",
            Self::Registered { .. } => "registered",
            Self::Pong { .. } => "pong",
            Self::Silent { .. } => "silent",
            Self::Revocations { .. } => "revocations",
            Self::Applied { .. } => "applied",
            Self::Leave => "leave",
            Self::Timer(_) => "timer",
            Self::Pace { .. } => "pace",
            Self::Doubt => "doubt",
        }
    }

    fn class(&self) -> DeliveryClass {
        match self {
            Self::Target { .. } => DeliveryClass::Latest { key: 0 },
            Self::Endpoints { .. } => DeliveryClass::Latest { key: 1 },
            Self::Revocations { .. } => DeliveryClass::Latest { key: 2 },
            Self::Pace { .. } => DeliveryClass::Latest { key: 3 },
            Self::Doubt => DeliveryClass::Latest { key: 4 },
            _ => DeliveryClass::Internal,
        }
    }
}
