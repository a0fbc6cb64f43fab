//! A file that turns a full disk into a slow disk, for databases that must stay readable.
//!
//! Once the disk rejects a change for lack of space, that change and all later changes are kept in memory, and reads
//! see them. They are replayed in their original order, including the syncs, so the backlog introduces no new crash
//! states. While there is a backlog, the store's commit queue neither acknowledges a commit nor starts a new one, so
//! the backlog never exceeds one commit.

use std::{
    borrow::Cow,
    collections::VecDeque,
    io,
    sync::{
        Arc, Mutex, MutexGuard, PoisonError,
        atomic::{AtomicBool, Ordering},
    },
};

use crate::{disk::DiskFile, error::StoreError};

#[derive(Clone, Debug)]
enum Change<'a> {
    Write { offset: u64, data: Cow<'a, [u8]> },
    SetLen(u64),
    Sync,
}

impl Change<'_> {
    fn into_owned(self) -> Change<'static> {
        match self {
            Self::Write { offset, data } => Change::Write { offset, data: Cow::Owned(data.into_owned()) },
            Self::SetLen(len) => Change::SetLen(len),
            Self::Sync => Change::Sync,
        }
    }
}

#[derive(Debug, Default)]
struct Backlog {
    changes: VecDeque<Change<'static>>,
    /// The error from the last change that the disk rejected.
    cause: Option<StoreError>,
}

/// A database file. Only one thread at a time may change it.
#[derive(Debug)]
pub(crate) struct BackloggedFile {
    file: Arc<dyn DiskFile>,
    name: &'static str,
    /// Whether a full disk starts a backlog instead of returning an error.
    is_enabled: AtomicBool,
    backlog: Mutex<Backlog>,
}

impl BackloggedFile {
    pub(crate) fn new(file: Arc<dyn DiskFile>, name: &'static str) -> Arc<Self> {
        Arc::new(Self { file, name, is_enabled: AtomicBool::new(false), backlog: Mutex::default() })
    }

    pub(crate) fn enable_backlog(&self) {
        self.is_enabled.store(true, Ordering::Relaxed);
    }

    /// Returns the error that caused the current backlog, or `None` if there is no backlog.
    pub(crate) fn backlog_cause(&self) -> Option<StoreError> {
        self.backlog().cause.clone()
    }

    /// Applies as much of the backlog as the disk accepts. After an error, the database must be closed.
    pub(crate) fn replay(&self) -> Result<(), StoreError> {
        loop {
            // The change stays in the backlog until it is applied, so that concurrent reads see it.
            let next = self.backlog().changes.front().cloned();
            let Some(change) = next else {
                self.backlog().cause = None;
                return Ok(());
            };
            match self.try_apply(&change) {
                Ok(true) => drop(self.backlog().changes.pop_front()),
                Ok(false) => return Ok(()),
                Err(error) if matches!(change, Change::Sync) => {
                    return Err(StoreError::sync(self.name, "sync", &error));
                }
                Err(error) => return Err(StoreError::disk(self.name, "write", &error)),
            }
        }
    }

    fn backlog(&self) -> MutexGuard<'_, Backlog> {
        self.backlog.lock().unwrap_or_else(PoisonError::into_inner)
    }

    fn submit(&self, change: Change<'_>) -> io::Result<()> {
        let is_next = self.backlog().changes.is_empty();
        if !is_next || !self.try_apply(&change)? {
            self.backlog().changes.push_back(change.into_owned());
        }
        Ok(())
    }

    /// Returns false if the change has to wait for free space.
    fn try_apply(&self, change: &Change<'_>) -> io::Result<bool> {
        let applied = match change {
            Change::Write { offset, data } => self.file.write(*offset, data),
            Change::SetLen(len) => self.file.set_len(*len),
            // A failed sync is never retried, because Linux may have dropped the pages that it could not write.
            Change::Sync => return self.file.sync().map(|()| true),
        };
        let Err(error) = applied else { return Ok(true) };
        let cause = StoreError::disk(self.name, "write", &error);
        if !cause.is_full() || !self.is_enabled.load(Ordering::Relaxed) {
            return Err(error);
        }
        self.backlog().cause = Some(cause);
        Ok(false)
    }
}

impl DiskFile for BackloggedFile {
    fn len(&self) -> io::Result<u64> {
        let backlog = self.backlog();
        let mut len = self.file.len()?;
        for change in &backlog.changes {
            match change {
                Change::Write { offset, data } => len = len.max(offset + data.len() as u64),
                Change::SetLen(new) => len = *new,
                Change::Sync => {}
            }
        }
        Ok(len)
    }

    fn read(&self, start: u64, out: &mut [u8]) -> io::Result<()> {
        let backlog = self.backlog();
        if backlog.changes.is_empty() {
            drop(backlog);
            return self.file.read(start, out);
        }
        let end = start + out.len() as u64;
        let index = |position: u64| (position.clamp(start, end) - start) as usize;
        let (stored, beyond) = out.split_at_mut(index(self.file.len()?));
        if !stored.is_empty() {
            self.file.read(start, stored)?;
        }
        beyond.fill(0);
        for change in &backlog.changes {
            match change {
                Change::Write { offset, data } => {
                    let target = &mut out[index(*offset)..index(offset + data.len() as u64)];
                    if !target.is_empty() {
                        let skipped = start.saturating_sub(*offset) as usize;
                        target.copy_from_slice(&data[skipped..skipped + target.len()]);
                    }
                }
                Change::SetLen(len) => out[index(*len)..].fill(0),
                Change::Sync => {}
            }
        }
        Ok(())
    }

    fn write(&self, offset: u64, data: &[u8]) -> io::Result<()> {
        self.submit(Change::Write { offset, data: Cow::Borrowed(data) })
    }

    fn set_len(&self, len: u64) -> io::Result<()> {
        self.submit(Change::SetLen(len))
    }

    fn sync(&self) -> io::Result<()> {
        self.submit(Change::Sync)
    }

    fn defer_commit(&self, commit: Box<dyn FnOnce() + Send>) -> bool {
        self.file.defer_commit(commit)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{Disk as _, testing::MemoryDisk};

    fn content(file: &dyn DiskFile, from: u64, until: u64) -> Vec<u8> {
        let mut bytes = vec![0xFF; (until - from) as usize];
        file.read(from, &mut bytes).unwrap();
        bytes
    }

    #[test]
    fn reads_see_the_backlog_and_replay_produces_the_same_file() {
        let disk = MemoryDisk::default();
        let file = BackloggedFile::new(disk.open("a").unwrap(), "a");
        file.write(0, &[1; 8]).unwrap();
        disk.fill(true);
        assert!(file.write(0, &[9]).is_err(), "the backlog is not enabled yet");
        file.enable_backlog();
        file.write(2, &[2; 2]).unwrap();
        file.set_len(6).unwrap();
        file.sync().unwrap();
        file.write(9, &[3; 3]).unwrap();
        file.replay().unwrap();
        assert!(file.backlog_cause().is_some_and(|cause| cause.is_full()));
        assert_eq!((disk.bytes("a"), disk.syncs()), (vec![1; 8], 0));

        let expected = [1, 1, 2, 2, 1, 1, 0, 0, 0, 3, 3, 3];
        assert_eq!(file.len().unwrap(), 12);
        for from in 0..12 {
            for until in from..=12 {
                assert_eq!(content(&*file, from, until), expected[from as usize..until as usize]);
            }
        }
        disk.fill(false);
        file.replay().unwrap();
        assert_eq!((file.backlog_cause(), disk.bytes("a"), disk.syncs()), (None, expected.to_vec(), 1));
    }
}
