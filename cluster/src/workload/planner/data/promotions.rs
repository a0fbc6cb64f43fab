//! Plans promotions: failovers to a copy without the owner's participation, which lose the owner's latest writes.

use core::time::Duration;

use super::owned::OwnershipFacts;
use crate::{
    id::NodeId,
    workload::{
        change::DataStep,
        data::{ChangeCause, ChangeStep, CopyReport, DataReport, DataRole, Origin, OwnerChange, TroubleKind},
        limits::{CLOSED_STALLS_AFTER, OUTLIVES_REMOVAL, REPORT_LASTS},
        planner::{answer::Answer, facts::Facts, reason::Reason},
    },
};

/// The allowance for a report's transit time, which makes a copy older than it appears.
const REPORT_TRANSIT_TIME: Duration = Duration::from_secs(1);

/// A reason, based on the nodes' reports, to reject a promotion.
#[derive(Clone, Copy)]
pub(super) enum PromotionBlocker {
    OwnerResponds,
    /// The node to promote has not reported on the data.
    NoReport,
    NoCopy,
    /// After a cluster restore, the given node turns out to have owned the data in a later term than the node to
    /// promote.
    LaterOwner(NodeId),
}

/// Promotes the node with the latest copy, if `--promote-after` and `--max-loss` allow it.
pub(in crate::workload::planner) fn begin_automatic_promotion(facts: Facts<'_>) -> Answer {
    let Some(owned) = OwnershipFacts::if_settled(facts) else { return Answer::Nothing };
    if !facts.record.is_wanted() {
        return Answer::Nothing;
    }
    let owner = owned.ownership.owner;
    match choose_node_to_promote(owned) {
        Ok(to) => owned.begin_change(to, ChangeCause::AutomaticPromotion),
        Err(reason) if owned.is_unreachable(owner) => Answer::NotYet(reason),
        // The owner has lost its data but is still reporting. Automatic promotion requires an unreachable owner, so
        // only an operator can replace it.
        Err(_) if owned.loss_reason().is_some() => Answer::NotYet(Reason::OwnerUnavailable { owner }),
        Err(_) => Answer::Nothing,
    }
}

fn choose_node_to_promote(owned: OwnershipFacts<'_>) -> Result<NodeId, Reason> {
    if owned.facts.record.spec.data.promote_after_seconds.is_none() {
        return Err(Reason::OwnerUnavailable { owner: owned.ownership.owner });
    }
    let fit = owned.ownership.receivers().filter(|node| owned.is_eligible(*node));
    let copies = fit.filter_map(|node| Some((node, owned.copy(node)?)));
    let best = copies.max_by_key(|(node, copy)| (owned.can_start_on_copy(*node), copy.generation));
    let (to, copy) = best.ok_or(Reason::NoWholeCopy)?;
    if !owned.can_start_on_copy(to) {
        return Err(Reason::StandbyCannotStart { node: to });
    }
    check_limits(owned, to, copy)?;
    Ok(to)
}

/// Checks that the owner has been unreachable for long enough, and that the data loss would be within the limit.
fn check_limits(owned: OwnershipFacts<'_>, to: NodeId, copy: CopyReport) -> Result<(), Reason> {
    let OwnershipFacts { facts, ownership } = owned;
    let owner = ownership.owner;
    let limits = &facts.record.spec.data;
    let promote_after = limits.promote_after_seconds.ok_or(Reason::OwnerUnavailable { owner })?;
    let max_loss = limits.max_loss_seconds.ok_or(Reason::OwnerUnavailable { owner })?;
    let seen = owned.seen().ok_or(Reason::NoReport { node: owner })?;
    let reported = facts.planner.reports.get(&to).ok_or(Reason::NoReport { node: to })?.last;

    // The copy is missing the writes between the time it was taken and the owner's last possible write.
    let age_when_reported = Duration::from_secs(copy.age_seconds).saturating_add(REPORT_TRANSIT_TIME);
    let loss = if seen.wrote >= reported {
        age_when_reported.saturating_add(seen.wrote.duration_since(reported))
    } else {
        age_when_reported.saturating_sub(reported.duration_since(seen.wrote))
    };
    let is_of_owner = copy.generation.term >= ownership.since || ownership.origin == Origin::Moved(copy.generation);
    let is_good_enough = is_of_owner && loss <= Duration::from_secs(max_loss.into());

    let time_until_promotion = Duration::from_secs(promote_after.into()).saturating_sub(facts.time_since(seen.alive));
    let left = time_until_promotion.max(seen.wrote.duration_since(facts.now));
    if is_good_enough && left.is_zero() {
        Ok(())
    } else if seen.alive >= facts.now {
        Err(Reason::OwnerMayBeAlive { owner })
    } else if is_good_enough {
        Err(Reason::OwnerSilentTooBriefly { owner, to, left })
    } else {
        Err(Reason::CopyTooOld { node: to })
    }
}

/// Advances a promotion to its next step, or aborts it.
pub(in crate::workload::planner) fn continue_promotion(facts: Facts<'_>) -> Answer {
    let Some(owned) = OwnershipFacts::new(facts) else { return Answer::Nothing };
    let Some(change) = owned.ownership.change else { return Answer::Nothing };
    if !matches!(change.cause, ChangeCause::Promotion | ChangeCause::AutomaticPromotion) {
        return Answer::Nothing;
    }
    let owner = owned.ownership.owner;
    let to = change.to;
    // An operator may know that the owner is dead before its last report expires. Abort the promotion only if the owner
    // has reported since the promotion last made progress.
    let has_owner_reported_since = facts.silence(owner) < owned.stalled_for();
    match find_blocker(owned, to) {
        Some(PromotionBlocker::OwnerResponds) if has_owner_reported_since => {
            owned.abort_change(owner, "answers, and its data is sound")
        }
        Some(PromotionBlocker::OwnerResponds) => wait_or_abort(owned, change, Reason::OwnerReportedLately { owner }),
        Some(PromotionBlocker::NoReport) if owned.is_unreachable(to) => owned.abort_change(to, "does not answer"),
        Some(PromotionBlocker::NoReport) => wait_or_abort(owned, change, Reason::NoReport { node: to }),
        Some(PromotionBlocker::NoCopy) if facts.record.is_promoting_for_restore() => take_next_step(owned, change),
        Some(PromotionBlocker::NoCopy) => owned.abort_change(to, "has no whole copy"),
        Some(PromotionBlocker::LaterOwner(later)) => owned.abort_change(later, "has owned the data in a later term"),
        None => take_next_step(owned, change),
    }
}

fn take_next_step(owned: OwnershipFacts<'_>, change: OwnerChange) -> Answer {
    let ownership = owned.ownership;
    let to = change.to;
    // A new leader first waits for reports from all nodes.
    if let Some(node) = owned.facts.record.data_nodes().into_iter().find(|node| owned.is_unknown(*node)) {
        return wait_or_abort(owned, change, Reason::NoReport { node });
    }
    if change.step == ChangeStep::Closing {
        if !owned.is_stop_proved() {
            return wait_or_abort(owned, change, Reason::OwnerMayStillRun { owner: ownership.owner });
        }
        if ownership.accepts_files_of(to) {
            return owned.propose(DataStep::Committed { origin: Origin::Own, age_seconds: 0 });
        }
        return owned.propose(DataStep::Fencing);
    }
    // Once the standby reports the new term, it accepts nothing more from the old owner.
    if owned.report(to).is_none_or(|report| report.term != ownership.term) {
        // If existing files block the standby's takeover for a restore, abort instead of waiting, because only the
        // operator can move those files.
        if let Some(trouble) = owned.report(to).and_then(|report| report.trouble.as_ref())
            && trouble.kind == TroubleKind::Occupied
            && owned.facts.record.is_promoting_for_restore()
            && owned.stalled_for() > REPORT_LASTS
        {
            return owned.abort_change(to, &format!("cannot take over: {}", trouble.reason));
        }
        return wait_or_abort(owned, change, Reason::PromotionUnrecorded { to });
    }
    if owned.facts.record.is_promoting_for_restore() {
        return owned.propose(DataStep::Committed { origin: Origin::Own, age_seconds: 0 });
    }
    let Some(copy) = owned.copy(to) else { return Answer::NotYet(Reason::NoWholeCopy) };
    if change.cause == ChangeCause::AutomaticPromotion {
        if check_limits(owned, to, copy).is_err() {
            return owned.abort_change(to, "may no longer be promoted within --promote-after and --max-loss");
        }
        // A standby that has just restarted needs some time to find its images.
        if !owned.can_start_on_copy(to) {
            if owned.stalled_for() < CLOSED_STALLS_AFTER {
                return Answer::NotYet(Reason::StandbyCannotStart { node: to });
            }
            return owned.abort_change(to, "could not start the workload on all of its data");
        }
    }
    // The API allows an incomplete copy to be promoted only after the operator has been told what is missing.
    let origin = if owned.is_missing_roots(to) {
        Origin::PromotedIncomplete(copy.generation)
    } else {
        Origin::Promoted(copy.generation)
    };
    owned.propose(DataStep::Committed { origin, age_seconds: copy.age_seconds })
}

/// Waits for slightly longer than the old owner's replica can survive, and then aborts the promotion.
fn wait_or_abort(owned: OwnershipFacts<'_>, change: OwnerChange, reason: Reason) -> Answer {
    let record = owned.facts.record;
    let is_closing = change.step == ChangeStep::Closing && owned.report(change.to).is_some();
    let may_outlast_lease = is_closing && (!record.has_lease() || record.unconfirmed().is_some());
    let replica_lifetime = if may_outlast_lease { OUTLIVES_REMOVAL } else { record.lease.terms.duration };
    if owned.stalled_for() < CLOSED_STALLS_AFTER + replica_lifetime + owned.time_to_stop() {
        Answer::NotYet(reason)
    } else if is_closing {
        let owner = owned.ownership.owner;
        owned.abort_change(owner, "may still run a replica: a majority of the lease's voters has not shown its end")
    } else {
        owned.abort_change(change.to, "has not recorded the new term")
    }
}

pub(super) fn find_blocker(owned: OwnershipFacts<'_>, node: NodeId) -> Option<PromotionBlocker> {
    let ownership = owned.ownership;
    // A former owner may be promoted even if the current owner is healthy, because only the operator can know which of
    // the two has the better data.
    let was_owner = ownership.replaced.contains_key(&node);
    // An operator can restore the owner's files manually and promote the owner to accept them. The owner may stop
    // reporting data loss during that promotion, which must not abort it.
    let is_accepting_own_files = node == ownership.owner && ownership.change.is_some();
    let needs_other_host = node != ownership.owner && owned.is_owner_engine_down();
    let can_owner_continue = owned.is_owner_healthy() && !needs_other_host;
    if !ownership.is_doubted && !was_owner && !is_accepting_own_files && can_owner_continue {
        return Some(PromotionBlocker::OwnerResponds);
    }
    let Some(report) = owned.report(node) else { return Some(PromotionBlocker::NoReport) };
    if ownership.is_doubted
        && let Some((latest, since)) = owned.latest_owner()
        && latest != node
        && is_later_than(since, report)
    {
        return Some(PromotionBlocker::LaterOwner(latest));
    }
    let has_files = match report.role {
        Some(DataRole::Standby) if ownership.is_doubted || was_owner => report.copy.is_some(),
        Some(DataRole::Owner { .. } | DataRole::Replaced) if ownership.is_doubted => true,
        _ => node == ownership.owner || was_owner || owned.copy(node).is_some(),
    };
    if has_files { None } else { Some(PromotionBlocker::NoCopy) }
}

/// Whether an owner that took over in `term` is more recent than all data on the node that sent `report`.
const fn is_later_than(term: u64, report: &DataReport) -> bool {
    match report.role {
        Some(DataRole::Owner { since }) => term > since,
        _ => term >= report.term,
    }
}
