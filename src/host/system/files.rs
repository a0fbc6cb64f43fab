//! The real file system port for a workload's data. Containers control the file names and can change them during a
//! read. The kernel therefore resolves every path within its root to an `O_PATH` descriptor, which does not open the
//! file, and all other operations go through that descriptor.

mod confined;
mod metadata;
mod open;
mod user;

use std::{
    ffi::OsStr,
    fs::{self, DirBuilder},
    io,
    os::{
        fd::OwnedFd,
        unix::{ffi::OsStrExt as _, fs::DirBuilderExt as _},
    },
    path::{Path, PathBuf},
};

use postroad_copier::{
    files::{About, Attributes, File, Files, Kind, New, Place, Root, Space},
    ports::{Pending, Threads},
};
use rustix::{
    fs::{self as unix, AtFlags, CWD, FileType, Mode, OFlags, RawDir, ResolveFlags},
    io::Errno,
    time::{ClockId, clock_gettime},
};

#[doc(hidden)]
pub use self::{confined::ConfinedFiles, user::FileUser};
use self::{
    metadata::{about, in_proc, nanoseconds, stat},
    open::OpenFile,
};

/// Runs work on tokio's blocking thread pool.
#[derive(Clone, Copy, Debug, Default)]
pub struct SystemThreads;

impl Threads for SystemThreads {
    fn run(&self, work: Box<dyn FnOnce() + Send>) -> Pending<()> {
        let running = tokio::task::spawn_blocking(work);
        // Work that panics leaves no result, which its caller reports.
        Box::pin(async move { drop(running.await) })
    }
}

/// A workload's files. No descriptors are kept open, so disks can be unmounted and a replaced root is noticed.
#[derive(Debug)]
pub struct SystemFiles {
    own: Option<PathBuf>,
    names: Vec<String>,
    /// The roots' paths, with symbolic links resolved, except for a final link that does not point to a directory.
    paths: Vec<PathBuf>,
}

impl SystemFiles {
    /// Creates the copier's own directory if it is missing. Symbolic links to a root are resolved once, here.
    pub fn new(own: Option<PathBuf>, roots: Vec<(String, PathBuf)>) -> io::Result<Self> {
        let own = own
            .map(|own| DirBuilder::new().recursive(true).mode(0o700).create(&own).and_then(|()| fs::canonicalize(own)));
        let paths = roots.iter().map(|(_, path)| resolved(path)).collect::<io::Result<_>>()?;
        Ok(Self { own: own.transpose()?, names: roots.into_iter().map(|(name, _)| name).collect(), paths })
    }

    fn path(&self, root: Root) -> io::Result<&Path> {
        let path = match root {
            Root::Data(root) => self.paths.get(root),
            Root::Own => self.own.as_ref(),
        };
        path.map(PathBuf::as_path).ok_or_else(|| io::Error::other("no such volume or directory"))
    }

    /// Returns an `O_PATH` descriptor for `place`, without following a symbolic link.
    fn find(&self, place: Place<'_>) -> io::Result<OwnedFd> {
        let root = find(self.path(place.root)?)?;
        if place.path.is_empty() {
            return Ok(root);
        }
        let within = ResolveFlags::BENEATH | ResolveFlags::NO_SYMLINKS | ResolveFlags::NO_XDEV;
        unix::openat2(root, place.path, LOOKUP_FLAGS, Mode::empty(), within).map_err(not_found_through_link)
    }

    /// Returns the parent directory of `place` and its file name.
    fn parent<'a>(&'a self, place: Place<'a>) -> io::Result<(OwnedFd, &'a OsStr)> {
        if place.path.is_empty() {
            let path = self.path(place.root)?;
            let (parent, name) = path.parent().zip(path.file_name()).ok_or(Errno::INVAL)?;
            return Ok((find(parent)?, name));
        }
        let slash = place.path.iter().rposition(|byte| *byte == b'/');
        let (path, name) = slash.map_or((&[][..], place.path), |at| (&place.path[..at], &place.path[at + 1..]));
        if matches!(name, b"" | b"." | b"..") || slash == Some(0) {
            return Err(Errno::INVAL.into());
        }
        Ok((self.find(Place { path, ..place })?, OsStr::from_bytes(name)))
    }

    /// Creates an unnamed temporary file on a root's file system. Returns `None` if the node may not write there.
    fn scratch(&self, root: Root) -> io::Result<Option<OwnedFd>> {
        let place = Place { root, path: b"" };
        let is_directory = self.about(place)?.is_some_and(|root| root.kind == Kind::Directory);
        let directory = if is_directory { self.find(place)? } else { self.parent(place)?.0 };
        let flags = OFlags::TMPFILE | OFlags::RDWR | OFlags::CLOEXEC;
        match unix::openat(directory, c".", flags, Mode::RUSR | Mode::WUSR) {
            Err(Errno::ACCESS) => Ok(None),
            scratch => Ok(Some(scratch?)),
        }
    }

    /// Runs an operation that modifies the entries of the parent directory of `place`.
    fn in_parent<T>(
        &self,
        place: Place<'_>,
        change: impl Fn(&OwnedFd, &OsStr) -> rustix::io::Result<T>,
    ) -> io::Result<T> {
        let (parent, name) = self.parent(place)?;
        // The copier must not change the permissions of a root's parent directory.
        if place.path.is_empty() { Ok(change(&parent, name)?) } else { with_rights(&parent, || change(&parent, name)) }
    }

    /// Opens a directory or a regular file, so that its file system can be synced.
    fn open_to_sync(&self, place: Place<'_>) -> io::Result<OwnedFd> {
        let found = self.find(place)?;
        expect(&found, &[Kind::Directory, Kind::File])?;
        Ok(reopen(&found, OFlags::RDONLY)?)
    }
}

const LOOKUP_FLAGS: OFlags = OFlags::PATH.union(OFlags::NOFOLLOW).union(OFlags::CLOEXEC);

/// The file system type that `statfs` reports for btrfs.
const BTRFS_MAGIC: u32 = 0x9123_683E;

fn find(path: &Path) -> io::Result<OwnedFd> {
    unix::openat2(CWD, path, LOOKUP_FLAGS, Mode::empty(), ResolveFlags::NO_SYMLINKS).map_err(not_found_through_link)
}

fn not_found_through_link(error: Errno) -> io::Error {
    match error {
        Errno::LOOP => Errno::NOTDIR.into(),
        Errno::NOSYS => io::Error::new(io::ErrorKind::Unsupported, "copies require Linux 5.6 or later"),
        other => other.into(),
    }
}

/// Resolves the symbolic links in a root's path. A directory is identified by its inode wherever a link points. A file
/// is not, so a link to a file is not followed.
fn resolved(path: &Path) -> io::Result<PathBuf> {
    if path.is_dir() {
        return fs::canonicalize(path);
    }
    match (path.parent(), path.file_name()) {
        (Some(parent), Some(name)) if path.is_absolute() => Ok(resolved(parent)?.join(name)),
        _ => Err(io::Error::new(io::ErrorKind::InvalidInput, format!("{} is not an absolute path", path.display()))),
    }
}

fn expect(found: &OwnedFd, kinds: &[Kind]) -> io::Result<()> {
    if kinds.contains(&about(&stat(found, c"")?).kind) {
        return Ok(());
    }
    Err(io::Error::new(io::ErrorKind::NotFound, "unexpected file type"))
}

/// Opens exactly the inode that was found, even if its name now refers to a different inode. Does not wait for a
/// process that holds a file lease (`F_SETLEASE`) on it.
fn reopen(found: &OwnedFd, flags: OFlags) -> rustix::io::Result<OwnedFd> {
    let open = |flags| unix::open(in_proc(found), flags | OFlags::CLOEXEC | OFlags::NONBLOCK, Mode::empty());
    // Only root and the file's owner may use `O_NOATIME`.
    open(flags | OFlags::NOATIME).or_else(|error| if error == Errno::PERM { open(flags) } else { Err(error) })
}

/// Runs `change`. If access is denied, grants the file's owner full permissions and retries. A non-root node needs this
/// for read-only entries in a copy. The mode is set again later.
fn with_rights<T>(found: &OwnedFd, change: impl Fn() -> rustix::io::Result<T>) -> io::Result<T> {
    match change() {
        Err(Errno::ACCESS) => {
            let mode = Mode::from_raw_mode(stat(found, c"")?.stx_mode.into());
            unix::chmod(in_proc(found), mode | Mode::RWXU).map_err(|_| Errno::ACCESS)?;
            Ok(change()?)
        }
        changed => Ok(changed?),
    }
}

impl Files for SystemFiles {
    fn roots(&self) -> &[String] {
        &self.names
    }

    fn own_path(&self) -> Option<String> {
        self.own.as_ref().map(|own| own.display().to_string())
    }

    fn root_path(&self, root: usize) -> Option<String> {
        self.paths.get(root).map(|path| path.display().to_string())
    }

    fn now(&self) -> i64 {
        let now = clock_gettime(ClockId::RealtimeCoarse);
        nanoseconds(now.tv_sec, now.tv_nsec)
    }

    fn about(&self, place: Place<'_>) -> io::Result<Option<About>> {
        match self.find(place) {
            Ok(found) => Ok(Some(about(&stat(&found, c"")?))),
            Err(error) if matches!(error.kind(), io::ErrorKind::NotFound | io::ErrorKind::NotADirectory) => Ok(None),
            Err(error) => Err(error),
        }
    }

    fn list(&self, place: Place<'_>) -> io::Result<Vec<(Vec<u8>, About)>> {
        let directory = reopen(&self.find(place)?, OFlags::RDONLY | OFlags::DIRECTORY)?;
        let parent = stat(&directory, c"")?;
        let mut buffer = Vec::with_capacity(32 << 10);
        let mut listed = Vec::new();
        let mut entries = RawDir::new(&directory, buffer.spare_capacity_mut());
        while let Some(entry) = entries.next() {
            let entry = entry?;
            let name = entry.file_name();
            if matches!(name.to_bytes(), b"." | b"..") {
                continue;
            }
            match stat(&directory, name) {
                Ok(child) => listed.push((name.to_bytes().to_vec(), metadata::about_child(&parent, &child))),
                Err(Errno::NOENT) => {}
                Err(error @ (Errno::UCLEAN | Errno::IO | Errno::BADMSG)) => {
                    return Err(io::Error::other(format!("its entry {name:?} is corrupt: {error}")));
                }
                Err(error) => return Err(error.into()),
            }
        }
        // An entry that is renamed during the listing may appear twice.
        listed.sort_unstable_by(|one, other| one.0.cmp(&other.0));
        listed.dedup_by(|one, other| one.0 == other.0);
        Ok(listed)
    }

    fn link_target(&self, place: Place<'_>) -> io::Result<Vec<u8>> {
        Ok(unix::readlinkat(self.find(place)?, c"", Vec::new())?.into_bytes())
    }

    fn attributes(&self, place: Place<'_>) -> io::Result<Attributes> {
        metadata::attributes(&self.find(place)?)
    }

    fn open(&self, place: Place<'_>) -> io::Result<Box<dyn File>> {
        let found = self.find(place)?;
        expect(&found, &[Kind::File])?;
        Ok(Box::new(OpenFile(reopen(&found, OFlags::RDONLY)?.into())))
    }

    fn open_to_write(&self, place: Place<'_>) -> io::Result<Box<dyn File>> {
        let flags = OFlags::RDWR | OFlags::CREATE | OFlags::EXCL | OFlags::CLOEXEC;
        let opened =
            match self.in_parent(place, |parent, name| unix::openat(parent, name, flags, Mode::RUSR | Mode::WUSR)) {
                Err(error) if error.kind() == io::ErrorKind::AlreadyExists => {
                    let found = self.find(place)?;
                    expect(&found, &[Kind::File])?;
                    with_rights(&found, || reopen(&found, OFlags::RDWR))?
                }
                created => created?,
            };
        Ok(Box::new(OpenFile(opened.into())))
    }

    fn make(&self, place: Place<'_>, new: New<'_>) -> io::Result<()> {
        match new {
            New::Directory => self.in_parent(place, |parent, name| unix::mkdirat(parent, name, Mode::RWXU)),
            New::Fifo => {
                self.in_parent(place, |parent, name| unix::mknodat(parent, name, FileType::Fifo, Mode::RUSR, 0))
            }
            New::Symlink { target } => self.in_parent(place, |parent, name| unix::symlinkat(target, parent, name)),
            New::HardLink { existing } => {
                let (from, first) = self.parent(Place { path: existing, ..place })?;
                self.in_parent(place, |parent, name| unix::linkat(&from, first, parent, name, AtFlags::empty()))
            }
        }
    }

    fn remove(&self, place: Place<'_>) -> io::Result<()> {
        self.in_parent(place, |parent, name| match unix::unlinkat(parent, name, AtFlags::empty()) {
            Err(Errno::ISDIR) => unix::unlinkat(parent, name, AtFlags::REMOVEDIR),
            removed => removed,
        })
    }

    fn rename(&self, root: Root, from: &[u8], to: &[u8]) -> io::Result<()> {
        let (old_parent, old_name) = self.parent(Place { root, path: from })?;
        self.in_parent(Place { root, path: to }, |parent, name| unix::renameat(&old_parent, old_name, parent, name))
    }

    fn describe(&self, place: Place<'_>, about: &About, attributes: &Attributes) -> io::Result<()> {
        metadata::describe(&self.find(place)?, about, attributes)
    }

    fn try_describe(&self, root: Root, about: &About, attributes: &Attributes) -> io::Result<()> {
        let Some(scratch) = self.scratch(root)? else { return Ok(()) };
        metadata::try_describe(&scratch, about, attributes)
    }

    fn sync_directory(&self, place: Place<'_>) -> io::Result<()> {
        Ok(unix::fsync(self.open_to_sync(place)?)?)
    }

    fn sync(&self, root: Root) -> io::Result<()> {
        Ok(unix::syncfs(self.open_to_sync(Place { root, path: b"" })?)?)
    }

    fn space(&self, root: Root) -> io::Result<Space> {
        // A missing root will be created on the file system of its nearest existing ancestor.
        let found = self.path(root)?.ancestors().find_map(|path| find(path).ok()).ok_or(Errno::NOENT)?;
        let system = unix::fstatvfs(&found)?;
        let about = stat(&found, c"")?;
        let total = system.f_blocks.saturating_mul(system.f_frsize);
        let is_btrfs = unix::fstatfs(&found)?.f_type as u32 == BTRFS_MAGIC;
        // btrfs subvolumes share their space but have separate device numbers, so the total size identifies the disk.
        let device = if is_btrfs { total } else { unix::makedev(about.stx_dev_major, about.stx_dev_minor) };
        Ok(Space { device, free: system.f_bavail.saturating_mul(system.f_frsize), total, copies_on_write: is_btrfs })
    }
}
