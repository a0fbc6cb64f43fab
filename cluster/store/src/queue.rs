//! The ordered write queue of a database. It implements group commit: everything queued during one sync goes into the
//! next commit.

use std::{
    collections::VecDeque,
    mem,
    panic::{AssertUnwindSafe, catch_unwind},
    sync::{Arc, Condvar, Mutex, MutexGuard, PoisonError, mpsc},
    thread::{self, JoinHandle},
};

use postroad_cluster::limits;

use crate::{backend::FailureLatch, error::StoreError};

/// Which thread writes to the disk.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum WriteMode {
    /// Each database has a writer thread that commits in groups. Production uses this mode.
    Thread,
    /// The caller writes, with one commit per call. The simulation uses this mode, because threads would make the order
    /// nondeterministic.
    Inline,
}

/// A completion callback, which is called exactly once. It receives `Ok` when the operation is durable, and otherwise
/// the error that the call returned or that closed the database. It runs on the writer thread (or on the caller's
/// thread in inline mode) and must not block.
pub type Done = Box<dyn FnOnce(Result<(), StoreError>) + Send>;

/// Locks a mutex and ignores poisoning, because all state here is consistent between any two statements.
pub(crate) fn lock<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
}

/// Calls `done` with an error and returns it.
pub(crate) fn fail(done: Done, error: StoreError) -> Result<(), StoreError> {
    done(Err(error.clone()));
    Err(error)
}

/// An operation and its sequence number in the queue.
pub(crate) struct Numbered<O> {
    pub(crate) number: u64,
    pub(crate) operation: O,
}

/// Makes operations durable.
pub(crate) trait Committer: Send + Sync + 'static {
    /// One operation.
    type Operation: Send + 'static;
    /// Commits all of `batch` atomically and in order.
    fn commit(&self, batch: &[Numbered<Self::Operation>]) -> Result<(), StoreError>;
    /// Called when `batch` is durable, before any `done`.
    fn settled(&self, _batch: &[Numbered<Self::Operation>]) {}
    /// Called on close to write any pending data that is not part of an operation.
    fn close(&self) {}
    /// The latch of the database.
    fn latch(&self) -> Arc<FailureLatch>;
    /// Returns an error if the database has failed permanently.
    fn check(&self) -> Result<(), StoreError> {
        self.latch().check()
    }
}

struct Waiting<O> {
    queue: VecDeque<(Numbered<O>, Done)>,
    bytes: usize,
    number: u64,
    stopping: bool,
}

struct Shared<C: Committer> {
    committer: C,
    waiting: Mutex<Waiting<C::Operation>>,
    work: Condvar,
    capacity: Condvar,
    committing: Mutex<()>,
}

/// The queue of one database. Dropping it commits what is queued, then closes the database.
pub(crate) struct Queue<C: Committer> {
    shared: Arc<Shared<C>>,
    writer: Option<JoinHandle<()>>,
}

impl<C: Committer> Queue<C> {
    pub(crate) fn new(committer: C, writing: WriteMode) -> Result<Self, StoreError> {
        let file = committer.latch().file();
        let shared = Arc::new(Shared {
            committer,
            waiting: Mutex::new(Waiting { queue: VecDeque::new(), bytes: 0, number: 0, stopping: false }),
            work: Condvar::new(),
            capacity: Condvar::new(),
            committing: Mutex::new(()),
        });
        let writer = match writing {
            WriteMode::Inline => None,
            WriteMode::Thread => {
                let shared = Arc::clone(&shared);
                let thread = thread::Builder::new().name(file.to_owned()).spawn(move || shared.run());
                Some(thread.map_err(|error| StoreError::disk(file, "start the writer thread", &error))?)
            }
        };
        Ok(Self { shared, writer })
    }

    pub(crate) fn committer(&self) -> &C {
        &self.shared.committer
    }

    /// Waits until the queue has space for `bytes` more. The wait ends with the current commit, because the next commit
    /// takes the whole queue. If it takes longer than [`limits::STORE_TIMEOUT`], the disk is considered failed.
    pub(crate) fn wait_for_capacity(&self, bytes: usize) -> Result<(), StoreError> {
        let committer = self.committer();
        // A `done` callback runs on the writer thread, which would deadlock if it waited here.
        let is_writer = self.writer.as_ref().is_some_and(|writer| writer.thread().id() == thread::current().id());
        let waiting = lock(&self.shared.waiting);
        let (waiting, timeout) = self
            .shared
            .capacity
            .wait_timeout_while(waiting, limits::STORE_TIMEOUT, |waiting| {
                !is_writer && waiting.is_full(bytes) && committer.check().is_ok()
            })
            .unwrap_or_else(PoisonError::into_inner);
        drop(waiting);
        if timeout.timed_out() { Err(self.stalled()) } else { committer.check() }
    }

    /// Returns [`StoreError::Busy`] if the queue has no space for `bytes` more.
    pub(crate) fn check_capacity(&self, bytes: usize) -> Result<(), StoreError> {
        self.committer().check()?;
        let is_full = lock(&self.shared.waiting).is_full(bytes);
        if is_full { Err(StoreError::Busy { file: self.committer().latch().file() }) } else { Ok(()) }
    }

    /// Appends to the queue and returns the operation's number. [`Queue::flush`] must follow.
    pub(crate) fn push(&self, operation: C::Operation, bytes: usize, done: Done) -> u64 {
        let mut waiting = lock(&self.shared.waiting);
        waiting.number += 1;
        waiting.bytes += bytes;
        let number = waiting.number;
        waiting.queue.push_back((Numbered { number, operation }, done));
        number
    }

    /// Wakes the writer thread, or commits the queue immediately in inline mode.
    pub(crate) fn flush(&self) -> Result<(), StoreError> {
        if self.writer.is_some() {
            self.shared.work.notify_one();
            Ok(())
        } else {
            self.shared.drain()
        }
    }

    /// Appends to the queue and waits until the operation is durable.
    pub(crate) fn write(&self, operation: C::Operation, bytes: usize) -> Result<(), StoreError> {
        self.wait_for_capacity(bytes)?;
        let (sender, receiver) = mpsc::sync_channel(1);
        self.push(operation, bytes, Box::new(move |result| drop(sender.try_send(result))));
        // `done` gets the result as well.
        let _ = self.flush();
        receiver.recv_timeout(limits::STORE_TIMEOUT).unwrap_or_else(|_| Err(self.stalled()))
    }

    fn stalled(&self) -> StoreError {
        let latch = self.committer().latch();
        let found = format!("timed out after {} s", limits::STORE_TIMEOUT.as_secs());
        latch.close(StoreError::Disk { file: latch.file(), tried: "commit", found })
    }
}

impl<O> Waiting<O> {
    fn is_full(&self, bytes: usize) -> bool {
        // A single operation is always accepted; its size has a bound of its own.
        !self.queue.is_empty()
            && (self.queue.len() >= limits::STORE_QUEUE_OPERATIONS
                || self.bytes.saturating_add(bytes) > limits::STORE_QUEUE_BYTES)
    }
}

impl<C: Committer> Shared<C> {
    /// The loop of the writer thread.
    fn run(&self) {
        loop {
            let waiting = lock(&self.waiting);
            let waiting = self
                .work
                .wait_while(waiting, |waiting| waiting.queue.is_empty() && !waiting.stopping)
                .unwrap_or_else(PoisonError::into_inner);
            if waiting.queue.is_empty() {
                return;
            }
            drop(waiting);
            // The callers receive any error through their `done` callbacks.
            let _ = self.drain();
        }
    }

    /// Commits all queued operations in one batch.
    fn drain(&self) -> Result<(), StoreError> {
        let committing = lock(&self.committing);
        let taken = {
            let mut waiting = lock(&self.waiting);
            waiting.bytes = 0;
            mem::take(&mut waiting.queue)
        };
        self.capacity.notify_all();
        let (batch, dones): (Vec<_>, Vec<_>) = taken.into_iter().unzip();
        let result = if batch.is_empty() { Ok(()) } else { self.commit(&batch) };
        drop(batch);
        drop(committing);
        if result.is_err() {
            self.capacity.notify_all();
        }
        for done in dones {
            // A panicking callback must not stop the thread or prevent the other callbacks from running.
            let result = result.clone();
            if catch_unwind(AssertUnwindSafe(move || done(result))).is_err() {
                tracing::error!("a callback of the store panicked");
            }
        }
        result
    }

    fn commit(&self, batch: &[Numbered<C::Operation>]) -> Result<(), StoreError> {
        self.committer.check()?;
        self.committer.commit(batch)?;
        // A caller that timed out has already received an error, so nothing may be acknowledged after that.
        self.committer.latch().check()?;
        self.committer.settled(batch);
        Ok(())
    }
}

impl<C: Committer> Drop for Queue<C> {
    fn drop(&mut self) {
        lock(&self.shared.waiting).stopping = true;
        self.shared.work.notify_one();
        if let Some(writer) = self.writer.take() {
            // A `done` callback may drop the last handle on the writer thread. That thread cannot join itself and exits
            // on its own.
            if writer.thread().id() != thread::current().id() && writer.join().is_err() {
                tracing::error!("the store's writer thread panicked");
            }
        }
        self.shared.committer.close();
    }
}

#[cfg(test)]
mod tests;
