//! Failback: moves a replica back to a node that the operator ranks higher than the replica's current node (AV-22).

use core::time::Duration;

use postroad_core::time::MonotonicTime;

use super::{answer::Answer, facts::Facts, reason::Reason};
use crate::{
    id::NodeId,
    workload::{
        change::Change,
        limits::{FAILBACK_INTERVAL, REPORT_LASTS},
    },
};

pub(super) fn return_to_preferred_node(facts: Facts<'_>) -> Answer {
    let Facts { planner, name, record, .. } = facts;
    let Some(delay_seconds) = record.spec.policy.failback_delay_seconds else { return Answer::Nothing };
    let Some((running, running_since)) = settled_replicas(facts) else { return Answer::Nothing };
    let listed = &record.spec.on;
    let Some(last) = listed.iter().rposition(|node| running.contains(node)) else { return Answer::Nothing };
    let is_free = |node: &NodeId| !running.contains(node) && !planner.is_drained(*node);
    let preferred: Vec<NodeId> = listed[..last].iter().copied().filter(is_free).collect();
    let Some(&first) = preferred.first() else { return Answer::Nothing };

    let has_just_returned = planner.returned.get(name).is_some_and(|at| facts.time_since(*at) < FAILBACK_INTERVAL);
    // A move during an update would restart the trial (AV-23, AV-37).
    if has_just_returned || record.history.is_updating() {
        return Answer::NotYet(Reason::FailbackNotDue { node: first });
    }
    // Wait at least as long as a report is valid, because a node that has just failed still looks healthy until its
    // report expires.
    let delay = Duration::from_secs(delay_seconds.into()).max(REPORT_LASTS);
    let images = facts.images(record.history.current);
    for node in preferred {
        let Some(heard) = planner.reports.get(&node) else { continue };
        let is_healthy = facts.is_heard(node) && heard.report.is_host && images.are_on(node);
        if is_healthy && facts.time_since(heard.since.max(running_since)) >= delay {
            return Answer::Change(Change::Returned(node));
        }
    }
    Answer::NotYet(Reason::FailbackNotDue { node: first })
}

/// The nodes that run the replicas, and the time from which the delay is measured. `None` unless all replicas are
/// running.
fn settled_replicas(facts: Facts<'_>) -> Option<(Vec<NodeId>, MonotonicTime)> {
    if facts.is_lease_open() {
        let &(runner, since) = facts.planner.runners.get(facts.name)?;
        return Some((vec![runner], since));
    }
    let staying: Vec<NodeId> = facts.staying().collect();
    let all_serve = staying.len() == facts.desired_replicas() && staying.iter().all(|node| facts.serves(*node));
    (facts.may_overlap() && all_serve).then_some((staying, facts.planner.since))
}
