//! Faults that are injected into a host's files and disk: edits, failing calls, and rollbacks to a disk snapshot.

use std::{io::ErrorKind, sync::Arc};

use tokio::sync::Notify;

use super::{
    SimData,
    program::Edit,
    truth::{Failure, Truth},
};
use crate::network::Host;

impl SimData {
    /// One error from each class that the copier distinguishes.
    pub const ERRORS: [ErrorKind; 3] = [ErrorKind::StorageFull, ErrorKind::PermissionDenied, ErrorKind::Other];

    /// Makes the program apply these edits in a single step.
    pub fn edit(&self, host: Host, edits: &[Edit]) {
        let mut truth = self.truth();
        assert!(truth.machine(host).program.is_some(), "the program must be running on the host");
        let Truth { machines, roots, side_rng, .. } = &mut *truth;
        let disk = &mut machines.get_mut(&host).expect("every simulated host has a disk").disk;
        for edit in edits {
            edit.apply(disk, &roots[0], side_rng).expect("the edit matches the files");
        }
        truth.record_state(host);
    }

    /// Makes the copier's `calls`-th call from now fail. With `lasts`, all later calls fail until the disk is repaired.
    pub fn fail_at(&self, host: Host, calls: u64, kind: ErrorKind, lasts: bool) {
        let mut truth = self.truth();
        let machine = truth.machine(host);
        machine.failure = Some(Failure { call: machine.calls + calls, kind, lasts });
    }

    /// Whether the failing call has been reached.
    #[must_use]
    pub fn has_failed(&self, host: Host) -> bool {
        let mut truth = self.truth();
        let machine = truth.machine(host);
        machine.failure.is_some_and(|failure| machine.calls >= failure.call)
    }

    pub fn mend(&self, host: Host) {
        self.truth().machine(host).failure = None;
    }

    /// Cuts the power `calls` calls after the copier's next write to the data, and then notifies the returned handle.
    #[must_use]
    pub fn cut_power_after_write(&self, host: Host, calls: u64) -> Arc<Notify> {
        let cut = Arc::new(Notify::new());
        self.truth().machine(host).cut_after_write = Some((calls, Arc::clone(&cut)));
        cut
    }

    /// Uses up a host's inodes until only `count` are free.
    pub fn leave_inodes(&self, host: Host, count: usize) {
        let mut truth = self.truth();
        let disk = &mut truth.machine(host).disk;
        disk.inodes_max = Some(disk.inodes_in_use() + count);
    }

    /// Simulates a provider's snapshot of a host's disk, including the data and the copier's directory.
    pub fn take_snapshot(&self, host: Host) {
        let mut truth = self.truth();
        let mut snapshot = truth.machine(host).disk.clone();
        for root in snapshot.roots() {
            snapshot.sync(&root);
        }
        // This loses nothing, and closes the files that are open.
        snapshot.cut_power(&mut truth.side_rng);
        truth.machine(host).snapshot = Some(snapshot);
    }

    /// Rolls back the disk of a powered-off owner to its snapshot. The program is allowed to start on that data,
    /// because only a reachable standby can detect the rollback.
    pub fn set_back(&self, host: Host) {
        let mut truth = self.truth();
        let machine = truth.machine(host);
        assert!(machine.program.is_none(), "the host must be down");
        let mut snapshot = machine.snapshot.take().expect("a snapshot was taken");
        snapshot.room = machine.disk.room;
        snapshot.changes = machine.disk.changes + 1;
        machine.disk = snapshot;
        let image = truth.image(host);
        truth.kept.insert(host, image.clone());
        truth.last = Some((host, vec![image]));
        truth.record_state(host);
    }
}
