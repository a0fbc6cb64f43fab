//! Distributed health checks. Nodes probe servers in the same way as clients would, and a vote decides which servers
//! are reachable.
//!
//! | Topic | Module |
//! |---|---|
//! | Server records and their verdicts | [`server`] |
//! | Adding, changing, removing and judging servers | `rules` |
//! | Which nodes probe which servers | [`sample`] |
//! | A node's view and report | [`view`] |
//! | Scheduling probes and tracking their results | [`prober`] |
//! | The leader's evaluation of the reports, using [`crate::vote`] | [`judge`] |
//! | The servers that clients get for a route | [`route`] |
//! | The DNS records of routes | `dns` |
//! | DNS failover for the host names of workloads and links | `ingress` |
//! | Limits and their reasons | [`limits`] |

use std::collections::BTreeMap;

use postroad_core::level::Level;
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

/// A change to the health-checked servers.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum HealthAction {
    /// Adds a server.
    Add { name: Name, spec: Box<ServerSpec> },
    /// Changes a server.
    Set {
        name: Name,
        /// The new spec, which replaces the old spec completely.
        spec: Box<ServerSpec>,
        /// The version of the server that the change is based on.
        changed: Version,
    },
    /// Removes a server.
    Remove { name: Name },
    /// Records new vote results for these servers. The leader proposes it.
    Judge { results: BTreeMap<Name, Judged> },
    /// Records the leader's findings about the nodes that are involved in DNS.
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
            HealthAction::Judge { results } => {
                Ok(rules::judge(records, entry, results, cluster.check_level(Level(5)).is_ok()))
            }
            HealthAction::Ingress { nodes } => Ok(ingress::replace(&mut records.ingress, nodes, cluster)),
        }
    }

    /// Returns the servers that the node probes. It also includes all routes, because clients may ask any node for
    /// them.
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
