//! Selects the operations that are available in a workload's current state.

use postroad_api::status::workload::{DataCause, DataStatus, WorkloadState, WorkloadStatus, restore::MomentKind};

use crate::{
    api::types::{Workload, WorkloadHistory},
    console::{
        grid::backups::is_data_busy,
        operate::catalog::{self, Operation},
    },
};

/// The available operations and their button labels. Operations that resolve a problem come first.
pub(super) fn available_operations(
    workload: &Workload,
    status: &WorkloadStatus,
    history: Option<&WorkloadHistory>,
) -> Vec<(&'static str, Operation)> {
    let mut offered = Vec::new();
    // While its adopted containers are being released, a workload rejects every operation.
    if status.original.as_ref().is_some_and(|original| original.state.is_ending()) {
        return offered;
    }
    let is_busy = is_data_busy(status);
    if let Some(data) = &status.data {
        if let Some(change) = &data.change {
            let label = if is_promotion(change.cause) { "Cancel the promotion" } else { "Cancel the move" };
            offered.push((label, catalog::CANCEL_MOVE));
        } else if !is_busy && has_no_owner(data) {
            offered.push(("Promote", catalog::PROMOTE));
        }
    }
    if status.restore.is_some() {
        offered.push(("Cancel the restore", catalog::CANCEL_RESTORE));
    }
    if status.is_wanted() {
        if has_failure(status) {
            offered.push(("Retry", catalog::RETRY));
        }
        offered.push(("Restart", catalog::RESTART));
        offered.push(("Stop", catalog::STOP));
    } else {
        offered.push(("Start", catalog::START));
    }
    if let Some(history) = history
        && let Some(target) = history.rollback_target
    {
        if target != history.current {
            offered.push(("Roll back", catalog::ROLL_BACK));
        } else if status.failed_rollout().is_some() {
            offered.push(("Accept the rollback", catalog::ACCEPT_ROLLBACK));
        }
    }
    if !is_busy && can_move(workload, status) {
        offered.push(("Move", catalog::MOVE));
    }
    if !is_busy && (status.backup.is_some() || !status.kept_copies.is_empty()) {
        offered.push(("Restore", catalog::RESTORE));
    }
    if !is_busy && status.kept_copies.iter().any(|copy| copy.kind == MomentKind::BeforeRestore) {
        offered.push(("Undo the restore", catalog::UNDO_RESTORE));
    }
    offered.push(("Availability", catalog::AVAILABILITY));
    if status.original.is_some() || !workload.has_no_failover() {
        offered.push(("Disable failover", catalog::DISABLE));
    }
    offered
}

const fn is_promotion(cause: DataCause) -> bool {
    matches!(cause, DataCause::Promotion | DataCause::AutomaticPromotion)
}

/// Whether the owner is lost. While the owner responds and has its data, a promotion is rejected, because a move does
/// the same without losing data.
pub(super) fn has_no_owner(data: &DataStatus) -> bool {
    data.is_unreachable(&data.owner) || data.loss().is_some() || data.is_doubted
}

fn has_failure(status: &WorkloadStatus) -> bool {
    status.state == WorkloadState::Down
        || status.last_failure().is_some()
        || status.restart_error.is_some()
        || status.failed_command().is_some()
}

/// Whether the workload can be moved. Data can be moved even while the workload is stopped.
fn can_move(workload: &Workload, status: &WorkloadStatus) -> bool {
    let has_something_to_move = status.is_wanted() || status.data.is_some();
    has_something_to_move && workload.spec.policy.mode().can_be_moved() && status.candidates.len() > 1
}
