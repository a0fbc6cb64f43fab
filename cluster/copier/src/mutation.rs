//! Injected faults, which tests use to prove that their checks detect bugs. The setting is thread-local, because each
//! simulation runs on one thread.

use std::cell::Cell;

use postroad_core::planted;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum CopyFault {
    /// The last pass reads while the program runs.
    NoFreeze,
    /// The last pass freezes and thaws once for each root.
    FreezePerRoot,
    /// Files are hashed without `fdatasync`.
    NoDataSync,
    /// The initial freeze, which waits for in-flight writes, is skipped.
    NoFirstFreeze,
    /// A stamp is trusted no matter how recent it is.
    YoungStampTrusted,
    /// A pass is accepted even though the workload thawed early.
    EarlyThawIgnored,
    /// A journal is marked as complete and acknowledged before it is on the disk.
    UnsyncedJournal,
    /// A standby accepts a copy from a term that it has fenced off.
    OldTermAccepted,
    /// A standby keeps no earlier copy, not even the last one before a deletion.
    NothingKept,
    /// The blocks that an earlier copy is about to lose are not saved.
    BlocksNotSaved,
    /// A standby does not detect that the owner's counter has decreased.
    SetBackUnnoticed,
}

thread_local! {
    static PLANTED: Cell<Option<CopyFault>> = const { Cell::new(None) };
}

pub fn plant(fault: Option<CopyFault>) {
    PLANTED.set(fault);
}

pub(crate) fn is_planted(fault: CopyFault) -> bool {
    planted::read(&PLANTED) == Some(fault)
}
