//! Rewrites files to match an index, writing only the differences.

use std::collections::BTreeSet;

use crate::{
    earlier::vault::Vault,
    error::Error,
    files::Files,
    index::{Entry, Index},
    limits::BLOCK,
    operation::{Block, HOLE, Hash, Key, ObservedStamp, Operation, hash, trimmed},
    work::Disk,
    writer::Writer,
};

/// The source of the blocks to restore.
pub(super) enum Origin<'a> {
    Vault(&'a mut Vault),
    /// The downloaded files from which the target index was built.
    Download(&'a dyn Files),
}

impl Origin<'_> {
    /// Reads one block of a file. Returns `None` if it is missing or corrupt.
    fn read(&mut self, disk: &Disk, key: &Key, number: u64, desired: Hash) -> Result<Option<Vec<u8>>, Error> {
        let download = match self {
            Self::Vault(vault) => return vault.read(disk, desired),
            Self::Download(download) => download,
        };
        let mut bytes = vec![0; BLOCK as usize];
        let place = key.place();
        disk.at("read the backup of", place, |_| download.open(place)?.read_at(number * BLOCK, &mut bytes))?;
        bytes.truncate(trimmed(&bytes).len());
        Ok(if hash(&bytes) == desired { Some(bytes) } else { None })
    }
}

/// Changes the files from the index `current` to the index `desired`.
///
/// `shared` lists the files that have a hard link outside their root. These are replaced instead of modified in place,
/// which could alter somebody's backup.
pub(super) fn rewrite(
    disk: &Disk,
    mut origin: Origin<'_>,
    current: &mut Index,
    desired: &mut Index,
    roots: &BTreeSet<usize>,
    shared: &[Key],
) -> Result<(), Error> {
    let mut writer = Writer::default();
    // Remove files first, to free disk space for the writes.
    for key in removals(current, desired, roots, shared) {
        if current.item(&key).is_some() {
            let removal = Operation::Remove(key);
            current.apply(&removal);
            writer.apply(disk, &removal, &[])?;
        }
    }
    for (key, entry) in desired.entries.iter().filter(|(key, _)| roots.contains(&key.root)) {
        let old = current.entries.get(key).map(AsRef::as_ref);
        if !old.is_some_and(|old| old.has_same_content(entry)) {
            write_entry(disk, &mut origin, &mut writer, key, old, entry)?;
        }
    }
    writer.finalize(disk, desired, None)?;
    for root in roots.iter().filter(|root| desired.item(&Key::top(**root)).is_some()) {
        disk.sync(*root)?;
    }
    Ok(())
}

/// An upper bound on the bytes that [`rewrite`] writes to a root.
pub(super) fn written_bytes(current: &Index, desired: &Index, root: usize) -> u64 {
    let mut bytes = 0;
    for (key, new) in desired.entries.iter().filter(|(key, _)| key.root == root) {
        let old = current.entries.get(key);
        let differing =
            new.hashes.all().filter(|(number, hash)| old.is_none_or(|old| old.hashes.get(*number) != *hash));
        bytes += new.item.size().unwrap_or(0).min(differing.count() as u64 * BLOCK);
    }
    bytes
}

/// The paths that must be removed because they cannot be updated in place. Each directory comes before its contents.
fn removals(current: &Index, desired: &Index, roots: &BTreeSet<usize>, shared: &[Key]) -> Vec<Key> {
    let mut removals = Vec::new();
    for (key, old) in current.entries.iter().filter(|(key, _)| roots.contains(&key.root)) {
        let can_stay = desired.entries.get(key).is_some_and(|new| {
            let is_shared = shared.binary_search(key).is_ok();
            old.item.shape.is_compatible_with(&new.item.shape) && (!is_shared || old.has_same_content(new))
        });
        if !can_stay {
            removals.push(key.clone());
        }
    }
    removals
}

fn write_entry(
    disk: &Disk,
    origin: &mut Origin<'_>,
    writer: &mut Writer,
    key: &Key,
    old: Option<&Entry>,
    new: &Entry,
) -> Result<(), Error> {
    writer.apply(disk, &Operation::Put(key.clone(), Box::new(new.item.clone()), ObservedStamp::default()), &[])?;
    let Some(size) = new.item.size() else { return Ok(()) };
    for (number, _) in old.iter().flat_map(|old| old.hashes.within(0..size.div_ceil(BLOCK))) {
        if new.hashes.get(number) == HOLE {
            writer.apply(disk, &Operation::Blocks(key.clone(), vec![Block::without_data(number, HOLE)]), &[])?;
        }
    }
    for (number, hash) in new.hashes.all() {
        if old.is_some_and(|old| old.hashes.get(number) == hash) {
            continue;
        }
        let bytes = origin.read(disk, key, number, hash)?.filter(|bytes| number * BLOCK + bytes.len() as u64 <= size);
        let bytes =
            bytes.ok_or_else(|| Error::Unsound(format!("the copy of {} is damaged", disk.name(key.place()))))?;
        let block = Block { number, hash, offset: 0, length: bytes.len() as u32 };
        writer.apply(disk, &Operation::Blocks(key.clone(), vec![block]), &bytes)?;
    }
    Ok(())
}
