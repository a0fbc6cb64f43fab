//! Determines the format level of the data on a member's disk.

use postroad_cluster::limits::RAFT_APPEND_BYTES_MAX;
use postroad_core::{codec, level::Level};
use postroad_store::{LogStore, StateStore, StoreError};

/// Returns the highest level in the log and the state snapshot, and the file that contains it. The file headers are not
/// enough, because the log may hold an entry that raises the level but has not been applied yet.
pub(crate) fn stored(log: &LogStore, state: &StateStore) -> Result<(Level, &'static str), StoreError> {
    let snapshot = state.snapshot()?.map_or(Level::FIRST, |(_, data)| codec::level_of(&data));
    let mut highest = (snapshot.max(state.level()), "state.redb");
    let mut next = 0;
    loop {
        let entries = log.entries(next, u64::MAX, RAFT_APPEND_BYTES_MAX)?;
        let Some((last, _)) = entries.last() else { return Ok(highest) };
        next = last + 1;
        highest = entries.iter().map(|(_, bytes)| (codec::level_of(bytes), "log.redb")).fold(highest, Ord::max);
    }
}

/// Checks that a release that supports levels up to `reads` can read a member's disk. The disk is not modified.
///
/// # Errors
/// Returns [`StoreError::Newer`], or any error from the store.
pub fn check_level(log: &LogStore, state: &StateStore, reads: Level) -> Result<(), StoreError> {
    let (level, file) = stored(log, state)?;
    if level > reads { Err(StoreError::Newer { file, level, release: None }) } else { Ok(()) }
}
