//! Checks splices for timeouts with one shared timer, which runs only while there are splices to check.
//!
//! A timer per connection would make every short connection more expensive. A splice registers when it has sent data or
//! is half-closed, is woken at each check, and unregisters once all its data is acknowledged.

use std::{
    sync::{
        Arc, Mutex, MutexGuard, PoisonError, Weak,
        atomic::{AtomicU64, Ordering},
    },
    task::Waker,
    time::Duration,
};

use postroad_cluster::limits::{SPLICE_CHECK_MAX, SPLICE_CHECK_MIN};
use postroad_core::time::Clock;

/// A splice's slot in the watch.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Slot(usize);

#[derive(Debug)]
pub(super) struct TimeoutWatch(Arc<Inner>);

#[derive(Debug)]
struct Inner {
    clock: Arc<dyn Clock>,
    every: Duration,
    checks: AtomicU64,
    slots: Mutex<Slots>,
}

#[derive(Debug, Default)]
struct Slots {
    /// The waker for each slot, or `None` if no splice in that slot is waiting for the next check.
    wakers: Vec<Option<Waker>>,
    free: Vec<usize>,
    /// Whether the task that counts the checks is running.
    running: bool,
}

impl Slots {
    fn is_empty(&self) -> bool {
        self.wakers.len() == self.free.len()
    }
}

impl TimeoutWatch {
    pub(super) fn new(clock: Arc<dyn Clock>, every: Duration) -> Self {
        let every = every.clamp(SPLICE_CHECK_MIN, SPLICE_CHECK_MAX);
        Self(Arc::new(Inner { clock, every, checks: AtomicU64::new(0), slots: Mutex::default() }))
    }

    /// The number of checks so far.
    pub(super) fn checks(&self) -> u64 {
        self.0.checks.load(Ordering::Relaxed)
    }

    /// Registers `waker` for the next check. Returns its slot and the number of checks so far.
    pub(super) fn register(&self, waker: Waker) -> (Slot, u64) {
        let mut slots = self.0.lock();
        let slot = slots.free.pop().unwrap_or(slots.wakers.len());
        if slot == slots.wakers.len() {
            slots.wakers.push(Some(waker));
        } else {
            slots.wakers[slot] = Some(waker);
        }
        let idle = !std::mem::replace(&mut slots.running, true);
        drop(slots);
        if idle {
            tokio::spawn(run(Arc::downgrade(&self.0)));
        }
        (Slot(slot), self.checks())
    }

    /// Registers `waker` for the next check in an existing slot.
    pub(super) fn reregister(&self, slot: Slot, waker: Waker) {
        let replaced = self.0.lock().wakers[slot.0].replace(waker);
        // Drop outside the lock. A waker may own the last handle to a task, and dropping that task releases its slot.
        drop(replaced);
    }

    /// Releases the slot.
    pub(super) fn unregister(&self, slot: Slot) {
        let mut slots = self.0.lock();
        let removed = slots.wakers[slot.0].take();
        slots.free.push(slot.0);
        if slots.is_empty() {
            // Frees the memory after a burst of connections.
            slots.wakers = Vec::new();
            slots.free = Vec::new();
        }
        drop(slots);
        drop(removed);
    }
}

impl Inner {
    fn lock(&self) -> MutexGuard<'_, Slots> {
        self.slots.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

/// Runs periodic checks until no splice is registered.
async fn run(watch: Weak<Inner>) {
    loop {
        let Some(timer) =
            watch.upgrade().map(|inner| inner.clock.sleep_until(inner.clock.now().saturating_add(inner.every)))
        else {
            return;
        };
        timer.await;
        let Some(inner) = watch.upgrade() else { return };
        let mut slots = inner.lock();
        if slots.is_empty() {
            slots.running = false;
            return;
        }
        inner.checks.fetch_add(1, Ordering::Relaxed);
        let due: Vec<Waker> = slots.wakers.iter_mut().filter_map(Option::take).collect();
        drop(slots);
        for waker in due {
            waker.wake();
        }
    }
}
