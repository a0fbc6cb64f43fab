//! Reports the status of the Raft group, for display and for the leader's membership checks.

use std::{
    collections::{BTreeMap, BTreeSet},
    time::Duration,
};

use openraft::{Instant, RaftMetrics, ServerState, async_runtime::WatchReceiver};
use postroad_cluster::id::NodeId;
use serde::Serialize;

use super::{Consensus, stop_reason};
use crate::{cause::TermCause, error::ChangeError, quorum::MembershipView, types::Types};

/// The current role of a member.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize)]
pub enum MemberRole {
    /// The member believes that it is the leader.
    Leader,
    /// A voting member that follows the leader.
    Follower,
    /// It is a candidate in an election.
    Candidate,
    /// A non-voting member, or a node that is not in a group yet.
    Learner,
    Stopped,
}

/// Another member, as the leader sees it.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize)]
pub struct FollowerStatus {
    /// The last entry that is known to be replicated on the member.
    pub matched: Option<u64>,
    /// How many entries the member is behind.
    pub lag_entries: u64,
    /// The time in ms since the last acknowledged message was sent, or `None` if the member has never responded to this
    /// leader.
    pub silent_ms: Option<u64>,
    /// The time in ms since the member was found to have lost entries that it had acknowledged.
    pub reverted_ms: Option<u64>,
}

/// The group as this member sees it.
#[derive(Clone, Debug, PartialEq, Eq, Serialize)]
pub struct RaftStatus {
    /// This node.
    pub me: NodeId,
    pub role: MemberRole,
    /// The leader, if known.
    pub leader: Option<NodeId>,
    /// The current term.
    pub term: u64,
    /// Why the term started.
    pub cause: TermCause,
    /// The node that this member voted for in the current term.
    pub voted_for: NodeId,
    /// The last entry in the local log.
    pub last_log: Option<u64>,
    /// The last entry known to be committed.
    pub committed: Option<u64>,
    /// The last entry applied locally.
    pub applied: Option<u64>,
    /// The last entry in the snapshot.
    pub snapshot: Option<u64>,
    /// The last entry that was removed from the log.
    pub purged: Option<u64>,
    /// The voting members and their addresses.
    pub voters: BTreeMap<NodeId, String>,
    /// The non-voting members and their addresses.
    pub learners: BTreeMap<NodeId, String>,
    /// Whether a membership change is in progress.
    pub changing: bool,
    /// The other members. Only the leader reports them.
    pub followers: BTreeMap<NodeId, FollowerStatus>,
    /// Why the member has stopped, if it has.
    pub stopped: Option<String>,
}

/// Whether a member has acknowledged a message that was sent no more than `bound` ago.
fn is_live(since_ack: Option<Duration>, bound: Duration) -> bool {
    since_ack.is_some_and(|since_ack| since_ack <= bound)
}

fn time_since_ack(metrics: &RaftMetrics<Types>, node: u64) -> Option<Duration> {
    let acked_at = metrics.heartbeat.as_ref()?.get(&node)?.as_ref()?;
    Some(Instant::elapsed(&**acked_at))
}

fn matched(metrics: &RaftMetrics<Types>, node: u64) -> Option<u64> {
    Some(metrics.replication.as_ref()?.get(&node)?.as_ref()?.index)
}

fn members(metrics: &RaftMetrics<Types>, voting: bool) -> BTreeMap<NodeId, String> {
    let membership = metrics.membership_config.membership();
    let voters: BTreeSet<u64> = membership.voter_ids().collect();
    membership
        .nodes()
        .filter(|(node, _)| voters.contains(node) == voting)
        .map(|(node, at)| (NodeId(*node), at.addr.clone()))
        .collect()
}

impl Consensus {
    /// The group as this member sees it.
    #[must_use]
    pub fn status(&self) -> RaftStatus {
        let metrics = self.metrics();
        let index = |id: &Option<crate::types::LogId>| id.as_ref().map(|id| id.index);
        let view = self.view(&metrics);
        let leads = metrics.state == ServerState::Leader;
        let others = view.voters.union(&view.learners).filter(|node| leads && **node != self.0.me);
        let followers = others.map(|node| {
            let silent_ms = time_since_ack(&metrics, node.0).map(|since_ack| since_ack.as_millis() as u64);
            let matched = matched(&metrics, node.0);
            let reverted_ms = self.0.reversions.age(*node).map(|age| age.as_millis() as u64);
            (*node, FollowerStatus { matched, lag_entries: view.lag(*node), silent_ms, reverted_ms })
        });
        let stopped = metrics.running_state.as_ref().err().map(stop_reason);
        RaftStatus {
            me: self.0.me,
            role: match metrics.state {
                _ if stopped.is_some() => MemberRole::Stopped,
                ServerState::Leader => MemberRole::Leader,
                ServerState::Follower => MemberRole::Follower,
                ServerState::Candidate => MemberRole::Candidate,
                ServerState::Learner => MemberRole::Learner,
                ServerState::Shutdown => MemberRole::Stopped,
            },
            leader: self.leader(),
            term: metrics.current_term,
            cause: self.0.terms.cause_for(metrics.current_term),
            voted_for: NodeId(metrics.vote.leader_id.voted_for),
            last_log: metrics.last_log_index,
            committed: index(&metrics.local_committed),
            applied: index(&self.0.state_machine.last()),
            snapshot: index(&metrics.snapshot),
            purged: index(&metrics.purged),
            voters: members(&metrics, true),
            learners: members(&metrics, false),
            changing: self.members_are_joint(),
            followers: followers.collect(),
            stopped,
        }
    }

    /// Checks whether the group could safely remove `node` now, without changing anything.
    ///
    /// # Errors
    /// See [`Self::remove`].
    #[doc(hidden)]
    pub fn check_removal(&self, node: NodeId) -> Result<(), ChangeError> {
        self.leader_view()?.check_removal(node).map_err(ChangeError::Refused)
    }

    /// Returns the membership, or an error if this member is not the leader.
    pub(super) fn leader_view(&self) -> Result<MembershipView, ChangeError> {
        let metrics = self.metrics();
        if let Err(fatal) = &metrics.running_state {
            return Err(ChangeError::Stopped { why: stop_reason(fatal) });
        }
        if metrics.state != ServerState::Leader {
            return Err(ChangeError::NotLeader { leader: self.other_leader(metrics.current_leader) });
        }
        Ok(self.view(&metrics))
    }

    pub(super) fn members_are_joint(&self) -> bool {
        self.metrics().membership_config.membership().get_joint_config().len() > 1
    }

    pub(super) fn metrics(&self) -> RaftMetrics<Types> {
        self.0.raft.metrics().borrow_watched().clone()
    }

    fn view(&self, metrics: &RaftMetrics<Types>) -> MembershipView {
        let voters: BTreeSet<NodeId> = members(metrics, true).into_keys().collect();
        let learners: BTreeSet<NodeId> = members(metrics, false).into_keys().collect();
        let all = || voters.union(&learners).copied();
        let bound = self.0.timeouts.election_max;
        let live = all().filter(|node| *node == self.0.me || is_live(time_since_ack(metrics, node.0), bound)).collect();
        let matched = all().map(|node| (node, matched(metrics, node.0))).collect();
        let last = metrics.last_log_index.unwrap_or_default();
        MembershipView { me: self.0.me, live, matched, last, voters, learners }
    }
}
