//! Derives a prober's opinion of a server from its recent probes.

use core::time::Duration;

use serde::{Deserialize, Serialize};

use super::Rules;

/// The maximum number of probes that an opinion is based on.
pub const PROBES_KEPT: usize = 10;

/// The number of failures among the last [`PROBES_KEPT`] probes at which a network path counts as lossy (MH-10).
const LOSSY_FAILURES: usize = 4;

/// A finished probe of a server.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Probe {
    /// Whether the server responded in the way that a client needs.
    pub answered: bool,
    /// How long ago the judge received the result, by its own clock. The sender's clock is never used (MH-16).
    pub age: Duration,
}

/// A prober's opinion of a server.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum Opinion {
    /// The last probe failed, but the failures do not amount to a claim yet.
    Unsure,
    /// The prober claims that the server is unreachable.
    Missed,
    /// The server is reachable, but a probe failed recently.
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

/// Derives the opinion from the recent probes, which are ordered oldest first. Returns `None` if the newest probe is
/// too old.
///
/// `times_hidden` is 0 for a server that receives connections. Otherwise it is the number of times that the server was
/// hidden in the last hour, so a flapping server must stay up for longer each time.
#[must_use]
pub fn opinion(probes: &[Probe], times_hidden: usize, rules: &Rules) -> Option<Opinion> {
    let newest = probes.last().filter(|probe| probe.age <= rules.fresh)?;
    let mut failures = 0;
    let mut successes = 0;
    let mut run_began = Duration::ZERO;
    let mut is_claim = false;
    for (index, probe) in probes.iter().enumerate() {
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
            let run_ended = probes.get(index + 1).map_or(Duration::ZERO, |next| next.age);
            is_claim |= failures >= rules.run_length && run_began.saturating_sub(run_ended) >= rules.fresh;
        }
    }
    // A single failed probe after a success is ignored.
    let is_isolated_failure =
        failures == 1 && probes.iter().rev().nth(1).is_some_and(|probe| probe.age <= 2 * rules.fresh);
    let is_steady = probes.iter().all(|probe| probe.answered || probe.age > rules.fresh);
    Some(if is_claim {
        Opinion::Missed
    } else if !newest.answered && !is_isolated_failure {
        Opinion::Unsure
    } else if is_steady {
        Opinion::Reached
    } else {
        Opinion::ReachedAgain
    })
}

/// Whether probes fail often and in separate runs. A single past outage does not make a path lossy.
#[must_use]
pub fn is_lossy(probes: impl IntoIterator<Item = bool>) -> bool {
    let mut failures = 0;
    let mut runs = 0;
    let mut was_successful = true;
    for answered in probes {
        failures += usize::from(!answered);
        runs += usize::from(was_successful && !answered);
        was_successful = answered;
    }
    failures >= LOSSY_FAILURES && runs >= 2
}
