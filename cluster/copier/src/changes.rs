//! Buffers operations in an owner's spool or a standby's journal. Only the last change to each path and block is kept.

use std::collections::{BTreeMap, BTreeSet};

use crate::{
    error::Error,
    files::{File, Root},
    index::remove_tree,
    limits::BLOCK,
    operation::{Batch, Batches, Block, Item, Key, ObservedStamp, Operation, Shape, hash},
    room::SpaceBudget,
    stored::BLOCKS,
    work::Disk,
    write_behind::WriteBehind,
};

/// Stores block contents sequentially. The first `memory_max` bytes are kept in memory, and the rest in a file.
#[derive(Default)]
pub(crate) struct Store {
    memory: Vec<u8>,
    memory_max: u64,
    file: Option<Box<dyn File>>,
    space_budget: SpaceBudget,
    write_behind: WriteBehind,
    pub(crate) end: u64,
}

impl Store {
    pub(crate) fn with_memory(memory_max: u64) -> Self {
        Self { memory_max, ..Self::default() }
    }

    /// Stores a block and returns its offset. Reuses the space of the `earlier` block if the new one fits.
    fn keep(&mut self, disk: &Disk, bytes: &[u8], earlier: Option<Block>) -> Result<u64, Error> {
        let length = bytes.len() as u64;
        let offset = if let Some(earlier) = earlier.filter(|earlier| u64::from(earlier.length) >= length) {
            earlier.offset
        } else {
            if self.end + length > self.memory_max {
                self.end = self.end.max(self.memory_max);
                self.space_budget.take(disk, Root::Own, length)?;
            } else {
                // Reserve everything up front, because untouched pages are free and growing the buffer would copy it.
                self.memory.reserve_exact(self.memory_max as usize - self.memory.len());
                self.memory.resize((self.end + length) as usize, 0);
            }
            self.end += length;
            self.end - length
        };
        if let Some(at) = offset.checked_sub(self.memory_max) {
            let file = self.file(disk)?;
            disk.at("write", BLOCKS, |_| file.write_at(at, bytes))?;
            // Start writeback only for a journal, which has no memory buffer. A spool is never synced, and is written
            // while the workload is paused.
            if self.memory_max == 0
                && let Some(file) = &self.file
            {
                self.write_behind.note_written(&**file, bytes.len());
            }
        } else {
            self.memory[offset as usize..][..bytes.len()].copy_from_slice(bytes);
        }
        Ok(offset)
    }

    fn file(&mut self, disk: &Disk) -> Result<&dyn File, Error> {
        let file = self.file.take().map_or_else(|| disk.at("open", BLOCKS, |files| files.open_to_write(BLOCKS)), Ok)?;
        Ok(&**self.file.insert(file))
    }

    pub(crate) fn sync(&self, disk: &Disk) -> Result<(), Error> {
        self.file.as_ref().map_or(Ok(()), |file| disk.at("sync", BLOCKS, |_| file.sync_data()))
    }

    /// Loads the block contents for `operations`. Returns `None` if a block is corrupt.
    pub(crate) fn load(&mut self, disk: &Disk, mut operations: Vec<Operation>) -> Result<Option<Batch>, Error> {
        let mut bytes = Vec::new();
        for operation in &mut operations {
            let Operation::Blocks(_, blocks) = operation else { continue };
            for block in blocks.iter_mut().filter(|block| block.length > 0) {
                let start = bytes.len();
                if let Some(at) = block.offset.checked_sub(self.memory_max) {
                    bytes.resize(start + block.length as usize, 0);
                    let file = self.file(disk)?;
                    disk.at("read", BLOCKS, |_| file.read_at(at, &mut bytes[start..]))?;
                } else {
                    bytes.extend_from_slice(block.within(&self.memory).unwrap_or_default());
                }
                if hash(&bytes[start..]) != block.hash {
                    return Ok(None);
                }
                block.offset = start as u64;
            }
        }
        Ok(Some(Batch { operations, bytes }))
    }
}

#[derive(Default)]
struct Change {
    is_removed: bool,
    cut: Option<u64>,
    item: Option<Box<Item>>,
    blocks: BTreeMap<u64, Block>,
}

#[derive(Default)]
pub(crate) struct Changes {
    by_key: BTreeMap<Key, Change>,
    pub(crate) store: Store,
}

impl Changes {
    pub(crate) const fn new(store: Store) -> Self {
        Self { by_key: BTreeMap::new(), store }
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.by_key.is_empty()
    }

    /// Adds an operation. `bytes` holds the contents of its blocks.
    pub(crate) fn add(&mut self, disk: &Disk, operation: &Operation, bytes: &[u8]) -> Result<(), Error> {
        if let Operation::Remove(key) = operation {
            remove_tree(&mut self.by_key, key);
        }
        let change = self.by_key.entry(operation.key().clone()).or_default();
        match operation {
            Operation::Remove(_) => change.is_removed = true,
            Operation::Cut(_, size) => {
                change.cut = Some(change.cut.map_or(*size, |cut| cut.min(*size)));
                change.blocks.split_off(&(size / BLOCK));
                if let Some(item) = change.item.as_mut().filter(|item| item.size() > Some(*size)) {
                    item.shape = Shape::File { size: *size };
                }
            }
            Operation::Put(_, item, _) => change.item = Some(item.clone()),
            Operation::Blocks(_, blocks) => {
                for block in blocks {
                    let offset = match block.within(bytes).filter(|bytes| !bytes.is_empty()) {
                        Some(bytes) => self.store.keep(disk, bytes, change.blocks.get(&block.number).copied())?,
                        None => 0,
                    };
                    change.blocks.insert(block.number, Block { offset, ..*block });
                }
            }
        }
        Ok(())
    }

    /// Changes a file's pending update so that it removes and recreates the file.
    ///
    /// Returns `false` if the file has no pending change, or is already removed first. If it returns `true`, the caller
    /// must add all of the file's blocks.
    pub(crate) fn renew(&mut self, key: &Key) -> bool {
        self.by_key.get_mut(key).is_some_and(|change| !std::mem::replace(&mut change.is_removed, true))
    }

    /// Returns the files that could be the target of a rename: they borrow blocks, and their path is not removed or
    /// truncated first.
    pub(crate) fn borrowing_files(&self) -> Vec<Key> {
        let is_removed = |key: &Key| self.by_key.get(key).is_some_and(|change| change.is_removed);
        let mut files = Vec::new();
        for (key, change) in &self.by_key {
            if change.cut.is_none() && change.blocks.values().any(Block::is_borrowed) && !key.is_at_or_below(is_removed)
            {
                files.push(key.clone());
            }
        }
        files
    }

    /// Returns the blocks that still have to be read from the standby's files, skipping the files in `except`.
    pub(crate) fn borrowed_blocks(&self, except: &BTreeSet<&Key>) -> Vec<(Key, Vec<Block>)> {
        let mut borrowed = Vec::new();
        for (key, change) in self.by_key.iter().filter(|(key, _)| !except.contains(key)) {
            let blocks: Vec<Block> = change.blocks.values().copied().filter(Block::is_borrowed).collect();
            if !blocks.is_empty() {
                borrowed.push((key.clone(), blocks));
            }
        }
        borrowed
    }

    pub(crate) fn block_count(&self, key: &Key) -> u64 {
        self.by_key.get(key).map_or(0, |change| change.blocks.len() as u64)
    }

    pub(crate) fn has_block(&self, key: &Key, number: u64) -> bool {
        self.by_key.get(key).is_some_and(|change| change.blocks.contains_key(&number))
    }

    /// Drains the operations, leaving their blocks in the store.
    ///
    /// Replaying the operations after a crash is idempotent, because each path occurs once, and anything that is
    /// truncated or removed is then rewritten completely.
    pub(crate) fn take(&mut self) -> Vec<Batch> {
        let mut batches = Batches::default();
        for (key, change) in std::mem::take(&mut self.by_key) {
            match change.cut {
                _ if change.is_removed => batches.push(Operation::Remove(key.clone())),
                Some(size) => batches.push(Operation::Cut(key.clone(), size)),
                None => {}
            }
            if let Some(item) = change.item {
                batches.push(Operation::Put(key.clone(), item, ObservedStamp::default()));
            }
            for block in change.blocks.into_values() {
                batches.push_block(&key, block, &[]);
            }
        }
        batches.finish()
    }
}
