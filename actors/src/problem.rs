//! Collects the problems shown by `status`, most severe first. Each has a cause, a start time and a next step.

use std::{collections::BTreeMap, fmt::Display, sync::Mutex, time::Duration};

use postroad_api::status::problem::sort;
use postroad_cluster::{limits::REASON_BYTES_MAX, printable::shortened};
use postroad_core::time::WallTime;
use postroad_runtime::locks::lock;

pub use postroad_api::status::problem::{Problem, Severity};

pub(crate) use postroad_cluster::printable::some;

/// How long a [`persistent`] condition must hold before it counts as a problem. Joins, starts and elections take less.
const DEFAULT_MIN_DURATION: Duration = Duration::from_secs(10);

/// When each current condition was first seen.
#[derive(Debug, Default)]
pub struct ProblemAges(Mutex<BTreeMap<String, Occurrence>>);

#[derive(Clone, Copy, Debug)]
struct Occurrence {
    first: WallTime,
    last: WallTime,
}

/// A condition that has not been seen for this long is over. If it returns, it counts as new.
const OCCURRENCE_TTL: Duration = Duration::from_secs(20);

/// The maximum number of tracked conditions, which allows a few for each relay, node and link. Further conditions
/// always count as new.
const OCCURRENCES_MAX: usize = 16_384;

impl ProblemAges {
    /// Returns when a condition was first seen, or `now` if it is new.
    pub fn since(&self, condition: impl Display, now: WallTime) -> WallTime {
        self.active_for(condition, now, now)
    }

    /// Like `since`, for a condition that is known to have started before it was seen.
    fn active_for(&self, condition: impl Display, started_at: WallTime, now: WallTime) -> WallTime {
        let mut seen = lock(&self.0);
        let condition = condition.to_string();
        if seen.len() >= OCCURRENCES_MAX && !seen.contains_key(&condition) {
            return started_at;
        }
        let entry = seen.entry(condition).or_insert(Occurrence { first: started_at, last: now });
        entry.first = entry.first.min(started_at);
        entry.last = now;
        entry.first
    }

    pub(crate) fn forget(&self, now: WallTime) {
        lock(&self.0).retain(|_, seen| now.since(seen.last) <= OCCURRENCE_TTL);
    }
}

/// Collects problems.
pub struct ProblemCollector<'a> {
    seen: &'a ProblemAges,
    now: WallTime,
    found: Vec<Problem>,
}

/// The code and severity of a problem.
#[derive(Clone, Copy)]
pub(crate) struct Kind {
    severity: Severity,
    code: &'static str,
    /// How long its condition must hold before it counts.
    min_duration: Duration,
    /// When it started, if known.
    started_at: Option<WallTime>,
}

impl Kind {
    /// Sets the known start time of the problem.
    pub(crate) const fn since(self, started_at: WallTime) -> Self {
        Self { started_at: Some(started_at), ..self }
    }

    /// Sets how long the condition must hold, for cases where normal operation takes longer than
    /// [`DEFAULT_MIN_DURATION`].
    pub(crate) const fn after(self, min_duration: Duration) -> Self {
        Self { min_duration, ..self }
    }
}

/// The kind of a problem that is shown as soon as its condition is seen.
pub(crate) const fn immediate(severity: Severity, code: &'static str) -> Kind {
    Kind { severity, code, min_duration: Duration::ZERO, started_at: None }
}

/// The kind of a problem that is shown only once its condition has held for [`DEFAULT_MIN_DURATION`].
pub(crate) const fn persistent(severity: Severity, code: &'static str) -> Kind {
    Kind { severity, code, min_duration: DEFAULT_MIN_DURATION, started_at: None }
}

impl<'a> ProblemCollector<'a> {
    pub(crate) const fn new(seen: &'a ProblemAges, now: WallTime) -> Self {
        Self { seen, now, found: Vec::new() }
    }

    /// Adds a problem of the fleet.
    pub(crate) fn add(
        &mut self,
        kind: Kind,
        subject: impl Into<String>,
        message: impl Into<String>,
        hint: impl Into<String>,
    ) {
        self.push(kind, subject.into(), message.into(), hint.into(), false);
    }

    /// Adds a problem that is local to this node.
    pub(crate) fn add_own(
        &mut self,
        kind: Kind,
        subject: impl Into<String>,
        message: impl Into<String>,
        hint: impl Into<String>,
    ) {
        self.push(kind, subject.into(), message.into(), hint.into(), true);
    }

    /// Whether an earlier capability has added a problem with this code.
    pub(crate) fn has(&self, code: &str) -> bool {
        self.found.iter().any(|problem| problem.code == code)
    }

    /// The problem with this code and subject, if it was added earlier.
    pub(crate) fn find_mut(&mut self, code: &str, subject: &str) -> Option<&mut Problem> {
        self.found.iter_mut().find(|problem| problem.code == code && problem.subject == subject)
    }

    /// Prepends advice to the hint of a problem, if an earlier capability added that problem.
    pub(crate) fn prepend_hint(&mut self, code: &str, subject: &str, advice: &str) {
        if let Some(problem) = self.find_mut(code, subject) {
            problem.hint = format!("{advice} {}", problem.hint);
        }
    }

    /// Reports that a node cannot read parts of its snapshot. The reasons may be untrusted text from a peer.
    pub(crate) fn unreadable_parts(&mut self, node: &str, reasons: impl Iterator<Item = String>, local: bool) {
        let reasons = some(reasons.map(|reason| shortened(&reason, REASON_BYTES_MAX)));
        let message = format!(
            "a capability is disabled on node {node} because the node cannot read that part of its snapshot; \
             everything else works: {reasons}"
        );
        let hint =
            format!("Run the same release on {node} as on the control nodes. To compare releases: postroad node list");
        self.push(
            immediate(Severity::Degraded, "SNAPSHOT_PART_UNREADABLE"),
            format!("node {node}"),
            message,
            hint,
            local,
        );
    }

    fn push(&mut self, kind: Kind, subject: String, message: String, hint: String, local: bool) {
        let started_at = kind.started_at.unwrap_or(self.now);
        let since = self.seen.active_for(format_args!("{} {subject}", kind.code), started_at, self.now);
        if self.now.since(since) < kind.min_duration {
            return;
        }
        let severity = kind.severity;
        let code = kind.code.to_owned();
        self.found.push(Problem { severity, code, subject, since, message, hint, local });
    }

    /// Returns a bounded list of the problems, most severe first.
    pub(crate) fn finish(mut self) -> Vec<Problem> {
        sort(&mut self.found);
        self.found
    }
}

pub(crate) fn plural(count: usize, one: &str, many: &str) -> String {
    format!("{count} {}", if count == 1 { one } else { many })
}

#[cfg(test)]
mod tests {
    use postroad_api::status::problem::PROBLEMS_MAX;

    use super::*;

    #[test]
    fn plural_uses_the_singular_for_one() {
        assert_eq!(plural(1, "relay", "relays"), "1 relay");
    }

    #[test]
    fn problem_age_resets_when_a_forgotten_condition_returns() {
        let seen = ProblemAges::default();
        assert_eq!(seen.since("relay par-1 is silent", WallTime(1_000)), WallTime(1_000));
        assert_eq!(seen.since("relay par-1 is silent", WallTime(9_000)), WallTime(1_000));
        seen.forget(WallTime(29_000));
        assert_eq!(seen.since("relay par-1 is silent", WallTime(29_000)), WallTime(1_000));
        seen.forget(WallTime(50_000));
        assert_eq!(seen.since("relay par-1 is silent", WallTime(50_000)), WallTime(50_000));
    }

    #[test]
    fn root_causes_are_kept_beyond_the_problem_limit() {
        let seen = ProblemAges::default();
        let mut collector = ProblemCollector::new(&seen, WallTime(0));
        for code in ["NODE_SILENT", "RELAY_PENDING", "RELAY_UNREACHABLE"] {
            collector.add(immediate(Severity::Degraded, code), "node db", "", "");
        }
        for link in 0..2 * PROBLEMS_MAX {
            collector.add(immediate(Severity::Failing, "LINK_DOWN"), format!("link l{link}"), "", "");
        }
        let beyond: Vec<String> =
            collector.finish().into_iter().skip(PROBLEMS_MAX).map(|problem| problem.code).collect();
        assert_eq!(beyond, ["NODE_SILENT", "RELAY_UNREACHABLE"]);
    }

    #[test]
    fn severities_are_ordered() {
        assert!(Severity::Failing > Severity::Degraded && Severity::Degraded > Severity::AtRisk);
        assert!(Severity::AtRisk > Severity::Ok);
    }
}
