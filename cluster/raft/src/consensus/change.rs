//! Membership changes and leadership transfers. The leader runs one at a time and rejects any that would lose quorum.

use std::collections::{BTreeMap, BTreeSet};

use openraft::{
    BasicNode, ChangeMembers,
    error::{ChangeMembershipError, ClientWriteError, ErrorSource, ForwardReason, RaftError},
};
use postroad_cluster::{
    id::NodeId,
    limits,
    refusal::{Refusal, code},
};
use tokio::time::{Instant, sleep, timeout};

use super::{Consensus, stop_reason};
use crate::{error::ChangeError, quorum::MembershipView, types::Types};

type Changes = ChangeMembers<u64, BasicNode>;

fn in_progress() -> ChangeError {
    ChangeError::Refused(Refusal::new(
        code::CONTROL_CHANGE_IN_PROGRESS,
        "another control plane membership change is in progress",
        "Try again in a few seconds",
    ))
}

fn refused(
    error: ChangeMembershipError<openraft::alias::CommittedLeaderIdOf<Types>, u64, impl ErrorSource>,
) -> ChangeError {
    match error {
        // A new leader first commits an entry of its own term.
        ChangeMembershipError::InProgress(_) | ChangeMembershipError::UncommittedLeaderLog(_) => in_progress(),
        error => ChangeError::Refused(Refusal::new(
            code::CONTROL_CHANGE_REFUSED,
            format!("the control plane rejected the change: {error}"),
            "List the members: postroad control list",
        )),
    }
}

/// Whether openraft rejected a change only because no quorum has confirmed this leader yet.
fn is_unconfirmed_leader(error: &ClientWriteError<Types>) -> bool {
    match error {
        ClientWriteError::ForwardToLeader(forward) => forward.reason == ForwardReason::LeaseExpired,
        ClientWriteError::ChangeMembershipError(ChangeMembershipError::UncommittedLeaderLog(_)) => true,
        _ => false,
    }
}

impl Consensus {
    /// Adds a node as a learner that is reachable at `address`. Adding an existing member has no effect.
    ///
    /// # Errors
    /// See [`ChangeError`].
    pub async fn add_learner(&self, node: NodeId, address: String) -> Result<(), ChangeError> {
        let changes = ChangeMembers::AddNodes(BTreeMap::from([(node.0, BasicNode::new(address))]));
        self.change(|view| view.check_addition(node), changes, true).await
    }

    /// Promotes a learner that has caught up to a voter. A group has 1 to 7 voters.
    ///
    /// # Errors
    /// Rejected with `CONTROL_TOO_MANY_VOTERS`, `CONTROL_LEARNER_BEHIND`, `QUORUM_WOULD_BE_LOST` or another code.
    pub async fn promote(&self, node: NodeId) -> Result<(), ChangeError> {
        let changes = ChangeMembers::AddVoterIds(BTreeSet::from([node.0]));
        self.change(|view| view.check_promotion(node), changes, true).await
    }

    /// Demotes a voter to a learner. If the leader is asked to demote itself, it transfers leadership instead and
    /// returns [`ChangeError::NotLeader`] with the new leader.
    ///
    /// # Errors
    /// Rejected with `CONTROL_LAST_VOTER` or `QUORUM_WOULD_BE_LOST` if the remaining voters would have no quorum.
    pub async fn demote(&self, node: NodeId) -> Result<(), ChangeError> {
        self.remove_voter(node, true).await
    }

    /// Removes a member from the group. If the leader is asked to remove itself, it transfers leadership instead and
    /// returns [`ChangeError::NotLeader`] with the new leader.
    ///
    /// # Errors
    /// Rejected with `CONTROL_LAST_VOTER` or `QUORUM_WOULD_BE_LOST` if the remaining voters would have no quorum.
    pub async fn remove(&self, node: NodeId) -> Result<(), ChangeError> {
        self.remove_voter(node, false).await
    }

    async fn remove_voter(&self, node: NodeId, keep_learning: bool) -> Result<(), ChangeError> {
        let (view, ()) = self.retry_while_unresponsive(|view| view.check_removal(node)).await?;
        if node == self.0.me {
            let leader = self.step_down().await?;
            return Err(ChangeError::NotLeader { leader: Some(leader) });
        }
        let node_set = BTreeSet::from([node.0]);
        let changes = match (view.voters.contains(&node), keep_learning) {
            (true, _) => ChangeMembers::RemoveVoters(node_set),
            (false, false) => ChangeMembers::RemoveNodes(node_set),
            (false, true) => return Ok(()),
        };
        self.change(|view| view.check_removal(node), changes, keep_learning).await
    }

    /// Transfers leadership to the most up-to-date voter, and returns the new leader once it has taken over. No
    /// acknowledged entry is lost. During the transfer, proposals fail with
    /// [`ProposeError::NotLeader`](crate::ProposeError::NotLeader).
    ///
    /// # Errors
    /// Rejected with `CONTROL_NO_SUCCESSOR` if no other voter responds. The outcome is unknown if no voter took over in
    /// time. In that case the members hold an election, which this member may win again.
    pub async fn step_down(&self) -> Result<NodeId, ChangeError> {
        self.transfer(MembershipView::transfer_target).await
    }

    /// Like [`Consensus::step_down`], with `successor` as the only candidate.
    #[doc(hidden)]
    pub async fn transfer_leadership(&self, successor: NodeId) -> Result<NodeId, ChangeError> {
        self.transfer(|view| {
            let mut view = view.clone();
            view.voters.retain(|voter| *voter == successor);
            view.transfer_target()
        })
        .await
    }

    async fn transfer(
        &self,
        choose: impl Fn(&MembershipView) -> Result<NodeId, Refusal>,
    ) -> Result<NodeId, ChangeError> {
        let _changing = self.0.changing.try_lock().map_err(|_| in_progress())?;
        let (_, successor) = self.retry_while_unresponsive(choose).await?;
        let mut leadership = self.leadership();
        let asked = self.0.raft.trigger().transfer_leader(successor.0).await;
        asked.map_err(|fatal| ChangeError::Stopped { why: stop_reason(&fatal) })?;
        let other = |leader: Option<NodeId>| leader.filter(|leader| *leader != self.0.me);
        let taken = timeout(self.election_wait(), leadership.until(|now| other(now.leader).is_some())).await;
        match taken {
            Ok(Some(now)) => other(now.leader).ok_or(ChangeError::NotLeader { leader: None }),
            Ok(None) => Err(ChangeError::Stopped { why: "it was shut down".to_owned() }),
            Err(_) => Err(ChangeError::Unknown {
                found: format!("{successor} was asked to take over as leader but has not done so yet"),
            }),
        }
    }

    /// Runs `check`, and retries after each heartbeat while it fails and some member is unresponsive. A new leader has
    /// not received any responses yet, so such a failure becomes final only after an election timeout.
    async fn retry_while_unresponsive<T>(
        &self,
        check: impl Fn(&MembershipView) -> Result<T, Refusal>,
    ) -> Result<(MembershipView, T), ChangeError> {
        let timing = self.0.timeouts;
        let deadline = Instant::now() + timing.election_max;
        loop {
            let view = self.leader_view()?;
            match check(&view) {
                Ok(found) => return Ok((view, found)),
                Err(refusal) if view.all_respond() || Instant::now() >= deadline => {
                    return Err(ChangeError::Refused(refusal));
                }
                Err(_) => sleep(timing.heartbeat).await,
            }
        }
    }

    /// Completes a change that the previous leader left unfinished, unless this leader has its own change in progress.
    pub(super) async fn complete_change(&self) {
        let Ok(_changing) = self.0.changing.try_lock() else { return };
        if let Err(error) = self.complete().await {
            tracing::warn!(code = %error.code(), %error, "cannot complete an interrupted membership change yet");
        }
    }

    async fn complete(&self) -> Result<(), ChangeError> {
        self.commit(ChangeMembers::AddVoterIds(BTreeSet::new()), true).await
    }

    async fn change(
        &self,
        check: impl Fn(&MembershipView) -> Result<(), Refusal>,
        changes: Changes,
        retain: bool,
    ) -> Result<(), ChangeError> {
        let _changing = self.0.changing.try_lock().map_err(|_| in_progress())?;
        self.retry_while_unresponsive(check).await?;
        if self.members_are_joint() {
            self.complete().await?;
        }
        self.commit(changes, retain).await
    }

    async fn commit(&self, changes: Changes, retain: bool) -> Result<(), ChangeError> {
        // A new leader rejects changes until it has committed an entry of its own term.
        let deadline = Instant::now() + self.election_wait();
        let committing = async {
            loop {
                match self.0.raft.change_membership(changes.clone(), retain).await {
                    Err(RaftError::APIError(error)) if is_unconfirmed_leader(&error) && Instant::now() < deadline => {}
                    result => return result,
                }
                sleep(self.0.timeouts.heartbeat).await;
            }
        };
        match timeout(limits::RAFT_CHANGE_TIMEOUT, committing).await {
            Ok(Ok(_)) => Ok(()),
            Ok(Err(RaftError::Fatal(fatal))) => Err(ChangeError::Stopped { why: stop_reason(&fatal) }),
            Ok(Err(RaftError::APIError(error))) => Err(match error {
                ClientWriteError::ForwardToLeader(forward) => {
                    ChangeError::NotLeader { leader: self.other_leader(forward.leader_id) }
                }
                ClientWriteError::ChangeMembershipError(error) => refused(error),
                error => ChangeError::Unknown { found: error.to_string() },
            }),
            Err(_) => {
                Err(ChangeError::Unknown { found: "a quorum of control nodes did not accept it in time".to_owned() })
            }
        }
    }
}
