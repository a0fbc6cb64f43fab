//! What a prober thinks of a server, by its last attempts to reach it.

use core::time::Duration;

use serde::{Deserialize, Serialize};

use super::Rules;

/// The probes that an opinion is formed from, at most.
pub const PROBES_KEPT: usize = 10;

/// So many failures among the last [`PROBES_KEPT`] make a path lossy (MH-10).
const LOSSY_FAILURES: usize = 4;

/// A finished attempt to reach a server.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Probe {
    /// Whether the server answered as a client needs it.
    pub answered: bool,
    /// How long ago the judge heard of it, by its own clock: no sender's time is ever read (MH-16).
    pub age: Duration,
}

/// What a prober thinks of a server.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum Opinion {
    /// The last probe failed, and that is no run of failures yet.
    Unsure,
    /// Does not reach it: a claim.
    Missed,
    /// Reaches it, and a probe has failed lately.
    ReachedAgain,
    Reached,
}

impl Opinion {
    /// Whether the prober reaches the server.
    #[must_use]
    pub const fn is_reached(self) -> bool {
        matches!(self, Self::ReachedAgain | Self::Reached)
    }
}

/// The opinion that follows from the last probes, given oldest first; `None` if the newest is too old. `times_hidden`
/// is 0 for a server that gets connections, and otherwise how often it was hidden in the last hour: a flapping server
/// must answer for longer each time.
#[must_use]
pub fn opinion(probes: &[Probe], times_hidden: usize, rules: &Rules) -> Option<Opinion> {
    let newest = probes.last().filter(|probe| probe.age <= rules.fresh)?;
    let mut failures = 0;
    let mut successes = 0;
    let mut run_began = Duration::ZERO;
    let mut is_claim = false;
    for (at, probe) in probes.iter().enumerate() {
        if probe.answered {
            failures = 0;
            successes += 1;
            is_claim &= successes < rules.clear_length * times_hidden;
        } else {
            if failures == 0 {
                run_began = probe.age;
            }
            failures += 1;
            successes = 0;
            let run_ended = probes.get(at + 1).map_or(Duration::ZERO, |next| next.age);
            is_claim |= failures >= rules.run_length && run_began.saturating_sub(run_ended) >= rules.fresh;
        }
    }
    // One failed probe after a success means nothing.
    let is_hiccup = failures == 1 && probes.iter().rev().nth(1).is_some_and(|probe| probe.age <= 2 * rules.fresh);
    let is_steady = probes.iter().all(|probe| probe.answered || probe.age > rules.fresh);
    Some(if is_claim {
        Opinion::Missed
    } else if !newest.answered && !is_hiccup {
        Opinion::Unsure
    } else if is_steady {
        Opinion::Reached
    } else {
        Opinion::ReachedAgain
    })
}

/// Whether probes fail often and repeatedly. A single outage that is over does not make a path lossy.
#[must_use]
pub fn is_lossy(probes: impl IntoIterator<Item = bool>) -> bool {
    let mut failures = 0;
    let mut runs = 0;
    let mut was_answered = true;
    for answered in probes {
        failures += usize::from(!answered);
        runs += usize::from(was_answered && !answered);
        was_answered = answered;
    }
    failures >= LOSSY_FAILURES && runs >= 2
}
