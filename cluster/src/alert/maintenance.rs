//! Suppresses the alerts for a drained node that is offline, because the drain means that the downtime is planned.

use core::time::Duration;
use std::collections::BTreeMap;

use postroad_core::time::WallTime;

use super::{
    limits::CAUSE_LAG_MAX,
    message::{Problem, Severity},
    notifier::Causes,
};
use crate::id::Name;

/// How long a drained node may be offline before it counts as lost. This allows for a distribution upgrade or a
/// provider's maintenance, but a host that does not boot is still reported.
pub const MAINTENANCE_MAX: Duration = Duration::from_mins(30);

/// Removes the problems that report a drained node as unreachable, and any loss of redundancy that its downtime caused.
/// Anything that affects clients is kept.
pub fn withhold<'a>(
    problems: &mut Vec<Problem>,
    causes: &Causes,
    drained: impl Iterator<Item = &'a Name>,
    now: WallTime,
) {
    let mut planned = BTreeMap::new();
    for name in drained {
        let keys = [format!("CONTROL_SILENT control {name}"), format!("NODE_SILENT node {name}")];
        for problem in problems.iter().filter(|problem| keys.contains(&problem.key())) {
            if now.since(problem.since) < MAINTENANCE_MAX {
                planned.insert(problem.key(), problem.since);
            }
        }
    }
    problems.retain(|problem| {
        let key = problem.key();
        let cause = causes.get(&key).and_then(Option::as_ref).and_then(|cause| planned.get(cause));
        let is_consequence = cause.is_some_and(|offline_since| offline_since.since(problem.since) <= CAUSE_LAG_MAX);
        // A node that is not a control node does not know that the relay is in maintenance.
        let is_harmless = problem.severity == Severity::AtRisk || problem.code == "SESSION_DOWN";
        !(planned.contains_key(&key) || is_consequence && is_harmless)
    });
}
