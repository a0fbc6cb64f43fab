//! The status of a node, which includes the status of every capability.

use postroad_cluster::{
    disks::DiskUsage,
    id::{Name, NodeId, Role},
    media::view::BalancerReport,
};
use postroad_core::{level::Level, time::WallTime};
use serde::{Deserialize, Serialize};

use crate::status::{
    balancer::BalancerRoleStatus,
    certificate::CertificateStatus,
    control::{ControlConnection, ControlView, NodeSummary},
    health::HealthSummary,
    problem::{self, Problem, Severity},
    relays::{Circuit, Flows, Link, RelayService, Relays, Session},
    workload::{WorkloadStatus, backup::ClusterBackups},
};

/// How many failures can still be tolerated without an interruption.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct CanLose {
    /// The number of voting control nodes. `None` unless this is a control node.
    pub controls: Option<u64>,
    /// The number of independent relays.
    pub relays: u64,
}

/// The node that sent the response.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct AnsweringNode {
    /// The node ID.
    pub id: NodeId,
    pub name: Name,
    pub roles: Vec<Role>,
    /// The version and commit of its binary. Release 0.1.0 does not report them.
    #[serde(default)]
    pub release: String,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct ActorDown {
    /// Its path in the supervision tree.
    pub path: String,
    /// Why it is down.
    pub error: Option<String>,
    /// The time until it is restarted, in milliseconds. `None` if it will not be restarted.
    pub restart_in_ms: Option<u64>,
}

/// An actor that is running but needs attention.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct ActorWarning {
    /// Its path in the supervision tree.
    pub path: String,
    /// `stuck`, `growing` or `restarting`.
    pub lint: String,
    /// What was observed, worded to follow "the actor PATH ".
    pub what: String,
}

/// The node's actors.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Actors {
    pub count: usize,
    /// The total number of actor restarts since the node started.
    pub restarts: u64,
    pub down: Vec<ActorDown>,
    /// The actors that need attention.
    pub warnings: Vec<ActorWarning>,
}

/// The state of everything that expires unless it is renewed.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Renewals {
    /// When the node's certificate expires.
    pub certificate_expires: WallTime,
    pub certificate_renews: WallTime,
    /// Why the last renewal failed.
    pub certificate_failure: Option<String>,
    /// The version of the current snapshot.
    pub snapshot: Option<u64>,
    pub snapshot_issued: Option<WallTime>,
    pub lease_ends: Option<WallTime>,
}

/// The complete status response.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct Status {
    pub cluster: Name,
    /// The fingerprint of the cluster's authority. A joining host uses it to verify the cluster.
    #[serde(default)]
    pub fingerprint: Option<String>,
    /// The cluster's format level, as far as this node knows it.
    #[serde(default)]
    pub level: Level,
    /// The node that sent the response.
    pub node: AnsweringNode,
    /// When the response was generated.
    pub now: WallTime,
    /// The highest severity among the problems.
    pub severity: Severity,
    /// The failures that can still be tolerated.
    pub can_lose: CanLose,
    /// The problems, worst first.
    pub problems: Vec<Problem>,
    /// The control plane. Only set on control nodes.
    pub control: Option<ControlView>,
    /// All nodes of the cluster. Only set on control nodes.
    pub nodes: Vec<NodeSummary>,
    /// The relays that this node knows.
    pub relays: Relays,
    /// The number of links in the cluster if this is a control node, and otherwise the number of this node's links.
    pub link_count: usize,
    /// The links of this node.
    pub links: Vec<Link>,
    /// The database balancers that are assigned to this node or configured on it.
    #[serde(default)]
    pub balancers: Vec<BalancerRoleStatus>,
    /// The number of servers in each state. Only set on control nodes.
    #[serde(default)]
    pub health: HealthSummary,
    /// The workloads. Only set on control nodes.
    #[serde(default)]
    pub workloads: Vec<WorkloadStatus>,
    /// Where backups are stored. Only set on control nodes, and only if backups are enabled.
    #[doc(hidden)]
    #[serde(default)]
    pub backups: Option<Box<ClusterBackups>>,
    /// The host names that are served with TLS. Only set on control nodes.
    #[serde(default)]
    pub certificates: Vec<CertificateStatus>,
    /// This node's media balancer.
    #[serde(default)]
    pub media: Option<BalancerReport>,
    /// A one-line summary of a running, paused or failed update. Only set on control nodes.
    #[serde(default)]
    pub update: Option<String>,
    pub flows: Flows,
    /// This node's circuits, each with its relay and the reason for choosing that relay.
    pub circuits: Vec<Circuit>,
    /// This node's relay sessions.
    pub sessions: Vec<Session>,
    /// This node's connections to control nodes.
    pub controls: Vec<ControlConnection>,
    /// The relay service. Only set on relays.
    pub relay_service: Option<RelayService>,
    /// The state of everything that expires unless it is renewed.
    pub renewals: Renewals,
    /// The disks that this node depends on.
    #[doc(hidden)]
    #[serde(default)]
    pub disks: Vec<DiskUsage>,
    /// The actors of this node.
    pub actors: Actors,
}

impl Status {
    /// Adds the cluster-wide problems that a control node has reported. They replace this node's own reports of the
    /// same problems.
    pub fn add_problems(&mut self, fleet: Vec<Problem>) {
        let is_covered = |own: &Problem| fleet.iter().any(|problem| problem.covers(own, self.node.name.as_str()));
        self.problems.retain(|own| !is_covered(own));
        // Only the control nodes know that a relay is offline for maintenance.
        for own in self.problems.iter_mut().filter(|own| own.code == "SESSION_DOWN") {
            let is_cause = |problem: &&Problem| problem.code == "RELAY_UNREACHABLE" && problem.subject == own.subject;
            if let Some(cause) = fleet.iter().find(is_cause) {
                own.severity = own.severity.min(cause.severity);
            }
        }
        self.problems.extend(fleet);
        problem::sort(&mut self.problems);
        self.severity = problem::worst(&self.problems);
    }
}
