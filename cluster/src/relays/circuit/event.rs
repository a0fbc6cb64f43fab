//! Defines the events, effects and status types of a circuit.

use core::{fmt, time::Duration};
use std::collections::BTreeSet;

use serde::{Deserialize, Serialize};

use crate::id::{Generation, NodeId};

/// The path of a circuit's packets.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Path {
    /// The relay, or `None` before the first channel opens and after the last one is removed.
    pub relay: Option<NodeId>,
    /// The number of path changes since the circuit got its key.
    pub generation: Generation,
    /// Whether this path was chosen in a failover, in which case both ends resend packets that may have been lost.
    pub after_silence: bool,
}

/// Why a circuit moved.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum MoveReason {
    /// The first channel was opened.
    First,
    /// Nothing was acknowledged for three round trips.
    AckTimeout,
    /// Probes through the circuit's relay timed out.
    Unanswered,
    /// The session to the relay ended.
    SessionLost,
    /// The channel was removed.
    Removed,
    /// A relay became available again after there was none.
    Recovered,
    /// Another relay is closer by both 30% and 5 ms.
    Nearer,
    /// The relay is draining.
    Draining,
    /// The relay does not carry packets of the circuit's size.
    TooSmall,
    /// Rebalancing or an operator moved the circuit.
    Assigned,
    /// The other end moved.
    Followed,
    /// The relay's host refuses packets or connections.
    Down,
    /// The circuit's relay forwards probes but drops everything else.
    SelectiveDrop,
}

impl MoveReason {
    /// Whether packets may have been lost before the move.
    #[must_use]
    pub const fn after_silence(self) -> bool {
        matches!(
            self,
            Self::AckTimeout
                | Self::Unanswered
                | Self::SessionLost
                | Self::Removed
                | Self::Recovered
                | Self::SelectiveDrop
                | Self::Down
        )
    }

    /// Returns the reason as a metric label.
    #[must_use]
    pub const fn as_str(self) -> &'static str {
        match self {
            Self::First => "first",
            Self::AckTimeout => "ack-timeout",
            Self::Unanswered => "unanswered",
            Self::SelectiveDrop => "selective-drop",
            Self::SessionLost => "session-lost",
            Self::Removed => "removed",
            Self::Recovered => "recovered",
            Self::Nearer => "nearer",
            Self::Draining => "draining",
            Self::TooSmall => "too-small",
            Self::Assigned => "assigned",
            Self::Followed => "followed",
            Self::Down => "down",
        }
    }

    /// Returns a human-readable reason.
    #[must_use]
    pub const fn describe(self) -> &'static str {
        match self {
            Self::First => "first channel",
            Self::AckTimeout => "nothing was acknowledged",
            Self::Unanswered => "probes through the relay timed out",
            Self::SelectiveDrop => "the relay passed probes but dropped data",
            Self::SessionLost => "the session with the relay ended",
            Self::Removed => "its channel was removed",
            Self::Recovered => "a relay came back",
            Self::Nearer => "another relay is nearer",
            Self::Draining => "the relay is draining",
            Self::TooSmall => "the relay's path drops packets of this size",
            Self::Assigned => "the assignment changed",
            Self::Followed => "the other end moved",
            Self::Down => "its port is closed",
        }
    }
}

impl fmt::Display for MoveReason {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.pad(self.describe())
    }
}

/// The transport's counters since the circuit started.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct TransportCounters {
    /// Whether any data that needs an acknowledgement is in flight.
    pub in_flight: bool,
    /// The number of packets acknowledged so far. Only whether it increases matters.
    pub acknowledged: u64,
    /// The number of ack-eliciting frames sent so far, including retransmissions.
    pub sent: u64,
    /// The number of flow frames sent and received so far. Only whether it increases matters.
    pub traffic: u64,
    /// Whether recent packets were large enough that a relay might drop them because of their size.
    pub has_large_packets: bool,
    /// The round-trip time that QUIC measures, or `None` before the first sample.
    pub round_trip: Option<Duration>,
}

/// The inputs of a circuit.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Event {
    /// A channel through `relay` was opened or reopened at both ends.
    ChannelAdded {
        relay: NodeId,
        /// Other relays that share a failure domain with it.
        shares: BTreeSet<NodeId>,
    },
    /// The channel through `relay` is closed.
    ChannelRemoved { relay: NodeId },
    /// The session with `relay` ended, so its channel is unusable until it is reopened.
    SessionLost { relay: NodeId },
    /// A lane through `relay`, or the session with it, stopped responding. Probes should check the relay soon.
    RelayInDoubt { relay: NodeId },
    /// The round trip of this node's session with some relay has changed, so another relay may be the nearest now.
    RoundTripChanged,
    /// The host of `relay` refuses packets or connections, so its process is gone. Probes would take longer to detect
    /// that.
    RelayDown { relay: NodeId },
    /// `relay` started or stopped draining. A draining relay is used only as a last resort.
    DrainChanged {
        relay: NodeId,
        /// Whether the relay is draining.
        avoided: bool,
    },
    /// The handshake is complete. Moves are now authenticated, and either end may select the relay.
    Connected,
    /// A timer tick, with the connection's current counters.
    Tick(TransportCounters),
    /// A probe reply arrived.
    ProbeAnswered {
        /// The relay that carried it both ways.
        relay: NodeId,
        /// The probe's sequence number.
        sequence: u64,
    },
    /// The other end is sending on this path. The path is authenticated unless its generation is 0.
    PeerPath { path: Path },
    /// Moves to `relay` if that is a candidate.
    MoveTo { relay: NodeId, reason: MoveReason },
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct PathChange {
    /// The previous relay.
    pub from: Option<NodeId>,
    /// The new path. After a failover, the resend buffer is sent on it first.
    pub path: Path,
    pub reason: MoveReason,
    /// How long to delay new packets so that they do not overtake packets on a slower path.
    pub hold: Duration,
}

/// The actions that the circuit's socket performs.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Effect {
    /// Send a probe.
    Probe {
        /// The relay to send it through.
        relay: NodeId,
        /// The sequence number, which the reply echoes.
        sequence: u64,
        /// Its size in bytes, without our header.
        bytes: u32,
    },
    /// Switch to another path.
    ChangePath(PathChange),
    /// The circuit's current relay is back, so retransmit the resend buffer.
    Resend { relay: NodeId },
    /// A relay became a candidate.
    RelayUsable {
        relay: NodeId,
        /// The round-trip time through the relay to the peer.
        round_trip: Duration,
    },
    /// A relay is no longer a candidate.
    RelaySuspected { relay: NodeId },
    /// No relay carries the circuit, so packets may be lost.
    NoRelay,
    /// A stall ended. Data that was in flight while the circuit failed over, or had no relay, has been acknowledged.
    Stalled {
        /// Why the circuit left or lost its relay.
        reason: MoveReason,
        /// The time since the last acknowledgement before the stall.
        duration: Duration,
    },
    /// The circuit has no relay, and its probes through `relay` keep getting lost. Both ends should test whether UDP
    /// still carries large packets to that relay, because an end that sends only small packets notices no loss.
    #[doc(hidden)]
    CheckUdp { relay: NodeId },
}

/// A channel as `status` shows it.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct ChannelStatus {
    pub relay: NodeId,
    /// Whether it may carry the circuit now.
    pub candidate: bool,
    /// Whether the session to it is up.
    pub connected: bool,
    /// Whether it is a last resort because it is draining.
    pub avoided: bool,
    /// The typical round-trip time of probes.
    pub round_trip: Option<Duration>,
    /// How long ago the newest successful probe was sent.
    pub proven_age: Option<Duration>,
    /// The size of the largest successful probe, in bytes, excluding our header.
    pub carried_bytes: u32,
    /// Whether it is a last resort because it does not carry packets of the circuit's size.
    pub too_small: bool,
    /// Whether it is a last resort because it recently forwarded probes but no data.
    #[serde(default)]
    pub is_penalized: bool,
}
