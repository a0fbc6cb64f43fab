//! Identifies former control nodes. Such a host has had every secret, key and token, regardless of its current role.

use postroad_core::level::Level;

use super::ClusterState;
use crate::id::{NodeId, Role};

/// The format level from which log entries treat former control nodes differently from other nodes.
pub(super) const LEVEL: Level = Level(4);

impl ClusterState {
    /// Whether a forced removal treats the node as a control node.
    pub(super) fn counts_as_control(&self, node: NodeId) -> bool {
        self.issuers.contains_key(&node) || (self.level >= LEVEL && self.is_former_control(node))
    }

    /// Whether the node may not sign, but its host may once have had the state of a control node.
    #[doc(hidden)]
    #[must_use]
    pub fn is_former_control(&self, node: NodeId) -> bool {
        let Some(record) = self.nodes.get(&node) else { return false };
        if self.issuers.contains_key(&node) {
            return false;
        }
        let is_founder = node == NodeId(1) || self.restore.as_ref().is_some_and(|restore| restore.node == node);
        let may_have_signed = record.roles.contains(&Role::Control) && !record.awaits_promotion;
        if record.was_demoted || is_founder || may_have_signed || self.awaits_host(node) {
            return true;
        }
        // Below level 4, demotions were not recorded, so the only evidence is the promotion in the audit log.
        let promotion = format!("{} may certify and sign", record.name);
        self.audit.iter().any(|line| line.what == promotion && line.at >= record.joined)
    }
}
