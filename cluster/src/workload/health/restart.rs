//! The backoff before a node restarts a failed replica.

use core::time::Duration;

use serde::{Deserialize, Serialize};

use crate::{
    id::Name,
    refusal::{Refusal, code},
};

/// The default maximum delay, so that a program that cannot run wastes few resources.
pub const DELAY_MAX_SECONDS: u32 = 60;

/// The longest delay that can be configured.
pub const DELAY_SECONDS_MAX: u32 = 3_600;

/// A replica that has run for this long started successfully, so earlier failures no longer count.
pub const STEADY_AFTER: Duration = Duration::from_mins(1);

/// The delay before a restart. It doubles with each consecutive failure.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct RestartBackoff {
    /// The initial delay. By default, the first restart is immediate and the second waits 1 s.
    pub delay_seconds: Option<u32>,
    /// The maximum delay.
    pub delay_max_seconds: Option<u32>,
}

impl RestartBackoff {
    /// Checks that the delays are within range and consistent with each other.
    ///
    /// # Errors
    /// Returns a refusal that describes the problem and how to fix it.
    pub fn check(&self, name: &Name) -> Result<(), Refusal> {
        let invalid = |what: String, hint: String| Err(Refusal::new(code::WORKLOAD_INVALID, what, hint));
        for (value, flag) in [(self.delay_seconds, "--restart-delay"), (self.delay_max_seconds, "--restart-delay-max")]
        {
            if let Some(value) = value.filter(|value| !(1..=DELAY_SECONDS_MAX).contains(value)) {
                let hint = format!("Use a value from 1 to {DELAY_SECONDS_MAX} seconds: {flag} 10");
                return invalid(format!("{value} s is not a valid restart delay for {name}"), hint);
            }
        }
        match (self.delay_seconds, self.delay_max_seconds) {
            (Some(first), Some(longest)) if first > longest => invalid(
                format!("the initial restart delay of {name} ({first} s) exceeds the maximum delay ({longest} s)"),
                format!("Raise the maximum delay: --restart-delay-max {first}"),
            ),
            _ => Ok(()),
        }
    }

    /// Returns the delay before the next start. `failures` is the number of consecutive replicas that failed soon after
    /// starting, and is 0 if the last replica was stable.
    #[must_use]
    pub fn wait(&self, failures: u32) -> Duration {
        let (first, doublings) = match self.delay_seconds {
            Some(first) => (first, failures.saturating_sub(1)),
            None if failures < 2 => return Duration::ZERO,
            None => (1, failures - 2),
        };
        let longest = self.delay_max_seconds.unwrap_or_else(|| DELAY_MAX_SECONDS.max(first));
        Duration::from_secs(first.saturating_mul(2_u32.saturating_pow(doublings)).min(longest).into())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn restart_delay_doubles_up_to_the_maximum() {
        for (delay_seconds, delay_max_seconds, expected) in [
            (None, None, [0, 0, 1, 2, 4, 60]),
            (None, Some(3), [0, 0, 1, 2, 3, 3]),
            (Some(5), None, [5, 5, 10, 20, 40, 60]),
            (Some(5), Some(5), [5; 6]),
            (Some(90), None, [90; 6]),
        ] {
            let backoff = RestartBackoff { delay_seconds, delay_max_seconds };
            assert_eq!([0, 1, 2, 3, 4, u32::MAX].map(|failures| backoff.wait(failures).as_secs()), expected);
            assert!(backoff.check(&"api".parse().unwrap()).is_ok());
        }
    }

    #[test]
    fn rejects_invalid_restart_delays() {
        for (delay_seconds, delay_max_seconds) in [(Some(0), None), (None, Some(3_601)), (Some(10), Some(5))] {
            let refusal = RestartBackoff { delay_seconds, delay_max_seconds }.check(&"api".parse().unwrap());
            assert_eq!(refusal.unwrap_err().code, code::WORKLOAD_INVALID);
        }
    }
}
