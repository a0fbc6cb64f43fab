//! Tracks why the current Raft term started, as far as this member observed it.

use std::sync::{Mutex, PoisonError};

use postroad_cluster::id::NodeId;
use serde::Serialize;

/// Why a term started.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize)]
pub enum TermCause {
    /// This member was not running, or has restarted since.
    Unknown,
    /// The group was created.
    Initialized,
    /// The previous leader transferred leadership.
    Transferred {
        /// The previous leader, if known.
        from: Option<NodeId>,
    },
    /// A member became a candidate because it had no leader.
    Election {
        candidate: NodeId,
        /// The previous leader, if known.
        silent: Option<NodeId>,
    },
}

/// What this member knows about the latest term.
#[derive(Debug)]
pub(crate) struct TermHistory(Mutex<TermInfo>);

#[derive(Debug)]
struct TermInfo {
    term: u64,
    cause: TermCause,
    leader: Option<NodeId>,
    /// The leader has asked this member to become a candidate.
    is_transfer_requested: bool,
}

impl TermHistory {
    pub(crate) fn new() -> Self {
        Self(Mutex::new(TermInfo { term: 0, cause: TermCause::Unknown, leader: None, is_transfer_requested: false }))
    }

    /// Records that `candidate` is requesting votes in `term`.
    pub(crate) fn candidate(&self, term: u64, candidate: NodeId, handed_over: bool) {
        self.change(|known| {
            if term > known.term {
                known.term = term;
                known.cause = if handed_over {
                    TermCause::Transferred { from: known.leader }
                } else {
                    TermCause::Election { candidate, silent: known.leader }
                };
            }
        });
    }

    /// Records that this member became a candidate in `term`.
    pub(crate) fn became_candidate(&self, term: u64, me: NodeId) {
        let mut is_transfer_requested = false;
        self.change(|known| is_transfer_requested = std::mem::take(&mut known.is_transfer_requested));
        self.candidate(term, me, is_transfer_requested);
    }

    /// Records that the leader asked this member to become a candidate.
    pub(crate) fn transfer_requested(&self) {
        self.change(|known| known.is_transfer_requested = true);
    }

    pub(crate) fn founded(&self) {
        self.change(|known| {
            if known.leader.is_none() {
                known.term = 1;
                known.cause = TermCause::Initialized;
            }
        });
    }

    pub(crate) fn leader(&self, leader: NodeId) {
        self.change(|known| known.leader = Some(leader));
    }

    pub(crate) fn cause_for(&self, term: u64) -> TermCause {
        let known = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        if known.term == term { known.cause } else { TermCause::Unknown }
    }

    fn change(&self, change: impl FnOnce(&mut TermInfo)) {
        change(&mut self.0.lock().unwrap_or_else(PoisonError::into_inner));
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_the_newest_term_has_a_cause() {
        let terms = TermHistory::new();
        terms.founded();
        assert_eq!(terms.cause_for(1), TermCause::Initialized);
        terms.leader(NodeId(1));
        terms.candidate(2, NodeId(3), false);
        terms.candidate(2, NodeId(4), true);
        assert_eq!(terms.cause_for(2), TermCause::Election { candidate: NodeId(3), silent: Some(NodeId(1)) });
        assert_eq!(terms.cause_for(1), TermCause::Unknown);
        terms.leader(NodeId(3));
        terms.candidate(3, NodeId(2), true);
        assert_eq!(terms.cause_for(3), TermCause::Transferred { from: Some(NodeId(3)) });
        terms.leader(NodeId(2));
        terms.transfer_requested();
        terms.became_candidate(4, NodeId(1));
        assert_eq!(terms.cause_for(4), TermCause::Transferred { from: Some(NodeId(2)) });
        terms.became_candidate(5, NodeId(1));
        assert_eq!(terms.cause_for(5), TermCause::Election { candidate: NodeId(1), silent: Some(NodeId(2)) });
    }
}
