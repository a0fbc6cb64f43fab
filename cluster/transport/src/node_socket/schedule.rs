//! The timer queue that schedules the next tick of each circuit.

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::{Mutex, MutexGuard, PoisonError},
};

use postroad_core::time::{Clock, MonotonicTime};
use tokio::sync::Notify;

#[derive(Debug)]
struct Deadlines {
    due: BTreeSet<(MonotonicTime, u64)>,
    by_circuit: BTreeMap<u64, MonotonicTime>,
    /// The time until which the tick task is sleeping.
    sleeps_until: MonotonicTime,
}

/// The next ticks of all circuits.
#[derive(Debug)]
pub(super) struct Schedule {
    times: Mutex<Deadlines>,
    earlier: Notify,
}

impl Default for Schedule {
    fn default() -> Self {
        let times = Deadlines { due: BTreeSet::new(), by_circuit: BTreeMap::new(), sleeps_until: MonotonicTime::NEVER };
        Self { times: Mutex::new(times), earlier: Notify::new() }
    }
}

impl Schedule {
    fn lock(&self) -> MutexGuard<'_, Deadlines> {
        self.times.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Schedules a circuit's next tick at `due`. With `only_earlier`, an earlier scheduled tick is kept.
    pub(super) fn set(&self, index: u64, due: MonotonicTime, only_earlier: bool) {
        let mut times = self.lock();
        if let Some(old) = times.by_circuit.get(&index).copied() {
            if only_earlier && old <= due {
                return;
            }
            times.due.remove(&(old, index));
        }
        times.by_circuit.insert(index, due);
        times.due.insert((due, index));
        if due < times.sleeps_until {
            self.earlier.notify_one();
        }
    }

    /// Sleeps until the first tick is due.
    pub(super) async fn wait(&self, clock: &dyn Clock) {
        loop {
            let first = {
                let mut times = self.lock();
                let first = times.due.first().map_or(MonotonicTime::NEVER, |(moment, _)| *moment);
                times.sleeps_until = first;
                first
            };
            if first <= clock.now() {
                return;
            }
            tokio::select! {
                biased;
                () = self.earlier.notified() => {}
                () = clock.sleep_until(first), if first != MonotonicTime::NEVER => {
                    clock.note_wakeup(clock.now().duration_since(first));
                }
            }
        }
    }

    /// Removes and returns the circuits whose tick is due.
    pub(super) fn take_due(&self, now: MonotonicTime) -> Vec<u64> {
        let mut times = self.lock();
        let mut due = Vec::new();
        while let Some((moment, index)) = times.due.first().copied().filter(|(moment, _)| *moment <= now) {
            times.due.remove(&(moment, index));
            times.by_circuit.remove(&index);
            due.push(index);
        }
        due
    }
}
