//! What the copier needs besides files.

use std::{fmt, pin::Pin, time::Duration};

pub type Pending<T> = Pin<Box<dyn Future<Output = T> + Send>>;

/// Runs work that blocks.
pub trait Threads: Send + Sync + fmt::Debug + 'static {
    /// The work may go on after the future is dropped.
    fn run(&self, work: Box<dyn FnOnce() + Send>) -> Pending<()>;
}

/// Pauses every process that writes the data. Errors are sentences.
pub trait Freezer: Send + Sync {
    /// Completes when all are frozen. They thaw by themselves after `at_most`, also if this process dies.
    fn freeze(&self, at_most: Duration) -> Pending<Result<(), String>>;

    /// Thaws them, and says for how long they were frozen. It fails unless no process has run since the freeze.
    fn thaw(&self) -> Pending<Result<Duration, String>>;
}
