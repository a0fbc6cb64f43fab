//! Reserves the disk space that a journal needs before it is committed, in a way that can be rolled back.
//!
//! If applying a journal fails halfway, neither generation is intact until the journal is completed. To avoid that, the
//! standby first creates the new entries, extends the files, and allocates the holes that it will write to. These steps
//! do not change any byte of the old generation, and they are the ones that can exhaust blocks, inodes or quota. After
//! the commit, the journal only has to overwrite and delete.

use std::collections::BTreeSet;

use crate::{
    error::Error,
    files::{File, Kind, Root},
    index::Index,
    limits::{BLOCK, ENTRY_DISK_BYTES, PAGE, SPACE_CHECK_BYTES},
    operation::{Block, Key, Operation},
    record::State,
    room, roots,
    stored::{self, JOURNAL},
    work::Disk,
    writer::Writer,
};

/// Prepares the files for the stored journal.
pub(crate) fn reserve(disk: &Disk) -> Result<(), Error> {
    let mut writer = Writer::default();
    let mut guard = ReserveGuard::new(disk)?;
    // Entries that the journal removes must remain until the commit, so nothing can be reserved at or below them.
    let mut removed = BTreeSet::new();
    let read = stored::read_operations(disk, JOURNAL, &mut |operations| {
        for operation in operations {
            let key = operation.key();
            if key.is_at_or_below(|name| removed.contains(name)) {
                continue;
            }
            match &operation {
                Operation::Remove(_) => {
                    removed.insert(key.clone());
                }
                Operation::Cut(..) => {}
                Operation::Put(_, item, _) => {
                    let existing = disk.about(key.place())?;
                    let grows = |size: u64| existing.is_some_and(|about| about.stamp.size < size);
                    if existing.is_none() || item.size().is_some_and(grows) {
                        writer.apply(disk, &operation, &[])?;
                        guard.count(disk, ENTRY_DISK_BYTES)?;
                    }
                }
                Operation::Blocks(_, blocks) => {
                    for (offset, length) in ranges(blocks) {
                        writer.allocate(disk, key, offset, length)?;
                        guard.count(disk, length)?;
                    }
                }
            }
        }
        Ok(())
    })?;
    read.map(drop).ok_or_else(|| Error::Failed("the journal is damaged on disk".into()))
}

/// Returns the offset and length of each range that these blocks write, merging adjacent ranges.
fn ranges(blocks: &[Block]) -> Vec<(u64, u64)> {
    let mut ranges: Vec<(u64, u64)> = Vec::new();
    for block in blocks.iter().filter(|block| block.length > 0) {
        let offset = block.number * BLOCK;
        match ranges.last_mut() {
            Some((start, length)) if *start + *length == offset => *length += u64::from(block.length),
            _ => ranges.push((offset, block.length.into())),
        }
    }
    ranges
}

/// Aborts the reservation when it starts to use the disk space that is kept free for other programs.
struct ReserveGuard {
    /// The roots that had space available at the start. On the others, a journal may still overwrite existing data.
    roots: Vec<usize>,
    unchecked: u64,
}

impl ReserveGuard {
    fn new(disk: &Disk) -> Result<Self, Error> {
        let mut roots = Vec::new();
        for root in 0..disk.files.roots().len() {
            if room::available(disk, Root::Data(root))? > 0 {
                roots.push(root);
            }
        }
        Ok(Self { roots, unchecked: 0 })
    }

    fn count(&mut self, disk: &Disk, bytes: u64) -> Result<(), Error> {
        self.unchecked += bytes;
        if self.unchecked < SPACE_CHECK_BYTES {
            return Ok(());
        }
        self.unchecked = 0;
        room::check(disk, self.roots.iter().map(|root| (Root::Data(*root), 1)))
    }
}

/// Rolls back the reservations of an uncommitted journal. This restores what the stored index describes, so it has no
/// effect if the journal was already applied.
pub(crate) fn roll_back(disk: &Disk, state: &State) -> Result<(), Error> {
    let mut index = Index::load(disk)?;
    let names = disk.files.roots();
    let digests = index.digests(names.len());
    let is_recorded = |(name, digest)| state.digests.get(name).is_none_or(|recorded| recorded == digest);
    // The next copy repairs the files of a damaged copy.
    if state.record.copy.is_none() || !names.iter().zip(&digests).all(is_recorded) {
        return Ok(());
    }

    let mut roots = BTreeSet::new();
    for (root, name) in names.iter().enumerate() {
        if state.digests.contains_key(name) && roots::is_recorded(disk, &state.roots, root)? {
            roots.insert(root);
        }
    }

    let mut writer = Writer::default();
    let mut touched = None::<Key>;
    stored::read_operations(disk, JOURNAL, &mut |operations| {
        for operation in operations.into_iter().filter(|operation| roots.contains(&operation.key().root)) {
            let key = operation.key();
            let about = disk.about(key.place())?;
            let Some(entry) = index.entries.get(key) else {
                // A power failure or an earlier attempt may have removed the entry but left its directory with a new
                // modification time.
                if !key.path.is_empty() && (about.is_some() || has_parent_changed(disk, &index, key)?) {
                    writer.apply(disk, &Operation::Remove(key.clone()), &[])?;
                }
                continue;
            };
            let Some(about) = about else { continue };
            // Skip a file whose stamp is unchanged because it could not be opened, such as an immutable file.
            let is_touched = entry.observed.stamp != about.stamp || touched.as_ref() == Some(key);
            if !is_touched || about.kind != Kind::File {
                continue;
            }
            let Some(size) = entry.item.size() else { continue };
            touched = Some(key.clone());
            writer.apply(disk, &Operation::Cut(key.clone(), size), &[])?;
            if let Operation::Blocks(_, blocks) = &operation {
                disk.at("free space in", key.place(), |files| {
                    let file = files.open_to_write(key.place())?;
                    blocks.iter().try_for_each(|block| punch_zeros(&*file, block.number * BLOCK))
                })?;
            }
        }
        Ok(())
    })?;
    writer.finalize(disk, &mut index, None)?;
    roots.into_iter().try_for_each(|root| disk.sync(root))
}

/// Whether the modification time of an entry's parent directory differs from the index.
fn has_parent_changed(disk: &Disk, index: &Index, key: &Key) -> Result<bool, Error> {
    let Some(parent) = key.parent() else { return Ok(false) };
    let Some(item) = index.item(&parent) else { return Ok(false) };
    Ok(disk.about(parent.place())?.is_some_and(|about| about.stamp.modified != item.modified))
}

/// Turns a block's all-zero pages back into holes.
fn punch_zeros(file: &dyn File, offset: u64) -> std::io::Result<()> {
    let mut bytes = vec![0; BLOCK as usize];
    let length = file.read_at(offset, &mut bytes)?;
    for (number, page) in bytes[..length].as_chunks::<{ PAGE as usize }>().0.iter().enumerate() {
        if page.iter().all(|byte| *byte == 0) {
            file.punch_hole(offset + number as u64 * PAGE, PAGE)?;
        }
    }
    Ok(())
}
