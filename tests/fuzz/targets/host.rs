//! A host for the copier's fuzz targets, with a simulated disk, threads that run their work immediately, and a frozen
//! clock.

use std::{
    future::ready,
    io,
    sync::{Arc, Mutex, MutexGuard},
    time::Duration,
};

use postroad_copier::{
    Error, Keeping, Site,
    files::{Files, Kind},
    ports::{Freezer, Pending, Threads},
};
use tokio::{runtime::Builder, time::timeout};

use super::{
    content::Content,
    disk::{Details, Disk, ESCAPES_ROOT},
    files::SimFiles,
    packet::FrozenClock,
};

/// The names of the data directory and the copier's directory on the disk.
pub(crate) const DATA: &str = "data";
pub(crate) const OWN: &str = "own";

pub(crate) const WORKLOAD: u64 = 7;
pub(crate) const TERM: u64 = 1;

/// Everything that a copy preserves about each path. The number is its hard link count.
pub(crate) type FileTree = Vec<(Vec<u8>, Kind, u32, Details, Content)>;

pub(crate) fn file_tree(disk: &Disk) -> FileTree {
    let mut file_tree = FileTree::new();
    for (path, id) in disk.walk(DATA) {
        let inode = disk.inode(id);
        let details = Details { changed: 0, ..inode.body.details.clone() };
        file_tree.push((path, inode.kind, inode.about().links, details, inode.body.content.clone()));
    }
    file_tree
}

/// Time only advances while all tasks are waiting, so a hang fails immediately.
pub(crate) fn block_on<T>(future: impl Future<Output = T>) -> T {
    let runtime =
        Builder::new_current_thread().enable_time().start_paused(true).build().expect("failed to build the runtime");
    runtime.block_on(async { timeout(Duration::from_hours(1), future).await }).expect("timed out")
}

#[derive(Debug)]
pub(crate) struct Machine {
    pub(crate) disk: Disk,
    pub(crate) has_written_data: bool,
    /// Whether the port had to reject a path that goes through a symbolic link or a file.
    pub(crate) has_refused_path: bool,
    /// If set, collects every state of the disk in which a journal exists.
    pub(crate) snapshots: Option<Vec<Disk>>,
}

/// Replaces the simulation's `SimDataHost`. It has the same type name and methods, so that [`SimFiles`] compiles
/// unchanged.
#[derive(Clone, Debug)]
pub(crate) struct SimDataHost(Arc<Mutex<Machine>>);

impl SimDataHost {
    pub(crate) fn new(disk: Disk) -> Self {
        Self(Arc::new(Mutex::new(Machine { disk, has_written_data: false, has_refused_path: false, snapshots: None })))
    }

    pub(crate) fn lock(&self) -> MutexGuard<'_, Machine> {
        self.0.lock().expect("the mutex is poisoned")
    }

    pub(crate) fn disk(&self) -> Disk {
        self.lock().disk.clone()
    }

    pub(crate) fn files(&self) -> Arc<dyn Files> {
        let roots = vec![DATA.to_owned()];
        Arc::new(SimFiles { host: self.clone(), places: roots.clone(), roots, own: OWN.to_owned() })
    }

    pub(crate) fn site(&self) -> Site {
        let mut site = Site::new(Arc::new(self.clone()), Arc::new(FrozenClock));
        site.set_keeping(Keeping { tells_counter: true, ..Keeping::default() });
        site
    }

    /// Recovers as a standby does on startup, and returns whether it then reports a copy.
    pub(crate) async fn has_copy(&self) -> Result<bool, Error> {
        let record = self.site().stand_by(&self.files(), WORKLOAD, TERM, None).await?;
        Ok(record.copy.is_some())
    }

    pub(crate) fn stamp_time(&self) -> i64 {
        self.lock().disk.now
    }

    pub(crate) fn call<T>(&self, call: impl FnOnce(&mut Disk) -> io::Result<T>) -> io::Result<T> {
        let mut machine = self.lock();
        let Machine { disk, has_refused_path, snapshots, .. } = &mut *machine;
        disk.now += 1;
        let changes = disk.changes;
        let result = call(disk);
        if let Err(error) = &result {
            assert_ne!(
                error.to_string(),
                ESCAPES_ROOT,
                "the copier should have rejected this path before it reached the port"
            );
            *has_refused_path |= error.kind() == io::ErrorKind::NotADirectory;
        }
        if let Some(snapshots) = snapshots
            && disk.changes > changes
            && disk.find(OWN, b"journal").is_ok()
        {
            snapshots.push(disk.clone());
        }
        result
    }

    pub(crate) fn note_write_to_data(&self) {
        self.lock().has_written_data = true;
    }

    pub(crate) fn record_violation(&self, check: &str, what: &str) {
        panic!("{check}: the copier has {what}: {self:?}");
    }
}

impl Threads for SimDataHost {
    fn run(&self, work: Box<dyn FnOnce() + Send>) -> Pending<()> {
        work();
        Box::pin(ready(()))
    }
}

/// There is no program to freeze here.
impl Freezer for SimDataHost {
    fn freeze(&self, _at_most: Duration) -> Pending<Result<(), String>> {
        Box::pin(ready(Ok(())))
    }

    fn thaw(&self) -> Pending<Result<Duration, String>> {
        Box::pin(ready(Ok(Duration::ZERO)))
    }
}
