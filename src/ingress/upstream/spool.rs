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
use tokio::{
    sync::{Semaphore, oneshot},
    task::{JoinHandle, spawn_blocking},
    time::timeout,
};

/// The total size limit of a node's spool files, so that slow clients cannot fill the disk. It is twice the largest
/// request buffer.
const ALL_BYTES_MAX: u64 = 2 * postroad_cluster::workload::limits::REQUEST_BUFFER_BYTES_MAX;

/// Spool files also use at most half of the free disk space above this reserve, which the node's own data may need.
const FREE_BYTES_MIN: u64 = 256 << 20;

/// The size of each read or write.
pub(super) const CHUNK_BYTES: usize = 64 << 10;

/// The limit on threads that create, write or close spool files. A stalled disk would otherwise occupy all of tokio's
/// blocking threads, which name lookups need too.
const THREADS_MAX: usize = 32;

/// How long a write may take before a body that does not need the disk is streamed instead.
const WRITE_TIMEOUT: Duration = Duration::from_secs(5);

/// The disk space and the threads that all spool files of a node share.
pub(crate) struct SpoolBudget {
    bytes: AtomicU64,
    threads: Arc<Semaphore>,
    warned_at: Mutex<Option<Instant>>,
}

impl Default for SpoolBudget {
    fn default() -> Self {
        Self { bytes: AtomicU64::new(0), threads: Arc::new(Semaphore::new(THREADS_MAX)), warned_at: Mutex::default() }
    }
}

impl SpoolBudget {
    /// Runs `work` on a blocking thread, which counts toward the limit even if the caller stops waiting.
    async fn run<T: Send + 'static>(&self, work: impl FnOnce() -> T + Send + 'static) -> io::Result<T> {
        let thread = Arc::clone(&self.threads).acquire_owned().await.map_err(io::Error::other)?;
        let running = spawn_blocking(move || {
            let _thread = thread;
            work()
        });
        Ok(running.await?)
    }

    /// Logs a spool error at most once a minute, because any client can cause one.
    fn warn(&self, error: &io::Error) {
        let mut warned_at = lock(&self.warned_at);
        if warned_at.is_none_or(|at| at.elapsed() >= Duration::from_mins(1)) {
            *warned_at = Some(Instant::now());
            tracing::warn!(%error, "forwarding request bodies without buffering");
        }
    }
}

/// Writes a chunk to the spool file and returns whether that succeeded. If not, the rest of the body is streamed to the
/// replica. Only a body without a length waits for a stalled disk, because some applications would treat it as empty.
pub(super) async fn spill(
    spool: &mut Option<Spool>,
    chunk: Bytes,
    has_length: bool,
    budget: &Arc<SpoolBudget>,
) -> bool {
    let writing = async {
        match spool {
            Some(spool) => spool.write(chunk).await,
            None => spool.insert(Spool::create(budget).await?).write(chunk).await,
        }
    };
    let stalled = |_| Err(io::Error::other(format!("the disk did not respond within {} s", WRITE_TIMEOUT.as_secs())));
    let written =
        if has_length { timeout(WRITE_TIMEOUT, writing).await.unwrap_or_else(stalled) } else { writing.await };
    written.inspect_err(|error| budget.warn(error)).is_ok()
}

pub(super) struct Spool {
    file: Arc<File>,
    budget: Arc<SpoolBudget>,
    written: u64,
    read: u64,
    reading: Option<JoinHandle<io::Result<Vec<u8>>>>,
    /// Dropping this makes another task close the file. It is declared after `file`, so it is dropped later.
    _in_use: oneshot::Sender<()>,
}

impl Spool {
    /// Creates a file in `TMPDIR` or `/var/tmp`. `/tmp` is not the default, because many hosts keep it in memory.
    async fn create(budget: &Arc<SpoolBudget>) -> io::Result<Self> {
        let file = budget.run(|| {
            let folder = PathBuf::from(env::var_os("TMPDIR").unwrap_or_else(|| "/var/tmp".into()));
            // Avoid `O_TMPFILE`, which the file systems of many containers do not support.
            let path = folder.join(format!("postroad-body-{:x}", RandomState::new().hash_one(())));
            let file = File::options().read(true).write(true).create_new(true).mode(0o600).open(&path);
            let unnamed = file.and_then(|file| fs::remove_file(&path).map(|()| file));
            unnamed
                .map_err(|error| io::Error::other(format!("could not create a file in {}: {error}", folder.display())))
        });
        let file = Arc::new(file.await??);
        let (in_use, dropped) = oneshot::channel();
        let last_reference = Arc::clone(&file);
        let closing_budget = Arc::clone(budget);
        // Closing an unlinked file frees its blocks, which waits for the disk. The thread that drops the spool also
        // carries links and lease renewals, so it must not close the file.
        tokio::spawn(async move {
            let _ = dropped.await;
            let _ = closing_budget.run(move || drop(last_reference)).await;
        });
        Ok(Self { file, budget: Arc::clone(budget), written: 0, read: 0, reading: None, _in_use: in_use })
    }

    /// Appends a chunk. After an error, the data written so far can still be read.
    async fn write(&mut self, chunk: Bytes) -> io::Result<()> {
        let file = Arc::clone(&self.file);
        let at = self.written;
        let length = chunk.len() as u64;
        let held = self.budget.bytes.load(Ordering::Relaxed) + length;
        let writing = self.budget.run(move || {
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

#[cfg(test)]
mod tests {
    use tokio::time::sleep;

    use super::*;

    const CHUNK: Bytes = Bytes::from_static(b"chunk");

    #[tokio::test(start_paused = true)]
    async fn stalled_disk_delays_only_bodies_without_a_length() {
        let budget = Arc::new(SpoolBudget::default());
        let stalled = budget.threads.acquire_many(THREADS_MAX as u32).await.unwrap();
        let patience = WRITE_TIMEOUT * 2;
        assert_eq!(timeout(patience, spill(&mut None, CHUNK, true, &budget)).await, Ok(false));
        assert!(timeout(patience, spill(&mut None, CHUNK, false, &budget)).await.is_err());
        drop(stalled);
        Spool::create(&budget).await.unwrap();
    }

    #[tokio::test]
    async fn dropping_a_spool_leaves_closing_its_file_to_another_thread() {
        let spool = Spool::create(&Arc::default()).await.unwrap();
        let file = Arc::downgrade(&spool.file);
        drop(spool);
        assert_eq!(file.strong_count(), 1);
        let closed = async {
            while file.strong_count() > 0 {
                sleep(Duration::from_millis(1)).await;
            }
        };
        timeout(Duration::from_mins(1), closed).await.unwrap();
    }
}
