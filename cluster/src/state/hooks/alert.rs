//! Removal and restore hooks for alerts. They do nothing, because alerts have no keys and nothing that must change.

use super::{Comparison, ForcedRemoval, Hooks, Stage};
use crate::{
    alert::Alert,
    capability::{Entry, SideEffect},
    id::{Name, NodeId},
    sealed::Sealed,
    state::ClusterState,
};

impl Hooks for Alert {
    fn stage(&self) -> Stage {
        Stage::AfterWorkloads
    }

    fn sealed<'a>(&self, _state: &'a ClusterState) -> Vec<&'a Sealed> {
        Vec::new()
    }

    fn spreads_keys(&self) -> bool {
        false
    }

    fn note_known_to(&self, _state: &ClusterState, _node: NodeId, _known: &mut ForcedRemoval) {}

    fn remove_node_dependents(&self, _state: &mut ClusterState, _entry: Entry, _node: NodeId) -> Vec<SideEffect> {
        Vec::new()
    }

    fn replace_node(&self, _state: &mut ClusterState, _lost: NodeId, _name: &Name, _successor: NodeId) -> bool {
        false
    }

    fn resume_from_backup(&self, _state: &mut ClusterState, _entry: Entry) {}

    fn compare(&self, _comparison: &mut Comparison<'_>) {}
}
