//! The operations that transform one state of the files into another. They are used on the wire, in the stored index
//! and in the journal.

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

/// The hash that represents a block of zeros.
pub(crate) const HOLE: Hash = [0; 16];
/// The hash of a partly truncated block. It matches no real hash, so the block is sent again.
pub(crate) const UNKNOWN: Hash = [0xff; 16];

pub(crate) fn shortened(hash: blake3::Hash) -> Hash {
    std::array::from_fn(|at| hash.as_bytes()[at])
}

pub(crate) fn hash(bytes: &[u8]) -> Hash {
    shortened(blake3::hash(bytes))
}

/// Strips a block's trailing zeros. Blocks are hashed and sent this way, so extending a file with zeros does not change
/// its hashes.
pub(crate) fn trimmed(mut bytes: &[u8]) -> &[u8] {
    while let Some(rest) = bytes.strip_suffix(&[0; 64]) {
        bytes = rest;
    }
    &bytes[..bytes.iter().rposition(|byte| *byte != 0).map_or(0, |last| last + 1)]
}

/// A path in the data. A directory sorts before its contents.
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

    /// Whether this path or any of its ancestors matches `condition`.
    pub(crate) fn is_at_or_below(&self, condition: impl Fn(&Self) -> bool) -> bool {
        std::iter::successors(Some(self.clone()), Self::parent).any(|key| condition(&key))
    }

    /// The range of keys that covers all descendants of a directory.
    pub(crate) fn below(&self) -> Range<Self> {
        if self.path.is_empty() {
            return self.with(&[0])..Self::top(self.root + 1);
        }
        self.child(b"")..self.with(&[&self.path[..], &[b'/' + 1]].concat())
    }
}

/// Whether a path stays within its root.
pub(crate) fn is_contained(path: &[u8]) -> bool {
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
    /// An additional hard link to the file whose first path is `first`.
    Link {
        first: Vec<u8>,
    },
}

impl Shape {
    /// Whether an entry can change from one shape to the other in place, without being removed.
    pub(crate) fn is_compatible_with(&self, other: &Self) -> bool {
        matches!((self, other), (Self::File { .. }, Self::File { .. })) || self == other
    }
}

/// Everything that a copy preserves about an entry, except for a file's blocks.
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
    /// Creates a hard link, which has no metadata of its own because it shares the metadata of `first`.
    pub(crate) const fn link(first: Vec<u8>) -> Self {
        Self { shape: Shape::Link { first }, mode: 0, user: 0, group: 0, modified: 0, attributes: Vec::new() }
    }

    /// The size of a regular file. `None` for other entries, including additional hard links.
    pub(crate) const fn size(&self) -> Option<u64> {
        if let Shape::File { size } = self.shape { Some(size) } else { None }
    }

    fn attribute_bytes(&self) -> usize {
        self.attributes.iter().map(|(name, value)| name.len() + value.len() + size_of::<[Vec<u8>; 2]>()).sum()
    }

    /// The total size of the variable-length fields.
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
            Shape::Link { first } => !first.is_empty() && is_contained(first),
        };
        is_shape_valid
            && self.mode <= 0o7777
            // `chown` interprets the maximum ID as "do not change".
            && self.user.max(self.group) < u32::MAX
            && self.attribute_bytes() <= ATTRIBUTES_BYTES_MAX
            && self.attributes.iter().all(|(name, _)| is_text(name, NAME_BYTES_MAX))
    }
}

/// The stamp that a local file had when it was read. It is meaningless on other hosts.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename = "Seen")]
pub(crate) struct ObservedStamp {
    pub(crate) stamp: Stamp,
    /// The time until which an unchanged stamp proves that the file is unchanged.
    pub(crate) until: Option<i64>,
}

impl ObservedStamp {
    pub(crate) fn proves_unchanged(&self, stamp: Stamp, now: i64) -> bool {
        self.stamp == stamp && self.until.is_some_and(|until| now < until)
    }
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Block {
    pub(crate) number: u64,
    pub(crate) hash: Hash,
    /// The offset of the block's contents in the batch or journal.
    pub(crate) offset: u64,
    /// Zero if the block is a hole, or if the standby's generation already has a block with this hash.
    pub(crate) length: u32,
}

impl Block {
    pub(crate) const fn without_data(number: u64, hash: Hash) -> Self {
        Self { number, hash, offset: 0, length: 0 }
    }

    /// Whether the block refers to contents that the standby already has elsewhere.
    pub(crate) fn is_borrowed(&self) -> bool {
        self.length == 0 && self.hash != HOLE
    }

    pub(crate) fn within<'a>(&self, bytes: &'a [u8]) -> Option<&'a [u8]> {
        bytes.get(usize::try_from(self.offset).ok()?..)?.get(..self.length as usize)
    }
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) enum Operation {
    /// Removes a path recursively, if it exists.
    Remove(Key),
    /// Truncates a file, if it exists and is longer than this size.
    Cut(Key, u64),
    /// Creates an entry, or updates an entry of a compatible shape. It never truncates a file.
    Put(Key, Box<Item>, ObservedStamp),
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

    /// Whether the operation stays within its root and within the limits for a file.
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
        is_bounded && is_contained(&self.key().path)
    }

    /// The approximate memory that the operation adds to an index.
    pub(crate) fn weight(&self) -> u64 {
        match self {
            Self::Remove(key) | Self::Cut(key, _) => ENTRY_WEIGHT + key.path.len() as u64,
            Self::Put(key, item, _) => ENTRY_WEIGHT + (key.path.len() + item.bytes()) as u64,
            Self::Blocks(_, blocks) => BLOCK_WEIGHT * blocks.len() as u64,
        }
    }
}

/// A rename within one root, recorded in a journal. Renames are never sent, because the standby detects them itself.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Rename {
    pub(crate) to: Key,
    #[serde(with = "serde_bytes")]
    pub(crate) from: Vec<u8>,
}

/// Operations that fit into one frame, with the contents of their blocks.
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
    /// Upper bounds on the size of the open batch's encoded operations and of its blocks.
    head: usize,
    body: usize,
}

impl Batches {
    /// The maximum encoded size of the numeric fields of an operation and of a block.
    const OPERATION_BYTES: usize = 128;
    const BLOCK_BYTES: usize = 40;

    pub(crate) fn push(&mut self, operation: Operation) {
        self.close_if_full();
        let item = if let Operation::Put(_, item, _) = &operation { item.bytes() } else { 0 };
        self.head += Self::OPERATION_BYTES + operation.key().path.len() + item;
        self.open.operations.push(operation);
    }

    /// Adds a block. If `bytes` is empty, its offset and length are left unchanged, so it can point into a journal.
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
