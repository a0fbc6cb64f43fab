//! Records the highest epochs of database nodes that their balancers have observed.

use postroad_core::collect::Collect;

use super::{Change, ClusterState};
use crate::{
    balancer::{BalancerAction, database::settings::check_node_id, epochs::KnownEpochs},
    capability::Entry,
    id::{Name, NodeId},
    refusal::Refusal,
};

impl ClusterState {
    /// Whether `node` runs the balancer.
    pub(super) fn runs_balancer(&self, node: NodeId, balancer: &Name) -> bool {
        self.balancers.get(balancer).is_some_and(|record| record.spec.on.contains(&node))
    }

    /// Applies a balancer action, and drops the epochs of nodes that are no longer listed.
    pub(super) fn change_balancers(&mut self, entry: Entry, action: BalancerAction) -> Result<Change, Refusal> {
        let change = self.apply_capability(entry, action.into())?;
        let balancers = &self.balancers;
        self.database_epochs.retain(|name, epochs| {
            let listed = balancers.get(name).map(|record| &record.spec.databases);
            epochs.retain(|node, known| listed.and_then(|listed| listed.get(node)) == Some(&known.listed));
            !epochs.is_empty()
        });
        Ok(change)
    }

    /// Raises the epochs of listed nodes. Others may have left the list since they were reported.
    pub(super) fn raise_epochs(&mut self, balancer: Name, epochs: KnownEpochs) -> Change {
        let Some(record) = self.balancers.get(&balancer) else { return Change::None(None) };
        let before = self.database_epochs.get(&balancer);
        let higher_epochs: KnownEpochs = epochs
            .into_iter()
            .filter(|(node, found)| {
                let valid = found.cluster.as_ref().is_none_or(|cluster| check_node_id(cluster).is_ok());
                let listed = record.spec.databases.get(node) == Some(&found.listed);
                valid && listed && found.is_news(before.and_then(|known| known.get(node)))
            })
            .collect_map();
        if higher_epochs.is_empty() {
            return Change::None(None);
        }
        self.database_epochs.entry(balancer).or_default().extend(higher_epochs);
        Change::Made { what: None, outcome: None }
    }
}
