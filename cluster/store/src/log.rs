//! Stores the Raft log and vote in `log.redb`. Entries are readable as soon as they are appended, and durable once
//! their `done` callback is called.

mod backpressure;

use std::{
    collections::BTreeMap,
    fmt,
    sync::{Arc, Mutex},
};

use redb::{ReadTransaction, ReadableTable, ReadableTableMetadata, TableDefinition, WriteTransaction};

use crate::{
    backend::{BackloggedFile, FailureLatch},
    database::{Database, Kind},
    disk::Disk,
    error::StoreError,
    queue::{Committer, Done, Numbered, Queue, WriteMode, fail, lock},
};

const ENTRIES: TableDefinition<u64, &[u8]> = TableDefinition::new("entries");
const METADATA: TableDefinition<&str, &[u8]> = TableDefinition::new("facts");
const VOTE: &str = "vote";
const COMMITTED: &str = "committed";
const PURGED: &str = "purged";
const CATCHING_UP: &str = "catching up";

/// An entry: its index and its bytes.
type Entry = (u64, Vec<u8>);

/// The Raft log. Clones share the same log, and dropping the last clone commits all queued operations.
///
/// Votes, appends, truncations and purges share one ordered queue. After a crash, the log reflects a prefix of that
/// queue that includes every operation whose `done` callback received `Ok`. Every `done` is called exactly once, even
/// if the method itself returns an error.
///
/// When the queue is full, a call blocks until the writer thread drains the queue, which it does after each commit.
/// It waits instead of failing because a failed append stops the Raft member, and a leader on a slow disk should only
/// slow down. If the queue is still full after [`postroad_cluster::limits::STORE_TIMEOUT`], the call fails with
/// [`StoreError::Busy`]. An async caller avoids blocking with [`LogStore::is_queue_full`] and [`LogStore::flush_then`].
#[derive(Clone)]
pub struct LogStore {
    queue: Arc<Queue<LogCommitter>>,
}

impl fmt::Debug for LogStore {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("LogStore").finish_non_exhaustive()
    }
}

#[derive(Debug)]
enum Operation {
    Append(Vec<(u64, Arc<[u8]>)>),
    Vote(Vec<u8>),
    Truncate(u64),
    Purge(u64, Vec<u8>),
    Clear,
}

/// The in-memory view of the log that callers see. The database may lag behind it.
#[derive(Default)]
struct Memory {
    /// The first and last index of the log, if it has entries. Database entries outside this range are ignored.
    range: Option<(u64, u64)>,
    /// The tail of the log that may not be durable yet. Each entry carries the number of the operation that appended
    /// it.
    unsynced: BTreeMap<u64, (u64, Arc<[u8]>)>,
    purged: Option<Entry>,
    vote: Option<Vec<u8>>,
    committed: Option<Vec<u8>>,
    /// Whether `committed` is newer than the value in the database.
    is_committed_dirty: bool,
    is_catching_up: bool,
    /// Whether `is_catching_up` differs from the value in the database.
    is_catching_up_dirty: bool,
}

impl Memory {
    /// The index that the next entry must have, or `None` if the log is empty.
    fn next(&self) -> Option<u64> {
        self.range.map(|(_, last)| last + 1)
    }

    fn check_order(&self, entries: &[Entry]) -> Result<(), StoreError> {
        let lowest = self.purged.as_ref().map_or(0, |(purged, _)| purged.saturating_add(1));
        let mut next = self.next();
        for (found, _) in entries {
            let expected = next.unwrap_or(lowest);
            // An empty log may start at any index after the purged ones. `u64::MAX` is rejected so that `next` cannot
            // overflow.
            let fits = if next.is_none() { *found >= expected } else { *found == expected };
            if !fits || *found == u64::MAX {
                return Err(StoreError::OutOfOrder { expected, found: *found });
            }
            next = Some(found + 1);
        }
        Ok(())
    }

    fn append(&mut self, number: u64, entries: &[(u64, Arc<[u8]>)]) {
        for (index, bytes) in entries {
            self.unsynced.insert(*index, (number, Arc::clone(bytes)));
            self.range = Some((self.range.map_or(*index, |(first, _)| first), *index));
        }
    }

    fn truncate_from(&mut self, index: u64) {
        self.unsynced.split_off(&index);
        if let Some((first, last)) = self.range {
            self.range = (index > first).then(|| (first, last.min(index - 1)));
        }
    }

    fn purge_through(&mut self, index: u64, marker: Vec<u8>) {
        self.unsynced = self.unsynced.split_off(&index.saturating_add(1));
        if let Some((first, last)) = self.range {
            self.range = (index < last).then(|| (first.max(index + 1), last));
        }
        self.purged = Some((index, marker));
    }
}

impl LogStore {
    pub(crate) fn open(disk: &dyn Disk, writing: WriteMode, create_if_new: bool) -> Result<Self, StoreError> {
        let database = Database::open(disk, Kind::Log, create_if_new, |transaction| {
            transaction.open_table(ENTRIES)?;
            transaction.open_table(METADATA)?;
            Ok(())
        })?;
        let memory = Mutex::new(load(&database)?);
        Ok(Self { queue: Arc::new(Queue::new(LogCommitter { database, memory }, writing)?) })
    }

    /// Appends `(index, bytes)` entries, whose indexes must be consecutive. They are readable as soon as this returns.
    /// An entry may have at most [`postroad_core::limits::MESSAGE_BYTES_MAX`] bytes.
    pub fn append(&self, entries: Vec<(u64, Vec<u8>)>, done: Done) -> Result<(), StoreError> {
        let too_large = entries.iter().find(|(_, bytes)| bytes.len() > postroad_core::limits::MESSAGE_BYTES_MAX);
        if let Some((_, bytes)) = too_large {
            let error = StoreError::TooLarge {
                what: "log entry",
                bytes: bytes.len(),
                bytes_max: postroad_core::limits::MESSAGE_BYTES_MAX,
            };
            return fail(done, error);
        }
        let bytes = entries.iter().map(|(_, bytes)| bytes.len()).sum();
        self.submit(bytes, done, move |memory, push, done| {
            if let Err(error) = memory.check_order(&entries) {
                return fail(done, error);
            }
            let entries: Vec<(u64, Arc<[u8]>)> =
                entries.into_iter().map(|(index, bytes)| (index, Arc::from(bytes))).collect();
            let number = push(Operation::Append(entries.clone()), done);
            memory.append(number, &entries);
            Ok(())
        })
    }

    /// Saves the vote. The write is ordered with respect to the entries.
    pub fn save_vote(&self, vote: Vec<u8>, done: Done) -> Result<(), StoreError> {
        self.submit(vote.len(), done, move |memory, push, done| {
            memory.vote = Some(vote.clone());
            push(Operation::Vote(vote), done);
            Ok(())
        })
    }

    /// Returns the most recently saved vote, which may not be durable yet.
    pub fn vote(&self) -> Result<Option<Vec<u8>>, StoreError> {
        Ok(self.memory()?.vote.clone())
    }

    /// Saves the commit index without blocking. It is written with the next operation or on close, so it may be stale
    /// after a crash.
    pub fn save_committed(&self, committed: Vec<u8>) -> Result<(), StoreError> {
        let mut memory = self.memory()?;
        memory.committed = Some(committed);
        memory.is_committed_dirty = true;
        Ok(())
    }

    /// Returns the value that was last passed to [`LogStore::save_committed`].
    pub fn committed(&self) -> Result<Option<Vec<u8>>, StoreError> {
        Ok(self.memory()?.committed.clone())
    }

    /// Saves whether the log is still catching up with its group. The flag is written with the next operation.
    #[doc(hidden)]
    pub fn set_catching_up(&self, is_catching_up: bool) -> Result<(), StoreError> {
        let mut memory = self.memory()?;
        memory.is_catching_up_dirty ^= memory.is_catching_up != is_catching_up;
        memory.is_catching_up = is_catching_up;
        Ok(())
    }

    #[doc(hidden)]
    pub fn is_catching_up(&self) -> Result<bool, StoreError> {
        Ok(self.memory()?.is_catching_up)
    }

    /// Returns the entries in `[from, until)` in order, up to `bytes_max` bytes. The first entry is returned even if it
    /// is larger.
    pub fn entries(&self, from: u64, until: u64, bytes_max: usize) -> Result<Vec<(u64, Vec<u8>)>, StoreError> {
        let memory = self.memory()?;
        let Some((first, last)) = memory.range else { return Ok(Vec::new()) };
        let from = from.max(first);
        let until = until.min(last + 1);
        if from >= until {
            return Ok(Vec::new());
        }
        // The unsynced entries are the tail of the log. Everything before them is in the database.
        let unsynced: Vec<(u64, Arc<[u8]>)> =
            memory.unsynced.range(from..until).map(|(index, (_, bytes))| (*index, Arc::clone(bytes))).collect();
        let split = unsynced.first().map_or(until, |(index, _)| *index);
        let database = &self.queue.committer().database;
        // Open the read transaction under the lock, but read without it. The transaction still sees entries that a
        // concurrent purge removes.
        let view = (from < split).then(|| database.begin_read()).transpose()?;
        drop(memory);
        let mut gathered = ReadBatch { entries: Vec::new(), bytes: 0, bytes_max, full: false };
        if let Some(view) = view {
            database.read(&view, |view| gathered.take_committed(view, from, split))?;
            let expected = from + gathered.entries.len() as u64;
            if !gathered.full && expected != split {
                return Err(database.corrupt(format!("entry {expected} of the log is missing")));
            }
        }
        for (index, bytes) in &unsynced {
            gathered.take(*index, bytes);
        }
        gathered.check(database, from)
    }

    /// The last entry of the log.
    pub fn last(&self) -> Result<Option<(u64, Vec<u8>)>, StoreError> {
        let range = self.memory()?.range;
        match range {
            Some((_, last)) => Ok(self.entries(last, last + 1, 0)?.pop()),
            None => Ok(None),
        }
    }

    /// Removes the entries from `index` on.
    pub fn truncate_from(&self, index: u64, done: Done) -> Result<(), StoreError> {
        self.submit(0, done, move |memory, push, done| {
            memory.truncate_from(index);
            push(Operation::Truncate(index), done);
            Ok(())
        })
    }

    /// Removes the entries up to and including `index`, which does not have to exist, and stores `marker` for
    /// [`LogStore::purged`]. Does nothing if a later index has already been purged.
    pub fn purge_through(&self, index: u64, marker: Vec<u8>, done: Done) -> Result<(), StoreError> {
        self.submit(marker.len(), done, move |memory, push, done| {
            if memory.purged.as_ref().is_some_and(|(purged, _)| *purged > index) {
                push(Operation::Append(Vec::new()), done);
                return Ok(());
            }
            memory.purge_through(index, marker.clone());
            push(Operation::Purge(index, marker), done);
            Ok(())
        })
    }

    /// Removes all entries and the vote. This is for a node that is not a member of any group.
    #[doc(hidden)]
    pub fn clear(&self, done: Done) -> Result<(), StoreError> {
        self.submit(0, done, |memory, push, done| {
            *memory = Memory::default();
            push(Operation::Clear, done);
            Ok(())
        })
    }

    /// The index and marker of the last purge.
    pub fn purged(&self) -> Result<Option<(u64, Vec<u8>)>, StoreError> {
        Ok(self.memory()?.purged.clone())
    }

    fn memory(&self) -> Result<std::sync::MutexGuard<'_, Memory>, StoreError> {
        let committer = self.queue.committer();
        committer.database.latch().check()?;
        Ok(lock(&committer.memory))
    }

    /// Waits for space in the queue, then runs `act`. `act` updates the in-memory view and enqueues its operation under
    /// one lock, so that both happen in the same order.
    fn submit(
        &self,
        bytes: usize,
        done: Done,
        act: impl FnOnce(&mut Memory, &dyn Fn(Operation, Done) -> u64, Done) -> Result<(), StoreError>,
    ) -> Result<(), StoreError> {
        if let Err(error) = self.queue.wait_for_capacity(bytes) {
            return fail(done, error);
        }
        let push = |operation, done| self.queue.push(operation, bytes, done);
        act(&mut lock(&self.queue.committer().memory), &push, done)?;
        self.queue.flush()
    }
}

/// Entries read so far.
struct ReadBatch {
    entries: Vec<Entry>,
    bytes: usize,
    bytes_max: usize,
    full: bool,
}

impl ReadBatch {
    fn take(&mut self, index: u64, bytes: &[u8]) {
        let total = self.bytes.saturating_add(bytes.len());
        self.full |= !self.entries.is_empty() && total > self.bytes_max;
        if !self.full {
            self.bytes = total;
            self.entries.push((index, bytes.to_vec()));
        }
    }

    fn take_committed(&mut self, view: &ReadTransaction, from: u64, until: u64) -> Result<(), redb::Error> {
        for entry in view.open_table(ENTRIES)?.range(from..until)? {
            let (index, bytes) = entry?;
            self.take(index.value(), bytes.value());
            if self.full {
                break;
            }
        }
        Ok(())
    }

    /// Returns the entries after checking that they are contiguous and within the size limit.
    fn check(self, database: &Database, from: u64) -> Result<Vec<Entry>, StoreError> {
        for (expected, (index, bytes)) in (from..).zip(&self.entries) {
            if *index != expected {
                return Err(database.corrupt(format!("entry {expected} of the log is missing")));
            }
            if bytes.len() > postroad_core::limits::MESSAGE_BYTES_MAX {
                return Err(database.corrupt(format!("entry {index} of the log has {} bytes", bytes.len())));
            }
        }
        Ok(self.entries)
    }
}

/// The size of the index that precedes the marker in a purge record.
const PURGED_INDEX_BYTES: usize = 8;

fn load(database: &Database) -> Result<Memory, StoreError> {
    let view = database.begin_read()?;
    let (mut memory, purged, count) = database.read(&view, |view| {
        let facts = view.open_table(METADATA)?;
        let fact = |key| Ok::<_, redb::Error>(facts.get(key)?.map(|value| value.value().to_vec()));
        let entries = view.open_table(ENTRIES)?;
        let first = entries.first()?.map(|(index, _)| index.value());
        let last = entries.last()?.map(|(index, _)| index.value());
        let vote = fact(VOTE)?;
        let committed = fact(COMMITTED)?;
        let is_catching_up = fact(CATCHING_UP)?.is_some();
        let memory = Memory { range: first.zip(last), vote, committed, is_catching_up, ..Memory::default() };
        Ok((memory, fact(PURGED)?, entries.len()?))
    })?;
    if let Some(purged) = purged {
        let Some((index, marker)) = purged.split_first_chunk::<PURGED_INDEX_BYTES>() else {
            return Err(database.corrupt("the mark of the last purge is too short".to_owned()));
        };
        memory.purged = Some((u64::from_le_bytes(*index), marker.to_vec()));
    }
    if let Some((first, last)) = memory.range {
        let follows = memory.purged.as_ref().is_none_or(|(purged, _)| *purged < first);
        if !follows || last == u64::MAX || last - first + 1 != count {
            return Err(database.corrupt(format!("the log runs from {first} to {last} with {count} entries")));
        }
    }
    Ok(memory)
}

struct LogCommitter {
    database: Database,
    memory: Mutex<Memory>,
}

impl LogCommitter {
    fn commit_with(&self, batch: &[Numbered<Operation>]) -> Result<(), StoreError> {
        let (committed, is_catching_up) = {
            let mut memory = lock(&self.memory);
            let is_dirty = std::mem::take(&mut memory.is_committed_dirty);
            let is_catching_up = std::mem::take(&mut memory.is_catching_up_dirty).then_some(memory.is_catching_up);
            (if is_dirty { memory.committed.clone() } else { None }, is_catching_up)
        };
        self.database.write(|transaction| {
            for numbered in batch {
                apply(transaction, &numbered.operation)?;
            }
            if let Some(committed) = &committed {
                transaction.open_table(METADATA)?.insert(COMMITTED, committed.as_slice())?;
            }
            match is_catching_up {
                Some(true) => _ = transaction.open_table(METADATA)?.insert(CATCHING_UP, [].as_slice())?,
                Some(false) => _ = transaction.open_table(METADATA)?.remove(CATCHING_UP)?,
                None => {}
            }
            Ok(())
        })
    }
}

fn apply(transaction: &WriteTransaction, operation: &Operation) -> Result<(), redb::Error> {
    match operation {
        Operation::Append(entries) => {
            let mut table = transaction.open_table(ENTRIES)?;
            for (index, bytes) in entries {
                table.insert(index, &**bytes)?;
            }
        }
        Operation::Vote(vote) => {
            transaction.open_table(METADATA)?.insert(VOTE, vote.as_slice())?;
        }
        Operation::Truncate(index) => {
            transaction.open_table(ENTRIES)?.retain_in(*index.., |_, _| false)?;
        }
        Operation::Purge(index, marker) => {
            transaction.open_table(ENTRIES)?.retain_in(..=*index, |_, _| false)?;
            let value = [index.to_le_bytes().as_slice(), marker].concat();
            transaction.open_table(METADATA)?.insert(PURGED, value.as_slice())?;
        }
        Operation::Clear => {
            transaction.open_table(ENTRIES)?.retain(|_, _| false)?;
            transaction.open_table(METADATA)?.retain(|_, _| false)?;
        }
    }
    Ok(())
}

impl Committer for LogCommitter {
    type Operation = Operation;

    fn commit(&self, batch: &[Numbered<Operation>]) -> Result<(), StoreError> {
        self.commit_with(batch)
    }

    fn settled(&self, batch: &[Numbered<Operation>]) {
        let mut memory = lock(&self.memory);
        for numbered in batch {
            let Operation::Append(entries) = &numbered.operation else { continue };
            for (index, _) in entries {
                // A later operation may have replaced this entry.
                if memory.unsynced.get(index).is_some_and(|(number, _)| *number == numbered.number) {
                    memory.unsynced.remove(index);
                }
            }
        }
    }

    fn close(&self) {
        // An error is harmless here, because the next start just finds an older commit index.
        if lock(&self.memory).is_committed_dirty {
            let _ = self.commit_with(&[]);
        }
    }

    fn file(&self) -> Arc<BackloggedFile> {
        self.database.file()
    }

    fn latch(&self) -> Arc<FailureLatch> {
        Arc::clone(self.database.latch())
    }
}

#[cfg(test)]
mod tests;
