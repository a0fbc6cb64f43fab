//! Stores the part of a buffered request body that does not fit in memory. The file is unlinked, so it disappears when
//! the process exits.

use std::{
    env,
    fs::{self, File},
    hash::{BuildHasher as _, RandomState},
    io,
    os::unix::fs::{FileExt as _, OpenOptionsExt as _},
    path::PathBuf,
    pin::Pin,
    sync::{
        Arc, Mutex,
        atomic::{AtomicU64, Ordering},
    },
    task::{Context, Poll, ready},
    time::{Duration, Instant},
};

use bytes::Bytes;
use postroad_runtime::locks::lock;
use rustix::fs::fstatvfs;
use tokio::task::{JoinHandle, spawn_blocking};

/// The total size limit of a node's spool files, so that slow clients cannot fill the disk. It is twice the largest
/// request buffer.
const ALL_BYTES_MAX: u64 = 2 * postroad_cluster::workload::limits::REQUEST_BUFFER_BYTES_MAX;

/// Spool files also use at most half of the free disk space above this reserve, which the node's own data may need.
const FREE_BYTES_MIN: u64 = 256 << 20;

/// The size of each read or write.
pub(super) const CHUNK_BYTES: usize = 64 << 10;

/// The disk usage that all spool files of a node share.
#[derive(Default)]
pub(crate) struct SpoolBudget {
    bytes: AtomicU64,
    warned_at: Mutex<Option<Instant>>,
}

impl SpoolBudget {
    /// Logs a spool error at most once a minute, because any client can cause one.
    pub(super) fn warn(&self, error: &io::Error) {
        let mut warned_at = lock(&self.warned_at);
        if warned_at.is_none_or(|at| at.elapsed() >= Duration::from_mins(1)) {
            *warned_at = Some(Instant::now());
            tracing::warn!(%error, "forwarding request bodies without buffering");
        }
    }
}

pub(super) struct Spool {
    file: Arc<File>,
    budget: Arc<SpoolBudget>,
    written: u64,
    read: u64,
    reading: Option<JoinHandle<io::Result<Vec<u8>>>>,
}

impl Spool {
    /// Creates a file in `TMPDIR` or `/var/tmp`. `/tmp` is not the default, because many hosts keep it in memory.
    pub(super) async fn create(budget: &Arc<SpoolBudget>) -> io::Result<Self> {
        let file = spawn_blocking(|| {
            let folder = PathBuf::from(env::var_os("TMPDIR").unwrap_or_else(|| "/var/tmp".into()));
            // Avoid `O_TMPFILE`, which the file systems of many containers do not support.
            let path = folder.join(format!("postroad-body-{:x}", RandomState::new().hash_one(())));
            let file = File::options().read(true).write(true).create_new(true).mode(0o600).open(&path);
            let unnamed = file.and_then(|file| fs::remove_file(&path).map(|()| file));
            unnamed
                .map_err(|error| io::Error::other(format!("could not create a file in {}: {error}", folder.display())))
        });
        let file = Arc::new(file.await??);
        Ok(Self { file, budget: Arc::clone(budget), written: 0, read: 0, reading: None })
    }

    /// Appends a chunk. After an error, the data written so far can still be read.
    pub(super) async fn write(&mut self, chunk: Bytes) -> io::Result<()> {
        let file = Arc::clone(&self.file);
        let at = self.written;
        let length = chunk.len() as u64;
        let held = self.budget.bytes.load(Ordering::Relaxed) + length;
        let writing = spawn_blocking(move || {
            let space = fstatvfs(&*file)?;
            if held > ALL_BYTES_MAX.min(space.f_bavail.saturating_mul(space.f_frsize).saturating_sub(FREE_BYTES_MIN)) {
                return Err(io::Error::other("this node has reached its limit for buffered request bodies"));
            }
            file.write_all_at(&chunk, at)
        });
        writing.await??;
        self.written += length;
        self.budget.bytes.fetch_add(length, Ordering::Relaxed);
        Ok(())
    }

    pub(super) const fn unread(&self) -> u64 {
        self.written - self.read
    }

    pub(super) fn poll_chunk(&mut self, waker: &mut Context<'_>) -> Poll<io::Result<Bytes>> {
        let at = self.read;
        let length = self.unread().min(CHUNK_BYTES as u64) as usize;
        let reading = self.reading.get_or_insert_with(|| {
            let file = Arc::clone(&self.file);
            let mut chunk = vec![0; length];
            spawn_blocking(move || file.read_exact_at(&mut chunk, at).map(|()| chunk))
        });
        let chunk = ready!(Pin::new(reading).poll(waker));
        self.reading = None;
        self.read = at + length as u64;
        Poll::Ready(Ok(chunk??.into()))
    }
}

impl Drop for Spool {
    fn drop(&mut self) {
        self.budget.bytes.fetch_sub(self.written, Ordering::Relaxed);
    }
}
