//! A member that receives the log from its beginning stands for no election until it has caught up.
//!
//! A former control node may return with an empty disk and its old id. Old entries then name it as a voter, and as the
//! only voter if it founded the group. It would elect itself, and commit entries that the group never had.

use std::io;

use super::Consensus;
use crate::log::{RaftLog, failed};

/// Whether a member that starts has yet to catch up. Its disk remembers that from its first entry on.
pub(super) fn begins_behind(log: &RaftLog) -> io::Result<bool> {
    // A member that has voted for itself is not behind: after a recovery it goes on alone with the log that it has.
    let has_stood = log.stored_vote()?.is_some_and(|vote| vote.node == log.me);
    let is_behind = !has_stood && (log.last_place()?.is_none() || log.store.is_catching_up().map_err(failed)?);
    log.store.set_catching_up(is_behind).map_err(failed)?;
    Ok(is_behind)
}

impl Consensus {
    pub(super) fn allow_elections(&self) {
        // An error means that the disk has failed, which ends the member.
        if self.0.log.store.set_catching_up(false).is_ok() {
            self.0.raft.runtime_config().elect(true);
        }
    }
}
