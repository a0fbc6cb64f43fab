//! Restores a cluster from a backup: builds the initial state, and keeps a record of the restore.
//!
//! Nodes hold signed snapshots that are newer than the backup. Each node submits its last snapshot before it receives a
//! new one. `compare` finds the changes that the snapshot proves, and `adopt` applies those that must never be rolled
//! back.

use std::collections::BTreeMap;

use postroad_core::{
    collect::{self, Collect},
    time::WallTime,
};

pub use self::record::Restore;
use super::{Change, ClusterState, NodeRecord, capability::hooks_by_stage};
use crate::{
    address::host_and_port,
    capability::Entry,
    command::{Enrolment, IssuerRecord, implied_roles},
    id::{LinkId, Name, NodeId, PublicKeyBytes, Role, Version},
    limits::{RECOVERY_VERSION_JUMP, RESTORE_NODES_SKIPPED, RESTORE_VERSIONS_PER_SECOND},
    refusal::{Refusal, code},
};

mod adopt;
mod compare;
pub(super) mod comparison;
mod record;

impl ClusterState {
    /// The ID of the control node that restores this state at `now`. It increases with time, so that two restores of
    /// the same backup never share an ID.
    #[must_use]
    pub fn restoring_node(&self, now: WallTime) -> NodeId {
        NodeId(self.last_node.0 + RESTORE_NODES_SKIPPED + now.since(self.time).as_secs())
    }

    /// Builds a new control node's initial state from this backup. `unused_key` generates keys that no node holds.
    ///
    /// Every control node in the backup is revoked. The new node replaces the control node with the same name, or else
    /// with the same address. Any other control node with dependents leaves a record without a key, for `re-enroll`.
    ///
    /// # Errors
    /// Fails if another node has the same name or address.
    pub fn restored(
        mut self,
        now: WallTime,
        first: Enrolment,
        issuer: IssuerRecord,
        unused_key: &mut dyn FnMut() -> PublicKeyBytes,
    ) -> Result<Self, Refusal> {
        let node = self.restoring_node(now);
        let age = now.since(self.time).as_secs();
        let version = Version(self.version.0 + RECOVERY_VERSION_JUMP + age * RESTORE_VERSIONS_PER_SECOND);
        let entry = Entry { version, at: self.time.max(now) };
        let is_control = |_: &NodeId, record: &mut NodeRecord| record.roles.contains(&Role::Control);
        let lost: BTreeMap<NodeId, NodeRecord> = self.nodes.extract_if(.., is_control).collect_map();
        let predecessor = predecessor(&lost, &first);
        let hint = lost_node_hint(&lost);
        let mut restore = Restore {
            node,
            at: entry.at,
            version,
            backup: self.version,
            backup_time: self.time,
            signers: lost.keys().copied().collect_set(),
            ..Restore::default()
        };
        self.last_node = node;
        for (old, record) in lost {
            self.revoke_node(old);
            let new = if Some(old) == predecessor { node } else { NodeId(self.last_node.0 + 1) };
            let is_needed = self.replace_node(old, new, &record.name);
            if is_needed {
                restore.successors.insert(old, new);
            }
            if is_needed && new != node {
                let NodeRecord { name, roles, advertised, domain, .. } = record;
                let enrolment = Enrolment { name, public: unused_key(), advertised, domain };
                self.insert_unpromoted(new, NodeRecord::new(enrolment, roles, entry.at));
                self.last_node = new;
            }
        }
        let roles = implied_roles(&collect::set([Role::Control]));
        // The usual hints need a control node.
        self.check_new_node(&first, &roles).map_err(|refusal| match refusal.code {
            code::NAME_TAKEN | code::ADDRESS_TAKEN | code::RELAY_EXISTS => Refusal { hint, ..refusal },
            _ => refusal,
        })?;
        let what = format!("the cluster was restored by {} from a backup of {}", first.name, restore.backup);
        self.nodes.insert(node, NodeRecord::new(first, roles, entry.at));
        self.issuers = collect::map([(node, issuer)]);
        // A token may have been used or revoked since, and whoever has the backup could use it.
        self.revoke_open_tokens(entry.at);
        self.last_link = LinkId(self.last_link.0 + version.0 - restore.backup.0);
        for hooks in hooks_by_stage() {
            hooks.resume_from_backup(&mut self, entry);
        }
        self.version = version;
        self.time = entry.at;
        self.grants_issued = entry.at;
        self.restore = Some(Box::new(restore));
        self.add_to_audit(node, false, what);
        Ok(self)
    }

    /// Moves all references to a node to another node. Returns whether anything depends on the node.
    pub(super) fn replace_node(&mut self, old: NodeId, new: NodeId, name: &Name) -> bool {
        let mut is_needed = false;
        for link in self.links.values_mut() {
            if let Some(listen) = link.spec.consumers.remove(&old) {
                link.spec.consumers.insert(new, listen);
                is_needed = true;
            }
            if link.spec.target == old {
                link.spec.target = new;
                link.generation.0 += RECOVERY_VERSION_JUMP;
                is_needed = true;
            }
        }
        for hooks in hooks_by_stage() {
            is_needed |= hooks.replace_node(self, old, name, new);
        }
        is_needed
    }

    /// Records that an operator has read the findings. `seen` is their count, so that a new finding is not accepted
    /// unread.
    pub(super) fn restore_accept(&mut self, seen: u64) -> Change {
        match &mut self.restore {
            Some(restore) if !restore.is_accepted && restore.findings.len() as u64 == seen => {
                restore.is_accepted = true;
                Change::made("the report of the restore was accepted")
            }
            _ => Change::None(None),
        }
    }
}

fn lost_node_hint(lost: &BTreeMap<NodeId, NodeRecord>) -> String {
    let names: Vec<String> = lost.values().map(|record| format!("--name {}", record.name)).collect();
    format!(
        "Restore on a host that is not a node yet, either with a new name or as the replacement for a lost control \
         node: {}",
        names.join(" or ")
    )
}

/// The lost control node that a new control node replaces.
fn predecessor(lost: &BTreeMap<NodeId, NodeRecord>, new: &Enrolment) -> Option<NodeId> {
    let place = |address: Option<&str>| host_and_port("", address?).ok();
    let by_name = lost.iter().find(|(_, record)| record.name == new.name);
    let by_address =
        || lost.iter().find(|(_, record)| place(record.advertised.as_deref()) == place(new.advertised.as_deref()));
    by_name.or_else(by_address).map(|(node, _)| *node)
}
