//! The audit log: per-author quotas, and the lines that the code parses again later.

use core::fmt;

use super::{AuditEntry, Change, ClusterState, THE_CLUSTER};
use crate::{
    id::{Name, NodeId},
    limits::{
        AUDIT_LINES_FOUND_MAX, AUDIT_LINES_MAX, AUDIT_LINES_OF_A_NODE_MAX, AUDIT_LINES_OF_NODES_MAX, REASON_BYTES_MAX,
    },
    printable::cleaned,
    refusal::{Refusal, code},
};

/// The audit line about a node's removal, or the start of that line.
///
/// Nothing else keeps the names of removed nodes, and earlier releases stored the line as text. The wording is
/// therefore part of the format, and only this type writes and parses it.
pub(super) struct RemovalLine<'a> {
    pub(super) name: &'a Name,
    pub(super) node: NodeId,
    pub(super) is_forced: bool,
}

impl RemovalLine<'_> {
    const REMOVED: &'static str = "removed and its certificates revoked";

    /// The name of the node, if the line is about a removal.
    pub(super) fn removed_name(line: &str) -> Option<&str> {
        line.split(' ').next().filter(|_| line.contains(Self::REMOVED))
    }
}

impl fmt::Display for RemovalLine<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let how = if self.is_forced { "was forcibly " } else { "" };
        write!(f, "{} ({}) {how}{}", self.name, self.node, Self::REMOVED)
    }
}

impl ClusterState {
    /// Whether the audit still mentions a link of this name. Nothing else keeps the names of removed links.
    ///
    /// Every release writes `link NAME` in each line about a link, however the link was removed.
    #[doc(hidden)]
    pub fn has_lately_had_link(&self, name: &str) -> bool {
        self.audit.iter().any(|entry| {
            let words: Vec<&str> = entry.what.split([' ', ',', ';']).collect();
            words.windows(2).any(|pair| pair == ["link", name])
        })
    }

    pub(super) fn note(&self, by: NodeId, who: &Name, what: &str, reason: &str) -> Result<Change, Refusal> {
        for (text, name) in [(what, "the action"), (reason, "the reason")] {
            if text.is_empty() || text.len() > REASON_BYTES_MAX || text.chars().any(char::is_control) {
                let found = format!(
                    "{name} is {} bytes long; it must be a single line of 1 to {REASON_BYTES_MAX} bytes",
                    text.len()
                );
                return Err(Refusal::new(code::TEXT_INVALID, found, "Use shorter text"));
            }
        }
        let record = self.node(by)?;
        Ok(Change::made(format!("{who} by the console of {}: {what}, since {reason}", record.name)))
    }

    pub(super) fn audit_key_use(&self, by: NodeId, key: &Name, what: &str) -> Result<Change, Refusal> {
        let node = &self.node(by)?.name;
        let what = cleaned(what, REASON_BYTES_MAX);
        Ok(Change::made(format!("the deploy key {key} asks {node} to {what}")))
    }

    pub(super) fn audit_ssh_use(&self, by: NodeId, user: &str, what: &str) -> Result<Change, Refusal> {
        let user = cleaned(user, REASON_BYTES_MAX);
        let what = cleaned(what, REASON_BYTES_MAX);
        Ok(Change::made(format!("{user} has asked {} over ssh for {what}", self.node(by)?.name)))
    }

    /// Adds a line about the entry that was just applied. An author is `bounded` if it may change only itself.
    pub(super) fn add_to_audit(&mut self, author: NodeId, bounded: bool, what: String) {
        if author == THE_CLUSTER {
            self.evict_audit_line(AUDIT_LINES_FOUND_MAX, |_, by| by == THE_CLUSTER);
        } else if bounded {
            self.evict_audit_line(AUDIT_LINES_OF_A_NODE_MAX, |_, by| by == author);
            // A removed node does not count as bounded, because it may have been an operator.
            let is_bounded = |state: &Self, by| state.nodes.contains_key(&by) && !state.may_change_all(by);
            self.evict_audit_line(AUDIT_LINES_OF_NODES_MAX, is_bounded);
        }
        self.evict_audit_line(AUDIT_LINES_MAX, |_, _| true);
        self.audit.push(AuditEntry { version: self.version, at: self.time, by: author, what });
    }

    /// Removes the oldest lines of the authors that match `meant`, until they have fewer than `max`. This keeps a
    /// compromised node from displacing the lines of other authors.
    fn evict_audit_line(&mut self, max: usize, meant: impl Fn(&Self, NodeId) -> bool) {
        let mut audit = core::mem::take(&mut self.audit);
        let count = audit.iter().filter(|line| meant(self, line.by)).count();
        let mut surplus = (count + 1).saturating_sub(max);
        audit.retain(|line| {
            let should_evict = surplus > 0 && meant(self, line.by);
            surplus -= usize::from(should_evict);
            !should_evict
        });
        self.audit = audit;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn removal_audit_line_is_stable_and_recognised() {
        let name = "fra-1".parse().unwrap();
        for (is_forced, released) in [
            (false, "fra-1 (n7) removed and its certificates revoked"),
            (true, "fra-1 (n7) was forcibly removed and its certificates revoked"),
        ] {
            assert_eq!(RemovalLine { name: &name, node: NodeId(7), is_forced }.to_string(), released);
            assert_eq!(RemovalLine::removed_name(&format!("{released}; link db is removed")), Some("fra-1"));
        }
        assert_eq!(RemovalLine::removed_name("fra-1 may certify and sign"), None);
    }
}
