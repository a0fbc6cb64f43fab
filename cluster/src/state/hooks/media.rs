//! Forced removal and restore hooks for the media table. They only report, because only an operator changes the table.

use super::{Comparison, ForcedRemoval, Hooks, Stage};
use crate::{
    capability::{Entry, SideEffect},
    id::{Name, NodeId},
    media::Media,
    sealed::Sealed,
    state::ClusterState,
};

impl Hooks for Media {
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

    fn remove_node_dependents(&self, state: &mut ClusterState, _entry: Entry, node: NodeId) -> Vec<SideEffect> {
        let record = state.nodes.get(&node).filter(|record| is_in_table(state, &record.name));
        let change =
            record.map(|record| format!("the media table names {} until you publish one without it", record.name));
        change.into_iter().map(SideEffect::minor).collect()
    }

    fn replace_node(&self, state: &mut ClusterState, _lost: NodeId, name: &Name, _successor: NodeId) -> bool {
        is_in_table(state, name)
    }

    fn resume_from_backup(&self, _state: &mut ClusterState, _entry: Entry) {}

    fn compare(&self, comparison: &mut Comparison<'_>) {
        let Comparison { state, old, .. } = *comparison;
        let table = old.media.balancer.as_ref().map(|view| &view.table);
        if table.is_some() && table != state.media.current().map(|(_, table)| table) {
            comparison.note("media balancer", &old.me.name, "had another table");
        }
    }
}

fn is_in_table(state: &ClusterState, balancer: &Name) -> bool {
    state.media.current().is_some_and(|(_, table)| table.balancers.contains(balancer))
}
