//! An original has no gate, since Postroad has not created it. Once it has stopped, its cgroups are made anew and
//! frozen. That is the seal: runc refuses to start a container in a frozen cgroup, and crun waits in it.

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

/// The cgroups of the originals that keepers have held, in a file for each workload. The files outlast a reboot.
#[derive(Clone, Debug)]
pub(super) struct Originals(PathBuf);

#[derive(Default, Serialize, Deserialize)]
struct Original {
    groups: Vec<PathBuf>,
    /// The boot in which a keeper has held it.
    boot: String,
    /// Whether all its containers have been sealed since.
    was_sealed: bool,
}

impl Original {
    fn cgroups(&self) -> impl Iterator<Item = Cgroup> {
        self.groups.iter().cloned().map(Cgroup::at)
    }
}

impl Originals {
    /// Those in the directory of keepers.
    pub(super) fn within(directory: &Path) -> Self {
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

    /// A workload without an original has one without cgroups.
    fn read(&self, workload: &Name) -> Result<Original, String> {
        let path = self.0.join(workload.as_str());
        match fs::read_to_string(&path) {
            Ok(text) => read(&text).ok_or_else(|| format!("{} is damaged; remove it", path.display())),
            Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(Original::default()),
            Err(error) => Err(format!("could not read {}: {error}", path.display())),
        }
    }

    /// Seals every container that can be sealed, also if another one cannot.
    pub(super) fn seal(&self, workload: &Name) -> Result<(), String> {
        let failed = |error: io::Error| format!("could not seal the original: {error}");
        let original = self.read(workload)?;
        let outcomes: Vec<io::Result<()>> = original.cgroups().map(|group| seal(&group)).collect();
        outcomes.into_iter().collect::<io::Result<()>>().map_err(failed)?;
        if original.was_sealed || original.groups.is_empty() {
            return Ok(());
        }
        self.write(workload, &Original { was_sealed: true, ..original }).map_err(failed)
    }

    /// Seals one container, while the others of its project may run on.
    pub(super) fn seal_container(&self, workload: &Name, container: &str) -> Result<(), String> {
        let is_own = |group: &Cgroup| group.path().to_string_lossy().contains(container);
        let group = self.read(workload)?.cgroups().find(is_own).ok_or("the original's cgroup is not on record")?;
        seal(&group).map_err(|error| format!("could not seal the original: {error}"))
    }

    /// Lets one container start again, whose cgroup a keeper holds.
    pub(super) fn unseal_container(&self, workload: &Name, container: &str) -> Result<(), String> {
        let original = self.read(workload)?;
        for group in original.cgroups().filter(|group| group.path().to_string_lossy().contains(container)) {
            if group.is_frozen() && group.is_empty() {
                fs::remove_dir(group.path())
                    .map_err(|error| format!("could not remove the original's seal: {error}"))?;
            }
        }
        Ok(())
    }

    pub(super) fn groups(&self, workload: &Name) -> Result<Vec<PathBuf>, String> {
        self.read(workload).map(|original| original.groups)
    }

    pub(super) fn workloads(&self) -> Vec<Name> {
        let entries = fs::read_dir(&self.0).into_iter().flatten().flatten();
        entries.filter_map(|entry| entry.file_name().to_str()?.parse().ok()).collect()
    }

    /// A reboot removes all seals. Within one boot, only the engine can tell that it is done with an original: systemd
    /// removes an empty scope before the runtime has cleaned up.
    pub(super) fn renew_seals(&self) {
        for workload in self.workloads() {
            if self.read(&workload).is_ok_and(|original| original.boot != boot())
                && let Err(error) = self.seal(&workload)
            {
                // The node tries again when it has asked the engine.
                tracing::debug!("{workload}: {error}");
            }
        }
    }

    pub(super) fn unseal(&self, workload: &Name) -> Result<(), String> {
        let failed = |error: io::Error| format!("could not remove the original's seal: {error}");
        let original = self.read(workload)?;
        for group in original.cgroups().filter(Cgroup::is_frozen) {
            if group.is_empty() {
                fs::remove_dir(group.path()).map_err(failed)?;
            } else if original.was_sealed || cgroup::is_hybrid() {
                // A start waits in the seal, and may go on now. Otherwise a person has paused the container.
                group.freeze(false).map_err(failed)?;
            }
        }
        self.forget(workload).map_err(failed)
    }
}

fn seal(group: &Cgroup) -> io::Result<()> {
    if !group.path().exists() {
        Cgroup::make(group.path())?.freeze(true)?;
        if !group.is_empty() {
            // A start has come in between, and would hang for ever.
            group.freeze(false)?;
        }
    }
    if !group.is_empty() {
        Err(io::Error::other("it runs"))
    } else if group.is_frozen() {
        Ok(())
    } else {
        // The engine would remove the seal with the cgroup, or be left with a container that it cannot clean up.
        Err(io::Error::other("the engine has not removed its cgroup yet"))
    }
}
