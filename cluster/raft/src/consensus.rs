//! A member of the Raft group, with methods to propose commands, read the state, transfer leadership and shut down.
//!
//! This is a wrapper around openraft.

use std::{
    collections::BTreeMap,
    fmt, io,
    sync::{
        Arc, Mutex, PoisonError, Weak,
        atomic::{AtomicBool, Ordering},
    },
    time::Duration,
};

use openraft::{
    BasicNode, Raft, ReadPolicy,
    alias::WatchReceiverOf,
    async_runtime::WatchReceiver,
    error::{ClientWriteError, Fatal, InitializeError, LinearizableReadError, RaftError},
    metrics::RaftServerMetrics,
};
use postroad_cluster::{
    command::{Command, Outcome},
    control::wire::raft::{RaftRequest, RaftResponse},
    id::NodeId,
    limits,
    state::{ClusterState, changes::LastChanges},
};
use postroad_core::{codec, level::Level, time::Clock, trace::TraceId};
use serde::Serialize;
use tokio::{
    sync::Semaphore,
    task::AbortHandle,
    time::{Instant, timeout},
};

use crate::{
    cause::TermHistory,
    error::{ConsensusError, ProposeError, ReadError},
    level,
    log::{Appends, RaftLog},
    network::{self, MemberClients},
    options::{Options, RaftTransport, Timeouts},
    reassembly::Reassembly,
    runtime,
    state_machine::{AppliedAt, StateMachine, TracedEntry},
    types::{Proposal, Types},
    watch::{self, Subscription},
};

mod catching_up;
mod change;
mod disk;
mod incoming;
mod status;

pub use status::{FollowerStatus, MemberRole, RaftStatus};

/// The leader and its term.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize)]
pub struct Leadership {
    /// The leader, as far as this member knows.
    pub leader: Option<NodeId>,
    /// The latest term that this member knows of.
    pub term: u64,
}

/// A member of the control plane. Clones share the same member, which stops when the last clone is dropped.
#[derive(Clone)]
pub struct Consensus(Arc<Member>);

struct Member {
    me: NodeId,
    raft: Raft<Types, StateMachine>,
    state_machine: StateMachine,
    log: RaftLog,
    transport: Arc<dyn RaftTransport>,
    terms: Arc<TermHistory>,
    reversions: Arc<network::Reversions>,
    timeouts: Timeouts,
    /// The highest format level that this member can read.
    reads: Level,
    leadership: Subscription<Leadership>,
    /// When this member last heard from a leader, or its start time if it has not heard from one.
    leader_contact_at: Mutex<Instant>,
    /// Whether this member has heard from a leader since it started.
    has_heard_leader: AtomicBool,
    /// The task that runs [`watch_leadership`].
    watcher: AbortHandle,
    /// Limits the number of pending proposals.
    proposals: Semaphore,
    /// Held during a membership change, so that only one runs at a time.
    changing: tokio::sync::Mutex<()>,
    /// The chunks of a Raft snapshot that is arriving from the leader.
    arriving: Mutex<Reassembly>,
    clock: Arc<dyn Clock>,
    /// The member whose clock was too far ahead when it was last the leader, and when that was detected.
    clock_ahead: Mutex<Option<(NodeId, Instant)>>,
}

impl fmt::Debug for Consensus {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Consensus").field("me", &self.0.me).finish_non_exhaustive()
    }
}

impl Drop for Member {
    fn drop(&mut self) {
        self.watcher.abort();
    }
}

fn stop_reason(fatal: &Fatal<Types>) -> String {
    match fatal {
        Fatal::Stopped => "it was shut down".to_owned(),
        Fatal::Panicked => "it panicked; see the node's log for details".to_owned(),
        Fatal::StorageError(error) => error.to_string(),
    }
}

impl Consensus {
    /// Starts the member from the data on its disk. A new member is idle until it creates a group or a leader adds it.
    ///
    /// # Errors
    /// Fails if the options are invalid, the store fails, or the stored data is inconsistent.
    pub async fn start(options: Options) -> Result<Self, ConsensusError> {
        let mut config = options.config()?;
        let Options { me, log: store, state, transport, entropy, clock, observer, timeouts, reads, .. } = options;
        // Check the store before openraft reads it, because openraft would reduce these errors to text and lose their
        // codes.
        store.vote()?;
        level::check_level(&store, &state, reads)?;
        runtime::prepare(&entropy);
        let terms = Arc::new(TermHistory::new());
        let log = RaftLog {
            me,
            store,
            terms: Arc::clone(&terms),
            observer: observer.clone(),
            unsynced_vote: Arc::default(),
            appends: watch::channel(Appends::default()).0,
        };
        let corrupt = |error: io::Error| ConsensusError::Corrupt { found: error.to_string() };
        log.begin().map_err(corrupt)?;
        let is_behind = catching_up::begins_behind(&log).map_err(corrupt)?;
        config.enable_elect = !is_behind;
        let state_machine = StateMachine::new(me, state, observer);
        let reversions = Arc::default();
        let peers = MemberClients {
            transport: Arc::clone(&transport),
            terms: Arc::clone(&terms),
            reversions: Arc::clone(&reversions),
        };
        let raft =
            Raft::new(me.0, Arc::new(config), peers, log.clone(), state_machine.clone()).await.map_err(|error| {
                match error {
                    RaftError::Fatal(fatal) => ConsensusError::Corrupt { found: stop_reason(&fatal) },
                    RaftError::APIError(error) => ConsensusError::Options { found: error.to_string() },
                }
            })?;
        let (sender, leadership) = watch::channel(Leadership::default());
        let member = Arc::new_cyclic(|member: &Weak<Member>| Member {
            me,
            watcher: tokio::spawn(watch_leadership(member.clone(), raft.server_metrics(), sender, Arc::clone(&terms)))
                .abort_handle(),
            raft,
            state_machine,
            log,
            transport,
            terms,
            reversions,
            timeouts,
            reads,
            leadership,
            leader_contact_at: Mutex::new(Instant::now()),
            has_heard_leader: AtomicBool::new(false),
            proposals: Semaphore::new(limits::RAFT_PROPOSALS_MAX),
            changing: tokio::sync::Mutex::new(()),
            arriving: Mutex::default(),
            clock,
            clock_ahead: Mutex::default(),
        });
        Ok(Self(member))
    }

    /// Creates a group with this node as its only member. Other nodes reach it at `address`.
    ///
    /// # Errors
    /// Returns [`ConsensusError::AlreadyFounded`] if this member has a log or has voted.
    pub async fn init(&self, address: String) -> Result<(), ConsensusError> {
        self.0.terms.founded();
        let members = BTreeMap::from([(self.0.me.0, BasicNode::new(address))]);
        match self.0.raft.initialize(members).await {
            Ok(()) => {
                self.allow_elections();
                Ok(())
            }
            Err(RaftError::APIError(InitializeError::NotAllowed(_))) => Err(ConsensusError::AlreadyFounded),
            Err(RaftError::APIError(error)) => Err(ConsensusError::Corrupt { found: error.to_string() }),
            Err(RaftError::Fatal(fatal)) => Err(ConsensusError::Stopped { why: stop_reason(&fatal) }),
        }
    }

    /// Proposes a command and waits until it is applied locally. Returns its log index and its outcome.
    ///
    /// # Errors
    /// Each [`ProposeError`] variant documents whether the command may still take effect.
    pub async fn propose(&self, command: Command) -> Result<(u64, Outcome), ProposeError> {
        self.propose_in_trace(command, None).await
    }

    /// Like [`Consensus::propose`], for a command that is part of a trace. The trace ID is replicated with the entry.
    ///
    /// # Errors
    /// Same as [`Consensus::propose`].
    pub async fn propose_in_trace(
        &self,
        command: Command,
        trace: Option<TraceId>,
    ) -> Result<(u64, Outcome), ProposeError> {
        let _permit = self.0.proposals.try_acquire().map_err(|_| ProposeError::Busy)?;
        let level = self.state().level_for(&command).map_err(ProposeError::Level)?;
        let bytes = codec::encode_at(level, &command).len();
        if bytes > limits::RAFT_COMMAND_BYTES_MAX {
            return Err(ProposeError::TooLarge { bytes });
        }
        let write = self.0.raft.client_write(Proposal { command: Box::new(command), trace, level });
        let unknown = |found: &str| Err(ProposeError::Unknown { found: found.to_owned() });
        match timeout(limits::RAFT_PROPOSE_TIMEOUT, write).await {
            Err(_) => unknown("a quorum of control nodes did not accept it in time"),
            Ok(Ok(response)) => match response.data.0 {
                Some(outcome) => Ok((response.log_id.index, outcome)),
                None => unknown("it was replaced by another log entry"),
            },
            Ok(Err(RaftError::APIError(ClientWriteError::ForwardToLeader(forward)))) => {
                Err(ProposeError::NotLeader { leader: self.other_leader(forward.leader_id) })
            }
            Ok(Err(RaftError::APIError(error))) => unknown(&error.to_string()),
            Ok(Err(RaftError::Fatal(fatal))) => Err(ProposeError::Stopped { why: stop_reason(&fatal) }),
        }
    }

    /// The highest format level on this member's disk.
    pub fn stored_level(&self) -> Result<Level, ConsensusError> {
        Ok(level::stored(&self.0.log.store, self.0.state_machine.store())?.0)
    }

    /// Returns the leader that openraft reported, unless it is this member. openraft keeps reporting a leader that has
    /// lost quorum.
    fn other_leader(&self, leader: Option<u64>) -> Option<NodeId> {
        leader.map(NodeId).filter(|leader| *leader != self.0.me)
    }

    /// Prepares a linearizable read. Waits until this member has applied everything that any member acknowledged before
    /// the call, so that [`Consensus::state`] includes it. Returns the index that it waited for.
    ///
    /// A follower asks the leader for that index. The leader confirms its leadership with a quorum and never relies on
    /// its clock.
    ///
    /// # Errors
    /// Fails if no leader with a quorum responds, or this member does not catch up, within
    /// [`limits::RAFT_READ_TIMEOUT`].
    pub async fn read_index(&self) -> Result<u64, ReadError> {
        let reading = async {
            let index = self.safe_index().await?;
            let mut applied = self.applied();
            match applied.until(|applied| applied.index.is_some_and(|at| at >= index)).await {
                Some(_) => Ok(index),
                None => Err(ReadError::Stopped { why: "it was shut down".to_owned() }),
            }
        };
        match timeout(limits::RAFT_READ_TIMEOUT, reading).await {
            Ok(result) => result,
            Err(_) => Err(ReadError::Timeout { waited_for: "a quorum of control nodes".to_owned() }),
        }
    }

    /// Gets the index that a read must wait for from the current leader.
    async fn safe_index(&self) -> Result<u64, ReadError> {
        match self.leader() {
            Some(leader) if leader == self.0.me => self.leader_index().await,
            None => Err(ReadError::NotLeader { leader: None }),
            Some(leader) => {
                let transport = &*self.0.transport;
                match network::request(transport, leader, &RaftRequest::ReadIndex, limits::RAFT_READ_TIMEOUT).await {
                    Ok(RaftResponse::ReadIndex { index }) => Ok(index),
                    Ok(_) => Err(ReadError::Timeout {
                        waited_for: format!("the leader {leader}, which sent an unexpected response"),
                    }),
                    Err(error) => Err(ReadError::Timeout { waited_for: format!("the leader {leader}: {error}") }),
                }
            }
        }
    }

    /// Returns the read index on the leader, after a quorum has confirmed its leadership.
    async fn leader_index(&self) -> Result<u64, ReadError> {
        match self.0.raft.get_read_linearizer(ReadPolicy::ReadIndex).await {
            Ok(linearizer) => Ok(linearizer.read_log_id().index()),
            Err(RaftError::APIError(LinearizableReadError::ForwardToLeader(forward))) => {
                Err(ReadError::NotLeader { leader: self.other_leader(forward.leader_id) })
            }
            Err(RaftError::APIError(LinearizableReadError::QuorumNotEnough(_))) => {
                Err(ReadError::Timeout { waited_for: "a quorum of control nodes".to_owned() })
            }
            Err(RaftError::Fatal(fatal)) => Err(ReadError::Stopped { why: stop_reason(&fatal) }),
        }
    }

    /// This node.
    #[must_use]
    pub fn me(&self) -> NodeId {
        self.0.me
    }

    /// Returns the state that this member has applied. The call is cheap, and later entries do not change the result.
    #[must_use]
    pub fn state(&self) -> Arc<ClusterState> {
        self.0.state_machine.state()
    }

    /// Returns the state together with the most recent changes that affect the snapshot of `node`.
    #[must_use]
    pub fn state_for(&self, node: NodeId) -> (Arc<ClusterState>, LastChanges) {
        self.0.state_machine.state_for(node)
    }

    /// Returns the applied entries after `index` that belong to a trace, oldest first. A member keeps only the last
    /// [`limits::TRACED_ENTRIES_MAX`], and none from before it started.
    #[must_use]
    pub fn traced_after(&self, index: u64) -> Vec<TracedEntry> {
        self.0.state_machine.traced_after(index)
    }

    /// Returns the trace of the newest traced entry after `have` and up to `version`, ignoring rejected commands.
    #[must_use]
    pub fn newest_trace(&self, have: u64, version: u64) -> Option<TraceId> {
        let mut entries = self.traced_after(have).into_iter();
        let newest = entries.rfind(|entry| entry.index <= version && !entry.refused)?;
        Some(newest.trace)
    }

    /// Subscribes to the last applied entry.
    #[must_use]
    pub fn applied(&self) -> Subscription<AppliedAt> {
        self.0.state_machine.applied()
    }

    /// Subscribes to leader changes.
    #[must_use]
    pub fn leadership(&self) -> Subscription<Leadership> {
        self.0.leadership.clone()
    }

    /// Returns the leader, or `None` if there has been no leader with a quorum for longer than an election takes.
    /// openraft itself keeps reporting the last leader, even one from before this member started.
    #[must_use]
    pub fn leader(&self) -> Option<NodeId> {
        let leader = self.0.leadership.clone().get().leader?;
        let is_heard = leader == self.0.me || self.0.has_heard_leader.load(Ordering::Relaxed);
        if is_heard && self.leaderless_for() < self.election_wait() { Some(leader) } else { None }
    }

    /// Whether this member believes that it is the leader. Only a quorum can confirm that it still is.
    #[must_use]
    pub fn is_leader(&self) -> bool {
        self.0.leadership.clone().get().leader == Some(self.0.me)
    }

    /// Returns how long this member has been without a leader that has a quorum. A follower measures from the leader's
    /// last message, and a leader from the last acknowledgment by a quorum.
    #[must_use]
    pub fn leaderless_for(&self) -> Duration {
        let since_leader_heard = self.0.leader_contact_at.lock().unwrap_or_else(PoisonError::into_inner).elapsed();
        let metrics = self.0.raft.metrics();
        let metrics = metrics.borrow_watched();
        if metrics.current_leader != Some(self.0.me.0) {
            return since_leader_heard;
        }
        // A single voter is a quorum on its own.
        if metrics.membership_config.membership().voter_ids().all(|voter| voter == self.0.me.0) {
            return Duration::ZERO;
        }
        metrics.last_quorum_acked.map_or(since_leader_heard, |acked| openraft::Instant::elapsed(&*acked))
    }

    /// Waits until the member stops, through [`Consensus::shutdown`] or a failure, and returns the reason.
    pub async fn stopped(&self) -> String {
        let mut metrics = self.0.raft.metrics();
        loop {
            if let Err(fatal) = &metrics.borrow_watched().running_state {
                return stop_reason(fatal);
            }
            if WatchReceiver::changed(&mut metrics).await.is_err() {
                let state = metrics.borrow_watched().running_state.clone();
                let fatal = state.err().unwrap_or(Fatal::Stopped);
                return stop_reason(&fatal);
            }
        }
    }

    /// Stops the member. Everything that it has acknowledged is on disk.
    pub async fn shutdown(&self) {
        match timeout(limits::STORE_FLUSH_TIMEOUT, self.0.raft.shutdown()).await {
            Ok(Ok(())) => {}
            Ok(Err(error)) => tracing::error!(%error, "the Raft member did not shut down cleanly"),
            Err(_) => tracing::warn!("not waiting for the Raft member to stop, because it is waiting for the disk"),
        }
    }

    /// How long an election may take if the first round fails.
    fn election_wait(&self) -> Duration {
        self.0.timeouts.election_max * 4
    }
}

/// Publishes leader changes, and completes any membership change that the previous leader left unfinished.
async fn watch_leadership(
    member: Weak<Member>,
    mut metrics: WatchReceiverOf<Types, RaftServerMetrics<Types>>,
    leadership: watch::Sender<Leadership>,
    terms: Arc<TermHistory>,
) {
    loop {
        // The block limits the borrow of the metrics, which holds a lock. The membership is "joint" while it is
        // changing.
        let (current, is_joint) = {
            let metrics = metrics.borrow_and_update();
            let current = Leadership { leader: metrics.current_leader.map(NodeId), term: metrics.vote.leader_id.term };
            let is_joint = metrics.membership_config.membership().get_joint_config().len() > 1;
            (current, is_joint)
        };
        if let Some(leader) = current.leader {
            terms.leader(leader);
        }
        publish_if_changed(&leadership, current);
        if is_joint
            && let Some(member) = member.upgrade()
            && current.leader == Some(member.me)
        {
            tokio::spawn(async move { Consensus(member).complete_change().await });
        }
        if WatchReceiver::changed(&mut metrics).await.is_err() {
            // openraft has stopped.
            publish_if_changed(&leadership, Leadership { leader: None, ..current });
            return;
        }
    }
}

fn publish_if_changed(leadership: &watch::Sender<Leadership>, current: Leadership) {
    leadership.modify(|published| {
        let changed = *published != current;
        *published = current;
        changed
    });
}
