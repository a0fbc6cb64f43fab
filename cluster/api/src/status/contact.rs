//! How well a node can answer for its cluster now. A command chooses among the hosts of its context by this.

use serde::{Deserialize, Serialize};

/// The best comes first.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
#[non_exhaustive]
pub enum Contact {
    /// The node, or the control node that it asks, reaches a leader with a majority.
    Leader,
    /// A control node that reaches none. It has the state that it last knew.
    NoLeader,
    /// Another node that reaches none.
    CutOff,
    /// The node does not answer on its own host.
    Silent,
}
