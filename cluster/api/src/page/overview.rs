//! The cluster overview page, which has a card for each node.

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

/// A node's latest report and its age.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub struct LastReport {
    /// The report, or `None` if the node has not sent one.
    pub stats: Option<NodeStats>,
    /// Its age, in milliseconds.
    pub age_ms: Option<u64>,
    /// Why the last request got no response. `None` if it got one.
    pub silence: Option<String>,
    /// The bytes per second that the node's relay forwarded between the last two reports.
    #[serde(default)]
    pub forwards: Option<u64>,
}

impl LastReport {
    /// Returns how many milliseconds the node's clock is ahead of the local clock, which reads `now`. The result is
    /// accurate to one round trip.
    pub fn clock_ahead_ms(&self, now: WallTime) -> Option<i64> {
        let stats = self.stats.as_ref()?;
        // Both clocks have advanced since the report.
        let then = now.0.cast_signed() - self.age_ms?.cast_signed();
        Some(stats.clock.unwrap_or(stats.now).0.cast_signed().saturating_sub(then))
    }
}

/// The card for one node of the cluster.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct NodeCard {
    /// The node ID.
    pub id: NodeId,
    pub name: String,
    pub roles: Vec<Role>,
    /// Whether it leads the control plane.
    pub leads: bool,
    /// The node's latest report.
    pub heard: LastReport,
    /// The severity of the node's own problems. The effects of a cluster-wide problem, such as a failed relay, are
    /// shown once instead of on every node.
    #[serde(default)]
    pub severity: Severity,
    /// The workloads that have a replica on this node, as far as the leader knows.
    #[serde(default)]
    pub workloads: Vec<String>,
    /// The node's failure domain. Only control nodes know `domain` and `drained` (whether workloads are drained from
    /// the node).
    #[doc(hidden)]
    #[serde(default)]
    pub domain: FailureDomain,
    #[doc(hidden)]
    #[serde(default)]
    pub drained: bool,
}

impl NodeCard {
    /// Returns whether the node failed to respond to the latest request.
    pub fn silent(&self) -> bool {
        self.heard.silence.is_some()
    }

    /// Returns the latest report, unless the node has stopped responding and the report is therefore stale.
    pub fn current(&self) -> Option<&NodeStats> {
        if self.silent() { None } else { self.heard.stats.as_ref() }
    }
}

/// The overview page.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct Overview {
    pub cluster: String,
    /// The node that generated the page.
    pub node: String,
    /// When the page was generated.
    pub now: WallTime,
    /// The highest severity among the problems.
    pub severity: Severity,
    /// A one-sentence summary of the state.
    pub sentence: String,
    /// The failures that the cluster can still tolerate.
    pub can_lose: CanLose,
    /// The problems, worst first.
    pub problems: Vec<Problem>,
    /// The control plane, if it is known.
    pub control: Option<ControlView>,
    pub relays: Relays,
    /// How many links there are.
    pub links: usize,
    /// The number of servers in each state.
    #[serde(default)]
    pub health: HealthSummary,
    pub flows: Flows,
    /// One card for each node.
    pub cards: Vec<NodeCard>,
}

impl Overview {
    /// Returns the tunnel rejections at this node as tuples of end, reason and count.
    pub fn refusals(&self) -> impl Iterator<Item = (&str, &str, u64)> {
        let ends = self.flows.refused_by_reason.iter();
        ends.flat_map(|(end, reasons)| reasons.iter().map(move |(code, count)| (end.as_str(), code.as_str(), *count)))
    }
}
