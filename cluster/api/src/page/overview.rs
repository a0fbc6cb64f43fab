//! The overview of the fleet, with a card for each node.

use postroad_cluster::{
    failure_domain::FailureDomain,
    id::{NodeId, Role},
};
use postroad_core::time::WallTime;
use serde::{Deserialize, Serialize};

use crate::{
    page::node_stats::NodeStats,
    status::{
        control::ControlView,
        health::HealthSummary,
        node::CanLose,
        problem::{Problem, Severity},
        relays::{Flows, Relays},
    },
};

/// The last report of a node, and its age.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub struct LastReport {
    /// The report; nothing if there was none.
    pub stats: Option<NodeStats>,
    /// Its age, in milliseconds.
    pub age_ms: Option<u64>,
    /// Why the last request got no answer, if it got none.
    pub silence: Option<String>,
    /// Bytes a second that its relay forwarded between the last two reports.
    #[serde(default)]
    pub forwards: Option<u64>,
}

impl LastReport {
    /// How many milliseconds the node's clock is ahead of this node's, which shows `now`. It is accurate to one round
    /// trip.
    pub fn clock_ahead_ms(&self, now: WallTime) -> Option<i64> {
        let stats = self.stats.as_ref()?;
        // Both clocks have continued since its report.
        let then = now.0.cast_signed() - self.age_ms?.cast_signed();
        Some(stats.clock.unwrap_or(stats.now).0.cast_signed().saturating_sub(then))
    }
}

/// A member of the fleet.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct NodeCard {
    /// Its number.
    pub id: NodeId,
    pub name: String,
    pub roles: Vec<Role>,
    /// Whether it leads the control plane.
    pub leads: bool,
    /// Its last report.
    pub heard: LastReport,
    /// The severity of its own problems. Consequences of a problem of the fleet, such as a dead relay, are shown once
    /// and not for every node.
    #[serde(default)]
    pub severity: Severity,
    /// The workloads of which it runs a replica, as far as the leader knows.
    #[serde(default)]
    pub workloads: Vec<String>,
    /// Its failure domain. Only control nodes know this, and whether it is drained of workloads.
    #[doc(hidden)]
    #[serde(default)]
    pub domain: FailureDomain,
    #[doc(hidden)]
    #[serde(default)]
    pub drained: bool,
}

impl NodeCard {
    /// Whether it has not answered lately, though it was asked.
    pub fn silent(&self) -> bool {
        self.heard.silence.is_some()
    }

    /// Its last report, unless it has stopped answering: the figures of then are not those of now.
    pub fn current(&self) -> Option<&NodeStats> {
        if self.silent() { None } else { self.heard.stats.as_ref() }
    }
}

/// The page.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct Overview {
    pub cluster: String,
    /// The node that made the page.
    pub node: String,
    /// The time of the page.
    pub now: WallTime,
    /// The worst of the problems.
    pub severity: Severity,
    /// The state in one sentence.
    pub sentence: String,
    /// What may still be lost.
    pub can_lose: CanLose,
    /// What is wrong, worst first.
    pub problems: Vec<Problem>,
    /// The control plane, if it is known.
    pub control: Option<ControlView>,
    pub relays: Relays,
    /// How many links there are.
    pub links: usize,
    /// How many servers there are in which state.
    #[serde(default)]
    pub health: HealthSummary,
    pub flows: Flows,
    /// The fleet.
    pub cards: Vec<NodeCard>,
}

impl Overview {
    /// The reasons for tunnels refused at this node, as end, reason and count.
    pub fn refusals(&self) -> impl Iterator<Item = (&str, &str, u64)> {
        let ends = self.flows.refused_by_reason.iter();
        ends.flat_map(|(end, reasons)| reasons.iter().map(move |(code, count)| (end.as_str(), code.as_str(), *count)))
    }
}
