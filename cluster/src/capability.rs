//! The interface that each capability implements: its part of the replicated state, snapshots and reports, and its
//! rules.
//!
//! A capability depends only on this file, not on the commands, states, snapshots or reports that include it.

use core::net::SocketAddr;
use std::collections::{BTreeMap, BTreeSet};

use postroad_core::{level::Level, time::WallTime};

use crate::{
    failure_domain::FailureDomain,
    id::{Name, NodeId, Role, Version},
    refusal::Refusal,
    setting::SettingInfo,
};

/// A capability of the cluster. `capabilities.rs` lists all of them.
pub trait Capability {
    /// The capability's replicated state. Maps are ordered so that equal records encode to equal bytes.
    type Records;
    /// The part of the records that a node receives in its snapshot.
    type View;
    /// The capability's part of a node's report to the leader.
    type Report;
    /// A change to the records. The enum is append-only, because a variant's position is its number in the log.
    type Action;

    /// Applies the action that `entry` carries. The result must be deterministic.
    ///
    /// # Errors
    /// Returns the reason for rejecting the action. The records are then unchanged.
    fn apply(
        records: &mut Self::Records,
        entry: Entry,
        action: Self::Action,
        cluster: &dyn ClusterInfo,
    ) -> Result<Applied, Refusal>;

    /// Builds the view for `node`: everything that it needs, and nothing that concerns only other nodes.
    fn view(records: &Self::Records, node: NodeId, cluster: &dyn ClusterInfo) -> Self::View;

    /// Checks that the records are consistent with the rest of the state.
    ///
    /// # Errors
    /// A description of the first inconsistency.
    fn check(records: &Self::Records, cluster: &dyn ClusterInfo) -> Result<(), String>;

    /// Checks that the node called `name` can be removed.
    ///
    /// # Errors
    /// Describes what depends on the node and how to remove the dependency.
    fn check_removal(records: &Self::Records, node: NodeId, name: &Name) -> Result<(), Refusal>;
}

/// The committed entry that carries an action.
#[derive(Clone, Copy, Debug)]
pub struct Entry {
    /// The state version that the entry produces.
    pub version: Version,
    /// The entry's timestamp, which never decreases.
    pub at: WallTime,
}

/// How much a side effect of a forced node removal costs the user, worst first.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Impact {
    DataLost,
    Stopped,
    Removed,
    Minor,
}

/// A side effect of a forced node removal.
#[derive(Debug)]
pub(crate) struct SideEffect {
    pub(crate) impact: Impact,
    /// The audit log and the findings of a restore store this text, so it never changes.
    pub(crate) text: String,
}

impl SideEffect {
    pub(crate) const fn new(impact: Impact, text: String) -> Self {
        Self { impact, text }
    }

    pub(crate) const fn minor(text: String) -> Self {
        Self::new(Impact::Minor, text)
    }
}

/// The result of an accepted action.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Applied {
    /// The records were already in the requested state.
    Unchanged,
    /// The records were changed.
    Changed {
        /// The audit line, if there is one.
        audit: Option<String>,
    },
    /// The records were changed because of something that the cluster detected itself. Such lines may fill only part of
    /// the audit log, so that they do not displace operator actions.
    Found {
        /// The audit line.
        audit: String,
    },
}

impl Applied {
    /// A change with an audit line.
    pub(crate) const fn audited(line: String) -> Self {
        Self::Changed { audit: Some(line) }
    }
}

/// A capability's read-only access to the rest of the replicated state.
pub trait ClusterInfo {
    /// The version of the state.
    fn version(&self) -> Version;

    /// Checks that the cluster has reached a format level. Rules that changed with a level call this, so that control
    /// nodes of every release compute the same state.
    ///
    /// # Errors
    /// Returns `LEVEL_TOO_LOW` if the cluster's level is below `needed`.
    fn check_level(&self, needed: Level) -> Result<(), Refusal>;

    /// The name of a node, or `None` if the node does not exist.
    fn node_name(&self, node: NodeId) -> Option<&Name>;

    /// Checks that the node exists and has the role.
    ///
    /// # Errors
    /// Returns `NODE_UNKNOWN` if the node does not exist, or `ROLE_MISSING` if it does not have the role.
    fn check_role(&self, node: NodeId, role: Role) -> Result<(), Refusal>;

    /// Checks that the node does not already listen on this address.
    ///
    /// # Errors
    /// Returns `LISTEN_TAKEN` if the address is already in use on that node.
    fn check_listener(&self, node: NodeId, address: SocketAddr) -> Result<(), Refusal>;

    /// The target port of a user-defined link, or `None` if no link has that name.
    fn link_port(&self, link: &Name) -> Option<u16>;

    /// Whether the node is a relay that is being drained.
    fn is_draining(&self, relay: NodeId) -> bool;

    /// Whether the node is a relay that no other node has reached yet.
    #[doc(hidden)]
    fn is_pending(&self, _relay: NodeId) -> bool {
        false
    }

    /// Whether the cluster has agreed that nodes cannot reach this relay.
    #[doc(hidden)]
    fn is_unreachable(&self, _relay: NodeId) -> bool {
        false
    }

    /// Whether the leader has recorded that this relay stopped reporting.
    #[doc(hidden)]
    fn is_offline(&self, _relay: NodeId) -> bool {
        false
    }

    /// Whether the node is only a placeholder that waits for a new host. Always false below format level 4, where such
    /// a record counts like any other node.
    #[doc(hidden)]
    fn is_vacant(&self, _node: NodeId) -> bool {
        false
    }

    /// Whether the cluster has been restored from a backup since that version.
    #[doc(hidden)]
    fn is_restored_since(&self, _version: Version) -> bool {
        false
    }

    /// Every node and its failure domain, ordered by ID.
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

/// The nodes that serve each host name.
#[doc(hidden)]
pub type IngressNames = BTreeMap<String, BTreeMap<NodeId, NameIngress>>;

/// How one node serves a host name.
#[doc(hidden)]
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct NameIngress {
    pub is_drained: bool,
    /// Whether any of the name's addresses on this node is `https://`.
    pub is_secure: bool,
    /// Whether any of those addresses leads to a target or replica that may be on another node.
    pub needs_peers: bool,
}

/// The host names of `https://` addresses, in lowercase. `*` matches every name.
pub type SecureHosts = BTreeMap<String, SecureHost>;

/// The nodes and workloads that serve a host name over TLS.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct SecureHost {
    pub nodes: BTreeSet<NodeId>,
    pub workloads: BTreeSet<Name>,
}

/// Returns the error from `broken` unless the condition holds.
pub(crate) fn holds(condition: bool, broken: impl FnOnce() -> String) -> Result<(), String> {
    if condition { Ok(()) } else { Err(broken()) }
}
