//! The state of a workload, of the nodes that may run it, and of the voters of its lease.

use std::time::Duration;

use postroad_cluster::{
    id::Name,
    workload::{
        container::{
            ContainerKind,
            original::{AdoptionState, OriginalState},
        },
        record::FailoverSpeed,
        view::{Amount, Capacity},
    },
};
use postroad_core::time::WallTime;
use serde::{Deserialize, Serialize};

#[doc(hidden)]
pub use self::stray_link::StrayLinkStatus;
pub use self::{
    data::{
        ChangeStatus, CopyStatus, DataCause, DataFault, DataStatus, DataStep, OutcomeStatus, ReplacedStatus,
        SendingStatus, TroubleStatus,
    },
    replica::{ABOUT_TO_STOP, ReplicaStatus, StopKill},
    rollout::{RolloutError, RolloutStatus},
};

#[doc(hidden)]
pub mod backup;
mod data;
mod data_reason;
mod reason;
mod replica;
#[doc(hidden)]
pub mod restore;
#[doc(hidden)]
pub mod restore_history;
mod restore_reason;
mod rollout;
mod standby;
mod stray_link;
#[doc(hidden)]
pub mod verdict;
mod verdict_text;

/// A replica that is replaced by another one is back within this.
const REPLACED_WITHIN: Duration = Duration::from_mins(1);

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[expect(clippy::struct_excessive_bools, reason = "each is a field of the JSON")]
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
    /// Whether the only replica goes without a lease. It may overlap with the next one, unless `only_node` is set.
    /// Commands of earlier releases wait for a lease while this is false. The declared mode is in the specification.
    #[serde(default)]
    pub available_mode: bool,
    /// The node of a strict workload that names no other. Such a workload cannot fail over, and needs no lease.
    #[serde(default)]
    pub only_node: Option<String>,
    /// How soon another node takes over the lease.
    pub failover: FailoverSpeed,
    /// The nodes that may run it, the preferred one first.
    pub candidates: Vec<CandidateStatus>,
    /// The node that gets a replica if one is lost.
    pub next: Option<String>,
    /// The spares that would replace a lost replica while all control nodes are down, in their order.
    #[serde(default)]
    pub would_step_in: Vec<String>,
    /// Why a replacement needs the control nodes, where it does. With a lease, it says what happens without them.
    #[serde(default)]
    pub needs_control: Option<String>,
    /// What a replica takes of its host: its limits, or else the most that one uses.
    #[serde(default)]
    pub need: Amount,
    /// The nodes after whose loss its replica would lack room.
    #[serde(default)]
    pub no_room_without: Vec<String>,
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
    /// The unreachable nodes whose replicas were given up and may still run, since no lease stops them.
    #[serde(default)]
    pub unfenced: Vec<String>,
    /// The nodes whose hosts would take along a majority that it or its takeover needs, each with what would be left.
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
    /// Whether a restart waits until its first replica has been healthy for long enough.
    #[serde(default)]
    pub is_restart_on_trial: bool,
    /// Whether its rollout waits for the command of `--before-rollout`.
    #[serde(default)]
    pub awaits_command: bool,
    /// The node on which that command runs.
    #[serde(default)]
    pub command_node: Option<String>,
    /// The failure at which the last restart has halted.
    #[serde(default)]
    pub restart_error: Option<RolloutError>,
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
    /// Where clients reach it, apart from redirects: a URL or a listening address, each with the nodes that have it.
    #[serde(default)]
    pub addresses: Vec<(String, Vec<String>)>,
    /// Whether connections reach its containers from 127.0.0.1. Nothing for a process, and from nodes of earlier
    /// releases.
    #[serde(default)]
    pub loopback: Option<bool>,
    /// Whether it has a volume or a directory with data, so that it runs only where that is.
    #[serde(default)]
    pub has_data: bool,
    /// Who has that data and its copy, once the workload has named a second node.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub data: Option<Box<DataStatus>>,
    /// How its backups have gone. Nothing while backups are off, or if it has no data.
    #[doc(hidden)]
    #[serde(default)]
    pub backup: Option<Box<backup::BackupStatus>>,
    /// The copies of its data that can be restored now, the newest first.
    #[doc(hidden)]
    #[serde(default)]
    pub kept_copies: Vec<restore::Moment>,
    /// The room that the earlier and the held ones take on their hosts.
    #[doc(hidden)]
    #[serde(default)]
    pub earlier_bytes: u64,
    /// The nodes that have its data or get copies, and do not report. Their copies are not listed.
    #[doc(hidden)]
    #[serde(default)]
    pub silent_hosts: Vec<String>,
    #[doc(hidden)]
    #[serde(default)]
    pub restore: Option<Box<restore::RestoreStatus>>,
    /// How the latest restore of its data has ended.
    #[doc(hidden)]
    #[serde(default)]
    pub last_restore: Option<Box<restore::RestoreOutcomeStatus>>,
    /// Whether nothing starts before a restore, because the only host of its data was lost.
    #[doc(hidden)]
    #[serde(default)]
    pub awaits_restore: bool,
    #[doc(hidden)]
    #[serde(default)]
    pub cleanups: Vec<restore::CleanupStatus>,
    #[doc(hidden)]
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub dropped_copies: Vec<restore::DroppedCopy>,
    #[doc(hidden)]
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub restore_shortfall: Option<Box<restore::RestoreShortfall>>,
    /// Which revision belongs to each restore point. It is set if the workload has data or images of its own.
    #[doc(hidden)]
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub restore_history: Option<Box<restore_history::RestoreHistory>>,
    /// What each loss would do to it. It is missing while the workload is stopped or has no reachable node, while no
    /// leader answers, and in the answers of earlier releases. `would_step_in`, `needs_control`, `no_room_without` and
    /// `single_points` are derived from it.
    #[doc(hidden)]
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub verdict: Option<Box<verdict::Verdict>>,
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

    /// How many voters may fail before its replica stops; `None` unless one runs under a lease. A relay that the
    /// replica's node does not reach supports nobody, and does not count.
    #[doc(hidden)]
    #[must_use]
    pub fn spare_votes(&self) -> Option<u64> {
        if self.voters.is_empty() || self.replicas.is_empty() || !self.is_wanted() {
            return None;
        }
        let supporting = self.voters.iter().filter(|voter| voter.supports.is_some()).count();
        Some(supporting.saturating_sub(self.majority()) as u64)
    }

    /// The healthy replicas, which get connections.
    pub fn serving(&self) -> impl Iterator<Item = &ReplicaStatus> {
        self.replicas.iter().filter(|replica| replica.obstacle.is_none())
    }

    /// The nodes that could take over the only replica; of several replicas, the node that gets the next one.
    pub fn spares(&self) -> impl Iterator<Item = &str> {
        self.free()
            .filter(|candidate| !candidate.is_pending && self.data.is_none())
            .map(|candidate| candidate.node.as_str())
    }

    /// Whether a node is about to become a spare.
    #[doc(hidden)]
    #[must_use]
    pub fn awaits_spare(&self) -> bool {
        self.data.is_none() && self.free().any(|candidate| candidate.is_pending)
    }

    /// Whether, for every replica, the loss of its host would also break the majority that a takeover needs.
    #[doc(hidden)]
    #[must_use]
    pub fn lacks_majority_for_takeover(&self) -> bool {
        !self.replicas.is_empty() && self.replicas.iter().all(|replica| self.is_single_point(&replica.node))
    }

    fn is_single_point(&self, node: &str) -> bool {
        self.single_points.iter().any(|(known, _)| known == node)
    }

    /// What happens to a lost replica without a lease while all control nodes are down, as a sentence.
    #[doc(hidden)]
    #[must_use]
    pub fn without_control(&self) -> Option<String> {
        if !self.voters.is_empty() {
            return None;
        }
        let spares = self.would_step_in.join(", then ");
        let steps_in =
            (!spares.is_empty()).then(|| format!("without control nodes, relays let a spare step in: {spares}"));
        steps_in.or_else(|| Some(format!("a replacement needs the control nodes: {}", self.needs_control.as_ref()?)))
    }

    /// The spares, and the nodes that are about to become one.
    fn free(&self) -> impl Iterator<Item = &CandidateStatus> {
        let has_lease = !self.voters.is_empty();
        let is_next = move |candidate: &&CandidateStatus| {
            has_lease || candidate.is_pending || self.next.as_ref() == Some(&candidate.node)
        };
        let free = self.candidates.iter().filter(|candidate| candidate.obstacle.is_none()).filter(is_next);
        free.filter(|candidate| self.replicas.iter().all(|replica| replica.node != candidate.node))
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
        self.state == WorkloadState::Running && self.needs_lease() != self.voters.is_empty() && !self.is_elsewhere()
    }

    /// Whether a replica may still run on another node than its only one.
    fn is_elsewhere(&self) -> bool {
        let mut nodes = self
            .replicas
            .iter()
            .map(|replica| &replica.node)
            .chain(self.candidates.iter().map(|candidate| &candidate.node));
        self.only_node.as_ref().is_some_and(|only| nodes.any(|node| node != only))
    }

    /// Whether replicas are missing only because no further node could run one.
    #[must_use]
    pub fn has_no_node_left(&self) -> bool {
        self.state == WorkloadState::Degraded
            && self.data.is_none()
            && !self.has_data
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

    /// Whether a replica is missing only because all are being replaced, one after the other, or because it moves or
    /// is being restored.
    #[doc(hidden)]
    pub fn is_changing(&self, now: WallTime) -> bool {
        let hangs = |replica: &ReplicaStatus| replica.obstacle.is_some() && now.since(replica.since) > REPLACED_WITHIN;
        let is_replaced = self.replicas.iter().any(|replica| replica.is_old)
            && !self.replicas.iter().any(hangs)
            && self.last_failure().is_none_or(|at| now.since(at) > REPLACED_WITHIN);
        is_replaced || self.is_paused_by_move(now) || self.is_paused_by_restore(now)
    }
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
    /// Some run, and fewer than are to; or a move or a restore of data has stopped the only one for a moment.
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
    /// Whether it could run the workload, but could not take it over yet: an adoption, a start or a move keeps the
    /// workload to one node, or the news of its end has not arrived. Or it does not own the data.
    #[serde(default)]
    pub is_pending: bool,
    /// What its host has, and what is taken of that apart from this workload.
    #[serde(default)]
    pub capacity: Option<Capacity>,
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

/// The container or Compose project that a workload has adopted.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct OriginalStatus {
    /// The name of its node.
    pub node: String,
    /// The name of the container, or of the project.
    pub name: String,
    pub state: AdoptionState,
    /// What its node has found; nothing while that node is unreachable or has not looked yet.
    pub found: Option<OriginalState>,
    /// What needs attention, as a sentence without a full stop.
    pub problem: Option<String>,
    /// Why its node could not take it over or give it back now, if so.
    #[serde(default)]
    pub obstacle: Option<String>,
}

impl OriginalStatus {
    /// Whether its engine no longer has it. That is no problem, because clones run in its place.
    #[must_use]
    pub fn is_lost(&self) -> bool {
        self.found == Some(OriginalState::Lost)
    }
}
