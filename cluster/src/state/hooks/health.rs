//! Forced removal and restore hooks for health-checked servers.

use super::{Comparison, ForcedRemoval, Hooks, Stage};
use crate::{
    capability::{Entry, Impact, SideEffect},
    health::Health,
    id::{Name, NodeId},
    sealed::Sealed,
    state::ClusterState,
};

impl Hooks for Health {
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
        let servers = state.health.servers.extract_if(.., |_, server| server.spec.node == Some(node));
        servers.map(|(name, _)| SideEffect::new(Impact::Removed, format!("server {name} is removed"))).collect()
    }

    fn replace_node(&self, state: &mut ClusterState, lost: NodeId, _name: &Name, successor: NodeId) -> bool {
        let mut is_needed = false;
        for server in state.health.servers.values_mut().filter(|server| server.spec.node == Some(lost)) {
            server.spec.node = Some(successor);
            is_needed = true;
        }
        is_needed
    }

    fn resume_from_backup(&self, _state: &mut ClusterState, _entry: Entry) {}

    fn compare(&self, comparison: &mut Comparison<'_>) {
        let Comparison { state, restore, old, .. } = *comparison;
        for (name, target) in old.health.targets.iter().filter(|(_, target)| target.changed > restore.backup) {
            let verb = if state.health.servers.contains_key(name) { "was changed" } else { "was added" };
            comparison.note("server", name, &format!("{verb}, with the address {}", target.address));
        }
    }
}
