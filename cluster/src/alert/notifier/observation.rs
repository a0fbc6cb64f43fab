//! Tracks how long each problem has been present. Short absences neither add to that time nor reset it.

use core::time::Duration;
use std::collections::BTreeMap;

use postroad_core::{behavior::Turn, collect::StableSort, time::MonotonicTime};
use serde::{Deserialize, Serialize};

use super::Policy;
use crate::alert::{
    limits::{CAUSE_LAG_MAX, OBSERVATION_GAP_MAX, OBSERVED_PER_NODE_MAX},
    message::{Problem, Severity},
};

/// The code of the problem that alerts without the usual delay, because it has already persisted by the time it is
/// first reported. A leader whose own worker keeps exiting would never get through the delay.
const UNDELAYED_CODE: &str = "WORKER_RESTARTS";

/// Recently observed problems.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Observations {
    /// By the problem's key.
    seen: BTreeMap<String, Observation>,
    /// The time of the first observation.
    first: Option<MonotonicTime>,
    /// The time of the latest observation.
    last: MonotonicTime,
}

/// A recently observed problem.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
struct Observation {
    /// The problem as it was last seen.
    problem: Problem,
    /// How long the problem has had at least each severity.
    levels: BTreeMap<Severity, Level>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
struct Level {
    lasted: Duration,
    seen: MonotonicTime,
}

impl Observations {
    /// Records the current problems, and drops those that have been absent for `policy.ends_after`.
    pub(super) fn add(&mut self, turn: &Turn, problems: Vec<Problem>, policy: &Policy) {
        let now = turn.now;
        let first = *self.first.get_or_insert(now);
        let observing_since = turn.wall.before(now.duration_since(first));
        // The time before this node became the leader counts too. The node must still observe the problem itself for a
        // while, because an election causes brief problems, and because the problem's cause may not be visible yet.
        let credit_max = policy.begins_after.saturating_sub(CAUSE_LAG_MAX);
        let before = self.last;
        let gap = now.duration_since(self.last).min(OBSERVATION_GAP_MAX);
        for problem in self.within_bounds(problems) {
            let levels = self.seen.remove(&problem.key()).map_or_default(|observation| observation.levels);
            let is_new = levels.is_empty();
            let credit = if is_new { observing_since.since(problem.since).min(credit_max) } else { Duration::ZERO };
            let mut observation = Observation { problem, levels };
            for severity in Severity::ALL.into_iter().filter(|severity| *severity <= observation.problem.severity) {
                let level = observation.levels.entry(severity).or_insert(Level { lasted: credit, seen: now });
                if level.seen == before {
                    level.lasted += gap;
                }
                level.seen = now;
            }
            self.seen.insert(observation.problem.key(), observation);
        }
        for observation in self.seen.values_mut() {
            observation.levels.retain(|_, level| now.duration_since(level.seen) < policy.ends_after);
        }
        self.seen.retain(|_, observation| !observation.levels.is_empty());
        self.last = now;
    }

    /// Drops the new problems of each node that already has `OBSERVED_PER_NODE_MAX` under observation.
    fn within_bounds(&self, mut problems: Vec<Problem>) -> Vec<Problem> {
        let mut counts: BTreeMap<String, usize> = BTreeMap::new();
        for reporter in self.seen.values().filter_map(|observation| observation.problem.reporter()) {
            *counts.entry(reporter.to_owned()).or_default() += 1;
        }
        problems.retain(|problem| {
            let Some(reporter) = problem.reporter() else { return true };
            if self.has(&problem.key()) {
                return true;
            }
            let count = counts.entry(reporter.to_owned()).or_default();
            *count += 1;
            *count <= OBSERVED_PER_NODE_MAX
        });
        problems
    }

    /// Returns the current problems that have lasted for `after` in total, most severe first. Each gets the highest
    /// severity that it has had for that long.
    pub(super) fn persistent_problems(&self, after: Duration) -> Vec<Problem> {
        let if_persistent = |observation: &Observation| {
            let after = if observation.problem.code == UNDELAYED_CODE { Duration::ZERO } else { after };
            let is_persistent = |level: &Level| level.seen == self.last && level.lasted >= after;
            let (severity, _) = observation.levels.iter().rev().find(|(_, level)| is_persistent(level))?;
            Some(Problem { severity: *severity, ..observation.problem.clone() })
        };
        let mut found: Vec<Problem> = self.seen.values().filter_map(if_persistent).collect();
        found.stable_sort_by(|one, other| other.severity.cmp(&one.severity).then(one.since.cmp(&other.since)));
        found
    }

    /// Whether the problem was observed recently.
    pub(super) fn has(&self, key: &str) -> bool {
        self.seen.contains_key(key)
    }

    /// Whether the latest observation did not include the problem. This is false before the first observation.
    pub(super) fn is_absent(&self, key: &str) -> bool {
        let is_current = |observation: &Observation| observation.levels.values().any(|level| level.seen == self.last);
        self.first.is_some() && !self.seen.get(key).is_some_and(is_current)
    }

    /// Whether this node has been observing problems for at least `duration`.
    pub(super) fn has_observed_for(&self, now: MonotonicTime, duration: Duration) -> bool {
        self.first.is_some_and(|first| now.duration_since(first) >= duration)
    }
}

#[cfg(test)]
mod tests {
    use postroad_core::time::WallTime;

    use super::*;
    use crate::alert::message::Consequences;

    #[test]
    fn observations_are_bounded_per_node() {
        let mut observations = Observations::default();
        let problem = |number: usize| {
            let code = format!("X{number}");
            let subject = "disk".to_owned();
            let message = String::new();
            let hint = String::new();
            let consequences = Consequences::default();
            Problem { code, subject, severity: Severity::Failing, since: WallTime(0), message, hint, consequences }
        };
        for round in 0..10 {
            let invented = (100 * round..100 * round + 100).map(|number| problem(number).reported_by("evil"));
            let all = invented.chain([problem(0), problem(0).reported_by("web")]).collect();
            let turn = Turn { now: MonotonicTime(round as u64), ..Turn::default() };
            observations.add(&turn, all, &Policy::default());
        }
        assert_eq!(observations.seen.len(), OBSERVED_PER_NODE_MAX + 2);
        assert!(observations.has(&problem(0).reported_by("web").key()));
    }
}
