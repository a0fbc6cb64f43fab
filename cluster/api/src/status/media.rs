//! The status of the media agent, its relays and its balancers.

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

/// The media agent's status.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct AgentStatus {
    /// The current time on the leader.
    pub now: WallTime,
    /// The table, if one was published.
    pub table: Option<Table>,
    /// The most recent versions, newest first.
    pub versions: Vec<VersionStatus>,
    /// The table's relays.
    pub relays: Vec<RelayStatus>,
    /// The table's balancers.
    pub balancers: Vec<BalancerStatus>,
    /// The namespaces with the most subscriptions across all reporting balancers.
    pub namespaces: Vec<NamespaceLoad>,
    /// The number of namespaces that the load limit keeps off their preferred relay.
    pub overflow: usize,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct VersionStatus {
    pub version: Version,
    /// When it was published.
    pub at: WallTime,
    pub reason: String,
    /// The balancers whose latest report has this version.
    pub used_by: Vec<Name>,
    /// How long the version took to reach each balancer, or `None` for a balancer that has not applied it. Empty if an
    /// earlier leader published the version.
    pub after_ms: BTreeMap<Name, Option<u64>>,
    /// The last balancer to apply the version, once all have applied it.
    pub slowest: Option<Arrival>,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct RelayStatus {
    pub name: Name,
    pub address: String,
    /// The relay's state. `None` while no balancer reports on it.
    pub state: Option<RelayState>,
    /// Why the relay is not up for all balancers.
    pub reason: Option<String>,
    /// The number of subscriptions in the namespaces that the balancers report.
    pub subscriptions: u64,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct BalancerStatus {
    /// The name of the balancer's node.
    pub name: Name,
    /// The time since it last reported to this leader.
    pub heard_ms: Option<u64>,
    /// Whether its last report is too old to reflect its current state.
    pub is_silent: bool,
    /// Its last report, without the namespaces.
    pub report: Option<BalancerReport>,
}
