//! Re-enrollment: a node gets a new key, and keeps its name, links and workloads (RP-52).
//!
//! It also keeps its ID, unless it is a promoted control node. Such a node's certificate is valid regardless of the
//! recorded key, and its Raft votes are tied to its disk. Its ID is therefore revoked and replaced with a new ID.

use super::{Change, ClusterState, PROMOTE_ANOTHER, TokenHolder, TokenRecord, TokenUse};
use crate::{
    capability::Entry,
    command::{Enrolment, Outcome, VerifierBytes},
    id::{NodeId, PublicKeyBytes, TokenId, Version},
    refusal::{Refusal, code},
    workload::removal,
};
use postroad_core::{level::Level, time::WallTime};

/// The prefix of the placeholder key in a record that waits for a host. Nobody has the private key for a public key
/// made of text.
const NO_HOST: &[u8; 24] = b"it waits for a new host:";

impl ClusterState {
    /// Rejects a control node that cannot be re-enrolled.
    ///
    /// # Errors
    /// Returns `NODE_UNKNOWN` if the node does not exist. Returns `REENROLL_CONTROL` for the only control node, and for
    /// any control node below format level 3.
    pub fn check_reenrolment(&self, node: NodeId) -> Result<(), Refusal> {
        let name = &self.node(node)?.name;
        if !self.issuers.contains_key(&node) {
            return Ok(());
        }
        if self.issuers.len() == 1 {
            let message = format!("{name} is the only control node, so there is no other control node to re-enroll it");
            return Err(Refusal::new(code::REENROLL_CONTROL, message, PROMOTE_ANOTHER));
        }
        if self.level < Level(3) {
            return Err(Refusal::new(
                code::REENROLL_CONTROL,
                format!("{name} is a control node, and re-enrolling a control node requires format level 3 or higher"),
                format!(
                    "Start its node if you can. If its host is lost, remove the node with its links and any data \
                     that only it has, then add it again: postroad node remove {name} --force"
                ),
            ));
        }
        Ok(())
    }

    /// Whether the node is a placeholder for a lost node that no new host has taken over yet.
    #[doc(hidden)]
    #[must_use]
    pub fn awaits_host(&self, node: NodeId) -> bool {
        let is_left_by_restore = self.restore.as_ref().is_some_and(|restore| restore.awaits_host(node));
        self.nodes.get(&node).is_some_and(|record| is_left_by_restore || record.public.starts_with(NO_HOST))
    }

    /// Revokes a lost control node, and keeps what depends on it for the host that is re-enrolled in its place. This is
    /// not a log entry. It is used by a control node that continues alone and stores its complete state.
    #[doc(hidden)]
    pub fn leave_behind(&mut self, by: NodeId, index: u64, at: WallTime, lost: NodeId) {
        let Ok(name) = self.check_not_last(lost).and_then(|()| Ok(self.node(lost)?.name.clone())) else { return };
        let entry = Entry { version: Version(index), at: self.time.max(at) };
        let successor = self.replace_with_placeholder(entry, lost);
        self.version = entry.version;
        self.time = entry.at;
        self.add_to_audit(by, false, format!("{name} ({lost}) is revoked, and waits for a host as {successor}"));
    }

    /// Revokes a node, and returns the ID of the placeholder that waits for a new host.
    pub(super) fn replace_with_placeholder(&mut self, entry: Entry, lost: NodeId) -> NodeId {
        let mut public = PublicKeyBytes::default();
        let (words, number) = public.split_at_mut(NO_HOST.len());
        words.copy_from_slice(NO_HOST);
        number.copy_from_slice(&lost.0.to_le_bytes());
        self.transfer_to_successor(entry, lost, public)
    }

    /// The ID of the lost node that a placeholder replaces.
    pub(super) fn predecessor(&self, node: NodeId) -> Option<NodeId> {
        if let Some(number) = self.nodes.get(&node)?.public.strip_prefix(NO_HOST) {
            return Some(NodeId(u64::from_le_bytes(number.try_into().ok()?)));
        }
        let successors = &self.restore.as_ref()?.successors;
        successors.iter().find(|(_, successor)| **successor == node).map(|(lost, _)| *lost)
    }

    /// Revokes a node, and transfers its record and all references to a new, unpromoted ID.
    fn transfer_to_successor(&mut self, entry: Entry, old: NodeId, public: PublicKeyBytes) -> NodeId {
        let new = NodeId(self.last_node.0 + 1);
        let Some(mut record) = self.nodes.remove(&old) else { return old };
        self.last_node = new;
        if self.workloads.drained.contains(&old) {
            self.workloads.drained.insert(new);
        }
        self.replace_node(old, new, &record.name);
        // No spec refers to the old ID anymore, so this only removes it from the leases.
        removal::remove_node(&mut self.workloads, entry, old);
        self.issuers.remove(&old);
        self.revoke_node(old);
        record.public = public;
        record.make_pending();
        self.insert_unpromoted(new, record);
        new
    }

    pub(super) fn token_create_again(
        &mut self,
        now: WallTime,
        (token, verifier): (TokenId, VerifierBytes),
        expires: WallTime,
        node: NodeId,
        host: Option<String>,
    ) -> Result<Change, Refusal> {
        self.check_reenrolment(node)?;
        let roles = self.node(node)?.roles.clone();
        let record = TokenRecord { verifier, roles, expires, holder: TokenHolder::Again { node, host }, revoked: None };
        let change = self.token_create(now, token, record)?;
        // Only the newest command can replace the key.
        for (_, earlier) in self.tokens.iter_mut().filter(|(other, record)| **other != token && record.is_open(now)) {
            if matches!(earlier.holder, TokenHolder::Again { node: of, .. } if of == node) {
                earlier.revoked = Some(now);
            }
        }
        Ok(change)
    }

    /// Redeems a re-enrollment token that is known to be valid.
    pub(super) fn reenrol(
        &mut self,
        entry: Entry,
        token: TokenId,
        node: NodeId,
        enrolment: &Enrolment,
    ) -> Result<Change, Refusal> {
        self.check_reenrolment(node)?;
        let name = self.node(node)?.name.clone();
        let public = enrolment.public;
        if name != enrolment.name {
            return Err(Refusal::new(
                code::TOKEN_OTHER_NAME,
                format!("this token re-enrolls {name} and cannot be used by {}", enrolment.name),
                format!("Create a token for this node: postroad node re-enroll {}", enrolment.name),
            ));
        }
        self.check_key_free(&public)?;
        let node =
            if self.issuers.contains_key(&node) { self.transfer_to_successor(entry, node, public) } else { node };
        let record = self.node_mut(node)?;
        record.public = public;
        let roles = record.roles.clone();
        removal::raise_epochs_of(&mut self.workloads, entry, node);
        if let Some(restore) = &mut self.restore {
            restore.keys.insert(node, entry.version);
        }
        let used = TokenHolder::Used(TokenUse { node, public, at: entry.at });
        self.tokens.entry(token).and_modify(|record| record.holder = used);
        let what = format!("{name} ({node}) re-enrolled with a new key by {token}");
        Ok(Change::Made { what: Some(what), outcome: Some(Outcome::Enrolled { node, roles }) })
    }
}
