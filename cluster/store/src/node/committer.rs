//! Commits writes to the node database, and recovers from a full disk.
//!
//! Any other failure closes the database permanently, because after a failed sync Linux may report success for pages
//! that it has dropped.

use std::{
    collections::BTreeMap,
    mem,
    sync::{Arc, Mutex},
};

use postroad_cluster::limits::STORE_QUEUE_OPERATIONS;
use postroad_core::level::Level;

use super::{KeyWrite, Table};
use crate::{
    backend::{BackloggedFile, FailureLatch},
    database::Database,
    error::StoreError,
    queue::{Committer, Done, Numbered, lock},
};

pub(super) struct NodeCommitter {
    database: Mutex<Arc<Database>>,
    /// Writes that failed on a full disk. Only the newest value of each key is kept, so this cannot outgrow the
    /// database.
    unwritten: Mutex<BTreeMap<(Table, Vec<u8>), KeyWrite>>,
    /// Why the last commit failed, if it did.
    failure: Mutex<Option<StoreError>>,
    /// The callbacks that are waiting for `unwritten` to be committed.
    postponed: Arc<Mutex<Vec<Done>>>,
    /// The level that the header must have before the next commit.
    required_level: Mutex<Level>,
}

impl NodeCommitter {
    pub(super) fn new(database: Database) -> Self {
        Self {
            database: Mutex::new(Arc::new(database)),
            unwritten: Mutex::default(),
            failure: Mutex::default(),
            postponed: Arc::default(),
            required_level: Mutex::new(Level::FIRST),
        }
    }

    pub(super) fn require_level(&self, level: Level) {
        let mut required = lock(&self.required_level);
        *required = level.max(*required);
    }

    pub(super) fn database(&self) -> Arc<Database> {
        Arc::clone(&lock(&self.database))
    }

    pub(super) fn failure(&self) -> Option<StoreError> {
        let commit_failure = lock(&self.failure).clone();
        // The database can also be closed outside a commit, by a failed read.
        let is_final = |failure: &StoreError| !failure.is_full();
        let latch_failure = self.latch().failure().cloned();
        commit_failure.clone().filter(is_final).or(latch_failure).or(commit_failure)
    }

    pub(super) fn postponed_while_full(&self, done: Done) -> Done {
        let postponed = Arc::clone(&self.postponed);
        Box::new(move |result| {
            if result.as_ref().is_err_and(StoreError::is_full) {
                let mut postponed = lock(&postponed);
                if postponed.len() < STORE_QUEUE_OPERATIONS {
                    return postponed.push(done);
                }
            }
            done(result);
        })
    }

    fn end_postponed(&self, result: &Result<(), StoreError>) {
        let postponed = mem::take(&mut *lock(&self.postponed));
        for done in postponed {
            done(result.clone());
        }
    }

    fn write<'a>(&self, puts: impl Iterator<Item = &'a KeyWrite>) -> Result<(), StoreError> {
        let mut database = self.database();
        if database.latch().failure().is_some_and(StoreError::is_full) {
            database = Arc::new(database.reopen()?);
        }
        let level = *lock(&self.required_level);
        let apply = |transaction: &redb::WriteTransaction| -> Result<(), redb::Error> {
            for put in puts {
                let mut table = transaction.open_table(put.table.definition())?;
                match &put.value {
                    Some(value) => table.insert(put.key.as_slice(), value.as_slice())?,
                    None => table.remove(put.key.as_slice())?,
                };
            }
            Ok(())
        };
        let written = database.raise_level(level).and_then(|()| database.write(apply));
        // Publish a reopened database only after the write, so that no reader sees a value that the write replaces.
        *lock(&self.database) = database;
        written
    }
}

impl Committer for NodeCommitter {
    type Operation = Vec<KeyWrite>;

    fn commit(&self, batch: &[Numbered<Vec<KeyWrite>>]) -> Result<(), StoreError> {
        let puts: Vec<&KeyWrite> = batch.iter().flat_map(|numbered| &numbered.operation).collect();
        let mut unwritten = lock(&self.unwritten);
        let written = self.write(unwritten.values().chain(puts.iter().copied()));
        let failed_before = mem::replace(&mut *lock(&self.failure), written.clone().err()).is_some();
        match &written {
            Err(error) if error.is_full() => {
                if !failed_before {
                    tracing::error!(%error, "the disk is full; writes are queued until there is free space");
                }
                unwritten.extend(puts.into_iter().map(|put| ((put.table, put.key.clone()), put.clone())));
            }
            _ => {
                if failed_before && written.is_ok() {
                    tracing::info!("the disk has free space again, and all queued writes are stored");
                }
                unwritten.clear();
                drop(unwritten);
                self.end_postponed(&written);
            }
        }
        written
    }

    fn close(&self) {
        if let Some(failure) = self.failure() {
            self.end_postponed(&Err(failure));
        }
    }

    fn file(&self) -> Arc<BackloggedFile> {
        self.database().file()
    }

    fn latch(&self) -> Arc<FailureLatch> {
        Arc::clone(self.database().latch())
    }

    fn check(&self) -> Result<(), StoreError> {
        match self.failure() {
            Some(failure) if !failure.is_full() => self.latch().check().and(Err(failure)),
            _ => Ok(()),
        }
    }
}
