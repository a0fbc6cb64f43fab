//! Updates a host's earlier copies when a new copy arrives or disk space runs low.

use std::{collections::BTreeSet, time::Duration};

use postroad_core::time::WallTime;

use super::{
    EarlierCopy, Hold, Keeping, Kept,
    notes::Notes,
    retention::select_retained,
    shrinkage::{Shrinkage, Survivors, classify, has_lost_most},
    takeover,
    vault::{Catalog, Listed, Vault},
};
use crate::{
    error::Error,
    files::Root,
    index::{Index, Totals},
    limits::{BEFORE_SHRINKAGE_MAX, BLOCK, EARLIER_SPACE_FACTOR, HELD_MAX, INCOMPLETE_REPORTED_FOR},
    mutation::{CopyFault, is_planted},
    operation::Hash,
    record::{Finished, Role, State},
    room,
    sources::Sources,
    stored::INDEX,
    work::Disk,
};

/// A copy that a standby is about to commit.
pub(crate) struct PendingCommit<'a> {
    pub(crate) keeping: &'a Keeping,
    /// The state before and after the commit.
    pub(crate) old: &'a State,
    pub(crate) new: &'a State,
    /// The totals of each root before the commit.
    pub(crate) old_totals: &'a [Totals],
    /// The locations of the blocks before the commit. `None` for a first copy, or a copy that changes no files.
    pub(crate) sources: Option<&'a Sources>,
    pub(crate) new_index: &'a Index,
}

const fn describe(finished: Finished, hold: Option<Hold>) -> EarlierCopy {
    EarlierCopy { taken: finished.taken, files: finished.files, bytes: finished.bytes, hold }
}

impl PendingCommit<'_> {
    /// Decides which copies to keep, and saves the blocks that the commit would take from them. Fails with `NoRoom`
    /// only to protect a held copy.
    pub(crate) fn keep_earlier_copies(&self, disk: &Disk) -> Result<(), Error> {
        if is_planted(CopyFault::NothingKept) {
            return Ok(());
        }
        let before = Catalog::load(disk)?;
        let mut catalog = before.clone();
        let outgoing = self.choose(disk, &mut catalog)?;
        let is_known = catalog.copies.is_empty() || catalog.bases.contains(&self.new.content());
        let changes_files = self.sources.is_some() && !catalog.copies.is_empty();
        if catalog == before && outgoing.is_none() && is_known && !changes_files && before.set_back_since.is_none() {
            return Ok(());
        }

        let mut vault = Vault::load(disk)?;
        vault.catalog = catalog;
        if vault.catalog.copies.len() < before.copies.len() {
            vault.collect(disk)?;
        }
        if let Some(copy) = outgoing {
            list_outgoing(disk, &mut vault, copy)?;
        }
        let remaining = self.new_index.sorted_hashes();
        let has_lost_copies = loop {
            match self.save_blocks(disk, &mut vault, &remaining) {
                Err(Error::NoRoom(why)) if !vault.free_space(disk)? => {
                    // Store the catalog first, because the operator can only release a copy that is listed.
                    vault.store(disk)?;
                    return Err(waits_for_release(&why));
                }
                Err(Error::NoRoom(_)) => {}
                saved => break saved?,
            }
        };
        if vault.drop_excess_held(disk)? {
            vault.collect(disk)?;
        }
        self.enforce_size_limit(disk, &mut vault)?;

        // Clear the rollback mark in the same catalog write that holds the copy, so that a failure cannot lose both.
        vault.catalog.set_back_since = None;
        let was_base = vault.catalog.bases.contains(&self.old.content()) || before.copies.is_empty();
        vault.catalog.bases = vec![self.new.content()];
        if was_base {
            vault.catalog.bases.push(self.old.content());
        }
        if has_lost_copies { vault.collect(disk) } else { vault.store(disk) }
    }

    /// Removes the copies that are no longer needed from the catalog. Returns the outgoing generation if it should be
    /// added.
    fn choose(&self, disk: &Disk, catalog: &mut Catalog) -> Result<Option<EarlierCopy>, Error> {
        let Some(incoming) = self.new.record.copy else { return Ok(None) };
        let mut outgoing = self.old.reported_record().copy.map(|finished| describe(finished, None));
        let mut candidates = catalog.unheld();
        let mut before_shrinkage = None;
        if let Some(outgoing) = &mut outgoing {
            let shrinkage = self.shrinkage(disk)?;
            outgoing.hold = self.hold(catalog, outgoing.taken, shrinkage);
            // Skip the outgoing generation at the end of a move, because this host is about to write and cannot keep
            // copies that depend on its files. Also skip an empty copy, which would displace the first non-empty one.
            if outgoing.files > 0 && outgoing.hold.is_none() && incoming.ends_move.is_none() {
                candidates.insert(outgoing.taken);
                if shrinkage == Some(Shrinkage::MaybeRoutine) {
                    before_shrinkage = Some(outgoing.taken);
                }
            }
        }
        let notes = Notes::update(disk, |notes| {
            notes.before_shrinkage.extend(before_shrinkage);
            expire_notes(notes, &catalog.unheld(), incoming.taken, &self.keeping.ages);
        })?;
        let mut retained = select_retained(&candidates, incoming.taken, &self.keeping.ages);
        retained.extend(notes.before_shrinkage);
        catalog.copies.retain(|taken, listed| listed.copy.hold.is_some() || retained.contains(taken));

        let Some(outgoing) = outgoing else { return Ok(None) };
        // An earlier attempt at this commit may already have listed the copy.
        if let Some(listed) = catalog.copies.get_mut(&outgoing.taken) {
            listed.copy.hold = listed.copy.hold.or(outgoing.hold);
            return Ok(None);
        }
        let is_kept = outgoing.hold.is_some() || retained.contains(&outgoing.taken);
        Ok(if is_kept { Some(outgoing) } else { None })
    }

    fn hold(&self, catalog: &Catalog, outgoing: WallTime, shrinkage: Option<Shrinkage>) -> Option<Hold> {
        if self.keeping.ages.is_empty() || catalog.released == Some(outgoing) {
            return None;
        }
        // If the mark were for the current owner, the commit would have been rejected.
        if catalog.set_back_since.is_some() {
            return Some(Hold::SetBack);
        }
        if shrinkage == Some(Shrinkage::Deletion) { Some(Hold::Deletion) } else { None }
    }

    /// Returns the most severe shrinkage of any root in this commit. Reads the previous index only if a root has
    /// shrunk.
    fn shrinkage(&self, disk: &Disk) -> Result<Option<Shrinkage>, Error> {
        let new_totals = self.new_index.totals_of_roots(self.old_totals.len());
        let roots = 0..new_totals.len();
        let shrunk: Vec<usize> =
            roots.filter(|root| has_lost_most(self.old_totals[*root], new_totals[*root])).collect();
        if shrunk.is_empty() || self.keeping.ages.is_empty() {
            return Ok(None);
        }
        let old_index = outgoing_index(disk)?;
        let mut worst = None;
        for root in shrunk {
            let survivors = Survivors::count(&old_index, self.new_index, root);
            worst = worst.max(Some(classify(self.old_totals[root], new_totals[root], survivors)));
        }
        Ok(worst)
    }

    /// Saves to the vault the blocks that earlier copies need and that are not in the new generation.
    ///
    /// A copy that needs an unavailable block is removed from the catalog, with a note if it is held. Returns whether
    /// any copy was removed.
    fn save_blocks(&self, disk: &Disk, vault: &mut Vault, remaining: &[Hash]) -> Result<bool, Error> {
        let mut has_lost_copies = false;
        let is_workload_stopped = self.new.record.copy.is_some_and(|copy| copy.ends_move.is_some());
        for (taken, listed) in vault.catalog.copies.clone() {
            if listed.is_self_contained || is_planted(CopyFault::BlocksNotSaved) {
                continue;
            }
            let needs = Vault::referenced_hashes(disk, taken)?;
            let mut is_restorable = needs.is_some();
            for hash in needs.unwrap_or_default() {
                if remaining.binary_search(&hash).is_ok() {
                    continue;
                }
                disk.check_cancelled()?;
                let sources = self.sources.filter(|sources| sources.has(hash));
                // A block that is leaving the files is the last chance to repair its duplicate in the vault.
                let should_verify = sources.is_some() && !is_workload_stopped;
                let is_saved = if should_verify { vault.has_intact(disk, hash) } else { vault.has(hash) };
                if is_saved {
                    continue;
                }
                match sources.map(|sources| sources.read(disk, hash)) {
                    // Tolerate an unreadable file, which would otherwise block all new copies.
                    None | Some(Err(Error::Unsound(_))) => is_restorable = false,
                    Some(bytes) => vault.add(disk, hash, &bytes?)?,
                }
            }
            if is_restorable {
                continue;
            }
            if listed.copy.hold.is_some() {
                let now = self.new.record.copy.map_or(taken, |copy| copy.taken);
                Notes::update(disk, |notes| notes.add_incomplete([taken].into(), now))?;
            }
            vault.catalog.copies.remove(&taken);
            has_lost_copies = true;
        }
        Ok(has_lost_copies)
    }

    /// Drops the oldest copies until the vault fits its size limit, which is relative to the size of the data.
    fn enforce_size_limit(&self, disk: &Disk, vault: &mut Vault) -> Result<(), Error> {
        let sizes = vault.catalog.copies.values().map(|listed| listed.copy.bytes);
        let largest = sizes.chain(self.new.record.copy.map(|copy| copy.bytes)).max().unwrap_or(0);
        // Use a minimum size, or compression overhead alone would evict the copies of very small data.
        let allowed = largest.max(BLOCK).saturating_mul(EARLIER_SPACE_FACTOR);
        while vault.stored_bytes() > allowed && vault.evict_oldest(disk)? {}
        Ok(())
    }
}

/// Removes the notes that no longer apply when a copy taken at `now` arrives. `copies` are the listed copies that are
/// not held.
fn expire_notes(notes: &mut Notes, copies: &BTreeSet<WallTime>, now: WallTime, ages: &[Duration]) {
    let age_max = ages.iter().max();
    notes.before_shrinkage.retain(|taken| age_max.is_some_and(|age| now.since(*taken) <= *age));
    while notes.before_shrinkage.len() > BEFORE_SHRINKAGE_MAX {
        notes.before_shrinkage.pop_first();
    }
    let is_protected_again = match ages.iter().min() {
        Some(age) => copies.iter().any(|taken| now.since(*taken) >= *age),
        None => true,
    };
    if is_protected_again {
        notes.dropped_for_space = None;
    }
}

/// The stored index of the generation that is still in the files.
fn outgoing_index(disk: &Disk) -> Result<Index, Error> {
    Index::read(disk, INDEX)?.ok_or_else(|| Error::Failed("the file index was lost during the copy".into()))
}

/// Adds the generation that is still in the files to the catalog.
fn list_outgoing(disk: &Disk, vault: &mut Vault, copy: EarlierCopy) -> Result<(), Error> {
    let index = outgoing_index(disk)?;
    loop {
        match vault.list(disk, Listed { copy, is_self_contained: false }, &index) {
            Err(Error::NoRoom(_)) if vault.free_space(disk)? => {}
            Err(Error::NoRoom(_)) if copy.hold.is_none() => {
                return Notes::update(disk, |notes| notes.dropped_for_space = Some(copy.taken)).map(drop);
            }
            Err(Error::NoRoom(why)) => return Err(waits_for_release(&why)),
            listed => return listed,
        }
    }
}

fn waits_for_release(why: &str) -> Error {
    Error::NoRoom(format!(
        "new copies are paused to preserve a copy from before a data loss: {why}. Free some disk space, or release \
         held copies"
    ))
}

/// Checks that there is enough disk space for `needs`. If the vault's disk is the one that is too full, first drops
/// copies that are not held.
pub(crate) fn ensure_space(disk: &Disk, needs: &[(Root, u64)]) -> Result<(), Error> {
    let Err(shortage) = room::check(disk, needs.iter().copied()) else { return Ok(()) };
    if !matches!(shortage, Error::NoRoom(_)) {
        return Err(shortage);
    }
    let (on_vault_disk, elsewhere) = room::split_by_own_disk(disk, needs)?;
    room::check(disk, elsewhere)?;
    let mut vault = Vault::load(disk)?;
    let needed: u64 = on_vault_disk.iter().map(|(_, bytes)| *bytes).fold(0, u64::saturating_add);
    // Do not drop any copies if the new one would still not fit.
    if needed > room::available(disk, Root::Own)?.saturating_add(vault.stored_bytes()) {
        return Err(shortage);
    }
    loop {
        match room::check(disk, on_vault_disk.iter().copied()) {
            Err(Error::NoRoom(_)) if vault.free_space(disk)? => {}
            checked => return checked,
        }
    }
}

/// Records that the owner which took over in term `owner_since` was rolled back to older files. `None` clears the mark.
pub(crate) fn record_rollback(disk: &Disk, owner_since: Option<u64>) -> Result<(), Error> {
    let mut vault = Vault::load(disk)?;
    vault.catalog.set_back_since = owner_since;
    vault.store(disk)
}

/// Deletes the released copies. A host that no longer receives copies also deletes the expired ones.
pub(crate) fn tidy(
    disk: &Disk,
    state: Option<&State>,
    released: &[WallTime],
    ages: &[Duration],
    now: WallTime,
) -> Result<(), Error> {
    let mut vault = Vault::load(disk)?;
    let is_standby = state.is_some_and(|state| state.record.role == Role::Standby);
    let age_max = ages.iter().max().map(|age| age.saturating_mul(2));
    let needed_for_undo = vault.catalog.half_restored.as_ref().map(|half| half.before);
    let generation = state.and_then(|state| state.record.copy).map(|copy| copy.taken);
    if generation.is_some_and(|taken| released.contains(&taken)) {
        vault.catalog.released = generation;
    }
    let count = vault.catalog.copies.len();
    if !is_standby {
        let notes = Notes::load(disk)?;
        vault.catalog.remove_incomplete(&notes);
    }
    let has_hidden_copies = vault.catalog.copies.len() < count;
    vault.catalog.copies.retain(|taken, listed| {
        if listed.copy.hold.is_some() {
            return !released.contains(taken) || needed_for_undo == Some(*taken);
        }
        age_max.is_some_and(|age_max| is_standby || (listed.is_self_contained && now.since(*taken) <= age_max))
    });
    Notes::update(disk, |notes| {
        if vault.catalog.held_count() < HELD_MAX {
            notes.dropped_at_limit = None;
        }
        if !is_standby {
            notes.dropped_for_space = None;
        }
        // Keep the note until the catalog has been stored without the copy, because the note is what hides the copy.
        if !has_hidden_copies && now.since(notes.incomplete_since) >= INCOMPLETE_REPORTED_FOR {
            notes.incomplete.clear();
        }
    })?;
    // An aborted restore may have left a pack behind.
    if vault.catalog.copies.len() < count || vault.has_orphan_packs(disk)? { vault.collect(disk) } else { Ok(()) }
}

/// Returns the copies that can be restored from this host.
pub(crate) fn kept(disk: &Disk, state: Option<&State>) -> Result<Kept, Error> {
    let mut catalog = Catalog::load(disk)?;
    let standby = state.filter(|state| state.record.role == Role::Standby);
    let newest = standby.and_then(|state| state.reported_record().copy).map(|finished| describe(finished, None));
    let has_base = newest.is_some() && standby.is_some_and(|state| catalog.bases.contains(&state.content()));
    let roots: Vec<String> = standby.map_or_default(|state| state.digests.keys().cloned().collect());
    let notes = Notes::load(disk)?;
    if standby.is_none() {
        catalog.remove_incomplete(&notes);
    }
    // Only a restore puts packs on another disk. Its copy is listed again if that disk returns.
    let has_restored = catalog.copies.values().any(|listed| listed.copy.hold == Some(Hold::Restore));
    // A corrupt block list must not hide other information, such as the mark of an interrupted restore.
    let find_unavailable = || Vault::load(disk)?.copies_in_missing_packs(disk);
    let unavailable = if has_restored { find_unavailable().unwrap_or_default() } else { Vec::new() };
    let completion_costs =
        if standby.is_some() { takeover::costs(disk, &catalog, &roots).unwrap_or_default() } else { Vec::new() };
    let mut earlier = Vec::new();
    for Listed { copy, is_self_contained } in catalog.copies.values() {
        // Show a held copy even if its base is gone, because releasing it is the only way to free its disk space.
        if (*is_self_contained || has_base || copy.hold.is_some()) && !unavailable.contains(&copy.taken) {
            earlier.push(*copy);
        }
    }
    // The host may have crashed after writing the note but before removing the copy.
    let is_gone = |taken: &WallTime| !catalog.copies.contains_key(taken);
    Ok(Kept {
        dropped_for_space: notes.dropped_for_space.filter(is_gone),
        dropped_at_limit: notes.dropped_at_limit.filter(is_gone),
        dropped_incomplete: notes.incomplete.iter().copied().find(is_gone),
        completion_costs,
        newest: newest.filter(|newest| earlier.iter().all(|copy| copy.taken != newest.taken)),
        roots,
        earlier,
        bytes: catalog.bytes,
        is_half_restored: catalog.half_restored.is_some(),
        restored: catalog.restored,
        set_back_since: catalog.set_back_since,
    })
}
