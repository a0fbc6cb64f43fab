//! Builds a workload's timeline for the API from its rollouts and its stored timeline entries.

use std::time::Duration;

use postroad_actors::workload::status::{RolloutStatus, WorkloadStatus};
use postroad_api::types::timeline::{EventKind, EventState, TimelineEvent};
use postroad_cluster::workload::{
    rollout::RolloutState,
    timeline::{Cause, Kind, Outcome, TimelineEntry},
};
use postroad_core::{collect::StableSort, time::WallTime};
use postroad_host::output::format::{duration, time_of_day};

/// Merges rollouts and entries, oldest first.
pub(super) fn events<'a>(
    rollouts: impl Iterator<Item = &'a RolloutStatus>,
    entries: &[TimelineEntry],
) -> Vec<TimelineEvent> {
    let mut events: Vec<TimelineEvent> = rollouts.map(deploy).chain(entries.iter().map(event)).collect();
    events.stable_sort_by_key(|event| event.began);
    events
}

/// The nodes that run a replica although other nodes are preferred.
pub(super) fn backup_nodes(status: Option<&WorkloadStatus>, preferred: &[String]) -> Vec<String> {
    let Some(status) = status.filter(|_| !preferred.is_empty()) else { return Vec::new() };
    let running = status.replicas.iter().filter(|replica| !replica.is_stopping()).map(|replica| &replica.node);
    running.filter(|node| !preferred.contains(node)).cloned().collect()
}

fn deploy(rollout: &RolloutStatus) -> TimelineEvent {
    let state = match rollout.state {
        state if state.is_under_way() => EventState::InProgress,
        _ if rollout.has_failed => EventState::Failed,
        RolloutState::Superseded => EventState::Cancelled,
        _ => EventState::Succeeded,
    };
    let cause = if rollout.is_manual_rollback {
        format!("an operator rolled back to revision {}", rollout.target())
    } else {
        format!("an operator deployed revision {}", rollout.revision)
    };
    TimelineEvent {
        kind: EventKind::Deploy,
        state,
        began: rollout.began,
        ended: (state != EventState::InProgress).then_some(rollout.since),
        from: None,
        to: None,
        cause,
        outcome: rollout.summary(),
        trace: None,
    }
}

fn event(entry: &TimelineEntry) -> TimelineEvent {
    TimelineEvent {
        kind: match entry.kind {
            Kind::Failover => EventKind::Failover,
            Kind::Move => EventKind::Move,
            Kind::Failback => EventKind::Failback,
            Kind::Promotion => EventKind::Promotion,
            Kind::Restore => EventKind::Restore,
            Kind::Restart => EventKind::Restart,
        },
        state: match entry.outcome {
            Outcome::Pending | Outcome::Starting => EventState::InProgress,
            Outcome::Healthy | Outcome::Completed => EventState::Succeeded,
            Outcome::Failed(_) => EventState::Failed,
            Outcome::Cancelled => EventState::Cancelled,
        },
        began: entry.began,
        ended: entry.ended,
        from: entry.from.clone(),
        to: entry.to.clone(),
        cause: describe_cause(entry),
        outcome: describe_outcome(entry),
        trace: entry.trace,
    }
}

fn describe_cause(entry: &TimelineEntry) -> String {
    let from = entry.from.as_deref().unwrap_or("its node");
    let to = entry.to.as_deref().unwrap_or("another node");
    match &entry.cause {
        Cause::Operator => match entry.kind {
            Kind::Restart => "an operator restarted the workload".to_owned(),
            Kind::Promotion => format!("an operator promoted {to}"),
            _ => format!("an operator moved the workload to {to}"),
        },
        Cause::Drain => format!("{from} was drained"),
        Cause::Unlisted => format!("{from} was removed from the workload's nodes"),
        Cause::PreferredNodeHealthy => format!("the preferred node {to} was healthy for the failback delay"),
        Cause::Unreachable { has_reported: true } => {
            format!("{from} became unreachable after its report at {}", time_of_day(entry.began))
        }
        Cause::Unreachable { has_reported: false } => {
            format!("{from} became unreachable before {}, while the leader was changing", time_of_day(entry.began))
        }
        Cause::OwnerUnreachable => format!("{from}, the owner of the data, was unreachable for too long"),
        Cause::ReplicaFailed { reason, count: 1, .. } => format!("the replica on {from} failed: {reason}"),
        Cause::ReplicaFailed { reason, count, last } => format!(
            "the replica on {from} failed at least {count} times, most recently at {}: {reason}",
            time_of_day(*last)
        ),
        Cause::RestorePoint { taken, is_backup } => {
            let source = if *is_backup { "backup" } else { "copy" };
            format!("an operator restored the {source} from {}", describe_restore_point(*taken, entry.began))
        }
        Cause::Unknown => format!("the replica on {from} was replaced, but {from} reported no failure"),
    }
}

fn describe_restore_point(taken: WallTime, restored: WallTime) -> String {
    format!("{}, which was {} old", time_of_day(taken), duration(restored.since(taken)))
}

/// A replica may or may not have served between repeated failures, so no single duration is the downtime.
fn describe_duration(entry: &TimelineEntry, ended: WallTime) -> String {
    let total = duration(ended.since(entry.began));
    match entry.cause {
        Cause::ReplicaFailed { count: 2.., last, .. } => {
            format!("{total} after the first failure, and {} after the last", duration(ended.since(last)))
        }
        _ => format!("after {total}"),
    }
}

fn describe_outcome(entry: &TimelineEntry) -> String {
    let place = entry.to.as_ref().map_or_default(|to| format!(" on {to}"));
    let is_loss = matches!(entry.cause, Cause::Unreachable { .. } | Cause::ReplicaFailed { .. });
    let after = entry.ended.map_or_default(|ended| describe_duration(entry, ended));
    let outcome = match &entry.outcome {
        Outcome::Pending if is_loss => "no replacement has been reported yet".to_owned(),
        Outcome::Pending => "in progress".to_owned(),
        Outcome::Starting => format!("waiting for a healthy replica{place}"),
        Outcome::Healthy => format!("healthy{place} {after}"),
        Outcome::Completed => format!("completed{place} {after}"),
        Outcome::Failed(reason) => format!("failed{place}: {reason}"),
        Outcome::Cancelled => "superseded by a stop or another change".to_owned(),
    };
    match entry.copy_age_seconds {
        Some(age) => format!("{outcome}; the promoted copy was {} old", duration(Duration::from_secs(age))),
        None => outcome,
    }
}

#[cfg(test)]
mod tests {
    use postroad_cluster::id::Version;

    use super::*;

    #[test]
    fn recovery_from_repeated_failures_is_measured_from_the_first_failure_too() {
        for (count, last, expected) in [
            (1, WallTime(0), "healthy on par-1 after 42 s"),
            (2, WallTime(40_000), "healthy on par-1 42 s after the first failure, and 2 s after the last"),
        ] {
            let entry = TimelineEntry {
                id: Version(1),
                kind: Kind::Failover,
                cause: Cause::ReplicaFailed { reason: String::new(), count, last },
                began: WallTime(0),
                from: None,
                to: Some("par-1".to_owned()),
                outcome: Outcome::Healthy,
                ended: Some(WallTime(42_000)),
                copy_age_seconds: None,
                trace: None,
            };
            assert_eq!(describe_outcome(&entry), expected);
        }
    }
}
