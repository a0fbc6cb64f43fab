//! The verdict on a workload: what the loss of a host, of a site or of all control nodes would do to it.
//!
//! Control nodes work it out (`actors/src/workload/verdict.rs`). Commands, the console and alerts only print it.

use serde::{Deserialize, Serialize};

/// What each loss would do to one workload.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct Verdict {
    /// The hosts whose loss would change anything. The workload keeps serving without any other host.
    pub hosts: Vec<Forecast>,
    /// The same for sites, which are several hosts with one power supply or one network.
    pub sites: Vec<Forecast>,
    /// The loss of all control nodes, with their hosts.
    pub control_nodes: Forecast,
    /// What would replace a replica that is lost while the control nodes are down.
    pub during_outage: Replacement,
    /// How the workload could outlive the control nodes, if its lease would end with them.
    pub advice: Option<String>,
    /// Its URLs that no node serves, even without a loss.
    pub unserved: Vec<String>,
    /// Whether it has no healthy replica. The forecasts then assume that it runs where it is to start.
    pub awaits_start: bool,
}

/// What one loss would do to a workload.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct Forecast {
    /// The name of the host or the site.
    pub name: String,
    /// The nodes whose replicas would be lost with it.
    pub replicas: Vec<String>,
    pub outcome: Outcome,
    /// The nodes that are first in line for those replicas. If the workload stops, the standby that can be promoted.
    pub successors: Vec<String>,
    /// About how long it takes until they start. The program's own startup comes on top.
    pub after_seconds: Option<u64>,
    /// Everything that stands against a better outcome.
    pub reasons: Vec<Reason>,
}

/// The nodes that could replace a lost replica, or else why none could.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct Replacement {
    pub nodes: Vec<String>,
    pub reasons: Vec<Reason>,
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum Outcome {
    /// A replica serves throughout, and all lost ones are replaced.
    KeepsServing,
    /// A replica serves throughout, but not all lost ones are replaced.
    FewerReplicas,
    /// No replica is left, and another node starts one by itself.
    TakenOver,
    /// The standby is promoted by itself. What was written since its copy is lost.
    Promoted,
    /// A replica runs, but clients cannot reach it.
    Unreachable,
    /// Nothing runs until what was lost returns, or an operator acts.
    Stops,
    /// One of a later release.
    #[default]
    Unknown,
}

/// Why a loss does harm. A count is that of the voters that would be `left`, out of `all`.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(tag = "kind", rename_all = "kebab-case")]
pub enum Reason {
    /// The workload names only one node.
    OnlyNode,
    /// It has data, and names no second node.
    DataOnOneNode,
    /// The cluster has too few relays for a lease or for spares.
    TooFewRelays,
    /// The cluster's format level has no spares.
    LevelTooLow,
    /// No node would be left that could run another replica.
    NoOtherNode,
    /// Another node could, but a change of the workload has to end first.
    NotReadyYet,
    /// The lease would lose the majority of its voting relays.
    TooFewVoters { left: usize, all: usize },
    /// No leader would be left to place a replica or to promote a standby.
    TooFewControlNodes { left: usize, all: usize },
    /// No spare would be left to step in without a leader.
    NoSpare,
    /// Too few relays would be left to let a spare step in.
    TooFewSpareVoters { left: usize, all: usize },
    /// No reachable standby has a copy of the data.
    NoCopy,
    /// The standby would be lost together with the owner.
    StandbyLost,
    /// The standby could not start a replica.
    StandbyUnfit,
    /// The workload allows no automatic promotion.
    NeedsPromotion,
    /// An automatic promotion would lose more than `--max-loss` allows.
    CopyTooOld,
    /// A successor would start on a host with too little room.
    NoRoom,
    /// No node would be left that serves this URL.
    NoIngress { url: String },
    /// No relay would be left to carry connections from other nodes to a replica.
    NoRelay,
    /// One of a later release.
    #[serde(other)]
    Unknown,
}

impl Verdict {
    /// The forecast for the host of a replica.
    #[must_use]
    pub fn for_replica(&self, node: &str) -> Option<&Forecast> {
        self.hosts.iter().find(|forecast| forecast.replicas.iter().any(|replica| replica == node))
    }

    /// Whether this reason applies to the loss of some host.
    #[must_use]
    pub fn applies_to_a_host(&self, reason: &Reason) -> bool {
        self.hosts.iter().any(|forecast| forecast.reasons.contains(reason))
    }
}

impl Forecast {
    /// Whether clients would lose the workload for longer than a takeover lasts, or might for lack of room.
    #[must_use]
    pub fn is_outage(&self) -> bool {
        match self.outcome {
            Outcome::KeepsServing | Outcome::FewerReplicas => false,
            Outcome::TakenOver | Outcome::Promoted => self.reasons.contains(&Reason::NoRoom),
            Outcome::Unreachable | Outcome::Stops | Outcome::Unknown => true,
        }
    }

    /// Whether the workload would stop because its lease loses its majority.
    #[must_use]
    pub fn ends_lease(&self) -> bool {
        self.reasons.iter().any(|reason| matches!(reason, Reason::TooFewVoters { .. }))
    }
}

impl Reason {
    /// Whether the workload is tied to its node, which is its owner's choice.
    #[must_use]
    pub const fn is_tie(&self) -> bool {
        matches!(self, Self::OnlyNode | Self::DataOnOneNode | Self::TooFewRelays)
    }

    /// Whether the loss takes along a majority that the workload or its takeover needs.
    #[must_use]
    pub const fn is_lost_majority(&self) -> bool {
        matches!(self, Self::TooFewVoters { .. } | Self::TooFewControlNodes { .. })
    }
}
