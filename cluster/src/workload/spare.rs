//! Spares: nodes that replace a lost replica of a workload without a lease while no leader could (AV-50).
//!
//! The leader names them beforehand (`planner/spares.rs`), and they get all that a replica needs. Once no leader hears a
//! spare, it asks the workload's voters which nodes they miss ([`watch`]). It becomes a *stand-in* when a majority of
//! them votes for it ([`voter`]), and runs its replica until a leader decides otherwise. No vote ever stops a replica.

use core::time::Duration;
use std::collections::{BTreeMap, BTreeSet};

use postroad_core::{codec::Message, collect::Collect};
use serde::{Deserialize, Serialize};

use crate::id::{NodeId, Version};

pub mod voter;
pub mod watch;

/// A workload's spares, as the cluster has agreed on them.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Spares {
    /// The first one steps in first.
    pub nodes: Vec<SpareRecord>,
    /// The relays that vote on them. They change only while there is no spare, so they know of every stand-in.
    pub voters: BTreeSet<NodeId>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct SpareRecord {
    pub node: NodeId,
    /// The log entry that named it.
    pub named: Version,
    /// The revision with which it would start, and the entry since which that is so.
    pub revision: u32,
    pub version: Version,
    /// Whether it may no longer step in. It is forgotten with the proof that it runs nothing.
    pub is_leaving: bool,
}

/// What the leader changes about a workload's spares.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum SpareStep {
    /// These nodes are the spares, with the revision that is due. All others leave.
    Named { nodes: Vec<NodeId>, voters: BTreeSet<NodeId> },
    /// This spare runs a replica or may do so, and becomes a placement.
    Placed(NodeId),
    /// These spares run nothing, and never will.
    Forgotten(Vec<NodeId>),
}

/// A workload's spares, as they, their voters and the workload's consumers see them.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct SparesView {
    /// Grows with each change.
    pub revision: u64,
    /// The nodes that may step in, in their order.
    pub nodes: Vec<NodeId>,
    /// Those that may not any more.
    pub leaving: Vec<NodeId>,
    pub voters: BTreeSet<NodeId>,
    /// The nodes on which the leader has placed replicas.
    pub replicas: BTreeSet<NodeId>,
    /// How many replicas are wanted.
    pub wanted: u32,
    pub replace_after_seconds: u32,
}

/// What a spare knows of its own part.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct SpareView {
    pub node: NodeId,
    pub named: Version,
    pub all: SparesView,
}

/// What a node wants of a voter.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum SpareRequest {
    /// To see who stands in. It changes nothing.
    Look,
    /// Like `Look`, from a spare that has not stepped in. It also gives back a vote that did not win a majority.
    Wait,
    /// Its vote, because these nodes have been missing for long enough.
    Claim { lost: BTreeSet<NodeId> },
    /// To remind the voter that the spare stands in, which the voter may have missed or forgotten.
    Keep,
}

/// What a voter says.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct SpareAnswer {
    /// The replicas and spares that have no session with its relay.
    pub absent: BTreeSet<NodeId>,
    /// The spares that have its vote.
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

    /// The nodes that a majority of the voters names. `named` has a set of each voter that has answered.
    fn by_majority<'a>(&self, named: impl Iterator<Item = &'a BTreeSet<NodeId>>) -> BTreeSet<NodeId> {
        let mut counts = BTreeMap::<NodeId, usize>::new();
        for node in named.flatten() {
            *counts.entry(*node).or_default() += 1;
        }
        counts.into_iter().filter(|(_, count)| *count >= self.majority()).map(|(node, _)| node).collect_set()
    }

    /// The stand-ins after these answers. It takes a majority to add one to those that are `known`, or to take one away.
    #[must_use]
    pub fn stand_ins(&self, known: &BTreeSet<NodeId>, answers: &[SpareAnswer]) -> BTreeSet<NodeId> {
        let stands_in = |node: &NodeId| {
            let votes = answers.iter().filter(|answer| answer.stand_ins.contains(node)).count();
            votes >= self.majority() || known.contains(node) && answers.len() - votes < self.majority()
        };
        self.nodes.iter().copied().filter(stands_in).collect_set()
    }

    /// Whether too few replicas are left without the `lost` nodes, unless `spare` steps in. What the leader has not
    /// placed is not missed.
    fn has_vacancy(&self, spare: NodeId, stand_ins: &BTreeSet<NodeId>, lost: &BTreeSet<NodeId>) -> bool {
        let others = stand_ins.iter().filter(|other| **other != spare);
        let others = others.filter(|_| !crate::mutation::ignores_stand_ins());
        let left = self.replicas.iter().chain(others).filter(|node| !lost.contains(node)).count();
        left < self.replicas.len().min(self.wanted as usize)
    }
}

#[cfg(test)]
mod tests;
