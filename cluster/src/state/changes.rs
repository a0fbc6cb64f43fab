//! Tracks which nodes' snapshots each entry may have changed, so that control nodes do not rebuild the other snapshots.

use std::collections::BTreeMap;

use super::ClusterState;
use crate::{
    capabilities::CapabilityAction,
    command::{Action, Command, Outcome},
    id::{NodeId, Role, Version},
    workload::{WorkloadAction, ingress::Ingress},
};

/// The last entries that may have changed snapshots. Each control node keeps its own, in memory only.
#[derive(Clone, Debug, Default)]
pub struct Changes {
    lease: Version,
    all_nodes: Version,
    relays: Version,
    /// Only those that are newer than `all_nodes`.
    nodes: BTreeMap<NodeId, Version>,
}

/// The latest entries that affect one node.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct LastChanges {
    /// No later entry has changed the content of its snapshot, except for [`ClusterState::workload_view`].
    pub content: Version,
    /// The last entry that has renewed or changed the leases.
    pub lease: Version,
}

/// Whose snapshots an action may change.
enum AffectedNodes {
    None,
    RelaysAnd(Vec<NodeId>),
    All,
}

fn affected_nodes(action: &Action) -> AffectedNodes {
    match action {
        Action::TokenCreate { .. }
        | Action::TokenCreateFor { .. }
        | Action::TokenRevoke { .. }
        | Action::AuditNote { .. }
        | Action::AuditKeyUse { .. }
        | Action::AuditSshUse { .. }
        | Action::AuditStalePolicy { .. }
        | Action::AuditKeysPinned { .. }
        | Action::RelayOffline { .. }
        | Action::Capability(CapabilityAction::Alert(_) | CapabilityAction::Workload(WorkloadAction::Observe { .. }))
        | Action::PolicyLeaseRenew => AffectedNodes::None,
        // Any node may respond to DNS queries for the name in an HTTP address.
        Action::LinkAdd { link, .. } if link.consumers.values().any(|text| Ingress::is_http(text)) => {
            AffectedNodes::All
        }
        Action::LinkAdd { link, .. } => {
            AffectedNodes::RelaysAnd(link.consumers.keys().copied().chain([link.target]).collect())
        }
        _ => AffectedNodes::All,
    }
}

impl Changes {
    /// The changes for a state whose history is unknown.
    #[must_use]
    pub fn unknown_until(version: Version) -> Self {
        Self { lease: version, all_nodes: version, ..Self::default() }
    }

    /// Applies a command like [`ClusterState::apply`], and records which nodes it affects.
    pub fn apply(&mut self, state: &mut ClusterState, index: u64, command: Command) -> Outcome {
        let reach = affected_nodes(&command.action);
        let renews = matches!(command.action, Action::PolicyLeaseRenew | Action::TimeReset | Action::SettingSet { .. });
        // Occasionally a renewal also reissues the grants or prunes revocations.
        let ageing = |state: &ClusterState| (state.grants_issued, state.revocations.routes.len());
        let before = state.version;
        let aged = ageing(state);
        let outcome = state.apply(index, command);
        let version = state.version;
        if version == before {
            return outcome;
        }
        if renews {
            self.lease = version;
        }
        match if aged == ageing(state) { reach } else { AffectedNodes::All } {
            AffectedNodes::None => {}
            AffectedNodes::RelaysAnd(nodes) => {
                self.relays = version;
                self.nodes.extend(nodes.into_iter().map(|node| (node, version)));
            }
            AffectedNodes::All => {
                self.all_nodes = version;
                self.nodes.clear();
            }
        }
        outcome
    }

    /// Returns the latest entries that affect `node`.
    #[must_use]
    pub fn of(&self, state: &ClusterState, node: NodeId) -> LastChanges {
        let is_relay = state.nodes.get(&node).is_some_and(|record| record.roles.contains(&Role::Relay));
        let own = self.nodes.get(&node).copied().unwrap_or(self.all_nodes);
        LastChanges { content: if is_relay { own.max(self.relays) } else { own }, lease: self.lease }
    }
}
