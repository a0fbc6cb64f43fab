//! The copier's ports for running blocking work and for freezing the workload.

use std::{fmt, pin::Pin, time::Duration};

pub type Pending<T> = Pin<Box<dyn Future<Output = T> + Send>>;

/// Runs blocking work.
pub trait Threads: Send + Sync + fmt::Debug + 'static {
    /// Runs `work`, which may continue after the returned future is dropped.
    fn run(&self, work: Box<dyn FnOnce() + Send>) -> Pending<()>;
}

/// Pauses every process that writes the data. Errors are human-readable messages.
pub trait Freezer: Send + Sync {
    /// Completes when all processes are frozen. They thaw automatically after `at_most`, even if this process dies.
    fn freeze(&self, at_most: Duration) -> Pending<Result<(), String>>;

    /// Thaws the processes, and returns how long they were frozen. Fails if any process may have run since the freeze.
    fn thaw(&self) -> Pending<Result<Duration, String>>;
}
