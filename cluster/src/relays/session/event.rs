//! Defines the events, effects and timers of a node's session with a relay.

use std::collections::BTreeMap;

use postroad_core::behavior::DeliveryClass;
use serde::{Deserialize, Serialize};

use crate::{
    id::{Generation, LinkId, Version},
    refusal::Refusal,
    relays::grant::SignedGrant,
};

/// The inputs of a session.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub enum Event {
    /// Start the session, or switch it to a new address.
    Target {
        /// `host:port`.
        address: String,
    },
    /// Sets the complete list of endpoints to register.
    Endpoints {
        /// The endpoints, by link.
        wanted: BTreeMap<LinkId, (Generation, SignedGrant)>,
    },
    /// The dial succeeded.
    Connected {
        connection: u64,
    },
    DialFailed {
        reason: String,
    },
    /// The relay accepted the hello.
    Welcomed {
        connection: u64,
        policy: Version,
    },
    /// A connection ended.
    Closed {
        connection: u64,
        reason: String,
    },
    /// The relay responded to a registration.
    Registered {
        connection: u64,
        link: LinkId,
        generation: Generation,
        /// The error, if the registration was rejected.
        refusal: Option<Refusal>,
    },
    /// A ping reply arrived.
    Pong {
        connection: u64,
        /// The round-trip time in microseconds.
        round_trip_us: u64,
    },
    /// A ping timed out. At least one direction is down, even if packets still arrive in the other.
    Silent {
        connection: u64,
    },
    /// The version of this node's revocations has changed.
    Revocations {
        /// The version of the newest revocation.
        version: Version,
    },
    /// The relay reports the version that it has applied.
    Applied {
        /// The relay has applied everything up to this version.
        version: Version,
        /// The version of the relay's newest revocation.
        revocations: Version,
    },
    /// This node is shutting down, so send a goodbye and stop dialing (RP-34).
    Leave,
    /// A timer fired.
    Timer(Timer),
    /// The ping interval changed because the pool's size changed.
    Pace {
        /// The time between two pings.
        seconds: u8,
    },
    /// The relay may be unreachable, or may not know this node's new address. Send the next infrequent ping early.
    Doubt,
}

/// The timers of a session.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub enum Timer {
    /// Dial again.
    Retry,
    /// Send the next ping, at the time from [`super::pace::next_ping`].
    Ping,
    /// Retry the rejected registrations.
    Register,
    /// Forward revocations that the relay has not applied.
    ForwardRevocations,
}

/// The actions that the session's actor performs.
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
        /// The generation of the link's route.
        generation: Generation,
        grant: SignedGrant,
    },
    /// End a registration.
    Unregister { connection: u64, link: LinkId, generation: Generation },
    /// Ping the relay.
    Ping {
        connection: u64,
        /// An increasing sequence number.
        sequence: u64,
    },
    /// Send a goodbye, so that the relay reports this node as "restarting" rather than "gone" for a while.
    Goodbye { connection: u64, session: Generation },
    /// Close a connection.
    Close { connection: u64, reason: String },
    /// Start a timer, replacing any earlier timer with the same name.
    StartTimer {
        timer: Timer,
        /// The delay until it fires.
        after_ms: u64,
    },
    /// Forward this node's revocations to the relay. The result is [`Event::Applied`].
    ForwardRevocations { connection: u64 },
    /// Get the relay's revocations, which are newer than this node's.
    FetchRevocations { connection: u64 },
    /// Notify the node of the version that the relay has applied.
    Applied {
        /// The relay has applied everything up to this version.
        version: Version,
    },
    /// Notify the node of the round-trip time to the relay.
    Measured {
        /// The round-trip time in microseconds.
        round_trip_us: u64,
    },
    /// Notify the node that the session with the relay is established.
    Up { connection: u64 },
    /// Notify the node that the session has ended.
    Down { reason: String },
    /// A ping got no reply before the next one was due. Ask the socket to check whether UDP still reaches the relay.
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
