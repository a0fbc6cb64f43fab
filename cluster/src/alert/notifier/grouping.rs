//! Groups problems by root cause, so that one cause produces one alert. Grouping happens before problems are counted.

use core::{cmp::Reverse, time::Duration};
use std::collections::BTreeMap;

use postroad_core::{
    collect::{Collect, StableSort},
    time::MonotonicTime,
};
use serde::{Deserialize, Serialize};

use crate::alert::{
    limits::{CAUSE_LAG_MAX, CONSEQUENCE_LAG_MAX},
    message::{Consequence, Problem, Severity},
    outage::is_outage,
    record::OpenAlert,
};

/// Maps the key of each possible consequence to the key of a current problem that would explain it.
pub type Causes = BTreeMap<String, Option<String>>;

/// The grouping of each possible consequence and superseded alert at the last observation, by key.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Grouping(BTreeMap<String, Membership>);

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
enum Membership {
    Consequence,
    AloneSince(MonotonicTime),
    /// The problem was not observed, but its alert is kept open because another problem may be masking it.
    Superseded,
}

impl Grouping {
    /// Returns the problems, with each consequence merged into its cause. A consequence may appear up to
    /// `CAUSE_LAG_MAX` before its cause, and may outlast it. So if `begins_after` is shorter than that lag, a possible
    /// consequence without a cause is held back for the difference.
    pub(super) fn group(
        &mut self,
        now: MonotonicTime,
        problems: Vec<Problem>,
        causes: &Causes,
        open: &BTreeMap<String, OpenAlert>,
        begins_after: Duration,
    ) -> Vec<Problem> {
        let before = core::mem::take(&mut self.0);
        let mut problems: BTreeMap<String, Problem> =
            problems.into_iter().map(|problem| (problem.key(), problem)).collect_map();
        let mut consequences = Vec::new();
        let mut held = Vec::new();
        // A problem with an open alert is not merged, because its resolution must be reported too.
        for (key, cause) in causes.iter().filter(|(key, _)| !open.contains_key(*key)) {
            let Some(problem) = problems.get(key) else { continue };
            let was = before.get(key).copied();
            let explains = |cause: &&String| {
                if open.get(*cause).is_some_and(|open| would_hide(open, problem)) {
                    return false;
                }
                problems.get(*cause).is_some_and(|found| {
                    was == Some(Membership::Consequence)
                        || began_together(found, problem)
                        || open.get(*cause).is_some_and(|open| lists(&open.problem, problem))
                })
            };
            if let Some(cause) = cause.as_ref().filter(explains) {
                self.0.insert(key.clone(), Membership::Consequence);
                consequences.push((cause, problem.clone()));
                continue;
            }
            let since = if let Some(Membership::AloneSince(since)) = was { since } else { now };
            self.0.insert(key.clone(), Membership::AloneSince(since));
            if now.duration_since(since) + begins_after < CAUSE_LAG_MAX {
                held.push(key);
            }
        }
        // An alert stays open if its problem was superseded by one with the same subject and at least the same
        // severity, which gets no alert itself because it is merged or held back.
        let unsent =
            consequences.iter().map(|(_, problem)| problem).chain(held.iter().filter_map(|key| problems.get(*key)));
        let unsent: Vec<&Problem> = unsent.collect();
        let is_replaced = |known: &Problem| {
            unsent.iter().any(|problem| problem.subject == known.subject && problem.severity >= known.severity)
        };
        let replaced = open.iter().filter(|(key, open)| !problems.contains_key(*key) && is_replaced(&open.problem));
        let replaced: Vec<Problem> = replaced.map(|(_, open)| open.problem.clone()).collect();
        for problem in &replaced {
            self.0.insert(problem.key(), Membership::Superseded);
        }
        consequences.stable_sort_by_key(|(_, problem)| (problem.reporter().is_some(), Reverse(problem.severity)));
        for (cause, problem) in consequences {
            let key = problem.key();
            if let Some(cause) = problems.get_mut(cause) {
                cause.absorb(problem);
                problems.remove(&key);
            }
        }
        for key in held {
            problems.remove(key);
        }
        problems.into_values().chain(replaced).collect()
    }

    /// Whether the last call of [`Self::group`] returned this problem only to keep its alert open.
    pub(super) fn is_superseded(&self, key: &str) -> bool {
        self.0.get(key) == Some(&Membership::Superseded)
    }
}

fn began_together(cause: &Problem, problem: &Problem) -> bool {
    cause.since.since(problem.since) <= CAUSE_LAG_MAX && problem.since.since(cause.since) <= CONSEQUENCE_LAG_MAX
}

/// Whether nobody would learn of an outage if it were merged into this alert. An open alert is sent again only if its
/// severity rises.
fn would_hide(open: &OpenAlert, problem: &Problem) -> bool {
    let is_down = problem.severity == Severity::Failing && is_outage(&problem.code) && problem.reporter().is_none();
    if !is_down || open.problem.severity < Severity::Failing {
        return false;
    }
    let consequences = &open.problem.consequences;
    let is_listed =
        consequences.worst.iter().any(|listed| is_same(listed, problem) && listed.severity == Severity::Failing);
    // An alert with many consequences lists the worst and only counts the others. That is enough for a link that is
    // down, but a failing address or workload must be named. The alert cannot have counted an outage if it had room for
    // a less severe problem.
    let is_counted = problem.code == "LINK_DOWN"
        && consequences.count as usize > consequences.worst.len()
        && consequences.worst.iter().all(|listed| listed.severity == Severity::Failing)
        && open.notified.is_none_or(|(at, _)| problem.since <= at);
    !is_listed && !is_counted
}

/// Whether `cause` already lists `problem` as a consequence. A new leader may assign different start times to the two,
/// and learns from the open alert that they belong together.
fn lists(cause: &Problem, problem: &Problem) -> bool {
    cause.consequences.worst.iter().any(|listed| is_same(listed, problem))
}

fn is_same(listed: &Consequence, problem: &Problem) -> bool {
    listed.code == problem.code && listed.subject == problem.subject
}
