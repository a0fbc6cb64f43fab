//! The balancer's events, effects, and log lines.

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

/// What happens to the balancer.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub enum Event {
    /// The balancer starts.
    Started,
    /// The new list of nodes: addresses by id.
    Nodes {
        /// The list.
        nodes: BTreeMap<String, String>,
    },
    /// A probe came back.
    Probed {
        node: String,
        /// The address that the list had for it then.
        listed: String,
        /// The result.
        outcome: Box<ProbeResult>,
        /// What Patroni said of the node's leader lock, if it was asked.
        lock: Option<LeaderLock>,
    },
    /// Some evidence may have become too old.
    EvidenceExpired,
    /// The balancers of the cluster have seen these epochs.
    Agreed {
        /// The highest of each node.
        epochs: KnownEpochs,
    },
    /// A request for the state.
    Asked {
        /// Where the answer goes.
        reply: ReplyId,
    },
    /// The worker is about to hand the balancer's connections over.
    Leaving {
        /// Where the answer goes, once [`Effect::Leave`] is done.
        reply: ReplyId,
    },
}

/// What the balancer's actor is to do.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub enum Effect {
    /// Probe these nodes and no others: addresses by id.
    SetProbedNodes {
        /// The list.
        nodes: BTreeMap<String, String>,
    },
    /// Keep this on disk, for the next run.
    Remember {
        /// What is to be kept.
        memory: Box<Memory>,
    },
    /// New connections are routed by this.
    Route {
        /// The decision.
        routing: Box<Routing>,
    },
    /// Close the open write connections to all nodes but this one.
    CloseWrites {
        /// The node whose connections stay.
        but: Option<String>,
        /// Why the others are closed.
        why: String,
    },
    /// Send [`Event::EvidenceExpired`] at this time.
    ExpireAt { at: MonotonicTime },
    /// Write a line to the log (DB-42).
    Log { line: LogEvent },
    /// Answer a request for the state.
    Reply {
        /// Where the answer goes.
        reply: ReplyId,
        /// The state.
        report: Box<Report>,
    },
    /// Keep this for the next worker.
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

/// A line of the log.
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
    /// A healthy node has begun to refuse the monitoring account.
    Refuses { node: String, failure: ProbeError },
    /// A node reports another role.
    Role {
        node: String,
        /// The role before.
        from: Role,
        /// The role now.
        to: Role,
    },
    /// A node has another epoch.
    Epoch {
        node: String,
        /// The epoch before.
        from: u64,
        /// The epoch now.
        to: u64,
    },
    /// Writes are routed to this node from now on.
    Primary {
        /// The destination.
        target: Target,
        /// The generation of the choice.
        generation: u64,
    },
    /// Writes are refused from now on.
    NoPrimary {
        why: NoPrimary,
        /// The generation of the choice.
        generation: u64,
    },
    /// The list of nodes has changed.
    Nodes { nodes: Vec<String> },
}

impl LogEvent {
    /// Whether an operator should check.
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
                write!(f, "node {node} is alive and keeps its role, but cannot be watched: {failure}")
            }
            Self::Role { node, from, to } => write!(f, "node {node} was {} and is {}", from.as_str(), to.as_str()),
            Self::Epoch { node, from, to } => write!(f, "node {node}: database epoch changed from {from} to {to}"),
            Self::Primary { target, generation } => {
                write!(f, "writes go to {}, database epoch {} (generation {generation})", target.node, target.epoch)
            }
            Self::NoPrimary { why, generation } => write!(f, "writes are refused: {why} (generation {generation})"),
            Self::Nodes { nodes } => write!(f, "the nodes are {}", nodes.join(", ")),
        }
    }
}
