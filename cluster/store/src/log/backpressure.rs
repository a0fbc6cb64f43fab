//! Lets the Raft member wait for a slow or full disk without blocking a thread and without failing.

use super::{LogStore, Operation};
use crate::{error::StoreError, queue::Done};

#[doc(hidden)]
impl LogStore {
    /// Whether a write of this size would block until the current commit has finished.
    pub fn is_queue_full(&self, bytes: usize) -> bool {
        self.queue.is_full(bytes)
    }

    /// Calls `done` when all earlier writes are durable. It never blocks, so the caller must wait for `done` before it
    /// calls this method again.
    pub fn flush_then(&self, done: Done) -> Result<(), StoreError> {
        self.queue.push(Operation::Append(Vec::new()), 0, done);
        self.queue.flush()
    }

    /// The sequence number of the oldest write that has neither completed nor failed.
    pub fn oldest_pending_write(&self) -> Option<u64> {
        self.queue.oldest_pending()
    }

    /// Makes writes wait for free space instead of failing. The database stays readable meanwhile, and `retry` resumes
    /// the writes.
    pub fn wait_while_full(&self) {
        self.queue.committer().database.file().enable_backlog();
    }

    /// Returns the disk's error while a write is waiting for free space.
    pub fn full_disk(&self) -> Option<StoreError> {
        self.queue.committer().database.file().backlog_cause()
    }

    /// Retries the write that is waiting for free space, without blocking.
    pub fn retry(&self) {
        self.queue.retry();
    }
}
