//! Chooses the disk on which a backup or a restore keeps its temporary files.
//!
//! The node's data directory is preferred. If it is too small, the files go into a private directory on one of the
//! data's disks, and a symbolic link in the data directory points there. That directory is never inside the data, where
//! the workload would see it.

use std::{
    fs, io,
    os::unix::fs::{MetadataExt as _, symlink},
    path::{Path, PathBuf},
};

use nix::unistd::Uid;
use postroad_actors::ports::data::DataRequest;
use postroad_cluster::{
    id::Name,
    workload::{archivist::view::RestoreSpace, data::DataRoot},
};
use postroad_copier::{Error, files::Root};
use rustix::fs::{Access, AtFlags, CWD, accessat, statvfs};

use super::{
    LocatedRoot, MISSING_PLACEHOLDER, SystemData, engine_failed, fitness, make_directory, on_disk, scratch,
    with_timeout,
};

/// The prefix of the directory's name. The path of the node's data directory is appended, because nodes may share a
/// disk.
const PREFIX: &str = ".postroad-staging";

/// The part of the disk that is kept free for the node's store and the workloads. The copier uses the same reserve.
const RESERVE_DIVISOR: u64 = 20;
const RESERVE_BYTES_MAX: u64 = 2 << 30;

/// The disks that one workload may use. Every method blocks.
#[derive(Clone, Debug)]
pub(super) struct Disks {
    /// The node's data directory.
    pub(super) node: PathBuf,
    pub(super) workload: Name,
    /// The roots of the data and the target of `--to`, without symbolic links.
    pub(super) paths: Vec<PathBuf>,
}

/// The bytes that may still be written to the disk of a path.
pub(super) fn free_bytes(path: &Path) -> io::Result<u64> {
    let disk = statvfs(path)?;
    // Some file systems report no size at all.
    if disk.f_blocks == 0 {
        return Ok(u64::MAX);
    }
    let reserve = (disk.f_blocks.saturating_mul(disk.f_frsize) / RESERVE_DIVISOR).min(RESERVE_BYTES_MAX);
    Ok(disk.f_bavail.saturating_mul(disk.f_frsize).saturating_sub(reserve))
}

/// Whether there is space for twice `bytes`. A restore needs that much, because it keeps both the download and the
/// files that it replaces.
pub(super) const fn is_ample(free: u64, bytes: u64) -> bool {
    bytes <= free / 2
}

/// Whether to put `bytes` on the other disk instead of in the node's data directory.
pub(super) const fn prefers_other(space: RestoreSpace, bytes: u64) -> bool {
    if is_ample(space.node, bytes) {
        return false;
    }
    is_ample(space.other, bytes) || (bytes > space.node && space.other > space.node)
}

/// Whether only root and the node's user can replace the entries of a directory.
fn is_protected(directory: &Path) -> bool {
    fs::symlink_metadata(directory).is_ok_and(|found| {
        found.is_dir() && [0, Uid::effective().as_raw()].contains(&found.uid()) && found.mode() & 0o022 == 0
    })
}

fn is_same_disk(one: &Path, other: &Path) -> io::Result<bool> {
    // btrfs subvolumes have their own device numbers, but share their space.
    let blocks = |path: &Path| statvfs(path).map(|disk| (disk.f_blocks, disk.f_bavail));
    Ok(fs::metadata(one)?.dev() == fs::metadata(other)?.dev() || blocks(one)? == blocks(other)?)
}

/// Creates a directory that [`Disks::choose`] has returned, and points `link` at it.
pub(super) fn create_linked(directory: &Path, link: &Path) -> io::Result<()> {
    // Create the link first, so that a crash cannot leave a directory that the node does not know about.
    if fs::read_link(link).ok().as_deref() != Some(directory) {
        if link.is_symlink() {
            fs::remove_file(link)?;
        }
        symlink(directory, link)?;
    }
    make_directory(directory, 0o700)
}

/// Removes the link to a deleted directory. Also removes that directory's parent if no other workload uses it.
pub(super) fn unlink(directory: &Path, link: &Path) -> io::Result<()> {
    if let Some(parent) = directory.parent() {
        let _ = fs::remove_dir(parent);
    }
    fs::remove_file(link)
}

impl Disks {
    /// The topmost directory above `path` on its disk in which the node can safely keep files.
    fn base_for(&self, path: &Path) -> Option<PathBuf> {
        let mount_point = fitness::mount_point(path)?;
        let above: Vec<&Path> = path.ancestors().skip(1).filter(|above| above.starts_with(&mount_point)).collect();
        let base = above.into_iter().rev().find(|base| {
            let is_writable = accessat(CWD, *base, Access::WRITE_OK | Access::EXEC_OK, AtFlags::EACCESS).is_ok();
            is_writable && base.ancestors().all(is_protected) && !self.paths.iter().any(|data| base.starts_with(data))
        })?;
        let is_usable = fitness::check_file_system(base).ok()?.is_none() && !is_same_disk(base, &self.node).ok()?;
        is_usable.then(|| base.to_owned())
    }

    /// Returns the base directory with the most free space, and the amount of that space.
    fn base_with_most_space(&self) -> Option<(PathBuf, u64)> {
        let bases = self.paths.iter().filter_map(|path| self.base_for(path));
        bases.filter_map(|base| free_bytes(&base).ok().map(|free| (base, free))).max_by_key(|(_, free)| *free)
    }

    pub(super) fn space(&self) -> io::Result<RestoreSpace> {
        Ok(RestoreSpace {
            node: free_bytes(&self.node)?,
            other: self.base_with_most_space().map_or(0, |(_, free)| free),
        })
    }

    /// Returns the directory for `bytes` of files, or `None` to use the node's data directory. `kind` is the suffix of
    /// its name.
    pub(super) fn choose(&self, kind: &str, bytes: u64) -> io::Result<Option<PathBuf>> {
        let node = free_bytes(&self.node)?;
        if is_ample(node, bytes) {
            return Ok(None);
        }
        let Some((base, other)) = self.base_with_most_space() else { return Ok(None) };
        let top = format!("{PREFIX}{}", self.node.to_string_lossy().replace('/', "-"));
        let directory = base.join(top).join(format!("{}.{kind}", self.workload));
        Ok(prefers_other(RestoreSpace { node, other }, bytes).then_some(directory))
    }

    /// Like [`Self::choose`], for a copy of the data. The data is measured only if another disk is available.
    pub(super) fn choose_for_data(&self, kind: &str) -> io::Result<Option<PathBuf>> {
        if self.base_with_most_space().is_none() { Ok(None) } else { self.choose(kind, self.data_bytes()) }
    }

    /// The approximate disk usage of the data. The workload may be running, so files that vanish are skipped.
    fn data_bytes(&self) -> u64 {
        let mut bytes = 0_u64;
        let mut left = self.paths.clone();
        while let Some(path) = left.pop() {
            let Ok(found) = fs::symlink_metadata(&path) else { continue };
            bytes = bytes.saturating_add(found.blocks().saturating_mul(512));
            if found.is_dir() {
                left.extend(fs::read_dir(&path).into_iter().flatten().flatten().map(|entry| entry.path()));
            }
        }
        bytes
    }
}

impl SystemData {
    /// Returns the disks of the roots that can be located. Errors are ignored, because a broken engine or disk may be
    /// the reason for a restore.
    pub(super) async fn disks(&self, workload: &Name, roots: &[DataRoot]) -> Disks {
        let mut paths = Vec::new();
        for root in roots {
            paths.extend(with_timeout(self.current_or_future_path(workload, root)).await);
        }
        Disks { node: self.node.clone(), workload: workload.clone(), paths }
    }

    /// Returns a root's path, or the path that a missing volume will have. A replacement host creates its volumes only
    /// when the restore starts writing.
    async fn current_or_future_path(&self, workload: &Name, root: &DataRoot) -> Result<PathBuf, Error> {
        let found = self.find(workload, root).await?;
        match root {
            DataRoot::Volume(name) if found.path == self.own_path(MISSING_PLACEHOLDER) => {
                let path = self.engine()?.path_of_new_volume(name).await.map_err(engine_failed)?;
                on_disk(move || fitness::resolve(&path)).await
            }
            _ => Ok(found.path),
        }
    }

    /// Where the engine will create each missing volume, so that the right disk is checked for free space.
    pub(super) async fn paths_of_new_volumes(&self, workload: &Name, all: &[LocatedRoot]) -> Vec<(Root, PathBuf)> {
        let mut paths = Vec::new();
        for (position, found) in all.iter().enumerate() {
            if found.path == self.own_path(MISSING_PLACEHOLDER)
                && let Ok(path) = with_timeout(self.current_or_future_path(workload, &found.root)).await
            {
                paths.push((Root::Data(position), path));
            }
        }
        paths
    }

    pub(super) async fn measure_restore_space(&self, request: DataRequest) -> Option<RestoreSpace> {
        let disks = self.disks(&request.workload, &request.roots).await;
        if disks.paths.len() < request.roots.len() {
            return None;
        }
        let scratch = self.node.join(scratch::DIRECTORY).join(request.workload.as_str());
        // Do not measure while a scratch directory exists. Its space is about to be freed, so the result would be too
        // low.
        let measuring = on_disk(move || if scratch.exists() { Ok(None) } else { disks.space().map(Some) });
        with_timeout(measuring).await.ok()?
    }

    pub(super) async fn fits_twice(&self, request: DataRequest) -> bool {
        let disks = self.disks(&request.workload, &request.roots).await;
        let measuring =
            on_disk(move || disks.space().map(|space| is_ample(space.node.max(space.other), disks.data_bytes())));
        with_timeout(measuring).await.unwrap_or(false)
    }
}

#[cfg(test)]
mod tests {
    use std::{fs::Permissions, os::unix::fs::PermissionsExt as _};

    use super::*;

    #[test]
    fn uses_other_disk_only_when_it_helps_with_disk_space() {
        for (node, other, expected) in
            [(200, 900, false), (150, 900, true), (150, 190, false), (60, 150, true), (60, 90, true), (60, 50, false)]
        {
            assert_eq!(prefers_other(RestoreSpace { node, other }, 100), expected, "{node} {other}");
        }
    }

    #[test]
    fn rejects_directory_writable_by_others() {
        let directory = tempfile::tempdir().unwrap();
        for (mode, expected) in [(0o755, true), (0o775, false), (0o1777, false)] {
            fs::set_permissions(directory.path(), Permissions::from_mode(mode)).unwrap();
            assert_eq!(is_protected(directory.path()), expected, "{mode:o}");
        }
    }
}
