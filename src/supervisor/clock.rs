//! The supervisor's clock and restart backoff. The clock stops while the supervisor is suspended (by Ctrl-Z, a cgroup
//! freezer or a paused virtual machine), because the worker is then usually suspended too.

use std::time::Duration;

/// A wait that overruns its timeout by more than this shows that the process was suspended, or starved of CPU.
const LATENESS_MAX: Duration = Duration::from_secs(1);

/// The delay before the second consecutive restart. The first restart is immediate, because clients are waiting.
const BACKOFF_MIN: Duration = Duration::from_millis(100);
const BACKOFF_MAX: Duration = Duration::from_secs(15);

/// Returns how far a wait advances the supervisor's clock: zero if the process was suspended, and the full wait
/// otherwise. `was_continued` is true if SIGCONT was received.
pub(super) fn counted_time(waited: Duration, timeout: Duration, was_continued: bool) -> Duration {
    if was_continued || waited > timeout + LATENESS_MAX { Duration::ZERO } else { waited }
}

/// Returns the delay before starting the next worker after `failures` consecutive failures.
pub(super) fn backoff(failures: u32) -> Duration {
    let doublings = failures.checked_sub(2);
    doublings.map_or(Duration::ZERO, |count| BACKOFF_MIN.saturating_mul(2_u32.saturating_pow(count)).min(BACKOFF_MAX))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn ignores_time_while_the_supervisor_was_suspended() {
        for (waited, was_continued, expected) in
            [(20, false, 20), (5_010, false, 5_010), (20, true, 0), (60_000, false, 0)]
        {
            let found = counted_time(Duration::from_millis(waited), Duration::from_secs(5), was_continued);
            assert_eq!(found, Duration::from_millis(expected), "{waited} {was_continued}");
        }
    }

    #[test]
    fn first_restart_is_immediate_and_backoff_doubles_up_to_15_s() {
        let pauses = [1, 2, 3, 9, 10, u32::MAX].map(|failures| backoff(failures).as_millis());
        assert_eq!(pauses, [0, 100, 200, 12_800, 15_000, 15_000]);
    }
}
