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
pub(super) struct Place(usize);

#[derive(Debug)]
pub(super) struct TimeoutWatch(Arc<Inner>);

#[derive(Debug)]
struct Inner {
    clock: Arc<dyn Clock>,
    every: Duration,
    checks: AtomicU64,
    places: Mutex<Places>,
}

#[derive(Debug, Default)]
struct Places {
    /// The waker for each slot, or `None` if no splice in that slot is waiting for the next check.
    wakers: Vec<Option<Waker>>,
    free: Vec<usize>,
    /// Whether the task that counts the checks is running.
    running: bool,
}

impl Places {
    fn is_empty(&self) -> bool {
        self.wakers.len() == self.free.len()
    }
}

impl TimeoutWatch {
    pub(super) fn new(clock: Arc<dyn Clock>, every: Duration) -> Self {
        let every = every.clamp(SPLICE_CHECK_MIN, SPLICE_CHECK_MAX);
        Self(Arc::new(Inner { clock, every, checks: AtomicU64::new(0), places: Mutex::default() }))
    }

    /// The number of checks so far.
    pub(super) fn checks(&self) -> u64 {
        self.0.checks.load(Ordering::Relaxed)
    }

    /// Registers `waker` for the next check. Returns its slot and the number of checks so far.
    pub(super) fn enter(&self, waker: Waker) -> (Place, u64) {
        let mut places = self.0.lock();
        let place = places.free.pop().unwrap_or(places.wakers.len());
        if place == places.wakers.len() {
            places.wakers.push(Some(waker));
        } else {
            places.wakers[place] = Some(waker);
        }
        let idle = !std::mem::replace(&mut places.running, true);
        drop(places);
        if idle {
            tokio::spawn(run(Arc::downgrade(&self.0)));
        }
        (Place(place), self.checks())
    }

    /// Registers `waker` for the next check in an existing slot.
    pub(super) fn stay(&self, place: Place, waker: Waker) {
        let replaced = self.0.lock().wakers[place.0].replace(waker);
        // Drop outside the lock. A waker may own the last handle to a task, and dropping that task releases its slot.
        drop(replaced);
    }

    /// Releases the slot.
    pub(super) fn leave(&self, place: Place) {
        let mut places = self.0.lock();
        let removed = places.wakers[place.0].take();
        places.free.push(place.0);
        if places.is_empty() {
            // Frees the memory after a burst of connections.
            places.wakers = Vec::new();
            places.free = Vec::new();
        }
        drop(places);
        drop(removed);
    }
}

impl Inner {
    fn lock(&self) -> MutexGuard<'_, Places> {
        self.places.lock().unwrap_or_else(PoisonError::into_inner)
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
        let mut places = inner.lock();
        if places.is_empty() {
            places.running = false;
            return;
        }
        inner.checks.fetch_add(1, Ordering::Relaxed);
        let due: Vec<Waker> = places.wakers.iter_mut().filter_map(Option::take).collect();
        drop(places);
        for waker in due {
            waker.wake();
        }
    }
}
