//! The node state that a balancer persists to disk. After a restart, the balancer still knows every epoch and can
//! recognize a primary that rejects the monitoring account.

use core::net::SocketAddr;
use std::collections::BTreeMap;

use postroad_core::codec::Message;
use serde::{Deserialize, Serialize};

use super::evidence::{Evidence, Gaps, ProbeAnswer, Role, Sessions};

/// The persisted state of the listed nodes.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Memory {
    /// The database cluster that the nodes belong to, if the engine has a cluster identifier.
    pub cluster: Option<String>,
    /// Every node that has ever responded, by id.
    pub nodes: BTreeMap<String, NodeMemory>,
}

impl Message for Memory {
    const NAME: &'static str = "balancer's memory of its nodes";
}

/// The persisted state of one node.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct NodeMemory {
    /// The node's listed address. The same id at a different address counts as a different node.
    pub listed: String,
    /// The highest epoch that it has ever had.
    pub epoch_max: u64,
    /// The address at which the node last responded.
    pub address: SocketAddr,
    /// The role in its last response.
    pub role: Role,
    /// Whether it accepted writes in its last response.
    pub writable: bool,
    /// The epoch in its last response.
    pub epoch: u64,
}

impl NodeMemory {
    /// Returns the state to persist for a node, or `None` if the node has never responded. `is_chosen` is true if the
    /// node receives writes.
    #[must_use]
    pub fn new(listed: &str, evidence: &Evidence, is_chosen: bool) -> Option<Self> {
        let answer = evidence.answer.as_ref().map(|(_, answer)| answer).or(evidence.remembered.as_ref())?;
        let ProbeAnswer { address, role, writable, epoch, .. } = *answer;
        // Only one Galera node is stored as a primary. Otherwise they would compete for the role after a restart.
        let role = if answer.galera.is_some() && !is_chosen { Role::Secondary } else { role };
        let writable = writable && (role != Role::Secondary || answer.galera.is_none());
        Some(Self { listed: listed.to_owned(), epoch_max: evidence.epoch_max, address, role, writable, epoch })
    }

    /// Returns the evidence that a balancer for `cluster` starts with for this node.
    #[must_use]
    pub fn evidence(&self, cluster: Option<&String>) -> Evidence {
        let answer = ProbeAnswer {
            address: self.address,
            identity: None,
            server: None,
            cluster: cluster.cloned(),
            role: self.role,
            writable: self.writable,
            epoch: self.epoch,
            // Without connection counts, the node gets no reads.
            connections: 0,
            connections_max: 0,
            active: 0,
            position: None,
            replicas: Vec::new(),
            streams_as: None,
            refused: None,
            version: String::new(),
            gaps: Gaps::default(),
            galera: None,
            sessions: Sessions::default(),
        };
        Evidence { remembered: Some(answer), epoch_max: self.epoch_max, ..Evidence::default() }
    }
}
