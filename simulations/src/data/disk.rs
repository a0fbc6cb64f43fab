//! One host's simulated file system, which guarantees no more than Linux does. Timestamps are coarse, inode numbers are
//! reused immediately, and a power cut keeps an arbitrary subset of the unsynced changes.

use std::{
    collections::{BTreeMap, BTreeSet},
    io::{self, ErrorKind},
    sync::Arc,
};

use postroad_copier::files::{About, Attributes, Kind, Stamp};
use rand::{RngExt as _, rngs::StdRng};

use super::content::{Content, PAGE, pieces};

/// Identifies an inode. Unlike inode numbers, IDs are never reused.
pub(super) type Id = u64;

/// The top directory, which contains each root under its full name.
const TOP: Id = 0;

pub(super) const TOTAL_BYTES: u64 = 100 << 30;

/// The error for a path that contains `..`. The fuzz targets include this file and fail on this error.
pub(super) const ESCAPES_ROOT: &str = "the path may leave its root";

/// A directory and a name in it.
type Slot = (Id, Vec<u8>);

#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(super) struct Details {
    pub(super) mode: u32,
    pub(super) user: u32,
    pub(super) group: u32,
    pub(super) modified: i64,
    pub(super) changed: i64,
    pub(super) attributes: Attributes,
}

#[derive(Clone, Debug, Default)]
pub(super) struct Body {
    /// For a symbolic link, this is its target.
    pub(super) content: Content,
    pub(super) details: Details,
    pub(super) entries: BTreeMap<Vec<u8>, Id>,
}

#[derive(Clone, Debug)]
pub(super) struct Inode {
    pub(super) kind: Kind,
    number: u64,
    birth_time: i64,
    links: u32,
    pub(super) body: Body,
    /// The state that is guaranteed to be on disk.
    saved: Body,
    /// The pages that can be written through `mmap` without a page fault, and therefore without updating the timestamp.
    pub(super) writable: BTreeSet<u64>,
    /// The pages that `fallocate` has reserved, whether or not they have been written since.
    allocated: BTreeSet<u64>,
    /// Each open file has a clone.
    pub(super) opened: Arc<()>,
}

/// A directory operation, which reaches the disk atomically.
#[derive(Clone, Debug)]
struct Naming {
    id: Id,
    from: Option<Slot>,
    to: Option<Slot>,
}

#[derive(Clone, Debug)]
pub(super) struct Disk {
    inodes: BTreeMap<Id, Inode>,
    last: Id,
    unsynced: Vec<Naming>,
    /// The current time, for timestamps.
    pub(super) now: i64,
    /// The disk space available to these files.
    pub(super) room: u64,
    /// The number of inodes at which the copier can no longer create files.
    pub(super) inodes_max: Option<usize>,
    /// Increases with every operation that may have changed a file or made it durable.
    pub(super) changes: u64,
}

impl Inode {
    fn new(kind: Kind, number: u64, now: i64) -> Self {
        let mode = if kind == Kind::Directory { 0o700 } else { 0o600 };
        let body =
            Body { details: Details { mode, modified: now, changed: now, ..Details::default() }, ..Body::default() };
        let writable = BTreeSet::new();
        let opened = Arc::new(());
        Self {
            kind,
            number,
            birth_time: now,
            links: 0,
            saved: body.clone(),
            body,
            writable,
            allocated: BTreeSet::new(),
            opened,
        }
    }

    fn has_space_for(&self, page: u64) -> bool {
        self.allocated.contains(&page) || self.body.content.has_page(page)
    }

    /// Returns the disk space used.
    fn used(&self) -> u64 {
        let content = &self.body.content;
        let unwritten = self.allocated.iter().filter(|page| **page * PAGE < content.size && !content.has_page(**page));
        content.used() + unwritten.count() as u64 * PAGE
    }

    fn is_in_use(&self) -> bool {
        self.links > 0 || Arc::strong_count(&self.opened) > 1
    }

    pub(super) fn about(&self) -> About {
        let Details { mode, user, group, modified, changed, .. } = self.body.details;
        let stamp = Stamp { inode: self.number, size: self.body.content.size, modified, changed };
        let links = self.links + u32::from(self.kind == Kind::Directory);
        About { kind: self.kind, stamp, born: self.birth_time, mode, user, group, links }
    }

    /// Simulates `fdatasync`, which does not sync timestamps.
    pub(super) fn sync_data(&mut self) {
        self.saved.content = self.body.content.clone();
        self.writable.clear();
    }
}

impl Naming {
    fn directories(&self) -> impl Iterator<Item = Id> {
        self.from.iter().chain(&self.to).map(|(directory, _)| *directory)
    }
}

impl Disk {
    pub(super) fn new() -> Self {
        let top = Inode { links: 1, ..Inode::new(Kind::Directory, 1, 0) };
        Self {
            inodes: [(TOP, top)].into(),
            last: TOP,
            unsynced: Vec::new(),
            now: 0,
            room: TOTAL_BYTES / 2,
            inodes_max: None,
            changes: 0,
        }
    }

    pub(super) fn inode(&self, id: Id) -> &Inode {
        &self.inodes[&id]
    }

    /// Borrows an inode for a change that does not update its timestamps.
    pub(super) fn edit(&mut self, id: Id) -> &mut Inode {
        self.changes += 1;
        self.inodes.get_mut(&id).expect("a referenced inode exists")
    }

    /// Borrows an inode for a content change, and updates mtime and ctime.
    pub(super) fn modify(&mut self, id: Id) -> &mut Body {
        let now = self.now;
        self.change(id).modified = now;
        &mut self.edit(id).body
    }

    /// Borrows an inode for a metadata change, and updates ctime.
    pub(super) fn change(&mut self, id: Id) -> &mut Details {
        let now = self.now;
        let details = &mut self.edit(id).body.details;
        details.changed = now;
        details
    }

    pub(super) fn free(&self) -> u64 {
        let used = self.inodes.values().filter(|inode| inode.is_in_use()).map(Inode::used);
        self.room.saturating_sub(used.sum())
    }

    pub(super) fn inodes_in_use(&self) -> usize {
        self.inodes.values().filter(|inode| inode.is_in_use()).count()
    }

    /// Returns how many bytes of a write fit on the disk. Overwriting needs no extra space.
    pub(super) fn fitting(&self, id: Id, offset: u64, length: usize) -> usize {
        let mut free = self.free();
        for (page, _, before, count) in pieces(offset, length) {
            if self.inode(id).has_space_for(page) {
                continue;
            }
            if free < count as u64 {
                return before + free as usize;
            }
            free -= count as u64;
        }
        length
    }

    /// Simulates `fallocate`, which keeps the space that it has already reserved if it fails.
    pub(super) fn allocate(&mut self, id: Id, offset: u64, length: u64) -> io::Result<()> {
        let mut free = self.free();
        self.modify(id);
        let inode = self.edit(id);
        for page in offset / PAGE..(offset + length).div_ceil(PAGE) {
            if !inode.has_space_for(page) {
                free = free.checked_sub(PAGE).ok_or(ErrorKind::StorageFull)?;
                inode.allocated.insert(page);
            }
        }
        inode.body.content.size = inode.body.content.size.max(offset + length);
        Ok(())
    }

    pub(super) fn punch(&mut self, id: Id, offset: u64, length: u64) {
        self.modify(id).content.punch(offset, length);
        self.edit(id).allocated.retain(|page| *page * PAGE < offset || (*page + 1) * PAGE > offset + length);
    }

    pub(super) fn resize(&mut self, id: Id, size: u64) {
        self.modify(id).content.resize(size);
        self.edit(id).allocated.retain(|page| *page * PAGE < size);
    }

    fn slot(&self, root: &str, path: &[u8]) -> io::Result<Slot> {
        let mut slot = (TOP, root.as_bytes().to_vec());
        for name in path.split(|byte| *byte == b'/').filter(|_| !path.is_empty()) {
            if matches!(name, b"" | b"." | b"..") {
                return Err(io::Error::new(ErrorKind::InvalidInput, ESCAPES_ROOT));
            }
            let directory = self.at(&slot).ok_or(ErrorKind::NotFound)?;
            if self.inode(directory).kind != Kind::Directory {
                return Err(ErrorKind::NotADirectory.into());
            }
            slot = (directory, name.to_vec());
        }
        Ok(slot)
    }

    fn at(&self, (directory, name): &Slot) -> Option<Id> {
        self.inode(*directory).body.entries.get(name).copied()
    }

    pub(super) fn find(&self, root: &str, path: &[u8]) -> io::Result<Id> {
        self.at(&self.slot(root, path)?).ok_or_else(|| ErrorKind::NotFound.into())
    }

    pub(super) fn roots(&self) -> Vec<String> {
        self.inode(TOP).body.entries.keys().map(|name| String::from_utf8_lossy(name).into_owned()).collect()
    }

    /// Lists every entry in a root with its path. Directories come before their contents.
    pub(super) fn walk(&self, root: &str) -> Vec<(Vec<u8>, Id)> {
        let mut found: Vec<_> = self.find(root, b"").ok().map(|id| (Vec::new(), id)).into_iter().collect();
        let mut next = 0;
        while let Some((path, id)) = found.get(next).cloned() {
            let slash: &[u8] = if path.is_empty() { b"" } else { b"/" };
            found.extend(self.inode(id).body.entries.iter().map(|(name, id)| ([&path, slash, name].concat(), *id)));
            next += 1;
        }
        found
    }

    fn name(&mut self, naming: Naming) {
        if let Some((directory, name)) = &naming.from {
            self.modify(*directory).entries.remove(name);
            self.edit(naming.id).links -= 1;
        }
        if let Some((directory, name)) = &naming.to {
            if let Some(replaced) = self.modify(*directory).entries.insert(name.clone(), naming.id) {
                self.edit(replaced).links -= 1;
                self.change(replaced);
            }
            self.edit(naming.id).links += 1;
        }
        self.change(naming.id);
        self.unsynced.push(naming);
    }

    fn vacant(&self, root: &str, path: &[u8]) -> io::Result<Slot> {
        let slot = self.slot(root, path)?;
        if self.at(&slot).is_some() { Err(ErrorKind::AlreadyExists.into()) } else { Ok(slot) }
    }

    fn free_number(&self) -> u64 {
        let taken: BTreeSet<u64> =
            self.inodes.values().filter(|inode| inode.is_in_use()).map(|inode| inode.number).collect();
        (1..=taken.len() as u64).find(|number| !taken.contains(number)).unwrap_or(taken.len() as u64 + 1)
    }

    pub(super) fn create(&mut self, root: &str, path: &[u8], kind: Kind, target: &[u8]) -> io::Result<Id> {
        let to = Some(self.vacant(root, path)?);
        let mut inode = Inode::new(kind, self.free_number(), self.now);
        inode.body.content.write(0, target);
        inode.sync_data();
        self.last += 1;
        self.inodes.insert(self.last, inode);
        self.name(Naming { id: self.last, from: None, to });
        Ok(self.last)
    }

    pub(super) fn link(&mut self, root: &str, existing: &[u8], path: &[u8]) -> io::Result<()> {
        let id = self.find(root, existing)?;
        let to = Some(self.vacant(root, path)?);
        if self.inode(id).kind == Kind::Directory {
            return Err(ErrorKind::PermissionDenied.into());
        }
        self.name(Naming { id, from: None, to });
        Ok(())
    }

    pub(super) fn remove(&mut self, root: &str, path: &[u8]) -> io::Result<()> {
        let id = self.find(root, path)?;
        let from = Some(self.slot(root, path)?);
        if !self.inode(id).body.entries.is_empty() {
            return Err(ErrorKind::DirectoryNotEmpty.into());
        }
        self.name(Naming { id, from, to: None });
        Ok(())
    }

    /// Removes the contents of a root.
    pub(super) fn empty(&mut self, root: &str) {
        for (path, _) in self.walk(root).into_iter().skip(1).rev() {
            self.remove(root, &path).expect("children are removed before their directory");
        }
    }

    pub(super) fn rename(&mut self, root: &str, from: &[u8], to: &[u8]) -> io::Result<()> {
        let id = self.find(root, from)?;
        let target = self.slot(root, to)?;
        if from.is_empty() || to.strip_prefix(from).is_some_and(|rest| rest.starts_with(b"/")) {
            return Err(ErrorKind::InvalidInput.into());
        }
        let is_directory = |id: Id| self.inode(id).kind == Kind::Directory;
        match self.at(&target) {
            Some(old) if old == id => return Ok(()),
            Some(old) if is_directory(old) && !is_directory(id) => return Err(ErrorKind::IsADirectory.into()),
            Some(old) if !is_directory(old) && is_directory(id) => return Err(ErrorKind::NotADirectory.into()),
            Some(old) if !self.inode(old).body.entries.is_empty() => return Err(ErrorKind::DirectoryNotEmpty.into()),
            _ => {}
        }
        self.name(Naming { id, from: Some(self.slot(root, from)?), to: Some(target) });
        Ok(())
    }

    /// Makes a directory operation durable. An entry that is not on disk yet cannot be durably removed or renamed.
    fn save(&mut self, Naming { id, from, to }: Naming) {
        if let Some((directory, name)) = from {
            if self.inode(directory).saved.entries.get(&name) != Some(&id) {
                return;
            }
            self.edit(directory).saved.entries.remove(&name);
        }
        if let Some((directory, name)) = to {
            self.edit(directory).saved.entries.insert(name, id);
        }
    }

    /// Syncs these directories, and the earlier changes of any directory from which an entry was moved into them.
    pub(super) fn sync_names(&mut self, mut directories: BTreeSet<Id>) {
        let mut due = Vec::new();
        for index in (0..self.unsynced.len()).rev() {
            if self.unsynced[index].directories().any(|directory| directories.contains(&directory)) {
                directories.extend(self.unsynced[index].directories());
                due.push(self.unsynced.remove(index));
            }
        }
        due.into_iter().rev().for_each(|naming| self.save(naming));
    }

    /// Syncs only one root, because other roots may be on different file systems.
    pub(super) fn sync(&mut self, root: &str) {
        let all: BTreeSet<Id> = self.walk(root).into_iter().map(|(_, id)| id).collect();
        for id in &all {
            let inode = self.edit(*id);
            inode.sync_data();
            inode.saved.details = inode.body.details.clone();
        }
        let is_own = |naming: &Naming| {
            naming.from.iter().chain(&naming.to).any(|slot| slot.0 == TOP && slot.1 == root.as_bytes())
        };
        let (own, others): (Vec<_>, Vec<_>) = std::mem::take(&mut self.unsynced).into_iter().partition(is_own);
        self.unsynced = others;
        for naming in own {
            self.save(naming);
        }
        self.sync_names(all);
        self.forget_unused();
    }

    fn forget_unused(&mut self) {
        let saved = self.inodes.values().flat_map(|inode| inode.saved.entries.values().copied());
        let named = self.unsynced.iter().flat_map(|naming| naming.directories().chain([naming.id]));
        let needed: BTreeSet<Id> = saved.chain(named).collect();
        self.inodes.retain(|id, inode| inode.is_in_use() || needed.contains(id));
    }

    pub(super) fn cut_power(&mut self, rng: &mut StdRng) {
        for naming in std::mem::take(&mut self.unsynced) {
            if rng.random_bool(0.5) {
                self.save(naming);
            }
        }
        let mut before = std::mem::take(&mut self.inodes);
        let mut reached = vec![TOP];
        let mut numbers = BTreeSet::new();
        while let Some(id) = reached.pop() {
            if let Some(mut inode) = before.remove(&id) {
                if inode.body.content != inode.saved.content {
                    inode.saved.content = inode.body.content.torn(&inode.saved.content, rng);
                }
                if inode.body.details != inode.saved.details && rng.random_bool(0.5) {
                    inode.saved.details = inode.body.details;
                }
                // The inode number was reused, but the removal that freed it was lost.
                while !numbers.insert(inode.number) {
                    inode.number += 1_000;
                }
                reached.extend(inode.saved.entries.values());
                let body = inode.saved.clone();
                let writable = BTreeSet::new();
                self.inodes.insert(id, Inode { links: 0, body, writable, opened: Arc::new(()), ..inode });
            }
            self.edit(id).links += 1;
        }
    }
}
