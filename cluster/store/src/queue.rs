//! The ordered write queue of a database. It implements group commit: everything queued during one sync goes into the
//! next commit.

use std::{
    collections::VecDeque,
    mem,
    panic::{AssertUnwindSafe, catch_unwind},
    sync::{Arc, Condvar, Mutex, MutexGuard, PoisonError, mpsc},
    thread::{self, JoinHandle},
    time::Duration,
};

use postroad_cluster::limits;

use crate::{
    backend::{BackloggedFile, FailureLatch},
    disk::DiskFile as _,
    error::StoreError,
};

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
    /// The file of the database.
    fn file(&self) -> Arc<BackloggedFile>;
    /// Returns an error if the database has failed permanently.
    fn check(&self) -> Result<(), StoreError> {
        self.latch().check()
    }
}

struct Waiting<O> {
    queue: VecDeque<(Numbered<O>, Done)>,
    bytes: usize,
    /// The number of the last operation that was queued.
    number: u64,
    /// The number of the last operation that has completed or failed.
    finished: u64,
    /// Whether the writer thread has been asked to commit.
    is_due: bool,
    stopping: bool,
}

/// The operations of one commit, and their callbacks.
type Batch<O> = (Vec<Numbered<O>>, Vec<Done>);

struct Shared<C: Committer> {
    committer: C,
    waiting: Mutex<Waiting<C::Operation>>,
    work: Condvar,
    capacity: Condvar,
    /// Locked during a commit. Holds a batch whose commit is waiting for free space.
    committing: Mutex<Option<Batch<C::Operation>>>,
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
            waiting: Mutex::new(Waiting {
                queue: VecDeque::new(),
                bytes: 0,
                number: 0,
                finished: 0,
                is_due: false,
                stopping: false,
            }),
            work: Condvar::new(),
            capacity: Condvar::new(),
            committing: Mutex::new(None),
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
    /// takes the whole queue. Fails with [`StoreError::Busy`] after [`limits::STORE_TIMEOUT`].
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
        if timeout.timed_out() { Err(self.busy()) } else { committer.check() }
    }

    pub(crate) fn is_full(&self, bytes: usize) -> bool {
        lock(&self.shared.waiting).is_full(bytes)
    }

    /// The number of the oldest operation that has not completed.
    pub(crate) fn oldest_pending(&self) -> Option<u64> {
        let waiting = lock(&self.shared.waiting);
        (waiting.finished < waiting.number).then_some(waiting.finished + 1)
    }

    fn busy(&self) -> StoreError {
        StoreError::Busy { file: self.committer().latch().file() }
    }

    /// Returns [`StoreError::Busy`] if the queue has no space for `bytes` more.
    pub(crate) fn check_capacity(&self, bytes: usize) -> Result<(), StoreError> {
        self.committer().check()?;
        if self.is_full(bytes) { Err(self.busy()) } else { Ok(()) }
    }

    /// Like [`Queue::check_capacity`], for small writes that must not fail because larger writes have filled the queue.
    pub(crate) fn check_reserved_capacity(&self) -> Result<(), StoreError> {
        self.committer().check()?;
        let len = lock(&self.shared.waiting).queue.len();
        if len >= 2 * limits::STORE_QUEUE_OPERATIONS { Err(self.busy()) } else { Ok(()) }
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
        if self.writer.is_none() {
            let shared = Arc::downgrade(&self.shared);
            let commit = move || {
                if let Some(shared) = shared.upgrade() {
                    // The callers receive any error through their `done` callbacks.
                    let _ = shared.drain();
                }
            };
            if self.committer().file().defer_commit(Box::new(commit)) {
                return Ok(());
            }
        }
        self.flush_now()
    }

    fn flush_now(&self) -> Result<(), StoreError> {
        if self.writer.is_none() {
            return self.shared.drain();
        }
        lock(&self.shared.waiting).is_due = true;
        self.shared.work.notify_one();
        Ok(())
    }

    /// Retries a commit that is waiting for free space, if there is one.
    pub(crate) fn retry(&self) {
        if self.committer().file().backlog_cause().is_some() {
            // The callers receive any error through their `done` callbacks.
            let _ = self.flush();
        }
    }

    /// Appends to the queue and waits until the operation is durable.
    pub(crate) fn write(&self, operation: C::Operation, bytes: usize) -> Result<(), StoreError> {
        self.write_within(operation, bytes, limits::STORE_TIMEOUT)
    }

    /// A timeout leaves the database open. Nothing has failed, and the operation keeps its place in the queue.
    pub(crate) fn write_within(&self, operation: C::Operation, bytes: usize, wait: Duration) -> Result<(), StoreError> {
        self.wait_for_capacity(bytes)?;
        let (sender, receiver) = mpsc::sync_channel(1);
        self.push(operation, bytes, Box::new(move |result| drop(sender.try_send(result))));
        // `done` gets the result as well.
        let _ = self.flush_now();
        receiver
            .recv_timeout(wait)
            .unwrap_or_else(|_| Err(StoreError::Pending { file: self.committer().latch().file() }))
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
            let mut waiting = self
                .work
                .wait_while(waiting, |waiting| !waiting.is_due && !waiting.stopping)
                .unwrap_or_else(PoisonError::into_inner);
            waiting.is_due = false;
            let is_stopping = waiting.stopping;
            drop(waiting);
            if is_stopping {
                return self.finish();
            }
            // The callers receive any error through their `done` callbacks.
            let _ = self.drain();
        }
    }

    /// Commits the remaining operations. They fail if the disk is still full.
    fn finish(&self) {
        let _ = self.drain();
        if let Some(error) = self.committer.file().backlog_cause() {
            self.committer.latch().close(error);
            let _ = self.drain();
        }
    }

    /// Completes the commit that is waiting for free space, and then commits all queued operations in one batch.
    fn drain(&self) -> Result<(), StoreError> {
        loop {
            let mut committing = lock(&self.committing);
            let held = committing.take();
            let was_held = held.is_some();
            let (batch, dones) = held.unwrap_or_else(|| self.take_queued());
            let Some(last) = batch.last().map(|numbered| numbered.number) else { return Ok(()) };
            let result = if was_held { self.resume_commit() } else { self.commit(&batch) };
            if result.is_ok() {
                if let Some(error) = self.committer.file().backlog_cause() {
                    if !was_held {
                        tracing::error!(%error, "the disk is full; writes are queued until there is free space");
                    }
                    *committing = Some((batch, dones));
                    return Ok(());
                }
                self.committer.settled(&batch);
            }
            drop(batch);
            lock(&self.waiting).finished = last;
            drop(committing);
            if result.is_err() {
                self.capacity.notify_all();
            }
            call_all(dones, &result);
            if !was_held {
                return result;
            }
        }
    }

    fn take_queued(&self) -> Batch<C::Operation> {
        let taken = {
            let mut waiting = lock(&self.waiting);
            waiting.bytes = 0;
            mem::take(&mut waiting.queue)
        };
        self.capacity.notify_all();
        taken.into_iter().unzip()
    }

    fn commit(&self, batch: &[Numbered<C::Operation>]) -> Result<(), StoreError> {
        self.committer.check()?;
        self.committer.commit(batch)?;
        // A failed read may have closed the database in the meantime, and nothing is acknowledged after that.
        self.committer.latch().check()
    }

    fn resume_commit(&self) -> Result<(), StoreError> {
        let latch = self.committer.latch();
        latch.check()?;
        self.committer.file().replay().map_err(|error| latch.close(error))?;
        latch.check()
    }
}

fn call_all(dones: Vec<Done>, result: &Result<(), StoreError>) {
    for done in dones {
        // A panicking callback must not stop the thread or prevent the other callbacks from running.
        let result = result.clone();
        if catch_unwind(AssertUnwindSafe(move || done(result))).is_err() {
            tracing::error!("a callback of the store panicked");
        }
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
        } else if self.oldest_pending().is_some() && self.shared.committing.try_lock().is_ok() {
            // The lock is taken only if a callback of the current commit has dropped the last handle.
            self.shared.finish();
        }
        self.shared.committer.close();
    }
}

#[cfg(test)]
mod tests;
