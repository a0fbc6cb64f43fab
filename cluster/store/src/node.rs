//! The transactional key-value tables that every node stores in `node.redb`.

mod committer;

use std::{fmt, sync::Arc};

use postroad_cluster::limits;
use postroad_core::level::Level;
use redb::{ReadableTable, TableDefinition};

use crate::{
    database::{Database, Kind},
    disk::Disk,
    error::StoreError,
    queue::{Done, Queue, WriteMode, fail},
};
use committer::NodeCommitter;

/// A table of the node's database.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Table {
    /// Keys, certificates and the trusted authorities.
    Identity,
    /// Accepted snapshots.
    Snapshot,
    /// Promises given as a voter.
    Promise,
    TimeFloor,
    /// Everything else.
    Setting,
}

impl Table {
    pub const ALL: [Self; 5] = [Self::Identity, Self::Snapshot, Self::Promise, Self::TimeFloor, Self::Setting];

    const fn definition(self) -> TableDefinition<'static, &'static [u8], &'static [u8]> {
        TableDefinition::new(match self {
            Self::Identity => "identity",
            Self::Snapshot => "snapshot",
            Self::Promise => "promise",
            Self::TimeFloor => "time_floor",
            Self::Setting => "setting",
        })
    }
}

/// One write in a transaction.
#[derive(Clone, PartialEq, Eq)]
pub struct KeyWrite {
    pub table: Table,
    /// The key, at most [`limits::STORE_KEY_BYTES_MAX`] bytes.
    pub key: Vec<u8>,
    /// The new value, at most [`limits::STORE_VALUE_BYTES_MAX`] bytes; `None` removes the key.
    pub value: Option<Vec<u8>>,
}

/// Omits the value, which may be a private key.
impl fmt::Debug for KeyWrite {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("KeyWrite")
            .field("table", &self.table)
            .field("key", &format_args!("\"{}\"", self.key.escape_ascii()))
            .field("value_bytes", &self.value.as_ref().map(Vec::len))
            .finish()
    }
}

/// A key and its value.
pub type Row = (Vec<u8>, Vec<u8>);

/// The node's own database. Clones share the same database. Reads see only durable data, so a crash cannot undo a
/// promise that has been read.
///
/// When the queue is full, [`NodeStore::write_then`] fails with [`StoreError::Busy`]. Its callers must not block an
/// actor's thread, and they serve requests from other nodes, which will retry.
///
/// While the disk is full, reads and writes fail. The writes are kept in memory and applied in order once there is free
/// space.
#[derive(Clone)]
pub struct NodeStore {
    queue: Arc<Queue<NodeCommitter>>,
}

impl fmt::Debug for NodeStore {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("NodeStore").finish_non_exhaustive()
    }
}

impl NodeStore {
    pub(crate) fn open(disk: &dyn Disk, writing: WriteMode, create_if_new: bool) -> Result<Self, StoreError> {
        let database = Database::open(disk, Kind::Node, create_if_new, |transaction| {
            for table in Table::ALL {
                transaction.open_table(table.definition())?;
            }
            Ok(())
        })?;
        database.read(&database.begin_read()?, |view| {
            for table in Table::ALL {
                view.open_table(table.definition())?;
            }
            Ok(())
        })?;
        Ok(Self { queue: Arc::new(Queue::new(NodeCommitter::new(database), writing)?) })
    }

    /// Opens or creates `node.redb` on a disk that has no other databases.
    ///
    /// # Errors
    /// See [`crate::Databases::open`].
    pub fn open_alone(disk: &dyn Disk, writing: WriteMode) -> Result<Self, StoreError> {
        Self::open(disk, writing, true)
    }

    /// The format level in the file's header.
    pub fn level(&self) -> Level {
        self.queue.committer().database().level()
    }

    /// Raises the format level in the file's header. Call this before writing any data of that level.
    pub fn raise_level(&self, level: Level) -> Result<(), StoreError> {
        self.queue.committer().database().raise_level(level)
    }

    /// Like [`NodeStore::raise_level`], without blocking. The header is durable before any later write is.
    #[doc(hidden)]
    pub fn raise_level_with_next_write(&self, level: Level) {
        self.queue.committer().require_level(level);
    }

    /// The value of `key`, if there is one.
    pub fn get(&self, table: Table, key: &[u8]) -> Result<Option<Vec<u8>>, StoreError> {
        let database = &self.queue.committer().database();
        let view = database.begin_read()?;
        let value = database.read(&view, |view| {
            Ok(view.open_table(table.definition())?.get(key)?.map(|value| value.value().to_vec()))
        })?;
        if let Some(value) = &value {
            check_value(database, table, value)?;
        }
        Ok(value)
    }

    /// Returns all rows of the table, sorted by key.
    pub fn list(&self, table: Table) -> Result<Vec<Row>, StoreError> {
        let database = &self.queue.committer().database();
        let view = database.begin_read()?;
        let rows = database.read(&view, |view| {
            let mut rows = Vec::new();
            for row in view.open_table(table.definition())?.iter()? {
                let (key, value) = row?;
                rows.push((key.value().to_vec(), value.value().to_vec()));
            }
            Ok(rows)
        })?;
        for (_, value) in &rows {
            check_value(database, table, value)?;
        }
        Ok(rows)
    }

    /// Applies all writes in one transaction and blocks until they are durable. This must not be called from a [`Done`]
    /// callback.
    pub fn write(&self, puts: Vec<KeyWrite>) -> Result<(), StoreError> {
        let bytes = check_sizes(&puts)?;
        self.queue.write(puts, bytes)
    }

    /// Applies all writes in one transaction without blocking, and calls `done` when they are durable. `done` is called
    /// exactly once, even if this returns an error.
    pub fn write_then(&self, puts: Vec<KeyWrite>, done: Done) -> Result<(), StoreError> {
        let capacity = check_sizes(&puts).and_then(|bytes| self.queue.check_capacity(bytes).map(|()| bytes));
        match capacity {
            Ok(bytes) => self.queue.push(puts, bytes, done),
            Err(error) => return fail(done, error),
        };
        self.queue.flush()
    }

    /// Like [`NodeStore::write_then`], but treats a full disk as a slow disk: `done` is postponed until there is free
    /// space. It is meant for small writes, and also accepts them while larger writes have filled the queue.
    pub fn write_when_possible(&self, puts: Vec<KeyWrite>, done: Done) -> Result<(), StoreError> {
        let capacity = check_sizes(&puts).and_then(|bytes| self.queue.check_reserved_capacity().map(|()| bytes));
        match capacity {
            Ok(bytes) => self.queue.push(puts, bytes, self.queue.committer().postponed_while_full(done)),
            Err(error) => return fail(done, error),
        };
        self.queue.flush()
    }

    /// The sequence number of the oldest write that has neither completed nor failed. If it stays the same for long,
    /// the disk is stalled.
    #[doc(hidden)]
    pub fn oldest_pending_write(&self) -> Option<u64> {
        self.queue.oldest_pending()
    }

    /// Returns the error that currently prevents reads and writes, if any.
    pub fn failure(&self) -> Option<StoreError> {
        self.queue.committer().failure()
    }

    /// Retries the writes that failed on a full disk, without blocking. Does nothing if there was no such failure.
    pub fn retry(&self) {
        if self.failure().is_some_and(|failure| failure.is_full()) {
            // The result is available through `failure`.
            let _ = self.write_then(Vec::new(), Box::new(drop));
        }
    }
}

fn check_sizes(puts: &[KeyWrite]) -> Result<usize, StoreError> {
    let mut total: usize = 0;
    for put in puts {
        let key = put.key.len();
        let value = put.value.as_ref().map_or(0, Vec::len);
        for (what, bytes, bytes_max) in
            [("key", key, limits::STORE_KEY_BYTES_MAX), ("value", value, limits::STORE_VALUE_BYTES_MAX)]
        {
            if bytes > bytes_max {
                return Err(StoreError::TooLarge { what, bytes, bytes_max });
            }
        }
        total = total.saturating_add(key).saturating_add(value);
    }
    Ok(total)
}

fn check_value(database: &Database, table: Table, value: &[u8]) -> Result<(), StoreError> {
    if value.len() > limits::STORE_VALUE_BYTES_MAX {
        return Err(database.corrupt(format!("a value of table {table:?} has {} bytes", value.len())));
    }
    Ok(())
}

#[cfg(test)]
mod tests;
