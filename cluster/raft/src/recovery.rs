//! Recovery from a permanent loss of quorum. A surviving control node continues alone with the data on its disk.

use std::collections::{BTreeMap, BTreeSet};

use openraft::EntryPayload;
use postroad_cluster::{
    command::{Action, Command},
    control::wire::raft::{LogPosition, MembershipRecord, StateSnapshotMeta, VoteRecord},
    id::NodeId,
    limits::{CLOCK_AHEAD_MAX, RAFT_APPEND_BYTES_MAX, RECOVERY_VERSION_JUMP},
    state::ClusterState,
};
use postroad_core::{codec, level::Level, time::WallTime};
use postroad_store::{LogStore, StateStore};

use crate::{error::ConsensusError, level, log::durable, types};

/// The Raft data on the disk of a stopped member.
#[derive(Debug)]
pub struct StoppedMember {
    me: NodeId,
    log: LogStore,
    store: StateStore,
    state: ClusterState,
    /// The last entry that was applied to the state.
    last: Option<LogPosition>,
    membership: MembershipRecord,
}

/// A control node that the recovery dropped from the group.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct LostMember {
    /// The control node.
    pub node: NodeId,
    /// Why the node could not be removed, in which case its record is kept for a replacement host. `None` if it was
    /// removed.
    pub kept_since: Option<String>,
}

impl StoppedMember {
    /// Reads the disk. This also applies entries that are not known to be committed, because they may have been.
    ///
    /// # Errors
    /// Fails if the disk fails or does not contain a group.
    pub fn read(me: NodeId, log: LogStore, store: StateStore) -> Result<Self, ConsensusError> {
        level::check_level(&log, &store, Level::NEWEST)?;
        let (meta, data) = store.snapshot()?.unzip();
        let meta: Option<StateSnapshotMeta> = meta.map(|meta| decode(&meta)).transpose()?;
        let state = data.map(|data| decode(&data)).transpose()?.unwrap_or_default();
        let last = meta.as_ref().map(|meta| meta.last);
        let membership = meta.map_or_default(|meta| meta.membership);
        let mut member = Self { me, log, store, state, last, membership };
        member.apply_log()?;
        if member.state.cluster.is_none() {
            return Err(corrupt("this control node has not received the Raft log yet"));
        }
        Ok(member)
    }

    /// Writes `state` to an empty disk with this node as the only member, for example after a restore.
    ///
    /// # Errors
    /// Fails if the disk fails. It is safe to retry.
    pub async fn begin_from(
        me: NodeId,
        log: LogStore,
        store: StateStore,
        state: ClusterState,
    ) -> Result<(), ConsensusError> {
        store.raise_level(state.level)?;
        let index = state.version.0;
        let membership = MembershipRecord { voters: Vec::new(), nodes: state.controls() };
        Self { me, log, store, state, last: None, membership }.write(0, index).await
    }

    fn apply_log(&mut self) -> Result<(), ConsensusError> {
        loop {
            let next = self.last.map_or(0, |last| last.index + 1);
            let entries = self.log.entries(next, u64::MAX, RAFT_APPEND_BYTES_MAX)?;
            if entries.is_empty() {
                return Ok(());
            }
            for (_, bytes) in &entries {
                let entry = types::entry(bytes).map_err(|error| corrupt(&error.to_string()))?;
                let position = types::log_position(&entry.log_id);
                self.last = Some(position);
                match entry.payload {
                    EntryPayload::Blank => {}
                    EntryPayload::Normal(proposal) => {
                        self.state.apply(position.index, *proposal.command);
                    }
                    EntryPayload::Membership(members) => self.membership = types::membership_record(&members),
                }
            }
        }
    }

    /// The cluster state.
    #[must_use]
    pub const fn state(&self) -> &ClusterState {
        &self.state
    }

    /// The other voting control nodes.
    #[must_use]
    pub fn other_voters(&self) -> BTreeSet<NodeId> {
        self.membership.voters.iter().flatten().copied().filter(|voter| *voter != self.me).collect()
    }

    /// Makes this node the only member and removes the other voters from the cluster, so that they are rejected if they
    /// ever come back.
    ///
    /// # Errors
    /// Fails if the disk fails. It is safe to retry.
    pub async fn go_on_alone(mut self, wall: WallTime) -> Result<Vec<LostMember>, ConsensusError> {
        let lost = self.other_voters();
        // Skip ahead, because nodes may hold newer versions than this disk and would reject anything older.
        let last = self.last.unwrap_or(LogPosition { term: 0, index: 0 });
        let mut index = last.index + RECOVERY_VERSION_JUMP;
        let mut next = || {
            index += 1;
            index
        };
        let command = |action| Command { at: wall, proposer: self.me, expected: None, action };
        if self.state.time > wall.after(CLOCK_AHEAD_MAX) {
            self.state.apply(next(), command(Action::TimeReset));
        }
        // The lost hosts can produce a proof for every join token, and may hold the only record that a token was used
        // or revoked.
        self.state.distrust_lost_controls(self.state.time.max(wall));
        let mut left = Vec::new();
        for node in lost {
            let refused = self.state.apply(next(), command(Action::NodeRemove { node })).refusal().cloned();
            let refused = if self.state.nodes.contains_key(&node) { refused } else { None };
            if refused.is_some() {
                self.state.leave_behind(self.me, next(), wall, node);
            }
            left.push(LostMember { node, kept_since: refused.map(|refusal| refusal.message) });
        }
        self.state.apply(next(), command(Action::PolicyLeaseRenew));
        self.write(last.term, index).await?;
        Ok(left)
    }

    /// Stores the state as a snapshot in a new term, and purges the log up to that snapshot.
    async fn write(&self, last_term: u64, index: u64) -> Result<(), ConsensusError> {
        let voted: Option<VoteRecord> = self.log.vote()?.map(|vote| decode(&vote)).transpose()?;
        let term = last_term.max(voted.map_or(0, |vote| vote.term)) + 1;
        let last = LogPosition { term, index };
        let address = self.membership.nodes.get(&self.me).cloned().unwrap_or_default();
        let membership =
            MembershipRecord { voters: vec![BTreeSet::from([self.me])], nodes: BTreeMap::from([(self.me, address)]) };
        let meta = StateSnapshotMeta { last, membership_at: Some(last), membership };
        let meta = codec::encode(&meta);
        let data = codec::encode(&self.state);
        let vote = codec::encode(&VoteRecord { term, node: self.me, granted: false });
        let failed = |error: std::io::Error| corrupt(&error.to_string());
        durable(|done| self.store.save_snapshot_then(meta, data, done)).await.map_err(failed)?;
        self.log.save_committed(codec::encode(&last))?;
        durable(|done| self.log.purge_through(index, codec::encode(&last), done)).await.map_err(failed)?;
        durable(|done| self.log.save_vote(vote, done)).await.map_err(failed)
    }
}

/// Erases the Raft data of a node that is not a member of the group. The vote is erased last, so a remaining vote shows
/// that the erase is incomplete.
///
/// # Errors
/// Fails if the disk fails. It is safe to retry.
pub async fn forget_group(log: &LogStore, store: &StateStore) -> Result<(), ConsensusError> {
    store.clear()?;
    durable(|done| log.clear(done)).await.map_err(|error| corrupt(&error.to_string()))
}

fn corrupt(found: &str) -> ConsensusError {
    ConsensusError::Corrupt { found: found.to_owned() }
}

fn decode<M: codec::Message>(bytes: &[u8]) -> Result<M, ConsensusError> {
    codec::decode(bytes).map_err(|error| corrupt(&error.to_string()))
}
