//! Spares: nodes that replace a lost replica of a workload without a lease while no leader is available (AV-50).
//!
//! The leader assigns spares in advance (`planner/spares.rs`), and they receive everything that a replica needs. When a
//! spare can no longer reach a leader, it asks the workload's voters which nodes are missing ([`watch`]). If a majority
//! votes for it ([`voter`]), it becomes a *stand-in* and runs its replica until a leader decides otherwise. A vote
//! never stops a replica.

use core::time::Duration;
use std::collections::{BTreeMap, BTreeSet};

use postroad_core::{codec::Message, collect::Collect};
use serde::{Deserialize, Serialize};

use crate::id::{NodeId, Version};

pub mod voter;
pub mod watch;

/// The replicated state of a workload's spares.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Spares {
    /// The spares, in the order in which they take over.
    pub nodes: Vec<SpareRecord>,
    /// The relays that vote on the spares. They change only while there are no spares, so they know about every
    /// stand-in.
    pub voters: BTreeSet<NodeId>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct SpareRecord {
    pub node: NodeId,
    /// The log entry that made the node a spare.
    pub named: Version,
    /// The revision that the spare would start with. `version` is the log entry that assigned it.
    pub revision: u32,
    pub version: Version,
    /// Whether the spare may no longer take over. It is removed once it is proven not to be running a replica.
    pub is_leaving: bool,
}

/// A step that the leader has planned for a workload's spares.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum SpareStep {
    /// Makes these nodes the spares, with the appropriate revision. All other spares leave.
    Named { nodes: Vec<NodeId>, voters: BTreeSet<NodeId> },
    /// Converts a spare that is or may be running a replica into a placement.
    Placed(NodeId),
    /// Removes these spares, which are proven not to be running a replica and can no longer start one.
    Forgotten(Vec<NodeId>),
}

/// A workload's spares, as seen by the spares, their voters and the workload's consumers.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct SparesView {
    /// Increases with each change.
    pub revision: u64,
    /// The nodes that may take over, in order.
    pub nodes: Vec<NodeId>,
    /// The nodes that may no longer take over.
    pub leaving: Vec<NodeId>,
    pub voters: BTreeSet<NodeId>,
    /// The nodes on which the leader has placed replicas.
    pub replicas: BTreeSet<NodeId>,
    /// How many replicas are wanted.
    pub wanted: u32,
    pub replace_after_seconds: u32,
}

/// A spare's view of its own role.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct SpareView {
    pub node: NodeId,
    pub named: Version,
    pub all: SparesView,
}

/// A node's request to a voter.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum SpareRequest {
    /// Asks which spares are stand-ins. This changes nothing.
    Look,
    /// Like `Look`, but from a spare that has not taken over. It also releases a vote that did not win a majority.
    Wait,
    /// Requests the voter's vote, because these nodes have been missing for long enough.
    Claim { lost: BTreeSet<NodeId> },
    /// Reminds the voter that this spare is a stand-in, which the voter may have missed or forgotten.
    Keep,
}

/// A voter's response.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct SpareAnswer {
    /// The replicas and spares that have no session with the voter's relay.
    pub absent: BTreeSet<NodeId>,
    /// The spares that have the voter's vote.
    pub stand_ins: BTreeSet<NodeId>,
}

impl Message for SpareAnswer {
    const NAME: &'static str = "answer about spares";
}

impl SparesView {
    #[must_use]
    pub fn majority(&self) -> usize {
        self.voters.len() / 2 + 1
    }

    #[must_use]
    pub fn replace_after(&self) -> Duration {
        Duration::from_secs(self.replace_after_seconds.into())
    }

    /// The nodes that a majority of the voters has listed. `named` yields one set for each voter that responded.
    fn by_majority<'a>(&self, named: impl Iterator<Item = &'a BTreeSet<NodeId>>) -> BTreeSet<NodeId> {
        let mut counts = BTreeMap::<NodeId, usize>::new();
        for node in named.flatten() {
            *counts.entry(*node).or_default() += 1;
        }
        counts.into_iter().filter(|(_, count)| *count >= self.majority()).map(|(node, _)| node).collect_set()
    }

    /// Returns the spares that have taken over, according to these responses. Adding a node to the `known` set, or
    /// removing it, requires a majority.
    #[must_use]
    pub fn stand_ins(&self, known: &BTreeSet<NodeId>, answers: &[SpareAnswer]) -> BTreeSet<NodeId> {
        let stands_in = |node: &NodeId| {
            let votes = answers.iter().filter(|answer| answer.stand_ins.contains(node)).count();
            votes >= self.majority() || known.contains(node) && answers.len() - votes < self.majority()
        };
        self.nodes.iter().copied().filter(stands_in).collect_set()
    }

    /// Whether `spare` is needed, because too few replicas remain without the `lost` nodes. Replicas that the leader
    /// never placed do not count as missing.
    fn has_vacancy(&self, spare: NodeId, stand_ins: &BTreeSet<NodeId>, lost: &BTreeSet<NodeId>) -> bool {
        let others = stand_ins.iter().filter(|other| **other != spare);
        let others = others.filter(|_| !crate::mutation::ignores_stand_ins());
        let left = self.replicas.iter().chain(others).filter(|node| !lost.contains(node)).count();
        left < self.replicas.len().min(self.wanted as usize)
    }
}

#[cfg(test)]
mod tests;
