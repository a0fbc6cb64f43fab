//! Which nodes have been control nodes. Such a host has had every secret, key and token, whatever its role is now.
//!
//! The audit is the record of that, so the wording of the lines that are recognised here is part of the format.

use postroad_core::level::Level;

use super::ClusterState;
use crate::{
    id::{NodeId, Role, Version},
    limits::AUDIT_LINES_MAX,
};

/// The level from which entries of the log tell a former control node from other nodes.
pub(super) const LEVEL: Level = Level(4);

/// How the line about a demotion begins. The node's number and a colon follow.
const DEMOTION: &str = "former control node n";

/// The most lines about demotions that outlast newer lines. They must leave the audit room for everything else.
const DEMOTIONS_KEPT_MAX: usize = AUDIT_LINES_MAX / 10;

/// The audit's line about a change of role that ends a node's time as a control node.
pub(super) fn demotion_line(node: NodeId, change: &str) -> String {
    format!("{DEMOTION}{}: {change}", node.0)
}

fn demoted_node(line: &str) -> Option<NodeId> {
    let (number, _) = line.strip_prefix(DEMOTION)?.split_once(':')?;
    number.parse().ok().map(NodeId)
}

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
        if is_founder || may_have_signed || self.awaits_host(node) {
            return true;
        }
        // Below level 4 a demotion reads like any change of role, and only the earlier promotion gives it away.
        let promotion = format!("{} may certify and sign", record.name);
        self.audit
            .iter()
            .any(|line| demoted_node(&line.what) == Some(node) || (line.what == promotion && line.at >= record.joined))
    }

    /// The versions of the audit's lines that must stay, because they say that a member has been a control node.
    pub(super) fn demotions_to_keep(&self) -> Vec<Version> {
        if self.level < LEVEL {
            return Vec::new();
        }
        let newest_first = self.audit.iter().rev();
        newest_first
            .filter(|line| demoted_node(&line.what).is_some_and(|node| self.nodes.contains_key(&node)))
            .map(|line| line.version)
            .take(DEMOTIONS_KEPT_MAX)
            .collect()
    }
}
