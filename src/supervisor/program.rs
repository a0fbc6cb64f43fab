//! An open handle to a Postroad binary. The file is held open because a package upgrade replaces the file at its path,
//! and the old binary may still be needed.

use std::{
    env,
    fs::{self, File, Metadata},
    io,
    os::{
        fd::{AsFd, AsRawFd as _, BorrowedFd, OwnedFd},
        unix::fs::MetadataExt as _,
    },
    path::{self, Path, PathBuf},
    process::Command,
};

use rustix::fs::{Mode, OFlags};

#[derive(Debug)]
pub(super) struct Program {
    /// The path at which the binary was found.
    pub(super) path: PathBuf,
    file: File,
}

fn identity(file: &Metadata) -> (u64, u64) {
    (file.dev(), file.ino())
}

impl Program {
    pub(super) fn new(path: PathBuf, file: OwnedFd) -> Self {
        Self { path, file: file.into() }
    }

    pub(super) fn open(path: &Path) -> io::Result<Self> {
        // Use `O_PATH`, because a binary may be executable without being readable.
        Ok(Self::new(path.to_owned(), rustix::fs::open(path, OFlags::PATH | OFlags::CLOEXEC, Mode::empty())?))
    }

    /// Opens this process's own binary, and records the path by which it was started. That path may be a symbolic link
    /// that an upgrade changes.
    pub(super) fn own() -> io::Result<Self> {
        let own = Self::open(Path::new("/proc/self/exe"))?;
        let name = env::args_os().next().unwrap_or_default();
        let searched = env::var_os("PATH").unwrap_or_default();
        let paths = if name.as_encoded_bytes().contains(&b'/') {
            vec![PathBuf::from(name)]
        } else {
            env::split_paths(&searched).map(|folder| folder.join(&name)).collect()
        };
        let started_by = paths.into_iter().find(|path| own.is_at(path) == Some(true));
        Ok(Self { path: started_by.map_or_else(env::current_exe, path::absolute)?, ..own })
    }

    pub(super) fn try_clone(&self) -> io::Result<Self> {
        Ok(Self { path: self.path.clone(), file: self.file.try_clone()? })
    }

    /// Whether `path` refers to this file, or `None` if the path does not exist. The kernel forbids writes to a running
    /// binary, so the same file implies the same content.
    pub(super) fn is_at(&self, path: &Path) -> Option<bool> {
        Some(identity(&fs::metadata(path).ok()?) == identity(&self.file.metadata().ok()?))
    }

    pub(super) fn command(&self) -> Command {
        Command::new(format!("/proc/self/fd/{}", self.file.as_raw_fd()))
    }
}

impl AsFd for Program {
    fn as_fd(&self) -> BorrowedFd<'_> {
        self.file.as_fd()
    }
}
