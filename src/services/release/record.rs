//! The on-disk record of which release is installed. The worker writes what it wants to run next, and the supervisor
//! writes the outcome. Binaries of different releases share the file, so readers ignore unknown fields.

use std::{
    fs::{self, File, TryLockError},
    io::{self, ErrorKind},
    os::unix::fs::MetadataExt as _,
    path::{Path, PathBuf},
    thread,
    time::{Duration, Instant},
};

use postroad_actors::ports::release::Outcome;
use postroad_cluster::{
    archive::Digest,
    refusal::{Refusal, code},
};
use serde::{Deserialize, Serialize};

use super::directory::{self, Directory};

/// How long to wait for the other process to release the lock. A hung worker must not block the supervisor forever.
const LOCK_TIMEOUT: Duration = Duration::from_secs(5);

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct Program {
    /// `None` means the host's own binary.
    pub(super) archive: Option<Digest>,
    pub(super) version: String,
}

/// A file's size and modification time, used to detect that a package or an administrator replaced the file.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct Stamp {
    bytes: u64,
    /// In whole seconds, because not every backup tool preserves more precision.
    modified: i64,
}

impl Stamp {
    pub(super) fn from_path(path: &Path) -> Option<Self> {
        fs::metadata(path).ok().map(|found| Self { bytes: found.len(), modified: found.mtime() })
    }
}

/// A binary switch that is in progress.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct Pending {
    pub(super) number: u64,
    pub(super) to: Program,
    /// The binary that a rollback returns to once this switch has succeeded.
    pub(super) previous: Option<Program>,
    /// Whether the supervisor has started the switch.
    pub(super) is_begun: bool,
}

#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub(super) struct Record {
    pub(super) current: Option<Program>,
    /// The stamp of the host's own binary at the time that `current` was installed.
    pub(super) host: Option<Stamp>,
    /// Whether the host's own binary runs instead of `current`. `current` is still kept, because the node may have been
    /// started from a different binary just this once.
    pub(super) is_overridden: bool,
    pub(super) previous: Option<Program>,
    pub(super) pending: Option<Pending>,
    pub(super) last: Option<(u64, Outcome)>,
}

fn path(directory: &Directory) -> PathBuf {
    directory.0.join("installed.json")
}

impl Record {
    pub(super) fn read(directory: &Directory) -> io::Result<Self> {
        match fs::read(path(directory)) {
            Ok(bytes) => serde_json::from_slice(&bytes).map_err(|error| io::Error::new(ErrorKind::InvalidData, error)),
            Err(error) if error.kind() == ErrorKind::NotFound => Ok(Self::default()),
            Err(error) => Err(error),
        }
    }

    /// Modifies the record under a file lock. A corrupt record is treated as empty, as it is at node startup.
    pub(super) fn change<T>(directory: &Directory, change: impl FnOnce(&mut Self) -> T) -> io::Result<T> {
        directory.create()?;
        let lock = File::open(&directory.0)?;
        let deadline = Instant::now() + LOCK_TIMEOUT;
        while let Err(error) = lock.try_lock() {
            if !matches!(error, TryLockError::WouldBlock) || Instant::now() > deadline {
                return Err(error.into());
            }
            thread::sleep(LOCK_TIMEOUT / 500);
        }
        let changed = Self::change_locked(directory, change);
        // Unlock explicitly. Closing the file would not release the lock while a child that is being spawned shares it.
        lock.unlock().and(changed)
    }

    fn change_locked<T>(directory: &Directory, change: impl FnOnce(&mut Self) -> T) -> io::Result<T> {
        let before = match Self::read(directory) {
            Err(error) if error.kind() == ErrorKind::InvalidData => Self::default(),
            read => read?,
        };
        let mut record = before.clone();
        let result = change(&mut record);
        if record != before {
            directory::replace(&path(directory), &serde_json::to_vec_pretty(&record)?)?;
        }
        Ok(result)
    }

    /// Returns the archive that the running binary came from.
    pub(super) fn installed(&self) -> Option<Digest> {
        self.current.as_ref().filter(|_| !self.is_overridden)?.archive
    }

    pub(super) fn rollback_target(&self) -> Option<&Program> {
        self.previous.as_ref().filter(|_| self.installed().is_some())
    }

    /// Returns whether this archive's binary is running, or may be needed for a pending switch or a rollback.
    pub(super) fn needs(&self, id: Digest) -> bool {
        let programs =
            [self.current.as_ref(), self.previous.as_ref(), self.pending.as_ref().map(|pending| &pending.to)];
        programs.into_iter().flatten().any(|program| program.archive == Some(id))
    }

    /// Marks the pending switch as failed.
    pub(super) fn fail(&mut self, refusal: Refusal) {
        if let Some(pending) = self.pending.take() {
            self.last = Some((pending.number, Outcome::Failed(refusal)));
        }
    }
}

pub(super) fn deferred(reason: &str) -> Refusal {
    let message = format!("the node kept its current binary: {reason}");
    Refusal::new(code::RELEASE_DEFERRED, message, "Try again: postroad update retry")
}
