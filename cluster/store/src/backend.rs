//! A redb storage backend on top of the disk port, and the latch that closes a database after its first failure.

mod backlog;

use std::{
    io,
    sync::{
        Arc, OnceLock,
        atomic::{AtomicBool, Ordering},
    },
};

use redb::{BackendError, StorageBackend};

pub(crate) use self::backlog::BackloggedFile;
use crate::{disk::DiskFile, error::StoreError};

/// The offset of redb's first page. Our header is padded to a full page so that redb's pages stay aligned.
pub(crate) const HEADER_BYTES: u64 = 4_096;

/// Remembers the first failure of a database, after which this instance performs no more I/O.
///
/// After a failed write or sync, the content of the disk is unknown. A later successful sync proves nothing, because
/// Linux drops the pages that it could not write.
#[derive(Debug)]
pub(crate) struct FailureLatch {
    file: &'static str,
    first: OnceLock<StoreError>,
}

impl FailureLatch {
    pub(crate) fn new(file: &'static str) -> Arc<Self> {
        Arc::new(Self { file, first: OnceLock::new() })
    }

    /// Returns an error if the database is closed.
    pub(crate) fn check(&self) -> Result<(), StoreError> {
        match self.first.get() {
            None => Ok(()),
            Some(first) => {
                Err(StoreError::Closed { file: self.file, reason: format!("{}: {}", first.code(), tail(first)) })
            }
        }
    }

    /// Closes the database and returns its first failure, which may be older than `error`.
    pub(crate) fn close(&self, error: StoreError) -> StoreError {
        let first = self.first.get_or_init(|| {
            // A full disk fails again on every retry, so the callers decide when to log it.
            if !error.is_full() {
                tracing::error!(file = self.file, code = %error.code(), %error, "the store was closed after a failure");
            }
            error
        });
        first.clone()
    }

    pub(crate) fn failure(&self) -> Option<&StoreError> {
        self.first.get()
    }

    pub(crate) fn file(&self) -> &'static str {
        self.file
    }
}

/// Returns only the cause of an error, because the enclosing error already includes advice.
fn tail(error: &StoreError) -> String {
    match error {
        StoreError::Disk { tried, found, .. } | StoreError::Full { tried, found, .. } => {
            format!("cannot {tried}: {found}")
        }
        StoreError::Corrupt { found, .. } => found.clone(),
        other => other.to_string(),
    }
}

/// Exposes a disk file to redb, starting at the offset [`HEADER_BYTES`].
#[derive(Debug)]
pub(crate) struct Backend {
    file: Arc<dyn DiskFile>,
    latch: Arc<FailureLatch>,
    /// Whether the last operation changed the file's length.
    was_resized: AtomicBool,
    /// Whether a sync must precede the next write of redb's header.
    needs_sync: AtomicBool,
}

impl Backend {
    pub(crate) const fn new(file: Arc<dyn DiskFile>, latch: Arc<FailureLatch>) -> Self {
        Self { file, latch, was_resized: AtomicBool::new(false), needs_sync: AtomicBool::new(false) }
    }

    fn sync_now(&self) -> io::Result<()> {
        self.latch.check().map_err(io::Error::other)?;
        self.needs_sync.store(false, Ordering::Relaxed);
        self.file.sync().inspect_err(|error| drop(self.latch.close(StoreError::sync(self.latch.file(), "sync", error))))
    }

    fn run<T>(&self, tried: &'static str, act: impl FnOnce(&dyn DiskFile) -> io::Result<T>) -> Result<T, BackendError> {
        self.latch.check().map_err(io::Error::other)?;
        let close = |error: &io::Error| drop(self.latch.close(StoreError::disk(self.latch.file(), tried, error)));
        Ok(act(&*self.file).inspect_err(close)?)
    }
}

impl StorageBackend for Backend {
    fn len(&self) -> Result<u64, BackendError> {
        self.run("read the length", |file| Ok(file.len()?.saturating_sub(HEADER_BYTES)))
    }

    fn read(&self, offset: u64, out: &mut [u8]) -> Result<(), BackendError> {
        self.run("read", |file| file.read(offset + HEADER_BYTES, out))
    }

    fn set_len(&self, len: u64) -> Result<(), BackendError> {
        self.was_resized.store(true, Ordering::Relaxed);
        self.run("change the length", |file| file.set_len(len + HEADER_BYTES))
    }

    fn sync_data(&self) -> Result<(), BackendError> {
        // redb syncs a grown file while it holds a lock that every read needs, so a stalled disk would block actors.
        // That sync only makes the new length durable before redb's header refers to it, and can wait until then.
        if self.was_resized.swap(false, Ordering::Relaxed) {
            self.needs_sync.store(true, Ordering::Relaxed);
            return Ok(());
        }
        Ok(self.sync_now()?)
    }

    fn write(&self, offset: u64, data: &[u8]) -> Result<(), BackendError> {
        self.was_resized.store(false, Ordering::Relaxed);
        if offset == 0 && self.needs_sync.load(Ordering::Relaxed) {
            self.sync_now()?;
        }
        self.run("write", |file| file.write(offset + HEADER_BYTES, data))
    }
}
