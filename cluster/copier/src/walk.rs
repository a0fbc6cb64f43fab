//! Walks the roots and reads the stamp of every file.

use std::{collections::BTreeMap, io, ops::Range, sync::Arc};

use postroad_core::collect::StableSort as _;

use crate::{
    error::Error,
    files::{About, Kind},
    limits::{BLOCK, BLOCK_WEIGHT, ENTRY_WEIGHT, INDEX_WEIGHT_MAX, PATH_BYTES_MAX},
    operation::{Hash, Key, shortened},
    work::Disk,
};

/// Whether programs may be changing the files.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Activity {
    /// The workload is running. A file that disappears is left to a later pass.
    Running,
    Quiescent,
}

#[derive(Clone, Debug)]
pub(crate) struct WalkEntry {
    pub(crate) key: Key,
    pub(crate) about: About,
    /// The first path of the same file, if this entry is an additional hard link.
    pub(crate) first: Option<Vec<u8>>,
}

impl WalkEntry {
    /// The size of a regular file. `None` for other entries, including additional hard links.
    pub(crate) fn size(&self) -> Option<u64> {
        (self.about.kind == Kind::File && self.first.is_none()).then_some(self.about.stamp.size)
    }

    pub(crate) fn is_same_file(&self, about: &About) -> bool {
        (about.kind, about.stamp.inode, about.born) == (self.about.kind, self.about.stamp.inode, self.about.born)
    }

    /// Converts the result of a read, returning `None` if a running program has removed or changed the file since the
    /// walk.
    pub(crate) fn unless_vanished<T>(
        &self,
        disk: &Disk,
        activity: Activity,
        read: io::Result<T>,
    ) -> Result<Option<T>, Error> {
        let error = match read {
            Ok(value) => return Ok(Some(value)),
            Err(error) => error,
        };
        let place = self.key.place();
        let is_gone = || {
            matches!(error.kind(), io::ErrorKind::NotFound | io::ErrorKind::NotADirectory | io::ErrorKind::WouldBlock)
                || !matches!(disk.files.about(place), Ok(Some(about)) if about.stamp == self.about.stamp)
        };
        if activity == Activity::Running && is_gone() {
            Ok(None)
        } else {
            Err(Error::from_io("read", &disk.name(place), &error))
        }
    }
}

pub(crate) struct Walk {
    /// The entries, sorted by key. A missing root has no entry. Each entry is allocated separately and moves into its
    /// tasks, so that the growing index can reuse the memory of finished entries.
    pub(crate) found: Vec<Arc<WalkEntry>>,
    pub(crate) roots: Range<usize>,
    /// The file system time before the first stamp was read.
    pub(crate) now: i64,
}

pub(crate) fn too_large() -> Error {
    Error::Unsound("the data exceeds the limit for a copy: about two million files, or one terabyte".into())
}

impl Walk {
    pub(crate) fn all(disk: &Disk, activity: Activity) -> Result<Self, Error> {
        Self::scan_roots(disk, 0..disk.files.roots().len(), activity)
    }

    pub(crate) fn scan_roots(disk: &Disk, roots: Range<usize>, activity: Activity) -> Result<Self, Error> {
        let now = disk.files.now();
        let mut found = Vec::new();
        for key in roots.clone().map(Key::top) {
            found.extend(disk.about(key.place())?.map(|about| Arc::new(WalkEntry { key, about, first: None })));
        }
        let mut next = 0;
        let mut weight = 0;
        while let Some(one) = found.get(next) {
            next += 1;
            weight += ENTRY_WEIGHT + one.key.path.len() as u64;
            if weight > INDEX_WEIGHT_MAX {
                return Err(too_large());
            }
            let unsound = |why| Err(Error::Unsound(format!("{} {why}", disk.name(one.key.place()))));
            match one.about.kind {
                _ if one.key.path.len() > PATH_BYTES_MAX => return unsound("has a path longer than 4095 bytes"),
                Kind::Mount => return unsound("is a mount point inside the data. Mount it elsewhere"),
                Kind::Device => return unsound("is a device file, which cannot be copied to another host"),
                Kind::Directory => {}
                Kind::File | Kind::Symlink | Kind::Fifo | Kind::Socket => continue,
            }
            disk.check_cancelled()?;
            let listed = one.unless_vanished(disk, activity, disk.files.list(one.key.place()))?;
            let parent = one.key.clone();
            let children = listed.into_iter().flatten().filter(|(_, about)| about.kind != Kind::Socket);
            found.extend(
                children.map(|(name, about)| Arc::new(WalkEntry { key: parent.child(&name), about, first: None })),
            );
        }
        found.stable_sort_by(|one, other| one.key.cmp(&other.key));
        let mut first_paths = BTreeMap::new();
        for one in found.iter_mut().filter(|one| one.about.kind == Kind::File && one.about.links > 1) {
            let inode = (one.key.root, one.about.stamp.inode, one.about.born);
            let first = first_paths.entry(inode).or_insert_with(|| one.key.path.clone());
            Arc::make_mut(one).first = (*first != one.key.path).then(|| first.clone());
        }
        Ok(Self { found, roots, now })
    }

    /// The paths of the files that have a hard link outside their root, for example in a backup made of hard links.
    pub(crate) fn shared(&self) -> Vec<Key> {
        let linked = self.found.iter().filter(|one| one.about.kind == Kind::File && one.about.links > 1);
        let inode = |one: &WalkEntry| (one.key.root, one.about.stamp.inode);
        let mut names = BTreeMap::<_, u32>::new();
        for one in linked.clone() {
            *names.entry(inode(one)).or_default() += 1;
        }
        linked.filter(|one| names[&inode(one)] < one.about.links).map(|one| one.key.clone()).collect()
    }

    /// A hash of all stamps, used to detect changes between two walks.
    pub(crate) fn fingerprint(&self) -> Hash {
        let mut hasher = blake3::Hasher::new();
        for WalkEntry { key, about: About { stamp, .. }, .. } in self.found.iter().map(Arc::as_ref) {
            let times = [stamp.modified, stamp.changed].map(i64::cast_unsigned);
            let numbers = [key.path.len() as u64, stamp.inode, stamp.size, times[0], times[1]];
            hasher.update(numbers.map(u64::to_le_bytes).as_flattened()).update(&key.path);
        }
        shortened(hasher.finalize())
    }

    /// An upper bound on the memory that an index of these files would use, excluding extended attributes.
    pub(crate) fn weight(&self) -> u64 {
        let blocks = |one: &WalkEntry| one.size().unwrap_or(0).div_ceil(BLOCK);
        let weights =
            self.found.iter().map(|one| ENTRY_WEIGHT + one.key.path.len() as u64 + BLOCK_WEIGHT * blocks(one));
        weights.fold(0, u64::saturating_add)
    }
}
