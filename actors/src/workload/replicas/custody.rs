//! The per-workload state of the data on this host. It is shared by the gate (the check before each start), the
//! custodian (the replication agent), the archivist (the backup agent) and their jobs.

use std::sync::{Arc, Mutex, MutexGuard};

use postroad_cluster::{
    id::Name,
    printable::shortened,
    workload::{
        archivist::view::{ErrandReport, RestoreSpace, StrayLink},
        data::{DataView, Generation, TroubleKind, custodian::Standing},
        limits::DATA_REASON_BYTES_MAX,
    },
};
use postroad_copier::{Error, Kept, Progress, Site};
use postroad_core::time::{MonotonicTime, WallTime};
use postroad_runtime::locks::lock;
use tokio::sync::{Notify, oneshot};

use crate::ports::{
    data::{DataPurpose, DataRequest},
    links::PeerStream,
};

/// The data of one workload on this host. It outlives the custodian's actor, because the copier's threads may too.
#[derive(Default)]
pub(crate) struct Custody {
    /// The copier's access to the data. A job holds this lock while it runs, so jobs never overlap.
    pub(crate) site: tokio::sync::Mutex<Option<Site>>,
    state: Mutex<CustodyState>,
    /// Notified by [`Custody::change`].
    pub(crate) changed: Notify,
}

#[derive(Default)]
pub(crate) struct CustodyState {
    /// The custodian's last published state of the data.
    pub(crate) standing: Standing,
    /// Whether this state was created only to back up images, on a host that had no data record.
    pub(super) began_with_images: bool,
    /// The result of the latest check of the roots before a start.
    pub(super) root_check: RootCheck,
    pub(crate) rollback_check: RollbackCheck,
    /// A copy on this standby whose files are gone, although the data record may still list it.
    pub(crate) missing_copy: Option<Generation>,
    /// Why this standby could not start the program.
    pub(crate) start_obstacle: Option<String>,
    /// What can be restored from this host, and whether its files are half restored.
    pub(crate) kept: Kept,
    /// The earlier copies on hold that this standby would drop if it became the owner now, for lack of disk space to
    /// complete them.
    pub(crate) dropped_by_promotion: Vec<WallTime>,
    /// The space in which this host could stage a restore.
    pub(crate) restore_space: Option<RestoreSpace>,
    /// The archivist's last published report on its backup or restore task.
    pub(crate) errand: Option<ErrandReport>,
    pub(crate) archivist_error: Option<String>,
    /// The symlinks that point outside the data, as found by the last copy from this host.
    pub(crate) stray_links: Vec<StrayLink>,
    /// The number of starts in progress that hold a pass from the gate. While there are any, a freeze is rejected and a
    /// move waits.
    pub(crate) passing: usize,
    /// The total number of passes issued. A copy is invalid if this increases during its freeze, because a process may
    /// then have started without being frozen.
    pub(crate) passed: u64,
    /// The number of moves that are reading their last copy, plus restores that are writing. The gate stays closed
    /// while this is nonzero.
    pub(crate) holds: usize,
    /// When the latest freeze ended. During a freeze, this is its deadline.
    pub(crate) paused_until: MonotonicTime,
    /// Progress of the latest copy that this host has sent.
    pub(crate) progress: Arc<Progress>,
    /// The copy that the owner is offering to this host.
    pub(crate) arrival: Option<Arrival>,
}

/// Whether the *roots* (the volumes and directories that hold the data) match the ones that this host recorded.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) enum RootCheck {
    /// They match, or only the custodian has checked them so far.
    #[default]
    Passed,
    /// A root is missing, was replaced, or could not be read.
    Failed,
}

/// The result of asking the standby whether this owner's disk was rolled back.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) enum RollbackCheck {
    /// The standby has not been asked since the node started.
    #[default]
    Pending,
    /// The standby has no newer copy, or could not be asked.
    Passed,
    /// The standby has a newer copy. This result stays until an operator chooses the files to continue with.
    Failed,
}

/// A stream on which the owner offers a copy. It waits here until the custodian accepts or rejects the copy.
pub(crate) struct Arrival {
    pub(crate) stream: Box<dyn PeerStream>,
    /// Returns the stream to the task that closes it, with the reason if the copy is rejected.
    pub(crate) back: oneshot::Sender<(Box<dyn PeerStream>, Option<Error>)>,
}

impl Custody {
    /// Locks the state. Changes made through this guard do not wake any waiters.
    pub(crate) fn state(&self) -> MutexGuard<'_, CustodyState> {
        lock(&self.state)
    }

    /// Changes the state, and wakes the tasks that wait for a change.
    pub(crate) fn change(&self, change: impl FnOnce(&mut CustodyState)) {
        change(&mut self.state());
        self.changed.notify_waiters();
    }
}

impl CustodyState {
    pub(super) const fn issue_pass(&mut self) {
        self.passing += 1;
        self.passed += 1;
    }

    pub(super) const fn return_pass(&mut self) {
        self.passing -= 1;
    }
}

/// The request that opens a workload's data on this host.
pub(crate) fn desired_data(workload: &Name, view: &DataView, purpose: DataPurpose) -> DataRequest {
    DataRequest { workload: workload.clone(), roots: view.roots.clone(), program: view.program.clone(), purpose }
}

/// Converts a copier error into the kind and reason that are reported. The reason is shortened, because its text may
/// come from another host.
pub(crate) fn describe_error(error: &Error) -> (TroubleKind, String) {
    let kind = match error {
        Error::Lost(_) => TroubleKind::Lost,
        Error::Occupied(_) => TroubleKind::Occupied,
        Error::Superseded(_) => TroubleKind::Superseded,
        Error::Unsound(_) => TroubleKind::Unsound,
        Error::NoRoom(_) => TroubleKind::NoRoom,
        Error::PauseTooShort(_) => TroubleKind::PauseTooShort,
        Error::Failed(_) => TroubleKind::Failed,
    };
    (kind, shortened(&error.to_string(), DATA_REASON_BYTES_MAX))
}
