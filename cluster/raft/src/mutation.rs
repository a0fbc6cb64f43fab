//! Injected faults, which tests use to prove that their checks work. The switches are thread-local because each
//! simulation run has its own thread.

use std::cell::Cell;

use postroad_core::planted;

thread_local! {
    static VOTES_UNSYNCED: Cell<bool> = const { Cell::new(false) };
}

/// Makes the log acknowledge votes before they are on disk, so a node that crashes may vote twice in one term.
pub fn skip_vote_sync(on: bool) {
    VOTES_UNSYNCED.set(on);
}

pub(crate) fn skips_vote_sync() -> bool {
    planted::read(&VOTES_UNSYNCED)
}
