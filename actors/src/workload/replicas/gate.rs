//! The *gate* is the check that must pass before this host starts anything that may write a workload's data: a replica,
//! a one-off command, or adopted containers that are handed back to the user. It is unrelated to the gate directory
//! that containers mount.
//!
//! The state of the gate is not stored. Each request derives it from the newest snapshot and the workload's
//! [`Custody`], and the first row that applies decides:
//!
//! | state | when | it ends when |
//! |---|---|---|
//! | `Barred` | The custodian has not read this host's record of the data. | the custodian has read it |
//! | `Barred` | Another host owns the data, or the owner is in doubt or changing. | log and record say it is ours |
//! | `Barred` | The data is missing or was replaced. | a check of the roots passes |
//! | `Barred` | The disk may have been rolled back. | the standby or an operator accepts the files |
//! | `Barred` | A restore has written only some of the files. | the restore is finished or undone |
//! | `Held` | A move is reading its last copy, or a restore writes. | that job ends, even if it was aborted earlier |
//! | `Open` | Otherwise, and always for a workload that has no [`Custody`]. | |
//!
//! An open gate issues a [`Pass`]. A copy freezes only the processes that the node has registered, and a move waits
//! only for those. The pass stands in for a process until it is registered, so that copies and moves do not miss a
//! process that is just starting.

use std::sync::Arc;

use postroad_cluster::{
    id::{Name, NodeId, Version},
    workload::{
        archivist::view::ArchivistView,
        data::{DataView, custodian::Event},
        view::WorkloadView,
    },
};
use postroad_core::time::{Clock as _, MonotonicTime};
use postroad_runtime::locks::lock;

use super::{
    Replicas,
    custody::{Custody, CustodyState, RootCheck, describe_error, desired_data},
    running::wanted,
};
use crate::{
    addresses,
    ports::data::{DataHost, DataPurpose},
};

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum GateState {
    Open,
    /// This host may not write the data, for the given reason.
    Barred(&'static str),
    /// This host may write the data, but a move or a restore needs exclusive access.
    Held,
}

impl GateState {
    /// `added` is the log entry that added the workload, and `view` is what the snapshot says about its data.
    fn decide(state: &CustodyState, roots: RootCheck, me: NodeId, added: Version, view: Option<&DataView>) -> Self {
        if let Some(reason) = state.standing.obstacle(me, added, view, roots == RootCheck::Passed) {
            return Self::Barred(reason);
        }
        if state.kept.is_half_restored {
            return Self::Barred("the workload's data is only partially restored");
        }
        if state.holds > 0 {
            return Self::Held;
        }
        Self::Open
    }
}

/// Permission to start a replica, a one-off command or adopted containers. Keep it until the process is registered
/// among the node's replicas or one-offs, or until the adopted containers have been handed back to the user.
pub(crate) struct Pass {
    /// The custody that counts this pass, if the workload has one.
    custody: Option<Arc<Custody>>,
}

impl Drop for Pass {
    fn drop(&mut self) {
        if let Some(custody) = &self.custody {
            custody.change(CustodyState::return_pass);
        }
    }
}

/// The log entry that added a workload, if this node may have or use its data. It distinguishes the workload from an
/// earlier workload with the same name.
pub(crate) fn added(view: &WorkloadView, workload: &Name) -> Option<Version> {
    if let Some(data) = view.data.get(workload) {
        return Some(data.added);
    }
    if let Some(archivist) = view.archivists.get(workload) {
        return Some(archivist.added);
    }
    if let Some(replica) = wanted(view, workload) {
        return Some(replica.added);
    }
    view.originals.get(workload).map(|original| original.added)
}

impl Replicas {
    /// The port to the data of workloads on this host.
    pub(in crate::workload) fn data(&self) -> Option<Arc<dyn DataHost>> {
        self.runner.as_ref()?.data()
    }

    /// The shared state of a workload's data. It exists if this host had a record of the data when the node started,
    /// and is otherwise created at the first snapshot in which the data has an owner, backups or a restore.
    pub(in crate::workload) fn custody(&self, workload: &Name) -> Option<Arc<Custody>> {
        let accepted = self.node.snapshot();
        let view = accepted.as_ref().map(|accepted| &accepted.content.workloads);
        let archivist = view.and_then(|view| view.archivists.get(workload));
        let has_data_view = view.is_some_and(|view| view.data.contains_key(workload));
        let mut custodies = lock(&self.custodies);
        if (has_data_view || archivist.is_some_and(ArchivistView::has_work)) && !custodies.contains_key(workload) {
            let custody = Custody::default();
            custody.state().began_with_images = archivist.is_some_and(ArchivistView::has_only_images);
            custodies.insert(workload.clone(), Arc::new(custody));
        }
        custodies.get(workload).cloned()
    }

    pub(in crate::workload) fn custodies(&self) -> Vec<(Name, Arc<Custody>)> {
        lock(&self.custodies).iter().map(|(workload, custody)| (workload.clone(), Arc::clone(custody))).collect()
    }

    /// Unlike the custodian, the gate reads the newest snapshot without waiting for it to reach the disk. It therefore
    /// closes as soon as the node learns of a reason.
    fn gate_state(&self, workload: &Name, state: &CustodyState, roots: RootCheck) -> GateState {
        let Some(accepted) = self.node.snapshot() else { return GateState::Open };
        let view = &accepted.content.workloads;
        let Some(added) = added(view, workload) else { return GateState::Open };
        // If this host backs up only the workload's images, or did so earlier, there is no data to protect. Backup
        // problems must not block a start in that case.
        let has_only_images =
            view.archivists.get(workload).map_or(state.began_with_images, ArchivistView::has_only_images);
        if has_only_images && !view.data.contains_key(workload) {
            return GateState::Open;
        }
        GateState::decide(state, roots, self.node.me, added, view.data.get(workload))
    }

    /// Whether the gate would reject a start even if the data's volumes and directories passed their next check. If so,
    /// the node neither attempts a start nor stops a replica to make way for a successor.
    pub(in crate::workload) fn is_barred(&self, workload: &Name) -> bool {
        let Some(custody) = self.custody(workload) else { return false };
        let state = custody.state();
        self.gate_state(workload, &state, RootCheck::Passed) != GateState::Open
    }

    /// Checks that the roots (the data's volumes and directories) still match the recorded ones, and keeps the result
    /// for the next [`Replicas::pass`]. A failure is reported to the custodian.
    pub(in crate::workload) async fn check_roots(&self, workload: &Name) {
        let view = self.node.snapshot().and_then(|known| known.content.workloads.data.get(workload).cloned());
        let (Some(view), Some(host), Some(custody)) = (view, self.data(), self.custody(workload)) else { return };
        if self.is_barred(workload) {
            return;
        }
        let checked = match host.open(desired_data(workload, &view, DataPurpose::Inspect)).await {
            Ok(open) => postroad_copier::check_roots(&open.files, &*host.threads()).await,
            Err(error) => Err(error),
        };
        let Err(error) = checked else {
            custody.state().root_check = RootCheck::Passed;
            return;
        };
        custody.state().root_check = RootCheck::Failed;
        if let Some(custodian) = addresses::custodian(&self.node.registry, workload) {
            let (kind, reason) = describe_error(&error);
            let _ = custodian.send(Event::CheckFailed { kind, reason });
        }
    }

    /// Issues a pass if the gate is open, or returns why it is closed.
    pub(in crate::workload) fn pass(&self, workload: &Name) -> Result<Pass, &'static str> {
        let Some(custody) = self.custody(workload) else { return Ok(Pass { custody: None }) };
        // The decision and the count share one lock, so a move either closes the gate first or sees this pass.
        let mut state = custody.state();
        match self.gate_state(workload, &state, state.root_check) {
            GateState::Open => state.issue_pass(),
            GateState::Barred(reason) => return Err(reason),
            GateState::Held => return Err("the workload's data is locked by a move or a restore"),
        }
        drop(state);
        Ok(Pass { custody: Some(custody) })
    }

    /// Checks the roots, and then asks for a pass.
    pub(in crate::workload) async fn check_and_pass(&self, workload: &Name) -> Result<Pass, &'static str> {
        self.check_roots(workload).await;
        self.pass(workload)
    }

    /// Whether a copy has kept the workload frozen at any time after `since`.
    pub(in crate::workload) fn was_paused(&self, workload: &Name, since: MonotonicTime) -> bool {
        self.custody(workload).is_some_and(|custody| custody.state().paused_until > since)
    }

    /// Completes when the workload is not frozen for a copy.
    pub(in crate::workload) async fn thawed(&self, workload: &Name) {
        let Some(custody) = self.custody(workload) else { return };
        loop {
            let changed = custody.changed.notified();
            let until = custody.state().paused_until;
            tokio::select! {
                biased;
                () = self.node.clock.sleep_until(until) => return,
                () = changed => {}
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use postroad_cluster::workload::{
        data::{DataRole, Ownership, custodian::Recorded},
        record::ProgramSpec,
    };

    use super::*;

    const ME: NodeId = NodeId(1);
    const OTHER: NodeId = NodeId(2);
    const ADDED: Version = Version(7);

    fn view_with_owner(owner: NodeId) -> DataView {
        DataView {
            added: ADDED,
            revision: ADDED.0,
            ownership: Ownership::new(owner, ADDED),
            roots: Vec::new(),
            program: ProgramSpec::default(),
            original: None,
            copy_every: Duration::ZERO,
            max_pause: Duration::ZERO,
            predecessor: None,
        }
    }

    /// The state of a host whose custodian has read this record, and has checked the roots.
    fn state_with_role(role: DataRole) -> CustodyState {
        let mut state = CustodyState::default();
        state.standing.has_read_record = true;
        state.standing.record = Some(Recorded { added: ADDED, term: ADDED.0, role, copy: None });
        state.standing.checked_roots = Some(Vec::new());
        state
    }

    #[test]
    fn gate_opens_only_for_the_owner_of_intact_data_not_held_by_a_move() {
        let owner = DataRole::Owner { since: ADDED.0 };
        let not_owned = GateState::Barred("another node owns the workload's data");
        let not_intact =
            GateState::Barred("the workload's data on this host is missing, was replaced, or is being checked");
        for (role, owner_in_log, roots, holds, expected) in [
            (owner, ME, RootCheck::Passed, 0, GateState::Open),
            (owner, ME, RootCheck::Passed, 1, GateState::Held),
            (owner, ME, RootCheck::Failed, 0, not_intact),
            (owner, ME, RootCheck::Failed, 1, not_intact),
            (owner, OTHER, RootCheck::Passed, 0, not_owned),
            (DataRole::Standby, OTHER, RootCheck::Passed, 0, not_owned),
            (DataRole::Standby, ME, RootCheck::Passed, 0, not_intact),
        ] {
            let mut state = state_with_role(role);
            state.holds = holds;
            let found = GateState::decide(&state, roots, ME, ADDED, Some(&view_with_owner(owner_in_log)));
            assert_eq!(found, expected, "{role:?}, {owner_in_log:?}, {roots:?}, {holds}");
        }
    }

    #[test]
    fn gate_uses_only_the_local_record_without_a_data_view() {
        for (state, expected) in [
            (CustodyState::default(), false),
            (state_with_role(DataRole::Owner { since: ADDED.0 }), true),
            (state_with_role(DataRole::Standby), false),
            (state_with_role(DataRole::Replaced), false),
        ] {
            let is_open = GateState::decide(&state, RootCheck::Passed, ME, ADDED, None) == GateState::Open;
            assert_eq!(is_open, expected, "{:?}", state.standing);
        }
    }

    #[test]
    fn dropped_pass_still_counts_in_the_total_issued() {
        let custody = Arc::new(Custody::default());
        custody.state().issue_pass();
        let pass = Pass { custody: Some(Arc::clone(&custody)) };
        assert_eq!(custody.state().passing, 1);
        drop(pass);
        assert_eq!(custody.state().passing, 0);
        assert_eq!(custody.state().passed, 1);
    }
}
