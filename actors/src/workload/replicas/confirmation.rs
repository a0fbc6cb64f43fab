//! Confirms that a project still works after an update has stopped its old containers.
//!
//! The trial (canary period) cannot show this, because the old containers are still running then. A proxy in the
//! project may keep its connections to them, and stopping them may break something. The revision is therefore not
//! proven until the health check has passed without them, and the leader has had time to evaluate the responses.

use std::time::Duration;

use postroad_core::time::MonotonicTime;

/// How long a replica is watched if it gets no connections. The default threshold needs two checks, a second apart.
const IDLE_WATCH: Duration = Duration::from_secs(3);

/// How long a replica is watched if it gets connections. At one request per second, this is enough for the errors that
/// fail a trial, and for their report to reach the leader.
const BUSY_WATCH: Duration = Duration::from_secs(10);

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(in crate::workload) enum Confirmation {
    /// No check has passed since the update settled.
    Due,
    Watching {
        since: MonotonicTime,
        has_traffic: bool,
    },
    /// The replica is confirmed, or has no update to confirm.
    Done,
}

/// The result and the circumstances of one health check.
#[derive(Clone, Copy, Debug)]
pub(super) struct Observation {
    /// Whether the old containers were gone and the new containers were up when the check started.
    pub(super) is_settled: bool,
    pub(super) has_passed: bool,
    /// Whether the replica had a connection since the previous check.
    pub(super) has_traffic: bool,
}

impl Confirmation {
    /// The initial state after an update. A rollback has no trial, and needs no confirmation either.
    pub(super) const fn for_update(is_on_trial: bool) -> Self {
        if is_on_trial { Self::Due } else { Self::Done }
    }

    /// A failed check only postpones the confirmation, because the checker decides how many failures are too many.
    pub(super) fn after(self, now: MonotonicTime, seen: Observation) -> Self {
        match self {
            Self::Done => Self::Done,
            _ if !seen.is_settled => Self::Due,
            Self::Due if seen.has_passed => Self::Watching { since: now, has_traffic: false },
            Self::Due => Self::Due,
            Self::Watching { since, has_traffic } => {
                let has_traffic = has_traffic || seen.has_traffic;
                let is_over = now.duration_since(since) >= if has_traffic { BUSY_WATCH } else { IDLE_WATCH };
                if is_over && seen.has_passed { Self::Done } else { Self::Watching { since, has_traffic } }
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_update_is_confirmed_by_checks_that_pass_after_it_has_settled() {
        // One check per second: `.` passes, `t` passes with traffic, `x` fails, and `o` passes beside old containers.
        for (checks, confirmed_at) in [
            ("......", Some(3)),
            ("oooooo......", Some(9)),
            ("..o......", Some(6)),
            (".t...........", Some(10)),
            ("xx......", Some(5)),
            (".x.x.x", Some(4)),
            (".xxxxxxxxxxxxxx", None),
        ] {
            let mut confirmation = Confirmation::for_update(true);
            let found = (0..).zip(checks.chars()).find(|&(second, check)| {
                let seen =
                    Observation { is_settled: check != 'o', has_passed: check != 'x', has_traffic: check == 't' };
                confirmation =
                    confirmation.after(MonotonicTime::ZERO.saturating_add(Duration::from_secs(second)), seen);
                confirmation == Confirmation::Done
            });
            assert_eq!(found.map(|(second, _)| second), confirmed_at, "{checks}");
        }
    }
}
