//! Keeps a member that receives the log from the beginning from becoming a candidate until it has caught up.
//!
//! A former control node may return with an empty disk and its old ID. Old entries then list it as a voter, and as the
//! only voter if it founded the group. Without this guard it would elect itself and commit entries that the group never
//! had.

use std::io;

use super::Consensus;
use crate::log::{RaftLog, failed};

/// Whether a starting member still has to catch up. The flag is persisted with the member's first log entry.
pub(super) fn begins_behind(log: &RaftLog) -> io::Result<bool> {
    // A member that has voted for itself is not behind. After a recovery, it continues alone with the log that it has.
    let has_voted_for_self = log.stored_vote()?.is_some_and(|vote| vote.node == log.me);
    let is_behind =
        !has_voted_for_self && (log.read_last_log_id()?.is_none() || log.store.is_catching_up().map_err(failed)?);
    log.store.set_catching_up(is_behind).map_err(failed)?;
    Ok(is_behind)
}

impl Consensus {
    pub(super) fn allow_elections(&self) {
        let config = self.0.raft.runtime_config();
        // This runs after every heartbeat, and `elect` wakes openraft's main task. An error means that the disk has
        // failed, which stops the member anyway.
        if !config.is_elect_enabled() && self.0.log.store.set_catching_up(false).is_ok() {
            config.elect(true);
        }
    }
}
