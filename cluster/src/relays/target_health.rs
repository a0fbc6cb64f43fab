//! Whether a node reaches the targets of its links, as the connections of applications show it. Nothing else tries a target:
//! a database counts a connection without a login as an error, and blocks a host for too many.

use std::collections::BTreeMap;

use postroad_core::time::MonotonicTime;
use serde::{Deserialize, Serialize};

use crate::{
    id::{Generation, LinkId},
    limits::{REASON_BYTES_MAX, TARGET_FAILURES_MIN, TARGET_RECENT},
    printable::shortened,
};

/// A target that no recent connection has reached.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct TargetFailure {
    /// The route that leads to it.
    pub generation: Generation,
    /// Connections that have failed in a row.
    pub connections: u64,
    /// How long ago the first of them failed.
    pub seconds: u64,
    /// Why the last one failed.
    pub reason: String,
}

/// The recent connections of each link whose target is beside this node.
#[derive(Debug, Default)]
pub struct TargetHealth(BTreeMap<LinkId, Target>);

#[derive(Debug)]
struct Target {
    generation: Generation,
    reached: Option<MonotonicTime>,
    failed: Option<Failures>,
}

#[derive(Debug)]
struct Failures {
    count: u64,
    first: MonotonicTime,
    last: MonotonicTime,
    reason: String,
}

fn is_recent(at: MonotonicTime, now: MonotonicTime) -> bool {
    now.duration_since(at) < TARGET_RECENT
}

impl Target {
    fn failing(&self, now: MonotonicTime) -> Option<&Failures> {
        let failed = self.failed.as_ref().filter(|failed| is_recent(failed.last, now))?;
        let was_reached = self.reached.is_some_and(|at| is_recent(at, now));
        (failed.count >= TARGET_FAILURES_MIN || !was_reached).then_some(failed)
    }
}

impl TargetHealth {
    /// Notes how a connection to a target went: `failure` is why it was not reached. Returns whether that has begun or ended
    /// a problem.
    pub fn note(&mut self, now: MonotonicTime, link: LinkId, generation: Generation, failure: Option<&str>) -> bool {
        let untried = || Target { generation, reached: None, failed: None };
        let target = self.0.entry(link).or_insert_with(untried);
        if target.generation != generation {
            *target = untried();
        }
        let was_failing = target.failing(now).is_some();
        let before = target.failed.take().filter(|failed| is_recent(failed.last, now));
        if let Some(reason) = failure {
            let (count, first) = before.map_or((1, now), |before| (before.count + 1, before.first));
            target.failed = Some(Failures { count, first, last: now, reason: shortened(reason, REASON_BYTES_MAX) });
        } else {
            target.reached = Some(now);
        }
        was_failing != target.failing(now).is_some()
    }

    /// The link no longer ends here.
    pub fn forget(&mut self, link: LinkId) {
        self.0.remove(&link);
    }

    /// The targets that fail now.
    pub fn failing(&self, now: MonotonicTime) -> impl Iterator<Item = (LinkId, TargetFailure)> {
        self.0.iter().filter_map(move |(link, target)| {
            let Failures { count, first, reason, .. } = target.failing(now)?;
            let generation = target.generation;
            let seconds = now.duration_since(*first).as_secs();
            Some((*link, TargetFailure { generation, connections: *count, seconds, reason: reason.clone() }))
        })
    }
}

#[cfg(test)]
mod tests {
    use core::time::Duration;

    use super::*;

    /// How many connections count as failed after these, one a second: `+` reaches the target, `-` does not, `.` is a long
    /// pause and `>` gives the link another target.
    fn failed(history: &str) -> Option<u64> {
        let (mut health, mut now, mut generation) = (TargetHealth::default(), MonotonicTime::ZERO, Generation(1));
        for step in history.chars() {
            now = now.saturating_add(if step == '.' { TARGET_RECENT } else { Duration::from_secs(1) });
            match step {
                '+' | '-' => _ = health.note(now, LinkId(1), generation, (step == '-').then_some("refused")),
                '>' => generation = generation.next(),
                _ => {}
            }
        }
        health.failing(now).map(|(_, failure)| failure.connections).next()
    }

    #[test]
    fn a_target_fails_while_no_recent_connection_reaches_it() {
        for (history, expected) in [
            ("+", None),
            ("-", Some(1)),
            ("+--", None),
            ("+---", Some(3)),
            ("+.-", Some(1)),
            ("----+", None),
            ("----.", None),
            ("----.-", Some(1)),
            ("+>-", Some(1)),
        ] {
            assert_eq!(failed(history), expected, "{history}");
        }
    }
}
