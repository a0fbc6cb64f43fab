//! Handles a restore on a standby that was made the owner for that restore. The files on its disk still serve as the
//! newest copy, and the earlier copies share blocks with them.

use postroad_core::time::WallTime;

use crate::{
    earlier::vault::Vault,
    error::Error,
    index::Index,
    record::{Role, State},
    stored::INDEX,
    work::Disk,
};

/// Returns this host's state if it is a standby that has a copy.
fn standby_with_copy(disk: &Disk) -> Option<State> {
    // A damaged record must not prevent the restore that replaces it.
    let state = State::load(disk).ok().flatten()?;
    (state.record.role == Role::Standby && state.reported_record().copy.is_some()).then_some(state)
}

/// Returns the index of the newest copy, if that copy was taken at `taken`.
pub(super) fn newest_index(disk: &Disk, taken: WallTime) -> Result<Option<Index>, Error> {
    let newest = standby_with_copy(disk).and_then(|state| state.record.copy);
    if newest.is_some_and(|copy| copy.taken == taken) { Index::read(disk, INDEX) } else { Ok(None) }
}

/// Detaches the earlier copies from the files, which are about to be overwritten, and stops listing the newest copy.
/// The vault must already have all blocks of those files.
pub(super) fn detach_copies(disk: &Disk, vault: &mut Vault) -> Result<(), Error> {
    let Some(mut state) = standby_with_copy(disk) else { return Ok(()) };
    for taken in vault.catalog.copies.clone().into_keys() {
        let is_complete =
            Vault::referenced_hashes(disk, taken)?.is_some_and(|needs| needs.iter().all(|hash| vault.has(*hash)));
        if let Some(listed) = vault.catalog.copies.get_mut(&taken) {
            listed.is_self_contained |= is_complete;
        }
    }
    vault.store(disk)?;
    state.is_damaged = true;
    state.store(disk)
}
