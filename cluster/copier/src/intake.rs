//! Receives, validates and commits the operations of one copy on a standby.

use std::{collections::BTreeSet, mem};

use postroad_core::collect::Collect as _;

use crate::{
    changes::Changes,
    earlier::{
        Keeping,
        keeping::{self, PendingCommit},
        takeover,
    },
    error::Error,
    files::{Attributes, Root},
    index::{Index, Totals},
    journal,
    limits::{BLOCK, ENTRY_DISK_BYTES, INDEX_WEIGHT_MAX},
    operation::{Batch, Block, HOLE, Hash, Item, Key, ObservedStamp, Operation, Rename, Shape, hash},
    record::State,
    reserve::reserve,
    room::{self, SpaceBudget},
    roots,
    sources::Sources,
    walk::{Activity, Walk, too_large},
    wire::Commit,
    work::Disk,
    writer::{Writer, expected_metadata},
};

pub(crate) struct IncomingCopy {
    /// The index of the files as they will be after the commit.
    index: Index,
    /// Writes a first copy in place. No journal is needed, because there is no earlier generation to protect.
    writer: Option<Writer>,
    journal: Changes,
    /// The totals of each root before the first operation.
    old_totals: Vec<Totals>,
    /// The locations of the blocks in the current files. Computed before the first operation, except for a first copy.
    sources: Option<Sources>,
    space_budget: SpaceBudget,
    /// How many bytes applying the journal may add to each root.
    growth: Vec<u64>,
    /// How many bytes the journal overwrites in each root.
    overwritten: Vec<u64>,
    /// The estimated memory usage of the index and of the operations received so far.
    weight: u64,
    /// The combinations of root, user, group, bit length of the size, and attributes that are known to be storable.
    known_storable: BTreeSet<(usize, u32, u32, u32, Attributes)>,
}

impl IncomingCopy {
    pub(crate) fn new(index: Index, is_first: bool, roots: usize) -> Self {
        Self {
            old_totals: index.totals_of_roots(roots),
            index,
            writer: is_first.then(Writer::default),
            journal: Changes::default(),
            sources: None,
            space_budget: SpaceBudget::default(),
            growth: vec![0; roots],
            overwritten: vec![0; roots],
            weight: 0,
            known_storable: BTreeSet::new(),
        }
    }

    /// Prepares to receive operations. Returns whether the owner needs a listing of the index, and that listing.
    pub(crate) fn begin(&mut self, disk: &Disk, mut lists: bool) -> Result<(bool, Vec<Batch>), Error> {
        self.weight = self.index.weight();
        if self.writer.is_some() {
            // After a power failure, the stamps would not show which of the following writes reached the disk.
            self.index.forget_stored(disk)?;
            for key in Walk::all(disk, Activity::Quiescent)?.shared() {
                self.apply(disk, &Operation::Remove(key), &[], 0)?;
                lists = true;
            }
        } else {
            // The journal will be applied to the stored index.
            if self.index.is_changed {
                keeping::ensure_space(disk, &[(Root::Own, self.weight)])?;
                self.index.store(disk)?;
            }
        }
        let mut listing = Vec::new();
        if lists {
            self.index.list(false, &mut |batch| {
                listing.push(batch);
                Ok(())
            })?;
        }
        Ok((lists, listing))
    }

    pub(crate) fn expect(&self, disk: &Disk, sizes: &[u64]) -> Result<(), Error> {
        let sizes = sizes.iter().take(self.growth.len()).enumerate();
        let needs = sizes.map(|(root, size)| (Root::Data(root), size.saturating_sub(self.index.stored_bytes(root))));
        keeping::ensure_space(disk, &needs.collect::<Vec<_>>())
    }

    pub(crate) fn take(&mut self, disk: &Disk, batch: &Batch) -> Result<(), Error> {
        if self.writer.is_none() && self.sources.is_none() {
            self.sources = Some(Sources::new(&self.index));
        }
        if self.writer.is_none() {
            keeping::ensure_space(disk, &[(Root::Own, batch.bytes.len() as u64)])?;
        }
        for operation in &batch.operations {
            self.index.validate(operation, self.growth.len())?;
            self.weight += operation.weight();
            if self.weight > 2 * INDEX_WEIGHT_MAX {
                return Err(too_large());
            }
            match operation {
                Operation::Blocks(key, blocks) => {
                    blocks.iter().try_for_each(|block| self.take_block(disk, key, block, &batch.bytes))?;
                }
                Operation::Put(key, item, _) => {
                    self.try_item(disk, key, item)?;
                    let entry = if self.index.item(key).is_none() { ENTRY_DISK_BYTES } else { 0 };
                    self.apply(disk, operation, &[], entry + item.bytes() as u64)?;
                }
                Operation::Remove(key) => {
                    disk.at("remove", key.place(), |files| files.check_removable(key.place()))?;
                    self.apply(disk, operation, &[], 0)?;
                }
                // Ignore a truncation that has no effect. It would drop blocks from the journal that remain in the
                // index.
                Operation::Cut(key, size) if self.index.item(key).and_then(Item::size) <= Some(*size) => {}
                Operation::Cut(..) => self.apply(disk, operation, &[], 0)?,
            }
        }
        Ok(())
    }

    /// Checks in advance that an item can be stored, because a failure while applying the journal would leave neither
    /// generation intact.
    fn try_item(&mut self, disk: &Disk, key: &Key, item: &Item) -> Result<(), Error> {
        // The disk still contains what the journal will remove, so only the index knows which paths are new.
        let is_new = self.index.item(key).is_none() && !key.path.is_empty();
        if is_new {
            self.check_creatable(disk, key, item)?;
        }
        let Some(about) = expected_metadata(item) else { return Ok(()) };
        if !is_new {
            disk.at("store", key.place(), |files| files.check_allowed(key.place(), &about, &item.attributes))?;
        }
        let bits = about.stamp.size.bit_width();
        if !self.known_storable.insert((key.root, item.user, item.group, bits, item.attributes.clone())) {
            return Ok(());
        }
        disk.files.try_describe(Root::Data(key.root), &about, &item.attributes).map_err(|error| {
            let name = disk.name(key.place());
            Error::Unsound(format!("cannot store the owner, size or extended attributes of {name}: {error}"))
        })
    }

    /// Checks that an item may be created. A hard link requires the same permissions as the file that it links to.
    fn check_creatable(&self, disk: &Disk, key: &Key, item: &Item) -> Result<(), Error> {
        let file = match &item.shape {
            Shape::Link { first } => self.index.item(&Key { root: key.root, path: first.clone() }),
            _ => Some(item),
        };
        let Some(file) = file else { return Ok(()) };
        let Some(about) = expected_metadata(file) else { return Ok(()) };
        disk.at("make", key.place(), |files| files.check_creatable(key.place(), &about, &file.attributes))
    }

    /// Makes the journal replace a file instead of writing into it, because the file has hard links outside the data.
    fn unshare(&mut self, disk: &Disk, key: &Key) -> Result<(), Error> {
        let Some(entry) = self.index.entries.get(key).filter(|entry| entry.item.size().is_some()) else {
            return Ok(());
        };
        if !self.journal.renew(key) {
            return Ok(());
        }
        self.check_creatable(disk, key, &entry.item)?;
        let item = Box::new(entry.item.clone());
        let blocks: Vec<_> = entry.hashes.all().collect();
        self.growth[key.root] += self.journal.block_count(key) * BLOCK;
        self.journal.add(disk, &Operation::Put(key.clone(), item, ObservedStamp::default()), &[])?;
        for (number, hash) in blocks {
            if !self.journal.has_block(key, number) {
                disk.check_cancelled()?;
                self.take_block(disk, key, &Block::without_data(number, hash), &[])?;
            }
        }
        Ok(())
    }

    fn take_block(&mut self, disk: &Disk, key: &Key, block: &Block, bytes: &[u8]) -> Result<(), Error> {
        let damaged = || Error::protocol_violation("a damaged block");
        let bytes = block.within(bytes).ok_or_else(damaged)?;
        if block.is_borrowed() {
            // The contents are read later, unless the whole file turns out to have been renamed.
            if !self.sources.as_ref().is_some_and(|sources| sources.has(block.hash)) {
                return Err(Error::protocol_violation("a block without its contents"));
            }
        } else if !bytes.is_empty() && (hash(bytes) != block.hash || bytes.last() == Some(&0)) {
            return Err(damaged());
        }
        // An existing block may have ended in a hole, unless the file's next block also exists.
        let has = |number| self.index.entries.get(key).is_some_and(|entry| entry.hashes.get(number) != HOLE);
        let growth = if has(block.number) && has(block.number + 1) { 0 } else { bytes.len() as u64 };
        self.overwritten[key.root] += bytes.len() as u64 - growth;
        self.add_block(disk, key, block, bytes, growth)
    }

    fn add_block(&mut self, disk: &Disk, key: &Key, block: &Block, bytes: &[u8], growth: u64) -> Result<(), Error> {
        let operation = Operation::Blocks(key.clone(), vec![Block { offset: 0, length: bytes.len() as u32, ..*block }]);
        self.index.validate(&operation, self.growth.len())?;
        self.apply(disk, &operation, bytes, growth)
    }

    /// Copies the contents of borrowed blocks into the journal. Returns the files that are renamed instead, which need
    /// no copying.
    fn fill_journal(&mut self, disk: &Disk) -> Result<Vec<Rename>, Error> {
        let Some(sources) = self.sources.take() else { return Ok(Vec::new()) };
        let renames = sources.find_renames(disk, &self.index, self.journal.borrowing_files())?;
        let renamed = renames.iter().map(|rename| &rename.to).collect_set();
        for (key, blocks) in self.journal.borrowed_blocks(&renamed) {
            for block in blocks {
                disk.check_cancelled()?;
                let bytes = sources.read(disk, block.hash)?;
                keeping::ensure_space(disk, &[(Root::Own, bytes.len() as u64)])?;
                self.add_block(disk, &key, &block, &bytes, bytes.len() as u64)?;
            }
        }
        self.sources = Some(sources);
        Ok(renames)
    }

    fn apply(&mut self, disk: &Disk, operation: &Operation, bytes: &[u8], growth: u64) -> Result<(), Error> {
        let root = operation.key().root;
        self.index.apply(operation);
        let Some(writer) = &mut self.writer else {
            self.growth[root] += growth;
            return self.journal.add(disk, operation, bytes);
        };
        self.space_budget.take(disk, Root::Data(root), growth)?;
        writer.apply(disk, operation, bytes)
    }

    /// Does as much work as possible in advance, to shorten the time that the workload is stopped for a move.
    pub(crate) fn flush(&mut self, disk: &Disk) -> Result<(), Error> {
        if self.writer.is_some() {
            return self.finalize_first_copy(disk);
        }
        self.fill_journal(disk)?;
        self.journal.store.sync(disk)?;
        self.check_space(disk)?;
        let sources = self.sources.get_or_insert_with(|| Sources::new(&self.index));
        // Ignore errors, because earlier copies must never block a move.
        drop(takeover::complete(disk, sources, |_| true));
        Ok(())
    }

    fn finalize_first_copy(&mut self, disk: &Disk) -> Result<(), Error> {
        if let Some(writer) = &mut self.writer {
            writer.finalize(disk, &mut self.index, Some(i64::MAX))?;
        }
        disk.sync_all()
    }

    fn check_space(&self, disk: &Disk) -> Result<(), Error> {
        let mut needs = room::Needs::new();
        for (root, (growth, overwritten)) in self.growth.iter().zip(&self.overwritten).enumerate() {
            let is_copied = *overwritten > 0 && room::copies_on_write(disk, root)?;
            needs.push((Root::Data(root), if is_copied { growth + overwritten } else { *growth }));
        }
        needs.push((Root::Own, self.weight));
        keeping::ensure_space(disk, &needs)
    }

    /// Writes the journal, and reserves the disk space needed to apply it.
    fn prepare_journal(&mut self, disk: &Disk, fingerprint: Hash) -> Result<(), Error> {
        let walk = Walk::all(disk, Activity::Quiescent)?;
        if walk.fingerprint() != fingerprint {
            return Err(Error::Failed("another process is writing to the files".into()));
        }
        walk.shared().iter().try_for_each(|key| self.unshare(disk, key))?;
        drop(walk);
        let renames = self.fill_journal(disk)?;
        self.check_space(disk)?;
        journal::write(disk, mem::take(&mut self.journal), &renames)?;
        reserve(disk)?;
        // The target directory of each rename must still exist after a power failure.
        if renames.is_empty() { Ok(()) } else { disk.sync_all() }
    }

    /// Commits the copy as the standby's generation. `states` holds the current state and the state that records the
    /// copy.
    pub(crate) fn commit(
        &mut self,
        disk: &Disk,
        states: [State; 2],
        commit: &Commit,
        fingerprint: Hash,
        keeping: &Keeping,
    ) -> Result<State, Error> {
        let [old, mut state] = states;
        let roots = self.growth.len();
        if !self.index.is_complete(roots) || self.index.digests(roots) != commit.digests {
            return Err(Error::Failed("the copy differs from the owner's files".into()));
        }
        if self.writer.is_some() {
            self.finalize_first_copy(disk)?;
            self.check_space(disk)?;
            self.index.store(disk)?;
        } else if !self.journal.is_empty() || commit.finished.ends_move.is_some() {
            self.prepare_journal(disk, fingerprint)?;
            state.is_applying = true;
        }
        let succession = PendingCommit {
            keeping,
            old: &old,
            new: &state,
            old_totals: &self.old_totals,
            sources: self.sources.as_ref(),
            new_index: &self.index,
        };
        succession.keep_earlier_copies(disk)?;
        self.index = Index::default();
        self.sources = None;

        for root in 0..roots {
            if !roots::is_recorded(disk, &state.roots, root)? {
                return Err(roots::missing(&disk.files.roots()[root]));
            }
        }
        state.store(disk)?;
        if state.is_applying {
            journal::apply(disk, &mut state, true)?;
        }
        if state.is_damaged { Err(Error::Failed("the journal is damaged on disk".into())) } else { Ok(state) }
    }
}
