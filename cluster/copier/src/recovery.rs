//! Crash recovery: completes or rolls back the work that an error or a power failure interrupted.

use crate::{
    earlier::vault::Vault,
    error::Error,
    journal,
    record::{Role, State},
    reserve,
    stored::{self, BLOCKS, JOURNAL, NEXT},
    work::{Disk, Work},
};

/// Waits for the jobs of earlier calls to finish, and loads the state. Removes their unfinished files, except for a
/// standby's journal, which [`recover`] needs.
pub(crate) async fn load(work: &Work<'_>) -> Result<Option<State>, Error> {
    work.idle().await;
    let loaded = work.run(|disk| {
        let Some(state) = State::load(disk)? else { return Ok(None) };
        // The call that stored the state may have been interrupted before it synced the directory.
        stored::sync_names(disk)?;
        if state.record.role != Role::Standby {
            journal::clear(disk)?;
        } else if !state.is_applying {
            stored::remove(disk, BLOCKS)?;
            stored::remove(disk, NEXT)?;
        }
        Ok(Some(state))
    });
    loaded.await
}

/// Like [`load`], but also applies a committed journal, or rolls back the reservations of an uncommitted one. A call
/// without roots leaves both to a later call.
pub(crate) async fn recover(work: &Work<'_>) -> Result<Option<State>, Error> {
    let Some(mut state) = load(work).await? else { return Ok(None) };
    if work.roots().is_empty() || state.record.role != Role::Standby {
        return Ok(Some(state));
    }
    let recovered = work.run(move |disk| {
        if state.is_applying {
            apply(disk, &mut state)?;
        } else if disk.about(JOURNAL)?.is_some() {
            reserve::roll_back(disk, &state)?;
            journal::clear(disk)?;
        }
        Ok(Some(state))
    });
    recovered.await
}

fn apply(disk: &Disk, state: &mut State) -> Result<(), Error> {
    let advise = |why: &str| {
        format!(
            "the last copy has not been applied yet: {why}. If this persists and the owner's data is intact, discard \
             the copy, which deletes it"
        )
    };
    loop {
        // Work on a clone, because a failed attempt may change the state in memory without storing it.
        let mut next = state.clone();
        match journal::apply(disk, &mut next, false) {
            Ok(()) => {
                *state = next;
                return Ok(());
            }
            Err(Error::NoRoom(_)) if Vault::load(disk)?.evict_oldest(disk)? => {}
            // These errors are permanent, so the host must not be reported as having a copy.
            Err(Error::NoRoom(why) | Error::Unsound(why)) => return Err(Error::Lost(advise(&why))),
            Err(error) => return Err(error.map_message(advise)),
        }
    }
}

/// After a failure, frees the disk space of a spool or an uncommitted journal.
pub(crate) async fn clean_up_after_failure<T>(work: &Work<'_>, result: Result<T, Error>) -> Result<T, Error> {
    if result.is_err() {
        // Ignore errors here. The original error is more useful, and the next call retries the recovery.
        drop(recover(work).await);
    }
    result
}
