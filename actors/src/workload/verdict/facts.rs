//! What a verdict needs of the agreed state and the reports. Nodes go by their names, and those that do not report are
//! left out, since they are lost already.

use std::collections::BTreeMap;

use postroad_api::status::workload::verdict::Reason;
use postroad_cluster::{
    failure_domain::FailureDomain,
    id::Name,
    workload::view::{Amount, Capacity},
};

pub(crate) struct Fleet {
    pub(crate) nodes: BTreeMap<String, FailureDomain>,
    /// All control nodes, whether or not they vote.
    pub(crate) control_nodes: Vec<String>,
    pub(crate) control_voters: Voters,
    /// The relays that take new connections.
    pub(crate) relays: Vec<String>,
}

impl Fleet {
    /// The name of a node's host. A node that declares none has a host of its own.
    pub(crate) fn host_name<'a>(&'a self, node: &'a str) -> &'a str {
        let declared = self.nodes.get(node).and_then(|domain| domain.host.as_ref());
        declared.map_or(node, Name::as_str)
    }
}

/// A group that decides by a majority of `all` its members, whether or not they work.
pub(crate) struct Voters {
    pub(crate) all: usize,
    pub(crate) working: Vec<String>,
}

pub(crate) struct Workload {
    /// The nodes with a healthy replica. If there is none, the nodes that are to start one.
    pub(crate) replicas: Vec<String>,
    /// Whether it has no healthy replica.
    pub(crate) awaits_start: bool,
    pub(crate) lease: Option<Lease>,
    pub(crate) succession: Succession,
    /// How long the lease, the leader or an automatic promotion waits for a lost node.
    pub(crate) waits_seconds: u64,
    /// What a replica takes of its host.
    pub(crate) need: Amount,
    /// The room of each host that reports it, apart from this workload.
    pub(crate) capacities: BTreeMap<String, Capacity>,
    /// The nodes that accept connections for it.
    pub(crate) consumers: Vec<String>,
    /// Each URL, with the nodes that serve it.
    pub(crate) urls: Vec<(String, Vec<String>)>,
}

pub(crate) struct Lease {
    /// The relays that could elect another holder.
    pub(crate) voters: Voters,
    /// The relays that renew the lease of the present holder.
    pub(crate) supporters: Voters,
}

/// How a lost replica is replaced.
pub(crate) enum Succession {
    /// Not at all, whichever other nodes are left.
    Never(Reason),
    /// Another candidate wins the lease.
    ByLease(FreeNodes),
    /// The leader places a replica. Without a leader, relays let a spare step in.
    ByPlacement {
        free: FreeNodes,
        /// Whether the leader passes over a node that has filled up.
        prefers_room: bool,
        /// An error if the cluster cannot have spares.
        spares: Result<Spares, Reason>,
    },
    /// The standby becomes the owner of the data.
    ByPromotion(Standby),
}

/// The nodes that could run a replica, and have none.
pub(crate) struct FreeNodes {
    /// In the order in which they would get one.
    pub(crate) ready: Vec<String>,
    /// Those that wait for a step of the leader, or for a snapshot.
    pub(crate) pending: Vec<String>,
}

pub(crate) struct Spares {
    /// The spares that know that they are one, in their order.
    pub(crate) nodes: Vec<String>,
    pub(crate) voters: Voters,
}

pub(crate) struct Standby {
    /// The standby, if it reports and has a copy.
    pub(crate) node: Option<String>,
    pub(crate) can_start: bool,
    /// Whether the end of the lease would prove that the owner's replica has stopped.
    pub(crate) is_lease_confirmed: bool,
    /// How many seconds of writes the leader would count as lost.
    pub(crate) loss_seconds: u64,
    /// How many an automatic promotion may lose. Without this limit, only an operator promotes.
    pub(crate) max_loss_seconds: Option<u64>,
}
