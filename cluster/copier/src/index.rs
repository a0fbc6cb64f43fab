//! The index of the files' contents, block by block. It is only a cache: a host that loses it rereads its files.

use std::{
    collections::{BTreeMap, BTreeSet},
    ops::Range,
};

use postroad_core::collect::StableSort as _;

use crate::{
    error::Error,
    files::{Place, Root},
    limits::{BLOCK, BLOCK_WEIGHT, CLOCK_STEP_MAX, ENTRY_WEIGHT},
    operation::{
        Batch, Batches, Block, HOLE, Hash, Item, Key, ObservedStamp, Operation, Shape, UNKNOWN, is_contained, shortened,
    },
    room,
    stored::{self, INDEX, Output, Part},
    work::Disk,
};

/// The hashes of a file's blocks, excluding holes. The first is stored inline, because most files have only one block.
#[derive(Debug, Default, PartialEq, Eq)]
pub(crate) struct Hashes {
    first: Hash,
    rest: BTreeMap<u64, Hash>,
}

impl Hashes {
    pub(crate) fn get(&self, number: u64) -> Hash {
        if number == 0 { self.first } else { self.rest.get(&number).copied().unwrap_or(HOLE) }
    }

    fn set(&mut self, number: u64, hash: Hash) {
        match (number, hash) {
            (0, _) => self.first = hash,
            (_, HOLE) => drop(self.rest.remove(&number)),
            _ => drop(self.rest.insert(number, hash)),
        }
    }

    fn cut(&mut self, size: u64) {
        let last = size / BLOCK;
        self.rest.split_off(&last);
        // Resend this block even if it is a hole, because the spool discards its earlier version.
        self.set(last, if size.is_multiple_of(BLOCK) { HOLE } else { UNKNOWN });
    }

    pub(crate) fn within(&self, numbers: Range<u64>) -> impl Iterator<Item = (u64, Hash)> {
        let first = (numbers.contains(&0) && self.first != HOLE).then_some((0, self.first));
        first.into_iter().chain(self.rest.range(numbers).map(|(number, hash)| (*number, *hash)))
    }

    pub(crate) fn all(&self) -> impl Iterator<Item = (u64, Hash)> {
        self.within(0..u64::MAX)
    }

    pub(crate) fn count(&self) -> u64 {
        self.rest.len() as u64 + u64::from(self.first != HOLE)
    }
}

#[derive(Debug)]
pub(crate) struct Entry {
    pub(crate) item: Item,
    pub(crate) hashes: Hashes,
    pub(crate) observed: ObservedStamp,
}

impl Entry {
    pub(crate) fn has_same_content(&self, other: &Self) -> bool {
        self.item == other.item && self.hashes == other.hashes
    }
}

/// The number of non-directory entries in a root, and the total size of its files.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct Totals {
    pub(crate) files: u64,
    pub(crate) bytes: u64,
}

#[derive(Debug, Default)]
pub(crate) struct Index {
    /// Entries are boxed, because a B-tree that is filled in order leaves half of each node empty.
    pub(crate) entries: BTreeMap<Key, Box<Entry>>,
    /// The clock epoch in which an owner trusted the stamps.
    epoch: i64,
    /// Whether this index differs from the stored index.
    pub(crate) is_changed: bool,
}

/// Removes a key and all its descendants.
pub(crate) fn remove_tree<V>(map: &mut BTreeMap<Key, V>, key: &Key) {
    map.remove(key);
    map.extract_if(key.below(), |_, _| true).for_each(drop);
}

impl Index {
    pub(crate) fn load(disk: &Disk) -> Result<Self, Error> {
        Ok(Self::read(disk, INDEX)?.unwrap_or_default())
    }

    /// Reads a stored index. Returns `None` if the file is missing or corrupt.
    pub(crate) fn read(disk: &Disk, place: Place<'_>) -> Result<Option<Self>, Error> {
        let mut index = Self::default();
        let epoch = stored::read_operations(disk, place, &mut |operations| {
            for operation in &operations {
                index.apply(operation);
            }
            Ok(())
        })?;
        Ok(epoch.map(|epoch| Self { epoch, is_changed: false, ..index }))
    }

    /// Stores the index if it has changed.
    pub(crate) fn store(&mut self, disk: &Disk) -> Result<(), Error> {
        if self.is_changed {
            self.write(disk, INDEX, true)?;
            self.is_changed = false;
        }
        Ok(())
    }

    /// Stores this as the index of an earlier copy.
    pub(crate) fn store_without_stamps(&self, disk: &Disk, place: Place<'_>) -> Result<(), Error> {
        self.write(disk, place, false)
    }

    fn write(&self, disk: &Disk, place: Place<'_>, with_stamps: bool) -> Result<(), Error> {
        let mut output = Output::begin(disk, place)?;
        output.push(&Part::Start { roots: disk.files.roots().to_vec(), epoch: self.epoch })?;
        self.list(with_stamps, &mut |batch| output.push(&Part::Operations(batch.operations)))?;
        output.push(&Part::End)?;
        output.finish()
    }

    /// Stores the index if it has changed, unless the disk is nearly full. A full disk is not an error, because an
    /// owner must still be able to move its data. The next copy just has to read more.
    pub(crate) fn store_if_space(&mut self, disk: &Disk) -> Result<(), Error> {
        if self.is_changed && room::available(disk, Root::Own)? >= self.weight() { self.store(disk) } else { Ok(()) }
    }

    pub(crate) fn forget_stored(&mut self, disk: &Disk) -> Result<(), Error> {
        self.is_changed = true;
        stored::remove(disk, INDEX)?;
        stored::sync_names(disk)
    }

    /// Passes `each` the operations that rebuild this index from scratch.
    pub(crate) fn list(
        &self,
        with_stamps: bool,
        each: &mut dyn FnMut(Batch) -> Result<(), Error>,
    ) -> Result<(), Error> {
        let mut batches = Batches::default();
        for (key, entry) in &self.entries {
            let observed = if with_stamps { entry.observed } else { ObservedStamp::default() };
            batches.push(Operation::Put(key.clone(), Box::new(entry.item.clone()), observed));
            for (number, hash) in entry.hashes.all() {
                batches.push_block(key, Block::without_data(number, hash), &[]);
            }
            batches.full.drain(..).try_for_each(&mut *each)?;
        }
        batches.finish().into_iter().try_for_each(each)
    }

    pub(crate) fn apply(&mut self, operation: &Operation) {
        self.is_changed = true;
        match (operation, self.entries.get_mut(operation.key())) {
            (Operation::Remove(key), _) => remove_tree(&mut self.entries, key),
            (Operation::Cut(_, size), Some(entry)) if entry.item.size() > Some(*size) => {
                entry.item.shape = Shape::File { size: *size };
                entry.hashes.cut(*size);
                entry.observed.until = None;
            }
            (Operation::Put(_, item, observed), Some(entry)) => {
                entry.item = (**item).clone();
                entry.observed = *observed;
            }
            (Operation::Put(key, item, observed), None) => {
                let entry = Entry { item: (**item).clone(), hashes: Hashes::default(), observed: *observed };
                self.entries.insert(key.clone(), Box::new(entry));
            }
            (Operation::Blocks(_, blocks), Some(entry)) => {
                for block in blocks {
                    entry.hashes.set(block.number, block.hash);
                }
            }
            (Operation::Cut(..) | Operation::Blocks(..), _) => {}
        }
    }

    /// Validates an operation from a peer. An entry can only be created under a directory that is in the index.
    pub(crate) fn validate(&self, operation: &Operation, roots: usize) -> Result<(), Error> {
        let key = operation.key();
        if key.root >= roots || !is_contained(&key.path) {
            return Err(Error::protocol_violation("a path outside the data"));
        }
        let existing = self.item(key);
        let is_admitted = match operation {
            Operation::Remove(_) => !key.path.is_empty(),
            Operation::Cut(..) => existing.is_none_or(|item| item.size().is_some()),
            Operation::Put(_, item, observed) => {
                let has_valid_parent = match key.parent() {
                    Some(parent) => self.item(&parent).is_some_and(|parent| parent.shape == Shape::Directory),
                    None => matches!(item.shape, Shape::Directory | Shape::File { .. }),
                };
                let follows = |old: &Item| old.shape.is_compatible_with(&item.shape) && old.size() <= item.size();
                has_valid_parent
                    && item.is_valid()
                    && *observed == ObservedStamp::default()
                    && existing.is_none_or(follows)
            }
            Operation::Blocks(_, blocks) => existing.and_then(Item::size).is_some_and(|size| {
                let fits = |block: &Block| {
                    block.number < size.div_ceil(BLOCK)
                        && u64::from(block.length) <= BLOCK.min(size - block.number * BLOCK)
                };
                !blocks.is_empty() && blocks.iter().all(fits)
            }),
        };
        if is_admitted { Ok(()) } else { Err(Error::protocol_violation("a change that does not match the files")) }
    }

    pub(crate) fn item(&self, key: &Key) -> Option<&Item> {
        self.entries.get(key).map(|entry| &entry.item)
    }

    pub(crate) fn set_observed_stamp(&mut self, key: &Key, observed: ObservedStamp) {
        if let Some(entry) = self.entries.get_mut(key).filter(|entry| entry.observed != observed) {
            entry.observed = observed;
            self.is_changed = true;
        }
    }

    /// Limits the trust in each stamp to the time that `until` returns, or revokes it for `None`. Records the new
    /// epoch.
    pub(crate) fn trust_only(&mut self, epoch: i64, until: impl Fn(&ObservedStamp) -> Option<i64>) {
        for entry in self.entries.values_mut() {
            entry.observed.until = entry.observed.until.min(until(&entry.observed));
        }
        self.epoch = epoch;
        self.is_changed = true;
    }

    /// Distrusts all stamps if the epoch has changed, which happens when the clock is set or the host reboots.
    ///
    /// A clock that is set back can produce the same stamp twice. Also, `fdatasync` persists a write without its stamp,
    /// so after a power failure a file may be newer than its stamp indicates.
    pub(crate) fn follow_clock(&mut self, epoch: i64) {
        if self.epoch.abs_diff(epoch) > CLOCK_STEP_MAX as u64 {
            self.trust_only(epoch, |_| None);
        }
    }

    /// Replaces this index with another host's, keeping the local stamps of files that are identical in both.
    pub(crate) fn adopt(&mut self, mut other: Self) {
        for (key, theirs) in &mut other.entries {
            let ours = self.entries.get(key).filter(|ours| ours.has_same_content(theirs));
            theirs.observed = ours.map_or_default(|ours| ours.observed);
        }
        self.entries = other.entries;
        self.is_changed = true;
    }

    /// Returns a hash of each root's entire contents.
    pub(crate) fn digests(&self, roots: usize) -> Vec<Hash> {
        let mut hashers = vec![blake3::Hasher::new(); roots];
        let mut bytes = Vec::new();
        for (key, entry) in &self.entries {
            let Item { shape, mode, user, group, modified, attributes } = &entry.item;
            let (tag, size, path): (u64, u64, &[u8]) = match shape {
                Shape::Directory => (0, 0, b""),
                Shape::File { size } => (1, *size, b""),
                Shape::Symlink { target } => (2, 0, target),
                Shape::Fifo => (3, 0, b""),
                Shape::Link { first } => (4, 0, first),
            };
            let numbers = [tag, size, (*mode).into(), (*user).into(), (*group).into(), modified.cast_unsigned()];
            for number in numbers.into_iter().chain([attributes.len() as u64, entry.hashes.count()]) {
                bytes.extend_from_slice(&number.to_le_bytes());
            }
            let attributes = attributes.iter().flat_map(|(name, value)| [&name[..], value]);
            for text in [&key.path[..], path].into_iter().chain(attributes) {
                bytes.extend_from_slice(&(text.len() as u64).to_le_bytes());
                bytes.extend_from_slice(text);
            }
            for (number, hash) in entry.hashes.all() {
                bytes.extend_from_slice(&number.to_le_bytes());
                bytes.extend_from_slice(&hash);
            }
            hashers[key.root].update(&bytes);
            bytes.clear();
        }
        hashers.iter().map(|hasher| shortened(hasher.finalize())).collect()
    }

    /// Whether the index has every root, and no gaps.
    pub(crate) fn is_complete(&self, roots: usize) -> bool {
        (0..roots).all(|root| self.entries.contains_key(&Key::top(root))) && self.has_no_gaps()
    }

    /// Whether the index has the target of every hard link and the hash of every block. A pass that runs while the
    /// workload is writing may leave such gaps.
    pub(crate) fn has_no_gaps(&self) -> bool {
        self.entries.iter().all(|(key, entry)| match &entry.item.shape {
            Shape::Link { first } => *first < key.path && self.item(&key.with(first)).and_then(Item::size).is_some(),
            _ => entry.hashes.all().all(|(_, hash)| hash != UNKNOWN),
        })
    }

    /// The hashes of all blocks, sorted and including duplicates.
    pub(crate) fn sorted_hashes(&self) -> Vec<Hash> {
        let mut hashes: Vec<_> = self.hashes().collect();
        hashes.stable_sort();
        hashes
    }

    /// The distinct hashes in file order, which is the fastest order to read from disk.
    pub(crate) fn hashes_in_order(&self) -> Vec<Hash> {
        let mut seen = BTreeSet::new();
        self.hashes().filter(|hash| seen.insert(*hash)).collect()
    }

    fn hashes(&self) -> impl Iterator<Item = Hash> {
        self.entries.values().flat_map(|entry| entry.hashes.all()).map(|(_, hash)| hash)
    }

    pub(crate) fn block_count(&self) -> u64 {
        self.entries.values().map(|entry| entry.hashes.count()).sum()
    }

    /// Extends `keys` with the paths that change along with them: other hard links to the same files, and all their
    /// parent directories.
    pub(crate) fn add_affected_keys(&self, keys: &mut BTreeSet<Key>) {
        for (key, entry) in &self.entries {
            if let Shape::Link { first } = &entry.item.shape {
                let first = key.with(first);
                if keys.contains(key) || keys.contains(&first) {
                    keys.extend([key.clone(), first]);
                }
            }
        }
        let mut parents = BTreeSet::new();
        parents.extend(keys.iter().filter_map(Key::parent));
        keys.extend(parents);
    }

    /// The approximate memory usage of the index, which is larger than its size on disk.
    pub(crate) fn weight(&self) -> u64 {
        let entries = self.entries.iter().map(|(key, entry)| {
            ENTRY_WEIGHT + (key.path.len() + entry.item.bytes()) as u64 + BLOCK_WEIGHT * entry.hashes.count()
        });
        entries.sum()
    }

    /// The number of non-directory entries, and the total size of the files.
    pub(crate) fn totals(&self) -> (u64, u64) {
        let items = self.entries.values().map(|entry| &entry.item).filter(|item| item.shape != Shape::Directory);
        items.fold((0, 0), |(files, bytes), item| (files + 1, item.size().unwrap_or(0).saturating_add(bytes)))
    }

    /// Like [`Self::totals`], but for each root.
    pub(crate) fn totals_of_roots(&self, roots: usize) -> Vec<Totals> {
        let mut totals = vec![Totals::default(); roots];
        for (key, entry) in self.entries.iter().filter(|(_, entry)| entry.item.shape != Shape::Directory) {
            let root = &mut totals[key.root];
            root.files += 1;
            root.bytes = root.bytes.saturating_add(entry.item.size().unwrap_or(0));
        }
        totals
    }

    /// The approximate disk space that a root's blocks use.
    pub(crate) fn stored_bytes(&self, root: usize) -> u64 {
        let entries = self.entries.range(Key::top(root)..Key::top(root + 1));
        entries.map(|(_, entry)| entry.item.size().unwrap_or(0).min(entry.hashes.count() * BLOCK)).sum()
    }
}
