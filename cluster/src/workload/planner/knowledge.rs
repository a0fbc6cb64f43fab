//! What the leader knows: the agreed state, the reports of the nodes, and what it has observed over time.

use core::time::Duration;
use std::collections::{BTreeMap, BTreeSet};

use postroad_core::{codec::Since, collect::StableSort, level::Level, time::MonotonicTime};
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
        view::{VoteReport, WorkloadReport},
        voters::{self, Relay},
    },
};

/// What the leader knows. All but `agreed` is lost with an election.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub struct Planner {
    /// The term in which this node leads.
    pub term: Option<u64>,
    /// Since when it leads.
    pub since: MonotonicTime,
    /// What the cluster has agreed on.
    pub agreed: Agreed,
    /// What each node has reported last in this term.
    pub reports: BTreeMap<NodeId, Heard>,
    /// How far the present policy of each workload has come.
    pub progress: BTreeMap<Name, Progress>,
    /// What the planner has observed of each workload that has several replicas.
    #[serde(rename = "copies")]
    pub replicas: BTreeMap<Name, SeenReplicas>,
    /// The node that runs the only replica of each workload, and since when.
    pub runners: BTreeMap<Name, (NodeId, MonotonicTime)>,
    /// The nodes that were removed while they may have run one of several replicas, and since when that is known.
    pub removed: BTreeMap<NodeId, MonotonicTime>,
    /// When each workload has returned to a preferred node last.
    pub returned: BTreeMap<Name, MonotonicTime>,
    /// Whether a proposal was not answered yet.
    pub is_proposing: bool,
    /// How far each rollout that is under way has come.
    #[serde(default, with = "Since::<2>")]
    pub rollouts: BTreeMap<Name, SeenRollout>,
    /// The trials whose replica is healthy, each with its log entry, and since when this leader knows that.
    #[serde(default, with = "Since::<3>")]
    pub trials: BTreeMap<Name, (Version, MonotonicTime)>,
    /// What this leader has seen of each workload whose data has an owner.
    #[doc(hidden)]
    #[serde(default, with = "Since::<3>")]
    pub data: BTreeMap<Name, SeenData>,
    /// The relays that lost their vote on each lease because its holder did not reach them, and when.
    #[doc(hidden)]
    #[serde(default, with = "Since::<4>")]
    pub unreached_voters: BTreeMap<Name, BTreeMap<NodeId, MonotonicTime>>,
    /// What is taken of each host. It follows from the rest, and lasts for one round of planning.
    #[doc(hidden)]
    #[serde(skip)]
    pub ledger: Ledger,
    /// The best relays to vote on spares; none if there are too few. They also last for one round.
    #[doc(hidden)]
    #[serde(skip)]
    pub spare_voters: BTreeSet<NodeId>,
}

/// A node's last report.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct Heard {
    /// Since when the node has reported without a pause.
    pub since: MonotonicTime,
    /// When the report came.
    pub last: MonotonicTime,
    pub report: WorkloadReport,
}

/// What the planning needs of the agreed state.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub struct Agreed {
    pub workloads: BTreeMap<Name, WorkloadRecord>,
    pub nodes: BTreeMap<NodeId, NodeFacts>,
    /// Whether the format level lets a strict workload on one node run without a lease, and others have spares.
    #[doc(hidden)]
    #[serde(default, with = "Since::<3>")]
    pub allows_strict_placement: bool,
    #[doc(hidden)]
    #[serde(default, with = "Since::<3>")]
    pub controls: BTreeSet<NodeId>,
    /// The relays that no other node has reached yet.
    #[doc(hidden)]
    #[serde(default, with = "Since::<3>")]
    pub pending: BTreeSet<NodeId>,
    /// The relays that nodes no longer reach.
    #[doc(hidden)]
    #[serde(default, with = "Since::<4>")]
    pub unreachable: BTreeSet<NodeId>,
    /// The records that wait for a new host.
    #[doc(hidden)]
    #[serde(default, with = "Since::<4>")]
    pub vacant: BTreeSet<NodeId>,
    /// The voters whose hosts an operator has declared off.
    #[doc(hidden)]
    #[serde(default, with = "Since::<4>")]
    pub switched_off: BTreeSet<NodeId>,
    /// Whether the format level lets a lease end that has lost its voters.
    #[doc(hidden)]
    #[serde(default, with = "Since::<4>")]
    pub allows_giving_up: bool,
}

/// A node, as far as it matters here.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct NodeFacts {
    /// The host, power supply and network with which it fails.
    pub domain: FailureDomain,
    /// Whether it may get a replica: its role lets it, and it is not drained.
    pub may_run: bool,
    /// Whether its replicas are to go to other nodes.
    pub is_drained: bool,
    /// Whether it is a relay that stays in service.
    pub may_vote: bool,
}

/// How far a revision of a policy has come, as this leader has seen it.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Progress {
    pub revision: u64,
    /// Since when this leader has known the revision. For a move: since the last replica stopped.
    pub since: MonotonicTime,
    /// Since when a majority of the voters has it on disk.
    pub stored_since: Option<MonotonicTime>,
}

/// What the leader has seen of a workload's replicas.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub struct SeenReplicas {
    /// Since when replicas that should serve do not.
    pub idle: BTreeMap<NodeId, MonotonicTime>,
    /// Nodes on which the present program did not come up, and when that was seen last.
    pub failed: BTreeMap<NodeId, (MonotonicTime, Version)>,
    /// When this leader has placed or replaced replicas last.
    pub changed: Option<MonotonicTime>,
}

/// How far a rollout has come, as this leader has seen it.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct SeenRollout {
    /// The log entry that began it.
    pub entry: Version,
    pub state: RolloutState,
    /// The most placements that have had the current revision in that state. The arrival of images counts as one more,
    /// and so do the start and the success of the command before the rollout.
    pub replaced: usize,
    /// Since when it has made no progress.
    pub since: MonotonicTime,
}

/// What the leader has seen of a workload's data.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct SeenData {
    /// The term in which the present owner has begun. The other fields are about that owner.
    pub(super) since: u64,
    /// The last moment at which the owner may have shown a sign of life.
    pub(super) alive: MonotonicTime,
    /// The last moment at which its replica may have written.
    pub(super) wrote: MonotonicTime,
    /// The change that is under way, and how far its copy has come.
    pub(super) progress: Option<(Version, ChangeStep, Option<SendingReport>)>,
    /// When `progress` has changed last.
    pub(super) progressed: MonotonicTime,
    /// The last change that has failed, and since when this leader knows that.
    pub(super) failed: Option<(Version, MonotonicTime)>,
    /// How many changes have failed with this owner.
    pub(super) failures: u32,
}

impl Agreed {
    /// What the planning needs of the agreed state.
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
        agreed
    }
}

impl Planner {
    /// Whether a node still belongs to the cluster.
    pub(super) fn is_member(&self, node: NodeId) -> bool {
        self.agreed.nodes.contains_key(&node)
    }

    /// Whether a node belongs to the cluster, and is more than a record that waits for a host.
    pub(super) fn has_host(&self, node: NodeId) -> bool {
        self.is_member(node) && !self.agreed.vacant.contains(&node)
    }

    /// Whether the replicas of a node are to go to others.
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

    /// Whether a replica that a node has may stay there.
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

    /// For how long nothing was heard of a node, at most since this leader was elected.
    pub(super) fn silence(&self, now: MonotonicTime, node: NodeId) -> Duration {
        now.duration_since(self.reports.get(&node).map_or(self.since, |heard| heard.last))
    }

    /// Whether a node has been unreachable for so long that others take its place as a voter or a candidate.
    pub(super) fn is_gone(&self, now: MonotonicTime, node: NodeId) -> bool {
        self.silence(now, node) >= REPLACED_AFTER
    }

    /// What a voter has reported last.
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

    /// Whether nodes can connect to a relay. One behind a closed port reports to the leader, but no node could ask it
    /// for its vote. It can still run replicas and be a spare, since a node dials out.
    pub(super) fn is_reached_by_nodes(&self, relay: NodeId) -> bool {
        !self.agreed.pending.contains(&relay) && !self.agreed.unreachable.contains(&relay)
    }

    pub(super) fn may_become_voter(&self, now: MonotonicTime, relay: NodeId) -> bool {
        self.is_heard(now, relay) && self.is_reached_by_nodes(relay)
    }

    /// The relays from which a whole set of voters is chosen. Those that nodes do not reach are included only to fill
    /// up the smallest set, whose other voters may still be a majority.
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
