//! The state of the media agent, its relays and its balancers.

use std::collections::BTreeMap;

use postroad_cluster::{
    id::{Name, Version},
    media::{
        placement::RelayState,
        record::Arrival,
        table::Table,
        view::{BalancerReport, NamespaceLoad},
    },
};
use postroad_core::time::WallTime;
use serde::{Deserialize, Serialize};

/// What the agent knows.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct AgentStatus {
    /// The leader's time.
    pub now: WallTime,
    /// The table, if one was published.
    pub table: Option<Table>,
    /// The last versions, the newest first.
    pub versions: Vec<VersionStatus>,
    /// The table's relays.
    pub relays: Vec<RelayStatus>,
    /// The table's balancers.
    pub balancers: Vec<BalancerStatus>,
    /// The namespaces with the most subscriptions, over all balancers that report.
    pub namespaces: Vec<NamespaceLoad>,
    /// How many namespaces the bound on load keeps away from their relay.
    pub overflow: usize,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct VersionStatus {
    pub version: Version,
    /// When it was published.
    pub at: WallTime,
    pub reason: String,
    /// The balancers that have last reported it.
    pub used_by: Vec<Name>,
    /// By balancer, how long it took there; nothing for one that has not taken it. Empty if an earlier leader published it.
    pub after_ms: BTreeMap<Name, Option<u64>>,
    /// The last balancer to take it, once all have.
    pub slowest: Option<Arrival>,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct RelayStatus {
    pub name: Name,
    pub address: String,
    /// Its state; nothing while no balancer reports on it.
    pub state: Option<RelayState>,
    /// Why it is not up for all balancers.
    pub reason: Option<String>,
    /// The subscriptions of the namespaces that balancers report.
    pub subscriptions: u64,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct BalancerStatus {
    /// Its node.
    pub name: Name,
    /// How long ago it has reported to this leader.
    pub heard_ms: Option<u64>,
    /// Whether that is too long ago to say anything about the present.
    pub is_silent: bool,
    /// What it has said then, without its namespaces.
    pub report: Option<BalancerReport>,
}
