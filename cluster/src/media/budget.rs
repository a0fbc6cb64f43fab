//! A fixed-window rate limiter.

use core::time::Duration;

use postroad_core::time::MonotonicTime;
use serde::{Deserialize, Serialize};

/// The usage of the current window.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Budget {
    ends: MonotonicTime,
    used: u32,
}

impl Budget {
    /// Consumes one of the `max` units that are allowed per `window`.
    ///
    /// # Errors
    /// Returns the time until the next window if the budget is exhausted.
    pub fn take(&mut self, now: MonotonicTime, max: u32, window: Duration) -> Result<(), Duration> {
        if now >= self.ends {
            *self = Self { ends: now.saturating_add(window), used: 0 };
        }
        if self.used >= max {
            return Err(self.ends.duration_since(now));
        }
        self.used += 1;
        Ok(())
    }
}
