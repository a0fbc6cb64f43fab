//! Keeps workload histories consistent and within their size limits.

use std::collections::BTreeSet;

use postroad_core::collect::Collect;

use crate::{
    capability::holds,
    id::Name,
    refusal::{Refusal, code},
    workload::{
        limits::{HISTORY_BYTES_OF_ALL_MAX, HISTORY_MAX, ROLLOUT_ATTEMPTS_MAX},
        record::{WorkloadRecord, WorkloadRecords, WorkloadSpec},
        revision::Template,
        rollout::Rollout,
    },
};

/// The approximate size of the numbers, times and lengths in one revision, rollout or failure.
const FIXED_BYTES: usize = 64;

/// Stores the running program of a format level 1 record as its first revision.
pub(super) fn adopt(known: &mut WorkloadRecord) {
    if known.history.revisions.is_empty() {
        known.history = known.history().into_owned();
        for placement in known.placements.values_mut() {
            placement.revision = 1;
        }
    }
}

/// Changes the current revision in a way that needs no rollout.
pub(super) fn amend(known: &mut WorkloadRecord, template: Template) {
    let current = known.history.current;
    if let Some(revision) = known.history.revisions.iter_mut().find(|revision| revision.number == current) {
        revision.template = template;
    }
}

/// Rejects a new revision if it does not fit in the history alongside the revisions in use.
pub(super) fn check_capacity(records: &WorkloadRecords, name: &Name, spec: &WorkloadSpec) -> Result<(), Refusal> {
    let own = records.workloads.get(name).map_or(0, |record| in_use(record).len());
    if own >= HISTORY_MAX {
        return Err(Refusal::new(
            code::TOO_MANY,
            format!(
                "cannot add a revision to {name}: its replicas already run {own} different revisions, which is the \
                 limit"
            ),
            format!("Wait for the rollout to finish, or roll it back: postroad workload rollback {name}"),
        ));
    }
    let needed = records.workloads.values().map(needed_bytes).sum::<usize>() + template_bytes(&Template::of(spec));
    if needed > HISTORY_BYTES_OF_ALL_MAX {
        return Err(Refusal::new(
            code::TOO_MANY,
            format!("the revisions in use would take {needed} bytes, but the limit is {HISTORY_BYTES_OF_ALL_MAX}"),
            "Wait for other rollouts to finish, or remove unused workloads: postroad workload list",
        ));
    }
    Ok(())
}

/// Prunes the oldest revisions and rollouts that exceed the limits. If the total size is too large, the workload with
/// the most prunable data is pruned first.
pub(super) fn prune(records: &mut WorkloadRecords) {
    for record in records.workloads.values_mut() {
        let rollouts = &mut record.history.rollouts;
        rollouts.drain(..rollouts.len().saturating_sub(HISTORY_MAX));
        while record.history.revisions.len() > HISTORY_MAX && forget_revision(record) {}
    }
    let mut total: usize = records.workloads.values().map(bytes).sum();
    if total <= HISTORY_BYTES_OF_ALL_MAX {
        return;
    }
    let mut all: Vec<(usize, &mut WorkloadRecord)> =
        records.workloads.values_mut().map(|record| (bytes(record) - needed_bytes(record), record)).collect();
    while total > HISTORY_BYTES_OF_ALL_MAX {
        let Some((spare, record)) = all.iter_mut().filter(|(spare, _)| *spare > 0).max_by_key(|(spare, _)| *spare)
        else {
            return;
        };
        let before = bytes(record);
        forget_revision(record);
        if record.history.rollouts.len() > 1 {
            record.history.rollouts.remove(0);
        }
        let freed = before - bytes(record);
        *spare -= freed;
        total -= freed;
    }
}

/// Prunes one unused revision, if there is one. Revisions that a backup needs are pruned last. The predecessor of the
/// last proven revision is pruned just before those, so that a series of failed updates does not evict a rollback
/// target.
fn forget_revision(record: &mut WorkloadRecord) -> bool {
    let used = in_use(record);
    let target = record.history.last_proven().and_then(|number| record.history.revision(number)?.previous);
    let pinned = record.backups.pinned_revisions();
    let revisions = &mut record.history.revisions;
    let unused = revisions.iter().enumerate().filter(|(_, revision)| !used.contains(&revision.number));
    let first = unused.min_by_key(|(_, revision)| {
        (pinned.contains(&revision.number), Some(revision.number) == target, revision.number)
    });
    first.map(|(index, _)| index).map(|index| revisions.remove(index)).is_some()
}

fn in_use(record: &WorkloadRecord) -> BTreeSet<u32> {
    record.revisions_in_use().collect_set()
}

fn bytes(record: &WorkloadRecord) -> usize {
    let revisions = record.history.revisions.iter().map(|revision| template_bytes(&revision.template));
    revisions.chain(record.history.rollouts.iter().map(rollout_bytes)).sum()
}

/// The size of what cannot be pruned: the revisions in use, and the latest rollout.
fn needed_bytes(record: &WorkloadRecord) -> usize {
    let used = in_use(record).into_iter().filter_map(|number| record.history.revision(number));
    used.map(|revision| template_bytes(&revision.template)).chain(record.history.rollout().map(rollout_bytes)).sum()
}

fn template_bytes(template: &Template) -> usize {
    let check = template.check.iter().flat_map(|check| check.command.iter().flatten());
    let others: usize = check.chain(&template.health).map(|text| text.len() + 1).sum();
    FIXED_BYTES + template.program.bytes() + template.program.texts().count() + others
}

fn rollout_bytes(rollout: &Rollout) -> usize {
    let failures = rollout.failures.iter().chain(&rollout.rollback_failures);
    FIXED_BYTES + rollout.output.len() + failures.map(|failure| FIXED_BYTES + failure.reason.len()).sum::<usize>()
}

/// Checks that a history is consistent with its record.
pub(super) fn check(name: &Name, record: &WorkloadRecord) -> Result<(), String> {
    let history = &record.history;
    if history.revisions.is_empty() {
        return holds(history.rollouts.is_empty(), || format!("{name} has a rollout but no revision"));
    }
    let is_bounded = history.revisions.len().max(history.rollouts.len()) <= HISTORY_MAX;
    holds(is_bounded, || format!("the history of {name} is too long"))?;
    let is_kept = record.revisions_in_use().all(|number| history.revision(number).is_some());
    holds(is_kept, || format!("the history of {name} is missing a revision that is in use"))?;
    let is_current =
        history.revision(history.current).is_some_and(|revision| revision.template == Template::of(&record.spec));
    holds(is_current, || format!("the specification of {name} does not match its current revision"))?;
    let ended = history.rollouts.iter().rev().skip(1).all(|rollout| !rollout.state.is_under_way());
    holds(ended, || format!("{name} has two concurrent rollouts"))?;
    let attempts = history.rollouts.iter().map(|rollout| rollout.failures.len().max(rollout.rollback_failures.len()));
    holds(attempts.max().unwrap_or(0) <= ROLLOUT_ATTEMPTS_MAX, || format!("{name} has too many failed attempts"))
}
