//! The steps that turn one state of the files into another. They are sent, and they make up the stored index and journal.

use std::{mem, ops::Range};

use serde::{Deserialize, Serialize};

use crate::{
    files::{Attributes, Place, Root, Stamp},
    limits::{
        ATTRIBUTES_BYTES_MAX, BATCH_BYTES, BATCH_HEAD_BYTES, BLOCK, BLOCK_WEIGHT, BODY_BYTES_MAX, ENTRY_WEIGHT,
        FILE_BYTES_MAX, NAME_BYTES_MAX, PATH_BYTES_MAX,
    },
};

pub(crate) type Hash = [u8; 16];

/// A block of zeros.
pub(crate) const HOLE: Hash = [0; 16];
/// A block of which a part was cut off. It equals no other, so it is sent again.
pub(crate) const UNKNOWN: Hash = [0xff; 16];

pub(crate) fn shortened(hash: blake3::Hash) -> Hash {
    std::array::from_fn(|at| hash.as_bytes()[at])
}

pub(crate) fn hash(bytes: &[u8]) -> Hash {
    shortened(blake3::hash(bytes))
}

/// A block is hashed and sent without the zeros at its end, so a file that grows by zeros keeps its hashes.
pub(crate) fn trimmed(mut bytes: &[u8]) -> &[u8] {
    while let Some(rest) = bytes.strip_suffix(&[0; 64]) {
        bytes = rest;
    }
    &bytes[..bytes.iter().rposition(|byte| *byte != 0).map_or(0, |last| last + 1)]
}

/// A name in the data. A directory sorts before what it holds.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub(crate) struct Key {
    pub(crate) root: usize,
    #[serde(with = "serde_bytes")]
    pub(crate) path: Vec<u8>,
}

impl Key {
    pub(crate) const fn top(root: usize) -> Self {
        Self { root, path: Vec::new() }
    }

    pub(crate) fn place(&self) -> Place<'_> {
        Place { root: Root::Data(self.root), path: &self.path }
    }

    /// Another path in the same root.
    pub(crate) fn with(&self, path: &[u8]) -> Self {
        Self { root: self.root, path: path.to_vec() }
    }

    pub(crate) fn child(&self, name: &[u8]) -> Self {
        let slash: &[u8] = if self.path.is_empty() { b"" } else { b"/" };
        Self { root: self.root, path: [&self.path, slash, name].concat() }
    }

    pub(crate) fn parent(&self) -> Option<Self> {
        let slash = self.path.iter().rposition(|byte| *byte == b'/');
        (!self.path.is_empty()).then(|| self.with(&self.path[..slash.unwrap_or(0)]))
    }

    /// Whether this name, or that of a directory above it, meets a condition.
    pub(crate) fn is_at_or_below(&self, condition: impl Fn(&Self) -> bool) -> bool {
        std::iter::successors(Some(self.clone()), Self::parent).any(|key| condition(&key))
    }

    /// All that a directory holds, at any depth.
    pub(crate) fn below(&self) -> Range<Self> {
        if self.path.is_empty() {
            return self.with(&[0])..Self::top(self.root + 1);
        }
        self.child(b"")..self.with(&[&self.path[..], &[b'/' + 1]].concat())
    }
}

/// Whether a path stays within its root.
pub(crate) fn is_plain(path: &[u8]) -> bool {
    let is_name = |name: &[u8]| !matches!(name, b"" | b"." | b"..") && name.len() <= NAME_BYTES_MAX;
    path.is_empty() || (path.len() <= PATH_BYTES_MAX && !path.contains(&0) && path.split(|b| *b == b'/').all(is_name))
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) enum Shape {
    Directory,
    File {
        size: u64,
    },
    Symlink {
        target: Vec<u8>,
    },
    Fifo,
    /// A further name of the file whose first name is this.
    Link {
        first: Vec<u8>,
    },
}

impl Shape {
    /// Whether one can become the other without being removed.
    pub(crate) fn is_like(&self, other: &Self) -> bool {
        matches!((self, other), (Self::File { .. }, Self::File { .. })) || self == other
    }
}

/// All that a copy keeps of a name, but for the blocks of a file.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Item {
    pub(crate) shape: Shape,
    pub(crate) mode: u32,
    pub(crate) user: u32,
    pub(crate) group: u32,
    pub(crate) modified: i64,
    pub(crate) attributes: Attributes,
}

impl Item {
    /// A link has no metadata but that of its first name.
    pub(crate) const fn link(first: Vec<u8>) -> Self {
        Self { shape: Shape::Link { first }, mode: 0, user: 0, group: 0, modified: 0, attributes: Vec::new() }
    }

    /// Nothing unless it is the first name of a regular file.
    pub(crate) const fn size(&self) -> Option<u64> {
        if let Shape::File { size } = self.shape { Some(size) } else { None }
    }

    fn attribute_bytes(&self) -> usize {
        self.attributes.iter().map(|(name, value)| name.len() + value.len() + size_of::<[Vec<u8>; 2]>()).sum()
    }

    /// The size of the parts whose length varies.
    pub(crate) fn bytes(&self) -> usize {
        match &self.shape {
            Shape::Symlink { target: path } | Shape::Link { first: path } => path.len() + self.attribute_bytes(),
            Shape::Directory | Shape::File { .. } | Shape::Fifo => self.attribute_bytes(),
        }
    }

    pub(crate) fn is_valid(&self) -> bool {
        let is_text = |text: &[u8], most| (1..=most).contains(&text.len()) && !text.contains(&0);
        let is_shape_valid = match &self.shape {
            Shape::Directory | Shape::Fifo => true,
            Shape::File { size } => *size <= FILE_BYTES_MAX,
            Shape::Symlink { target } => is_text(target, PATH_BYTES_MAX),
            Shape::Link { first } => !first.is_empty() && is_plain(first),
        };
        is_shape_valid
            && self.mode <= 0o7777
            // To `chown`, the highest number means no change.
            && self.user.max(self.group) < u32::MAX
            && self.attribute_bytes() <= ATTRIBUTES_BYTES_MAX
            && self.attributes.iter().all(|(name, _)| is_text(name, NAME_BYTES_MAX))
    }
}

/// The stamp that this host's file had when it was read. It means nothing to another host.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Seen {
    pub(crate) stamp: Stamp,
    /// Until when the same stamp proves that the file is the same.
    pub(crate) until: Option<i64>,
}

impl Seen {
    pub(crate) fn vouches_for(&self, stamp: Stamp, now: i64) -> bool {
        self.stamp == stamp && self.until.is_some_and(|until| now < until)
    }
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Block {
    pub(crate) number: u64,
    pub(crate) hash: Hash,
    /// Where its bytes are, in the batch or in the journal.
    pub(crate) offset: u64,
    /// It has none if it is a hole, or if the standby's generation has a block with this hash.
    pub(crate) length: u32,
}

impl Block {
    pub(crate) const fn bare(number: u64, hash: Hash) -> Self {
        Self { number, hash, offset: 0, length: 0 }
    }

    /// Whether it stands for bytes that the standby has elsewhere.
    pub(crate) fn is_borrowed(&self) -> bool {
        self.length == 0 && self.hash != HOLE
    }

    pub(crate) fn within<'a>(&self, bytes: &'a [u8]) -> Option<&'a [u8]> {
        bytes.get(usize::try_from(self.offset).ok()?..)?.get(..self.length as usize)
    }
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) enum Operation {
    /// Removes a name and all below it, if it is there.
    Remove(Key),
    /// Shortens a file, if it is there and longer.
    Cut(Key, u64),
    /// Makes a name, or changes one of a like shape. It never shortens a file.
    Put(Key, Box<Item>, Seen),
    Blocks(Key, Vec<Block>),
}

impl Operation {
    pub(crate) const fn key(&self) -> &Key {
        let (Self::Remove(key) | Self::Cut(key, _) | Self::Put(key, ..) | Self::Blocks(key, _)) = self;
        key
    }

    pub(crate) const fn key_mut(&mut self) -> &mut Key {
        let (Self::Remove(key) | Self::Cut(key, _) | Self::Put(key, ..) | Self::Blocks(key, _)) = self;
        key
    }

    /// Whether it stays within its root, and within the bounds of a file.
    pub(crate) fn is_valid(&self) -> bool {
        let fits = |block: &Block| block.number <= FILE_BYTES_MAX / BLOCK && u64::from(block.length) <= BLOCK;
        let is_bounded = match self {
            Self::Remove(_) | Self::Cut(..) => true,
            Self::Put(key, item, _) => {
                let can_be_root = matches!(item.shape, Shape::Directory | Shape::File { .. });
                item.is_valid() && (can_be_root || !key.path.is_empty())
            }
            Self::Blocks(_, blocks) => blocks.iter().all(fits),
        };
        is_bounded && is_plain(&self.key().path)
    }

    /// About how much memory it adds to an index.
    pub(crate) fn weight(&self) -> u64 {
        match self {
            Self::Remove(key) | Self::Cut(key, _) => ENTRY_WEIGHT + key.path.len() as u64,
            Self::Put(key, item, _) => ENTRY_WEIGHT + (key.path.len() + item.bytes()) as u64,
            Self::Blocks(_, blocks) => BLOCK_WEIGHT * blocks.len() as u64,
        }
    }
}

/// A file that a journal gives another name in the same root. Only the standby finds these, so none is sent.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Rename {
    pub(crate) to: Key,
    #[serde(with = "serde_bytes")]
    pub(crate) from: Vec<u8>,
}

/// Operations that fit into one frame, and the bytes of their blocks.
#[derive(Debug, Default)]
pub(crate) struct Batch {
    pub(crate) operations: Vec<Operation>,
    pub(crate) bytes: Vec<u8>,
}

/// Collects operations into batches.
#[derive(Default)]
pub(crate) struct Batches {
    pub(crate) full: Vec<Batch>,
    open: Batch,
    /// At least the size of the open batch's encoded operations, and of its blocks.
    head: usize,
    body: usize,
}

impl Batches {
    /// The most that the numbers of an operation and of a block take when they are encoded.
    const OPERATION_BYTES: usize = 128;
    const BLOCK_BYTES: usize = 40;

    pub(crate) fn push(&mut self, operation: Operation) {
        self.close_if_full();
        let item = if let Operation::Put(_, item, _) = &operation { item.bytes() } else { 0 };
        self.head += Self::OPERATION_BYTES + operation.key().path.len() + item;
        self.open.operations.push(operation);
    }

    /// Without bytes the block stays as it is, so it may point into a journal.
    pub(crate) fn push_block(&mut self, key: &Key, mut block: Block, bytes: &[u8]) {
        self.close_if_full();
        if !bytes.is_empty() {
            block.offset = self.open.bytes.len() as u64;
            block.length = bytes.len() as u32;
            if self.open.bytes.is_empty() {
                self.open.bytes.reserve_exact(BODY_BYTES_MAX);
            }
            self.open.bytes.extend_from_slice(bytes);
        }
        match self.open.operations.last_mut() {
            Some(Operation::Blocks(last, blocks)) if last == key => blocks.push(block),
            _ => self.push(Operation::Blocks(key.clone(), vec![block])),
        }
        self.head += Self::BLOCK_BYTES;
        self.body += block.length as usize;
    }

    fn close_if_full(&mut self) {
        if self.head >= BATCH_HEAD_BYTES || self.body >= BATCH_BYTES {
            self.full.push(mem::take(&mut self.open));
            self.head = 0;
            self.body = 0;
        }
    }

    pub(crate) fn finish(mut self) -> Vec<Batch> {
        if !self.open.operations.is_empty() {
            self.full.push(self.open);
        }
        self.full
    }
}
