//! The Raft state machine. It applies entries in order to the in-memory cluster state and saves snapshots to the store.

use std::{
    collections::VecDeque,
    io,
    sync::{Arc, Mutex, MutexGuard, PoisonError},
};

use futures_util::{Stream, TryStreamExt};
use openraft::{
    EntryPayload, OptionalSend, RaftSnapshotBuilder, Snapshot,
    alias::SnapshotOf,
    storage::{EntryResponder, RaftStateMachine},
};
use postroad_cluster::{
    command::Outcome,
    control::wire::raft::LogPosition,
    id::{NodeId, Version},
    limits::{RAFT_SNAPSHOT_BYTES_MAX, TRACED_ENTRIES_MAX},
    state::{
        ClusterState,
        changes::{Changes, LastChanges},
    },
};
use postroad_core::{codec, level::Level, trace::TraceId};
use postroad_store::StateStore;

use crate::{
    log::{durable, failed},
    options::{AppliedEntry, Observer},
    types::{self, ApplyResult, Entry, LogId, Meta, Proposal, StoredMembership, Types},
    watch,
};

/// The position up to which the log has been applied.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct AppliedAt {
    /// The last entry applied, if any.
    pub index: Option<u64>,
    /// The state's version after it.
    pub version: Version,
}

/// An applied entry that is part of a trace.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct TracedEntry {
    pub index: u64,
    pub trace: TraceId,
    /// The kind of its command.
    pub kind: &'static str,
    /// Whether the command was rejected.
    pub refused: bool,
}

/// Computes a 64-bit FNV-1a hash. It is for comparing states in checks and must not be used for keys.
#[must_use]
pub fn hash_of(bytes: &[u8]) -> u64 {
    bytes.iter().fold(0xCBF2_9CE4_8422_2325, |hash, byte| (hash ^ u64::from(*byte)).wrapping_mul(0x0100_0000_01B3))
}

/// The state machine of this member. Clones share the same state.
#[derive(Clone)]
pub(crate) struct StateMachine(Arc<Shared>);

struct Shared {
    me: NodeId,
    current: Mutex<CurrentState>,
    store: StateStore,
    /// The position of the last saved snapshot. The lock ensures that snapshots are saved one at a time and that an
    /// older snapshot never replaces a newer one, because the log between them may have been purged.
    saved: tokio::sync::Mutex<Option<LogPosition>>,
    applied: watch::Sender<AppliedAt>,
    observer: Option<Arc<dyn Observer>>,
}

#[derive(Default)]
struct CurrentState {
    state: Arc<ClusterState>,
    changes: Changes,
    last: Option<LogId>,
    membership: StoredMembership,
    /// A bounded list of the most recent traced entries, oldest first. It does not affect how entries are applied.
    traced: VecDeque<TracedEntry>,
}

impl CurrentState {
    fn remember(&mut self, entry: TracedEntry) {
        if self.traced.len() >= TRACED_ENTRIES_MAX {
            self.traced.pop_front();
        }
        self.traced.push_back(entry);
    }
}

impl StateMachine {
    pub(crate) fn new(me: NodeId, store: StateStore, observer: Option<Arc<dyn Observer>>) -> Self {
        let (applied, _) = watch::channel(AppliedAt::default());
        let saved = tokio::sync::Mutex::new(None);
        Self(Arc::new(Shared { me, current: Mutex::default(), store, saved, applied, observer }))
    }

    fn current(&self) -> MutexGuard<'_, CurrentState> {
        self.0.current.lock().unwrap_or_else(PoisonError::into_inner)
    }

    pub(crate) fn state(&self) -> Arc<ClusterState> {
        Arc::clone(&self.current().state)
    }

    pub(crate) fn state_for(&self, node: NodeId) -> (Arc<ClusterState>, LastChanges) {
        let current = self.current();
        (Arc::clone(&current.state), current.changes.of(&current.state, node))
    }

    pub(crate) fn store(&self) -> &StateStore {
        &self.0.store
    }

    pub(crate) fn last(&self) -> Option<LogId> {
        self.current().last
    }

    pub(crate) fn traced_after(&self, index: u64) -> Vec<TracedEntry> {
        self.current().traced.iter().filter(|entry| entry.index > index).copied().collect()
    }

    pub(crate) fn applied(&self) -> watch::Subscription<AppliedAt> {
        self.0.applied.subscription()
    }

    fn apply_one(&self, entry: Entry) -> Option<Outcome> {
        let entry_hash = self.0.observer.as_ref().map_or(0, |_| hash_of(&types::entry_bytes(&entry)));
        let mut current = self.current();
        current.last = Some(entry.log_id);
        let outcome = match entry.payload {
            EntryPayload::Blank => None,
            EntryPayload::Normal(proposal) => {
                let Proposal { command, trace, .. } = proposal;
                let index = entry.log_id.index;
                let kind = command.action.kind();
                // The state is copied only if a reader still holds it.
                let CurrentState { state, changes, .. } = &mut *current;
                let outcome = changes.apply(Arc::make_mut(state), index, *command);
                if let Some(trace) = trace {
                    let refused = outcome.refusal().is_some();
                    current.remember(TracedEntry { index, trace, kind, refused });
                }
                Some(outcome)
            }
            EntryPayload::Membership(members) => {
                current.membership = StoredMembership::new(Some(entry.log_id), members);
                None
            }
        };
        let state = Arc::clone(&current.state);
        drop(current);
        self.publish(entry.log_id, &state);
        if let Some(observer) = &self.0.observer {
            observer.on_apply(self.0.me, &applied_entry(&entry.log_id, entry_hash, &state));
        }
        outcome
    }

    fn publish(&self, last: LogId, state: &ClusterState) {
        self.0.applied.modify(|applied| {
            *applied = AppliedAt { index: Some(last.index), version: state.version };
            true
        });
    }

    /// Raises the format level in the file's header, and waits until that is durable.
    async fn raise_level(&self, level: Level) -> io::Result<()> {
        if level > self.0.store.level() {
            durable(|done| self.0.store.raise_level_then(level, done)).await?;
        }
        Ok(())
    }

    fn view(&self) -> FrozenState {
        let current = self.current();
        let meta = Meta { last_log_id: current.last, last_membership: current.membership.clone() };
        FrozenState { machine: self.clone(), meta, state: Arc::clone(&current.state) }
    }
}

fn applied_entry(last: &LogId, entry_hash: u64, state: &ClusterState) -> AppliedEntry {
    let place = types::log_position(last);
    AppliedEntry { index: place.index, term: place.term, entry_hash, state_hash: hash_of(&codec::encode(state)) }
}

fn invalid(found: String) -> io::Error {
    io::Error::new(io::ErrorKind::InvalidData, found)
}

/// The state at the time when a snapshot was requested.
pub(crate) struct FrozenState {
    machine: StateMachine,
    meta: Meta,
    state: Arc<ClusterState>,
}

impl FrozenState {
    /// Encodes the snapshot and verifies that it can be decoded. An unreadable snapshot is worse than a growing log.
    fn bytes(&self) -> io::Result<Vec<u8>> {
        let bytes = codec::encode(&*self.state);
        if bytes.len() > RAFT_SNAPSHOT_BYTES_MAX {
            return Err(invalid(format!(
                "the state is {} bytes, which exceeds the snapshot limit of {RAFT_SNAPSHOT_BYTES_MAX}: remove links, \
                 tokens or nodes",
                bytes.len()
            )));
        }
        codec::decode::<ClusterState>(&bytes)
            .map_err(|error| invalid(format!("cannot store the cluster state: {error}")))?;
        Ok(bytes)
    }
}

impl RaftSnapshotBuilder<Types> for FrozenState {
    type SnapshotData = Vec<u8>;

    async fn build_snapshot(&mut self) -> io::Result<SnapshotOf<Types, Vec<u8>>> {
        let record = types::meta_record(&self.meta)
            .ok_or_else(|| invalid("a snapshot was requested before anything was applied".to_owned()))?;
        let bytes = self.bytes()?;
        let mut saved = self.machine.0.saved.lock().await;
        if saved.is_none_or(|saved| saved < record.last) {
            let meta = codec::encode(&record);
            let data = bytes.clone();
            durable(|done| self.machine.0.store.save_snapshot_then(meta, data, done)).await?;
            *saved = Some(record.last);
        }
        Ok(Snapshot { meta: self.meta.clone(), snapshot: bytes })
    }
}

impl RaftStateMachine<Types> for StateMachine {
    type SnapshotData = Vec<u8>;
    type SnapshotBuilder = FrozenState;

    async fn applied_state(&mut self) -> io::Result<(Option<LogId>, StoredMembership)> {
        let current = self.current();
        Ok((current.last, current.membership.clone()))
    }

    async fn apply<S>(&mut self, mut entries: S) -> io::Result<()>
    where
        S: Stream<Item = io::Result<EntryResponder<Types>>> + Unpin + OptionalSend,
    {
        while let Some((entry, responder)) = entries.try_next().await? {
            let outcome = self.apply_one(entry);
            let level = self.state().level;
            self.raise_level(level).await?;
            if let Some(responder) = responder {
                responder.send(ApplyResult(outcome));
            }
        }
        Ok(())
    }

    async fn try_create_snapshot_builder(&mut self, force: bool) -> Option<FrozenState> {
        let view = self.view();
        if !force && let Err(error) = view.bytes() {
            tracing::error!(code = "CONTROL_STATE_TOO_LARGE", %error, "cannot create a snapshot, so the log keeps \
                growing");
            return None;
        }
        Some(view)
    }

    async fn get_snapshot_builder(&mut self) -> FrozenState {
        self.view()
    }

    async fn install_snapshot(&mut self, meta: &Meta, data: Vec<u8>) -> io::Result<()> {
        let (Some(record), Some(last)) = (types::meta_record(meta), meta.last_log_id) else {
            return Err(invalid("cannot install an empty snapshot".to_owned()));
        };
        let state: ClusterState =
            codec::decode(&data).map_err(|error| invalid(format!("cannot read the state snapshot: {error}")))?;
        self.raise_level(state.level).await?;
        let mut saved = self.0.saved.lock().await;
        if saved.is_none_or(|saved| saved < record.last) {
            durable(|done| self.0.store.save_snapshot_then(codec::encode(&record), data, done)).await?;
            *saved = Some(record.last);
        }
        drop(saved);
        let state = Arc::new(state);
        let membership = meta.last_membership.clone();
        let mut current = self.current();
        current.state = Arc::clone(&state);
        current.last = Some(last);
        current.membership = membership;
        current.changes = Changes::unknown_until(state.version);
        drop(current);
        self.publish(last, &state);
        if let Some(observer) = &self.0.observer {
            observer.on_install(self.0.me, &applied_entry(&last, 0, &state));
        }
        Ok(())
    }

    async fn get_current_snapshot(&mut self) -> io::Result<Option<SnapshotOf<Types, Vec<u8>>>> {
        let Some((meta, data)) = self.0.store.snapshot().map_err(failed)? else { return Ok(None) };
        let record = codec::decode(&meta).map_err(|error| invalid(format!("the state's snapshot: {error}")))?;
        let meta = types::meta(record).map_err(|error| invalid(format!("the state's snapshot: {error}")))?;
        Ok(Some(Snapshot { meta, snapshot: data }))
    }
}
