//! The file of a program, held open: a package replaces the file at a path, and the old one may still be needed.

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
    /// Where it was found.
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
        // A program may be executed without the right to read it.
        Ok(Self::new(path.to_owned(), rustix::fs::open(path, OFlags::PATH | OFlags::CLOEXEC, Mode::empty())?))
    }

    /// This process's program, under the path by which it was started. That may be a symbolic link, which an upgrade
    /// points elsewhere.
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

    /// Whether a path leads to this file; nothing if it leads nowhere. The kernel lets nobody write to a program that
    /// runs, so the same file has the same content.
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
