//! One member of the group: it proposes, reads, transfers leadership and shuts down.

use std::{
    collections::BTreeMap,
    fmt,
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
    log::RaftLog,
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
mod incoming;
mod status;

pub use status::{FollowerStatus, MemberRole, RaftStatus};

/// The leader and its term.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize)]
pub struct Leadership {
    /// The leader, as far as this member knows.
    pub leader: Option<NodeId>,
    /// The newest term that this member knows.
    pub term: u64,
}

/// A member of the control plane. Cloning shares it; when the last clone is dropped, the member stops.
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
    reads: Level,
    leadership: Subscription<Leadership>,
    /// When a leader last sent something; the start, while none has.
    led_at: Mutex<Instant>,
    /// Whether a leader has sent something since the start.
    led: AtomicBool,
    watcher: AbortHandle,
    proposals: Semaphore,
    /// One change of the members at a time.
    changing: tokio::sync::Mutex<()>,
    arriving: Mutex<Reassembly>,
    clock: Arc<dyn Clock>,
    /// The member whose clock was too far ahead when it led last, and when that showed.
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

fn why(fatal: &Fatal<Types>) -> String {
    match fatal {
        Fatal::Stopped => "it was shut down".to_owned(),
        Fatal::Panicked => "it panicked; the node's log shows where".to_owned(),
        Fatal::StorageError(error) => error.to_string(),
    }
}

impl Consensus {
    /// Starts the member from what is on its disk. A new one waits until it creates a group or a leader adds it.
    ///
    /// # Errors
    /// If the options are invalid, the store fails, or what it holds contradicts itself.
    pub async fn start(options: Options) -> Result<Self, ConsensusError> {
        let mut config = options.config()?;
        let Options { me, log: store, state, transport, entropy, clock, observer, timeouts, reads, .. } = options;
        // Their errors have codes that the library would turn into text.
        store.vote()?;
        level::check_level(&store, &state, reads)?;
        runtime::prepare(&entropy);
        let terms = Arc::new(TermHistory::new());
        let log =
            RaftLog { me, store, terms: Arc::clone(&terms), observer: observer.clone(), unsynced_vote: Arc::default() };
        let is_behind = log.begin().and_then(|()| catching_up::begins_behind(&log));
        config.enable_elect = !is_behind.map_err(|error| ConsensusError::Corrupt { found: error.to_string() })?;
        let state_machine = StateMachine::new(me, state, observer);
        let reversions = Arc::default();
        let peers = MemberClients {
            transport: Arc::clone(&transport),
            terms: Arc::clone(&terms),
            reversions: Arc::clone(&reversions),
        };
        let raft = Raft::new(me.0, Arc::new(config), peers, log.clone(), state_machine.clone())
            .await
            .map_err(|fatal| ConsensusError::Corrupt { found: why(&fatal) })?;
        let (sender, leadership) = watch::channel(Leadership::default());
        let member = Arc::new_cyclic(|member: &Weak<Member>| Member {
            me,
            watcher: tokio::spawn(follow(member.clone(), raft.server_metrics(), sender, Arc::clone(&terms)))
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
            led_at: Mutex::new(Instant::now()),
            led: AtomicBool::new(false),
            proposals: Semaphore::new(limits::RAFT_PROPOSALS_MAX),
            changing: tokio::sync::Mutex::new(()),
            arriving: Mutex::default(),
            clock,
            clock_ahead: Mutex::default(),
        });
        Ok(Self(member))
    }

    /// Creates a group with this node as its only member, which others reach at `address`.
    ///
    /// # Errors
    /// [`ConsensusError::AlreadyFounded`] if this member has a log or has voted.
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
            Err(RaftError::Fatal(fatal)) => Err(ConsensusError::Stopped { why: why(&fatal) }),
        }
    }

    /// Proposes a command and waits until it is applied here. Returns the index of its entry and its outcome.
    ///
    /// # Errors
    /// Each tells whether the command can still take effect.
    pub async fn propose(&self, command: Command) -> Result<(u64, Outcome), ProposeError> {
        self.propose_in_trace(command, None).await
    }

    /// The same for a command that is part of a trace; every member gets the trace with the entry.
    ///
    /// # Errors
    /// Those of [`Consensus::propose`].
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
            Err(_) => unknown("no majority of the control nodes accepted it in time"),
            Ok(Ok(response)) => match response.data.0 {
                Some(outcome) => Ok((response.log_id.index, outcome)),
                None => unknown("another entry took its place"),
            },
            Ok(Err(RaftError::APIError(ClientWriteError::ForwardToLeader(forward)))) => {
                Err(ProposeError::NotLeader { leader: self.other(forward.leader_id) })
            }
            Ok(Err(RaftError::APIError(error))) => unknown(&error.to_string()),
            Ok(Err(RaftError::Fatal(fatal))) => Err(ProposeError::Stopped { why: why(&fatal) }),
        }
    }

    /// The highest format level on this member's disk.
    pub fn stored_level(&self) -> Result<Level, ConsensusError> {
        Ok(level::stored(&self.0.log.store, self.0.state_machine.store())?.0)
    }

    /// A leader other than this member: the library still returns this one after it has lost its majority.
    fn other(&self, leader: Option<u64>) -> Option<NodeId> {
        leader.map(NodeId).filter(|leader| *leader != self.0.me)
    }

    /// Waits until this member has applied everything that was acknowledged anywhere before the call; then
    /// [`Consensus::state`] sees it. The leader asks a majority whether it still leads (never its clock), a follower
    /// asks the leader. Returns the index.
    ///
    /// # Errors
    /// If no leader with a majority answers, or this member does not catch up, within [`limits::RAFT_READ_TIMEOUT`].
    pub async fn read_index(&self) -> Result<u64, ReadError> {
        let waited = |waited_for: &str| ReadError::Timeout { waited_for: waited_for.to_owned() };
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
            Err(_) => Err(waited("a majority of the control nodes")),
        }
    }

    async fn safe_index(&self) -> Result<u64, ReadError> {
        match self.leader() {
            Some(leader) if leader == self.0.me => self.leader_index().await,
            None => Err(ReadError::NotLeader { leader: None }),
            Some(leader) => {
                let transport = &*self.0.transport;
                match network::request(transport, leader, &RaftRequest::ReadIndex, limits::RAFT_READ_TIMEOUT).await {
                    Ok(RaftResponse::ReadIndex { index }) => Ok(index),
                    Ok(_) => Err(ReadError::Timeout {
                        waited_for: format!("the leader {leader}, whose answer did not match"),
                    }),
                    Err(found) => Err(ReadError::Timeout { waited_for: format!("the leader {leader}: {found}") }),
                }
            }
        }
    }

    async fn leader_index(&self) -> Result<u64, ReadError> {
        match self.0.raft.get_read_linearizer(ReadPolicy::ReadIndex).await {
            Ok(linearizer) => Ok(linearizer.read_log_id().index()),
            Err(RaftError::APIError(LinearizableReadError::ForwardToLeader(forward))) => {
                Err(ReadError::NotLeader { leader: self.other(forward.leader_id) })
            }
            Err(RaftError::APIError(LinearizableReadError::QuorumNotEnough(_))) => {
                Err(ReadError::Timeout { waited_for: "a majority of the control nodes".to_owned() })
            }
            Err(RaftError::Fatal(fatal)) => Err(ReadError::Stopped { why: why(&fatal) }),
        }
    }

    /// This node.
    #[must_use]
    pub fn me(&self) -> NodeId {
        self.0.me
    }

    /// The state as this member has applied it; cheap, and never changed under its reader.
    #[must_use]
    pub fn state(&self) -> Arc<ClusterState> {
        self.0.state_machine.state()
    }

    /// The same, with the last entries that matter to a node's snapshot.
    #[must_use]
    pub fn state_for(&self, node: NodeId) -> (Arc<ClusterState>, LastChanges) {
        self.0.state_machine.state_for(node)
    }

    /// The last entries that this member has applied and that were part of a trace, oldest first, after the one at
    /// `index`; at most [`limits::TRACED_ENTRIES_MAX`], and none from before its start.
    #[must_use]
    pub fn traced_after(&self, index: u64) -> Vec<TracedEntry> {
        self.0.state_machine.traced_after(index)
    }

    /// The trace of the newest entry after `have` and up to `version`, if one was traced.
    #[must_use]
    pub fn newest_trace(&self, have: u64, version: u64) -> Option<TraceId> {
        let mut entries = self.traced_after(have).into_iter();
        entries.rfind(|entry| entry.index <= version && !entry.refused).map(|entry| entry.trace)
    }

    /// Notifies of each applied entry.
    #[must_use]
    pub fn applied(&self) -> Subscription<AppliedAt> {
        self.0.state_machine.applied()
    }

    /// Notifies of changes of the leader.
    #[must_use]
    pub fn leadership(&self) -> Subscription<Leadership> {
        self.0.leadership.clone()
    }

    /// The leader, unless nobody has led with a majority for longer than an election takes. The library goes on naming
    /// the last one, also one from before this member's start.
    #[must_use]
    pub fn leader(&self) -> Option<NodeId> {
        let leader = self.0.leadership.clone().get().leader?;
        let heard = leader == self.0.me || self.0.led.load(Ordering::Relaxed);
        (heard && self.leaderless_for() < self.election_wait()).then_some(leader)
    }

    /// Whether this member leads, as far as it knows; only a majority can confirm that it still does.
    #[must_use]
    pub fn is_leader(&self) -> bool {
        self.0.leadership.clone().get().leader == Some(self.0.me)
    }

    /// For how long this member has had no leader with a majority: a follower counts from the leader's last message, a
    /// leader from the last answer of a majority.
    #[must_use]
    pub fn leaderless_for(&self) -> Duration {
        let led = self.0.led_at.lock().unwrap_or_else(PoisonError::into_inner).elapsed();
        let metrics = self.0.raft.metrics();
        let metrics = metrics.borrow_watched();
        if metrics.current_leader != Some(self.0.me.0) {
            return led;
        }
        // The only voter needs no answer.
        if metrics.membership_config.membership().voter_ids().all(|voter| voter == self.0.me.0) {
            return Duration::ZERO;
        }
        metrics.last_quorum_acked.map_or(led, |acked| openraft::Instant::elapsed(&*acked))
    }

    /// Waits until the member has stopped, by [`Consensus::shutdown`] or a failure, and returns the reason.
    pub async fn stopped(&self) -> String {
        let mut metrics = self.0.raft.metrics();
        loop {
            if let Err(fatal) = &metrics.borrow_watched().running_state {
                return why(fatal);
            }
            if WatchReceiver::changed(&mut metrics).await.is_err() {
                let state = metrics.borrow_watched().running_state.clone();
                return state.map_or_else(|fatal| why(&fatal), |()| why(&Fatal::Stopped));
            }
        }
    }

    /// Stops the member. What it has acknowledged is on disk.
    pub async fn shutdown(&self) {
        if let Err(error) = self.0.raft.shutdown().await {
            tracing::error!(%error, "the control plane's member did not stop in order");
        }
    }

    /// As long as an election may take, with one failed vote.
    fn election_wait(&self) -> Duration {
        self.0.timeouts.election_max * 4
    }
}

/// Notifies of changes of the leader, and completes a change of the members that the last leader left half done.
async fn follow(
    member: Weak<Member>,
    mut metrics: WatchReceiverOf<Types, RaftServerMetrics<Types>>,
    leadership: watch::Sender<Leadership>,
    terms: Arc<TermHistory>,
) {
    loop {
        let (now, joint) = {
            let metrics = metrics.borrow_and_update();
            let joint = metrics.membership_config.membership().get_joint_config().len() > 1;
            (Leadership { leader: metrics.current_leader.map(NodeId), term: metrics.vote.leader_id.term }, joint)
        };
        if let Some(leader) = now.leader {
            terms.leader(leader);
        }
        tell(&leadership, now);
        if joint
            && let Some(member) = member.upgrade()
            && now.leader == Some(member.me)
        {
            tokio::spawn(async move { Consensus(member).complete_change().await });
        }
        if WatchReceiver::changed(&mut metrics).await.is_err() {
            tell(&leadership, Leadership { leader: None, ..now });
            return;
        }
    }
}

fn tell(leadership: &watch::Sender<Leadership>, now: Leadership) {
    leadership.modify(|present| {
        let changed = *present != now;
        *present = now;
        changed
    });
}
