//! The inputs for a survival verdict, taken from the replicated state and the reports. Nodes are identified by name.
//! Nodes that do not report are omitted, because they are already lost.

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
    /// The running relays that each node fails to reach. Nodes that reach all of them are omitted.
    pub(crate) missed: BTreeMap<String, Vec<String>>,
}

impl Fleet {
    /// Whether a node reaches a relay. A control node's relay has the same port as its control service.
    pub(crate) fn reaches(&self, node: &str, relay: &str) -> bool {
        self.missed.get(node).is_none_or(|missed| missed.iter().all(|other| other != relay))
    }

    /// The name of a node's host. A node that does not declare a host is assumed to be alone on its host.
    pub(crate) fn host_name<'a>(&'a self, node: &'a str) -> &'a str {
        let declared = self.nodes.get(node).and_then(|domain| domain.host.as_ref());
        declared.map_or(node, Name::as_str)
    }
}

/// A group that decides by majority. `all` is its total size, including members that are down.
pub(crate) struct Voters {
    pub(crate) all: usize,
    pub(crate) working: Vec<String>,
}

pub(crate) struct Workload {
    /// The nodes with a healthy replica. If there are none, the nodes that are about to start one.
    pub(crate) replicas: Vec<String>,
    /// Whether it has no healthy replica.
    pub(crate) awaits_start: bool,
    pub(crate) lease: Option<Lease>,
    pub(crate) succession: Succession,
    /// How long the lease, the leader or an automatic promotion waits for a lost node.
    pub(crate) waits_seconds: u64,
    /// The resources that a replica needs on its host.
    pub(crate) need: Amount,
    /// The capacity of each host that reports it, excluding this workload.
    pub(crate) capacities: BTreeMap<String, Capacity>,
    /// The nodes that accept connections for it.
    pub(crate) consumers: Vec<String>,
    /// Each URL, with the nodes that serve it.
    pub(crate) urls: Vec<(String, Vec<String>)>,
}

pub(crate) struct Lease {
    /// The relays that could elect another holder.
    pub(crate) voters: Voters,
    /// The relays that renew the current holder's lease.
    pub(crate) supporters: Voters,
}

/// How a lost replica is replaced.
pub(crate) enum Succession {
    /// It is never replaced, regardless of which other nodes remain.
    Never(Reason),
    /// Another candidate wins the lease.
    ByLease(FreeNodes),
    /// The leader places a replica. Without a leader, the relays activate a spare.
    ByPlacement {
        free: FreeNodes,
        /// Whether the leader skips a node that is full.
        prefers_capacity: bool,
        /// An error if the cluster cannot have spares.
        spares: Result<Spares, Reason>,
    },
    /// The standby becomes the owner of the data.
    ByPromotion(Standby),
}

/// The nodes that could run a replica, and are not running one.
pub(crate) struct FreeNodes {
    /// In the order in which they would get a replica.
    pub(crate) ready: Vec<String>,
    /// The nodes that are waiting for an action by the leader, or for a snapshot.
    pub(crate) pending: Vec<String>,
}

pub(crate) struct Spares {
    /// The spares that know about their role, in order.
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
    /// The maximum seconds of writes that an automatic promotion may lose. Without this limit, only an operator can
    /// promote.
    pub(crate) max_loss_seconds: Option<u64>,
}
