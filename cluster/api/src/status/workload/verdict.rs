//! The verdict on a workload: a forecast of how it would be affected by the loss of a host, a site or all control
//! nodes.
//!
//! Control nodes compute the verdict (`actors/src/workload/verdict.rs`). Commands, the console and alerts only display
//! it.

use serde::{Deserialize, Serialize};

/// How each possible loss would affect one workload.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct Verdict {
    /// The hosts whose loss would have an effect. The workload keeps serving if any other host is lost.
    pub hosts: Vec<Forecast>,
    /// The sites whose loss would have an effect. A site is a group of hosts that share a power supply or a network.
    pub sites: Vec<Forecast>,
    /// The forecast for losing all control nodes and their hosts.
    pub control_nodes: Forecast,
    /// How a replica would be replaced if it were lost while the control nodes are down.
    pub during_outage: Replacement,
    /// Advice on how the workload could survive the loss of the control nodes, if that loss would end its lease.
    pub advice: Option<String>,
    /// The workload's URLs that no node serves, even without a failure.
    pub unserved: Vec<String>,
    /// Whether the workload has no healthy replica. In that case, the forecasts assume that it runs where it is due to
    /// start.
    pub awaits_start: bool,
}

/// How one loss would affect a workload.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct Forecast {
    /// The name of the host or the site.
    pub name: String,
    /// The nodes whose replicas would be lost.
    pub replicas: Vec<String>,
    pub outcome: Outcome,
    /// The preferred nodes for replacing those replicas. If the workload stops, this is the standby that can be
    /// promoted.
    pub successors: Vec<String>,
    /// The approximate time until the replacements start, excluding the program's own startup time.
    pub after_seconds: Option<u64>,
    /// Everything that prevents a better outcome.
    pub reasons: Vec<Reason>,
}

/// The nodes that could replace a lost replica, or the reasons why none could.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct Replacement {
    pub nodes: Vec<String>,
    pub reasons: Vec<Reason>,
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum Outcome {
    /// At least one replica keeps serving, and all lost replicas are replaced.
    KeepsServing,
    /// At least one replica keeps serving, but not all lost replicas are replaced.
    FewerReplicas,
    /// No replica is left, and another node starts one automatically.
    TakenOver,
    /// The standby is promoted automatically. Everything written since its last copy is lost.
    Promoted,
    /// A replica runs, but clients cannot reach it.
    Unreachable,
    /// Nothing runs until the lost hosts return or an operator intervenes.
    Stops,
    /// An outcome that was added in a later release.
    #[default]
    Unknown,
}

/// Why a loss has a harmful effect. In variants with counts, `left` out of `all` voters would remain.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(tag = "kind", rename_all = "kebab-case")]
pub enum Reason {
    /// The workload lists only one node.
    OnlyNode,
    /// The workload has data and lists no second node.
    DataOnOneNode,
    /// The cluster has too few relays for a lease or for spares.
    TooFewRelays,
    /// The cluster's format level does not support spares.
    LevelTooLow,
    /// No node would be left that could run another replica.
    NoOtherNode,
    /// Another node could run a replica, but a change to the workload has to finish first.
    NotReadyYet,
    /// The lease would lose its quorum of voting relays.
    TooFewVoters { left: usize, all: usize },
    /// No leader would be left to place a replica or to promote a standby.
    TooFewControlNodes { left: usize, all: usize },
    /// No spare would be left to take over without a leader.
    NoSpare,
    /// Too few relays would be left for a spare to take over.
    TooFewSpareVoters { left: usize, all: usize },
    /// No reachable standby has a copy of the data.
    NoCopy,
    /// The standby would be lost together with the owner.
    StandbyLost,
    /// The standby could not start a replica.
    StandbyUnfit,
    /// The workload does not allow automatic promotion.
    NeedsPromotion,
    /// An automatic promotion would lose more than `--max-loss` allows.
    CopyTooOld,
    /// A replacement would start on a host that does not have enough capacity.
    NoRoom,
    /// No node would be left to serve this URL.
    NoIngress { url: String },
    /// No relay would be left to carry connections from other nodes to a replica.
    NoRelay,
    /// This node already cannot reach some relays, and would reach too few after the loss.
    CutOff { node: String },
    /// A reason that was added in a later release.
    #[serde(other)]
    Unknown,
}

impl Verdict {
    /// Returns the forecast for the host of a replica.
    #[must_use]
    pub fn for_replica(&self, node: &str) -> Option<&Forecast> {
        self.hosts.iter().find(|forecast| forecast.replicas.iter().any(|replica| replica == node))
    }

    /// Returns whether `reason` applies to the loss of any host.
    #[must_use]
    pub fn applies_to_a_host(&self, reason: &Reason) -> bool {
        self.hosts.iter().any(|forecast| forecast.reasons.contains(reason))
    }
}

impl Forecast {
    /// Returns whether the workload would be unavailable for longer than a failover takes, or might be because of
    /// insufficient capacity.
    #[must_use]
    pub fn is_outage(&self) -> bool {
        match self.outcome {
            Outcome::KeepsServing | Outcome::FewerReplicas => false,
            Outcome::TakenOver | Outcome::Promoted => self.reasons.contains(&Reason::NoRoom),
            Outcome::Unreachable | Outcome::Stops | Outcome::Unknown => true,
        }
    }

    /// Returns whether the workload would stop because its lease loses quorum.
    #[must_use]
    pub fn ends_lease(&self) -> bool {
        self.reasons.iter().any(|reason| matches!(reason, Reason::TooFewVoters { .. }))
    }
}

impl Reason {
    /// Returns whether the workload is pinned to its node, which is the operator's choice.
    #[must_use]
    pub const fn is_tie(&self) -> bool {
        matches!(self, Self::OnlyNode | Self::DataOnOneNode | Self::TooFewRelays)
    }

    /// Returns whether the loss breaks a quorum that the workload or its failover needs.
    #[must_use]
    pub const fn is_lost_majority(&self) -> bool {
        matches!(self, Self::TooFewVoters { .. } | Self::TooFewControlNodes { .. })
    }
}
