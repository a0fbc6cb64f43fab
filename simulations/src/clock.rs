//! A node's simulated clock and entropy. Each clock has its own offset, rate and pauses relative to simulated time.

use std::{
    fmt,
    sync::{
        Arc, Mutex, PoisonError,
        atomic::{AtomicI64, AtomicU64, Ordering},
    },
    time::Duration,
};

use postroad_core::time::{Clock, Entropy, MonotonicTime, Timer, WallTime};
use rand::{RngExt, SeedableRng, rngs::StdRng};
use tokio::time::Instant;

/// The wall time at which every run starts: 2026-01-01 00:00 UTC, in milliseconds since the Unix epoch.
pub const WORLD_BEGINS: WallTime = WallTime(1_767_225_600_000);

/// How a node's clock differs from simulated time.
#[derive(Clone, Copy, Debug)]
pub struct Skew {
    /// The value of the boot clock at the start of the run, in nanoseconds.
    pub boot_offset_ns: u64,
    /// How far the wall clock is off, in milliseconds.
    pub wall_offset_ms: i64,
    /// How much faster than simulated time the clock runs, in parts per million.
    pub rate_ppm: i64,
}

#[derive(Debug)]
struct Shared {
    world: Instant,
    skew: Skew,
    paused_until: Mutex<Option<Instant>>,
    suspended_ns: AtomicU64,
    wall_set_ms: AtomicI64,
    wake_ups: AtomicU64,
    /// When the last timer fired.
    woken: AtomicU64,
}

/// One node's clock; clones show the same time.
#[derive(Clone, Debug)]
pub struct SimClock(Arc<Shared>);

impl SimClock {
    /// Creates a clock for a run that started at `world`.
    #[must_use]
    pub fn new(world: Instant, skew: Skew) -> Self {
        let paused_until = Mutex::new(None);
        let suspended_ns = AtomicU64::new(0);
        let wall_set_ms = AtomicI64::new(0);
        let wake_ups = AtomicU64::new(0);
        let woken = AtomicU64::new(0);
        Self(Arc::new(Shared { world, skew, paused_until, suspended_ns, wall_set_ms, wake_ups, woken }))
    }

    /// Returns the number of distinct instants at which this clock's timers have fired, excluding QUIC's own timers.
    #[must_use]
    pub fn wake_ups(&self) -> u64 {
        self.0.wake_ups.load(Ordering::Relaxed)
    }

    /// Freezes the node until `end`: its timers fire late, as after a SIGSTOP.
    pub fn pause_until(&self, end: Instant) {
        *self.0.paused_until.lock().unwrap_or_else(PoisonError::into_inner) = Some(end);
    }

    /// Simulates waking from a suspend of this length. No simulated time passes, so the clock jumps. Existing timers
    /// keep their simulated deadline, like kernel and QUIC timers do, and new timers use the new time.
    pub fn suspend(&self, length: Duration) {
        self.0.suspended_ns.fetch_add(length.as_nanos() as u64, Ordering::Relaxed);
    }

    /// Sets the wall clock `ms` milliseconds ahead of the correct time, or behind it if `ms` is negative.
    pub fn set_wall_ahead(&self, ms: i64) {
        self.0.wall_set_ms.store(ms, Ordering::Relaxed);
    }

    fn paused_until(&self) -> Option<Instant> {
        *self.0.paused_until.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Converts nanoseconds of simulated time into nanoseconds on this clock.
    fn scale(&self, world_ns: u128) -> u128 {
        let rate = 1_000_000 + i128::from(self.0.skew.rate_ppm);
        (world_ns.cast_signed() * rate / 1_000_000).cast_unsigned()
    }

    fn elapsed_ns(&self) -> u128 {
        let suspended_ns = u128::from(self.0.suspended_ns.load(Ordering::Relaxed));
        self.scale(Instant::now().duration_since(self.0.world).as_nanos()) + suspended_ns
    }

    /// Returns the first simulated instant at which this clock shows `moment`.
    fn world_instant(&self, moment: MonotonicTime) -> Instant {
        let suspended_ns = self.0.suspended_ns.load(Ordering::Relaxed);
        let here = u128::from(moment.0.saturating_sub(self.0.skew.boot_offset_ns).saturating_sub(suspended_ns));
        let rate = (1_000_000 + self.0.skew.rate_ppm).unsigned_abs();
        let world_ns = (here * 1_000_000).div_ceil(u128::from(rate));
        // tokio's timers are limited to a few years, and no simulation runs that long.
        let far = Duration::from_hours(24 * 365);
        self.0.world + Duration::from_nanos(u64::try_from(world_ns).unwrap_or(u64::MAX)).min(far)
    }
}

impl Clock for SimClock {
    fn now(&self) -> MonotonicTime {
        MonotonicTime(self.0.skew.boot_offset_ns.saturating_add(self.elapsed_ns() as u64))
    }

    fn wall(&self) -> WallTime {
        let elapsed_ms = (self.elapsed_ns() / 1_000_000) as u64;
        let ahead_ms = self.0.skew.wall_offset_ms + self.0.wall_set_ms.load(Ordering::Relaxed);
        WallTime((WORLD_BEGINS.0 + elapsed_ms).saturating_add_signed(ahead_ms))
    }

    fn was_just_paused(&self) -> bool {
        self.paused_until().is_some_and(|end| Instant::now() < end + Duration::from_secs(5))
    }

    fn sleep_until(&self, deadline: MonotonicTime) -> Timer {
        let clock = self.clone();
        Box::pin(async move {
            while clock.now() < deadline {
                tokio::time::sleep_until(clock.world_instant(deadline)).await;
            }
            while let Some(end) = clock.paused_until().filter(|end| *end > Instant::now()) {
                tokio::time::sleep_until(end).await;
            }
            let now = clock.now().0;
            if clock.0.woken.swap(now, Ordering::Relaxed) != now {
                clock.0.wake_ups.fetch_add(1, Ordering::Relaxed);
            }
        })
    }
}

/// One node's entropy: a seeded generator.
pub struct SimEntropy(Mutex<StdRng>);

impl SimEntropy {
    /// Creates a generator from a random seed.
    #[must_use]
    pub fn new(seed: u64) -> Self {
        Self(Mutex::new(StdRng::seed_from_u64(seed)))
    }
}

impl fmt::Debug for SimEntropy {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("SimEntropy")
    }
}

impl Entropy for SimEntropy {
    fn fill(&self, bytes: &mut [u8]) {
        self.0.lock().unwrap_or_else(PoisonError::into_inner).fill(bytes);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test(start_paused = true)]
    async fn timer_never_fires_early_on_fast_or_slow_clock() {
        let world = Instant::now();
        for rate_ppm in [-300, 0, 300] {
            let clock =
                SimClock::new(world, Skew { boot_offset_ns: 5_000_000_000, wall_offset_ms: -180_000, rate_ppm });
            let moment = clock.now();
            let wall = clock.wall();
            clock.sleep_until(moment.saturating_add(Duration::from_secs(100))).await;
            let spent = clock.now().duration_since(moment);
            assert!(spent >= Duration::from_secs(100) && spent < Duration::from_millis(100_010), "{spent:?}");
            assert!(clock.wall().since(wall) >= Duration::from_secs(99));
        }
    }

    #[tokio::test(start_paused = true)]
    async fn suspend_advances_the_nodes_clock() {
        let clock = SimClock::new(Instant::now(), Skew { boot_offset_ns: 7, wall_offset_ms: 0, rate_ppm: 100 });
        let moment = clock.now();
        let wall = clock.wall();
        let world = Instant::now();
        clock.suspend(Duration::from_hours(70));
        assert!(clock.now().duration_since(moment) >= Duration::from_hours(70));
        assert!(clock.wall().since(wall) >= Duration::from_hours(70));
        clock.sleep_until(moment.saturating_add(Duration::from_hours(70) + Duration::from_secs(10))).await;
        let spent = world.elapsed();
        assert!(spent > Duration::from_millis(9_990) && spent < Duration::from_millis(10_010), "{spent:?}");
    }

    #[tokio::test(start_paused = true)]
    async fn timers_of_paused_node_fire_when_it_resumes() {
        let clock = SimClock::new(Instant::now(), Skew { boot_offset_ns: 0, wall_offset_ms: 0, rate_ppm: 0 });
        clock.pause_until(Instant::now() + Duration::from_secs(5));
        clock.sleep_until(MonotonicTime(1_000_000_000)).await;
        assert!(clock.now() >= MonotonicTime(5_000_000_000));
    }
}
