//! An original has no gate, since Postroad has not created it. Once it has stopped, its cgroups are made anew and
//! frozen. That is the seal: a runtime refuses to start a container in a frozen cgroup.

use std::{
    fs::{self, File},
    io::{self, Write as _},
    path::{Path, PathBuf},
};

use postroad_cluster::id::Name;

use crate::workload::{
    cgroup::{self, Cgroup},
    message::{line, read},
};

/// The cgroups of the originals that keepers have held, in a file for each workload. The files outlast a reboot.
#[derive(Clone, Debug)]
pub(super) struct Originals(PathBuf);

impl Originals {
    /// Those in the directory of keepers.
    pub(super) fn within(directory: &Path) -> Self {
        Self(directory.join("originals"))
    }

    pub(super) fn remember(&self, workload: &Name, groups: &[PathBuf]) -> io::Result<()> {
        fs::create_dir_all(&self.0)?;
        let unfinished = self.0.join(format!("{workload}.new"));
        let mut file = File::create(&unfinished)?;
        file.write_all(line(&groups).as_bytes())?;
        file.sync_all()?;
        fs::rename(unfinished, self.0.join(workload.as_str()))
    }

    pub(super) fn forget(&self, workload: &Name) -> io::Result<()> {
        match fs::remove_file(self.0.join(workload.as_str())) {
            Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(()),
            removed => removed,
        }
    }

    fn groups(&self, workload: &Name) -> Result<Vec<Cgroup>, String> {
        let path = self.0.join(workload.as_str());
        let paths: Vec<PathBuf> = match fs::read_to_string(&path) {
            Ok(text) => read(&text).ok_or_else(|| format!("{} is damaged; remove it", path.display()))?,
            Err(error) if error.kind() == io::ErrorKind::NotFound => Vec::new(),
            Err(error) => return Err(format!("could not read {}: {error}", path.display())),
        };
        Ok(paths.into_iter().map(Cgroup::at).collect())
    }

    /// Seals every container that can be sealed, also if another one cannot.
    pub(super) fn seal(&self, workload: &Name) -> Result<(), String> {
        let outcomes: Vec<io::Result<()>> = self.groups(workload)?.iter().map(seal).collect();
        outcomes
            .into_iter()
            .collect::<io::Result<()>>()
            .map_err(|error| format!("could not seal the original: {error}"))
    }

    pub(super) fn workloads(&self) -> Vec<Name> {
        let entries = fs::read_dir(&self.0).into_iter().flatten().flatten();
        entries.filter_map(|entry| entry.file_name().to_str()?.parse().ok()).collect()
    }

    /// A reboot removes all seals.
    pub(super) fn renew_seals(&self) {
        for workload in self.workloads() {
            if let Err(error) = self.seal(&workload) {
                // An original that still runs is sealed after its end.
                tracing::debug!("{workload}: {error}");
            }
        }
    }

    pub(super) fn unseal(&self, workload: &Name) -> Result<(), String> {
        let failed = |error: io::Error| format!("could not remove the original's seal: {error}");
        for group in self.groups(workload)?.iter().filter(|group| group.is_frozen()) {
            if group.is_empty() {
                fs::remove_dir(group.path()).map_err(failed)?;
            } else if cgroup::is_hybrid() {
                // A start has run into the seal. Without cgroup v1 this would be a container that a person has paused.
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
