//! Runs blocking file operations on threads, and tracks when they have all finished.

use std::{
    io,
    sync::{
        Arc, Mutex, MutexGuard, PoisonError,
        atomic::{AtomicBool, Ordering},
    },
    time::Duration,
};

use postroad_core::time::Clock;
use tokio::sync::{RwLock, oneshot};

use crate::{
    error::Error,
    files::{About, Files, Place, Root},
    ports::{Pending, Threads},
};

/// A job's handle to the files.
pub(crate) struct Disk {
    pub(crate) files: Arc<dyn Files>,
    is_dropped: AtomicBool,
    /// Whether the roots are outside the workload's data, so that errors must not use the names of the live roots.
    is_elsewhere: bool,
}

impl Disk {
    fn new(files: &Arc<dyn Files>) -> Self {
        Self { files: Arc::clone(files), is_dropped: AtomicBool::new(false), is_elsewhere: false }
    }

    /// A cancellation point for long jobs. Fails if the call that started the job has been dropped.
    pub(crate) fn check_cancelled(&self) -> Result<(), Error> {
        if self.is_dropped.load(Ordering::Relaxed) { Err(Error::Failed("the copy was aborted".into())) } else { Ok(()) }
    }

    /// Makes one call to the port, and adds the action and the path to any error.
    pub(crate) fn at<T>(
        &self,
        action: &str,
        place: Place<'_>,
        call: impl FnOnce(&dyn Files) -> io::Result<T>,
    ) -> Result<T, Error> {
        call(&*self.files).map_err(|error| Error::from_io(action, &self.name(place), &error))
    }

    pub(crate) fn about(&self, place: Place<'_>) -> Result<Option<About>, Error> {
        self.at("stat", place, |files| files.about(place))
    }

    pub(crate) fn sync(&self, root: usize) -> Result<(), Error> {
        self.at("sync", top(root), |files| files.sync(Root::Data(root)))
    }

    pub(crate) fn sync_all(&self) -> Result<(), Error> {
        (0..self.files.roots().len()).try_for_each(|root| self.sync(root))
    }

    /// Formats a place for an error message. Paths are untrusted, so they are quoted and escaped.
    pub(crate) fn name(&self, place: Place<'_>) -> String {
        let root = match place.root {
            Root::Data(root) => match self.files.root_path(root) {
                Some(path) if self.is_elsewhere => path,
                _ => self.files.roots()[root].clone(),
            },
            Root::Own => self.files.own_path().unwrap_or_else(|| "the copier's directory".to_owned()),
        };
        if place.path.is_empty() {
            return root;
        }
        let path: String = String::from_utf8_lossy(place.path).chars().take(200).collect();
        format!("{path:?} in {root}")
    }
}

pub(crate) const fn top(root: usize) -> Place<'static> {
    Place { root: Root::Data(root), path: b"" }
}

/// A value that jobs share behind a mutex.
#[derive(Default)]
pub(crate) struct Shared<T>(Arc<Mutex<T>>);

impl<T> Shared<T> {
    pub(crate) fn new(value: T) -> Self {
        Self(Arc::new(Mutex::new(value)))
    }

    pub(crate) fn lock(&self) -> MutexGuard<'_, T> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl<T> Clone for Shared<T> {
    fn clone(&self) -> Self {
        Self(Arc::clone(&self.0))
    }
}

/// Runs the blocking jobs of one call of a `Site`. Dropping it cancels them at their next [`Disk::check_cancelled`].
pub(crate) struct Work<'a> {
    threads: &'a dyn Threads,
    pub(crate) clock: &'a dyn Clock,
    disk: Arc<Disk>,
    /// Each job holds a read lock until it finishes, even if its call was dropped.
    busy: Arc<RwLock<()>>,
}

impl<'a> Work<'a> {
    pub(crate) fn new(
        files: &Arc<dyn Files>,
        threads: &'a dyn Threads,
        clock: &'a dyn Clock,
        busy: Arc<RwLock<()>>,
    ) -> Self {
        Self { threads, clock, disk: Arc::new(Disk::new(files)), busy }
    }

    /// Makes errors show the paths of the roots instead of their names.
    pub(crate) fn elsewhere(mut self) -> Self {
        self.disk = Arc::new(Disk { is_elsewhere: true, ..Disk::new(&self.disk.files) });
        self
    }

    pub(crate) fn roots(&self) -> &[String] {
        self.disk.files.roots()
    }

    /// The current time on the clock that file stamps use.
    pub(crate) fn now(&self) -> i64 {
        self.disk.files.now()
    }

    /// The host's boot time on the clock that file stamps use. It changes after a reboot, or when that clock is set.
    pub(crate) fn epoch(&self) -> i64 {
        self.now().saturating_sub_unsigned(self.clock.now().0)
    }

    /// Waits for the jobs of dropped calls to finish.
    pub(crate) async fn idle(&self) {
        drop(self.busy.write().await);
    }

    /// Starts a job immediately, without waiting for the returned future to be polled.
    pub(crate) fn run<T: Send + 'static>(
        &self,
        job: impl FnOnce(&Disk) -> Result<T, Error> + Send + 'static,
    ) -> Pending<Result<T, Error>> {
        let disk = Arc::clone(&self.disk);
        let busy = Arc::clone(&self.busy).try_read_owned();
        start(self.threads, move || {
            let _busy = busy;
            disk.check_cancelled().and_then(|()| job(&disk))
        })
    }

    pub(crate) fn on<V: Send + 'static, T: Send + 'static>(
        &self,
        value: &Shared<V>,
        job: impl FnOnce(&mut V, &Disk) -> Result<T, Error> + Send + 'static,
    ) -> Pending<Result<T, Error>> {
        let value = value.clone();
        self.run(move |disk| job(&mut value.lock(), disk))
    }
}

impl Drop for Work<'_> {
    fn drop(&mut self) {
        self.disk.is_dropped.store(true, Ordering::Relaxed);
    }
}

/// Runs a read-only job, which later calls do not need to wait for.
pub(crate) fn run_read_only<T: Send + 'static>(
    files: &Arc<dyn Files>,
    threads: &dyn Threads,
    job: impl FnOnce(&Disk) -> Result<T, Error> + Send + 'static,
) -> Pending<Result<T, Error>> {
    let disk = Disk::new(files);
    start(threads, move || job(&disk))
}

fn start<T: Send + 'static>(
    threads: &dyn Threads,
    job: impl FnOnce() -> Result<T, Error> + Send + 'static,
) -> Pending<Result<T, Error>> {
    let (sender, mut result) = oneshot::channel();
    let ended = threads.run(Box::new(move || drop(sender.send(job()))));
    Box::pin(async move {
        ended.await;
        result.try_recv().unwrap_or_else(|_| Err(Error::Failed("a thread exited before finishing its work".into())))
    })
}

/// Awaits `future` with a timeout. Returns `None` if the timeout expires first.
pub(crate) async fn within<T>(clock: &dyn Clock, time: Duration, future: impl Future<Output = T>) -> Option<T> {
    let deadline = clock.now().saturating_add(time);
    tokio::select! {
        biased;
        value = future => Some(value),
        // Create the timer lazily, because most futures are ready immediately.
        () = async { clock.sleep_until(deadline).await } => None,
    }
}
