//! The status of the control nodes, and the leader's view of the other nodes.

use std::collections::BTreeMap;

use postroad_cluster::{
    control::releases::Announcements,
    disks::DiskUsage,
    id::{Name, NodeId},
    limits::{REPORT_STALE, SESSIONS_LOST_AFTER},
    report::FleetReport,
};
use postroad_core::{level::Level, time::WallTime};
use serde::{Deserialize, Serialize};

/// The control plane as seen by one node.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct ControlView {
    /// The node that reports this view.
    pub seen_by: NodeId,
    /// The leader, as far as that node knows.
    pub leader: Option<NodeId>,
    /// The latest term.
    pub term: u64,
    /// When that node first saw the current leader.
    pub leads_since: WallTime,
    /// Why the term started, if that node observed the cause.
    pub cause: Option<String>,
    /// The index of the last entry in that node's log.
    pub log: u64,
    /// The index of the last committed entry.
    pub committed: u64,
    /// The index of the last entry that the node has applied.
    pub applied: u64,
    /// Whether a membership change is in progress.
    pub changing: bool,
    /// Why the node's Raft member has stopped, if it has.
    pub stopped: Option<String>,
    /// Every control node.
    pub members: Vec<Member>,
}

impl ControlView {
    /// Returns the voting members.
    pub fn voters(&self) -> impl Iterator<Item = &Member> {
        self.members.iter().filter(|member| member.votes)
    }

    /// Returns how many voters can fail without losing quorum. Voters whose state is unknown count as live.
    #[must_use]
    pub fn can_lose(&self) -> u64 {
        let voters = self.voters().count() as u64;
        let live = self.voters().filter(|member| member.live != Some(false)).count() as u64;
        if self.leader.is_none() || voters == 0 { 0 } else { live.saturating_sub(voters / 2 + 1) }
    }

    /// Returns the follower whose last response is the oldest.
    #[must_use]
    pub fn slowest(&self) -> Option<&Member> {
        self.members.iter().filter(|member| member.silent_ms.is_some()).max_by_key(|member| member.silent_ms)
    }
}

/// A control node.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Member {
    /// The node ID.
    pub id: NodeId,
    pub name: String,
    /// The address at which other nodes reach it.
    pub address: Option<String>,
    pub votes: bool,
    /// Whether the log is replicated to it.
    pub learns: bool,
    /// Whether the authority has certified it, which allows it to issue certificates and to sign.
    pub certified: bool,
    /// Whether it responds. Only the leader knows this.
    pub live: Option<bool>,
    /// How many log entries it is behind. Only the leader knows this.
    pub lag_entries: Option<u64>,
    /// The time since the leader detected that this member had lost acknowledged entries, in milliseconds.
    #[serde(default)]
    pub reverted_ms: Option<u64>,
    /// The time since the leader sent the last message to which this member responded, in milliseconds.
    pub silent_ms: Option<u64>,
}

/// A summary of one node in the cluster.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct NodeSummary {
    /// The node ID.
    pub id: NodeId,
    pub name: Name,
    /// The number of open flows in its last report to the current leader. `None` once that report is stale.
    pub flows: Option<u64>,
    /// The snapshot version in that report.
    pub snapshot: Option<u64>,
    /// The age of that report, in milliseconds.
    #[serde(default)]
    pub heard_ms: Option<u64>,
    /// The release that it runs, if known.
    #[serde(default)]
    pub release: Option<String>,
    /// The highest format level that it supports, if known.
    #[serde(default)]
    pub level: Option<Level>,
    /// The disks in its last report. Empty once that report is stale, and below format level 5.
    #[doc(hidden)]
    #[serde(default)]
    pub disks: Vec<DiskUsage>,
}

/// This node's connection to a control node.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct ControlConnection {
    /// The control node.
    pub node: NodeId,
    /// The control node's name, or its ID if the name is unknown.
    pub name: String,
    /// The address that is dialled.
    pub address: String,
    /// Whether it is established.
    pub up: bool,
    /// The number of consecutive failed attempts.
    pub failures: u32,
    /// Why the last attempt failed or the connection ended.
    pub last_failure: Option<String>,
}

/// Information that only the leader has: the state of its followers and the reports that nodes have sent to it.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct LeaderFacts {
    /// The control plane as the leader sees it.
    pub control: ControlView,
    /// The last report of each node.
    pub reports: BTreeMap<NodeId, FleetReport>,
    /// The age of each report, in milliseconds.
    pub silent_ms: BTreeMap<NodeId, u64>,
    /// The releases that the nodes run. Empty if the leader runs an older release.
    #[serde(default)]
    pub releases: Announcements,
}

impl LeaderFacts {
    /// Returns whether a node has reported recently and has not lost most of its relays since then.
    pub fn hears(&self, node: NodeId) -> bool {
        self.fresh_ms(node).is_some_and(|silent_ms| !self.has_lost_relays(node, silent_ms))
    }

    /// Returns the age of a node's report, unless the report is stale.
    fn fresh_ms(&self, node: NodeId) -> Option<u64> {
        self.silent_ms.get(&node).copied().filter(|ms| u128::from(*ms) <= REPORT_STALE.as_millis())
    }

    /// Returns whether most of the other relays in a node's last report lost their session with the node after that
    /// report, and at least `SESSIONS_LOST_AFTER` ago. A single relay that restarts or lies cannot decide the result,
    /// unless it is the only relay.
    fn has_lost_relays(&self, node: NodeId, silent_ms: u64) -> bool {
        let after_ms = SESSIONS_LOST_AFTER.as_millis() as u64;
        let Some(report) = self.reports.get(&node) else { return false };
        if silent_ms < after_ms {
            return false;
        }
        let relays = report.relays.iter().filter(|(relay, reached)| **relay != node && reached.is_ok());
        let lost_ms = |relay: NodeId| {
            Some(self.reports.get(&relay)?.lost_sessions.get(&node)?.saturating_add(self.fresh_ms(relay)?))
        };
        let lost = relays.clone().filter_map(|(relay, _)| lost_ms(*relay));
        lost.filter(|ms| (after_ms..=silent_ms).contains(ms)).count() * 2 > relays.count()
    }
}
