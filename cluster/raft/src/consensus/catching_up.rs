//! A member that is given the log from its beginning stands for no election until it has reached the present.
//!
//! A former control node returns with an empty disk and its old number. The log's past then names it as a voter, and as the
//! only one if it has founded the group. By that it would elect itself, and commit entries that the group never had.

use std::io;

use super::Consensus;
use crate::{log::RaftLog, types::LogId};

/// What a member's disk says of that at its start.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Start {
    Empty,
    /// It has heard from a leader of whose term it has no entry. That is usual for a moment after an election.
    BehindLeader,
    Current,
}

impl Start {
    pub(super) fn of(log: &RaftLog) -> io::Result<Self> {
        let Some(last) = log.last_place()? else { return Ok(Self::Empty) };
        let leader = log.stored_vote()?.filter(|vote| vote.granted && vote.node != log.me);
        let is_behind = leader.is_some_and(|vote| vote.term > last.committed_leader_id().term);
        Ok(if is_behind { Self::BehindLeader } else { Self::Current })
    }
}

impl Consensus {
    /// Decides for a member that has started behind a leader. Nobody else can be elected later than an only voter's last entry,
    /// so that entry is of the past.
    pub(super) async fn check_start(&self, start: Start) {
        let me = self.0.me.0;
        let votes_alone = self.0.raft.with_raft_state(move |it| it.membership_state.effective().voter_ids().eq([me]));
        // An error means that the member has stopped.
        if start == Start::BehindLeader && votes_alone.await.is_ok_and(|is_alone| !is_alone) {
            self.allow_elections();
        }
    }

    /// The log now agrees with the leader's up to `last`.
    pub(super) fn note_appended(&self, last: Option<LogId>, committed: Option<LogId>) {
        if last.is_some() && last >= committed {
            self.allow_elections();
        }
    }

    pub(super) fn allow_elections(&self) {
        self.0.raft.runtime_config().elect(true);
    }
}
