//! Forced removal of a node whose host was stolen or lost. Nothing that depends on the node can block it.

use postroad_core::{
    collect::{Collect, StableSort as _},
    time::WallTime,
};

pub use self::report::ForcedRemoval;
use super::{Change, ClusterState, audit::RemovalLine, capability::hooks_by_stage, former_control};
use crate::{
    capability::{Entry, Impact, SideEffect},
    id::{Generation, LinkId, Name, NodeId, Version},
    printable::{cleaned, some},
    refusal::Refusal,
    relays::revocation::Revocation,
    workload::removal,
};

pub(super) mod report;

/// The maximum length of an audit line. The bound on the state's size relies on it.
const AUDIT_LINE_CHARS_MAX: usize = 500;

impl ClusterState {
    /// What removing a node by force would do now.
    #[must_use]
    pub fn forced_removal(&self, node: NodeId) -> ForcedRemoval {
        let entry = Entry { version: Version(self.version.0 + 1), at: self.time };
        // What the host could read is the same at every level, so it is computed at a level that records former control
        // nodes. The changes depend on the cluster's actual level.
        let mut newest = self.clone();
        newest.level = self.level.max(former_control::LEVEL);
        let mut effects = self.clone().remove_with_dependants(entry, node);
        effects.stable_sort_by_key(|effect| effect.impact);
        ForcedRemoval { changes: effects.into_iter().map(|effect| effect.text).collect(), ..newest.known_to(node) }
    }

    fn known_to(&self, node: NodeId) -> ForcedRemoval {
        let mut found = ForcedRemoval::default();
        for hooks in hooks_by_stage() {
            hooks.note_known_to(self, node, &mut found);
        }
        let ends =
            self.links.values().filter(|link| link.spec.target == node || link.spec.consumers.contains_key(&node));
        found.links = ends.map(|link| link.name.clone()).collect_set();
        found
    }

    pub(super) fn node_remove_forced(&mut self, entry: Entry, node: NodeId) -> Result<Change, Refusal> {
        let name = self.node(node)?.name.clone();
        self.check_not_last(node)?;
        let secrets = self.known_to(node).secrets;
        let mut parts = vec![RemovalLine { name: &name, node, is_forced: true }.to_string()];
        if !secrets.is_empty() {
            let names: Vec<&str> = secrets.iter().map(Name::as_str).collect();
            parts.push(format!("secrets that it could read ({}): {}", names.len(), names.join(", ")));
        }
        parts.extend(self.remove_with_dependants(entry, node).into_iter().map(|effect| effect.text));
        Ok(Change::made(cleaned(&parts.join("; "), AUDIT_LINE_CHARS_MAX)))
    }

    /// Removes and revokes a node, and returns the side effects. The audit log stores them in this order.
    pub(super) fn remove_with_dependants(&mut self, entry: Entry, node: NodeId) -> Vec<SideEffect> {
        let was_control = self.counts_as_control(node);
        let mut changes = self.remove_from_links(entry, node);
        for hooks in hooks_by_stage() {
            changes.append(&mut hooks.remove_node_dependents(self, entry, node));
        }
        self.nodes.remove(&node);
        self.issuers.remove(&node);
        // A control node's log holds the verifier of each token, which is enough to join with it.
        if was_control && self.revoke_open_tokens(entry.at) {
            changes.push(SideEffect::minor("all unused tokens are revoked".to_owned()));
        }
        self.revoke_node(node);
        self.revocations.revoke_node(node, entry.version, entry.at);
        changes
    }

    /// The routes of other consumers keep their generation, so their flows continue.
    fn remove_from_links(&mut self, entry: Entry, node: NodeId) -> Vec<SideEffect> {
        let mut changes = Vec::new();
        let mut unusable_links = Vec::new();
        let end = |node: NodeId, address: &str| {
            format!("{}={address}", self.nodes.get(&node).map_or("?", |record| record.name.as_str()))
        };
        for (link, record) in &mut self.links {
            let name = &record.name;
            let spec = &mut record.spec;
            let listen = spec.consumers.remove(&node);
            if spec.target == node || spec.consumers.is_empty() {
                let others = spec.consumers.iter().map(|(consumer, listen)| end(*consumer, listen));
                let from = some(listen.iter().map(|listen| end(node, listen)).chain(others));
                let to = end(spec.target, &spec.target_address);
                changes.push(SideEffect::new(Impact::Removed, format!("link {name} from {from} to {to} is removed")));
                unusable_links.push(*link);
            } else if listen.is_some() {
                changes.push(SideEffect::minor(format!("link {name} has one consumer less")));
            }
        }
        for link in unusable_links {
            self.drop_link(entry, link);
        }
        changes
    }

    /// Removes a link even if containers use it, and returns its name.
    pub(super) fn drop_link(&mut self, entry: Entry, link: LinkId) -> Option<Name> {
        let name = self.links.remove(&link)?.name;
        removal::forget_link(&mut self.workloads, entry, &name);
        let revocation = Revocation { below_generation: Generation(u64::MAX), version: entry.version, at: entry.at };
        self.revocations.revoke(link, revocation);
        Some(name)
    }

    /// Revokes the credentials that lost control nodes could abuse and that are easy to replace: unused tokens and the
    /// ACME account key. This is not a log entry. It is used when a control node continues alone.
    #[doc(hidden)]
    pub fn distrust_lost_controls(&mut self, now: WallTime) {
        self.revoke_open_tokens(now);
        self.certificates.retire_account();
    }

    /// Revokes all unused tokens. Returns whether there were any.
    pub(super) fn revoke_open_tokens(&mut self, now: WallTime) -> bool {
        let mut has_revoked = false;
        for token in self.tokens.values_mut().filter(|token| token.is_open(now)) {
            token.revoked = Some(now);
            has_revoked = true;
        }
        has_revoked
    }
}
