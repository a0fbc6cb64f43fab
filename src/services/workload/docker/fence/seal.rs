//! Prevents adopted containers (originals) from starting again after they have stopped. Postroad did not create them,
//! so they do not mount the gate directory that blocks its own containers.
//!
//! Instead, a stopped container is *sealed*: once the engine has removed its cgroup, the node recreates that cgroup and
//! freezes it. runc refuses to start a container in a frozen cgroup, and crun blocks in it.

use std::{
    fs::{self, File},
    io::{self, Write as _},
    path::{Path, PathBuf},
};

use postroad_cluster::id::Name;
use serde::{Deserialize, Serialize};

use crate::workload::{
    cgroup::{self, Cgroup},
    message::{line, read},
    process::boot,
};

/// Records the cgroups of the adopted containers that a keeper has supervised, in one file per workload. The files
/// survive a reboot.
#[derive(Clone, Debug)]
pub(super) struct Originals(PathBuf);

#[derive(Default, Serialize, Deserialize)]
struct Original {
    groups: Vec<PathBuf>,
    /// The boot ID at the time when a keeper supervised the containers.
    boot: String,
    /// Whether all of the containers have been sealed since then.
    was_sealed: bool,
}

impl Original {
    fn cgroups(&self) -> impl Iterator<Item = Cgroup> {
        self.groups.iter().cloned().map(Cgroup::at)
    }
}

/// Why an adopted container could not be blocked from starting, or unblocked.
#[derive(Debug, thiserror::Error)]
pub(super) enum SealError {
    #[error("{} is corrupt; make sure that the original containers are stopped, then move it away", .0.display())]
    CorruptRecord(PathBuf),
    #[error("could not read {}: {error}", .path.display())]
    Read { path: PathBuf, error: io::Error },
    #[error("no cgroup is recorded for the original container")]
    NoCgroup,
    #[error("could not block the original container from starting: {0}")]
    Seal(io::Error),
    #[error("could not unblock the original container: {0}")]
    Unseal(io::Error),
}

impl Originals {
    /// Opens the records in the keepers' directory.
    pub(super) fn in_directory(directory: &Path) -> Self {
        Self(directory.join("originals"))
    }

    pub(super) fn remember(&self, workload: &Name, groups: &[PathBuf]) -> io::Result<()> {
        self.write(workload, &Original { groups: groups.to_vec(), boot: boot(), was_sealed: false })
    }

    fn write(&self, workload: &Name, original: &Original) -> io::Result<()> {
        fs::create_dir_all(&self.0)?;
        let unfinished = self.0.join(format!("{workload}.new"));
        let mut file = File::create(&unfinished)?;
        file.write_all(line(original).as_bytes())?;
        file.sync_all()?;
        fs::rename(unfinished, self.0.join(workload.as_str()))
    }

    fn forget(&self, workload: &Name) -> io::Result<()> {
        match fs::remove_file(self.0.join(workload.as_str())) {
            Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(()),
            removed => removed,
        }
    }

    /// Reads a workload's record. The record is empty if the workload has no adopted containers.
    fn read(&self, workload: &Name) -> Result<Original, SealError> {
        let path = self.0.join(workload.as_str());
        match fs::read_to_string(&path) {
            Ok(text) => read(&text).ok_or(SealError::CorruptRecord(path)),
            Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(Original::default()),
            Err(error) => Err(SealError::Read { path, error }),
        }
    }

    /// Seals all of a workload's adopted containers. If one cannot be sealed, the others still are.
    pub(super) fn seal(&self, workload: &Name) -> Result<(), SealError> {
        let original = self.read(workload)?;
        let outcomes: Vec<io::Result<()>> = original.cgroups().map(|group| seal(&group)).collect();
        outcomes.into_iter().collect::<io::Result<()>>().map_err(SealError::Seal)?;
        if original.was_sealed || original.groups.is_empty() {
            return Ok(());
        }
        self.write(workload, &Original { was_sealed: true, ..original }).map_err(SealError::Seal)
    }

    /// Seals one container. The other containers of its project may keep running.
    pub(super) fn seal_container(&self, workload: &Name, container: &str) -> Result<(), SealError> {
        let is_own = |group: &Cgroup| group.path().to_string_lossy().contains(container);
        let group = self.read(workload)?.cgroups().find(is_own).ok_or(SealError::NoCgroup)?;
        seal(&group).map_err(SealError::Seal)
    }

    /// Allows one container to start again. A keeper must be supervising the container's cgroup.
    pub(super) fn unseal_container(&self, workload: &Name, container: &str) -> Result<(), SealError> {
        let original = self.read(workload)?;
        for group in original.cgroups().filter(|group| group.path().to_string_lossy().contains(container)) {
            if group.is_frozen() && group.is_empty() {
                fs::remove_dir(group.path()).map_err(SealError::Unseal)?;
            }
        }
        Ok(())
    }

    pub(super) fn groups(&self, workload: &Name) -> Result<Vec<PathBuf>, SealError> {
        self.read(workload).map(|original| original.groups)
    }

    pub(super) fn workloads(&self) -> Vec<Name> {
        let entries = fs::read_dir(&self.0).into_iter().flatten().flatten();
        entries.filter_map(|entry| entry.file_name().to_str()?.parse().ok()).collect()
    }

    /// Recreates the frozen cgroups that a reboot removed.
    ///
    /// Records from the current boot are skipped. For those, a missing cgroup does not prove that it is safe to seal,
    /// because systemd removes an empty scope before the runtime has cleaned up. Only the engine knows when that
    /// cleanup has finished.
    pub(super) fn renew_seals(&self) {
        for workload in self.workloads() {
            if self.read(&workload).is_ok_and(|original| original.boot != boot())
                && let Err(error) = self.seal(&workload)
            {
                // The node retries after it has queried the engine.
                tracing::debug!("{workload}: {error}");
            }
        }
    }

    pub(super) fn unseal(&self, workload: &Name) -> Result<(), SealError> {
        let original = self.read(workload)?;
        for group in original.cgroups().filter(Cgroup::is_frozen) {
            if group.is_empty() {
                fs::remove_dir(group.path()).map_err(SealError::Unseal)?;
            } else if original.was_sealed || cgroup::is_hybrid() {
                // The frozen cgroup contains a process, which is a container start that the seal has blocked. Let it
                // continue. If neither condition above is true, a user paused the container, so it stays frozen.
                group.freeze(false).map_err(SealError::Unseal)?;
            }
        }
        self.forget(workload).map_err(SealError::Unseal)
    }
}

fn seal(group: &Cgroup) -> io::Result<()> {
    if !group.path().exists() {
        Cgroup::make(group.path())?.freeze(true)?;
        if !group.is_empty() {
            // A container start entered the cgroup just before it was frozen. Thaw the cgroup, or that start would hang
            // forever.
            group.freeze(false)?;
        }
    }
    if !group.is_empty() {
        Err(io::Error::other("it is running"))
    } else if group.is_frozen() {
        Ok(())
    } else {
        // This is still the cgroup that the container ran in. If it were frozen now, the engine would either remove it,
        // which undoes the seal, or be unable to clean up the container.
        Err(io::Error::other("the engine has not removed its cgroup yet"))
    }
}
