//! Counts how many events an actor handled in each of the last 60 seconds, and how long it spent on them.
//!
//! A *turn* is the handling of one event. Each turn is counted when it ends, so no task has to sample the actor.

use std::time::Duration;

use postroad_core::time::MonotonicTime;

/// How many seconds are kept.
pub(crate) const SECONDS: usize = 60;

/// The number and the total duration of one actor's turns, in ring buffers with one slot for each second.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Activity {
    /// The latest second in which a turn ended, counted from the host's boot.
    newest: u64,
    turns: [u32; SECONDS],
    busy_us: [u32; SECONDS],
}

impl Default for Activity {
    fn default() -> Self {
        Self { newest: 0, turns: [0; SECONDS], busy_us: [0; SECONDS] }
    }
}

/// Converts a monotonic time to whole seconds.
const fn second(at: MonotonicTime) -> u64 {
    at.0 / 1_000_000_000
}

impl Activity {
    /// Counts a turn that ended at `now`. Its whole duration `took` is added to that second.
    pub(crate) fn add(&mut self, now: MonotonicTime, took: Duration) {
        let now = second(now);
        if now > self.newest {
            // Clear the slots that are reused for the seconds since the last turn. No slot is cleared twice.
            for elapsed in (self.newest + 1).max((now + 1).saturating_sub(SECONDS as u64))..=now {
                let slot = (elapsed % SECONDS as u64) as usize;
                self.turns[slot] = 0;
                self.busy_us[slot] = 0;
            }
            self.newest = now;
        }
        let slot = (self.newest % SECONDS as u64) as usize;
        self.turns[slot] = self.turns[slot].saturating_add(1);
        let took = u32::try_from(took.as_micros()).unwrap_or(u32::MAX);
        self.busy_us[slot] = self.busy_us[slot].saturating_add(took);
    }

    /// The turns of each of the last `seconds` whole seconds before `now`, oldest first.
    pub(crate) fn turns(&self, now: MonotonicTime, seconds: usize) -> Vec<u32> {
        self.read(&self.turns, now, seconds).collect()
    }

    /// Adds the turns of each of the last whole seconds before `now`, oldest first, to `sums`.
    pub(crate) fn add_to(&self, now: MonotonicTime, sums: &mut [u32]) {
        let seconds = sums.len();
        for (sum, turns) in sums.iter_mut().zip(self.read(&self.turns, now, seconds)) {
            *sum = sum.saturating_add(turns);
        }
    }

    /// Returns the turns per second and the busy fraction over the last `seconds` whole seconds.
    pub(crate) fn load(&self, now: MonotonicTime, seconds: usize) -> (f64, f64) {
        let sum = |counters| self.read(counters, now, seconds).map(u64::from).sum::<u64>() as f64;
        let duration = seconds.clamp(1, SECONDS - 1) as f64;
        (sum(&self.turns) / duration, (sum(&self.busy_us) / (duration * 1e6)).min(1.0))
    }

    fn read<'a>(
        &'a self,
        counters: &'a [u32; SECONDS],
        now: MonotonicTime,
        seconds: usize,
    ) -> impl Iterator<Item = u32> + 'a {
        // The current second is left out, because its count is not complete yet.
        let end = second(now);
        let first = end.saturating_sub(seconds.min(SECONDS - 1) as u64);
        (first..end).map(move |at| {
            let kept = at <= self.newest && at + SECONDS as u64 > self.newest;
            if kept { counters[(at % SECONDS as u64) as usize] } else { 0 }
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const fn at(seconds: u64) -> MonotonicTime {
        MonotonicTime(seconds * 1_000_000_000)
    }

    #[test]
    fn counts_turns_per_second_with_zero_for_idle_seconds() {
        let mut activity = Activity::default();
        activity.add(at(100), Duration::from_millis(250));
        activity.add(at(100), Duration::from_millis(250));
        activity.add(at(103), Duration::from_secs(9));
        assert_eq!(activity.turns(at(104), 5), [0, 2, 0, 0, 1]);
        assert_eq!(activity.turns(at(101), 1), [2]);
        let mut sums = [1, u32::MAX, 1];
        activity.add_to(at(103), &mut sums);
        assert_eq!(sums, [3, u32::MAX, 1]);
        let (rate, busy) = activity.load(at(102), 2);
        assert!((rate - 1.0).abs() < 1e-9 && (busy - 0.25).abs() < 1e-9, "{rate} {busy}");
        assert!((activity.load(at(104), 1).1 - 1.0).abs() < 1e-9, "the load is capped at 100%");
    }

    #[test]
    fn drops_activity_older_than_a_minute() {
        let mut activity = Activity::default();
        for second in 0..200 {
            activity.add(at(second), Duration::ZERO);
        }
        assert_eq!(activity.turns(at(200), 60), [1; 59]);
        activity.add(at(1_000), Duration::ZERO);
        assert_eq!(activity.turns(at(1_001), 59).iter().sum::<u32>(), 1);
        assert_eq!(activity.turns(at(5_000), 59), [0; 59]);
    }
}
