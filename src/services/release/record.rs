//! The record of what is installed. The worker writes what it wants to run next, and the supervisor how that has ended.
//! Programs of different releases share the file, so a reader ignores the fields that it does not know.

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

/// How long a process waits for the other one to finish a change. The supervisor must outlast a worker that hangs.
const LOCK_TIMEOUT: Duration = Duration::from_secs(5);

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct Program {
    /// Nothing for the host's own program.
    pub(super) archive: Option<Digest>,
    pub(super) version: String,
}

/// The size and the modification time of a file. They show when a package or an administrator has replaced it.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct Stamp {
    bytes: u64,
    /// In whole seconds, which is all that every backup keeps.
    modified: i64,
}

impl Stamp {
    pub(super) fn of(path: &Path) -> Option<Self> {
        fs::metadata(path).ok().map(|found| Self { bytes: found.len(), modified: found.mtime() })
    }
}

/// A change of the program that has not ended.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct Pending {
    pub(super) number: u64,
    pub(super) to: Program,
    /// The program to which a rollback returns once this change has succeeded.
    pub(super) previous: Option<Program>,
    /// Whether the supervisor has begun it.
    pub(super) is_begun: bool,
}

#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub(super) struct Record {
    pub(super) current: Option<Program>,
    /// The host's own program at the time when `current` was installed.
    pub(super) host: Option<Stamp>,
    /// Whether the host's own program runs instead of `current`. `current` is kept all the same, since the node may
    /// have been started by another program only once.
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

    /// Changes the record under a lock. A damaged record counts as empty, as it does when the node starts.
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
        // Closing would not release the lock while a process that is being started shares the open file.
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

    /// The archive whose program runs.
    pub(super) fn installed(&self) -> Option<Digest> {
        self.current.as_ref().filter(|_| !self.is_overridden)?.archive
    }

    pub(super) fn way_back(&self) -> Option<&Program> {
        self.previous.as_ref().filter(|_| self.installed().is_some())
    }

    /// Whether the program of this archive runs, or may be about to.
    pub(super) fn needs(&self, id: Digest) -> bool {
        let programs =
            [self.current.as_ref(), self.previous.as_ref(), self.pending.as_ref().map(|pending| &pending.to)];
        programs.into_iter().flatten().any(|program| program.archive == Some(id))
    }

    /// Ends the pending change without success.
    pub(super) fn fail(&mut self, refusal: Refusal) {
        if let Some(pending) = self.pending.take() {
            self.last = Some((pending.number, Outcome::Failed(refusal)));
        }
    }
}

pub(super) fn deferred(why: &str) -> Refusal {
    let message = format!("the node has kept its program: {why}");
    Refusal::new(code::RELEASE_DEFERRED, message, "Try again: postroad update retry")
}
