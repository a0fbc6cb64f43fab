//! The database balancer: to which node of a database cluster each connection is routed.
//!
//! | what | where |
//! |---|---|
//! | which node is the primary, which ones take reads, what is closed | [`database`] |
//! | the client's real address, as the proxy in front reports it | [`proxy_header`] |
//! | the error that a client gets when no node is available | [`client_error`] |
//! | how a PostgreSQL client's request to cancel a query is recognized | [`cancel`] |
//! | what the cluster agrees on, and what its nodes see and report of that | [`view`] |
//! | how that changes | `rules` |
//! | the highest epochs of database nodes | [`epochs`] |
//! | every bound of it and its reason | [`limits`] |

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

/// What changes the cluster's database balancers. The log never holds this type: it has variants of `Action` for these
/// changes, which are older than the list of capabilities.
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
        /// What it becomes, as a whole.
        spec: BalancerSpec,
        /// The version of it that the proposer changed.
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

    /// The balancers that the node runs. No other node learns the addresses of their databases.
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
