//! Checks Raft's safety: each term has one leader, committed entries are never lost or changed, members have equal
//! state at equal indexes, and votes are durable.

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::{Arc, Mutex, MutexGuard, PoisonError},
};

use postroad_cluster::{
    id::{NodeId, TokenId},
    invariant,
};
use postroad_raft::{AppliedEntry, Observer};
use tokio::sync::mpsc;

use super::{Check, CheckInput, Findings};
use crate::{event_log::EventLog, world::is_control};

const CHECK: &str = "raft";

#[derive(Default)]
struct Observed {
    /// The term and hash of every entry that any member applied.
    entries: BTreeMap<u64, (u64, u64)>,
    /// The hash of the state after every index.
    states: BTreeMap<u64, u64>,
    leaders: BTreeMap<u64, NodeId>,
    /// The newest vote that each member has acknowledged: term and candidate.
    votes: BTreeMap<NodeId, (u64, NodeId)>,
    acknowledged: BTreeSet<TokenId>,
}

/// Observes every member of the control plane.
pub struct RaftCheck {
    findings: Findings,
    log: EventLog,
    seen: Mutex<Observed>,
    voted: mpsc::UnboundedSender<NodeId>,
}

impl RaftCheck {
    /// Creates the check, and a channel that receives a member's ID whenever it votes.
    #[must_use]
    pub fn new(findings: Findings, log: EventLog) -> (Arc<Self>, mpsc::UnboundedReceiver<NodeId>) {
        let (voted, votes) = mpsc::unbounded_channel();
        (Arc::new(Self { findings, log, seen: Mutex::default(), voted }), votes)
    }

    fn seen(&self) -> MutexGuard<'_, Observed> {
        self.seen.lock().unwrap_or_else(PoisonError::into_inner)
    }

    fn wrong(&self, what: String) {
        self.findings.add(CHECK, what);
    }

    /// Records that the creation of a token was acknowledged to its client.
    pub fn acknowledged(&self, token: TokenId) {
        self.seen().acknowledged.insert(token);
    }

    /// How many commands were acknowledged.
    #[must_use]
    pub fn acknowledgements(&self) -> usize {
        self.seen().acknowledged.len()
    }

    fn state_at(&self, node: NodeId, entry: &AppliedEntry) {
        let known = *self.seen().states.entry(entry.index).or_insert(entry.state_hash);
        if known != entry.state_hash {
            self.wrong(format!("{node} and another member have different states after entry {}", entry.index));
        }
    }
}

impl Check for Arc<RaftCheck> {
    /// Verifies that each member has every entry that was ever committed.
    fn end(&mut self, input: &CheckInput<'_>) {
        let seen = self.seen();
        let newest = seen.entries.last_key_value().map(|(index, _)| *index);
        let mut wrong = Vec::new();
        for host in input.world.hosts.iter().enumerate().filter(|(index, _)| is_control(*index)).map(|(_, host)| host) {
            let Some(consensus) = host.node.as_ref().and_then(|node| node.control().consensus.as_ref()) else {
                wrong.push(format!("{} is not running", host.name));
                continue;
            };
            let applied = consensus.status().applied;
            if applied < newest {
                wrong.push(format!("{} has applied up to {applied:?}, another member up to {newest:?}", host.name));
            }
            let state = consensus.state();
            if let Err(broken) = invariant::check_state(&state) {
                wrong.push(format!("the state of {} is inconsistent: {broken}", host.name));
            }
            let lost = seen.acknowledged.iter().filter(|token| !state.tokens.contains_key(token)).count();
            if lost > 0 {
                wrong.push(format!("{} is missing {lost} acknowledged commands", host.name));
            }
        }
        drop(seen);
        for what in wrong {
            self.wrong(what);
        }
    }
}

impl Observer for RaftCheck {
    fn on_apply(&self, node: NodeId, entry: &AppliedEntry) {
        self.log.note(format_args!(
            "{node} applies entry {} of term {}: {:016x}",
            entry.index, entry.term, entry.state_hash
        ));
        let known = *self.seen().entries.entry(entry.index).or_insert((entry.term, entry.entry_hash));
        if known != (entry.term, entry.entry_hash) {
            let index = entry.index;
            let term = entry.term;
            self.wrong(format!(
                "{node} (term {term}) and another member (term {}) applied different entries at index {index}",
                known.0
            ));
        }
        self.state_at(node, entry);
    }

    fn on_install(&self, node: NodeId, entry: &AppliedEntry) {
        self.log.note(format_args!("{node} installs a snapshot at entry {}", entry.index));
        self.state_at(node, entry);
    }

    fn on_leader(&self, node: NodeId, term: u64, leader: NodeId) {
        self.log.note(format_args!("{node} sees {leader} as the leader in term {term}"));
        let known = *self.seen().leaders.entry(term).or_insert(leader);
        if known != leader {
            self.wrong(format!("{known} and {leader} both lead in term {term}"));
        }
    }

    fn on_vote(&self, node: NodeId, term: u64, candidate: NodeId) {
        self.log.note(format_args!("{node} votes for {candidate} in term {term}"));
        let known = self.seen().votes.insert(node, (term, candidate));
        if let Some((before, other)) =
            known.filter(|(before, other)| *before > term || (*before == term && *other != candidate))
        {
            self.wrong(format!(
                "{node} votes for {candidate} in term {term} after voting for {other} in term {before}"
            ));
        }
        // If the receiver is gone, no election fault is waiting for this vote.
        let _ = self.voted.send(node);
    }

    fn on_start(&self, node: NodeId, vote: Option<(u64, NodeId)>) {
        let known = self.seen().votes.get(&node).copied();
        // Within one term, the disk may hold the elected leader instead of the candidate that this member voted for.
        if vote.map(|(term, _)| term) < known.map(|(term, _)| term) {
            self.wrong(format!("{node} acknowledged the vote {known:?}, but found {vote:?} on its disk"));
        }
    }
}
