//! Defines the events, effects and timers of the behavior that manages a pair of nodes.

use std::collections::BTreeMap;

use postroad_core::{
    behavior::{DeliveryClass, ReplyId},
    time::MonotonicTime,
};
use serde::{Deserialize, Serialize};

use super::rebalancing::{CompletedMove, PairCheck};
use crate::{
    id::{ChannelToken, CircuitId, NodeId},
    relays::{
        assignment::{ProbeResult, Setbacks},
        circuit::MoveReason,
    },
};

/// The two tokens of a channel.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct ChannelTokens {
    /// The token written into outgoing packets.
    pub outgoing: ChannelToken,
    /// The token expected in incoming packets.
    pub incoming: ChannelToken,
}

/// The relay of a circuit, and whether it has flows.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct CircuitSummary {
    /// The relay that carries it.
    pub relay: Option<NodeId>,
    /// Whether the circuit has any open streams.
    pub busy: bool,
}

/// The inputs of a pair's behavior.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub enum Event {
    /// The session with a relay is established.
    RelayUp {
        relay: NodeId,
    },
    /// The session with a relay ended, along with every channel through it.
    RelayDown {
        relay: NodeId,
    },
    /// A relay opened the requested channel.
    ChannelOpened {
        relay: NodeId,
        circuit: CircuitId,
        tokens: ChannelTokens,
    },
    /// A relay rejected the channel request or did not respond.
    ChannelRefused {
        relay: NodeId,
        circuit: CircuitId,
        reason: String,
    },
    /// A relay offers a channel that the peer opened.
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
        /// How long the circuit's flows wait for a relay, in milliseconds.
        wait_ms: u64,
    },
    /// A relay carries the circuit again.
    Rerouted {
        circuit: CircuitId,
    },
    /// Sets the pair's assigned relays and the placement of its circuits. Only recordings of earlier releases and tests
    /// contain this event, because the pair now runs its own checks.
    Assigned {
        relays: Vec<NodeId>,
        /// The established circuits.
        circuits: BTreeMap<CircuitId, CircuitSummary>,
    },
    /// A circuit proposed for closing has no open streams, and neither end will open more.
    CloseAgreed {
        circuit: CircuitId,
    },
    /// A stream was opened on the circuit in the meantime, so it stays open.
    CloseRejected {
        circuit: CircuitId,
    },
    /// A timer fired.
    Timer(Timer),
    /// The order in which relays get the pair's channels has changed.
    Ranked {
        /// The relays, best first. Empty in a small pool.
        order: Vec<NodeId>,
        /// How many channels each circuit should have.
        channels: usize,
    },
    /// An operator is moving a circuit to a relay where it may not have a channel yet.
    ChannelWanted {
        relay: NodeId,
        circuit: CircuitId,
    },
    /// The dialing end has started, with the relay failures that it stored earlier.
    #[doc(hidden)]
    SetbacksLoaded {
        setbacks: BTreeMap<NodeId, Setbacks>,
    },
    /// An input of the assignment has changed since [`Effect::WatchInputs`].
    #[doc(hidden)]
    InputsChanged,
    /// The timer set by [`Effect::CheckAt`] fired.
    #[doc(hidden)]
    CheckTimer,
    /// The node is overloaded, so [`Effect::Observe`] observed nothing.
    #[doc(hidden)]
    CheckPostponed,
    /// The result of [`Effect::Observe`].
    #[doc(hidden)]
    Observed {
        check: Box<PairCheck>,
    },
    /// The result of [`Effect::Probe`], or `None` if the node was too busy to probe.
    #[doc(hidden)]
    Probed {
        results: Option<BTreeMap<NodeId, ProbeResult>>,
    },
    /// A circuit was moved by [`Effect::Rebalance`] or [`Effect::MoveOnRequest`].
    #[doc(hidden)]
    Rebalanced {
        completed: CompletedMove,
    },
    /// The result of [`Effect::ListCircuits`].
    #[doc(hidden)]
    CircuitsListed {
        circuits: BTreeMap<CircuitId, CircuitSummary>,
    },
    /// An operator wants the failed moves to be retried now.
    #[doc(hidden)]
    RetryRequested,
    /// An operator has chosen this relay, which ends its probation.
    #[doc(hidden)]
    RelayTrusted {
        relay: NodeId,
    },
    /// An operator wants to move a circuit.
    #[doc(hidden)]
    MoveRequested {
        reply: ReplyId,
        circuit: CircuitId,
        relay: NodeId,
    },
    /// The channel of [`Effect::AwaitChannel`] works, or the wait has timed out.
    #[doc(hidden)]
    ChannelAwaited {
        reply: ReplyId,
        circuit: CircuitId,
        relay: NodeId,
    },
}

/// The timers of a pair.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub enum Timer {
    /// Request a channel of the circuit from this relay again.
    Channel(NodeId, CircuitId),
    /// Dial again.
    Dial(CircuitId),
    /// The flows of a circuit without a relay timed out.
    Stranded(CircuitId),
    /// An unneeded circuit has been idle long enough to close. At the accepting end, an unestablished circuit has had
    /// no channel for that long.
    Surplus(CircuitId),
    /// Check again for relays that have no circuit.
    Spread,
}

impl Timer {
    /// The circuit that the timer belongs to. The timer is canceled when that circuit ends.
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

/// The actions that the pair's actor performs.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub enum Effect {
    /// Add a circuit to the socket.
    CircuitAdd { circuit: CircuitId },
    /// Close the circuit's connection, and discard its state and timers.
    CircuitRemove { circuit: CircuitId, reason: String },
    /// Request a channel from a relay.
    ChannelOpen { relay: NodeId, circuit: CircuitId },
    /// Tell a relay that a channel is no longer needed.
    ChannelClose { relay: NodeId, circuit: CircuitId },
    /// Add a channel to the socket.
    ChannelAdd { relay: NodeId, circuit: CircuitId, tokens: ChannelTokens },
    /// Remove a channel from the socket.
    ChannelRemove { relay: NodeId, circuit: CircuitId },
    /// Dial the peer through the circuit.
    Dial { circuit: CircuitId },
    /// New flows may use this circuit.
    Up { circuit: CircuitId, connection: u64 },
    /// The circuit is gone.
    Down { circuit: CircuitId, reason: String },
    /// Move an idle circuit to a relay that takes new connections and has no circuit.
    Move { circuit: CircuitId, relay: NodeId },
    /// Ask the other end to agree to closing a surplus circuit. The result is [`Event::CloseAgreed`] or
    /// [`Event::CloseRejected`].
    ProposeClose { circuit: CircuitId },
    /// Start a timer, replacing any earlier timer with the same name.
    StartTimer {
        timer: Timer,
        /// The delay until it fires.
        after_ms: u64,
    },
    /// Cancel the pending dial. It still results in [`Event::DialFailed`] or [`Event::Connected`].
    DialCancel { circuit: CircuitId },
    /// Send [`Event::InputsChanged`] once, when a path, a relay or the snapshot next changes.
    #[doc(hidden)]
    WatchInputs,
    /// Send [`Event::CheckTimer`] at this time, replacing any earlier timer.
    #[doc(hidden)]
    CheckAt { at: MonotonicTime },
    /// Observe the pair's relays and circuits. `known` lists the relays whose absence needs a reason.
    #[doc(hidden)]
    Observe { chosen: Vec<NodeId>, known: Vec<NodeId>, unless_overloaded: bool },
    /// Probe these relays end to end, in sequence.
    #[doc(hidden)]
    Probe { relays: Vec<NodeId> },
    /// Move a circuit and its flows to a better relay.
    #[doc(hidden)]
    Rebalance { circuit: CircuitId, relay: NodeId, reason: MoveReason },
    /// Find out where the circuits are after the probes and moves.
    #[doc(hidden)]
    ListCircuits,
    /// Persist the relays' failures, so that a restart does not end a probation.
    #[doc(hidden)]
    StoreSetbacks { setbacks: BTreeMap<NodeId, Setbacks> },
    /// Wait until a probe succeeds on the circuit's channel through this relay.
    #[doc(hidden)]
    AwaitChannel { reply: ReplyId, circuit: CircuitId, relay: NodeId },
    /// Move a circuit for an operator, and then reply.
    #[doc(hidden)]
    MoveOnRequest { reply: ReplyId, circuit: CircuitId, relay: NodeId },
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
            Self::SetbacksLoaded { .. } => "setbacks-loaded",
            Self::InputsChanged => "inputs-changed",
            Self::CheckTimer => "check-timer",
            Self::CheckPostponed => "check-postponed",
            Self::Observed { .. } => "observed",
            Self::Probed { .. } => "probed",
            Self::Rebalanced { .. } => "rebalanced",
            Self::CircuitsListed { .. } => "circuits-listed",
            Self::RetryRequested => "retry-requested",
            Self::RelayTrusted { .. } => "relay-trusted",
            Self::MoveRequested { .. } => "move-requested",
            Self::ChannelAwaited { .. } => "channel-awaited",
        }
    }

    fn class(&self) -> DeliveryClass {
        match self {
            // Other nodes can send any number of these. Treating them as requests applies backpressure when too many
            // are queued.
            Self::ChannelOffered { .. } | Self::ChannelClosed { .. } | Self::MoveRequested { .. } => {
                DeliveryClass::Request
            }
            Self::RetryRequested => DeliveryClass::Latest { key: 0 },
            _ => DeliveryClass::Internal,
        }
    }
}
