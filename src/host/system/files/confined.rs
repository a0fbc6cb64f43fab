//! File access for a process workload on a host that restricts workload users. The copier accesses the files with the
//! permissions of the workload's user.
//!
//! The node's own privileges are used for three things that ordinary data needs and that grant the user no extra
//! access: the group of the user's own files, the modification time of files that the user may write, and an empty
//! `lost+found`.

use std::{io, os::fd::OwnedFd};

use postroad_copier::files::{About, Attributes, File, Files, Kind, New, Place, Root, Space};
use rustix::fs::{self as unix, Access, AtFlags, CWD, Gid, Uid};

use super::{
    SystemFiles,
    metadata::{self, about, in_proc, stat},
    user::FileUser,
};

const SET_USER: u32 = 0o4000;
const SET_GROUP: u32 = 0o2000;
const STICKY: u32 = 0o1000;

#[doc(hidden)]
#[derive(Debug)]
pub struct ConfinedFiles {
    files: SystemFiles,
    user: FileUser,
}

impl ConfinedFiles {
    pub const fn new(files: SystemFiles, user: FileUser) -> Self {
        Self { files, user }
    }

    fn refusal(&self) -> io::Error {
        let FileUser { user, group, .. } = &self.user;
        let advice = format!(
            "workload.users restricts copies to the permissions of user {user}. On each host, create the directory for \
             the data with mkdir -p, then run chown -R {user}:{group} on it"
        );
        io::Error::new(io::ErrorKind::PermissionDenied, advice)
    }

    /// Works on the data as the user, and on the copier's own directory as the node.
    fn act<T>(&self, root: Root, work: impl FnOnce() -> io::Result<T>) -> io::Result<T> {
        if root == Root::Own {
            return work();
        }
        self.user.act(|| match work() {
            Err(error) if error.kind() == io::ErrorKind::PermissionDenied => Err(self.refusal()),
            result => result,
        })
    }

    /// Whether the user owns the file, and the file is not setgid to a group that the user is not in.
    fn is_own(&self, file: &About) -> bool {
        file.user == self.user.user && (file.mode & SET_GROUP == 0 || self.user.is_in(file.group))
    }

    /// Whether this is the empty, root-owned `lost+found` directory that exists when the data has its own file system.
    fn is_lost_and_found(&self, place: Place<'_>, wanted: &About, attributes: &Attributes) -> bool {
        let has_mkfs_defaults = (wanted.kind, wanted.user, wanted.group, wanted.mode) == (Kind::Directory, 0, 0, 0o700);
        if place.path != b"lost+found" || !has_mkfs_defaults || !attributes.is_empty() {
            return false;
        }
        match self.files.list(place) {
            Ok(entries) => entries.is_empty(),
            Err(error) => error.kind() == io::ErrorKind::NotFound,
        }
    }

    /// Checks that the user may write to the parent directory of `place`, and returns that directory's metadata. A
    /// directory that the user owns always passes, because the user can make it writable.
    fn check_names_may_change(&self, place: Place<'_>) -> io::Result<About> {
        let (parent, _) = self.files.parent(place)?;
        let directory = about(&stat(&parent, c"")?);
        if directory.user != self.user.user {
            let rights = Access::WRITE_OK | Access::EXEC_OK;
            self.act(place.root, || Ok(unix::accessat(CWD, in_proc(&parent), rights, AtFlags::EACCESS)?))?;
        }
        Ok(directory)
    }

    /// Checks that the user may unlink one entry, by the same rules as the kernel.
    fn check_unlink(&self, place: Place<'_>, entry: &About) -> io::Result<()> {
        let directory = self.check_names_may_change(place)?;
        if directory.mode & STICKY != 0 && ![directory.user, entry.user].contains(&self.user.user) {
            return Err(self.refusal());
        }
        Ok(())
    }

    /// Rejects any metadata change to another user's file, except for a modification time that a write could cause.
    fn check_foreign(&self, root: Root, found: &OwnedFd, wanted: &About, attributes: &Attributes) -> io::Result<()> {
        let current = about(&stat(found, c"")?);
        let rights = |file: &About| (file.kind, file.user, file.group, file.mode);
        self.act(root, || {
            if rights(&current) != rights(wanted) || metadata::attributes(found)? != *attributes {
                return Err(self.refusal());
            }
            if current.stamp.modified != wanted.stamp.modified {
                unix::accessat(CWD, in_proc(found), Access::WRITE_OK, AtFlags::EACCESS)?;
            }
            Ok(())
        })
    }
}

impl Files for ConfinedFiles {
    fn roots(&self) -> &[String] {
        self.files.roots()
    }

    fn own_path(&self) -> Option<String> {
        self.files.own_path()
    }

    fn root_path(&self, root: usize) -> Option<String> {
        self.files.root_path(root)
    }

    fn now(&self) -> i64 {
        self.files.now()
    }

    fn about(&self, place: Place<'_>) -> io::Result<Option<About>> {
        self.act(place.root, || self.files.about(place))
    }

    fn list(&self, place: Place<'_>) -> io::Result<Vec<(Vec<u8>, About)>> {
        // If the data has its own file system, it contains this root-owned directory.
        if place.path == b"lost+found" && self.files.list(place).is_ok_and(|entries| entries.is_empty()) {
            return Ok(Vec::new());
        }
        self.act(place.root, || self.files.list(place))
    }

    fn link_target(&self, place: Place<'_>) -> io::Result<Vec<u8>> {
        self.act(place.root, || self.files.link_target(place))
    }

    fn attributes(&self, place: Place<'_>) -> io::Result<Attributes> {
        self.act(place.root, || self.files.attributes(place))
    }

    fn open(&self, place: Place<'_>) -> io::Result<Box<dyn File>> {
        self.act(place.root, || self.files.open(place))
    }

    fn open_to_write(&self, place: Place<'_>) -> io::Result<Box<dyn File>> {
        let file = self.act(place.root, || self.files.open_to_write(place))?;
        let current = file.about()?;
        // The node writes through the descriptor, and the kernel does not clear these bits when root writes.
        if current.mode & (SET_USER | SET_GROUP) != 0 && !self.is_own(&current) {
            return Err(self.refusal());
        }
        Ok(file)
    }

    fn make(&self, place: Place<'_>, new: New<'_>) -> io::Result<()> {
        self.act(place.root, || self.files.make(place, new))
    }

    fn remove(&self, place: Place<'_>) -> io::Result<()> {
        self.act(place.root, || self.files.remove(place))
    }

    fn rename(&self, root: Root, from: &[u8], to: &[u8]) -> io::Result<()> {
        self.act(root, || self.files.rename(root, from, to))
    }

    fn describe(&self, place: Place<'_>, wanted: &About, attributes: &Attributes) -> io::Result<()> {
        let found = self.act(place.root, || self.files.find(place))?;
        let current = about(&stat(&found, c"")?);
        // The user may have swapped the entry since it was opened, so permissions may change only if the user owns the
        // directory.
        let may_change = current.user == self.user.user || (current.user, current.group, current.mode) == (0, 0, 0o700);
        if current.kind == Kind::Directory && may_change && self.is_lost_and_found(place, wanted, attributes) {
            return metadata::describe(&found, wanted, attributes);
        }
        if current.user != self.user.user || !self.is_own(wanted) {
            self.check_foreign(place.root, &found, wanted, attributes)?;
            return metadata::set_modified(&found, wanted.stamp.modified);
        }
        // `chown -R USER` leaves files in root's group, and the user is not allowed to assign that group.
        if current.group != wanted.group {
            unix::chownat(&found, c"", None, Some(Gid::from_raw(wanted.group)), AtFlags::EMPTY_PATH)?;
        }
        self.act(place.root, || metadata::describe(&found, wanted, attributes))
    }

    fn try_describe(&self, root: Root, wanted: &About, attributes: &Attributes) -> io::Result<()> {
        // The user may be unable to write to the top directory, so the node creates the unnamed file.
        let Some(scratch) = self.files.scratch(root)? else { return Ok(()) };
        unix::fchown(&scratch, Some(Uid::from_raw(self.user.user)), Some(Gid::from_raw(self.user.group)))?;
        // `check_allowed` and `check_creatable` validate the owner.
        let own = About { user: self.user.user, group: self.user.group, ..*wanted };
        self.act(root, || metadata::try_describe(&scratch, &own, attributes))
    }

    fn check_allowed(&self, place: Place<'_>, wanted: &About, attributes: &Attributes) -> io::Result<()> {
        if self.is_lost_and_found(place, wanted, attributes) {
            return Ok(());
        }
        let current = self.about(place)?;
        if self.is_own(wanted) && current.is_none_or(|file| file.user == self.user.user) {
            return Ok(());
        }
        if current.is_none() {
            return Err(self.refusal());
        }
        let found = self.act(place.root, || self.files.find(place))?;
        self.check_foreign(place.root, &found, wanted, attributes)
    }

    fn check_removable(&self, place: Place<'_>) -> io::Result<()> {
        let Some(entry) = self.about(place)? else { return Ok(()) };
        let mut left = vec![(place.path.to_vec(), entry)];
        while let Some((path, entry)) = left.pop() {
            let place = Place { root: place.root, path: &path };
            self.check_unlink(place, &entry)?;
            if entry.kind != Kind::Directory {
                continue;
            }
            for (name, entry) in self.list(place)? {
                let below = if path.is_empty() { name } else { [&path[..], b"/", &name].concat() };
                left.push((below, entry));
            }
        }
        Ok(())
    }

    /// The user owns every file that they create, and cannot hard-link another user's file (`fs.protected_hardlinks`).
    fn check_creatable(&self, place: Place<'_>, wanted: &About, attributes: &Attributes) -> io::Result<()> {
        if !self.is_own(wanted) && !self.is_lost_and_found(place, wanted, attributes) {
            return Err(self.refusal());
        }
        let parent = Place { path: place.path.rsplitn(2, |byte| *byte == b'/').nth(1).unwrap_or_default(), ..place };
        // A parent that is not a directory yet will be created by the user.
        if self.about(parent)?.is_some_and(|parent| parent.kind == Kind::Directory) {
            self.check_names_may_change(place)?;
        }
        Ok(())
    }

    fn sync_directory(&self, place: Place<'_>) -> io::Result<()> {
        self.files.sync_directory(place)
    }

    fn sync(&self, root: Root) -> io::Result<()> {
        self.files.sync(root)
    }

    fn space(&self, root: Root) -> io::Result<Space> {
        self.files.space(root)
    }
}
