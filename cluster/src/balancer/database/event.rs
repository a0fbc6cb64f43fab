//! The events, effects and log lines of the database balancer's behavior.

use core::fmt;
use std::collections::BTreeMap;

use postroad_core::{
    behavior::{DeliveryClass, ReplyId},
    time::MonotonicTime,
};
use serde::{Deserialize, Serialize};

use super::{
    choice::{NoPrimary, NodeExclusion, Target},
    evidence::{LeaderLock, ProbeError, ProbeResult, Role},
    memory::Memory,
    report::Report,
    routing::Routing,
    succession::Predecessor,
};
use crate::balancer::epochs::KnownEpochs;

/// An input to the balancer.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub enum Event {
    /// The balancer starts.
    Started,
    /// The node list changed.
    Nodes {
        /// The new list, as a map from id to address.
        nodes: BTreeMap<String, String>,
    },
    /// A probe finished.
    Probed {
        node: String,
        /// The node's listed address at the time of the probe.
        listed: String,
        /// The node's response, or why the probe failed.
        outcome: Box<ProbeResult>,
        /// The state of the leader lock, if Patroni was queried.
        lock: Option<LeaderLock>,
    },
    /// Some probe results may have expired.
    EvidenceExpired,
    /// The balancers of the cluster have seen these epochs.
    Agreed {
        /// The highest epoch of each node.
        epochs: KnownEpochs,
    },
    /// A request for the state.
    Asked {
        /// Identifies the request to reply to.
        reply: ReplyId,
    },
    /// The worker is about to hand the balancer's connections over.
    Leaving {
        /// Identifies the request to reply to after [`Effect::Leave`] has been performed.
        reply: ReplyId,
    },
}

/// An action for the balancer's actor to perform.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub enum Effect {
    /// Probe exactly these nodes.
    SetProbedNodes {
        /// A map from node id to address.
        nodes: BTreeMap<String, String>,
    },
    /// Persist this state for the next run.
    Remember {
        /// The state to persist.
        memory: Box<Memory>,
    },
    /// Use this routing for new connections.
    Route {
        /// The new routing.
        routing: Box<Routing>,
    },
    /// Close the open write connections to all nodes but this one.
    CloseWrites {
        /// The node whose connections stay open.
        but: Option<String>,
        /// Why the others are closed.
        why: String,
    },
    /// Send [`Event::EvidenceExpired`] at this time.
    ExpireAt { at: MonotonicTime },
    /// Write a line to the log (DB-42).
    Log { line: LogEvent },
    /// Reply to a status request.
    Reply {
        /// Identifies the request to reply to.
        reply: ReplyId,
        /// The balancer's current view of the database nodes.
        report: Box<Report>,
    },
    /// Save this state for the next worker.
    Leave { predecessor: Box<Predecessor> },
}

impl postroad_core::behavior::Event for Event {
    fn kind(&self) -> &'static str {
        match self {
            Self::Started => "started",
            Self::Nodes { .. } => "nodes",
            Self::Probed { .. } => "probed",
            Self::EvidenceExpired => "evidence-expired",
            Self::Agreed { .. } => "agreed",
            Self::Asked { .. } => "asked",
            Self::Leaving { .. } => "leaving",
        }
    }

    fn class(&self) -> DeliveryClass {
        match self {
            Self::Nodes { .. } => DeliveryClass::Latest { key: 0 },
            Self::Agreed { .. } => DeliveryClass::Latest { key: 1 },
            Self::Probed { .. } | Self::Asked { .. } | Self::Leaving { .. } => DeliveryClass::Request,
            Self::Started | Self::EvidenceExpired => DeliveryClass::Internal,
        }
    }
}

/// A log message.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum LogEvent {
    /// A node is healthy again.
    Restored {
        node: String,
        /// The role that it reports.
        role: Role,
        epoch: u64,
    },
    /// A node is excluded.
    Aside { node: String, why: NodeExclusion },
    /// A healthy node started rejecting the monitoring account.
    Refuses { node: String, failure: ProbeError },
    /// A node's role changed.
    Role {
        node: String,
        /// The previous role.
        from: Role,
        /// The new role.
        to: Role,
    },
    /// A node's epoch changed.
    Epoch {
        node: String,
        /// The previous epoch.
        from: u64,
        /// The new epoch.
        to: u64,
    },
    /// Writes are routed to this node from now on.
    Primary {
        /// The new primary.
        target: Target,
        /// The routing generation.
        generation: u64,
    },
    /// Writes are rejected from now on.
    NoPrimary {
        why: NoPrimary,
        /// The routing generation.
        generation: u64,
    },
    /// The list of nodes has changed.
    Nodes { nodes: Vec<String> },
}

impl LogEvent {
    /// Whether the message needs an operator's attention.
    #[must_use]
    pub const fn is_warning(&self) -> bool {
        matches!(self, Self::Aside { .. } | Self::Refuses { .. } | Self::NoPrimary { .. })
    }
}

impl fmt::Display for LogEvent {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Restored { node, role, epoch } => {
                write!(f, "node {node} is healthy: {}, database epoch {epoch}", role.as_str())
            }
            Self::Aside { node, why } => write!(f, "node {node} excluded: {why}"),
            Self::Refuses { node, failure } => {
                write!(f, "node {node} is up but cannot be monitored, and keeps its last known role: {failure}")
            }
            Self::Role { node, from, to } => write!(f, "node {node} changed from {} to {}", from.as_str(), to.as_str()),
            Self::Epoch { node, from, to } => write!(f, "node {node}: database epoch changed from {from} to {to}"),
            Self::Primary { target, generation } => {
                write!(f, "writes go to {}, database epoch {} (generation {generation})", target.node, target.epoch)
            }
            Self::NoPrimary { why, generation } => write!(f, "writes are rejected: {why} (generation {generation})"),
            Self::Nodes { nodes } => write!(f, "the nodes are {}", nodes.join(", ")),
        }
    }
}
