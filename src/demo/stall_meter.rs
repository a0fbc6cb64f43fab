//! Measures the stalls of a flow: the longest time between two arrivals, in a window and overall.

use std::{
    sync::atomic::{AtomicBool, AtomicU64, Ordering},
    time::{Duration, Instant},
};

/// The meter of one flow. The receiving task writes it; others may read it.
#[derive(Debug)]
pub struct StallMeter {
    created_at: Instant,
    last_us: AtomicU64,
    window_us: AtomicU64,
    all_time_us: AtomicU64,
    ended: AtomicBool,
}

impl StallMeter {
    /// Creates a meter for a flow that starts now. The time until its first byte counts as a pause.
    pub fn new() -> Self {
        Self {
            created_at: Instant::now(),
            last_us: AtomicU64::new(0),
            window_us: AtomicU64::new(0),
            all_time_us: AtomicU64::new(0),
            ended: AtomicBool::new(false),
        }
    }

    /// Records that data arrived.
    pub fn progress(&self) {
        self.progress_at(self.now());
    }

    /// Records that the flow has ended, so it can no longer stall.
    pub fn end(&self) {
        self.progress();
        self.ended.store(true, Ordering::Relaxed);
    }

    /// Starts a new window. A pause that is in progress counts in full toward the new window.
    pub fn begin_window(&self) {
        self.window_us.store(0, Ordering::Relaxed);
    }

    /// The longest pause that ended in this window or still lasts.
    pub fn window(&self) -> Duration {
        Duration::from_micros(self.longest(&self.window_us, self.now()))
    }

    /// The longest pause since the flow began.
    pub fn longest_ever(&self) -> Duration {
        Duration::from_micros(self.longest(&self.all_time_us, self.now()))
    }

    fn now(&self) -> u64 {
        self.created_at.elapsed().as_micros() as u64
    }

    fn progress_at(&self, now_us: u64) {
        let pause = now_us.saturating_sub(self.last_us.swap(now_us, Ordering::Relaxed));
        self.window_us.fetch_max(pause, Ordering::Relaxed);
        self.all_time_us.fetch_max(pause, Ordering::Relaxed);
    }

    fn longest(&self, ended_us: &AtomicU64, now_us: u64) -> u64 {
        let ongoing = now_us.saturating_sub(self.last_us.load(Ordering::Relaxed));
        let ended = ended_us.load(Ordering::Relaxed);
        if self.ended.load(Ordering::Relaxed) { ended } else { ended.max(ongoing) }
    }
}

impl Default for StallMeter {
    fn default() -> Self {
        Self::new()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn longest_pause_includes_an_ongoing_stall() {
        let meter = StallMeter::new();
        for now_us in [10, 500, 510] {
            meter.progress_at(now_us);
        }
        assert_eq!(meter.longest(&meter.window_us, 520), 490);
        assert_eq!(meter.longest(&meter.window_us, 2_510), 2_000, "an ongoing stall should count");
    }

    #[test]
    fn new_window_resets_pauses_and_finished_flow_does_not_stall() {
        let meter = StallMeter::new();
        meter.progress_at(900);
        meter.begin_window();
        meter.progress_at(905);
        assert_eq!(meter.longest(&meter.window_us, 906), 5);
        assert_eq!(meter.longest(&meter.all_time_us, 906), 900);
        meter.ended.store(true, Ordering::Relaxed);
        assert_eq!(meter.longest(&meter.window_us, 99_999), 5);
    }
}
