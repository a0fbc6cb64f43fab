//! Applies operations to a standby's files.

use std::{collections::BTreeSet, mem};

use crate::{
    error::Error,
    files::{About, File, Kind, New, Stamp},
    index::Index,
    limits::BLOCK,
    operation::{Block, Item, Key, ObservedStamp, Operation, Shape},
    work::Disk,
    write_behind::WriteBehind,
};

/// Removes a path recursively, if it exists.
pub(crate) fn remove_all(disk: &Disk, key: &Key) -> Result<(), Error> {
    let Some(about) = disk.about(key.place())? else { return Ok(()) };
    let mut left = vec![(key.clone(), about.kind == Kind::Directory)];
    while let Some((key, may_hold_more)) = left.pop() {
        disk.check_cancelled()?;
        if may_hold_more {
            let listed = disk.at("list", key.place(), |files| files.list(key.place()))?;
            left.push((key.clone(), false));
            left.extend(listed.iter().map(|(name, about)| (key.child(name), about.kind == Kind::Directory)));
        } else {
            disk.at("remove", key.place(), |files| files.remove(key.place()))?;
        }
    }
    Ok(())
}

/// Creates an entry, replacing any existing one unless it satisfies `is_right`.
fn ensure(disk: &Disk, key: &Key, new: New<'_>, is_right: impl FnOnce(&About) -> bool) -> Result<(), Error> {
    match disk.about(key.place())? {
        Some(about) if is_right(&about) => return Ok(()),
        Some(_) => remove_all(disk, key)?,
        None => {}
    }
    disk.at("make", key.place(), |files| files.make(key.place(), new))
}

struct OpenFile {
    key: Key,
    file: Box<dyn File>,
    size: u64,
    /// The offset from which the file contains only zeros.
    written: u64,
    write_behind: WriteBehind,
}

impl OpenFile {
    fn resize(&mut self, disk: &Disk, size: u64) -> Result<(), Error> {
        if size != self.size {
            disk.at("resize", self.key.place(), |_| self.file.set_size(size))?;
            self.size = size;
            self.written = self.written.min(size);
        }
        Ok(())
    }

    fn write(&mut self, disk: &Disk, block: &Block, bytes: &[u8]) -> Result<(), Error> {
        let start = block.number * BLOCK;
        let end = start + bytes.len() as u64;
        let stale_end = self.written.min(start + BLOCK);
        disk.at("write", self.key.place(), |_| {
            if !bytes.is_empty() {
                self.file.write_at(start, bytes)?;
            }
            if end < stale_end { self.file.punch_hole(end, stale_end - end) } else { Ok(()) }
        })?;
        self.write_behind.note_written(&*self.file, bytes.len());
        if !bytes.is_empty() {
            self.written = self.written.max(end);
        }
        Ok(())
    }
}

#[derive(Default)]
pub(crate) struct Writer {
    open: Option<OpenFile>,
    /// The paths whose hard links and metadata still have to be set.
    touched: BTreeSet<Key>,
}

impl Writer {
    /// Applies an operation. `bytes` holds the contents of its blocks.
    pub(crate) fn apply(&mut self, disk: &Disk, operation: &Operation, bytes: &[u8]) -> Result<(), Error> {
        disk.check_cancelled()?;
        if !self.touched.contains(operation.key()) {
            self.touched.insert(operation.key().clone());
        }
        match operation {
            Operation::Remove(key) => {
                self.open = None;
                remove_all(disk, key)
            }
            Operation::Cut(key, size) => match disk.about(key.place())? {
                Some(about) if about.kind == Kind::File && about.stamp.size > *size => {
                    self.open(disk, key)?.resize(disk, *size)
                }
                _ => Ok(()),
            },
            Operation::Put(key, item, _) => match &item.shape {
                Shape::File { size } => self.open(disk, key)?.resize(disk, *size),
                Shape::Directory => ensure(disk, key, New::Directory, |about| about.kind == Kind::Directory),
                // A former owner may have hard links to a FIFO or symbolic link, but a copy stores separate metadata
                // for each path.
                Shape::Fifo => ensure(disk, key, New::Fifo, |about| about.kind == Kind::Fifo && about.links == 1),
                Shape::Symlink { target } => {
                    ensure(disk, key, New::Symlink { target }, |about| about.kind == Kind::Symlink && about.links == 1)
                }
                Shape::Link { .. } => Ok(()),
            },
            Operation::Blocks(key, blocks) => {
                let open = self.open(disk, key)?;
                // A journal only borrows the blocks of a file that it has renamed, and those are already in place.
                let mut written = blocks.iter().filter(|block| !block.is_borrowed());
                written.try_for_each(|block| open.write(disk, block, block.within(bytes).unwrap_or_default()))
            }
        }
    }

    /// Allocates disk space for a range of a file.
    pub(crate) fn allocate(&mut self, disk: &Disk, key: &Key, offset: u64, length: u64) -> Result<(), Error> {
        disk.check_cancelled()?;
        let open = self.open(disk, key)?;
        disk.at("allocate space in", key.place(), |_| open.file.allocate(offset, length))
    }

    fn open(&mut self, disk: &Disk, key: &Key) -> Result<&mut OpenFile, Error> {
        if let Some(open) = self.open.take().filter(|open| open.key == *key) {
            return Ok(self.open.insert(open));
        }
        let place = key.place();
        let file = match disk.at("write", place, |files| files.open_to_write(place)) {
            // Sockets are not indexed, so one may still exist at this path.
            Err(_) if disk.about(place)?.is_some_and(|about| about.kind != Kind::File) => {
                remove_all(disk, key)?;
                disk.at("write", place, |files| files.open_to_write(place))?
            }
            opened => opened?,
        };
        let size = disk.at("stat", place, |_| file.about())?.stamp.size;
        Ok(self.open.insert(OpenFile {
            key: key.clone(),
            file,
            size,
            written: size,
            write_behind: WriteBehind::default(),
        }))
    }

    /// Creates the hard links, and sets the metadata that writing has changed. Then records the new stamps in the
    /// index, where they are trusted until `until`.
    pub(crate) fn finalize(&mut self, disk: &Disk, index: &mut Index, until: Option<i64>) -> Result<(), Error> {
        self.open = None;
        let mut keys = mem::take(&mut self.touched);
        index.add_affected_keys(&mut keys);
        for key in &keys {
            let Some(Item { shape: Shape::Link { first }, .. }) = index.item(key) else { continue };
            disk.check_cancelled()?;
            if let Some(file) = disk.about(key.with(first).place())?.filter(|file| file.kind == Kind::File) {
                let is_same_inode = |about: &About| about.kind == Kind::File && about.stamp.inode == file.stamp.inode;
                ensure(disk, key, New::HardLink { existing: first }, is_same_inode)?;
            }
        }
        // A file's first path sorts before its other hard links, so their stamps are final when they are read.
        for key in &keys {
            let Some(item) = index.item(key) else { continue };
            disk.check_cancelled()?;
            if let Some(about) = expected_metadata(item) {
                disk.at("set the metadata of", key.place(), |files| {
                    files.describe(key.place(), &about, &item.attributes)
                })?;
            }
            let observed = disk.about(key.place())?.map(|about| ObservedStamp { stamp: about.stamp, until });
            index.set_observed_stamp(key, observed.unwrap_or_default());
        }
        Ok(())
    }
}

pub(crate) fn expected_metadata(item: &Item) -> Option<About> {
    let kind = match item.shape {
        Shape::Directory => Kind::Directory,
        Shape::File { .. } => Kind::File,
        Shape::Symlink { .. } => Kind::Symlink,
        Shape::Fifo => Kind::Fifo,
        Shape::Link { .. } => return None,
    };
    let stamp = Stamp { size: item.size().unwrap_or(0), modified: item.modified, ..Stamp::default() };
    Some(About { kind, stamp, born: 0, mode: item.mode, user: item.user, group: item.group, links: 1 })
}
