//! Takes a standby from one generation to the next, so that a power cut leaves it with one of the two.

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

/// Puts the journal on the disk. It counts once the record says so.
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

/// Applies the complete journal. Unless it `is_fresh`, anything may have happened to the files since it was written.
/// The files that it touches then get no trusted stamps, so the next check reads them.
pub(crate) fn apply(disk: &Disk, state: &mut State, is_fresh: bool) -> Result<(), Error> {
    let names = disk.files.roots();
    state.digests.retain(|name, _| names.contains(name));
    let mut is_whole = true;
    for (root, name) in names.iter().enumerate() {
        // The journal may have been making a single file anew.
        if state.roots.get(name) == Some(&Identity::File) && disk.about(top(root))?.is_none() {
            roots::claim(disk, root, true)?;
        }
        is_whole &= !state.digests.contains_key(name) || roots::is_recorded(disk, &state.roots, root)?;
    }
    // A journal that has lain on the disk is read to its end first, so that a damaged one changes no file.
    if is_whole && !is_fresh {
        is_whole = is_intact(disk)?;
    }
    if is_whole {
        rename_files(disk)?;
        let mut index = Index::load(disk)?;
        let mut store = Store::default();
        let mut writer = Writer::default();
        let read = stored::read_operations(disk, JOURNAL, &mut |operations| {
            match store.load(disk, operations)? {
                Some(batch) if is_whole => batch.operations.iter().try_for_each(|operation| {
                    index.apply(operation);
                    writer.apply(disk, operation, &batch.bytes)
                })?,
                _ => is_whole = false,
            }
            Ok(())
        })?;
        is_whole &= read.is_some();
        if is_whole {
            writer.settle(disk, &mut index, is_fresh.then_some(i64::MAX))?;
            for (root, _) in names.iter().enumerate().filter(|(_, name)| state.digests.contains_key(*name)) {
                disk.sync(root)?;
            }
            index.store(disk)?;
        }
    }
    if !is_whole {
        // The journal or a root is lost. The files are read again, and the next copy mends them.
        stored::remove(disk, stored::INDEX)?;
    }
    state.is_applying = false;
    state.is_damaged = !is_whole;
    state.store(disk)?;
    clear(disk)
}

/// Whether the journal has all its operations, and the bytes of all their blocks.
fn is_intact(disk: &Disk) -> Result<bool, Error> {
    let mut store = Store::default();
    let mut has_blocks = true;
    let read = stored::read_operations(disk, JOURNAL, &mut |operations| {
        has_blocks = has_blocks && store.load(disk, operations)?.is_some();
        Ok(())
    })?;
    Ok(has_blocks && read.is_some())
}

/// Gives the renamed files their new names. One whose old name is gone has got its new one before a crash.
fn rename_files(disk: &Disk) -> Result<(), Error> {
    let renames = stored::read_renames(disk)?;
    for Rename { to, from } in &renames {
        disk.go_on()?;
        let old = to.with(from);
        if disk.about(old.place())?.is_some_and(|about| about.kind == Kind::File) {
            disk.at("rename", old.place(), |files| files.rename(Root::Data(to.root), from, &to.path))?;
        }
    }
    // The removal of the old directories must not reach the disk first.
    let roots = renames.iter().map(|rename| rename.to.root).collect_set();
    roots.into_iter().try_for_each(|root| disk.sync(root))
}

/// Removes a journal or a spool that does not count.
pub(crate) fn clear(disk: &Disk) -> Result<(), Error> {
    [JOURNAL, BLOCKS, NEXT].into_iter().try_for_each(|place| stored::remove(disk, place))
}
