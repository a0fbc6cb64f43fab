//! Sends Raft requests to other members. Responses are validated, so that no response can stop this member.

use std::{
    collections::BTreeMap,
    future::Future,
    pin::pin,
    sync::{Arc, Mutex, MutexGuard, PoisonError},
    time::Duration,
};

use openraft::{
    BasicNode, OptionalSend, RaftNetworkFactory, RaftNetworkV2,
    alias::SnapshotOf,
    error::{NetworkError, RPCError, ReplicationClosed, StreamingError, Unreachable},
    network::RPCOption,
    raft::{
        AppendEntriesRequest, AppendError, AppendResult, SnapshotResponse, TransferLeaderError, TransferLeaderRequest,
        TransferLeaderResponse, VoteRequest, VoteResponse,
    },
};
use postroad_cluster::{
    control::wire::raft::{RaftRequest, RaftResponse, StateSnapshotMeta, VoteRecord},
    id::NodeId,
    limits::{RAFT_CHUNK_BYTES, RAFT_CHUNK_RETRIES, RAFT_CHUNK_TIMEOUT},
};
use postroad_core::codec::{self, WireError};
use tokio::time::Instant;

use crate::{
    cause::TermHistory,
    options::RaftTransport,
    types::{self, RecordError, Types, Vote},
};

/// Creates the client of each other member.
#[derive(Clone)]
pub(crate) struct MemberClients {
    pub(crate) transport: Arc<dyn RaftTransport>,
    pub(crate) terms: Arc<TermHistory>,
    pub(crate) reversions: Arc<Reversions>,
}

/// When each member was last found to be missing an entry that it had acknowledged to this leader. This means that its
/// disk was restored from a copy or loses synced data.
#[derive(Default)]
pub(crate) struct Reversions(Mutex<BTreeMap<NodeId, Instant>>);

impl Reversions {
    fn lock(&self) -> MutexGuard<'_, BTreeMap<NodeId, Instant>> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }

    pub(crate) fn age(&self, node: NodeId) -> Option<Duration> {
        self.lock().get(&node).map(Instant::elapsed)
    }
}

/// The client of one other member.
pub(crate) struct MemberClient {
    peers: MemberClients,
    to: NodeId,
    /// The highest index that the member has acknowledged to this client. A client lives for at most one term.
    acknowledged: Option<u64>,
}

impl RaftNetworkFactory<Types> for MemberClients {
    type Network = MemberClient;

    async fn new_client(&mut self, to: u64, _node: &BasicNode) -> MemberClient {
        MemberClient { peers: self.clone(), to: NodeId(to), acknowledged: None }
    }
}

/// Why a request to another member failed.
#[derive(Debug, thiserror::Error)]
pub(crate) enum RequestError {
    /// The message that [`RaftTransport::call`] failed with.
    #[error("{0}")]
    Transport(String),
    #[error("{to} did not respond within {} ms", .deadline.as_millis())]
    Timeout { to: NodeId, deadline: Duration },
    #[error("{to} returned an error: {message} ({code})")]
    Rejected { to: NodeId, code: String, message: String },
    #[error("cannot decode the response from {to}: {error}")]
    Decode { to: NodeId, error: WireError },
}

/// Sends a request to a member and returns its response.
pub(crate) async fn request(
    transport: &dyn RaftTransport,
    to: NodeId,
    message: &RaftRequest,
    deadline: Duration,
) -> Result<RaftResponse, RequestError> {
    // The transport also enforces the deadline. This timeout guards against a transport that does not.
    let call = transport.call(to, codec::encode(message), deadline);
    let response = match tokio::time::timeout(deadline, call).await {
        Ok(response) => response.map_err(RequestError::Transport)?,
        Err(_) => return Err(RequestError::Timeout { to, deadline }),
    };
    match codec::decode(&response) {
        Ok(RaftResponse::Failed { code, message }) => Err(RequestError::Rejected { to, code, message }),
        Ok(response) => Ok(response),
        Err(error) => Err(RequestError::Decode { to, error }),
    }
}

fn network(message: impl ToString) -> NetworkError<Types> {
    NetworkError::from_string(message)
}

fn unexpected(to: NodeId) -> NetworkError<Types> {
    network(format!("{to} sent a response that does not match the request"))
}

impl From<RecordError> for RPCError<Types> {
    fn from(error: RecordError) -> Self {
        Self::Network(network(error))
    }
}

impl MemberClient {
    async fn send_request(&self, message: &RaftRequest, deadline: Duration) -> Result<RaftResponse, RPCError<Types>> {
        let response = request(&*self.peers.transport, self.to, message, deadline).await;
        // `Unreachable` makes openraft back off before it retries.
        response.map_err(|error| RPCError::Unreachable(Unreachable::from_string(error.to_string())))
    }

    fn voted(&self, response: &RaftResponse) -> Result<VoteResponse<Types>, RPCError<Types>> {
        let &RaftResponse::Voted { vote, granted, last } = response else { return Err(unexpected(self.to).into()) };
        Ok(VoteResponse::new(types::vote(vote)?, types::optional_log_id(last)?, granted))
    }

    /// Validates that a vote that another member reports as newer really is newer.
    fn check_newer_vote(&self, mine: &Vote, theirs: VoteRecord) -> Result<Vote, RPCError<Types>> {
        let theirs = types::vote(theirs)?;
        if matches!(theirs.partial_cmp(mine), Some(std::cmp::Ordering::Less | std::cmp::Ordering::Equal)) {
            return Err(network(format!("{} reports an older vote as newer", self.to)).into());
        }
        Ok(theirs)
    }

    async fn send_chunks(&self, vote: &Vote, meta: &StateSnapshotMeta, data: &[u8]) -> Result<Vote, RPCError<Types>> {
        let total = data.len() as u64;
        let mut offset = 0_usize;
        let mut retries = 0;
        loop {
            let end = (offset + RAFT_CHUNK_BYTES).min(data.len());
            let chunk = data[offset..end].to_vec();
            let message = RaftRequest::Snapshot {
                vote: types::vote_record(vote),
                meta: meta.clone(),
                offset: offset as u64,
                total,
                chunk,
            };
            match self.send_request(&message, RAFT_CHUNK_TIMEOUT).await {
                Ok(RaftResponse::SnapshotTaken { vote }) => return Ok(types::vote(vote)?),
                Ok(RaftResponse::Newer { vote: newer }) => return self.check_newer_vote(vote, newer),
                Ok(RaftResponse::SnapshotFrom { offset: next }) if next < total => {
                    if next != end as u64 {
                        retries += 1;
                    }
                    // The cast is safe because `next` is below `total`, which is the length of a slice.
                    offset = next as usize;
                }
                Ok(_) => return Err(unexpected(self.to).into()),
                Err(error) => {
                    retries += 1;
                    if retries > RAFT_CHUNK_RETRIES {
                        return Err(error);
                    }
                    tokio::time::sleep(RETRY_PAUSE).await;
                }
            }
            if retries > RAFT_CHUNK_RETRIES {
                return Err(
                    network(format!("the snapshot transfer to {} was restarted too many times", self.to)).into()
                );
            }
        }
    }
}

/// The delay before a chunk is resent. It is long enough to establish a new connection.
const RETRY_PAUSE: Duration = Duration::from_millis(200);

impl RaftNetworkV2<Types> for MemberClient {
    type SnapshotData = Vec<u8>;

    async fn append_entries(
        &mut self,
        request: AppendEntriesRequest<Types>,
        option: RPCOption,
    ) -> Result<AppendResult<Types>, RPCError<Types>> {
        let message = RaftRequest::Append {
            vote: types::vote_record(&request.vote),
            previous: types::optional_log_position(request.prev_log_id.as_ref()),
            entries: request.entries.iter().map(types::entry_bytes).collect(),
            committed: types::optional_log_position(request.leader_commit.as_ref()),
        };
        // A heartbeat is useless once the next one is due, but entries may need more time on a slow link.
        let deadline = if request.entries.is_empty() { option.soft_ttl() } else { option.hard_ttl() * 4 };
        match (self.send_request(&message, deadline).await?, request.prev_log_id) {
            (RaftResponse::Appended, previous) => {
                let last = request.entries.last().map(|entry| entry.log_id).or(previous);
                self.acknowledged = self.acknowledged.max(last.map(|last| last.index));
                Ok(Ok(last))
            }
            (RaftResponse::Conflict, Some(previous)) => {
                if Some(previous.index) <= self.acknowledged {
                    tracing::warn!(node = %self.to, "a control node lost entries that it had acknowledged");
                    self.peers.reversions.lock().insert(self.to, Instant::now());
                    self.acknowledged = None;
                }
                Ok(Err(AppendError::Conflict { log_id: previous, hint: None }))
            }
            (RaftResponse::Newer { vote }, _) => {
                Ok(Err(AppendError::HigherVote(self.check_newer_vote(&request.vote, vote)?)))
            }
            _ => Err(unexpected(self.to).into()),
        }
    }

    async fn vote(
        &mut self,
        request: VoteRequest<Types>,
        option: RPCOption,
    ) -> Result<VoteResponse<Types>, RPCError<Types>> {
        let vote = types::vote_record(&request.vote);
        let handed_over = request.leadership_transfer_from.is_some();
        self.peers.terms.candidate(vote.term, vote.node, handed_over);
        let last = types::optional_log_position(request.last_log_id.as_ref());
        let message = RaftRequest::Vote { vote, last, handed_over };
        let response = self.send_request(&message, option.soft_ttl()).await?;
        self.voted(&response)
    }

    async fn pre_vote(
        &mut self,
        request: VoteRequest<Types>,
        option: RPCOption,
    ) -> Result<VoteResponse<Types>, RPCError<Types>> {
        let vote = types::vote_record(&request.vote);
        let message = RaftRequest::PreVote { vote, last: types::optional_log_position(request.last_log_id.as_ref()) };
        let response = self.send_request(&message, option.soft_ttl()).await?;
        self.voted(&response)
    }

    async fn full_snapshot(
        &mut self,
        vote: Vote,
        snapshot: SnapshotOf<Types, Vec<u8>>,
        cancel: impl Future<Output = ReplicationClosed> + OptionalSend + 'static,
        _option: RPCOption,
    ) -> Result<SnapshotResponse<Types>, StreamingError<Types>> {
        let Some(meta) = types::meta_record(&snapshot.meta) else {
            return Err(network("there is no snapshot to send").into());
        };
        let sending = self.send_chunks(&vote, &meta, &snapshot.snapshot);
        tokio::select! {
            biased;
            closed = pin!(cancel) => Err(closed.into()),
            response = sending => Ok(SnapshotResponse::new(response?)),
        }
    }

    async fn transfer_leader(
        &mut self,
        request: TransferLeaderRequest<Types>,
        option: RPCOption,
    ) -> Result<TransferLeaderResponse<Types>, RPCError<Types>> {
        let message = RaftRequest::TransferLeadership {
            vote: types::vote_record(request.from_leader()),
            to: NodeId(*request.to_node_id()),
            last: types::optional_log_position(request.last_log_id()),
        };
        match self.send_request(&message, option.soft_ttl()).await? {
            RaftResponse::HandOverTaken => Ok(Ok(())),
            RaftResponse::HandOverOutdated { vote } => Ok(Err(TransferLeaderError::VoteChanged {
                expected: *request.from_leader(),
                actual: types::vote(vote)?,
            })),
            RaftResponse::HandOverBehind { last } => Ok(Err(TransferLeaderError::LogNotFlushed {
                expected: request.last_log_id().copied(),
                actual: types::optional_log_id(last)?,
            })),
            _ => Err(unexpected(self.to).into()),
        }
    }
}

#[cfg(test)]
mod tests {
    use std::sync::{
        Mutex,
        atomic::{AtomicU64, Ordering},
    };

    use postroad_cluster::control::wire::raft::{LogPosition, MembershipRecord};

    use super::*;
    use crate::{
        options::Reply,
        reassembly::{Chunk, ChunkResult, Reassembly},
    };

    /// A member that reassembles snapshots and drops every third chunk.
    #[derive(Default)]
    struct Receiver {
        calls: AtomicU64,
        reassembly: Mutex<Reassembly>,
        whole: Mutex<Option<Vec<u8>>>,
        deaf: bool,
    }

    impl RaftTransport for Receiver {
        fn call(&self, _to: NodeId, message: Vec<u8>, _deadline: Duration) -> Reply {
            assert!(message.len() < RAFT_CHUNK_BYTES + 1_024);
            if self.deaf || self.calls.fetch_add(1, Ordering::Relaxed) % 3 == 2 {
                return Box::pin(async { Err("lost".to_owned()) });
            }
            let Ok(RaftRequest::Snapshot { vote, meta, offset, total, chunk }) = codec::decode(&message) else {
                panic!("a chunk was expected");
            };
            let chunk = Chunk { from: NodeId(1), term: vote.term, meta, offset, total, bytes: chunk };
            let response = match self.reassembly.lock().unwrap().take(chunk) {
                ChunkResult::From(offset) => RaftResponse::SnapshotFrom { offset },
                ChunkResult::Complete(data) => {
                    *self.whole.lock().unwrap() = Some(data);
                    RaftResponse::SnapshotTaken { vote }
                }
                ChunkResult::Refused(message) => RaftResponse::Failed { code: "BAD".to_owned(), message },
            };
            Box::pin(async move { Ok(codec::encode(&response)) })
        }
    }

    async fn send(receiver: Arc<Receiver>, data: &[u8]) -> Result<Vote, RPCError<Types>> {
        let peers =
            MemberClients { transport: receiver, terms: Arc::new(TermHistory::new()), reversions: Arc::default() };
        let peer = MemberClient { peers, to: NodeId(2), acknowledged: None };
        let vote = types::vote(VoteRecord { term: 3, node: NodeId(1), granted: true }).unwrap();
        let meta = StateSnapshotMeta {
            last: LogPosition { term: 1, index: 9 },
            membership_at: None,
            membership: MembershipRecord::default(),
        };
        peer.send_chunks(&vote, &meta, data).await
    }

    #[tokio::test(start_paused = true)]
    async fn chunked_snapshot_arrives_intact_despite_lost_chunks() {
        let data: Vec<u8> = (0..5 * RAFT_CHUNK_BYTES + 7).map(|at| (at % 251) as u8).collect();
        let receiver = Arc::new(Receiver::default());
        let vote = send(Arc::clone(&receiver), &data).await.unwrap();
        assert_eq!(vote.leader_id.term, 3);
        assert_eq!(receiver.whole.lock().unwrap().as_deref(), Some(&data[..]));
    }

    #[tokio::test(start_paused = true)]
    async fn snapshot_transfer_to_an_unresponsive_member_fails_as_unreachable() {
        let receiver = Arc::new(Receiver { deaf: true, ..Receiver::default() });
        assert!(matches!(send(receiver, &[1; 10]).await, Err(RPCError::Unreachable(_))));
    }
}
