//! Stores the snapshot of the Raft state machine in `state.redb`. Each new snapshot replaces the previous one
//! atomically.

use std::{fmt, sync::Arc};

use postroad_cluster::limits;
use postroad_core::level::Level;
use redb::{ReadTransaction, ReadableTable, TableDefinition, WriteTransaction};

use crate::{
    backend::{BackloggedFile, FailureLatch},
    database::{Database, Kind},
    disk::Disk,
    error::StoreError,
    queue::{Committer, Done, Numbered, Queue, WriteMode, fail},
};

const CHUNKS: TableDefinition<u32, &[u8]> = TableDefinition::new("snapshot_chunks");
const HEADS: TableDefinition<&str, &[u8]> = TableDefinition::new("snapshot_heads");
const NEWEST: &str = "newest";

/// The size of the data length field, which precedes the metadata in the head record.
const LENGTH_BYTES: usize = 8;

/// The metadata and the data of a snapshot.
pub type Stored = (Vec<u8>, Vec<u8>);

/// The snapshot store. Clones share the same store.
#[derive(Clone)]
pub struct StateStore {
    queue: Arc<Queue<StateCommitter>>,
}

impl fmt::Debug for StateStore {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("StateStore").finish_non_exhaustive()
    }
}

enum Operation {
    /// Replaces or removes the snapshot.
    Replace(Option<Snapshot>),
    RaiseLevel(Level),
}

struct Snapshot {
    meta: Vec<u8>,
    data: Vec<u8>,
}

impl StateStore {
    pub(crate) fn open(disk: &dyn Disk, writing: WriteMode, create_if_new: bool) -> Result<Self, StoreError> {
        let database = Database::open(disk, Kind::State, create_if_new, |transaction| {
            transaction.open_table(CHUNKS)?;
            transaction.open_table(HEADS)?;
            Ok(())
        })?;
        // Detect a corrupt file now, instead of when the state machine needs its snapshot.
        database.read(&database.begin_read()?, |view| {
            view.open_table(CHUNKS)?;
            view.open_table(HEADS)?;
            Ok(())
        })?;
        Ok(Self { queue: Arc::new(Queue::new(StateCommitter { database }, writing)?) })
    }

    /// The format level in the file's header.
    pub fn level(&self) -> Level {
        self.queue.committer().database.level()
    }

    /// Raises the format level in the file's header. Call this before writing any data of that level.
    pub fn raise_level(&self, level: Level) -> Result<(), StoreError> {
        self.queue.committer().database.raise_level(level)
    }

    /// Like [`StateStore::raise_level`], without blocking. Calls `done` when the header is durable.
    #[doc(hidden)]
    pub fn raise_level_then(&self, level: Level, done: Done) -> Result<(), StoreError> {
        match self.queue.check_reserved_capacity() {
            Ok(()) => self.queue.push(Operation::RaiseLevel(level), 0, done),
            Err(error) => return fail(done, error),
        };
        self.queue.flush()
    }

    /// See [`crate::LogStore::wait_while_full`].
    #[doc(hidden)]
    pub fn wait_while_full(&self) {
        self.queue.committer().file().enable_backlog();
    }

    /// Returns the disk's error while a write is waiting for free space.
    #[doc(hidden)]
    pub fn full_disk(&self) -> Option<StoreError> {
        self.queue.committer().file().backlog_cause()
    }

    /// Retries the write that is waiting for free space, without blocking.
    #[doc(hidden)]
    pub fn retry(&self) {
        self.queue.retry();
    }

    /// Replaces the snapshot and blocks until it is durable. The size limit is [`limits::STORE_SNAPSHOT_BYTES_MAX`]
    /// bytes.
    pub fn save_snapshot(&self, meta: Vec<u8>, data: Vec<u8>) -> Result<(), StoreError> {
        let bytes = check_size(&meta, &data)?;
        self.queue.write(Operation::Replace(Some(Snapshot { meta, data })), bytes)
    }

    /// Replaces the snapshot without blocking, and calls `done` when it is durable. `done` is called exactly once, even
    /// if this returns an error. Fails with [`StoreError::Busy`] while the queue is full.
    pub fn save_snapshot_then(&self, meta: Vec<u8>, data: Vec<u8>, done: Done) -> Result<(), StoreError> {
        let capacity = check_size(&meta, &data).and_then(|bytes| self.queue.check_capacity(bytes).map(|()| bytes));
        match capacity {
            Ok(bytes) => self.queue.push(Operation::Replace(Some(Snapshot { meta, data })), bytes, done),
            Err(error) => return fail(done, error),
        };
        self.queue.flush()
    }

    /// Removes the snapshot and blocks until the removal is durable.
    #[doc(hidden)]
    pub fn clear(&self) -> Result<(), StoreError> {
        self.queue.write(Operation::Replace(None), 0)
    }

    /// Returns the metadata and data of the last durable snapshot.
    pub fn snapshot(&self) -> Result<Option<Stored>, StoreError> {
        let database = &self.queue.committer().database;
        let view = database.begin_read()?;
        let Some(read) = database.read(&view, read_snapshot)? else { return Ok(None) };
        read.map(Some).map_err(|corruption| database.corrupt(corruption.to_string()))
    }
}

fn check_size(meta: &[u8], data: &[u8]) -> Result<usize, StoreError> {
    let bytes = meta.len().saturating_add(data.len());
    let bytes_max = limits::STORE_SNAPSHOT_BYTES_MAX;
    if bytes > bytes_max { Err(StoreError::TooLarge { what: "snapshot", bytes, bytes_max }) } else { Ok(bytes) }
}

/// How a stored snapshot is corrupt.
#[derive(Debug, thiserror::Error)]
enum Corruption {
    #[error("the head of the snapshot is too short")]
    ShortHead,
    #[error("the snapshot claims {length} bytes")]
    OverLimit { length: u64 },
    #[error("chunk {number} of the snapshot is missing")]
    MissingChunk { number: u32 },
    #[error("the snapshot is longer than its {length} bytes")]
    TrailingData { length: u64 },
    #[error("the snapshot has {actual} of its {length} bytes")]
    Truncated { actual: usize, length: u64 },
}

fn read_snapshot(view: &ReadTransaction) -> Result<Option<Result<Stored, Corruption>>, redb::Error> {
    let heads = view.open_table(HEADS)?;
    let Some(head) = heads.get(NEWEST)? else { return Ok(None) };
    let Some((length, meta)) = head.value().split_first_chunk::<LENGTH_BYTES>() else {
        return Ok(Some(Err(Corruption::ShortHead)));
    };
    let length = u64::from_le_bytes(*length);
    if length > limits::STORE_SNAPSHOT_BYTES_MAX as u64 {
        return Ok(Some(Err(Corruption::OverLimit { length })));
    }
    let mut data = Vec::new();
    for (expected, chunk) in (0..).zip(view.open_table(CHUNKS)?.iter()?) {
        let (number, bytes) = chunk?;
        if number.value() != expected {
            return Ok(Some(Err(Corruption::MissingChunk { number: expected })));
        }
        if (data.len() + bytes.value().len()) as u64 > length {
            return Ok(Some(Err(Corruption::TrailingData { length })));
        }
        data.extend_from_slice(bytes.value());
    }
    if data.len() as u64 != length {
        return Ok(Some(Err(Corruption::Truncated { actual: data.len(), length })));
    }
    Ok(Some(Ok((meta.to_vec(), data))))
}

struct StateCommitter {
    database: Database,
}

impl Committer for StateCommitter {
    type Operation = Operation;

    fn commit(&self, batch: &[Numbered<Operation>]) -> Result<(), StoreError> {
        // Each snapshot replaces the previous ones, so only the last one needs to be written.
        let mut last = None;
        for numbered in batch {
            match &numbered.operation {
                Operation::Replace(snapshot) => last = Some(snapshot),
                Operation::RaiseLevel(level) => self.database.raise_level(*level)?,
            }
        }
        let Some(snapshot) = last else { return Ok(()) };
        self.database.write(|transaction| write_snapshot(transaction, snapshot.as_ref()))
    }

    fn file(&self) -> Arc<BackloggedFile> {
        self.database.file()
    }

    fn latch(&self) -> Arc<FailureLatch> {
        Arc::clone(self.database.latch())
    }
}

fn write_snapshot(transaction: &WriteTransaction, snapshot: Option<&Snapshot>) -> Result<(), redb::Error> {
    let mut chunks = transaction.open_table(CHUNKS)?;
    chunks.retain(|_, _| false)?;
    let Some(snapshot) = snapshot else {
        transaction.open_table(HEADS)?.remove(NEWEST)?;
        return Ok(());
    };
    for (number, chunk) in (0..).zip(snapshot.data.chunks(limits::STORE_CHUNK_BYTES)) {
        chunks.insert(number, chunk)?;
    }
    let length = (snapshot.data.len() as u64).to_le_bytes();
    let head = [length.as_slice(), &snapshot.meta].concat();
    transaction.open_table(HEADS)?.insert(NEWEST, head.as_slice())?;
    Ok(())
}
