//! Passive health checks for link targets, based on the connections that applications make.
//!
//! Targets are never probed actively, because a database counts a connection without a login as an error, and blocks a
//! host after too many. A failing target therefore stays failing until a connection succeeds. The absence of new
//! failures proves nothing, because clients may have stopped trying.

use std::collections::BTreeMap;

use postroad_core::time::MonotonicTime;
use serde::{Deserialize, Serialize};

use crate::{
    id::{Generation, LinkId},
    limits::{REASON_BYTES_MAX, TARGET_FAILURES_MIN, TARGET_RECENT},
    printable::shortened,
};

/// A target whose latest connections have failed.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct TargetFailure {
    /// The generation of the route to the target.
    pub generation: Generation,
    /// The number of consecutive failed connections.
    pub connections: u64,
    /// How long ago the first of them failed.
    pub seconds: u64,
    /// Why the last one failed.
    pub reason: String,
}

/// The recent connection results for each link whose target this node connects to.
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
    /// The result does not depend on the current time, because an idle link provides no new evidence.
    fn failing(&self) -> Option<&Failures> {
        let failed = self.failed.as_ref()?;
        let was_reached = self.reached.is_some_and(|at| is_recent(at, failed.last));
        (failed.count >= TARGET_FAILURES_MIN || !was_reached).then_some(failed)
    }
}

impl TargetHealth {
    /// Records the result of a connection to a target. `failure` is the error, if any. Returns whether the target
    /// changed between healthy and failing.
    pub fn note(&mut self, now: MonotonicTime, link: LinkId, generation: Generation, failure: Option<&str>) -> bool {
        let untried = || Target { generation, reached: None, failed: None };
        let target = self.0.entry(link).or_insert_with(untried);
        if target.generation != generation {
            *target = untried();
        }
        let was_failing = target.failing().is_some();
        let before = target.failed.take();
        if let Some(reason) = failure {
            let (count, first) = before.map_or((1, now), |before| (before.count + 1, before.first));
            target.failed = Some(Failures { count, first, last: now, reason: shortened(reason, REASON_BYTES_MAX) });
        } else {
            target.reached = Some(now);
        }
        was_failing != target.failing().is_some()
    }

    /// Forgets a link that no longer ends at this node.
    pub fn forget(&mut self, link: LinkId) {
        self.0.remove(&link);
    }

    /// The targets that are currently failing.
    pub fn failing(&self, now: MonotonicTime) -> impl Iterator<Item = (LinkId, TargetFailure)> {
        self.0.iter().filter_map(move |(link, target)| {
            let Failures { count, first, reason, .. } = target.failing()?;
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

    /// Returns the failure count after a history of one event per second. `+` is a successful connection, `-` is a
    /// failed one, `.` is a long pause, and `>` retargets the link.
    fn failed(history: &str) -> Option<u64> {
        let mut health = TargetHealth::default();
        let mut now = MonotonicTime::ZERO;
        let mut generation = Generation(1);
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
    fn target_is_failing_until_a_connection_succeeds() {
        for (history, expected) in [
            ("+", None),
            ("-", Some(1)),
            ("+--", None),
            ("+---", Some(3)),
            ("+.-", Some(1)),
            ("----+", None),
            ("----.", Some(4)),
            ("+---..", Some(3)),
            ("+-.", None),
            ("----.-", Some(5)),
            ("----.+", None),
            ("+>-", Some(1)),
        ] {
            assert_eq!(failed(history), expected, "{history}");
        }
    }
}
