//! The file operations of a simulated program. Some files change constantly. Three files in each directory are idle
//! between writes, so that the copier comes to trust their timestamps, and are then written in ways that timestamps
//! miss.

use std::{collections::BTreeMap, io, sync::Arc, time::Duration};

use postroad_copier::files::Kind;
use rand::{RngExt as _, rngs::StdRng};
use tokio::time::Instant;

use super::{
    content::{Content, PAGE},
    disk::{Disk, Id},
};

/// Where the copier's second block of a file begins.
const BLOCK: u64 = 64 << 10;

/// Names that are repeatedly created and removed, as any file type.
const NAMES: [&[u8]; 8] = [b"a", b"b", b"\xff\n c", b"d", b"d/a", b"d/e", b"e", b"e/a"];

/// The maximum duration of an asynchronous write that the design allows for.
const ASYNCHRONOUS_MS: u64 = 2_000;

/// A root with this suffix is a single file.
const FILE_SUFFIX: &str = ".db";

#[derive(Debug)]
pub(super) struct Program {
    roots: Vec<String>,
    writes: Vec<Write>,
}

/// A write that has updated its file's timestamp but not its contents yet.
#[derive(Debug)]
struct Write {
    root: usize,
    file: Id,
    _opened: Arc<()>,
    offset: u64,
    bytes: [u8; 8],
    due: Instant,
    /// Whether the write is asynchronous. A freeze does not wait for such writes.
    is_asynchronous: bool,
}

/// A change that a test tells the program to make in its first root.
#[derive(Clone, Copy, Debug)]
pub enum Edit {
    Directory(&'static str),
    /// Writes incompressible bytes, and creates the file if it is missing.
    Write {
        path: &'static str,
        offset: u64,
        length: usize,
    },
    Resize {
        path: &'static str,
        size: u64,
    },
    Rename {
        from: &'static str,
        to: &'static str,
    },
    Remove(&'static str),
    /// `rm -rf *`, which no host can tell from the program's own deletions.
    RemoveAll,
}

impl Edit {
    pub(super) fn apply(self, disk: &mut Disk, root: &str, rng: &mut StdRng) -> io::Result<()> {
        match self {
            Self::Directory(path) => _ = disk.create(root, path.as_bytes(), Kind::Directory, b"")?,
            Self::Write { path, offset, length } => {
                let path = path.as_bytes();
                let file = disk.find(root, path).or_else(|_| disk.create(root, path, Kind::File, b""))?;
                let mut bytes = vec![0_u8; length];
                rng.fill(&mut bytes[..]);
                disk.modify(file).content.write(offset, &bytes);
            }
            Self::Resize { path, size } => {
                let file = disk.find(root, path.as_bytes())?;
                disk.resize(file, size);
            }
            Self::Rename { from, to } => disk.rename(root, from.as_bytes(), to.as_bytes())?,
            Self::Remove(path) => disk.remove(root, path.as_bytes())?,
            Self::RemoveAll => {
                disk.empty(root);
                disk.sync(root);
            }
        }
        Ok(())
    }
}

/// Creates the program's initial files.
pub(super) fn install(disk: &mut Disk, roots: &[String], rng: &mut StdRng) -> io::Result<()> {
    for (index, root) in roots.iter().enumerate() {
        if root.ends_with(FILE_SUFFIX) {
            let file = disk.create(root, b"", Kind::File, b"")?;
            disk.modify(file).content.write(0, &rng.random::<[u8; 32]>());
        } else {
            disk.create(root, b"", Kind::Directory, b"")?;
            disk.create(root, b"d", Kind::Directory, b"")?;
            disk.create(root, b"socket", Kind::Socket, b"")?;
            for name in ["a", "d/a", "log", "pages", "mapped", "long", "direct"] {
                let file = disk.create(root, name.as_bytes(), Kind::File, b"")?;
                disk.modify(file).content.write(0, &rng.random::<[u8; 32]>());
                if (index, name) == (0, "pages") {
                    disk.modify(file).content.write(BLOCK, &rng.random::<[u8; 32]>());
                }
            }
        }
        disk.sync(root);
    }
    Ok(())
}

impl Program {
    pub(super) fn new(roots: &[String]) -> Self {
        Self { roots: roots.to_vec(), writes: Vec::new() }
    }

    /// Performs one system call or memory write. Many fail because a name is missing or has a different type.
    pub(super) fn step(&self, disk: &mut Disk, rng: &mut StdRng) -> io::Result<()> {
        let root = &self.roots[rng.random_range(0..self.roots.len())];
        let [name, other] = [(); 2].map(|()| NAMES[rng.random_range(0..NAMES.len())]);
        let bytes = rng.random::<[u8; 8]>();
        if root.ends_with(FILE_SUFFIX) {
            let file = disk.find(root, b"")?;
            disk.modify(file).content.write(rng.random_range(0..64), &bytes);
            return Ok(());
        }
        // The program does not recreate its files in a directory that was emptied.
        disk.find(root, b"log")?;
        match rng.random_range(0..20) {
            0..4 => {
                let log = disk.find(root, b"log")?;
                let content = &mut disk.modify(log).content;
                content.resize(if content.size > 500 { 0 } else { content.size });
                content.write(content.size, &bytes);
            }
            4 | 5 => {
                let pages = disk.find(root, b"pages")?;
                let content = &mut disk.modify(pages).content;
                // Rarely touch the full first block, because it is the most expensive to send over the simulated
                // network.
                let block = if content.size > BLOCK && rng.random_ratio(7, 8) { BLOCK } else { 0 };
                content.write(block + rng.random_range(0..24), &bytes);
            }
            6 | 7 => {
                let mapped = disk.find(root, b"mapped")?;
                let offset = rng.random_range(0..24);
                if disk.edit(mapped).writable.insert(offset / PAGE) {
                    disk.modify(mapped);
                }
                disk.edit(mapped).body.content.write(offset, &bytes);
            }
            8..11 => {
                let file = disk.find(root, name).or_else(|_| disk.create(root, name, Kind::File, b""))?;
                if disk.inode(file).kind == Kind::File {
                    let content = &mut disk.modify(file).content;
                    match rng.random_range(0..6) {
                        0 => content.resize(rng.random_range(0..40)),
                        1 => content.write(2 * BLOCK, &bytes),
                        2 => content.punch(0, PAGE),
                        _ => content.write(rng.random_range(0..24), &bytes),
                    }
                }
            }
            11 | 12 => disk.rename(root, name, other)?,
            13 | 14 => disk.remove(root, name)?,
            15 => disk.link(root, name, other)?,
            16 => _ = disk.create(root, name, Kind::Directory, b"")?,
            17 if rng.random_bool(0.3) => _ = disk.create(root, name, Kind::Fifo, b"")?,
            17 => _ = disk.create(root, name, Kind::Symlink, other)?,
            18 => {
                let id = disk.find(root, name)?;
                let has_attribute = matches!(disk.inode(id).kind, Kind::File | Kind::Directory) && rng.random_bool(0.5);
                let details = disk.change(id);
                details.mode = rng.random_range(0..0o1000);
                details.user = rng.random_range(0..3);
                details.attributes = has_attribute.then(|| (b"user.a".to_vec(), bytes.to_vec())).into_iter().collect();
            }
            _ => {
                let log = disk.find(root, b"log")?;
                disk.edit(log).sync_data();
            }
        }
        Ok(())
    }

    /// Occasionally starts a slow write. Returns whether it did.
    pub(super) fn begin_write(&mut self, disk: &mut Disk, rng: &mut StdRng) -> bool {
        let root = rng.random_range(0..self.roots.len());
        let is_asynchronous = rng.random_bool(0.5);
        let Ok(file) = disk.find(&self.roots[root], if is_asynchronous { b"direct" } else { b"long" }) else {
            return false;
        };
        if rng.random_ratio(4, 5) || self.writes.iter().any(|write| write.file == file) {
            return false;
        }
        disk.modify(file);
        let takes = Duration::from_millis(rng.random_range(1..=if is_asynchronous { ASYNCHRONOUS_MS } else { 9_000 }));
        self.writes.push(Write {
            root,
            file,
            _opened: Arc::clone(&disk.inode(file).opened),
            offset: rng.random_range(0..24),
            bytes: rng.random(),
            due: Instant::now() + takes,
            is_asynchronous,
        });
        true
    }

    /// Completes one write that `is_due` selects, based on its due time and whether it is asynchronous.
    pub(super) fn land(&mut self, disk: &mut Disk, is_due: impl Fn(Instant, bool) -> bool) -> bool {
        let Some(index) = self.writes.iter().position(|write| is_due(write.due, write.is_asynchronous)) else {
            return false;
        };
        let write = self.writes.remove(index);
        disk.edit(write.file).body.content.write(write.offset, &write.bytes);
        true
    }

    /// Returns the contents that the files will have after their in-flight asynchronous writes.
    pub(super) fn in_flight_contents(&self, disk: &Disk) -> BTreeMap<(usize, Vec<u8>), Content> {
        let landed = |write: &Write| {
            let mut content = disk.inode(write.file).body.content.clone();
            content.write(write.offset, &write.bytes);
            ((write.root, b"direct".to_vec()), content)
        };
        self.writes.iter().filter(|write| write.is_asynchronous).map(landed).collect()
    }
}
