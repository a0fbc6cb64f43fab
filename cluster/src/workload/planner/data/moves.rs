//! Plans data moves: lossless switchovers of a workload and its data to another node.

use core::time::Duration;

use super::owned::OwnershipFacts;
use crate::{
    id::NodeId,
    workload::{
        change::DataStep,
        data::{ChangeCause, ChangeStep, CopyReport, Origin, OwnerChange},
        limits::{CLOSED_STALLS_AFTER, MOVE_STALLS_AFTER, REPORT_LASTS},
        planner::{answer::Answer, facts::Facts, reason::Reason},
    },
};

/// The lowest rates at which a standby is expected to verify its copy. A busy hard disk is this fast.
const VERIFIED_BYTES_PER_SECOND: u64 = 20 << 20;
const VERIFIED_FILES_PER_SECOND: u64 = 100;

/// The most time that is allowed for that verification. The copier has the same timeout.
const VERIFICATION_MAX: Duration = Duration::from_hours(6);

/// Starts moving the data off a drained owner.
pub(in crate::workload::planner) fn begin_drain(facts: Facts<'_>) -> Answer {
    let Some(owned) = OwnershipFacts::if_settled(facts) else { return Answer::Nothing };
    if !facts.planner.is_drained(owned.ownership.owner) || !owned.is_owner_healthy() {
        return Answer::Nothing;
    }
    if let Some(restore) = &facts.record.restores.current {
        return Answer::NotYet(Reason::RestorePreparing { node: restore.node });
    }
    // A new leader may not have heard from the standby yet, which already has most of the data.
    if let Some(node) = owned.ownership.receivers().find(|node| owned.is_unknown(*node)) {
        return Answer::NotYet(Reason::NoReport { node });
    }
    match owned.successor() {
        Some(to) => owned.begin_change(to, ChangeCause::Drain),
        None => Answer::NotYet(Reason::NoNodeForData),
    }
}

/// Advances a move to its next step, or aborts it.
pub(in crate::workload::planner) fn continue_move(facts: Facts<'_>) -> Answer {
    let Some(owned) = OwnershipFacts::new(facts) else { return Answer::Nothing };
    let Some(change) = owned.ownership.change else { return Answer::Nothing };
    if !matches!(change.cause, ChangeCause::Move | ChangeCause::Drain) {
        return Answer::Nothing;
    }
    if let Some(copy) = last_copy(owned, change) {
        return owned.propose(DataStep::Committed { origin: Origin::Moved(copy.generation), age_seconds: 0 });
    }
    if let Some((node, reason)) = find_failure(owned, change) {
        return owned.abort_change(node, &reason);
    }

    let owner = owned.ownership.owner;
    let to = change.to;
    let is_copying = change.step == ChangeStep::Copying;
    let is_nearly_sent =
        is_copying && owned.sending(change.id).is_some_and(|sending| sending.awaits_stop && sending.to == to);
    let waits_for = if !is_copying {
        Reason::MoveAwaitsLastCopy { owner, to }
    } else if !is_nearly_sent {
        Reason::MoveCopying { owner, to }
    } else if !facts.is_heard(to) {
        Reason::NoReport { node: to }
    } else if facts.record.is_wanted() && !owned.can_start(to) {
        Reason::NoImages { node: to }
    } else if facts.is_updating() {
        Reason::MoveAwaitsUpdate { to }
    } else {
        return owned.propose(DataStep::Stopping);
    };

    let allowed = if !is_copying {
        CLOSED_STALLS_AFTER + owned.time_to_stop()
    } else if is_nearly_sent {
        MOVE_STALLS_AFTER
    } else {
        MOVE_STALLS_AFTER + time_to_verify(owned, to)
    };
    if owned.stalled_for() < allowed {
        return Answer::NotYet(waits_for);
    }
    if is_nearly_sent {
        let why =
            facts.images(facts.record.history.active()).blocking_error(to).unwrap_or("its images have not arrived");
        return owned.abort_change(to, &format!("cannot start the workload: {why}"));
    }
    owned.abort_change(owner, &format!("has come no further for {} min", allowed.as_secs() / 60))
}

/// How long the destination may take to hash its copy. The owner reports no progress during that time.
fn time_to_verify(owned: OwnershipFacts<'_>, to: NodeId) -> Duration {
    let copies = [owned.ownership.owner, to].into_iter().filter_map(|node| owned.report(node)?.copy);
    let seconds = copies.map(|copy| copy.bytes / VERIFIED_BYTES_PER_SECOND + copy.files / VERIFIED_FILES_PER_SECOND);
    Duration::from_secs(seconds.max().unwrap_or(0)).min(VERIFICATION_MAX)
}

/// Returns the move's final copy, which contains every write, once the replica has stopped and the destination has
/// received that copy.
///
/// The owner sends this copy only after its replica has stopped, so the reports of both nodes prove the stop. Proof
/// from the voters would reach the leader seconds later, and the lease makes the next replica wait in any case.
fn last_copy(owned: OwnershipFacts<'_>, change: OwnerChange) -> Option<CopyReport> {
    if change.step != ChangeStep::Stopping {
        return None;
    }
    let owner = owned.ownership.owner;
    let received = owned.copy(change.to)?;
    let sent = owned.report(owner)?.copy?;
    let are_both_final = received.ends_move == Some(change.id) && sent.ends_move == Some(change.id);
    let has_stopped = if owned.facts.record.has_lease() { !owned.facts.runs_on(owner) } else { owned.is_stop_proved() };
    (are_both_final && sent.generation == received.generation && has_stopped).then_some(received)
}

/// The node that prevents the move from succeeding, and the reason.
fn find_failure(owned: OwnershipFacts<'_>, change: OwnerChange) -> Option<(NodeId, String)> {
    let Facts { planner, record, .. } = owned.facts;
    let owner = owned.ownership.owner;
    let to = change.to;
    for node in [owner, to] {
        if let Some(trouble) = owned.report(node).and_then(|report| report.trouble.as_ref())
            && trouble.of_move == Some(change.id)
        {
            return Some((node, format!("says: {}", trouble.reason)));
        }
        if owned.is_unreachable(node) {
            return Some((node, "does not answer".to_owned()));
        }
    }
    if let Some(loss) = owned.loss_reason() {
        return Some((owner, format!("cannot send the data: {loss}")));
    }
    if let Some(why) = planner.last_report(to).and_then(|report| report.obstacle(&record.spec.program)) {
        return Some((to, format!("cannot start the workload: {why}")));
    }
    // The destination retries a failed image pull when it learns of the move, and the operator may have fixed the
    // cause. Count a pull failure only after the node has had time to retry and report.
    let has_tried_again = record.is_wanted() && owned.stalled_for() >= REPORT_LASTS;
    if has_tried_again && let Some(why) = owned.facts.images(record.history.active()).failure(to) {
        return Some((to, format!("cannot start the workload: {why}")));
    }
    None
}

/// Why the data of a drained owner cannot move now. This is shown in the workload's status.
pub(in crate::workload::planner) fn drain_obstacle(
    facts: Facts<'_>,
    name_of: &dyn Fn(NodeId) -> String,
) -> Option<String> {
    let owned = OwnershipFacts::new(facts)?;
    let ownership = owned.ownership;
    let name = facts.name;
    if !facts.planner.is_drained(ownership.owner) || ownership.change.is_some() {
        return None;
    }
    if ownership.is_doubted {
        return Some("the cluster was restored and has not yet determined which node owns the data".to_owned());
    }
    if !owned.is_owner_healthy() {
        let owner = name_of(ownership.owner);
        return Some(format!(
            "{owner} is unreachable or has lost the data; bring it back, or continue from a copy and lose all later \
             writes: postroad workload promote {name}"
        ));
    }
    if owned.successor().is_none() {
        return Some(format!(
            "no other listed node can take the data; to add one: postroad workload set {name} --on NODE"
        ));
    }
    let last_drain = ownership.outcome.as_ref().filter(|outcome| outcome.change.cause == ChangeCause::Drain)?;
    let failure = last_drain.failure.as_ref()?;
    Some(format!("the last move failed and will be retried: {failure}"))
}
