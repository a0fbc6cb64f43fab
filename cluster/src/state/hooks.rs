//! What each capability does when a node is removed by force, and when a cluster is backed up or restored.
//!
//! The list in `capabilities.rs` demands this trait of every capability. No method has a default, so a new capability
//! does not compile until it has answered each question. The trait stands apart from `Capability`, because its methods
//! need the whole state, and because other crates may implement that one.

use super::{ClusterState, forced::report::ForcedRemoval, restore::comparison::Comparison};
use crate::{
    capability::Entry,
    id::{Name, NodeId},
    sealed::Sealed,
};

mod alert;
mod balancer;
mod certificate;
mod health;
mod media;
mod update;
mod workload;

/// When a capability has its turn. Audit lines and findings are stored in this order, so no capability may change its
/// stage.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Stage {
    /// For a capability that has to see the workloads as they were.
    BeforeWorkloads,
    Workloads,
    AfterWorkloads,
}

pub(super) trait Hooks {
    fn stage(&self) -> Stage;

    /// Everything of the capability that is encrypted. A backup holds the key of each.
    fn sealed<'a>(&self, state: &'a ClusterState) -> Vec<&'a Sealed>;

    /// Whether an action of the capability may give more nodes the key of a certificate.
    fn spreads_keys(&self) -> bool;

    /// Adds the secrets of the capability that a node could read.
    fn note_known_to(&self, state: &ClusterState, node: NodeId, known: &mut ForcedRemoval);

    /// Ends everything that depends on a node, and returns a sentence for each change. The node is still in the state.
    fn take_node_off(&self, state: &mut ClusterState, entry: Entry, node: NodeId) -> Vec<String>;

    /// Gives what a lost control node had to its successor, and returns whether anything depends on the lost node.
    fn replace_node(&self, state: &mut ClusterState, lost: NodeId, name: &Name, successor: NodeId) -> bool;

    /// Makes the records of a backup safe to go on from, whatever the cluster did after the backup.
    fn resume_from_backup(&self, state: &mut ClusterState, entry: Entry);

    /// Notes what a node's snapshot from before a restore has, and the restored state lacks.
    fn compare(&self, comparison: &mut Comparison<'_>);
}
