//! Tracks the tasks and timers of an incarnation, so that they can be counted and aborted when it ends.

use std::{
    collections::BTreeMap,
    future::{Future, poll_fn},
    panic::{AssertUnwindSafe, catch_unwind},
    pin::{Pin, pin},
    task::Poll,
};

use tokio::task::AbortHandle;

use crate::{journal::panic_text, mailbox::TimerFiring};

/// A boxed task.
pub(crate) type Task = Pin<Box<dyn Future<Output = ()> + Send>>;

/// Runs `work` to completion. If it panics, returns the panic message as the error.
pub(super) async fn catch_panic<T>(work: impl Future<Output = T>) -> Result<T, String> {
    let mut work = pin!(work);
    poll_fn(|context| match catch_unwind(AssertUnwindSafe(|| work.as_mut().poll(context))) {
        Ok(Poll::Ready(value)) => Poll::Ready(Ok(value)),
        Ok(Poll::Pending) => Poll::Pending,
        Err(panic) => Poll::Ready(Err(panic_text(&*panic))),
    })
    .await
}

#[derive(Debug, Default)]
pub(super) struct TaskSet {
    pub(super) tasks: BTreeMap<u64, AbortHandle>,
    pub(super) timers: BTreeMap<u64, (u64, AbortHandle)>,
    pub(super) reminder: Option<AbortHandle>,
    next: u64,
}

impl TaskSet {
    /// Returns a new ID for a task or timer of this actor.
    pub(super) const fn number(&mut self) -> u64 {
        self.next += 1;
        self.next
    }

    /// Whether `fired` comes from the latest timer that was set for its key. If so, that timer is removed.
    pub(super) fn consume_timer(&mut self, fired: TimerFiring) -> bool {
        let holds = self.timers.get(&fired.key).is_some_and(|(serial, _)| *serial == fired.serial);
        if holds {
            self.timers.remove(&fired.key);
        }
        holds
    }

    pub(super) fn abort_all(&mut self) {
        for (_, task) in std::mem::take(&mut self.tasks) {
            task.abort();
        }
        for (_, (_, timer)) in std::mem::take(&mut self.timers) {
            timer.abort();
        }
        if let Some(reminder) = self.reminder.take() {
            reminder.abort();
        }
    }
}
