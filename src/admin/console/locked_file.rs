//! Serializes changes to the files of tokens and session keys. Without a lock, a command could write back a line that
//! another command has just revoked.

use std::{
    fs::{self, File, OpenOptions, TryLockError},
    io::{self, Write as _},
    os::unix::fs::{MetadataExt as _, OpenOptionsExt as _},
    path::Path,
    thread::sleep,
    time::{Duration, Instant},
};

/// How long to wait for the lock. Another command holds it only for a single write.
const LOCK_TIMEOUT: Duration = Duration::from_secs(30);

const LOCK_RETRY_INTERVAL: Duration = Duration::from_millis(10);

/// A file that no other command changes until this is dropped.
pub(super) struct LockedFile<'a> {
    path: &'a Path,
    _lock: File,
}

impl<'a> LockedFile<'a> {
    /// Locks the file, and creates it if it is missing.
    pub(super) fn open(path: &'a Path) -> io::Result<Self> {
        let deadline = Instant::now() + LOCK_TIMEOUT;
        while Instant::now() < deadline {
            let file = OpenOptions::new().create(true).append(true).mode(0o600).open(path)?;
            match file.try_lock() {
                Ok(()) if file.metadata()?.ino() == fs::metadata(path)?.ino() => return Ok(Self { path, _lock: file }),
                // The previous holder replaced the file after it was opened here.
                Ok(()) => {}
                Err(TryLockError::WouldBlock) => sleep(LOCK_RETRY_INTERVAL),
                Err(TryLockError::Error(error)) => return Err(error),
            }
        }
        Err(io::Error::new(io::ErrorKind::TimedOut, "another command is changing it"))
    }

    /// Replaces the file atomically and durably, so that the node never reads a partial file, and a power loss does not
    /// undo a revocation.
    pub(super) fn replace(self, text: &str) -> io::Result<()> {
        let next = self.path.with_added_extension("new");
        let mut file = OpenOptions::new().write(true).create(true).truncate(true).mode(0o600).open(&next)?;
        file.write_all(text.as_bytes())?;
        file.sync_all()?;
        fs::rename(next, self.path)?;
        File::open(self.path.with_file_name("."))?.sync_all()
    }
}
