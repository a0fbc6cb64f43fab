//! The page that explains which relays carry the circuits of a link or a node.

use postroad_cluster::relays::assignment::{RatedRelay, RelayRole};
use postroad_core::time::WallTime;
use serde::{Deserialize, Serialize};

/// One relay, as the decision rates it.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct RankedRelay {
    pub relay: String,
    /// Whether it carries the circuit.
    pub carries: bool,
    /// Whether it could.
    pub candidate: bool,
    /// Whether it is a last resort: it drains, or is too small for the circuit's packets.
    pub last_resort: bool,
    /// Whether it shares a failure domain with the present one.
    pub shares_domain: bool,
    /// Whether it was not heard since a silence began.
    pub unheard: bool,
    /// The round trip of its probes, in microseconds.
    pub round_trip_us: Option<u64>,
    /// Its rank among those that could take over, from 1; none for those that cannot.
    pub place: Option<usize>,
    /// What the circuit would do if this relay died now.
    pub on_loss: Outcome,
}

/// What a circuit would do.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case", tag = "outcome")]
pub enum Outcome {
    /// It would stay where it is.
    Stays,
    /// It would move.
    Moves {
        /// The new relay.
        to: String,
    },
    /// It would wait: no relay is left.
    Waits,
}

/// A circuit on its relay.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct CircuitExplanation {
    /// The node that reports it.
    pub node: String,
    /// The node at the other end.
    pub peer: String,
    /// Links over it.
    pub links: Vec<String>,
    /// Open flows.
    pub flows: u64,
    /// The relay that carries it.
    pub relay: Option<String>,
    /// Whether new flows open on it, or why others are preferred.
    #[serde(default)]
    pub opens: String,
    /// How many relays take new connections of the two nodes, if the node reports it.
    #[serde(default)]
    pub spread: Option<usize>,
    /// Whether this end chooses nearer relays; otherwise the other one does.
    pub chooses: bool,
    /// Moves so far.
    pub moves: u64,
    /// The reason of its last move.
    pub move_reason: Option<String>,
    /// Every relay, best first.
    pub choices: Vec<RankedRelay>,
    /// The role of each relay, on a pair's first circuit at its dialling end, if the request names a link.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub ratings: Vec<RatedRelay>,
}

impl CircuitExplanation {
    /// Whether new flows open on the circuit, and over how many relays they are spread.
    pub fn describe_opening(&self) -> String {
        let spread =
            self.spread.map(|spread| format!("; spread over {spread} relay{}", if spread == 1 { "" } else { "s" }));
        format!("{}{}", self.opens, spread.unwrap_or_default())
    }
}

/// One relay, for one pair of a link's nodes.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct AssignedRelay {
    /// The end that dials, and assigns the relays.
    pub node: String,
    /// The other end.
    pub peer: String,
    pub relay: String,
    /// The round trip from the dialling end to the relay, in microseconds.
    pub node_us: Option<u64>,
    /// The same from the other end.
    pub peer_us: Option<u64>,
    /// The round trip between the two ends through the relay, which decides.
    pub path_us: Option<u64>,
    pub role: RelayRole,
    pub why: String,
}

/// What the fleet could still lose without a relay.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct RelayLossImpact {
    pub relay: String,
    /// Independent relays that could be lost then.
    pub can_lose: u64,
    /// Circuits that would move.
    pub moving: usize,
    /// Flows on them.
    pub flows: u64,
    /// Circuits that would wait.
    pub waiting: usize,
}

/// The page.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Explanation {
    /// The time of the page.
    pub now: WallTime,
    /// The link or relay of the request, if not everything.
    pub about: Option<String>,
    /// The state of the requested relay.
    pub relay: Option<String>,
    /// The role of each relay for the requested link.
    #[serde(default)]
    pub assignment: Vec<AssignedRelay>,
    /// What the spread of the requested link costs.
    #[serde(default)]
    pub price: Option<String>,
    /// What would happen if a relay died, for each.
    pub relay_loss: Vec<RelayLossImpact>,
    /// Circuits on their relays.
    pub circuits: Vec<CircuitExplanation>,
    /// Links, to choose from.
    pub links: Vec<String>,
    /// Relays, to choose from.
    pub relays: Vec<String>,
    /// Nodes that did not answer.
    pub silent: Vec<String>,
}
