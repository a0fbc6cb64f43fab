//! The planner's state: the replicated cluster state, the nodes' reports, and the leader's observations over time.

use core::time::Duration;
use std::collections::{BTreeMap, BTreeSet};

use postroad_core::{
    codec::Since,
    collect::{Collect, StableSort},
    level::Level,
    time::MonotonicTime,
};
use serde::{Deserialize, Serialize};

use super::ledger::Ledger;
use crate::{
    capability::ClusterInfo,
    failure_domain::FailureDomain,
    id::{Name, NodeId, Role, Version},
    workload::{
        data::{ChangeStep, SendingReport},
        lease::VoterId,
        limits::{REPLACED_AFTER, REPORT_LASTS, VOTERS_MIN},
        record::{WorkloadRecord, WorkloadRecords},
        rollout::RolloutState,
        timeline::{TIMELINE_LEVEL, TimelineSummary},
        view::{VoteReport, WorkloadReport},
        voters::{self, Relay},
    },
};

/// The leader's planning state. Everything except `agreed` is reset by an election.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub struct Planner {
    /// The term in which this node is the leader.
    pub term: Option<u64>,
    /// When this node became the leader.
    pub since: MonotonicTime,
    /// The replicated cluster state.
    pub agreed: Agreed,
    /// Each node's latest report in this term.
    pub reports: BTreeMap<NodeId, Heard>,
    /// The progress of each workload's current policy.
    pub progress: BTreeMap<Name, Progress>,
    /// The planner's observations of each workload that has several replicas.
    #[serde(rename = "copies")]
    pub replicas: BTreeMap<Name, SeenReplicas>,
    /// The node that runs the only replica of each workload, and since when.
    pub runners: BTreeMap<Name, (NodeId, MonotonicTime)>,
    /// The nodes that were removed while they may have been running one of several replicas, and when this leader
    /// learned of the removal.
    pub removed: BTreeMap<NodeId, MonotonicTime>,
    /// When each workload last failed back to a preferred node.
    pub returned: BTreeMap<Name, MonotonicTime>,
    /// Whether a proposal is awaiting its response.
    pub is_proposing: bool,
    /// The progress of each active rollout.
    #[serde(default, with = "Since::<2>")]
    pub rollouts: BTreeMap<Name, SeenRollout>,
    /// The trials that have a healthy replica, each with its log entry and the time at which this leader first saw the
    /// replica healthy.
    #[serde(default, with = "Since::<3>")]
    pub trials: BTreeMap<Name, (Version, MonotonicTime)>,
    /// This leader's observations of each workload whose data has an owner.
    #[doc(hidden)]
    #[serde(default, with = "Since::<3>")]
    pub data: BTreeMap<Name, SeenData>,
    /// For each lease, the relays that were removed as voters because the holder could not reach them, and when.
    #[doc(hidden)]
    #[serde(default, with = "Since::<4>")]
    pub unreached_voters: BTreeMap<Name, BTreeMap<NodeId, MonotonicTime>>,
    /// Whether a proposal for the timelines is awaiting its response.
    #[doc(hidden)]
    #[serde(default, with = "Since::<5>")]
    pub is_recording: bool,
    /// Each host's resource usage. It is derived from the other fields, and is valid for one planning round.
    #[doc(hidden)]
    #[serde(skip)]
    pub ledger: Ledger,
    /// The best relays to vote on spares, or empty if there are too few. Also valid for one planning round.
    #[doc(hidden)]
    #[serde(skip)]
    pub spare_voters: BTreeSet<NodeId>,
}

/// A node's last report.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct Heard {
    /// The start of the node's current uninterrupted series of reports.
    pub since: MonotonicTime,
    /// When the report arrived.
    pub last: MonotonicTime,
    pub report: WorkloadReport,
}

/// The part of the replicated state that the planner needs.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub struct Agreed {
    pub workloads: BTreeMap<Name, WorkloadRecord>,
    pub nodes: BTreeMap<NodeId, NodeFacts>,
    /// Whether the format level supports spares, and strict workloads that run on one node without a lease.
    #[doc(hidden)]
    #[serde(default, with = "Since::<3>")]
    pub allows_strict_placement: bool,
    #[doc(hidden)]
    #[serde(default, with = "Since::<3>")]
    pub controls: BTreeSet<NodeId>,
    /// The relays that have not yet been reached by any other node.
    #[doc(hidden)]
    #[serde(default, with = "Since::<3>")]
    pub pending: BTreeSet<NodeId>,
    /// The relays that nodes can no longer reach.
    #[doc(hidden)]
    #[serde(default, with = "Since::<4>")]
    pub unreachable: BTreeSet<NodeId>,
    /// The node records that are waiting for a new host.
    #[doc(hidden)]
    #[serde(default, with = "Since::<4>")]
    pub vacant: BTreeSet<NodeId>,
    /// The voters whose hosts an operator has marked as lost (`--off`).
    #[doc(hidden)]
    #[serde(default, with = "Since::<4>")]
    pub switched_off: BTreeSet<NodeId>,
    /// Whether the format level allows ending a lease that has lost its voters.
    #[doc(hidden)]
    #[serde(default, with = "Since::<4>")]
    pub allows_giving_up: bool,
    /// A summary of each workload's timeline, or `None` if the format level has no timelines.
    #[doc(hidden)]
    #[serde(default, with = "Since::<5>")]
    pub timelines: Option<BTreeMap<Name, TimelineSummary>>,
}

/// The properties of a node that matter for planning.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct NodeFacts {
    /// The node's failure domain: its host, power supply and network.
    pub domain: FailureDomain,
    /// Whether the node may get a replica: its role allows it, and it is not drained.
    pub may_run: bool,
    /// Whether the node's replicas must move to other nodes.
    pub is_drained: bool,
    /// Whether the node is a relay that is not draining.
    pub may_vote: bool,
}

/// The progress of a policy revision, as observed by this leader.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Progress {
    pub revision: u64,
    /// When this leader first saw the revision. For a move, when the last replica stopped.
    pub since: MonotonicTime,
    /// When a majority of the voters first had the revision on disk.
    pub stored_since: Option<MonotonicTime>,
}

/// The leader's observations of a workload's replicas.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub struct SeenReplicas {
    /// The nodes whose replicas should be serving but are not, and since when.
    pub idle: BTreeMap<NodeId, MonotonicTime>,
    /// The nodes on which the current program failed to come up, and when that was last observed.
    pub failed: BTreeMap<NodeId, (MonotonicTime, Version)>,
    /// When this leader last placed or replaced replicas.
    pub changed: Option<MonotonicTime>,
}

/// The progress of a rollout, as observed by this leader.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct SeenRollout {
    /// The log entry that started the rollout.
    pub entry: Version,
    pub state: RolloutState,
    /// The highest number of placements that have had the current revision in this state. The arrival of the images,
    /// and the start and the success of the `--before-rollout` command, each add one to the count.
    pub replaced: usize,
    /// When the rollout last made progress.
    pub since: MonotonicTime,
}

/// The leader's observations of a workload's data.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct SeenData {
    /// The term in which the current owner became the owner. The other fields refer to that owner.
    pub(super) since: u64,
    /// The latest time at which the owner may have been alive.
    pub(super) alive: MonotonicTime,
    /// The latest time at which the owner's replica may have written data.
    pub(super) wrote: MonotonicTime,
    /// The owner change in progress, and the progress of its copy.
    pub(super) progress: Option<(Version, ChangeStep, Option<SendingReport>)>,
    /// When `progress` last changed.
    pub(super) progressed: MonotonicTime,
    /// The last failed change, and when this leader learned of the failure.
    pub(super) failed: Option<(Version, MonotonicTime)>,
    /// How many changes have failed with this owner.
    pub(super) failures: u32,
}

impl Agreed {
    /// Extracts the part of the replicated state that the planner needs.
    #[must_use]
    pub fn of(records: &WorkloadRecords, cluster: &dyn ClusterInfo) -> Self {
        let mut agreed = Self {
            workloads: records.workloads.clone(),
            allows_strict_placement: cluster.check_level(Level(3)).is_ok(),
            switched_off: records.switched_off.clone(),
            allows_giving_up: cluster.check_level(Level(4)).is_ok(),
            ..Self::default()
        };
        for (node, domain) in cluster.domains() {
            let is_drained = records.drained.contains(&node);
            let may_run = cluster.check_role(node, Role::Node).is_ok() && !is_drained;
            let may_vote = cluster.check_role(node, Role::Relay).is_ok() && !cluster.is_draining(node);
            agreed.nodes.insert(node, NodeFacts { domain: domain.clone(), may_run, is_drained, may_vote });
            if cluster.check_role(node, Role::Control).is_ok() {
                agreed.controls.insert(node);
            }
            if cluster.is_pending(node) {
                agreed.pending.insert(node);
            }
            if cluster.is_unreachable(node) {
                agreed.unreachable.insert(node);
            }
            if cluster.is_vacant(node) {
                agreed.vacant.insert(node);
            }
        }
        if cluster.check_level(TIMELINE_LEVEL).is_ok() {
            let find_node = |name: &str| {
                let is_named = |node: &NodeId| cluster.node_name(*node).is_some_and(|own| own.as_str() == name);
                agreed.nodes.keys().copied().find(is_named)
            };
            let timelines = records.timelines.iter();
            let summaries = timelines.map(|(name, timeline)| (name.clone(), timeline.summary(find_node))).collect_map();
            agreed.timelines = Some(summaries);
        }
        agreed
    }
}

impl Planner {
    /// Whether a node still belongs to the cluster.
    pub(super) fn is_member(&self, node: NodeId) -> bool {
        self.agreed.nodes.contains_key(&node)
    }

    /// Whether a node belongs to the cluster, and is not just a record that is waiting for a host.
    pub(super) fn has_host(&self, node: NodeId) -> bool {
        self.is_member(node) && !self.agreed.vacant.contains(&node)
    }

    /// Whether a node's replicas must move to other nodes.
    #[must_use]
    pub fn is_drained(&self, node: NodeId) -> bool {
        self.agreed.nodes.get(&node).is_some_and(|facts| facts.is_drained)
    }

    /// Whether a node is a control node, or shares a host with one.
    #[doc(hidden)]
    #[must_use]
    pub fn is_on_control(&self, node: NodeId) -> bool {
        let Some(facts) = self.agreed.nodes.get(&node) else { return false };
        let mut controls = self.agreed.controls.iter().filter_map(|control| self.agreed.nodes.get(control));
        self.agreed.controls.contains(&node)
            || controls.any(|control| voters::share_a_host(&control.domain, &facts.domain))
    }

    /// Whether a node may keep its existing replica.
    pub(super) fn may_stay(&self, record: &WorkloadRecord, node: NodeId) -> bool {
        let is_listed = record.spec.on.is_empty() || record.spec.on.contains(&node);
        // A drained owner keeps its replica until the data has moved.
        let has_to_leave = self.is_drained(node) && record.ownership.is_none();
        is_listed && record.may_use_data_on(node) && !has_to_leave
    }

    /// A node's last report, however old it is.
    pub(super) fn last_report(&self, node: NodeId) -> Option<&WorkloadReport> {
        self.reports.get(&node).map(|heard| &heard.report)
    }

    /// A node's last report, unless it has expired.
    pub(super) fn current_report(&self, now: MonotonicTime, node: NodeId) -> Option<&WorkloadReport> {
        let heard = self.reports.get(&node)?;
        (now.duration_since(heard.last) < REPORT_LASTS).then_some(&heard.report)
    }

    pub(super) fn is_heard(&self, now: MonotonicTime, node: NodeId) -> bool {
        self.current_report(now, node).is_some()
    }

    /// The time since a node's last report, or since this leader's election if it has not reported.
    pub(super) fn silence(&self, now: MonotonicTime, node: NodeId) -> Duration {
        now.duration_since(self.reports.get(&node).map_or(self.since, |heard| heard.last))
    }

    /// Whether a node has been unreachable for long enough to be replaced as a voter or a candidate.
    pub(super) fn is_gone(&self, now: MonotonicTime, node: NodeId) -> bool {
        self.silence(now, node) >= REPLACED_AFTER
    }

    /// A voter's last reported vote.
    pub(super) fn vote(&self, name: &Name, voter: VoterId) -> Option<&VoteReport> {
        self.last_report(voter.relay())?.votes.get(name)
    }

    /// The node that most voters support, or supported last.
    #[must_use]
    pub fn holder(&self, name: &Name, record: &WorkloadRecord) -> Option<NodeId> {
        let mut counts = BTreeMap::<NodeId, usize>::new();
        for voter in &record.lease.voters {
            if let Some(holder) = self.vote(name, *voter).and_then(|vote| vote.holder) {
                *counts.entry(holder).or_default() += 1;
            }
        }
        counts.into_iter().max_by_key(|(_, count)| *count).map(|(holder, _)| holder)
    }

    pub(super) fn relays_in_service(&self, is_wanted: impl Fn(NodeId) -> bool) -> Vec<Relay<'_>> {
        let mut relays = Vec::new();
        for (&id, facts) in &self.agreed.nodes {
            if facts.may_vote && is_wanted(id) {
                relays.push(Relay { id, domain: &facts.domain, is_on_control: self.is_on_control(id) });
            }
        }
        relays
    }

    /// Whether a relay is still a member, and out of service.
    pub(super) fn is_retiring(&self, relay: NodeId) -> bool {
        self.agreed.nodes.get(&relay).is_some_and(|facts| !facts.may_vote)
    }

    /// Whether nodes can connect to a relay. A relay behind a closed port still reports to the leader, but no node
    /// could request its vote. It can still run replicas and be a spare, because nodes dial out.
    pub(super) fn is_reached_by_nodes(&self, relay: NodeId) -> bool {
        !self.agreed.pending.contains(&relay) && !self.agreed.unreachable.contains(&relay)
    }

    pub(super) fn may_become_voter(&self, now: MonotonicTime, relay: NodeId) -> bool {
        self.is_heard(now, relay) && self.is_reached_by_nodes(relay)
    }

    /// Returns the relays from which a complete voter set is chosen. Relays that nodes cannot reach are included only
    /// if they are needed to reach the minimum number of voters. The reachable voters may still form a majority.
    pub(super) fn relays_for_new_voters(&self, is_wanted: impl Fn(NodeId) -> bool) -> Vec<Relay<'_>> {
        let mut relays = self.relays_in_service(is_wanted);
        let reached = relays.iter().filter(|relay| self.is_reached_by_nodes(relay.id)).count();
        relays.stable_sort_by_key(|relay| !self.is_reached_by_nodes(relay.id));
        relays.truncate(reached.max(VOTERS_MIN));
        relays
    }

    /// The relays that could vote on a new lease.
    pub(super) fn possible_voters(&self) -> impl Iterator<Item = NodeId> {
        let nodes = self.agreed.nodes.iter();
        nodes.filter(|(node, facts)| facts.may_vote && !self.agreed.pending.contains(node)).map(|(node, _)| *node)
    }

    pub(super) fn has_relays_for_lease(&self) -> bool {
        self.possible_voters().count() >= VOTERS_MIN
    }
}
