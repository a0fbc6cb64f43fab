//! Per-capability hooks for forced node removal, backup and restore.
//!
//! The list in `capabilities.rs` requires this trait of every capability. No method has a default, so a new capability
//! does not compile until it handles each case. The trait is separate from `Capability` because its methods need the
//! whole state, and because other crates may implement `Capability`.

use super::{ClusterState, forced::report::ForcedRemoval, restore::comparison::Comparison};
use crate::{
    capability::{Entry, SideEffect},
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

/// The stage at which a capability's hooks run. Audit lines and findings are stored in this order, so no capability may
/// change its stage.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Stage {
    /// For a capability that has to see the workloads as they were.
    BeforeWorkloads,
    Workloads,
    AfterWorkloads,
}

pub(super) trait Hooks {
    fn stage(&self) -> Stage;

    /// The capability's encrypted values. A backup holds their keys.
    fn sealed<'a>(&self, state: &'a ClusterState) -> Vec<&'a Sealed>;

    /// Whether an action of the capability may give more nodes the key of a certificate.
    fn spreads_keys(&self) -> bool;

    /// Adds the secrets of the capability that a node could read.
    fn note_known_to(&self, state: &ClusterState, node: NodeId, known: &mut ForcedRemoval);

    /// Removes everything that depends on a node, and returns the side effects. The node is still in the state.
    fn remove_node_dependents(&self, state: &mut ClusterState, entry: Entry, node: NodeId) -> Vec<SideEffect>;

    /// Transfers a lost control node's assignments to its successor. Returns whether anything depends on the lost node.
    fn replace_node(&self, state: &mut ClusterState, lost: NodeId, name: &Name, successor: NodeId) -> bool;

    /// Makes the records from a backup safe to resume from, regardless of what the cluster did after the backup.
    fn resume_from_backup(&self, state: &mut ClusterState, entry: Entry);

    /// Records what a node's pre-restore snapshot contains that the restored state is missing.
    fn compare(&self, comparison: &mut Comparison<'_>);
}
