//! Time types, and the ports (traits) that supply time and randomness. Nothing in this crate reads a clock directly.

use core::{fmt, future::Future, pin::Pin, time::Duration};

use serde::{Deserialize, Serialize};

/// A time on a machine's monotonic clock, in nanoseconds since boot. The clock keeps running while the machine is
/// suspended and never goes backward. Times from different machines must not be compared.
#[derive(Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub struct MonotonicTime(pub u64);

impl MonotonicTime {
    /// The boot of the machine.
    pub const ZERO: Self = Self(0);
    /// Later than any time that a clock returns.
    pub const NEVER: Self = Self(u64::MAX);

    /// Adds `duration`, saturating at [`MonotonicTime::NEVER`].
    #[must_use]
    pub const fn saturating_add(self, duration: Duration) -> Self {
        let nanos = duration.as_nanos();
        if nanos > u64::MAX as u128 { Self::NEVER } else { Self(self.0.saturating_add(nanos as u64)) }
    }

    /// The time that passed since `earlier`; zero if `earlier` is later.
    #[must_use]
    pub const fn duration_since(self, earlier: Self) -> Duration {
        Duration::from_nanos(self.0.saturating_sub(earlier.0))
    }
}

impl fmt::Debug for MonotonicTime {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "+{}.{:06}ms", self.0 / 1_000_000, self.0 % 1_000_000)
    }
}

/// A wall-clock time in milliseconds since 1970-01-01 00:00 UTC. It is used only for expiry times and for display.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub struct WallTime(pub u64);

impl WallTime {
    /// The wall time `duration` after this one.
    #[must_use]
    pub const fn after(self, duration: Duration) -> Self {
        Self(self.0.saturating_add(duration.as_millis() as u64))
    }

    /// The wall time `duration` before this one, saturating at 1970.
    #[must_use]
    pub const fn before(self, duration: Duration) -> Self {
        Self(self.0.saturating_sub(duration.as_millis() as u64))
    }

    /// The time that passed since `earlier`; zero if `earlier` is later.
    #[must_use]
    pub const fn since(self, earlier: Self) -> Duration {
        Duration::from_millis(self.0.saturating_sub(earlier.0))
    }
}

/// A timer of the clock port.
pub type Timer = Pin<Box<dyn Future<Output = ()> + Send>>;

/// The clock port, which is the only source of time. The real clock reads `CLOCK_BOOTTIME`. A simulated clock may be
/// late, fast or suspended.
pub trait Clock: Send + Sync + fmt::Debug + 'static {
    /// The current monotonic time.
    fn now(&self) -> MonotonicTime;
    /// The current wall time, which may jump in either direction.
    fn wall(&self) -> WallTime;
    /// Returns a timer that completes at `deadline`, or immediately if the deadline has passed.
    fn sleep_until(&self, deadline: MonotonicTime) -> Timer;

    /// The grace period that peers get to respond while this process is running late. Leases must not rely on it.
    #[doc(hidden)]
    fn grace(&self) -> Duration {
        Duration::ZERO
    }

    /// Reports how late a timer woke its task. The grace period is computed from these reports.
    #[doc(hidden)]
    fn note_wakeup(&self, _late: Duration) {}

    /// Whether this process was frozen or its host was suspended until a few seconds ago.
    #[doc(hidden)]
    fn was_just_paused(&self) -> bool {
        false
    }

    /// Returns a response timeout that completes after `wait` plus the grace period.
    #[doc(hidden)]
    fn timeout(&self, wait: Duration) -> Timer {
        self.sleep_until(self.now().saturating_add(wait))
    }
}

/// The entropy port, which is the only source of randomness. Production uses the operating system, and the simulation
/// uses a seeded generator.
pub trait Entropy: Send + Sync + fmt::Debug + 'static {
    /// Fills `bytes` with unpredictable bytes.
    fn fill(&self, bytes: &mut [u8]);

    /// 64 unpredictable bits.
    fn next_u64(&self) -> u64 {
        let mut bytes = [0; 8];
        self.fill(&mut bytes);
        u64::from_le_bytes(bytes)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn time_arithmetic_saturates() {
        assert_eq!(MonotonicTime::NEVER.saturating_add(Duration::from_secs(1)), MonotonicTime::NEVER);
        assert_eq!(MonotonicTime(1).saturating_add(Duration::MAX), MonotonicTime::NEVER);
        assert_eq!(MonotonicTime(1).duration_since(MonotonicTime(2)), Duration::ZERO);
        assert_eq!(WallTime(5).before(Duration::from_secs(1)), WallTime(0));
    }
}
