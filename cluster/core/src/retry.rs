//! Exponential backoff with an upper bound and jitter, so that clients do not retry in lockstep.

use core::time::Duration;

use crate::behavior::Turn;

/// Returns the delay before the next attempt after `failures` consecutive failures. The delay starts at `min` and
/// doubles with each further failure, up to `max`. Half of it is random ("equal jitter", Brooker 2015).
#[must_use]
pub fn backoff(turn: &Turn, failures: u32, min: Duration, max: Duration) -> Duration {
    let doublings = failures.saturating_sub(1).min(20);
    let full = min.saturating_mul(1 << doublings).min(max);
    let half = full / 2;
    half + Duration::from_nanos(turn.random_below(u64::from(failures), half.as_nanos() as u64 + 1))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn delays_double_within_bounds() {
        let min = Duration::from_millis(200);
        let max = Duration::from_secs(15);
        for random in 0..200 {
            let turn = Turn { random, ..Turn::default() };
            for failures in 0..40_u32 {
                let full = (min * (1 << failures.saturating_sub(1).min(20))).min(max);
                let delay = backoff(&turn, failures, min, max);
                assert!(full / 2 <= delay && delay <= full, "{failures}: {delay:?}");
            }
        }
    }
}
