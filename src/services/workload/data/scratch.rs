//! The scratch directories in which backups and restores keep temporary files. Only the node can enter them, because
//! those files can have any owner and mode.

use std::{
    collections::BTreeMap,
    fs::{self, DirBuilder, Permissions},
    io,
    os::unix::fs::{DirBuilderExt as _, PermissionsExt as _},
    path::{Path, PathBuf},
    sync::{Arc, Mutex},
};

use postroad_cluster::id::Name;
use postroad_runtime::locks::lock;

use super::staging;
use crate::workload::restic::ScratchLock;

/// The subdirectory of the data directory that holds each workload's scratch directory, or a symbolic link to it.
pub(super) const DIRECTORY: &str = "scratch";

#[derive(Clone, Debug)]
pub(super) struct Scratches {
    directory: PathBuf,
    /// A lock for each scratch directory that this process has used.
    directory_locks: Arc<Mutex<BTreeMap<Name, Arc<tokio::sync::Mutex<()>>>>>,
}

/// Exclusive access to one workload's scratch directory. It lasts as long as this value or a clone of its
/// `scratch_lock` exists, so the files of a cancelled call are not deleted while restic is still exiting.
#[derive(Clone, Debug)]
pub(super) struct Scratch {
    pub(super) path: PathBuf,
    pub(super) scratch_lock: ScratchLock,
}

impl Scratches {
    /// `node` is the node's data directory.
    pub(super) fn new(node: &Path) -> Self {
        Self { directory: node.join(DIRECTORY), directory_locks: Arc::default() }
    }

    pub(super) async fn take(&self, workload: &Name) -> Scratch {
        let mutex = Arc::clone(lock(&self.directory_locks).entry(workload.clone()).or_default());
        Scratch { path: self.directory.join(workload.as_str()), scratch_lock: Arc::new(mutex.lock_owned().await) }
    }

    /// Locks and returns the scratch directories that an earlier node process left behind, except those that this
    /// process has already used.
    pub(super) fn take_abandoned(&self) -> Vec<Scratch> {
        let mut abandoned = Vec::new();
        for entry in fs::read_dir(&self.directory).into_iter().flatten().flatten() {
            let Some(workload) = entry.file_name().to_str().and_then(|name| name.parse::<Name>().ok()) else {
                continue;
            };
            let mut directory_locks = lock(&self.directory_locks);
            if directory_locks.contains_key(&workload) {
                continue;
            }
            if let Ok(scratch_lock) = Arc::clone(directory_locks.entry(workload).or_default()).try_lock_owned() {
                abandoned.push(Scratch { path: entry.path(), scratch_lock: Arc::new(scratch_lock) });
            }
        }
        abandoned
    }
}

impl Scratch {
    /// The top-level directory that restic reads from or writes to.
    pub(super) fn files(&self) -> PathBuf {
        self.path.join("files")
    }

    /// Deletes the directory without following any symbolic link inside it.
    pub(super) fn clear(&self) -> io::Result<()> {
        let Ok(directory) = fs::read_link(&self.path) else { return remove_tree(&self.path) };
        remove_tree(&directory)?;
        staging::unlink(&directory, &self.path)
    }

    /// Recreates the directory so that it contains only an empty [`Self::files`].
    pub(super) fn renew(&self) -> io::Result<()> {
        self.renew_in(None)
    }

    /// Like [`Self::renew`], but optionally uses `directory` on another disk.
    pub(super) fn renew_in(&self, directory: Option<&Path>) -> io::Result<()> {
        self.clear()?;
        let mut builder = DirBuilder::new();
        builder.recursive(true).mode(0o700);
        if let Some((directory, parent)) = directory.zip(self.path.parent()) {
            // Old files may remain if their disk was not mounted when they should have been deleted.
            remove_tree(directory)?;
            builder.create(parent)?;
            staging::create_linked(directory, &self.path)?;
        }
        builder.create(self.files())
    }

    /// The number of bytes that may still be written to the directory's disk.
    pub(super) fn available_bytes(&self) -> io::Result<u64> {
        staging::free_bytes(&self.path)
    }
}

fn remove_tree(top: &Path) -> io::Result<()> {
    match fs::remove_dir_all(top) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(()),
        Err(error) if error.kind() == io::ErrorKind::PermissionDenied => {
            make_writable(top)?;
            fs::remove_dir_all(top)
        }
        removed => removed,
    }
}

/// Gives the owner full permissions on every directory in a tree. A node that is not root cannot empty a read-only
/// directory.
fn make_writable(top: &Path) -> io::Result<()> {
    let mut left = vec![top.to_owned()];
    while let Some(directory) = left.pop() {
        fs::set_permissions(&directory, Permissions::from_mode(0o700))?;
        for entry in fs::read_dir(&directory)? {
            let entry = entry?;
            if entry.file_type()?.is_dir() {
                left.push(entry.path());
            }
        }
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use std::os::unix::fs::symlink;

    use super::*;

    fn mode(path: &Path) -> u32 {
        fs::metadata(path).unwrap().permissions().mode() & 0o777
    }

    #[tokio::test]
    async fn deletes_read_only_directories_but_not_symlink_targets() {
        let node = tempfile::tempdir().unwrap();
        let outside = node.path().join("outside");
        fs::create_dir_all(outside.join("kept")).unwrap();
        fs::set_permissions(&outside, Permissions::from_mode(0o755)).unwrap();
        let scratch = Scratches::new(node.path()).take(&"shop".parse().unwrap()).await;
        scratch.renew().unwrap();
        assert_eq!(mode(&scratch.path), 0o700);
        let closed = scratch.files().join("closed");
        fs::create_dir_all(closed.join("inner")).unwrap();
        symlink(&outside, closed.join("link")).unwrap();
        // Test `make_writable` separately, because root could delete the directory even if that step did nothing.
        fs::set_permissions(&closed, Permissions::from_mode(0o000)).unwrap();
        make_writable(&scratch.path).unwrap();
        assert_eq!([mode(&closed), mode(&outside)], [0o700, 0o755]);
        fs::set_permissions(&closed, Permissions::from_mode(0o500)).unwrap();
        scratch.clear().unwrap();
        assert!(!scratch.path.exists() && outside.join("kept").exists());
        scratch.clear().unwrap();
    }

    #[tokio::test]
    async fn only_directories_left_by_an_earlier_process_are_abandoned() {
        let node = tempfile::tempdir().unwrap();
        fs::create_dir_all(node.path().join("scratch/removed")).unwrap();
        let scratches = Scratches::new(node.path());
        scratches.take(&"shop".parse().unwrap()).await.renew().unwrap();
        let paths: Vec<PathBuf> = scratches.take_abandoned().into_iter().map(|scratch| scratch.path).collect();
        assert_eq!(paths, [node.path().join("scratch/removed")]);
    }
}
