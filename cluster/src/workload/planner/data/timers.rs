//! Maintains the planner's timers for a workload's data: when the owner was last alive, and when an owner change last
//! progressed or failed.

use postroad_core::time::MonotonicTime;

use super::owned::OwnershipFacts;
use crate::workload::{
    data::{ChangeCause, ChangeStep},
    lease::Terms,
    limits::REPORT_PAUSE,
    planner::{facts::Facts, knowledge::SeenData},
};

pub(in crate::workload::planner) fn observe_data(facts: Facts<'_>) -> Option<SeenData> {
    let owned = OwnershipFacts::new(facts)?;
    let now = facts.now;
    let since = owned.ownership.since;
    let mut seen = match owned.seen() {
        Some(known) if known.since == since => *known,
        _ => SeenData { since, alive: now, wrote: now, progress: None, progressed: now, failed: None, failures: 0 },
    };
    observe_owner(owned, &mut seen);
    observe_progress(owned, &mut seen);
    observe_failure(owned, &mut seen);
    Some(seen)
}

/// Updates when the owner was last alive, and until when it may have written. The voters' reports count too, because an
/// owner that is cut off from the control nodes still renews its lease.
fn observe_owner(owned: OwnershipFacts<'_>, seen: &mut SeenData) {
    let Facts { planner, now, name, record } = owned.facts;
    let mut watching_voters = 0;
    for voter in &record.lease.voters {
        let Some(heard) = planner.reports.get(&voter.relay()) else { continue };
        let Some(vote) = heard.report.votes.get(name) else { continue };
        if now.duration_since(heard.last) < REPORT_PAUSE {
            watching_voters += 1;
        }
        if !vote.left.is_zero() {
            let promise_ends = heard.last.saturating_add(vote.left.min(Terms::SLOW.duration));
            let renewed = promise_ends.duration_since(MonotonicTime::ZERO).saturating_sub(record.lease.terms.duration);
            seen.alive = seen.alive.max(MonotonicTime::ZERO.saturating_add(renewed));
            seen.wrote = seen.wrote.max(promise_ends);
        }
    }
    // It takes reports from a majority of the voters, and a confirmed lease, to prove that the owner is not running.
    // Without that proof, assume that the owner is alive now.
    let may_run_unseen = watching_voters < record.lease.majority() || record.unconfirmed().is_some();
    let last_report = planner.reports.get(&owned.ownership.owner).map(|heard| heard.last);
    let last_activity = if may_run_unseen { Some(now) } else { last_report };
    if let Some(last_activity) = last_activity {
        seen.alive = seen.alive.max(last_activity);
        seen.wrote = seen.wrote.max(last_activity);
    }
}

fn observe_progress(owned: OwnershipFacts<'_>, seen: &mut SeenData) {
    let change = owned.ownership.change;
    let progress = change.map(|change| (change.id, change.step, owned.sending(change.id)));
    // A move that waits for an update has not stalled. The update and its command have time limits of their own.
    let awaits_update = change.is_some_and(|change| change.step == ChangeStep::Copying) && owned.facts.is_updating();
    if progress != seen.progress || awaits_update {
        seen.progress = progress;
        seen.progressed = owned.facts.now;
    }
}

/// Counts each failure of an owner change that the leader started automatically.
fn observe_failure(owned: OwnershipFacts<'_>, seen: &mut SeenData) {
    let Some(outcome) = &owned.ownership.outcome else { return };
    let was_automatic = matches!(outcome.change.cause, ChangeCause::Drain | ChangeCause::AutomaticPromotion);
    let is_new = seen.failed.is_none_or(|(known, _)| known != outcome.change.id);
    if outcome.failure.is_some() && was_automatic && is_new {
        seen.failed = Some((outcome.change.id, owned.facts.now));
        seen.failures = seen.failures.saturating_add(1);
    }
}
