//! Allows the copier's pack files to be stored on a different disk from the rest of its directory. The packs contain
//! the blocks of earlier copies (the vault).
//!
//! A restore saves the files that it replaces in such packs. If the other disk is missing or broken, its packs are
//! treated as missing, so that the copier's other files remain usable.

use std::{
    fs, io,
    path::{Path, PathBuf},
    sync::{
        Arc,
        atomic::{AtomicBool, Ordering},
    },
};

use postroad_copier::files::{About, Attributes, File, Files, New, PACK_PREFIX, Place, Root, Space};
use postroad_host::system::files::SystemFiles;

use super::staging::{self, Disks};

/// The name of the symbolic link in the copier's directory, and the suffix of its target's name.
const PACKS: &str = "packs";

/// The directory on the other disk, which is the only root of its [`SystemFiles`].
const TOP: Place<'static> = Place { root: Root::Data(0), path: b"" };

#[derive(Debug)]
pub(super) struct OverflowFiles {
    files: Arc<dyn Files>,
    link: PathBuf,
    disks: Disks,
    /// The future path of each root that is a volume and does not exist yet.
    new_volumes: Vec<(Root, PathBuf)>,
    /// Whether new packs go to the other disk.
    is_overflowing: AtomicBool,
}

/// Removes the directory on the other disk if it has no packs. `own` is the copier's directory.
pub(super) fn remove_if_empty(own: &Path) -> io::Result<()> {
    remove_linked_if_empty(&own.join(PACKS))
}

fn remove_linked_if_empty(link: &Path) -> io::Result<()> {
    match fs::read_link(link) {
        Ok(directory) if fs::remove_dir(&directory).is_ok() => staging::unlink(&directory, link),
        _ => Ok(()),
    }
}

fn is_pack(place: Place<'_>) -> bool {
    place.root == Root::Own && place.path.starts_with(PACK_PREFIX.as_bytes())
}

const fn below_top(place: Place<'_>) -> Place<'_> {
    Place { root: TOP.root, path: place.path }
}

impl OverflowFiles {
    pub(super) fn wrap(
        files: Arc<dyn Files>,
        own: &Path,
        disks: Disks,
        new_volumes: Vec<(Root, PathBuf)>,
    ) -> Arc<dyn Files> {
        Arc::new(Self { files, link: own.join(PACKS), disks, new_volumes, is_overflowing: AtomicBool::new(false) })
    }

    fn other_disk(&self) -> io::Result<SystemFiles> {
        SystemFiles::new(None, vec![(PACKS.to_owned(), fs::read_link(&self.link)?)])
    }

    /// Returns the other disk if `place` is a pack that exists only there.
    fn disk_for_pack(&self, place: Place<'_>) -> Option<SystemFiles> {
        if !is_pack(place) {
            return None;
        }
        let other = self.other_disk().ok()?;
        other.about(below_top(place)).ok()??;
        self.files.about(place).ok()?.is_none().then_some(other)
    }

    /// The directory for `bytes` of new packs, if it is on another disk. All such packs share one directory.
    fn choose(&self, bytes: u64) -> io::Result<Option<PathBuf>> {
        let Some(current) = fs::read_link(&self.link).ok().filter(|directory| directory.is_dir()) else {
            return self.disks.choose(PACKS, bytes);
        };
        let mut space = self.disks.space()?;
        space.other = staging::free_bytes(&current)?;
        Ok(staging::prefers_other(space, bytes).then_some(current))
    }
}

impl Files for OverflowFiles {
    fn place_packs(&self, bytes: u64) -> io::Result<Option<String>> {
        let directory = self.choose(bytes)?;
        if let Some(directory) = &directory {
            staging::create_linked(directory, &self.link)?;
        }
        self.is_overflowing.store(directory.is_some(), Ordering::Relaxed);
        Ok(directory.map(|directory| directory.display().to_string()))
    }

    fn about(&self, place: Place<'_>) -> io::Result<Option<About>> {
        self.disk_for_pack(place).map_or_else(|| self.files.about(place), |other| other.about(below_top(place)))
    }

    fn list(&self, place: Place<'_>) -> io::Result<Vec<(Vec<u8>, About)>> {
        let mut entries = self.files.list(place)?;
        if place.root == Root::Own && place.path.is_empty() {
            entries.extend(self.other_disk().and_then(|other| other.list(TOP)).unwrap_or_default());
        }
        Ok(entries)
    }

    fn open(&self, place: Place<'_>) -> io::Result<Box<dyn File>> {
        self.disk_for_pack(place).map_or_else(|| self.files.open(place), |other| other.open(below_top(place)))
    }

    fn open_to_write(&self, place: Place<'_>) -> io::Result<Box<dyn File>> {
        if let Some(other) = self.disk_for_pack(place) {
            return other.open_to_write(below_top(place));
        }
        if !is_pack(place) || !self.is_overflowing.load(Ordering::Relaxed) || self.files.about(place)?.is_some() {
            return self.files.open_to_write(place);
        }
        let other = self.other_disk()?;
        let file = other.open_to_write(below_top(place))?;
        // The copier syncs only its own directory, so sync this one here.
        other.sync_directory(TOP)?;
        Ok(file)
    }

    fn remove(&self, place: Place<'_>) -> io::Result<()> {
        let Some(other) = self.disk_for_pack(place) else { return self.files.remove(place) };
        other.remove(below_top(place))?;
        if self.is_overflowing.load(Ordering::Relaxed) { Ok(()) } else { remove_linked_if_empty(&self.link) }
    }

    fn space(&self, root: Root) -> io::Result<Space> {
        if root == Root::Own && self.is_overflowing.load(Ordering::Relaxed) {
            return self.other_disk()?.space(TOP.root);
        }
        if let Some((_, path)) = self.new_volumes.iter().find(|(missing, _)| *missing == root) {
            return SystemFiles::new(None, vec![(String::new(), path.clone())])?.space(TOP.root);
        }
        self.files.space(root)
    }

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

    fn link_target(&self, place: Place<'_>) -> io::Result<Vec<u8>> {
        self.files.link_target(place)
    }

    fn attributes(&self, place: Place<'_>) -> io::Result<Attributes> {
        self.files.attributes(place)
    }

    fn make(&self, place: Place<'_>, new: New<'_>) -> io::Result<()> {
        self.files.make(place, new)
    }

    fn rename(&self, root: Root, from: &[u8], to: &[u8]) -> io::Result<()> {
        self.files.rename(root, from, to)
    }

    fn describe(&self, place: Place<'_>, about: &About, attributes: &Attributes) -> io::Result<()> {
        self.files.describe(place, about, attributes)
    }

    fn try_describe(&self, root: Root, about: &About, attributes: &Attributes) -> io::Result<()> {
        self.files.try_describe(root, about, attributes)
    }

    fn check_allowed(&self, place: Place<'_>, about: &About, attributes: &Attributes) -> io::Result<()> {
        self.files.check_allowed(place, about, attributes)
    }

    fn check_creatable(&self, place: Place<'_>, about: &About, attributes: &Attributes) -> io::Result<()> {
        self.files.check_creatable(place, about, attributes)
    }

    fn check_removable(&self, place: Place<'_>) -> io::Result<()> {
        self.files.check_removable(place)
    }

    fn sync_directory(&self, place: Place<'_>) -> io::Result<()> {
        self.files.sync_directory(place)
    }

    fn sync(&self, root: Root) -> io::Result<()> {
        self.files.sync(root)
    }
}
