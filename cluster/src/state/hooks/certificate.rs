//! Forced removal hooks for certificates, which find the private keys that a node could read and replace them.

use std::collections::BTreeSet;

use super::{Comparison, ForcedRemoval, Hooks, Stage};
use crate::{
    capability::{ClusterInfo as _, Entry, SideEffect},
    certificate::Certificate,
    id::{Name, NodeId},
    printable::some,
    sealed::Sealed,
    state::ClusterState,
};

impl Hooks for Certificate {
    fn stage(&self) -> Stage {
        Stage::BeforeWorkloads
    }

    fn sealed<'a>(&self, state: &'a ClusterState) -> Vec<&'a Sealed> {
        state.certificates.sealed().collect()
    }

    fn spreads_keys(&self) -> bool {
        true
    }

    fn note_known_to(&self, state: &ClusterState, node: NodeId, known: &mut ForcedRemoval) {
        known.certificates = hosts_known_to(state, node);
    }

    fn remove_node_dependents(&self, state: &mut ClusterState, _entry: Entry, node: NodeId) -> Vec<SideEffect> {
        // Certificates whose keys the node had are reissued, under a new account if it had the account key too.
        let known = hosts_known_to(state, node);
        for (_, record) in state.certificates.hosts.iter_mut().filter(|(host, _)| known.contains(*host)) {
            record.replace_now();
        }
        if state.counts_as_control(node) {
            state.certificates.retire_account();
        }
        if !state.certificates.is_enabled || known.is_empty() {
            return Vec::new();
        }
        let text = format!("new keys and certificates are ordered for {}, where still served", some(&known));
        vec![SideEffect::minor(text)]
    }

    fn replace_node(&self, _state: &mut ClusterState, _lost: NodeId, _name: &Name, _successor: NodeId) -> bool {
        false
    }

    fn resume_from_backup(&self, _state: &mut ClusterState, _entry: Entry) {}

    fn compare(&self, _comparison: &mut Comparison<'_>) {}
}

/// The host names whose private keys a node could read.
fn hosts_known_to(state: &ClusterState, node: NodeId) -> BTreeSet<String> {
    let is_control = state.counts_as_control(node);
    let served = state.secure_hosts(Some(node));
    let mut known = BTreeSet::new();
    for (host, record) in &state.certificates.hosts {
        let Some(issued) = &record.issued else { continue };
        if is_control || served.contains_key(host) || issued.readers.contains(&node) {
            known.insert(host.clone());
        }
    }
    known
}
