//! Forced removal and restore hooks for database balancers.

use super::{Comparison, ForcedRemoval, Hooks, Stage};
use crate::{
    balancer::Balancer,
    capability::{Entry, Impact, SideEffect},
    id::{Name, NodeId},
    sealed::Sealed,
    state::ClusterState,
};

impl Hooks for Balancer {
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

    fn remove_node_dependents(&self, state: &mut ClusterState, entry: Entry, node: NodeId) -> Vec<SideEffect> {
        let mut changes = Vec::new();
        for (name, balancer) in &mut state.balancers {
            if balancer.spec.on.remove(&node) {
                balancer.changed = entry.version;
                changes.push(if balancer.spec.on.is_empty() {
                    SideEffect::new(Impact::Removed, format!("balancer {name} is removed"))
                } else {
                    SideEffect::minor(format!("balancer {name} runs on one node less"))
                });
            }
        }
        state.balancers.retain(|_, balancer| !balancer.spec.on.is_empty());
        state.database_epochs.retain(|name, _| state.balancers.contains_key(name));
        changes
    }

    fn replace_node(&self, state: &mut ClusterState, lost: NodeId, _name: &Name, successor: NodeId) -> bool {
        let mut is_needed = false;
        for balancer in state.balancers.values_mut() {
            if balancer.spec.on.remove(&lost) {
                balancer.spec.on.insert(successor);
                is_needed = true;
            }
        }
        is_needed
    }

    fn resume_from_backup(&self, _state: &mut ClusterState, _entry: Entry) {}

    fn compare(&self, comparison: &mut Comparison<'_>) {
        let Comparison { state, restore, old, .. } = *comparison;
        comparison.found.database_epochs.clone_from(&old.database_epochs);
        for (name, view) in old.balancers.iter().filter(|(_, view)| view.changed > restore.backup) {
            let verb = if state.balancers.contains_key(name) { "was changed" } else { "was added" };
            let to: Vec<String> = view.databases.iter().map(|(id, address)| format!("--to {id}={address}")).collect();
            comparison.note("balancer", name, &format!("{verb}: --on {} {}", old.me.name, to.join(" ")));
        }
        for (name, record) in state.balancers.iter().filter(|(_, record)| record.changed <= restore.backup) {
            if record.spec.on.contains(&comparison.found.node) && !old.balancers.contains_key(name) {
                comparison.note("balancer", name, &format!("no longer ran on {}, and runs there again", old.me.name));
            }
        }
    }
}
