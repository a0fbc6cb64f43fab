//! The explain page, which shows which relays carry the circuits of a link or a node, and why.

use postroad_cluster::relays::assignment::{RatedRelay, RelayRole};
use postroad_core::{time::WallTime, trace::TraceId};
use serde::{Deserialize, Serialize};

/// A relay as it is ranked by a circuit's relay selection.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct RankedRelay {
    pub relay: String,
    /// Whether the relay carries the circuit.
    pub carries: bool,
    /// Whether the relay could carry the circuit.
    pub candidate: bool,
    /// Whether the relay is a last resort, because it is draining or cannot carry packets of the circuit's size.
    pub last_resort: bool,
    /// Whether the relay shares a failure domain with the current relay.
    pub shares_domain: bool,
    /// Set if acknowledgements have stopped, and no probe through the relay has succeeded since.
    pub unheard: bool,
    /// The round-trip time of its probes, in microseconds.
    pub round_trip_us: Option<u64>,
    /// Its rank among the relays that could take over, starting at 1. `None` if it cannot take over.
    pub place: Option<usize>,
    /// What the circuit would do if this relay failed now.
    pub on_loss: Outcome,
}

/// What a circuit would do if a relay failed.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case", tag = "outcome")]
pub enum Outcome {
    /// The circuit would stay on its relay.
    Stays,
    /// The circuit would move to another relay.
    Moves {
        /// The new relay.
        to: String,
    },
    /// The circuit would wait, because no relay is left.
    Waits,
}

/// A circuit and its choice of relay.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct CircuitExplanation {
    /// The node that reports it.
    pub node: String,
    /// The node at the other end.
    pub peer: String,
    /// The links that use the circuit.
    pub links: Vec<String>,
    /// Open flows.
    pub flows: u64,
    /// The relay that carries it.
    pub relay: Option<String>,
    /// Whether new flows use this circuit, or why other circuits are preferred.
    #[serde(default)]
    pub opens: String,
    /// The number of relays that take new connections between the two nodes, if the node reports it.
    #[serde(default)]
    pub spread: Option<usize>,
    /// Whether this end is responsible for choosing closer relays. If not, the other end is.
    pub chooses: bool,
    /// The number of moves so far.
    pub moves: u64,
    /// The reason for the last move.
    pub move_reason: Option<String>,
    /// Every relay, best first.
    pub choices: Vec<RankedRelay>,
    /// The role of each relay. It is only set if the request specifies a link, and only for the first circuit of a node
    /// pair at the dialling end.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub ratings: Vec<RatedRelay>,
    /// The most recent rebalancing moves of the node pair, oldest first. They are only set for the first circuit of the
    /// pair at the dialling end.
    #[doc(hidden)]
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub rebalances: Vec<Rebalanced>,
    /// The circuit number, if the node reports it. It is a string because it uses all 64 bits.
    #[doc(hidden)]
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub circuit: Option<String>,
}

/// A circuit that was moved by automatic or manual rebalancing.
#[doc(hidden)]
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Rebalanced {
    pub at: WallTime,
    /// The relay before the move.
    pub from: Option<String>,
    /// The relay after the move.
    pub to: String,
    pub cause: String,
    pub trace: Option<TraceId>,
}

impl CircuitExplanation {
    /// Describes whether new flows use the circuit, and across how many relays they are spread.
    pub fn describe_opening(&self) -> String {
        let spread =
            self.spread.map(|spread| format!("; spread over {spread} relay{}", if spread == 1 { "" } else { "s" }));
        format!("{}{}", self.opens, spread.unwrap_or_default())
    }
}

/// The role of one relay for one pair of a link's nodes.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct AssignedRelay {
    /// The end that dials and assigns the relays.
    pub node: String,
    /// The other end.
    pub peer: String,
    pub relay: String,
    /// The round-trip time from the dialling end to the relay, in microseconds.
    pub node_us: Option<u64>,
    /// The round-trip time from the other end to the relay, in microseconds.
    pub peer_us: Option<u64>,
    /// The round-trip time between the two ends through the relay. The assignment is based on this value.
    pub path_us: Option<u64>,
    pub role: RelayRole,
    pub why: String,
}

/// The effect of losing a relay, including the redundancy that would remain.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct RelayLossImpact {
    pub relay: String,
    /// The number of independent relays that could still be lost afterwards.
    pub can_lose: u64,
    /// Circuits that would move.
    pub moving: usize,
    /// The number of flows on the circuits that would move.
    pub flows: u64,
    /// Circuits that would wait.
    pub waiting: usize,
}

/// The explain page.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Explanation {
    /// When the page was generated.
    pub now: WallTime,
    /// The link or relay that the request was about. `None` if the page covers everything.
    pub about: Option<String>,
    /// The state of the requested relay.
    pub relay: Option<String>,
    /// The role of each relay for the requested link.
    #[serde(default)]
    pub assignment: Vec<AssignedRelay>,
    /// The cost of spreading the requested link across relays.
    #[serde(default)]
    pub price: Option<String>,
    /// The effect of losing each relay.
    pub relay_loss: Vec<RelayLossImpact>,
    /// The circuits and their relays.
    pub circuits: Vec<CircuitExplanation>,
    /// The links that the user can select.
    pub links: Vec<String>,
    /// The relays that the user can select.
    pub relays: Vec<String>,
    /// Nodes that did not respond.
    pub silent: Vec<String>,
}
