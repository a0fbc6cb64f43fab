//! What a host does with its earlier copies: when a new copy comes, and when room is short.

use std::{collections::BTreeSet, time::Duration};

use postroad_core::time::WallTime;

use super::{
    EarlierCopy, Hold, Keeping, Kept,
    notes::Notes,
    retention::wanted,
    shrinkage::{Shrinkage, Survivors, classify, has_lost_most},
    takeover,
    vault::{Catalog, Listed, Vault},
};
use crate::{
    error::Error,
    files::Root,
    index::{Index, Totals},
    limits::{BEFORE_SHRINKAGE_MAX, BLOCK, EARLIER_ROOM_FACTOR, HELD_MAX, INCOMPLETE_REPORTED_FOR},
    mutation::{CopyFault, is_planted},
    operation::Hash,
    record::{Finished, Role, State},
    room,
    sources::Sources,
    stored::INDEX,
    work::Disk,
};

/// A copy that a standby is about to commit.
pub(crate) struct Succession<'a> {
    pub(crate) keeping: &'a Keeping,
    /// The record before the commit, and after it.
    pub(crate) old: &'a State,
    pub(crate) new: &'a State,
    /// What each root holds before the commit.
    pub(crate) old_totals: &'a [Totals],
    /// Where the files have their blocks before the commit. Nothing if the copy changes no file, or is a first one.
    pub(crate) sources: Option<&'a Sources>,
    pub(crate) new_index: &'a Index,
}

const fn describe(finished: Finished, hold: Option<Hold>) -> EarlierCopy {
    EarlierCopy { taken: finished.taken, files: finished.files, bytes: finished.bytes, hold }
}

impl Succession<'_> {
    /// Decides which copies stay, and saves the blocks that they are about to lose. It fails with `NoRoom` only for the
    /// sake of a held copy.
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
                    // The operator can release only a copy that is listed.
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
        self.limit_room(disk, &mut vault)?;

        // The mark goes only with the catalog that holds the copy, so that no failure loses both.
        vault.catalog.set_back_since = None;
        let was_base = vault.catalog.bases.contains(&self.old.content()) || before.copies.is_empty();
        vault.catalog.bases = vec![self.new.content()];
        if was_base {
            vault.catalog.bases.push(self.old.content());
        }
        if has_lost_copies { vault.collect(disk) } else { vault.store(disk) }
    }

    /// Takes the copies that are no longer wanted off the list. Returns the outgoing generation, if it is to be added.
    fn choose(&self, disk: &Disk, catalog: &mut Catalog) -> Result<Option<EarlierCopy>, Error> {
        let Some(incoming) = self.new.record.copy else { return Ok(None) };
        let mut outgoing = self.old.reported_record().copy.map(|finished| describe(finished, None));
        let mut candidates = catalog.unheld();
        let mut before_shrinkage = None;
        if let Some(outgoing) = &mut outgoing {
            let shrinkage = self.shrinkage(disk)?;
            outgoing.hold = self.hold(catalog, outgoing.taken, shrinkage);
            // The receiver of a move's last copy is about to write, and could not keep what depends on its files. A copy
            // without files would take the place of the first one that has some.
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
        let mut wanted = wanted(&candidates, incoming.taken, &self.keeping.ages);
        wanted.extend(notes.before_shrinkage);
        catalog.copies.retain(|taken, listed| listed.copy.hold.is_some() || wanted.contains(taken));

        let Some(outgoing) = outgoing else { return Ok(None) };
        // An earlier try of this commit may have listed it.
        if let Some(listed) = catalog.copies.get_mut(&outgoing.taken) {
            listed.copy.hold = listed.copy.hold.or(outgoing.hold);
            return Ok(None);
        }
        let is_kept = outgoing.hold.is_some() || wanted.contains(&outgoing.taken);
        Ok(if is_kept { Some(outgoing) } else { None })
    }

    fn hold(&self, catalog: &Catalog, outgoing: WallTime, shrinkage: Option<Shrinkage>) -> Option<Hold> {
        if self.keeping.ages.is_empty() || catalog.released == Some(outgoing) {
            return None;
        }
        // The commit was refused while the mark was for the present owner.
        if catalog.set_back_since.is_some() {
            return Some(Hold::SetBack);
        }
        if shrinkage == Some(Shrinkage::Deletion) { Some(Hold::Deletion) } else { None }
    }

    /// The worst that this commit does to any root. The previous index is read only if a root has shrunk.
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

    /// Copies the blocks into the vault that the copies need and the new generation lacks. A copy that needs a block
    /// which is nowhere is taken off the list, with a note if it is held. Returns whether that has happened.
    fn save_blocks(&self, disk: &Disk, vault: &mut Vault, remaining: &[Hash]) -> Result<bool, Error> {
        let mut has_lost_copies = false;
        for (taken, listed) in vault.catalog.copies.clone() {
            if listed.is_self_contained || is_planted(CopyFault::BlocksNotSaved) {
                continue;
            }
            let needs = Vault::needs(disk, taken)?;
            let mut is_whole = needs.is_some();
            for hash in needs.unwrap_or_default() {
                if vault.has(hash) || remaining.binary_search(&hash).is_ok() {
                    continue;
                }
                disk.go_on()?;
                let sources = self.sources.filter(|sources| sources.has(hash));
                match sources.map(|sources| sources.read(disk, hash)) {
                    // A file that this host may not read would otherwise stop all copies.
                    None | Some(Err(Error::Unsound(_))) => is_whole = false,
                    Some(bytes) => vault.add(disk, hash, &bytes?)?,
                }
            }
            if is_whole {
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

    /// Gives up the oldest copies while the vault is larger than the data allows.
    fn limit_room(&self, disk: &Disk, vault: &mut Vault) -> Result<(), Error> {
        let sizes = vault.catalog.copies.values().map(|listed| listed.copy.bytes);
        let largest = sizes.chain(self.new.record.copy.map(|copy| copy.bytes)).max().unwrap_or(0);
        // Tiny data would lose its copies to the few bytes that compression adds.
        let allowed = largest.max(BLOCK).saturating_mul(EARLIER_ROOM_FACTOR);
        while vault.stored_bytes() > allowed && vault.give_up_oldest(disk)? {}
        Ok(())
    }
}

/// Removes the notes that no longer apply when a copy of the time `now` arrives. `copies` are the listed copies that are not held.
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
    Index::read(disk, INDEX)?.ok_or_else(|| Error::Failed("the list of the files was lost during the copy".into()))
}

/// Lists the generation that is still in the files.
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
        "new copies wait, so that one from before a loss of data can stay: {why}. Free some room, or release held copies"
    ))
}

/// Checks that these bytes fit. Copies that are not held yield their room first, if that is on the disk that lacks it.
pub(crate) fn make_room(disk: &Disk, needs: &[(Root, u64)]) -> Result<(), Error> {
    let Err(shortage) = room::check(disk, needs.iter().copied()) else { return Ok(()) };
    if !matches!(shortage, Error::NoRoom(_)) {
        return Err(shortage);
    }
    let (beside_vault, elsewhere) = room::split_by_own_disk(disk, needs)?;
    room::check(disk, elsewhere)?;
    let mut vault = Vault::load(disk)?;
    let needed: u64 = beside_vault.iter().map(|(_, bytes)| *bytes).fold(0, u64::saturating_add);
    // Nothing is given up for a copy that would not fit even then.
    if needed > room::available(disk, Root::Own)?.saturating_add(vault.stored_bytes()) {
        return Err(shortage);
    }
    loop {
        match room::check(disk, beside_vault.iter().copied()) {
            Err(Error::NoRoom(_)) if vault.free_space(disk)? => {}
            checked => return checked,
        }
    }
}

/// Records that the owner which began in this term has gone back to older files, or with nothing, forgets that.
pub(crate) fn note_set_back(disk: &Disk, owner_since: Option<u64>) -> Result<(), Error> {
    let mut vault = Vault::load(disk)?;
    vault.catalog.set_back_since = owner_since;
    vault.store(disk)
}

/// Deletes the released copies. A host that gets no more copies also deletes those that are outdated by now.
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
        // The note hides a copy until the catalog is stored without it.
        if !has_hidden_copies && now.since(notes.incomplete_since) >= INCOMPLETE_REPORTED_FOR {
            notes.incomplete.clear();
        }
    })?;
    // A restore that was given up may have left a pack.
    if vault.catalog.copies.len() < count || vault.has_strays(disk)? { vault.collect(disk) } else { Ok(()) }
}

/// What can be restored from this host.
pub(crate) fn kept(disk: &Disk, state: Option<&State>) -> Result<Kept, Error> {
    let mut catalog = Catalog::load(disk)?;
    let standby = state.filter(|state| state.record.role == Role::Standby);
    let newest = standby.and_then(|state| state.reported_record().copy).map(|finished| describe(finished, None));
    let has_base = newest.is_some() && standby.is_some_and(|state| catalog.bases.contains(&state.content()));
    let roots: Vec<String> = standby.map(|state| state.digests.keys().cloned().collect()).unwrap_or_default();
    let notes = Notes::load(disk)?;
    if standby.is_none() {
        catalog.remove_incomplete(&notes);
    }
    // Only a restore puts packs on another disk. Its copy is listed again if that disk returns.
    let has_restored = catalog.copies.values().any(|listed| listed.copy.hold == Some(Hold::Restore));
    // Damage in the list of blocks must not hide the rest, such as the mark of an interrupted restore.
    let find_unavailable = || Vault::load(disk)?.copies_in_missing_packs(disk);
    let unavailable = if has_restored { find_unavailable().unwrap_or_default() } else { Vec::new() };
    let completion_costs =
        if standby.is_some() { takeover::costs(disk, &catalog, &roots).unwrap_or_default() } else { Vec::new() };
    let mut earlier = Vec::new();
    for Listed { copy, is_self_contained } in catalog.copies.values() {
        // A held copy is shown even without its base, because only its release frees its room.
        if (*is_self_contained || has_base || copy.hold.is_some()) && !unavailable.contains(&copy.taken) {
            earlier.push(*copy);
        }
    }
    // A crash may have come between the note and the removal.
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
