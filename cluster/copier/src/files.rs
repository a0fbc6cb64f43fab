//! The port to the files of one workload on one host. Every call blocks, so it is made through `Threads`.

use std::{fmt, io};

use serde::{Deserialize, Serialize};

/// How the names of the vault's packs begin, in [`Root::Own`].
#[doc(hidden)]
pub const PACK_PREFIX: &str = "earlier-blocks-";

/// A tree of files. No path leaves it: no symbolic link is followed, and no mount is crossed.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Root {
    /// The data with this index in [`Files::roots`]. It is a directory or a single file.
    Data(usize),
    /// The copier's own directory for this workload, which always exists.
    Own,
}

/// A root and a path in it. The path's names are joined by `/`, and the root itself has the empty path.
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
    /// Something else is mounted there.
    Mount,
}

/// What changes when a file does. Times are nanoseconds since 1970.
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
    /// When the inode was created, or 0 if that is unknown. It distinguishes inodes that have had the same number.
    pub born: i64,
    /// The permission bits.
    pub mode: u32,
    pub user: u32,
    pub group: u32,
    pub links: u32,
}

/// Extended attributes, sorted by name.
pub type Attributes = Vec<(Vec<u8>, Vec<u8>)>;

/// What can be made.
#[derive(Clone, Copy, Debug)]
pub enum New<'a> {
    Directory,
    Fifo,
    Symlink {
        target: &'a [u8],
    },
    /// Another name for a file in the same root.
    HardLink {
        existing: &'a [u8],
    },
}

/// The space of a file system, in bytes.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Space {
    /// Equal for roots on the same file system.
    pub device: u64,
    pub free: u64,
    pub total: u64,
    /// Whether overwriting takes new room, while the old may stay in use.
    pub copies_on_write: bool,
}

/// Nothing that is written survives a power cut until [`Files::sync`], or for a file's content [`File::sync_data`].
pub trait Files: Send + Sync + fmt::Debug + 'static {
    /// The names of the data, which are the same on every host.
    fn roots(&self) -> &[String];

    /// The time that a file would be stamped with now.
    fn now(&self) -> i64;

    /// The metadata of a place, or `None` if nothing exists there.
    fn about(&self, place: Place<'_>) -> io::Result<Option<About>>;

    /// What a directory holds, in any order. Entries that vanish meanwhile are left out.
    fn list(&self, place: Place<'_>) -> io::Result<Vec<(Vec<u8>, About)>>;

    fn link_target(&self, place: Place<'_>) -> io::Result<Vec<u8>>;

    fn attributes(&self, place: Place<'_>) -> io::Result<Attributes>;

    /// Opens a regular file for reading, without changing its time of access. It fails for any other kind.
    fn open(&self, place: Place<'_>) -> io::Result<Box<dyn File>>;

    /// Opens a regular file for reading and writing, and creates it for its owner alone if it is missing.
    fn open_to_write(&self, place: Place<'_>) -> io::Result<Box<dyn File>>;

    fn make(&self, place: Place<'_>, new: New<'_>) -> io::Result<()>;

    /// Removes a name or an empty directory.
    fn remove(&self, place: Place<'_>) -> io::Result<()>;

    /// Replaces `to` in one step.
    fn rename(&self, root: Root, from: &[u8], to: &[u8]) -> io::Result<()>;

    /// Sets the owner, the mode and the time of modification, and replaces the attributes.
    fn describe(&self, place: Place<'_>, about: &About, attributes: &Attributes) -> io::Result<()>;

    /// Fails if a root's file system cannot hold a file with this size, owner and attributes. It changes nothing there.
    fn try_describe(&self, _root: Root, _about: &About, _attributes: &Attributes) -> io::Result<()> {
        Ok(())
    }

    /// Fails if the host does not allow this owner, mode or attributes in this place. It changes nothing.
    #[doc(hidden)]
    fn check_allowed(&self, _place: Place<'_>, _about: &About, _attributes: &Attributes) -> io::Result<()> {
        Ok(())
    }

    /// The same for a file that is to be made anew, whatever has its name now.
    #[doc(hidden)]
    fn check_creatable(&self, _place: Place<'_>, _about: &About, _attributes: &Attributes) -> io::Result<()> {
        Ok(())
    }

    /// Fails if the host does not allow the removal of this place with all that it holds. It changes nothing.
    #[doc(hidden)]
    fn check_removable(&self, _place: Place<'_>) -> io::Result<()> {
        Ok(())
    }

    /// Puts the names in a directory on the disk.
    fn sync_directory(&self, place: Place<'_>) -> io::Result<()>;

    /// Puts everything in a root on the disk. It may wait for all that other programs have written to its file system.
    fn sync(&self, root: Root) -> io::Result<()>;

    fn space(&self, root: Root) -> io::Result<Space>;

    /// Chooses the disk for about this many bytes of new packs, which [`Self::space`] then reports for [`Root::Own`].
    /// Returns the directory if it is not the copier's own. The packs keep their places either way.
    #[doc(hidden)]
    fn place_packs(&self, _bytes: u64) -> io::Result<Option<String>> {
        Ok(None)
    }
}

/// An open regular file.
pub trait File: Send + Sync {
    fn about(&self) -> io::Result<About>;

    /// Fills the buffer, unless the file ends before. Returns how much it has read.
    fn read_at(&self, offset: u64, buffer: &mut [u8]) -> io::Result<usize>;

    /// Where the first data from this offset on is; nothing if only a hole follows.
    fn next_data(&self, offset: u64) -> io::Result<Option<u64>> {
        Ok(Some(offset))
    }

    fn write_at(&self, offset: u64, bytes: &[u8]) -> io::Result<()>;

    /// Turns a range into zeros, which take no room where the file system allows that.
    fn punch_hole(&self, offset: u64, length: u64) -> io::Result<()>;

    /// Gives a range its room on the disk, and lengthens the file if that ends before. No byte changes.
    fn allocate(&self, offset: u64, length: u64) -> io::Result<()> {
        let mut bytes = vec![0; length as usize];
        self.read_at(offset, &mut bytes)?;
        self.write_at(offset, &bytes)
    }

    fn set_size(&self, size: u64) -> io::Result<()>;

    /// Has the disk begin to write what has changed. It promises nothing, and the next sync reports its failures.
    #[doc(hidden)]
    fn begin_write_back(&self) {}

    /// `fdatasync`. Afterwards the next store through `mmap` changes the file's stamp.
    fn sync_data(&self) -> io::Result<()>;
}
