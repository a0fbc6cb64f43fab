//! The copier's file port on a simulated disk. Before each call, the program may write and the power may fail.

use std::{
    fmt,
    io::{self, ErrorKind},
    sync::Arc,
};

use postroad_copier::files::{About, Attributes, File, Files, Kind, New, Place, Root, Space};

use super::{
    content::PAGE,
    disk::{Disk, Id, TOTAL_BYTES},
    host::SimDataHost,
};

#[derive(Clone)]
pub(super) struct SimFiles {
    pub(super) host: SimDataHost,
    pub(super) roots: Vec<String>,
    /// The names that the roots have on the disk. They differ from `roots` for a stage or a directory.
    pub(super) places: Vec<String>,
    /// The name of the copier's own directory.
    pub(super) own: String,
}

struct SimFile {
    files: SimFiles,
    root: Root,
    id: Id,
    is_writable: bool,
    _opened: Arc<()>,
}

impl fmt::Debug for SimFiles {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "SimFiles({:?})", self.roots)
    }
}

fn error_of_kind(disk: &Disk, root: &str, path: &[u8], kind: Kind) -> io::Result<Id> {
    let id = disk.find(root, path)?;
    match (disk.inode(id).kind == kind, kind) {
        (true, _) => Ok(id),
        (false, Kind::Directory) => Err(ErrorKind::NotADirectory.into()),
        (false, _) => Err(ErrorKind::InvalidInput.into()),
    }
}

fn require_space(disk: &Disk, bytes: u64) -> io::Result<()> {
    if disk.free() < bytes { Err(ErrorKind::StorageFull.into()) } else { Ok(()) }
}

fn require_inode(disk: &Disk) -> io::Result<()> {
    if disk.inodes_max.is_some_and(|most| disk.inodes_in_use() >= most) {
        return Err(ErrorKind::StorageFull.into());
    }
    Ok(())
}

impl SimFiles {
    fn call<T>(&self, root: Root, call: impl FnOnce(&mut Disk, &str) -> io::Result<T>) -> io::Result<T> {
        let name = match root {
            Root::Data(index) => self.places.get(index).ok_or(ErrorKind::InvalidInput)?,
            Root::Own => &self.own,
        };
        self.host.call(|disk| call(disk, name))
    }

    /// Performs a call that modifies the disk.
    fn write<T>(&self, root: Root, call: impl FnOnce(&mut Disk, &str) -> io::Result<T>) -> io::Result<T> {
        let done = self.call(root, call)?;
        if root != Root::Own && self.places == self.roots {
            self.host.note_write_to_data();
        }
        Ok(done)
    }

    fn file(&self, disk: &Disk, root: Root, id: Id, is_writable: bool) -> Box<dyn File> {
        Box::new(SimFile { files: self.clone(), root, id, is_writable, _opened: Arc::clone(&disk.inode(id).opened) })
    }
}

impl Files for SimFiles {
    fn roots(&self) -> &[String] {
        &self.roots
    }

    fn now(&self) -> i64 {
        self.host.stamp_time()
    }

    fn about(&self, place: Place<'_>) -> io::Result<Option<About>> {
        self.call(place.root, |disk, root| match disk.find(root, place.path) {
            Ok(id) => Ok(Some(disk.inode(id).about())),
            Err(error) if matches!(error.kind(), ErrorKind::NotFound | ErrorKind::NotADirectory) => Ok(None),
            Err(error) => Err(error),
        })
    }

    fn list(&self, place: Place<'_>) -> io::Result<Vec<(Vec<u8>, About)>> {
        self.call(place.root, |disk, root| {
            let entries = &disk.inode(error_of_kind(disk, root, place.path, Kind::Directory)?).body.entries;
            // The port allows any order, so deliberately avoid sorted order.
            Ok(entries.iter().rev().map(|(name, id)| (name.clone(), disk.inode(*id).about())).collect())
        })
    }

    fn link_target(&self, place: Place<'_>) -> io::Result<Vec<u8>> {
        self.call(place.root, |disk, root| {
            Ok(disk.inode(error_of_kind(disk, root, place.path, Kind::Symlink)?).body.content.bytes())
        })
    }

    fn attributes(&self, place: Place<'_>) -> io::Result<Attributes> {
        self.call(place.root, |disk, root| Ok(disk.inode(disk.find(root, place.path)?).body.details.attributes.clone()))
    }

    fn open(&self, place: Place<'_>) -> io::Result<Box<dyn File>> {
        self.call(place.root, |disk, root| {
            Ok(self.file(disk, place.root, error_of_kind(disk, root, place.path, Kind::File)?, false))
        })
    }

    fn open_to_write(&self, place: Place<'_>) -> io::Result<Box<dyn File>> {
        self.write(place.root, |disk, root| {
            if disk.find(root, place.path).is_err() {
                require_space(disk, 1)?;
                require_inode(disk)?;
                disk.create(root, place.path, Kind::File, b"")?;
            }
            Ok(self.file(disk, place.root, error_of_kind(disk, root, place.path, Kind::File)?, true))
        })
    }

    fn make(&self, place: Place<'_>, new: New<'_>) -> io::Result<()> {
        self.write(place.root, |disk, root| {
            require_space(disk, 1)?;
            if !matches!(new, New::HardLink { .. }) {
                require_inode(disk)?;
            }
            match new {
                New::Directory => disk.create(root, place.path, Kind::Directory, b"").map(drop),
                New::Fifo => disk.create(root, place.path, Kind::Fifo, b"").map(drop),
                New::Symlink { target } => disk.create(root, place.path, Kind::Symlink, target).map(drop),
                New::HardLink { existing } => disk.link(root, existing, place.path),
            }
        })
    }

    fn remove(&self, place: Place<'_>) -> io::Result<()> {
        self.write(place.root, |disk, root| disk.remove(root, place.path))
    }

    fn rename(&self, root: Root, from: &[u8], to: &[u8]) -> io::Result<()> {
        self.write(root, |disk, root| disk.rename(root, from, to))
    }

    fn describe(&self, place: Place<'_>, about: &About, attributes: &Attributes) -> io::Result<()> {
        self.write(place.root, |disk, root| {
            let id = disk.find(root, place.path)?;
            let details = disk.change(id);
            details.mode = about.mode;
            details.user = about.user;
            details.group = about.group;
            details.modified = about.stamp.modified;
            details.attributes.clone_from(attributes);
            Ok(())
        })
    }

    fn sync_directory(&self, place: Place<'_>) -> io::Result<()> {
        self.call(place.root, |disk, root| {
            let directory = error_of_kind(disk, root, place.path, Kind::Directory)?;
            disk.sync_names([directory].into());
            Ok(())
        })
    }

    fn sync(&self, root: Root) -> io::Result<()> {
        self.call(root, |disk, root| {
            disk.sync(root);
            Ok(())
        })
    }

    fn space(&self, root: Root) -> io::Result<Space> {
        self.call(root, |disk, _| {
            Ok(Space { device: 1, free: disk.free(), total: TOTAL_BYTES, copies_on_write: false })
        })
    }
}

impl SimFile {
    fn write(&self, call: impl FnOnce(&mut Disk) -> io::Result<()>) -> io::Result<()> {
        if !self.is_writable {
            return Err(ErrorKind::PermissionDenied.into());
        }
        self.files.write(self.root, |disk, _| call(disk))
    }
}

impl File for SimFile {
    fn about(&self) -> io::Result<About> {
        self.files.call(self.root, |disk, _| Ok(disk.inode(self.id).about()))
    }

    fn read_at(&self, offset: u64, buffer: &mut [u8]) -> io::Result<usize> {
        self.files.call(self.root, |disk, _| Ok(disk.inode(self.id).body.content.read(offset, buffer)))
    }

    fn next_data(&self, offset: u64) -> io::Result<Option<u64>> {
        self.files.call(self.root, |disk, _| Ok(disk.inode(self.id).body.content.next_data(offset)))
    }

    fn write_at(&self, offset: u64, bytes: &[u8]) -> io::Result<()> {
        let mut has_filled = false;
        let written = self.write(|disk| {
            // What fits is written, and then the call fails.
            let fits = disk.fitting(self.id, offset, bytes.len());
            let had_space = disk.free() > 0;
            disk.modify(self.id).content.write(offset, &bytes[..fits]);
            // Single-page files are exempt, because every host must be able to write its record.
            has_filled = had_space && disk.free() == 0 && disk.inode(self.id).body.content.size > PAGE;
            if fits < bytes.len() { Err(ErrorKind::StorageFull.into()) } else { Ok(()) }
        });
        if has_filled {
            self.files.host.record_violation("data-room", "filled the disk");
        }
        written
    }

    fn punch_hole(&self, offset: u64, length: u64) -> io::Result<()> {
        self.write(|disk| {
            disk.punch(self.id, offset, length);
            Ok(())
        })
    }

    fn allocate(&self, offset: u64, length: u64) -> io::Result<()> {
        self.write(|disk| disk.allocate(self.id, offset, length))
    }

    fn set_size(&self, size: u64) -> io::Result<()> {
        self.write(|disk| {
            disk.resize(self.id, size);
            Ok(())
        })
    }

    fn sync_data(&self) -> io::Result<()> {
        self.files.call(self.root, |disk, _| {
            disk.edit(self.id).sync_data();
            Ok(())
        })
    }
}
