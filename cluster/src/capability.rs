//! The interface of a capability: its parts of the agreed state, of snapshots and of reports, and its rules.
//!
//! A capability depends on this file only, and not on the commands, states, snapshots or reports that list it.

use core::net::SocketAddr;
use std::collections::{BTreeMap, BTreeSet};

use postroad_core::{level::Level, time::WallTime};

use crate::{
    failure_domain::FailureDomain,
    id::{Name, NodeId, Role, Version},
    refusal::Refusal,
    setting::SettingInfo,
};

/// A capability of the cluster. Which there are is said in `capabilities.rs`.
pub trait Capability {
    /// What the cluster agrees on of it. Equal records have equal bytes, so maps are ordered.
    type Records;
    /// What a node sees of the records, in its snapshot.
    type View;
    /// What a node reports of it to the leader.
    type Report;
    /// What changes the records: an enum that only grows, since the position of each variant is its number in the log.
    type Action;

    /// Applies the action that `entry` carries. The same records and action give the same result everywhere.
    ///
    /// # Errors
    /// Why it is refused; the records are as they were then.
    fn apply(
        records: &mut Self::Records,
        entry: Entry,
        action: Self::Action,
        cluster: &dyn ClusterInfo,
    ) -> Result<Applied, Refusal>;

    /// What `node` sees of the records: all that it needs, and nothing that concerns others alone.
    fn view(records: &Self::Records, node: NodeId, cluster: &dyn ClusterInfo) -> Self::View;

    /// Whether nothing in the records contradicts anything else in the state.
    ///
    /// # Errors
    /// The first contradiction, for people.
    fn check(records: &Self::Records, cluster: &dyn ClusterInfo) -> Result<(), String>;

    /// Whether the records can do without a node, which is called `name`.
    ///
    /// # Errors
    /// What needs the node, and how to change that.
    fn check_removal(records: &Self::Records, node: NodeId, name: &Name) -> Result<(), Refusal>;
}

/// The committed entry that carries an action.
#[derive(Clone, Copy, Debug)]
pub struct Entry {
    /// The version of the state that it makes.
    pub version: Version,
    /// Its time, which never goes back.
    pub at: WallTime,
}

/// What came of an action that was not refused.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Applied {
    /// The records are already as they should be.
    Unchanged,
    /// The records were changed.
    Changed {
        /// The audit line, if there is one.
        audit: Option<String>,
    },
    /// The records were changed by something that the cluster found out itself. Such lines may fill only a share of the
    /// audit, so that they do not push out what people did.
    Found {
        /// The audit line.
        audit: String,
    },
}

impl Applied {
    /// A change with its line of the audit.
    pub(crate) const fn audited(line: String) -> Self {
        Self::Changed { audit: Some(line) }
    }
}

/// What a capability may ask of the rest of the agreed state.
pub trait ClusterInfo {
    /// The version of the state.
    fn version(&self) -> Version;

    /// Whether the cluster is at a format level. A rule that a level has changed asks this, so that control nodes of every
    /// release compute the same state.
    ///
    /// # Errors
    /// `LEVEL_TOO_LOW`.
    fn check_level(&self, needed: Level) -> Result<(), Refusal>;

    /// The name of a node; nothing if there is none.
    fn node_name(&self, node: NodeId) -> Option<&Name>;

    /// Whether there is such a node with that role.
    ///
    /// # Errors
    /// `NODE_UNKNOWN` or `ROLE_MISSING`.
    fn check_role(&self, node: NodeId, role: Role) -> Result<(), Refusal>;

    /// Whether a node accepts no connections at this address yet.
    ///
    /// # Errors
    /// `LISTEN_TAKEN`.
    fn check_listener(&self, node: NodeId, address: SocketAddr) -> Result<(), Refusal>;

    /// The port of the target of a link that people have added; nothing if no link has that name.
    fn link_port(&self, link: &Name) -> Option<u16>;

    /// Whether the node is a relay that is being drained.
    fn is_draining(&self, relay: NodeId) -> bool;

    /// Whether the node is a relay that no other node has reached yet.
    #[doc(hidden)]
    fn is_pending(&self, _relay: NodeId) -> bool {
        false
    }

    /// Whether the cluster has agreed that nodes do not reach this relay.
    #[doc(hidden)]
    fn is_unreachable(&self, _relay: NodeId) -> bool {
        false
    }

    /// Whether the leader has recorded that this relay no longer reports.
    #[doc(hidden)]
    fn is_offline(&self, _relay: NodeId) -> bool {
        false
    }

    /// Whether the node is only a record that waits for a new host. It is false below format level 4, whose rules count
    /// such a record like any node.
    #[doc(hidden)]
    fn is_vacant(&self, _node: NodeId) -> bool {
        false
    }

    /// Whether the cluster has gone on from a backup since that version.
    #[doc(hidden)]
    fn is_restored_since(&self, _version: Version) -> bool {
        false
    }

    /// Every node with its failure domain, in the order of their numbers.
    fn domains(&self) -> Vec<(NodeId, &FailureDomain)>;

    /// The value of a setting.
    fn setting(&self, known: &SettingInfo) -> u64;

    /// The hosts of the `https://` addresses of one node, or of all nodes.
    fn secure_hosts(&self, _of: Option<NodeId>) -> SecureHosts {
        SecureHosts::new()
    }

    /// The host names in the HTTP addresses of workloads and links.
    #[doc(hidden)]
    fn ingress_names(&self) -> IngressNames {
        IngressNames::new()
    }
}

/// The nodes that serve each host name, each with whether it is drained.
#[doc(hidden)]
pub type IngressNames = BTreeMap<String, BTreeMap<NodeId, bool>>;

/// The hosts of `https://` addresses, in lower case. `*` stands for every name.
pub type SecureHosts = BTreeMap<String, SecureHost>;

/// Who serves a host name with TLS.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct SecureHost {
    pub nodes: BTreeSet<NodeId>,
    pub workloads: BTreeSet<Name>,
}

/// Says what is `broken` unless the condition holds.
pub(crate) fn holds(condition: bool, broken: impl FnOnce() -> String) -> Result<(), String> {
    if condition { Ok(()) } else { Err(broken()) }
}
