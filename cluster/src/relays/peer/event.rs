//! What happens to a pair of nodes, and what its actor is to do.

use std::collections::BTreeMap;

use postroad_core::behavior::DeliveryClass;
use serde::{Deserialize, Serialize};

use crate::id::{ChannelToken, CircuitId, NodeId};

/// The two tokens of a channel.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct ChannelTokens {
    /// Written into packets that leave.
    pub outgoing: ChannelToken,
    /// Found in packets that arrive.
    pub incoming: ChannelToken,
}

/// The relay of a circuit, and whether it has flows.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct CircuitSummary {
    /// The relay that carries it.
    pub relay: Option<NodeId>,
    /// Whether something is open on it.
    pub busy: bool,
}

/// What happens to a pair.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub enum Event {
    /// The session with a relay is established.
    RelayUp {
        relay: NodeId,
    },
    /// It ended, and every channel through it.
    RelayDown {
        relay: NodeId,
    },
    /// A relay opened the requested channel.
    ChannelOpened {
        relay: NodeId,
        circuit: CircuitId,
        tokens: ChannelTokens,
    },
    /// A relay refused it, or did not answer.
    ChannelRefused {
        relay: NodeId,
        circuit: CircuitId,
        reason: String,
    },
    /// The peer opened a channel; a relay offers it.
    ChannelOffered {
        relay: NodeId,
        circuit: CircuitId,
        tokens: ChannelTokens,
    },
    /// A relay closed a channel.
    ChannelClosed {
        relay: NodeId,
        circuit: CircuitId,
        reason: String,
    },
    /// The dial succeeded, or the peer's dial was accepted.
    Connected {
        circuit: CircuitId,
        connection: u64,
    },
    DialFailed {
        circuit: CircuitId,
        reason: String,
    },
    /// A circuit's connection ended.
    Closed {
        circuit: CircuitId,
        connection: u64,
        reason: String,
    },
    /// No relay carries a circuit.
    NoRelay {
        circuit: CircuitId,
        /// How long its flows wait for one, in milliseconds.
        wait_ms: u64,
    },
    /// A relay carries it again.
    Rerouted {
        circuit: CircuitId,
    },
    /// Which relays take the pair's new connections and where its circuits are; sent when that has changed.
    Assigned {
        relays: Vec<NodeId>,
        /// The established circuits.
        circuits: BTreeMap<CircuitId, CircuitSummary>,
    },
    /// Nothing is open on a circuit that was to be closed, and nothing is opened there any more.
    CloseAgreed {
        circuit: CircuitId,
    },
    /// Something was opened on it meanwhile: it stays.
    CloseRejected {
        circuit: CircuitId,
    },
    /// A timer has run out.
    Timer(Timer),
    /// The order in which relays get the pair's channels has changed.
    Ranked {
        /// The best relay first; empty in a small pool.
        order: Vec<NodeId>,
        /// How many channels each circuit is to have.
        channels: usize,
    },
    /// An operator moves a circuit to a relay, where it may have no channel yet.
    ChannelWanted {
        relay: NodeId,
        circuit: CircuitId,
    },
}

/// The timers of a pair.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub enum Timer {
    /// Request a channel of the circuit from this relay again.
    Channel(NodeId, CircuitId),
    /// Dial again.
    Dial(CircuitId),
    /// The flows of a circuit without a relay have waited long enough.
    Stranded(CircuitId),
    /// A circuit that no relay needs was empty for long enough; at the other end, one that was not established had no
    /// channel for as long.
    Surplus(CircuitId),
    /// Check again which relays lack a circuit.
    Spread,
}

impl Timer {
    /// The circuit that it is about; it ends with it.
    #[must_use]
    pub const fn circuit(self) -> Option<CircuitId> {
        match self {
            Self::Channel(_, circuit) | Self::Dial(circuit) | Self::Stranded(circuit) | Self::Surplus(circuit) => {
                Some(circuit)
            }
            Self::Spread => None,
        }
    }
}

/// What the pair's actor is to do.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub enum Effect {
    /// Make room for a circuit in the socket.
    CircuitAdd { circuit: CircuitId },
    /// Close its connection and forget it, with its timers.
    CircuitRemove { circuit: CircuitId, reason: String },
    /// Request a channel from a relay.
    ChannelOpen { relay: NodeId, circuit: CircuitId },
    /// Tell a relay that a channel is not needed any more.
    ChannelClose { relay: NodeId, circuit: CircuitId },
    /// Give the socket a channel.
    ChannelAdd { relay: NodeId, circuit: CircuitId, tokens: ChannelTokens },
    /// Remove it from the socket.
    ChannelRemove { relay: NodeId, circuit: CircuitId },
    /// Dial the peer through the circuit.
    Dial { circuit: CircuitId },
    /// New flows may use this circuit.
    Up { circuit: CircuitId, connection: u64 },
    /// The circuit is gone.
    Down { circuit: CircuitId, reason: String },
    /// Move an empty circuit as a whole to a relay that takes new connections and has none.
    Move { circuit: CircuitId, relay: NodeId },
    /// Agree with the other end to close a circuit that is surplus; answered by [`Event::CloseAgreed`] or
    /// [`Event::CloseRejected`].
    ProposeClose { circuit: CircuitId },
    /// Start a timer, in place of an earlier one of the same name.
    StartTimer {
        timer: Timer,
        /// When it runs out.
        after_ms: u64,
    },
    /// Give up the dial that is under way. It is still answered by [`Event::DialFailed`] or [`Event::Connected`].
    DialCancel { circuit: CircuitId },
}

impl postroad_core::behavior::Event for Event {
    fn kind(&self) -> &'static str {
        match self {
            Self::RelayUp { .. } => "relay-up",
            Self::RelayDown { .. } => "relay-down",
            Self::ChannelOpened { .. } => "channel-opened",
            Self::ChannelRefused { .. } => "channel-refused",
            Self::ChannelOffered { .. } => "channel-offered",
            Self::ChannelClosed { .. } => "channel-closed",
            Self::Connected { .. } => "connected",
            Self::DialFailed { .. } => "dial-failed",
            Self::Closed { .. } => "closed",
            Self::NoRelay { .. } => "no-relay",
            Self::Rerouted { .. } => "rerouted",
            Self::Assigned { .. } => "assigned",
            Self::CloseAgreed { .. } => "close-agreed",
            Self::CloseRejected { .. } => "close-rejected",
            Self::Timer(_) => "timer",
            Self::Ranked { .. } => "ranked",
            Self::ChannelWanted { .. } => "channel-wanted",
        }
    }

    fn class(&self) -> DeliveryClass {
        match self {
            // Relays and the peer can send any number of these. As requests, they make the relays wait while too many
            // are queued.
            Self::ChannelOffered { .. } | Self::ChannelClosed { .. } => DeliveryClass::Request,
            _ => DeliveryClass::Internal,
        }
    }
}
