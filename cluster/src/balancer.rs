//! The database balancer, which routes each client connection to a node of a database cluster.
//!
//! | Topic | Module |
//! |---|---|
//! | Choosing the primary and the read replicas, and closing connections | [`database`] |
//! | The PROXY header, which carries the client's real address | [`proxy_header`] |
//! | The error that a client receives when no node is available | [`client_error`] |
//! | Recognizing PostgreSQL cancel requests | [`cancel`] |
//! | Balancer records, snapshot views and reports | [`view`] |
//! | Adding, changing and removing balancers | `rules` |
//! | The highest epochs of database nodes | [`epochs`] |
//! | Limits and their reasons | [`limits`] |

use std::collections::BTreeMap;

use postroad_core::collect::Collect;
use serde::{Deserialize, Serialize};

use self::view::{BalancerRecord, BalancerReport, BalancerSpec, BalancerView};
use crate::{
    capability::{Applied, Capability, ClusterInfo, Entry},
    id::{Name, NodeId, Version},
    refusal::Refusal,
};

pub mod cancel;
pub mod client_error;
pub mod database;
pub mod epochs;
pub mod limits;
pub mod proxy_header;
mod rules;
#[doc(hidden)]
pub mod stale_reads;
pub mod view;

/// Database balancers as a capability of the cluster.
#[derive(Clone, Copy, Debug)]
pub struct Balancer;

/// A change to the cluster's database balancers. This type is never written to the Raft log. The log stores these
/// changes as variants of `Action`, which predate the list of capabilities.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum BalancerAction {
    /// `Action::BalancerAdd`
    #[serde(skip)]
    Add {
        name: Name,
        /// The database nodes that it routes to, and the nodes that run it.
        spec: BalancerSpec,
    },
    /// `Action::BalancerSet`
    #[serde(skip)]
    Set {
        name: Name,
        /// The new spec, which replaces the old spec completely.
        spec: BalancerSpec,
        /// The version of the balancer that the change is based on.
        changed: Version,
    },
    /// `Action::BalancerRemove`
    #[serde(skip)]
    Remove { name: Name },
}

impl Capability for Balancer {
    type Records = BTreeMap<Name, BalancerRecord>;
    type View = BTreeMap<Name, BalancerView>;
    type Report = BTreeMap<Name, BalancerReport>;
    type Action = BalancerAction;

    fn apply(
        records: &mut Self::Records,
        entry: Entry,
        action: BalancerAction,
        cluster: &dyn ClusterInfo,
    ) -> Result<Applied, Refusal> {
        match action {
            BalancerAction::Add { name, spec } => rules::add(records, entry, name, spec, cluster),
            BalancerAction::Set { name, spec, changed } => rules::set(records, entry, &name, spec, changed, cluster),
            BalancerAction::Remove { name } => rules::remove(records, &name),
        }
    }

    /// Returns the balancers that the node runs. Other nodes do not learn the addresses of those databases.
    fn view(records: &Self::Records, node: NodeId, _cluster: &dyn ClusterInfo) -> Self::View {
        let own = records.iter().filter(|(_, record)| record.spec.on.contains(&node));
        let view = |record: &BalancerRecord| BalancerView {
            changed: record.changed,
            databases: record.spec.databases.clone(),
        };
        own.map(|(name, record)| (name.clone(), view(record))).collect_map()
    }

    fn check(records: &Self::Records, cluster: &dyn ClusterInfo) -> Result<(), String> {
        rules::check(records, cluster)
    }

    fn check_removal(records: &Self::Records, node: NodeId, name: &Name) -> Result<(), Refusal> {
        rules::check_removal(records, node, name)
    }
}
