//! The restore hook for updates, which discards any update that was in progress at the time of the backup.

use super::{Comparison, ForcedRemoval, Hooks, Stage};
use crate::{
    capability::{Entry, SideEffect},
    id::{Name, NodeId},
    sealed::Sealed,
    state::ClusterState,
    update::Update,
};

impl Hooks for Update {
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

    fn resume_from_backup(&self, state: &mut ClusterState, _entry: Entry) {
        // An update run in the backup no longer matches the releases that the nodes are running.
        for (relay, began) in core::mem::take(&mut state.updates).drains() {
            state.nodes.entry(relay).and_modify(|record| _ = record.drain.take_if(|drain| drain.version == began));
        }
    }

    fn compare(&self, _comparison: &mut Comparison<'_>) {}
}
