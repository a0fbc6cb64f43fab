//! The port for accessing one workload's files on one host. Every call blocks, so it must run through `Threads`.

use std::{fmt, io};

use serde::{Deserialize, Serialize};

/// The file name prefix of the vault's packs in [`Root::Own`].
#[doc(hidden)]
pub const PACK_PREFIX: &str = "earlier-blocks-";

/// A file tree. Paths cannot escape it, because symbolic links are not followed and mount points are not crossed.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Root {
    /// The data with this index in [`Files::roots`]. It is a directory or a single file.
    Data(usize),
    /// The copier's own directory for this workload, which always exists.
    Own,
}

/// A root and a path within it. Path components are separated by `/`, and the empty path is the root itself.
#[derive(Clone, Copy, Debug)]
pub struct Place<'a> {
    pub root: Root,
    pub path: &'a [u8],
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Kind {
    Directory,
    File,
    Symlink,
    Fifo,
    Socket,
    Device,
    /// A mount point.
    Mount,
}

/// The metadata that changes whenever a file changes. Times are in nanoseconds since the Unix epoch.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Stamp {
    pub inode: u64,
    pub size: u64,
    pub modified: i64,
    pub changed: i64,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct About {
    pub kind: Kind,
    pub stamp: Stamp,
    /// When the inode was created, or 0 if unknown. This detects the reuse of an inode number.
    pub born: i64,
    /// The permission bits.
    pub mode: u32,
    pub user: u32,
    pub group: u32,
    pub links: u32,
}

/// Extended attributes, sorted by name.
pub type Attributes = Vec<(Vec<u8>, Vec<u8>)>;

/// The kinds of entry that [`Files::make`] can create.
#[derive(Clone, Copy, Debug)]
pub enum New<'a> {
    Directory,
    Fifo,
    Symlink {
        target: &'a [u8],
    },
    /// A hard link to a file in the same root.
    HardLink {
        existing: &'a [u8],
    },
}

/// The capacity and free space of a file system, in bytes.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Space {
    /// Equal for roots on the same file system.
    pub device: u64,
    pub free: u64,
    pub total: u64,
    /// Whether overwriting allocates new space while the old space may remain in use.
    pub copies_on_write: bool,
}

/// A workload's files. Writes are not durable until [`Files::sync`] returns, or [`File::sync_data`] for a file's
/// contents.
pub trait Files: Send + Sync + fmt::Debug + 'static {
    /// The names of the data roots, which are the same on every host.
    fn roots(&self) -> &[String];

    /// The path of [`Root::Own`], for error messages.
    #[doc(hidden)]
    fn own_path(&self) -> Option<String> {
        None
    }

    /// The path of a data root on this host, for error messages.
    #[doc(hidden)]
    fn root_path(&self, _root: usize) -> Option<String> {
        None
    }

    /// The timestamp that a file modified now would get.
    fn now(&self) -> i64;

    /// The metadata of a place, or `None` if nothing exists there.
    fn about(&self, place: Place<'_>) -> io::Result<Option<About>>;

    /// Lists a directory in any order. Entries that disappear during the call are omitted.
    fn list(&self, place: Place<'_>) -> io::Result<Vec<(Vec<u8>, About)>>;

    fn link_target(&self, place: Place<'_>) -> io::Result<Vec<u8>>;

    fn attributes(&self, place: Place<'_>) -> io::Result<Attributes>;

    /// Opens a regular file for reading without updating its access time. Fails for any other file type.
    fn open(&self, place: Place<'_>) -> io::Result<Box<dyn File>>;

    /// Opens a regular file for reading and writing. A missing file is created with access for its owner only.
    fn open_to_write(&self, place: Place<'_>) -> io::Result<Box<dyn File>>;

    fn make(&self, place: Place<'_>, new: New<'_>) -> io::Result<()>;

    /// Unlinks a file or removes an empty directory.
    fn remove(&self, place: Place<'_>) -> io::Result<()>;

    /// Renames `from`, replacing `to` atomically.
    fn rename(&self, root: Root, from: &[u8], to: &[u8]) -> io::Result<()>;

    /// Sets the owner, mode and modification time, and replaces the extended attributes.
    fn describe(&self, place: Place<'_>, about: &About, attributes: &Attributes) -> io::Result<()>;

    /// Fails if the root's file system cannot store a file with this size, owner and attributes. Does not modify the
    /// root.
    fn try_describe(&self, _root: Root, _about: &About, _attributes: &Attributes) -> io::Result<()> {
        Ok(())
    }

    /// Fails if the host does not allow this owner, mode or attributes in this place. It changes nothing.
    #[doc(hidden)]
    fn check_allowed(&self, _place: Place<'_>, _about: &About, _attributes: &Attributes) -> io::Result<()> {
        Ok(())
    }

    /// Like [`Self::check_allowed`], but for a newly created file, regardless of what is currently at that path.
    #[doc(hidden)]
    fn check_creatable(&self, _place: Place<'_>, _about: &About, _attributes: &Attributes) -> io::Result<()> {
        Ok(())
    }

    /// Fails if the host does not allow this place to be removed recursively. It changes nothing.
    #[doc(hidden)]
    fn check_removable(&self, _place: Place<'_>) -> io::Result<()> {
        Ok(())
    }

    /// Syncs a directory's entries to disk.
    fn sync_directory(&self, place: Place<'_>) -> io::Result<()>;

    /// Syncs everything in a root to disk. This may also wait for other programs' writes to the same file system.
    fn sync(&self, root: Root) -> io::Result<()>;

    fn space(&self, root: Root) -> io::Result<Space>;

    /// Chooses the disk for approximately this many bytes of new packs. [`Self::space`] then reports that disk for
    /// [`Root::Own`].
    ///
    /// Returns the chosen directory unless it is the copier's own. A pack's [`Place`] is the same in either case.
    #[doc(hidden)]
    fn place_packs(&self, _bytes: u64) -> io::Result<Option<String>> {
        Ok(None)
    }
}

/// An open regular file.
pub trait File: Send + Sync {
    fn about(&self) -> io::Result<About>;

    /// Reads until the buffer is full or the file ends, and returns the number of bytes read.
    fn read_at(&self, offset: u64, buffer: &mut [u8]) -> io::Result<usize>;

    /// Returns the offset of the first data at or after `offset`, or `None` if the rest of the file is a hole.
    fn next_data(&self, offset: u64) -> io::Result<Option<u64>> {
        Ok(Some(offset))
    }

    fn write_at(&self, offset: u64, bytes: &[u8]) -> io::Result<()>;

    /// Zeroes a range, and deallocates it if the file system supports that.
    fn punch_hole(&self, offset: u64, length: u64) -> io::Result<()>;

    /// Allocates disk space for a range, extending the file if necessary. Existing contents do not change.
    fn allocate(&self, offset: u64, length: u64) -> io::Result<()> {
        let mut bytes = vec![0; length as usize];
        self.read_at(offset, &mut bytes)?;
        self.write_at(offset, &bytes)
    }

    fn set_size(&self, size: u64) -> io::Result<()>;

    /// Starts writing dirty pages to disk. This guarantees nothing, and any errors are reported by the next sync.
    #[doc(hidden)]
    fn begin_write_back(&self) {}

    /// `fdatasync`. Afterwards the next store through `mmap` changes the file's stamp.
    fn sync_data(&self) -> io::Result<()>;
}
