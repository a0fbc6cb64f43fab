//! The types for adding circuits to a node's socket, and for their events and status.

use std::{collections::BTreeSet, fmt, net::SocketAddr, time::Duration};

use postroad_cluster::{
    id::{Challenge, CircuitId, Generation, NodeId},
    relays::circuit::{ChannelStatus, MoveReason},
};

/// Identifies a circuit on one node. The dialing node picks the ID at random, so it is unique only together with the
/// peer.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct CircuitKey {
    /// The node at the other end.
    pub peer: NodeId,
    /// The circuit's ID, which is the same at both ends.
    pub circuit: CircuitId,
}

/// A circuit to add.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct CircuitSpec {
    pub key: CircuitKey,
    /// This node.
    pub me: NodeId,
    /// The maximum size of a QUIC packet, excluding our header.
    pub packet_bytes: u32,
}

/// A channel to add. `Debug` omits the tokens.
#[derive(Clone, PartialEq, Eq)]
pub struct ChannelSpec {
    pub relay: NodeId,
    /// The relay's address. Packets are sent to it and accepted only from it.
    pub address: SocketAddr,
    /// The token in packets from this node.
    pub token_out: u64,
    /// The token in packets for this node.
    pub token_in: u64,
    /// The relays that share a failure domain with this one. If this relay dies, they are chosen last.
    pub shares_domain_with: BTreeSet<NodeId>,
}

impl fmt::Debug for ChannelSpec {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("ChannelSpec")
            .field("relay", &self.relay)
            .field("address", &self.address)
            .field("shares_domain_with", &self.shares_domain_with)
            .finish_non_exhaustive()
    }
}

/// A channel that is carrying a circuit or could carry it. `Debug` omits the token.
#[derive(Clone, Copy, PartialEq, Eq)]
pub struct UsableChannel {
    pub relay: NodeId,
    pub address: SocketAddr,
    /// The channel's token at the relay.
    pub token: u64,
    /// The round-trip time to the peer over this channel.
    pub round_trip: Duration,
    /// Whether the channel currently carries the circuit.
    pub is_current: bool,
}

impl fmt::Debug for UsableChannel {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("UsableChannel").field("relay", &self.relay).finish_non_exhaustive()
    }
}

/// Why an operation on a circuit was rejected. Nothing was changed.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum CircuitError {
    /// There is no such circuit.
    #[error("there is no such circuit; it may have been closed")]
    Unknown,
    /// The circuit already exists.
    #[error("the peer already has a circuit with this ID; choose another ID")]
    Taken,
    /// The node already has the maximum number of circuits.
    #[error("this node has 4,096 circuits; close some first")]
    TooMany,
    /// The circuit already has the maximum number of channels.
    #[error("the circuit has 16 channels; remove one first")]
    TooManyChannels,
    /// Another channel has this incoming token.
    #[error("another channel has this token; choose another")]
    TokenTaken,
    /// No probe has confirmed the relay, or it already carries the circuit.
    #[error("no recent probe succeeded over that relay, or the circuit already uses it; check its status")]
    NoCandidate,
}

impl CircuitError {
    /// The stable error code.
    #[must_use]
    pub const fn code(self) -> &'static str {
        match self {
            Self::Unknown => "CIRCUIT_UNKNOWN",
            Self::Taken => "CIRCUIT_TAKEN",
            Self::TooMany => "CIRCUIT_TOO_MANY",
            Self::TooManyChannels => "CIRCUIT_TOO_MANY_CHANNELS",
            Self::TokenTaken => "CIRCUIT_TOKEN_TAKEN",
            Self::NoCandidate => "CIRCUIT_NO_CANDIDATE",
        }
    }
}

/// What happened to a circuit.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum CircuitEvent {
    /// The circuit switched to another relay.
    Moved {
        circuit: CircuitKey,
        /// The previous relay.
        from: Option<NodeId>,
        /// The new relay.
        to: NodeId,
        /// The path's generation.
        generation: Generation,
        reason: MoveReason,
        /// The number of datagrams that were resent.
        replayed: usize,
    },
    /// A probe through a relay succeeded, which confirms that the relay works.
    ChannelProven {
        circuit: CircuitKey,
        relay: NodeId,
        /// The round-trip time to the peer through the relay.
        round_trip: Duration,
    },
    /// A relay stopped responding and is no longer a candidate.
    ChannelSilent { circuit: CircuitKey, relay: NodeId },
    /// No relay carries the circuit.
    NoRelay { circuit: CircuitKey },
    /// The circuit's flows resumed after a stall.
    Stalled {
        circuit: CircuitKey,
        /// Why the circuit left or lost its previous relay.
        reason: MoveReason,
        /// The time between the last acknowledgment before the stall and the first one after it.
        duration: Duration,
    },
    /// A relay is validating this node's new source address. The session with that relay must echo the challenge.
    Challenged {
        /// The relay's address, in canonical form.
        from: SocketAddr,
        challenge: Challenge,
    },
    /// Packets to this address use UDP again, so a relay at that address must learn this node's new address.
    ReturnedToUdp { address: SocketAddr },
    /// The circuit's current relay came back, and the resend buffer was resent.
    Resumed {
        circuit: CircuitKey,
        relay: NodeId,
        /// The number of datagrams that were resent.
        replayed: usize,
    },
}

/// A circuit's traffic counters, in datagrams unless stated otherwise.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct CircuitCounters {
    /// Sent for the first time.
    pub sent: u64,
    /// Bytes sent, excluding our header.
    pub sent_bytes: u64,
    pub received: u64,
    /// Bytes received, excluding our header.
    pub received_bytes: u64,
    /// Resent after an outage.
    pub resent: u64,
    /// Duplicated over another relay during an outage.
    pub duplicated: u64,
    /// Dropped because there was no relay or no buffer space.
    pub dropped: u64,
    /// Claims of a newer path with an invalid MAC.
    pub forged: u64,
    /// Sent ahead of older datagrams that were waiting to be resent. This must stay 0, because the peer drops packets
    /// that arrive too late.
    pub overtaken: u64,
}

/// The state of a circuit.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct CircuitStatus {
    pub circuit: CircuitKey,
    /// Its constant address.
    pub address: SocketAddr,
    /// The relay that carries it.
    pub relay: Option<NodeId>,
    /// The path's generation.
    pub generation: Generation,
    /// Whether its connection is established.
    pub connected: bool,
    /// Whether its relay is unresponsive and there is no alternative.
    pub stranded: bool,
    /// Moves so far.
    pub moves: u64,
    /// The reason for the last move.
    pub reason: Option<MoveReason>,
    /// A human-readable summary of the last relay choice and its measurements, such as `n7: 4.1 ms, next n9 9.8 ms`.
    pub choice: String,
    pub channels: Vec<ChannelStatus>,
    /// Its packet counters.
    pub counters: CircuitCounters,
}

/// The drop and error counters of a node's socket.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct SocketCounters {
    /// Packets with an unknown token, a wrong source or an unknown type.
    pub unknown_packets: u64,
    /// Sends that failed for any reason other than a full socket.
    pub send_errors: u64,
    /// Receives that failed.
    pub receive_errors: u64,
    /// Packets dropped because the queue for mixed receive buffers was full.
    pub queue_full: u64,
    /// Events that were not received in time.
    pub events_lost: u64,
}
