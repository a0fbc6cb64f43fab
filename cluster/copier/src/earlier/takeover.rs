//! Preserves earlier copies when a standby becomes the owner and starts writing to the files that they depend on.
//!
//! A held copy is either completed in the vault or dropped. The standby reports the expected outcome in advance.

use std::{collections::BTreeSet, sync::Arc};

use postroad_core::{collect::Collect as _, time::WallTime};

use super::{
    CompletionCost, EarlierCopy,
    notes::Notes,
    vault::{Catalog, Vault},
};
use crate::{
    error::Error,
    files::{Files, Root},
    index::Index,
    limits::{BLOCK, COMPLETED_BYTES_MAX},
    operation::Hash,
    ports::Threads,
    room,
    sources::Sources,
    work::{Disk, run_read_only},
};

/// Makes the copies that match `is_wanted` self-contained, before the workload starts writing to this host's files.
///
/// A copy is skipped if completing it would take too long, or if there is not enough disk space.
pub(crate) fn complete(disk: &Disk, sources: &Sources, is_wanted: fn(&EarlierCopy) -> bool) -> Result<(), Error> {
    let catalog = Catalog::load(disk)?;
    let incomplete = catalog.copies.values().filter(|listed| !listed.is_self_contained && is_wanted(&listed.copy));
    let incomplete: Vec<WallTime> = incomplete.map(|listed| listed.copy.taken).collect();
    if incomplete.is_empty() {
        return Ok(());
    }
    let mut vault = Vault::load(disk)?;
    let mut allowed = COMPLETED_BYTES_MAX;
    for taken in incomplete.into_iter().rev() {
        let Some(mut missing_blocks) = Vault::referenced_hashes(disk, taken)? else { continue };
        missing_blocks.retain(|hash| !vault.has(*hash));
        let bytes = completion_bytes(&catalog, taken, &missing_blocks);
        let fits = bytes <= allowed && bytes <= completion_bytes_max(disk)?;
        if !fits || !missing_blocks.iter().all(|hash| sources.has(*hash)) {
            continue;
        }
        allowed -= bytes;
        for hash in missing_blocks {
            disk.check_cancelled()?;
            vault.add(disk, hash, &sources.read(disk, hash)?)?;
        }
        if let Some(listed) = vault.catalog.copies.get_mut(&taken) {
            listed.is_self_contained = true;
        }
    }
    if vault.catalog == catalog { Ok(()) } else { vault.store(disk) }
}

/// An upper bound on the space that the missing blocks of a copy take.
fn completion_bytes(catalog: &Catalog, taken: WallTime, missing: &[Hash]) -> u64 {
    let size = catalog.copies.get(&taken).map_or(0, |listed| listed.copy.bytes);
    size.min(missing.len() as u64 * BLOCK)
}

/// The most that completion may write. Half of the free space is left for the copy in progress and for the workload.
fn completion_bytes_max(disk: &Disk) -> Result<u64, Error> {
    Ok(COMPLETED_BYTES_MAX.min(room::available(disk, Root::Own)? / 2))
}

/// The held copies that depend on the standby's files.
fn dependent_held(catalog: &Catalog) -> BTreeSet<WallTime> {
    let dependent = catalog.copies.values().filter(|listed| listed.copy.hold.is_some() && !listed.is_self_contained);
    dependent.map(|listed| listed.copy.taken).collect_set()
}

/// The cost of completing each held copy that depends on the files, in the order that [`complete`] processes them.
pub(super) fn costs(disk: &Disk, catalog: &Catalog, roots: &[String]) -> Result<Vec<CompletionCost>, Error> {
    let dependent = dependent_held(catalog);
    if dependent.is_empty() {
        return Ok(Vec::new());
    }
    let vault = Vault::load(disk)?;
    let mut costs = Vec::new();
    let mut counted = BTreeSet::new();
    let mut bytes = 0_u64;
    for taken in dependent.into_iter().rev() {
        let Some(mut missing) = Vault::referenced_hashes_in(disk, taken, roots)? else {
            costs.push(CompletionCost { taken, bytes: u64::MAX });
            continue;
        };
        missing.retain(|hash| !vault.has(*hash) && !counted.contains(hash));
        bytes = bytes.saturating_add(completion_bytes(catalog, taken, &missing));
        counted.extend(missing);
        costs.push(CompletionCost { taken, bytes });
    }
    Ok(costs)
}

/// The held copies that a promotion would drop with the current free space. It only measures the disk, and so may run
/// concurrently with any call of a [`Site`](crate::Site).
pub async fn dropped_by_promotion(
    files: &Arc<dyn Files>,
    threads: &dyn Threads,
    costs: &[CompletionCost],
) -> Result<Vec<WallTime>, Error> {
    let bytes_max = run_read_only(files, threads, completion_bytes_max).await?;
    Ok(costs.iter().filter(|cost| cost.bytes > bytes_max).map(|cost| cost.taken).collect())
}

/// Completes the held copies, and records a note for any that remain incomplete. The note hides them once the host is
/// the owner.
///
/// Earlier copies never block a promotion. This fails only if the note cannot be written, in which case writing the
/// record would fail as well.
pub(crate) fn prepare(disk: &Disk, index: &Index, now: WallTime) -> Result<(), Error> {
    let Ok(before) = Catalog::load(disk) else { return Ok(()) };
    if dependent_held(&before).is_empty() {
        return Ok(());
    }
    drop(complete(disk, &Sources::new(index), |copy| copy.hold.is_some()));
    let incomplete = dependent_held(&Catalog::load(disk).unwrap_or(before));
    Notes::update(disk, |notes| notes.add_incomplete(incomplete, now)).map(drop)
}

/// Removes the copies that [`prepare`] could not complete. If this fails, the next cleanup removes them.
pub(crate) fn finish(disk: &Disk) -> Result<(), Error> {
    let notes = Notes::load(disk)?;
    if notes.incomplete.is_empty() {
        return Ok(());
    }
    let mut vault = Vault::load(disk)?;
    vault.catalog.remove_incomplete(&notes);
    vault.collect(disk)
}
