//! Plans the steps of a restore: stops the workload once its host has verified the restore point, and ends the restore
//! when the host reports the result.

use super::owned::OwnershipFacts;
use crate::workload::{
    archivist::view::ErrandState,
    change::Change,
    limits::ERRAND_UNREPORTED_MAX,
    planner::{answer::Answer, facts::Facts, reason::Reason},
    restore::{Restore, RestoreStep},
};

pub(in crate::workload::planner) fn continue_restore(facts: Facts<'_>) -> Answer {
    let Some(restore) = &facts.record.restores.current else { return Answer::Nothing };
    if facts.record.is_promoting_for_restore() {
        return Answer::Nothing;
    }
    let node = restore.node;
    let propose = |step| Answer::Change(Change::Restore { id: restore.id, step });
    match reported_state(facts, restore) {
        Some(ErrandState::Restored(result)) => propose(RestoreStep::Ended(result.clone())),
        // Only the host knows whether its partly restored files are consistent. Once writing has started, the workload
        // therefore stays stopped until the host reports, with no timeout.
        _ if restore.is_writing => Answer::NotYet(Reason::RestoreWriting { node }),
        Some(ErrandState::Verified) if !restore.replaces_files() => Answer::NotYet(Reason::RestorePreparing { node }),
        Some(ErrandState::Verified) if awaits_update(facts) => Answer::NotYet(Reason::RestoreAwaitsUpdate),
        Some(ErrandState::Verified) => propose(RestoreStep::Writing),
        None if facts.silence(node) >= ERRAND_UNREPORTED_MAX => {
            propose(RestoreStep::Ended(Err("its host does not answer".to_owned())))
        }
        None if facts.planner.last_report(node).is_some_and(|report| !report.is_host) => {
            propose(RestoreStep::Ended(Err("its host runs no workloads".to_owned())))
        }
        _ => Answer::NotYet(Reason::RestorePreparing { node }),
    }
}

/// Whether the restore has to wait for an update. If the data is lost, the update cannot finish, so the restore waits
/// only for a `--before-rollout` command that is still running.
fn awaits_update(facts: Facts<'_>) -> bool {
    let is_data_lost = facts.record.restores.is_awaited
        || OwnershipFacts::new(facts).is_some_and(|owned| owned.loss_reason().is_some());
    facts.is_updating() && (!is_data_lost || facts.record.history.command.run.is_some())
}

fn reported_state<'a>(facts: Facts<'a>, restore: &Restore) -> Option<&'a ErrandState> {
    let report = facts.planner.current_report(facts.now, restore.node)?.archivists.get(facts.name)?;
    report.errand.as_ref().filter(|errand| errand.id == restore.id).map(|errand| &errand.state)
}
