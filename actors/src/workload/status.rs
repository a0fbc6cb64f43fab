//! The workloads as people see them: where each replica runs, who votes on that, and why one does not run.

use std::{collections::BTreeSet, time::Duration};

use postroad_cluster::{
    id::{Name, NodeId},
    printable::cleaned,
    workload::{
        container::ContainerKind,
        lease::{VoterId, Wanted},
        limits::END_BYTES_MAX,
        planner::{Agreed, Planner},
        record::{FailoverSpeed, WorkloadRecord},
        view::{ReplicaReport, VoteReport, WorkloadReport},
    },
};
use postroad_core::time::WallTime;
use serde::{Deserialize, Serialize};

pub use self::{
    containers::OriginalStatus,
    replica::ReplicaStatus,
    rollout::{RolloutError, RolloutStatus},
};
use crate::component::StatusInput;

mod containers;
mod loss;
mod reason;
mod replica;
mod rollout;

/// A replica that is replaced by another one is back within this.
const REPLACED_WITHIN: Duration = Duration::from_mins(1);

/// Why a removed node can take nothing over.
const REMOVED: &str =
    "it was removed; any replica there stops within 11 min, if its host is off or learns of the removal";

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct WorkloadStatus {
    pub name: Name,
    pub state: WorkloadState,
    /// Why it is in that state, as a sentence without a full stop; nothing where all is as it should be.
    pub reason: Option<String>,
    /// The replicas that run.
    #[serde(rename = "copies")]
    pub replicas: Vec<ReplicaStatus>,
    /// The nodes that are about to start one.
    #[serde(default)]
    pub starting: Vec<String>,
    /// How many are to run.
    pub wanted: u32,
    /// Whether the only replica goes without a lease, and may overlap with the next one.
    #[serde(default)]
    pub available_mode: bool,
    /// How soon another node takes over the lease.
    pub failover: FailoverSpeed,
    /// The nodes that may run it, the preferred one first.
    pub candidates: Vec<CandidateStatus>,
    /// The node that gets a replica if one is lost.
    pub next: Option<String>,
    /// The relays that vote on who has the lease.
    pub voters: Vec<VoterStatus>,
    /// The nodes that accept nothing for it although they should, and why.
    #[serde(default)]
    pub closed: Vec<(String, String)>,
    /// The replicas that were killed during a planned stop, the last one of each node.
    #[serde(default)]
    pub killed: Vec<KilledReplica>,
    /// The nodes that had a replica last, where none runs now.
    #[serde(default)]
    pub ran_last: Vec<String>,
    /// The nodes that run it or vote on it and hear of no change, each with the reason.
    #[serde(default)]
    pub unreached: Vec<(String, String)>,
    /// The nodes whose hosts would take along the majority that a takeover needs, each with what would be left.
    #[serde(default)]
    pub single_points: Vec<(String, String)>,
    /// The revision that its specification describes. Nodes of earlier releases name none.
    #[serde(default)]
    pub revision: Option<u32>,
    /// The latest rollout, whether it is under way or has ended.
    #[serde(default)]
    pub rollout: Option<RolloutStatus>,
    /// Whether a restart waits for the end of that rollout.
    #[serde(default)]
    pub is_restart_queued: bool,
    /// The kind of its containers; nothing for a process.
    #[serde(default)]
    pub kind: Option<ContainerKind>,
    /// The hosts that do not have the images for an update or a move yet, each with the reason.
    #[serde(default)]
    pub preparing: Vec<(String, String)>,
    /// The nodes whose containers cannot reach one of their links, each with the reason.
    #[serde(default)]
    pub unlinked: Vec<(String, String)>,
    #[serde(default)]
    pub original: Option<OriginalStatus>,
}

/// A replica that was told to stop, and had to be killed.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct KilledReplica {
    /// The name of its node.
    pub node: String,
    pub at: WallTime,
    /// After how long, and why then.
    pub reason: String,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum WorkloadState {
    /// As many replicas run as are to.
    Running,
    /// Some run, and fewer than are to.
    Degraded,
    /// None runs, and some are to.
    Down,
    /// It is being stopped.
    Stopping,
    /// Nothing of it runs.
    Stopped,
    /// No control node knows: the leader was not reached.
    Unknown,
}

impl WorkloadState {
    /// The name that people read.
    #[must_use]
    pub const fn as_str(self) -> &'static str {
        match self {
            Self::Running => "running",
            Self::Degraded => "degraded",
            Self::Down => "down",
            Self::Stopping => "stopping",
            Self::Stopped => "stopped",
            Self::Unknown => "unknown",
        }
    }
}

/// A node that may run a workload.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[expect(clippy::struct_excessive_bools, reason = "scripts read these facts as fields")]
pub struct CandidateStatus {
    /// Its name.
    pub node: String,
    /// Why it cannot take the workload over now, if so.
    pub obstacle: Option<String>,
    /// Whether its drain is the obstacle. Such a node still reports what runs on it.
    #[serde(default)]
    pub is_drained: bool,
    /// When its last replica stopped by itself, and why.
    pub failure: Option<(WallTime, String)>,
    /// Whether the obstacle is one that may pass by itself, such as a pull or an engine that restarts.
    #[serde(default)]
    pub is_preparing: bool,
    /// Whether the obstacle is an error of its engine or of a pull.
    #[serde(default)]
    pub is_stuck: bool,
    /// Whether it runs workloads and says what runs on it, whatever its obstacle.
    #[serde(default)]
    pub is_reporting: bool,
    /// The product and version of its container engine, for a workload of containers.
    #[serde(default)]
    pub engine: Option<String>,
    /// What is wrong with that engine, if anything.
    #[serde(default)]
    pub engine_problem: Option<String>,
}

/// A relay that votes on a workload.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct VoterStatus {
    /// The name of its node.
    pub relay: String,
    /// The name of the node that has its promise.
    pub supports: Option<String>,
    /// How long that promise still lasted when it was reported.
    #[serde(default)]
    pub left_ms: u64,
    /// Why it does not vote now, if so.
    pub obstacle: Option<String>,
}

/// The workloads that the cluster has agreed on; on control nodes.
pub(super) fn workloads(input: &StatusInput<'_>) -> Vec<WorkloadStatus> {
    let Some(state) = &input.agreed else { return Vec::new() };
    let reports = input.reports.iter().map(|(node, report)| (*node, report.workloads.clone()));
    let view = View { input, planner: Planner::of_reports(Agreed::of(&state.workloads, &**state), reports) };
    state.workloads.workloads.iter().map(|(name, record)| view.workload(name, record)).collect()
}

/// What the nodes report, and what the leader would make of it.
struct View<'a> {
    input: &'a StatusInput<'a>,
    planner: Planner,
}

impl View<'_> {
    fn workload(&self, name: &Name, record: &WorkloadRecord) -> WorkloadStatus {
        let history = record.history();
        let mut status = WorkloadStatus {
            name: name.clone(),
            state: WorkloadState::Unknown,
            reason: None,
            replicas: self.replicas(name, record),
            starting: self.starting(name, record),
            wanted: record.spec.policy.replicas,
            available_mode: record.spec.policy.available_mode,
            failover: record.spec.failover,
            next: self.planner.next_node(name).map(|node| self.input.name(node)),
            candidates: self.candidates(record).into_iter().map(|node| self.candidate(name, record, node)).collect(),
            voters: record.lease.voters.iter().map(|voter| self.voter(name, *voter)).collect(),
            closed: self.closed(name, record),
            killed: self.killed(name, record),
            ran_last: Vec::new(),
            unreached: self.unreached(record),
            single_points: self.single_points(record),
            revision: Some(history.current),
            rollout: history.rollout().map(|rollout| RolloutStatus::of(rollout, &|node| self.input.name(node))),
            is_restart_queued: history.is_restart_queued,
            kind: record.spec.program.kind(),
            preparing: self.preparing(name, record),
            unlinked: self.unlinked(name, record),
            original: self.original(name, record),
        };
        if status.replicas.is_empty() {
            status.ran_last = self.ran_last(name, record);
        }
        if record.has_lease() {
            // Candidates ask in their order.
            let next = status.spares().next().map(str::to_owned);
            status.next = next;
        }
        let serving = status.serving().count() as u32;
        status.state = match record.lease.wanted {
            _ if self.input.present.is_none() => WorkloadState::Unknown,
            Wanted::Stopped if record.stopped.is_some() => WorkloadState::Stopped,
            Wanted::Stopped => WorkloadState::Stopping,
            _ if serving >= status.wanted => WorkloadState::Running,
            _ if serving > 0 => WorkloadState::Degraded,
            _ => WorkloadState::Down,
        };
        status.reason = status.why(self.input.now);
        if let Some(silent) = self.silent_host(record).filter(|_| status.state == WorkloadState::Down) {
            status.state = WorkloadState::Unknown;
            status.reason = Some(format!("{silent} is unreachable; any replica there keeps running"));
        }
        status
    }

    /// The only node that may run it, if that is unreachable: nothing stops its replica, and nothing takes its place.
    fn silent_host(&self, record: &WorkloadRecord) -> Option<String> {
        let [node] = record.spec.on[..] else { return None };
        let is_silent = !self.input.reports.contains_key(&node) && self.planner.agreed.nodes.contains_key(&node);
        (record.is_wanted() && record.spec.policy.available_mode && is_silent).then(|| self.input.name(node))
    }

    /// The nodes that may run it.
    fn candidates(&self, record: &WorkloadRecord) -> Vec<NodeId> {
        if record.has_lease() {
            // Drained ones are shown too, so that nobody forgets them.
            let (present, on) = (&record.lease.candidates, &record.spec.on);
            let drained = self.planner.agreed.nodes.keys().filter(|node| self.planner.is_drained(**node));
            let drained = drained.filter(|node| !present.contains(node) && (on.is_empty() || on.contains(node)));
            return present.iter().chain(drained).copied().collect();
        }
        if !record.spec.on.is_empty() {
            // One that is out of reach may still have a replica, although it may not run one any more.
            let is_other = |node: &&NodeId| !record.spec.on.contains(node) && !self.input.reports.contains_key(node);
            let others = record.placements.keys().filter(is_other);
            return record.spec.on.iter().chain(others).copied().collect();
        }
        let hosts = self.input.reports.iter().filter(|(_, report)| report.workloads.is_host).map(|(node, _)| node);
        let all: BTreeSet<NodeId> = record.placements.keys().chain(hosts).copied().collect();
        all.into_iter().collect()
    }

    fn report(&self, name: &Name, node: NodeId) -> Option<&ReplicaReport> {
        self.input.reports.get(&node)?.workloads.replicas.get(name)
    }

    /// A node may have left the candidates by that very stop. What is older than the workload was of another one.
    fn killed(&self, name: &Name, record: &WorkloadRecord) -> Vec<KilledReplica> {
        let killed = self.input.reports.keys().filter_map(|node| {
            let (at, reason) = self.report(name, *node)?.kill().filter(|(at, _)| *at >= record.made)?;
            Some(KilledReplica { node: self.input.name(*node), at: *at, reason: cleaned(reason, END_BYTES_MAX) })
        });
        killed.collect()
    }

    fn ran_last(&self, name: &Name, record: &WorkloadRecord) -> Vec<String> {
        let last = record.stopped.and_then(|stopped| stopped.last).or_else(|| self.planner.holder(name, record));
        let nodes: BTreeSet<NodeId> = record.placements.keys().copied().chain(last).collect();
        let members = nodes.into_iter().filter(|node| self.planner.agreed.nodes.contains_key(node));
        members.map(|node| self.input.name(node)).collect()
    }

    /// Only consumers can say so.
    fn closed(&self, name: &Name, record: &WorkloadRecord) -> Vec<(String, String)> {
        let closed = record.spec.consumers.keys().filter_map(|node| {
            let ingress = self.input.reports.get(node)?.workloads.closed.get(name)?;
            Some((self.input.name(*node), ingress.reason.clone()))
        });
        closed.collect()
    }

    /// The nodes that were given one of several replicas, are there, and have not started it yet.
    fn starting(&self, name: &Name, record: &WorkloadRecord) -> Vec<String> {
        let placed = record.placements.iter().filter(|(_, placement)| record.is_wanted() && !placement.is_leaving);
        let starts = |node: &&NodeId| {
            let heard = self.input.reports.get(*node);
            heard.is_some_and(|report| {
                report.workloads.replicas.get(name).is_none_or(|replica| replica.running.is_none())
            })
        };
        placed.map(|(node, _)| node).filter(starts).map(|node| self.input.name(*node)).collect()
    }

    fn candidate(&self, name: &Name, record: &WorkloadRecord, node: NodeId) -> CandidateStatus {
        let report = self.input.reports.get(&node).map(|report| &report.workloads);
        let is_host = report.map(|report| report.is_host);
        let is_drained = is_host == Some(true) && self.planner.is_drained(node);
        let obstacle = match is_host {
            None if !self.planner.agreed.nodes.contains_key(&node) => Some(REMOVED),
            None => Some("it is unreachable"),
            Some(false) => Some("it runs no workloads: set run = \"on\" in [workload] of its postroad.toml"),
            Some(true) => is_drained.then_some("it is drained"),
        };
        // A node that is not among the standbys gets the images once it is chosen.
        let prepares = |report: &&WorkloadReport| {
            record.hosts().any(|host| host == node) || report.obstacle(&record.spec.program).is_some()
        };
        let unprepared = report.filter(|_| obstacle.is_none()).filter(prepares);
        let unprepared = unprepared.and_then(|it| containers::unprepared(it, name, record, record.revision_on(node)));
        let engine = report.and_then(|report| report.engine.as_ref()).filter(|_| record.has_containers());
        CandidateStatus {
            node: self.input.name(node),
            is_preparing: unprepared.as_ref().is_some_and(|unprepared| unprepared.is_preparing),
            is_stuck: unprepared.as_ref().is_some_and(|unprepared| unprepared.is_stuck),
            is_reporting: report.is_some_and(|report| report.is_host),
            engine: engine.map(|engine| containers::quoted(&engine.version)).filter(|version| !version.is_empty()),
            engine_problem: engine.and_then(|engine| engine.problem.as_deref()).map(containers::quoted),
            obstacle: obstacle.map(str::to_owned).or_else(|| Some(unprepared?.reason)),
            is_drained,
            failure: self.report(name, node).and_then(ReplicaReport::fault).cloned(),
        }
    }

    fn voter(&self, name: &Name, voter: VoterId) -> VoterStatus {
        let vote = self.input.reports.get(&voter.relay()).map(|report| report.workloads.votes.get(name));
        let obstacle = match vote {
            None => Some("it is unreachable"),
            Some(None) => Some("it does not know the workload yet"),
            Some(Some(_)) => None,
        };
        let held = |vote: &&VoteReport| !vote.left.is_zero();
        let holder = vote.flatten().filter(held).and_then(|vote| vote.holder);
        VoterStatus {
            relay: self.input.name(voter.relay()),
            supports: holder.map(|holder| self.input.name(holder)),
            left_ms: vote.flatten().map_or(0, |vote| vote.left.as_millis() as u64),
            obstacle: obstacle.map(str::to_owned),
        }
    }
}

impl VoterStatus {
    /// Whom it supports and for how long, or why it does not vote.
    #[must_use]
    pub fn vote(&self) -> String {
        match (&self.obstacle, &self.supports) {
            (Some(obstacle), _) => obstacle.clone(),
            (None, Some(node)) => format!("supports {node} for {} s more", self.left_ms.div_ceil(1_000)),
            (None, None) => "supports nobody".to_owned(),
        }
    }
}

impl WorkloadStatus {
    /// The relays that vote now.
    #[must_use]
    pub fn voting(&self) -> usize {
        self.voters.iter().filter(|voter| voter.obstacle.is_none()).count()
    }

    /// How many of them have to agree.
    #[must_use]
    pub const fn majority(&self) -> usize {
        self.voters.len() / 2 + 1
    }

    /// The healthy replicas, which get connections.
    pub fn serving(&self) -> impl Iterator<Item = &ReplicaStatus> {
        self.replicas.iter().filter(|replica| replica.obstacle.is_none())
    }

    /// The nodes that could take over the only replica; of several replicas, the node that gets the next one.
    pub fn spares(&self) -> impl Iterator<Item = &str> {
        let has_lease = !self.voters.is_empty();
        let is_next = move |candidate: &&CandidateStatus| has_lease || self.next.as_ref() == Some(&candidate.node);
        let free = self.candidates.iter().filter(|candidate| candidate.obstacle.is_none()).filter(is_next);
        free.map(|candidate| candidate.node.as_str())
            .filter(|node| self.replicas.iter().all(|replica| replica.node != *node))
    }

    /// Whether relays are to vote on who runs the only replica.
    #[must_use]
    pub const fn needs_lease(&self) -> bool {
        self.wanted == 1 && !self.available_mode
    }

    /// Whether it is to run, as far as that is known.
    #[must_use]
    pub const fn is_wanted(&self) -> bool {
        !matches!(self.state, WorkloadState::Stopping | WorkloadState::Stopped)
    }

    /// Whether it runs as it was asked to, with a lease or without.
    #[must_use]
    pub fn is_settled(&self) -> bool {
        self.state == WorkloadState::Running && self.needs_lease() != self.voters.is_empty()
    }

    /// Whether replicas are missing although all that could run do.
    #[must_use]
    pub fn has_no_node_left(&self) -> bool {
        self.state == WorkloadState::Degraded
            && self.voters.is_empty()
            && self.next.is_none()
            && self.starting.is_empty()
            && !self.others().any(|candidate| candidate.is_preparing)
            && self.replicas.iter().all(|replica| replica.obstacle.is_none() && !replica.is_old)
            && (self.replicas.len() as u32) < self.wanted
    }

    /// When a replica has stopped by itself last.
    #[must_use]
    pub fn last_failure(&self) -> Option<WallTime> {
        self.candidates.iter().filter_map(|candidate| Some(candidate.failure.as_ref()?.0)).max()
    }

    /// Whether a replica is missing only because all are being replaced, one after the other.
    pub(super) fn is_changing(&self, now: WallTime) -> bool {
        let hangs = |replica: &ReplicaStatus| replica.obstacle.is_some() && now.since(replica.since) > REPLACED_WITHIN;
        self.replicas.iter().any(|replica| replica.is_old)
            && !self.replicas.iter().any(hangs)
            && self.last_failure().is_none_or(|at| now.since(at) > REPLACED_WITHIN)
    }
}

#[cfg(test)]
mod tests;
