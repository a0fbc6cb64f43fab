//! Manages the release directory. It is inside the data directory, because the service may not write anywhere else.

use std::{
    fs::{self, DirBuilder, File, OpenOptions},
    io::{self, ErrorKind, Write as _},
    os::unix::fs::{DirBuilderExt as _, OpenOptionsExt as _},
    path::{Path, PathBuf},
};

use postroad_cluster::{
    archive::Digest,
    limits::RELEASE_FREE_BYTES_MIN,
    refusal::{Refusal, code},
};
use postroad_host::output::format;

/// File name suffixes. Each name starts with the hash of an archive.
pub(super) const PARTIAL: &str = ".part";
pub(super) const COMPLETE: &str = ".tar.gz";
pub(super) const UNPACKED: &str = "";

#[derive(Clone, Debug)]
pub(super) struct Directory(pub(super) PathBuf);

impl Directory {
    pub(super) fn in_data_directory(data: &Path) -> Self {
        Self(data.join("releases"))
    }

    pub(super) fn create(&self) -> io::Result<()> {
        create(&self.0)
    }

    pub(super) fn path(&self, id: Digest, ending: &str) -> PathBuf {
        self.0.join(format!("{id}{ending}"))
    }

    pub(super) fn program(&self, id: Digest) -> PathBuf {
        self.path(id, UNPACKED).join("postroad")
    }

    /// Lists the hashes of the archives that have an entry with this suffix.
    pub(super) fn list(&self, ending: &str) -> io::Result<Vec<Digest>> {
        let entries = match fs::read_dir(&self.0) {
            Err(error) if error.kind() == ErrorKind::NotFound => return Ok(Vec::new()),
            entries => entries?,
        };
        let id = |entry: fs::DirEntry| entry.file_name().to_str()?.strip_suffix(ending)?.parse().ok();
        Ok(entries.flatten().filter_map(id).collect())
    }

    /// Checks that writing `bytes` would leave the node enough disk space to run.
    pub(super) fn check_space(&self, bytes: u64) -> Result<(), Refusal> {
        let found = rustix::fs::statvfs(&self.0).map_err(|error| self.failed(&error.into()))?;
        let free = found.f_bavail.saturating_mul(found.f_frsize);
        let needed = bytes + RELEASE_FREE_BYTES_MIN;
        // A file system without a fixed size, such as ramfs, reports zero blocks.
        if free >= needed || found.f_blocks == 0 {
            return Ok(());
        }
        let free = format::bytes(free);
        let needed = format::bytes(needed);
        Err(no_space(format!(
            "the disk that holds {} has {free} free, but the release needs {needed}",
            self.0.display()
        )))
    }

    pub(super) fn failed(&self, error: &io::Error) -> Refusal {
        let message = format!("could not use {}: {error}", self.0.display());
        if matches!(error.kind(), ErrorKind::StorageFull | ErrorKind::QuotaExceeded) {
            return no_space(message);
        }
        Refusal::new(
            code::STORE_DISK_FAILED,
            message,
            "Check that the disk is mounted and that the node can write to it",
        )
    }
}

fn no_space(message: String) -> Refusal {
    Refusal::new(code::RELEASE_NO_SPACE, message, "Free some space on that disk, and try again")
}

/// Creates a directory with mode 0700, unless it already exists.
pub(super) fn create(path: &Path) -> io::Result<()> {
    match DirBuilder::new().mode(0o700).create(path) {
        Err(error) if error.kind() == ErrorKind::AlreadyExists => Ok(()),
        created => created.and_then(|()| sync_parent(path)),
    }
}

/// Atomically replaces a small file. After a power loss, the file has either the old or the new content.
pub(super) fn replace(path: &Path, content: &[u8]) -> io::Result<()> {
    let new = path.with_extension("new");
    let mut file = OpenOptions::new().write(true).create(true).truncate(true).mode(0o600).open(&new)?;
    file.write_all(content)?;
    file.sync_all()?;
    fs::rename(new, path)?;
    sync_parent(path)
}

pub(super) fn sync_parent(path: &Path) -> io::Result<()> {
    path.parent().map_or(Ok(()), |parent| File::open(parent)?.sync_all())
}

/// Treats "not found" as a successful removal.
pub(super) fn removed(result: io::Result<()>) -> io::Result<()> {
    result.or_else(|error| if error.kind() == ErrorKind::NotFound { Ok(()) } else { Err(error) })
}
