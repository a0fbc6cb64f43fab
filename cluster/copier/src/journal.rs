//! The write-ahead journal that advances a standby to its next generation. After a power failure, the standby has
//! either the old generation or the new one.

use postroad_core::collect::Collect as _;

use crate::{
    changes::{Changes, Store},
    error::Error,
    files::{Kind, Root},
    index::Index,
    limits::RENAMES_PER_MESSAGE,
    mutation::{CopyFault, is_planted},
    operation::Rename,
    record::State,
    roots::{self, Identity},
    stored::{self, BLOCKS, JOURNAL, NEXT, Output, Part},
    work::{Disk, top},
    writer::Writer,
};

/// Writes the journal to disk. It is not committed until the record is updated.
pub(crate) fn write(disk: &Disk, mut changes: Changes, renames: &[Rename]) -> Result<(), Error> {
    let mut output = Output::begin(disk, JOURNAL)?;
    output.push(&Part::Start { roots: disk.files.roots().to_vec(), epoch: 0 })?;
    for renames in renames.chunks(RENAMES_PER_MESSAGE) {
        output.push(&Part::Renames(renames.to_vec()))?;
    }
    for batch in changes.take() {
        output.push(&Part::Operations(batch.operations))?;
    }
    output.push(&Part::End)?;
    if is_planted(CopyFault::UnsyncedJournal) {
        return output.rename();
    }
    changes.store.sync(disk)?;
    output.finish()
}

/// Applies a complete journal.
///
/// Unless `is_fresh` is set, the files may have changed in any way since the journal was written. In that case the
/// affected files get no trusted stamps, so the next check reads them.
pub(crate) fn apply(disk: &Disk, state: &mut State, is_fresh: bool) -> Result<(), Error> {
    let names = disk.files.roots();
    state.digests.retain(|name, _| names.contains(name));
    let mut is_complete = true;
    for (root, name) in names.iter().enumerate() {
        // The journal may have been interrupted while recreating a single-file root.
        if state.roots.get(name) == Some(&Identity::File) && disk.about(top(root))?.is_none() {
            roots::claim(disk, root, true)?;
        }
        is_complete &= !state.digests.contains_key(name) || roots::is_recorded(disk, &state.roots, root)?;
    }
    // Verify an old journal completely before applying it, so that a corrupt journal changes no files.
    if is_complete && !is_fresh {
        is_complete = is_intact(disk)?;
    }
    if is_complete {
        rename_files(disk)?;
        let mut index = Index::load(disk)?;
        let mut store = Store::default();
        let mut writer = Writer::default();
        let read = stored::read_operations(disk, JOURNAL, &mut |operations| {
            match store.load(disk, operations)? {
                Some(batch) if is_complete => batch.operations.iter().try_for_each(|operation| {
                    index.apply(operation);
                    writer.apply(disk, operation, &batch.bytes)
                })?,
                _ => is_complete = false,
            }
            Ok(())
        })?;
        is_complete &= read.is_some();
        if is_complete {
            writer.finalize(disk, &mut index, is_fresh.then_some(i64::MAX))?;
            for (root, _) in names.iter().enumerate().filter(|(_, name)| state.digests.contains_key(*name)) {
                disk.sync(root)?;
            }
            index.store(disk)?;
        }
    }
    if !is_complete {
        // The journal or a root is lost. Remove the index so that the files are reread and the next copy repairs them.
        stored::remove(disk, stored::INDEX)?;
    }
    state.is_applying = false;
    state.is_damaged = !is_complete;
    state.store(disk)?;
    clear(disk)
}

/// Whether the journal contains all its operations and the contents of all their blocks.
fn is_intact(disk: &Disk) -> Result<bool, Error> {
    let mut store = Store::default();
    let mut has_blocks = true;
    let read = stored::read_operations(disk, JOURNAL, &mut |operations| {
        has_blocks = has_blocks && store.load(disk, operations)?.is_some();
        Ok(())
    })?;
    Ok(has_blocks && read.is_some())
}

/// Performs the journal's renames. If an old path no longer exists, the file was already renamed before a crash.
fn rename_files(disk: &Disk) -> Result<(), Error> {
    let renames = stored::read_renames(disk)?;
    for Rename { to, from } in &renames {
        disk.check_cancelled()?;
        let old = to.with(from);
        if disk.about(old.place())?.is_some_and(|about| about.kind == Kind::File) {
            disk.at("rename", old.place(), |files| files.rename(Root::Data(to.root), from, &to.path))?;
        }
    }
    // Sync the renames, because the removal of the old directories must not reach the disk before them.
    let roots = renames.iter().map(|rename| rename.to.root).collect_set();
    roots.into_iter().try_for_each(|root| disk.sync(root))
}

/// Removes a journal or spool that is no longer needed or was never committed.
pub(crate) fn clear(disk: &Disk) -> Result<(), Error> {
    [JOURNAL, BLOCKS, NEXT].into_iter().try_for_each(|place| stored::remove(disk, place))
}
