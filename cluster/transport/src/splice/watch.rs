//! The watch over paths that may have to be given up: one timer for all of them, and none while there are none.
//!
//! A timer for each connection would make every short one more expensive. A path enters when it has sent bytes or is
//! half closed, is woken at each check, and leaves when everything is acknowledged.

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

/// A path's place in the watch.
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
    /// `None` where no path waits for the next check.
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

    /// Takes a place; `waker` is woken at the next check. Returns the number of checks so far.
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

    /// Waits for the next check again.
    pub(super) fn stay(&self, place: Place, waker: Waker) {
        let replaced = self.0.lock().wakers[place.0].replace(waker);
        // A waker may own the last handle of a task, whose drop would leave its own place.
        drop(replaced);
    }

    /// Gives the place up.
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

/// Checks until no path is left.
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
