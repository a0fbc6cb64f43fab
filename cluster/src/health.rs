//! Mesh health: every node probes servers as their clients would, and a vote says which of them are reachable.
//!
//! | what | where |
//! |---|---|
//! | servers as the cluster has agreed on them, with their verdicts | [`server`] |
//! | how they change | `rules` |
//! | which nodes probe which servers | [`sample`] |
//! | what a node sees and reports | [`view`] |
//! | when a node probes, and what came of it | [`prober`] |
//! | what the leader makes of all reports, by the rule of [`crate::vote`] | [`judge`] |
//! | which servers of a route clients get | [`route`] |
//! | which addresses DNS gives out for them | `dns` |
//! | which ingress nodes the names of workloads and links lead to | `ingress` |
//! | every bound of it and its reason | [`limits`] |

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};

use self::{
    server::{HealthRecords, Judged, ServerSpec},
    view::{HealthReport, HealthView},
};
pub use crate::deprecated::in_health::*;
use crate::{
    capability::{Applied, Capability, ClusterInfo, Entry},
    id::{Name, NodeId, Version},
    refusal::Refusal,
};

#[doc(hidden)]
pub mod dns;
#[doc(hidden)]
pub mod ingress;
pub mod judge;
pub mod limits;
pub mod prober;
pub mod route;
mod rules;
pub mod sample;
pub mod server;
pub mod view;

/// Mesh health as a capability of the cluster.
#[derive(Clone, Copy, Debug)]
pub struct Health;

/// What changes the servers.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum HealthAction {
    /// Adds a server.
    Add { name: Name, spec: Box<ServerSpec> },
    /// Changes a server.
    Set {
        name: Name,
        /// What it becomes, as a whole.
        spec: Box<ServerSpec>,
        /// The version of it that the proposer changed.
        changed: Version,
    },
    /// Removes a server.
    Remove { name: Name },
    /// The vote has another result for these servers; proposed by the leader.
    Judge { results: BTreeMap<Name, Judged> },
    /// The leader has found this of the nodes that have a part in DNS.
    #[doc(hidden)]
    Ingress { nodes: ingress::DnsNodes },
}

impl Capability for Health {
    type Records = HealthRecords;
    type View = HealthView;
    type Report = HealthReport;
    type Action = HealthAction;

    fn apply(
        records: &mut HealthRecords,
        entry: Entry,
        action: HealthAction,
        cluster: &dyn ClusterInfo,
    ) -> Result<Applied, Refusal> {
        match action {
            HealthAction::Add { name, spec } => rules::add(records, entry, name, *spec, cluster),
            HealthAction::Set { name, spec, changed } => rules::set(records, entry, &name, *spec, changed, cluster),
            HealthAction::Remove { name } => rules::remove(records, &name),
            HealthAction::Judge { results } => Ok(rules::judge(records, entry, results)),
            HealthAction::Ingress { nodes } => Ok(ingress::replace(&mut records.ingress, nodes, cluster)),
        }
    }

    /// What the node probes, and the routes: clients may ask any node for them.
    fn view(records: &HealthRecords, node: NodeId, cluster: &dyn ClusterInfo) -> HealthView {
        view::view(records, node, cluster)
    }

    fn check(records: &HealthRecords, cluster: &dyn ClusterInfo) -> Result<(), String> {
        rules::check(records, cluster)
    }

    fn check_removal(records: &HealthRecords, node: NodeId, name: &Name) -> Result<(), Refusal> {
        rules::check_removal(records, node, name)
    }
}
