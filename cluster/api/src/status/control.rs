//! The control nodes, and what their leader knows of the other nodes.

use std::collections::BTreeMap;

use postroad_cluster::{
    control::releases::Announcements,
    id::{Name, NodeId},
    limits::{REPORT_STALE, SESSIONS_LOST_AFTER},
    report::FleetReport,
};
use postroad_core::{level::Level, time::WallTime};
use serde::{Deserialize, Serialize};

/// The control plane.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct ControlView {
    /// The node whose view this is.
    pub seen_by: NodeId,
    /// Who leads, as far as it knows.
    pub leader: Option<NodeId>,
    /// The newest term.
    pub term: u64,
    /// Since when that node has seen this leader lead.
    pub leads_since: WallTime,
    /// Why the term began, where that node saw it.
    pub cause: Option<String>,
    /// The end of its log.
    pub log: u64,
    /// How far it is committed.
    pub committed: u64,
    /// How far it is applied there.
    pub applied: u64,
    /// Whether a membership change is in progress.
    pub changing: bool,
    /// Why its member of the group has stopped, if it has.
    pub stopped: Option<String>,
    /// Every control node.
    pub members: Vec<Member>,
}

impl ControlView {
    /// The members that vote.
    pub fn voters(&self) -> impl Iterator<Item = &Member> {
        self.members.iter().filter(|member| member.votes)
    }

    /// How many voters may be lost before the majority is. Those whose state is unknown count as live.
    #[must_use]
    pub fn can_lose(&self) -> u64 {
        let voters = self.voters().count() as u64;
        let live = self.voters().filter(|member| member.live != Some(false)).count() as u64;
        if self.leader.is_none() || voters == 0 { 0 } else { live.saturating_sub(voters / 2 + 1) }
    }

    /// The follower that answered the longest time ago.
    #[must_use]
    pub fn slowest(&self) -> Option<&Member> {
        self.members.iter().filter(|member| member.silent_ms.is_some()).max_by_key(|member| member.silent_ms)
    }
}

/// A control node.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Member {
    /// Its number.
    pub id: NodeId,
    pub name: String,
    /// Where others reach it.
    pub address: Option<String>,
    pub votes: bool,
    /// Whether the log is replicated to it.
    pub learns: bool,
    /// Whether the authority has certified it, so that it issues and signs.
    pub certified: bool,
    /// Whether it answers; known to the leader only.
    pub live: Option<bool>,
    /// How many entries it is behind; known to the leader only.
    pub lag_entries: Option<u64>,
    /// How long ago the leader found that it had lost acknowledged entries, in milliseconds.
    #[serde(default)]
    pub reverted_ms: Option<u64>,
    /// How long ago the last message was sent that it answered, in milliseconds.
    pub silent_ms: Option<u64>,
}

/// A member of the fleet.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct NodeSummary {
    /// Its number.
    pub id: NodeId,
    pub name: Name,
    /// Open flows, by its last report to the present leader; nothing once that is too old.
    pub flows: Option<u64>,
    /// The version of its snapshot, by that report.
    pub snapshot: Option<u64>,
    /// How long ago that report came, in milliseconds.
    #[serde(default)]
    pub heard_ms: Option<u64>,
    /// The release that it runs, where that is known.
    #[serde(default)]
    pub release: Option<String>,
    /// The highest format level that it reads, where that is known.
    #[serde(default)]
    pub level: Option<Level>,
}

/// The connection of this node to a control node.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct ControlConnection {
    /// The control node.
    pub node: NodeId,
    /// Its name, or its number.
    pub name: String,
    /// Where it is dialled.
    pub address: String,
    /// Whether it is established.
    pub up: bool,
    /// Failed attempts in a row.
    pub failures: u32,
    /// Why the last attempt failed or the connection ended.
    pub last_failure: Option<String>,
}

/// What only the leader knows: the state of its followers, and what nodes have reported to it.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct LeaderFacts {
    /// The control plane as the leader sees it.
    pub control: ControlView,
    /// The last report of each node.
    pub reports: BTreeMap<NodeId, FleetReport>,
    /// How long ago each of them came, in milliseconds.
    pub silent_ms: BTreeMap<NodeId, u64>,
    /// The releases of the nodes; an older leader knows none.
    #[serde(default)]
    pub releases: Announcements,
}

impl LeaderFacts {
    /// Whether a node has reported lately, and has not lost most of its relays since.
    pub fn hears(&self, node: NodeId) -> bool {
        self.fresh_ms(node).is_some_and(|silent_ms| !self.has_lost_relays(node, silent_ms))
    }

    /// The age of a node's report, if that still counts.
    fn fresh_ms(&self, node: NodeId) -> Option<u64> {
        self.silent_ms.get(&node).copied().filter(|ms| u128::from(*ms) <= REPORT_STALE.as_millis())
    }

    /// Whether most of the other relays in a node's last report have lost its session after that report, and long enough
    /// ago. One relay that restarts or lies decides nothing, unless it is the only one.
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
