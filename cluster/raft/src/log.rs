//! Implements openraft's log storage, which holds the log and the vote, on top of the store.

use std::{
    collections::VecDeque,
    fmt::Debug,
    io,
    ops::{Bound, RangeBounds},
    sync::Arc,
};

use futures_util::{Stream, stream};
use openraft::{
    LogState, OptionalSend, RaftLogReader,
    storage::{IOFlushed, RaftLogStorage},
};
use postroad_cluster::{
    control::wire::raft::{self, LogPosition},
    id::NodeId,
    limits::RAFT_APPEND_BYTES_MAX,
};
use postroad_core::codec::{self, Message};
use postroad_store::{Done, LogStore, StoreError};
use tokio::sync::oneshot;

use crate::{
    cause::TermHistory,
    options::Observer,
    types::{self, Entry, LogId, Types, Vote},
    watch,
};

/// The log of this member. Clones share the same log.
#[derive(Clone)]
pub(crate) struct RaftLog {
    pub(crate) me: NodeId,
    pub(crate) store: LogStore,
    pub(crate) terms: Arc<TermHistory>,
    pub(crate) observer: Option<Arc<dyn Observer>>,
    /// Used only by the injected fault [`crate::mutation::skip_vote_sync`].
    pub(crate) unsynced_vote: Arc<std::sync::Mutex<Option<Vec<u8>>>>,
    pub(crate) appends: watch::Sender<Appends>,
}

/// Counts the appends to the store, which complete in order.
#[derive(Clone, Copy, Default)]
pub(crate) struct Appends {
    submitted: u64,
    completed: u64,
}

/// Converts a store error into an error that stops the member. openraft cannot recover from storage errors, and a
/// member must not continue when it is unknown whether a vote or entry reached the disk.
pub(crate) fn failed(error: impl std::error::Error + Send + Sync + 'static) -> io::Error {
    io::Error::other(error)
}

fn corrupt(what: &str, error: impl std::fmt::Display) -> io::Error {
    io::Error::new(io::ErrorKind::InvalidData, format!("{what} on this disk cannot be read: {error}"))
}

fn stored<M: Message>(bytes: &[u8]) -> io::Result<M> {
    codec::decode(bytes).map_err(|error| corrupt(M::NAME, error))
}

fn stored_entry((_, bytes): &(u64, Vec<u8>)) -> io::Result<Entry> {
    types::entry(bytes).map_err(|error| corrupt("a log entry", error))
}

fn stored_log_id(bytes: &[u8]) -> io::Result<LogId> {
    types::log_id(stored::<LogPosition>(bytes)?).map_err(|error| corrupt("a place in the log", error))
}

/// Returns a completion callback for writes that nobody awaits. A failure closes the store, so the next write reports
/// it.
fn background_callback(what: &'static str) -> Done {
    Box::new(move |result| {
        if let Err(error) = result {
            tracing::error!(code = %error.code(), %error, what, "a write to the control plane's log failed");
        }
    })
}

/// Passes a completion callback to `write` and waits until it is called.
pub(crate) async fn durable(write: impl FnOnce(Done) -> Result<(), StoreError>) -> io::Result<()> {
    let (sender, receiver) = oneshot::channel();
    let done: Done = Box::new(move |result| drop(sender.send(result)));
    write(done).map_err(failed)?;
    receiver.await.map_err(failed)?.map_err(failed)
}

impl RaftLog {
    pub(crate) fn entry_at(&self, index: u64) -> io::Result<Option<Entry>> {
        self.store.entries(index, index + 1, 0).map_err(failed)?.first().map(stored_entry).transpose()
    }

    /// Waits until the store accepts `bytes` more without blocking the thread. A stalled disk then pauses only this
    /// member.
    async fn wait_for_capacity(&self, bytes: usize) -> io::Result<()> {
        if self.store.is_queue_full(bytes) {
            durable(|done| self.store.flush_then(done)).await?;
        }
        Ok(())
    }

    /// Waits until every append that is pending now has completed.
    pub(crate) async fn wait_for_pending_appends(&self) {
        let mut appends = self.appends.subscription();
        let submitted = appends.get().submitted;
        appends.until(|appends| appends.completed >= submitted).await;
    }

    /// Notifies the observer of the vote that this member starts with.
    pub(crate) fn begin(&self) -> io::Result<()> {
        let Some(observer) = &self.observer else { return Ok(()) };
        observer.on_start(self.me, self.stored_vote()?.map(|vote| (vote.term, vote.node)));
        Ok(())
    }

    pub(crate) fn stored_vote(&self) -> io::Result<Option<raft::VoteRecord>> {
        self.store.vote().map_err(failed)?.map(|bytes| stored(&bytes)).transpose()
    }

    pub(crate) fn read_last_log_id(&self) -> io::Result<Option<LogId>> {
        match self.store.last().map_err(failed)? {
            Some(entry) => Ok(Some(stored_entry(&entry)?.log_id)),
            None => self.read_purged_log_id(),
        }
    }

    fn read_purged_log_id(&self) -> io::Result<Option<LogId>> {
        self.store.purged().map_err(failed)?.map(|(_, marker)| stored_log_id(&marker)).transpose()
    }

    fn record_vote(&self, vote: &Vote) {
        let record = types::vote_record(vote);
        if let Some(observer) = self.observer.as_ref()
            && !record.granted
        {
            observer.on_vote(self.me, record.term, record.node);
        }
        if record.granted {
            if let Some(observer) = &self.observer {
                observer.on_leader(self.me, record.term, record.node);
            }
        } else if record.node == self.me {
            self.terms.became_candidate(record.term, self.me);
        }
    }

    fn unsynced_vote(&self) -> std::sync::MutexGuard<'_, Option<Vec<u8>>> {
        self.unsynced_vote.lock().unwrap_or_else(std::sync::PoisonError::into_inner)
    }
}

/// Reads a range of entries in batches, so that only one batch at a time is in memory in its encoded form.
struct EntryBatches {
    store: LogStore,
    next: u64,
    until: u64,
    piece: VecDeque<(u64, Vec<u8>)>,
    ended: bool,
}

impl EntryBatches {
    fn new(store: &LogStore, range: &impl RangeBounds<u64>) -> Self {
        let next = match range.start_bound() {
            Bound::Included(start) => *start,
            Bound::Excluded(start) => start.saturating_add(1),
            Bound::Unbounded => 0,
        };
        let until = match range.end_bound() {
            Bound::Included(end) => end.saturating_add(1),
            Bound::Excluded(end) => *end,
            Bound::Unbounded => u64::MAX,
        };
        Self { store: store.clone(), next, until, piece: VecDeque::new(), ended: false }
    }

    fn read(&mut self) -> io::Result<()> {
        self.piece = self.store.entries(self.next, self.until, RAFT_APPEND_BYTES_MAX).map_err(failed)?.into();
        match self.piece.back() {
            Some((last, _)) => self.next = last + 1,
            None => self.ended = true,
        }
        Ok(())
    }
}

impl Iterator for EntryBatches {
    type Item = io::Result<Entry>;

    fn next(&mut self) -> Option<io::Result<Entry>> {
        let is_due = self.piece.is_empty() && !self.ended && self.next < self.until;
        if is_due && let Err(error) = self.read() {
            self.ended = true;
            return Some(Err(error));
        }
        self.piece.pop_front().as_ref().map(stored_entry)
    }
}

impl RaftLogReader<Types> for RaftLog {
    async fn try_get_log_entries<RB>(&mut self, range: RB) -> io::Result<Vec<Entry>>
    where
        RB: RangeBounds<u64> + Clone + Debug + OptionalSend,
    {
        EntryBatches::new(&self.store, &range).collect()
    }

    async fn entries_stream<RB>(&mut self, range: RB) -> impl Stream<Item = io::Result<Entry>> + OptionalSend
    where
        RB: RangeBounds<u64> + Clone + Debug + OptionalSend,
    {
        stream::iter(EntryBatches::new(&self.store, &range))
    }

    async fn limited_get_log_entries(&mut self, start: u64, end: u64) -> io::Result<Vec<Entry>> {
        let entries = self.store.entries(start, end, RAFT_APPEND_BYTES_MAX).map_err(failed)?;
        entries.iter().map(stored_entry).collect()
    }

    async fn read_vote(&mut self) -> io::Result<Option<Vote>> {
        if let Some(bytes) = &*self.unsynced_vote() {
            return Ok(Some(types::vote(stored(bytes)?).map_err(|error| corrupt("the vote", error))?));
        }
        let Some(bytes) = self.store.vote().map_err(failed)? else { return Ok(None) };
        Ok(Some(types::vote(stored(&bytes)?).map_err(|error| corrupt("the vote", error))?))
    }
}

impl RaftLogStorage<Types> for RaftLog {
    type LogReader = Self;

    async fn get_log_state(&mut self) -> io::Result<LogState<Types>> {
        Ok(LogState { last_purged_log_id: self.read_purged_log_id()?, last_log_id: self.read_last_log_id()? })
    }

    async fn get_log_reader(&mut self) -> Self {
        self.clone()
    }

    async fn save_vote(&mut self, vote: &Vote) -> io::Result<()> {
        let bytes = codec::encode(&types::vote_record(vote));
        if crate::mutation::skips_vote_sync() {
            *self.unsynced_vote() = Some(bytes);
            self.record_vote(vote);
            return Ok(());
        }
        self.wait_for_capacity(bytes.len()).await?;
        durable(|done| self.store.save_vote(bytes, done)).await?;
        self.record_vote(vote);
        Ok(())
    }

    async fn save_committed(&mut self, committed: Option<LogId>) -> io::Result<()> {
        let Some(committed) = committed else { return Ok(()) };
        self.store.save_committed(codec::encode(&types::log_position(&committed))).map_err(failed)
    }

    async fn read_committed(&mut self) -> io::Result<Option<LogId>> {
        let Some(bytes) = self.store.committed().map_err(failed)? else { return Ok(None) };
        let committed = stored_log_id(&bytes)?;
        // The stored commit index is only a hint that avoids waiting for the leader. It may be ahead of the log if the
        // log's tail was not durable yet.
        Ok(Some(committed).min(self.read_last_log_id()?))
    }

    async fn append<I>(&mut self, entries: I, callback: IOFlushed<Types>) -> io::Result<()>
    where
        I: IntoIterator<Item = Entry> + OptionalSend,
        I::IntoIter: OptionalSend,
    {
        let entries: Vec<(u64, Vec<u8>)> =
            entries.into_iter().map(|entry| (entry.log_id.index, types::entry_bytes(&entry))).collect();
        let bytes = entries.iter().map(|(_, bytes)| bytes.len()).sum();
        self.wait_for_capacity(bytes).await?;
        if let Some(vote) = self.unsynced_vote().take() {
            self.store.save_vote(vote, background_callback("vote")).map_err(failed)?;
        }
        let appends = self.appends.clone();
        appends.modify(|appends| {
            appends.submitted += 1;
            false
        });
        let done: Done = Box::new(move |result| {
            callback.io_completed(result.map_err(failed));
            appends.modify(|appends| {
                appends.completed += 1;
                true
            });
        });
        self.store.append(entries, done).map_err(failed)
    }

    async fn truncate_after(&mut self, last: Option<LogId>) -> io::Result<()> {
        let from = last.map_or(0, |last| last.index + 1);
        self.wait_for_capacity(0).await?;
        self.store.truncate_from(from, background_callback("truncation")).map_err(failed)
    }

    async fn purge(&mut self, through: LogId) -> io::Result<()> {
        let marker = codec::encode(&types::log_position(&through));
        self.wait_for_capacity(marker.len()).await?;
        self.store.purge_through(through.index, marker, background_callback("purge")).map_err(failed)
    }
}
