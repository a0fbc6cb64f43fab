//! Handles Raft requests from other members.
//!
//! Every request is validated before openraft sees it. Any input gets a response, and a message that a correct member
//! could not have sent has no effect.

use std::sync::{PoisonError, atomic::Ordering};

use openraft::{
    EntryPayload,
    error::{Fatal, RaftError},
    raft::{AppendEntriesRequest, AppendError, TransferLeaderError, TransferLeaderRequest, VoteRequest, VoteResponse},
    storage::Snapshot,
};
use postroad_cluster::{
    control::wire::raft::{LogPosition, RaftRequest, RaftResponse, VoteRecord},
    id::NodeId,
    limits::CLOCK_AHEAD_MAX,
    refusal::code,
    state::ClusterState,
};
use postroad_core::codec;
use tokio::time::{Instant, timeout};

use super::{Consensus, stop_reason};
use crate::{
    reassembly::{Chunk, ChunkResult},
    types::{self, Entry, LogId, RecordError, Types},
};

/// Why a message was rejected or could not be processed.
struct Failure {
    code: &'static str,
    message: String,
}

impl Failure {
    fn refused(message: impl Into<String>) -> Self {
        Self { code: "RAFT_MESSAGE_REFUSED", message: message.into() }
    }
}

impl From<RecordError> for Failure {
    fn from(error: RecordError) -> Self {
        Self::refused(error.to_string())
    }
}

impl From<Fatal<Types>> for Failure {
    fn from(fatal: Fatal<Types>) -> Self {
        Self { code: code::CONTROL_STOPPED.as_str(), message: stop_reason(&fatal) }
    }
}

impl From<RaftError<Types>> for Failure {
    fn from(error: RaftError<Types>) -> Self {
        match error {
            RaftError::Fatal(fatal) => fatal.into(),
            RaftError::APIError(never) => match never {},
        }
    }
}

impl From<std::io::Error> for Failure {
    fn from(error: std::io::Error) -> Self {
        Self { code: "CONTROL_STORE_FAILED", message: error.to_string() }
    }
}

/// Checks that `vote` is the sender's own, as the leader if `leads` is set and as a candidate otherwise.
fn check_sender(from: NodeId, vote: VoteRecord, leads: bool) -> Result<(), Failure> {
    if vote.node == from && vote.granted == leads {
        return Ok(());
    }
    let expected = if leads { "leader" } else { "candidate" };
    Err(Failure::refused(format!("expected {from} as {expected} of term {}, found another vote", vote.term)))
}

impl Consensus {
    /// Handles a message that `from` sent through its [`crate::RaftTransport`], and returns the response. The
    /// connection must already have authenticated `from`.
    pub async fn handle(&self, from: NodeId, message: Vec<u8>) -> Vec<u8> {
        let response = match codec::decode(&message) {
            Ok(message) => self.handle_request(from, message).await,
            Err(error) => Err(Failure { code: "RAFT_MESSAGE_UNREADABLE", message: error.to_string() }),
        };
        codec::encode(&response.unwrap_or_else(|failure| {
            tracing::debug!(%from, code = failure.code, message = failure.message, "Raft message rejected");
            RaftResponse::Failed { code: failure.code.to_owned(), message: failure.message }
        }))
    }

    async fn handle_request(&self, from: NodeId, message: RaftRequest) -> Result<RaftResponse, Failure> {
        if from == self.0.me {
            return Err(Failure::refused("a member cannot send messages to itself"));
        }
        match message {
            RaftRequest::Append { vote, previous, entries, committed } => {
                check_sender(from, vote, true)?;
                self.append(vote, previous, &entries, committed).await
            }
            RaftRequest::Vote { vote, last, handed_over } => {
                check_sender(from, vote, false)?;
                self.check_clock(from)?;
                // The message does not name the leader that handed over, but that was the leader of the previous term.
                let followed = self.metrics().vote;
                let is_previous = types::vote_record(&followed).term.checked_add(1) == Some(vote.term);
                let request = VoteRequest {
                    vote: types::vote(vote)?,
                    last_log_id: types::optional_log_id(last)?,
                    leadership_transfer_from: (handed_over && is_previous).then_some(followed),
                };
                self.0.terms.candidate(vote.term, from, handed_over);
                Ok(voted(&self.0.raft.vote(request).await?))
            }
            RaftRequest::PreVote { vote, last } => {
                check_sender(from, vote, false)?;
                self.check_clock(from)?;
                let request = VoteRequest::new(types::vote(vote)?, types::optional_log_id(last)?);
                Ok(voted(&self.0.raft.pre_vote(request).await?))
            }
            RaftRequest::TransferLeadership { vote, to, last } => {
                check_sender(from, vote, true)?;
                self.take_over(vote, to, last).await
            }
            RaftRequest::Snapshot { vote, meta, offset, total, chunk } => {
                check_sender(from, vote, true)?;
                self.record_leader_contact();
                self.snapshot(vote, Chunk { from, term: vote.term, meta, offset, total, bytes: chunk }).await
            }
            RaftRequest::ReadIndex => match self.leader_index().await {
                Ok(index) => Ok(RaftResponse::ReadIndex { index }),
                Err(error) => Err(Failure { code: error.code().as_str(), message: error.to_string() }),
            },
        }
    }

    /// Rejects data at a format level that this member cannot read, so that its release can always open its disk.
    fn check_level(&self, what: &'static str, bytes: &[u8]) -> Result<(), Failure> {
        let level = codec::level_of(bytes);
        if level <= self.0.reads {
            return Ok(());
        }
        Err(Failure { code: "LEVEL_UNSUPPORTED", message: codec::WireError::Newer { what, level }.to_string() })
    }

    async fn append(
        &self,
        vote: VoteRecord,
        previous: Option<LogPosition>,
        entries: &[Vec<u8>],
        committed: Option<LogPosition>,
    ) -> Result<RaftResponse, Failure> {
        let previous_id = types::optional_log_id(previous)?;
        entries.iter().try_for_each(|bytes| self.check_level("log entry", bytes))?;
        let entries = types::entries(vote.term, previous, entries)?;
        let request = AppendEntriesRequest {
            vote: types::vote(vote)?,
            prev_log_id: previous_id,
            entries,
            leader_commit: types::optional_log_id(committed)?,
        };
        let newest = types::vote_record(&self.metrics().vote);
        if vote.term < newest.term {
            return Ok(RaftResponse::Newer { vote: newest });
        }
        self.check_times(vote.node, &request)?;
        self.record_leader_contact();
        self.check_applied(previous_id, &request.entries)?;
        let last = request.entries.last().map(|entry| entry.log_id).or(previous_id);
        // A new leader reports no commit index, or an old one, until it has committed an entry of its own term.
        let is_present =
            last >= request.leader_commit && last.is_some_and(|last| types::log_position(&last).term == vote.term);
        let is_heartbeat = request.entries.is_empty();
        Ok(match self.0.raft.append_entries(request).await? {
            Ok(_) => {
                if is_heartbeat {
                    self.wait_for_disk().await?;
                }
                if is_present {
                    self.allow_elections();
                }
                RaftResponse::Appended
            }
            Err(AppendError::Conflict { .. }) => RaftResponse::Conflict,
            Err(AppendError::HigherVote(vote)) => RaftResponse::Newer { vote: types::vote_record(&vote) },
        })
    }

    /// Delays the response to a heartbeat until earlier entries are durable, which openraft does not do. A member with
    /// a stalled or full disk cannot help to commit anything, so the leader must not count it toward a live quorum.
    async fn wait_for_disk(&self) -> Result<(), Failure> {
        timeout(self.0.timeouts.heartbeat, self.0.log.wait_for_pending_appends()).await.map_err(|_| Failure {
            code: code::STORE_BUSY.as_str(),
            message: "earlier log entries are still waiting for the disk".to_owned(),
        })
    }

    /// Rejects entries whose timestamp is far ahead of this member's clock. Their leader is rejected too, so that the
    /// others elect a new one. Cluster time never goes backward, so the clocks of a quorum must agree before it
    /// advances.
    ///
    /// Committed entries are accepted, because then this member's clock is the one that is wrong. Entries of earlier
    /// terms are accepted too, because their leader's clock may have been corrected since.
    fn check_times(&self, leader: NodeId, request: &AppendEntriesRequest<Types>) -> Result<(), Failure> {
        let committed = request.leader_commit.map(|committed| committed.index);
        let term = request.vote.leader_id.term;
        let is_new =
            |entry: &&Entry| Some(entry.log_id.index) > committed && types::log_position(&entry.log_id).term == term;
        let limit = self.0.clock.wall().after(CLOCK_AHEAD_MAX);
        let ahead = request
            .entries
            .iter()
            .filter(is_new)
            .find(|entry| matches!(&entry.payload, EntryPayload::Normal(proposal) if proposal.command.at > limit));
        let mut known = self.0.clock_ahead.lock().unwrap_or_else(PoisonError::into_inner);
        if ahead.is_some() {
            tracing::warn!(%leader, "rejecting the leader's entries because its clock is more than an hour ahead of \
                this node's");
            *known = Some((leader, Instant::now()));
        } else if !request.entries.is_empty() && known.is_some_and(|(node, _)| node == leader) {
            *known = None;
        }
        drop(known);
        self.check_clock(leader)
    }

    /// Rejects a member for the duration of a few elections after its clock was found to be ahead.
    fn check_clock(&self, from: NodeId) -> Result<(), Failure> {
        let known = *self.0.clock_ahead.lock().unwrap_or_else(PoisonError::into_inner);
        match known {
            Some((node, at)) if node == from && at.elapsed() < self.election_wait() * 4 => Err(Failure {
                code: code::CONTROL_CLOCK_AHEAD.as_str(),
                message: format!("the clock of {from} is more than an hour ahead of this member's"),
            }),
            _ => Ok(()),
        }
    }

    fn record_leader_contact(&self) {
        self.0.has_heard_leader.store(true, Ordering::Relaxed);
        *self.0.leader_contact_at.lock().unwrap_or_else(PoisonError::into_inner) = Instant::now();
    }

    /// Rejects a leader whose log conflicts with an entry that is already applied. This is impossible in correct Raft,
    /// so such a leader has lost its disk or is faulty.
    fn check_applied(&self, previous: Option<LogId>, entries: &[Entry]) -> Result<(), Failure> {
        let Some(applied) = self.0.state_machine.last() else { return Ok(()) };
        let claimed = previous.into_iter().chain(entries.iter().map(|entry| entry.log_id));
        for claim in claimed.take_while(|claim| claim.index <= applied.index) {
            let known = if claim.index == applied.index {
                Some(applied)
            } else {
                self.0.log.entry_at(claim.index)?.map(|entry| entry.log_id)
            };
            if known.is_some_and(|known| known != claim) {
                let found =
                    format!("entry {} of term {} conflicts with an applied entry", claim.index, claim.leader_id);
                tracing::error!(
                    code = "RAFT_CONTRADICTS_APPLIED",
                    found,
                    "leader's log conflicts with applied entries"
                );
                return Err(Failure { code: "RAFT_CONTRADICTS_APPLIED", message: found });
            }
        }
        Ok(())
    }

    async fn take_over(
        &self,
        vote: VoteRecord,
        to: NodeId,
        last: Option<LogPosition>,
    ) -> Result<RaftResponse, Failure> {
        if to == self.0.me {
            self.0.terms.transfer_requested();
        }
        let request = TransferLeaderRequest::new(types::vote(vote)?, to.0, types::optional_log_id(last)?);
        Ok(match self.0.raft.handle_transfer_leader(request).await? {
            Ok(()) => RaftResponse::HandOverTaken,
            Err(TransferLeaderError::VoteChanged { actual, .. }) => {
                RaftResponse::HandOverOutdated { vote: types::vote_record(&actual) }
            }
            Err(TransferLeaderError::LogNotFlushed { actual, .. }) => {
                RaftResponse::HandOverBehind { last: types::optional_log_position(actual.as_ref()) }
            }
        })
    }

    async fn snapshot(&self, vote: VoteRecord, chunk: Chunk) -> Result<RaftResponse, Failure> {
        let newest = types::vote_record(&self.metrics().vote);
        if vote.term < newest.term {
            return Ok(RaftResponse::Newer { vote: newest });
        }
        let vote = types::vote(vote)?;
        let meta = types::meta(chunk.meta.clone())?;
        let taken = self.0.arriving.lock().unwrap_or_else(PoisonError::into_inner).take(chunk);
        let data = match taken {
            ChunkResult::From(offset) => return Ok(RaftResponse::SnapshotFrom { offset }),
            ChunkResult::Refused(found) => return Err(Failure::refused(found)),
            ChunkResult::Complete(data) => data,
        };
        // Validate the snapshot first, because an unreadable snapshot would stop this member once openraft has it.
        self.check_level("state", &data)?;
        codec::decode::<ClusterState>(&data).map_err(RecordError::Wire)?;
        let response = self.0.raft.install_full_snapshot(vote, Snapshot { meta, snapshot: data }).await?;
        Ok(RaftResponse::SnapshotTaken { vote: types::vote_record(&response.vote) })
    }
}

fn voted(response: &VoteResponse<Types>) -> RaftResponse {
    RaftResponse::Voted {
        vote: types::vote_record(&response.vote),
        granted: response.vote_granted,
        last: types::optional_log_position(response.last_log_id.as_ref()),
    }
}
