//! The status of a workload, of the nodes that may run it, and of the voters on its lease.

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
    replica::{ABOUT_TO_STOP, NOT_EXECUTED, ReplicaStatus, StopKill},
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

/// The time within which a replaced replica is expected to be running again.
const REPLACED_WITHIN: Duration = Duration::from_mins(1);

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[expect(clippy::struct_excessive_bools, reason = "each is a field of the JSON")]
pub struct WorkloadStatus {
    pub name: Name,
    pub state: WorkloadState,
    /// The reason for that state, as a sentence without a final period. `None` if everything is normal.
    pub reason: Option<String>,
    /// The running replicas.
    #[serde(rename = "copies")]
    pub replicas: Vec<ReplicaStatus>,
    /// The nodes that are about to start a replica.
    #[serde(default)]
    pub starting: Vec<String>,
    /// The desired number of replicas.
    pub wanted: u32,
    /// Whether the only replica runs without a lease. It may then overlap with its successor, unless `only_node` is
    /// set.
    ///
    /// Commands from earlier releases wait for a lease while this is false. The declared mode is in the specification.
    #[serde(default)]
    pub available_mode: bool,
    /// The node of a strict workload that lists only one node. Such a workload cannot fail over, and needs no lease.
    #[serde(default)]
    pub only_node: Option<String>,
    /// How quickly another node takes over the lease.
    pub failover: FailoverSpeed,
    /// The nodes that may run the workload, with the preferred node first.
    pub candidates: Vec<CandidateStatus>,
    /// The node that gets a replica if one is lost.
    pub next: Option<String>,
    /// The spares that would replace a lost replica while all control nodes are down, in order.
    #[serde(default)]
    pub would_step_in: Vec<String>,
    /// Why replacing a replica needs the control nodes, if it does. For a workload with a lease, this describes what
    /// happens without them.
    #[serde(default)]
    pub needs_control: Option<String>,
    /// The host resources that a replica needs: its limits, or otherwise the highest usage of any replica.
    #[serde(default)]
    pub need: Amount,
    /// The nodes whose loss would leave no capacity for their replica elsewhere.
    #[serde(default)]
    pub no_room_without: Vec<String>,
    /// The relays that vote on which node holds the lease.
    pub voters: Vec<VoterStatus>,
    /// The nodes that should accept connections for the workload but do not, each with the reason.
    #[serde(default)]
    pub closed: Vec<(String, String)>,
    /// The replicas that were killed during a planned stop. Only the most recent one on each node is listed.
    #[serde(default)]
    pub killed: Vec<KilledReplica>,
    /// The nodes that most recently ran a replica and have none now.
    #[serde(default)]
    pub ran_last: Vec<String>,
    /// The nodes that run the workload or vote on it but are not receiving changes, each with the reason.
    #[serde(default)]
    pub unreached: Vec<(String, String)>,
    /// The unreachable nodes whose replicas were abandoned but may still be running, because no lease stops them.
    #[serde(default)]
    pub unfenced: Vec<String>,
    /// The nodes whose loss would break a quorum that the workload or its failover needs, each with what would remain.
    #[serde(default)]
    pub single_points: Vec<(String, String)>,
    /// The revision that the specification describes. Nodes on earlier releases do not report it.
    #[serde(default)]
    pub revision: Option<u32>,
    /// The latest rollout, whether it is in progress or has ended.
    #[serde(default)]
    pub rollout: Option<RolloutStatus>,
    /// Whether a restart is waiting for that rollout to end.
    #[serde(default)]
    pub is_restart_queued: bool,
    /// Whether a restart is waiting until its first replica has been healthy for long enough.
    #[serde(default)]
    pub is_restart_on_trial: bool,
    /// Whether the rollout is waiting for the `--before-rollout` command.
    #[serde(default)]
    pub awaits_command: bool,
    /// The node on which that command runs.
    #[serde(default)]
    pub command_node: Option<String>,
    /// The failure that halted the last restart.
    #[serde(default)]
    pub restart_error: Option<RolloutError>,
    /// The kind of containers that the workload runs, or `None` for a process.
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
    /// The URLs and listening addresses at which clients reach the workload, excluding redirects, each with the nodes
    /// that serve it.
    #[serde(default)]
    pub addresses: Vec<(String, Vec<String>)>,
    /// Whether connections reach the containers from 127.0.0.1. `None` for a process, and from nodes on earlier
    /// releases.
    #[serde(default)]
    pub loopback: Option<bool>,
    /// Whether it is a process without a user, and a node that may run it is root.
    #[serde(default, skip_serializing_if = "core::ops::Not::not")]
    pub is_root_by_default: bool,
    /// Whether the workload has a volume or directory with data. If so, it can only run where that data is.
    #[serde(default)]
    pub has_data: bool,
    /// Which nodes hold the data and its copy. Set once the workload lists a second node.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub data: Option<Box<DataStatus>>,
    /// The status of the backups. `None` while backups are disabled, or if the workload has nothing to back up.
    #[doc(hidden)]
    #[serde(default)]
    pub backup: Option<Box<backup::BackupStatus>>,
    /// The copies of the data that can be restored now, newest first.
    #[doc(hidden)]
    #[serde(default)]
    pub kept_copies: Vec<restore::Moment>,
    /// The disk space that the earlier and held copies use on their hosts.
    #[doc(hidden)]
    #[serde(default)]
    pub earlier_bytes: u64,
    /// The nodes that hold the data or receive copies but are not reporting. Their copies are not listed.
    #[doc(hidden)]
    #[serde(default)]
    pub silent_hosts: Vec<String>,
    #[doc(hidden)]
    #[serde(default)]
    pub restore: Option<Box<restore::RestoreStatus>>,
    /// The outcome of the latest restore.
    #[doc(hidden)]
    #[serde(default)]
    pub last_restore: Option<Box<restore::RestoreOutcomeStatus>>,
    /// Whether the workload cannot start until it is restored, because the only host that stored its data was lost.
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
    /// The forecast of how each failure would affect the workload.
    ///
    /// It is absent while the workload is stopped or has no reachable node, while no leader responds, and in responses
    /// from earlier releases. `would_step_in`, `needs_control`, `no_room_without` and `single_points` are derived from
    /// it.
    #[doc(hidden)]
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub verdict: Option<Box<verdict::Verdict>>,
}

impl WorkloadStatus {
    /// The number of relays that are currently voting.
    #[must_use]
    pub fn voting(&self) -> usize {
        self.voters.iter().filter(|voter| voter.obstacle.is_none()).count()
    }

    /// The number of voters that form a quorum.
    #[must_use]
    pub const fn majority(&self) -> usize {
        self.voters.len() / 2 + 1
    }

    /// The number of voters that may fail before the replica stops, or `None` unless a replica is running under a
    /// lease. A relay that the replica's node cannot reach votes for no node, and is not counted.
    #[doc(hidden)]
    #[must_use]
    pub fn spare_votes(&self) -> Option<u64> {
        if self.voters.is_empty() || self.replicas.is_empty() || !self.is_wanted() {
            return None;
        }
        let supporting = self.voters.iter().filter(|voter| voter.supports.is_some()).count();
        Some(supporting.saturating_sub(self.majority()) as u64)
    }

    /// The healthy replicas, which receive connections.
    pub fn serving(&self) -> impl Iterator<Item = &ReplicaStatus> {
        self.replicas.iter().filter(|replica| replica.obstacle.is_none())
    }

    /// The nodes that could take over the only replica. If the workload has several replicas, this returns the node
    /// that would get the next replica.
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

    /// Whether losing the host of any one replica would also break the quorum that a failover needs.
    #[doc(hidden)]
    #[must_use]
    pub fn lacks_majority_for_takeover(&self) -> bool {
        !self.replicas.is_empty() && self.replicas.iter().all(|replica| self.is_single_point(&replica.node))
    }

    fn is_single_point(&self, node: &str) -> bool {
        self.single_points.iter().any(|(known, _)| known == node)
    }

    /// Describes what happens to a lost replica without a lease while all control nodes are down.
    #[doc(hidden)]
    #[must_use]
    pub fn without_control(&self) -> Option<String> {
        if !self.voters.is_empty() {
            return None;
        }
        let spares = self.would_step_in.join(", then ");
        let spare_failover = (!spares.is_empty())
            .then(|| format!("if the control nodes are down, the relays fail it over to a spare: {spares}"));
        spare_failover.or_else(|| {
            Some(format!("replacing a replica requires the control nodes: {}", self.needs_control.as_ref()?))
        })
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

    /// Whether relays must vote on which node runs the only replica.
    #[must_use]
    pub const fn needs_lease(&self) -> bool {
        self.wanted == 1 && !self.available_mode
    }

    /// Whether the workload should be running, as far as is known.
    #[must_use]
    pub const fn is_wanted(&self) -> bool {
        !matches!(self.state, WorkloadState::Stopping | WorkloadState::Stopped)
    }

    /// Whether the workload is running as configured, with a lease if and only if it needs one.
    #[must_use]
    pub fn is_settled(&self) -> bool {
        self.state == WorkloadState::Running && self.needs_lease() != self.voters.is_empty() && !self.is_elsewhere()
    }

    /// Whether a replica may still be running on a node other than `only_node`.
    fn is_elsewhere(&self) -> bool {
        let mut nodes = self
            .replicas
            .iter()
            .map(|replica| &replica.node)
            .chain(self.candidates.iter().map(|candidate| &candidate.node));
        self.only_node.as_ref().is_some_and(|only| nodes.any(|node| node != only))
    }

    /// Whether replicas are missing only because no other node can run one.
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

    /// When a replica last exited unexpectedly.
    #[must_use]
    pub fn last_failure(&self) -> Option<WallTime> {
        self.candidates.iter().filter_map(|candidate| Some(candidate.failure.as_ref()?.0)).max()
    }

    /// Whether a replica is missing only because of a rolling replacement, a move or a restore.
    #[doc(hidden)]
    pub fn is_changing(&self, now: WallTime) -> bool {
        let hangs = |replica: &ReplicaStatus| replica.obstacle.is_some() && now.since(replica.since) > REPLACED_WITHIN;
        let is_replaced = self.replicas.iter().any(|replica| replica.is_old)
            && !self.replicas.iter().any(hangs)
            && self.last_failure().is_none_or(|at| now.since(at) > REPLACED_WITHIN);
        is_replaced || self.is_paused_by_move(now) || self.is_paused_by_restore(now)
    }
}

/// A replica that was asked to stop and had to be killed.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct KilledReplica {
    /// The name of its node.
    pub node: String,
    pub at: WallTime,
    /// How long after the request it was killed, and why at that time.
    pub reason: String,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum WorkloadState {
    /// The desired number of replicas is running.
    Running,
    /// Some replicas are running, but fewer than desired. This also applies while a move or a restore has briefly
    /// stopped the only replica.
    Degraded,
    /// No replica is running, although at least one should be.
    Down,
    /// The workload is being stopped.
    Stopping,
    /// The workload is completely stopped.
    Stopped,
    /// The state is unknown, because the leader could not be reached.
    Unknown,
}

impl WorkloadState {
    /// The display name.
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
    /// The node's name.
    pub node: String,
    /// Why the node cannot take over the workload now, if it cannot.
    pub obstacle: Option<String>,
    /// Whether the obstacle is that the node is drained. Such a node still reports what runs on it.
    #[serde(default)]
    pub is_drained: bool,
    /// When the node's last replica exited unexpectedly, and why.
    pub failure: Option<(WallTime, String)>,
    /// Whether the obstacle may clear without intervention, such as an image pull or an engine restart.
    #[serde(default)]
    pub is_preparing: bool,
    /// Whether the obstacle is an engine error or a failed pull.
    #[serde(default)]
    pub is_stuck: bool,
    /// Whether the node runs workloads and reports what runs on it, regardless of any obstacle.
    #[serde(default)]
    pub is_reporting: bool,
    /// The product and version of the node's container engine. Set only for container workloads.
    #[serde(default)]
    pub engine: Option<String>,
    /// What is wrong with that engine, if anything.
    #[serde(default)]
    pub engine_problem: Option<String>,
    /// Whether the node could run the workload but cannot take it over yet. This applies if:
    ///
    /// - an adoption, a start or a move pins the workload to one node
    /// - the node has not yet learned that this has ended
    /// - the node does not own the data
    #[serde(default)]
    pub is_pending: bool,
    /// The host's resources, and how much of them is used by anything other than this workload.
    #[serde(default)]
    pub capacity: Option<Capacity>,
}

/// A relay that votes on a workload.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct VoterStatus {
    /// The name of its node.
    pub relay: String,
    /// The name of the node that this relay has promised its vote to.
    pub supports: Option<String>,
    /// The remaining duration of that promise when it was reported.
    #[serde(default)]
    pub left_ms: u64,
    /// Why the relay is not voting now, if it is not.
    pub obstacle: Option<String>,
}

impl VoterStatus {
    /// Describes which node the relay supports and for how long, or why it is not voting.
    #[must_use]
    pub fn vote(&self) -> String {
        match (&self.obstacle, &self.supports) {
            (Some(obstacle), _) => obstacle.clone(),
            (None, Some(node)) => format!("votes for {node} for another {} s", self.left_ms.div_ceil(1_000)),
            (None, None) => "votes for no node".to_owned(),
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
    /// The state that its node observed. `None` while that node is unreachable or has not checked yet.
    pub found: Option<OriginalState>,
    /// What needs attention, as a sentence without a final period.
    pub problem: Option<String>,
    /// Why its node cannot adopt or release it now, if it cannot.
    #[serde(default)]
    pub obstacle: Option<String>,
}

impl OriginalStatus {
    /// Whether the adopted container or project no longer exists in the engine. This is harmless, because clones
    /// replace it.
    #[must_use]
    pub fn is_lost(&self) -> bool {
        self.found == Some(OriginalState::Lost)
    }
}
