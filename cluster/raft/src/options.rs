//! The options for starting a Raft member, and its two ports: the transport and the observer.

use std::{fmt, future::Future, pin::Pin, sync::Arc, time::Duration};

use openraft::{Config, SnapshotPolicy};
use postroad_cluster::{id::NodeId, limits};
use postroad_core::{
    level::Level,
    time::{Clock, Entropy},
};
use postroad_store::{LogStore, StateStore};

use crate::error::ConsensusError;

/// A future that resolves to another member's response.
pub type Reply = Pin<Box<dyn Future<Output = Result<Vec<u8>, String>> + Send>>;

/// Sends messages to other members. Production uses the `postroad-control/1` protocol.
pub trait RaftTransport: Send + Sync + 'static {
    /// Delivers `message` to [`crate::Consensus::handle`] on `to`, and returns the response or an error message within
    /// `deadline`. Messages may be delayed, reordered, duplicated or lost.
    fn call(&self, to: NodeId, message: Vec<u8>, deadline: Duration) -> Reply;
}

/// Describes an applied entry for invariant checks.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct AppliedEntry {
    pub index: u64,
    pub term: u64,
    /// The hash of the entry, which is the same on every member; 0 for a snapshot.
    pub entry_hash: u64,
    /// The hash of the state after it, which is the same on every member.
    pub state_hash: u64,
}

/// Observes a member for the invariant checks in the simulation and in tests. The methods are called from the member's
/// own tasks and must not block.
pub trait Observer: Send + Sync + 'static {
    /// `node` has applied an entry. After a restart, the same entries are reported again.
    fn on_apply(&self, node: NodeId, entry: &AppliedEntry) {
        let _ = (node, entry);
    }

    /// `node` has installed a snapshot. `entry` is the last entry in the snapshot.
    fn on_install(&self, node: NodeId, entry: &AppliedEntry) {
        let _ = (node, entry);
    }

    /// `node`, which may be `leader` itself, has learned that a quorum elected `leader` in `term`.
    fn on_leader(&self, node: NodeId, term: u64, leader: NodeId) {
        let _ = (node, term, leader);
    }

    /// `node` has persisted its vote for `candidate` in `term` and is about to announce it.
    fn on_vote(&self, node: NodeId, term: u64, candidate: NodeId) {
        let _ = (node, term, candidate);
    }

    /// `node` is starting with this vote (term and candidate) on its disk.
    fn on_start(&self, node: NodeId, vote: Option<(u64, NodeId)>) {
        let _ = (node, vote);
    }
}

/// The Raft timeouts. The heartbeat interval must exceed the longest round trip, and the election timeout must span
/// several heartbeats.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Timeouts {
    /// The interval between the leader's heartbeats.
    pub heartbeat: Duration,
    /// The minimum election timeout, after which a member that has not heard from a leader becomes a candidate.
    pub election_min: Duration,
    /// The maximum election timeout. Each member picks a random value between the minimum and the maximum.
    pub election_max: Duration,
}

impl Default for Timeouts {
    /// The defaults work for control nodes on different continents.
    fn default() -> Self {
        Self {
            heartbeat: Duration::from_millis(500),
            election_min: Duration::from_millis(1_500),
            election_max: Duration::from_secs(3),
        }
    }
}

/// How much of the log is kept.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Retention {
    /// The number of entries between snapshots.
    pub snapshot_entries: u64,
    /// The number of entries to keep in the log after a snapshot has covered them.
    pub keep_entries: u64,
}

impl Default for Retention {
    fn default() -> Self {
        Self { snapshot_entries: limits::RAFT_SNAPSHOT_ENTRIES, keep_entries: limits::RAFT_KEEP_ENTRIES }
    }
}

/// What a member needs to start.
#[derive(Clone)]
pub struct Options {
    /// This node.
    pub me: NodeId,
    pub log: LogStore,
    /// The store for state snapshots.
    pub state: StateStore,
    /// The transport to the other members.
    pub transport: Arc<dyn RaftTransport>,
    /// Seeds the random generator of threads that have no seed yet (see [`crate::runtime::seed`]).
    pub entropy: Arc<dyn Entropy>,
    /// The clock against which the leader's timestamps are checked.
    pub clock: Arc<dyn Clock>,
    /// The observer, if there is one.
    pub observer: Option<Arc<dyn Observer>>,
    /// The heartbeat and election timeouts.
    pub timeouts: Timeouts,
    /// The snapshot and log retention settings.
    pub retention: Retention,
    /// The highest format level that this member can read.
    pub reads: Level,
}

impl fmt::Debug for Options {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Options")
            .field("me", &self.me)
            .field("timeouts", &self.timeouts)
            .field("retention", &self.retention)
            .finish_non_exhaustive()
    }
}

fn millis(duration: Duration) -> u64 {
    u64::try_from(duration.as_millis()).unwrap_or(u64::MAX)
}

impl Options {
    /// Builds openraft's configuration. Every setting that matters is set explicitly.
    pub(crate) fn config(&self) -> Result<Config, ConsensusError> {
        let Timeouts { heartbeat, election_min, election_max } = self.timeouts;
        if election_max > Duration::from_mins(1) || self.retention.snapshot_entries == 0 {
            let found = "an election of more than a minute, or snapshots of 0 entries".to_owned();
            return Err(ConsensusError::Options { found });
        }
        let config = Config {
            cluster_name: "postroad".to_owned(),
            heartbeat_interval: millis(heartbeat),
            election_timeout_min: millis(election_min),
            election_timeout_max: millis(election_max),
            install_snapshot_timeout: millis(limits::RAFT_CHUNK_TIMEOUT),
            max_payload_entries: limits::RAFT_APPEND_ENTRIES_MAX,
            snapshot_policy: SnapshotPolicy::LogsSinceLast(self.retention.snapshot_entries),
            max_in_snapshot_log_to_keep: self.retention.keep_entries,
            snapshot_max_chunk_size: limits::RAFT_CHUNK_BYTES as u64,
            api_channel_size: Some(limits::RAFT_QUEUE_MAX),
            enable_pre_vote: Some(true),
            // Otherwise a restarted leader would resume leading without an election, although only it considers its
            // vote the newest.
            enable_leader_restore: Some(false),
            // A leader that has lost quorum stops sending heartbeats, so that the members that can reach each other
            // elect a new one.
            quorum_loss_probe_interval: Some(millis(election_max) * 2),
            // Otherwise a response from a member whose disk lost the tail of its log could stop this member.
            allow_log_reversion: Some(true),
            ..Config::default()
        };
        config.validate().map_err(|error| ConsensusError::Options { found: error.to_string() })
    }
}
