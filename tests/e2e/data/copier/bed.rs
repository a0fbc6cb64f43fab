//! A test environment of two hosts in temporary directories, whose file operations a test can observe and make fail.

use std::{
    collections::BTreeMap,
    fmt, fs, io,
    os::unix::fs::MetadataExt as _,
    path::{Path, PathBuf},
    sync::{
        Arc, Mutex,
        atomic::{AtomicBool, AtomicU64, Ordering::Relaxed},
    },
    time::Duration,
};

use postroad_copier::{
    Ending, Error, Keeping, Kept, Record, Sending, Site,
    files::{About, Attributes, File, Files, New, Place, Root, Space},
    ports::{Freezer, Pending},
};
use postroad_core::time::{Clock, MonotonicTime, Timer, WallTime};
use postroad_host::system::files::{SystemFiles, SystemThreads};
use tempfile::TempDir;
use tokio::{
    io::{AsyncReadExt as _, AsyncWriteExt as _, duplex, split},
    time::Instant,
};

pub(super) const WORKLOAD: u64 = 7;

#[derive(Debug)]
pub(super) struct TestClock(pub(super) Instant);

impl Clock for TestClock {
    fn now(&self) -> MonotonicTime {
        MonotonicTime::ZERO.saturating_add(self.0.elapsed())
    }

    fn wall(&self) -> WallTime {
        WallTime(1 << 40).after(self.0.elapsed())
    }

    fn sleep_until(&self, deadline: MonotonicTime) -> Timer {
        Box::pin(tokio::time::sleep_until(self.0 + Duration::from_nanos(deadline.0)))
    }
}

type Hook = Box<dyn FnMut(&str, Place<'_>) -> io::Result<()> + Send>;

/// The real file system, with a hook before each call.
pub(super) struct Watched {
    real: SystemFiles,
    hook: Mutex<Hook>,
    /// How many seconds the clock is ahead, so that tests need not wait for stamps to age.
    pub(super) ahead: AtomicU64,
    /// The free bytes on a fake 100 MB disk. Only a journal or a spool uses up this space.
    pub(super) free: AtomicU64,
    pub(super) copies_on_write: AtomicBool,
    /// Whether reads of the data return a wrong first byte, without any change to the stamps.
    pub(super) corrupts_reads: AtomicBool,
    /// Extra attributes that every file appears to have.
    pub(super) attributes: Mutex<Attributes>,
}

impl Watched {
    pub(super) fn hook(&self, hook: impl FnMut(&str, Place<'_>) -> io::Result<()> + Send + 'static) {
        *self.hook.lock().unwrap() = Box::new(hook);
    }

    pub(super) fn unhook(&self) {
        self.hook(|_, _| Ok(()));
    }

    fn before(&self, call: &str, place: Place<'_>) -> io::Result<&SystemFiles> {
        (self.hook.lock().unwrap())(call, place).map(|()| &self.real)
    }
}

impl fmt::Debug for Watched {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.real.fmt(f)
    }
}

impl Files for Watched {
    fn roots(&self) -> &[String] {
        self.real.roots()
    }
    fn root_path(&self, root: usize) -> Option<String> {
        self.real.root_path(root)
    }
    fn now(&self) -> i64 {
        self.real.now() + self.ahead.load(Relaxed).cast_signed() * 1_000_000_000
    }
    fn about(&self, place: Place<'_>) -> io::Result<Option<About>> {
        self.before("about", place)?.about(place)
    }
    fn list(&self, place: Place<'_>) -> io::Result<Vec<(Vec<u8>, About)>> {
        self.before("list", place)?.list(place)
    }
    fn link_target(&self, place: Place<'_>) -> io::Result<Vec<u8>> {
        self.before("link_target", place)?.link_target(place)
    }
    fn attributes(&self, place: Place<'_>) -> io::Result<Attributes> {
        Ok([self.before("attributes", place)?.attributes(place)?, self.attributes.lock().unwrap().clone()].concat())
    }
    fn open(&self, place: Place<'_>) -> io::Result<Box<dyn File>> {
        let file = self.before("open", place)?.open(place)?;
        Ok(if self.corrupts_reads.load(Relaxed) && place.root != Root::Own {
            Box::new(CorruptingFile(file))
        } else {
            file
        })
    }
    fn open_to_write(&self, place: Place<'_>) -> io::Result<Box<dyn File>> {
        self.before("write", place)?.open_to_write(place)
    }
    fn make(&self, place: Place<'_>, new: New<'_>) -> io::Result<()> {
        self.before("write", place)?.make(place, new)
    }
    fn remove(&self, place: Place<'_>) -> io::Result<()> {
        self.before("write", place)?.remove(place)
    }
    fn rename(&self, root: Root, from: &[u8], to: &[u8]) -> io::Result<()> {
        self.before("write", Place { root, path: to })?.rename(root, from, to)
    }
    fn describe(&self, place: Place<'_>, about: &About, attributes: &Attributes) -> io::Result<()> {
        self.before("write", place)?.describe(place, about, attributes)
    }
    fn try_describe(&self, root: Root, about: &About, attributes: &Attributes) -> io::Result<()> {
        self.real.try_describe(root, about, attributes)
    }
    // Skip syncs, which would wait for the writes of all other tests. The simulation covers power cuts.
    fn sync_directory(&self, _: Place<'_>) -> io::Result<()> {
        Ok(())
    }
    fn sync(&self, _: Root) -> io::Result<()> {
        Ok(())
    }
    fn space(&self, _: Root) -> io::Result<Space> {
        let blocks = self.real.about(Place { root: Root::Own, path: b"blocks" })?.map_or(0, |about| about.stamp.size);
        let free = self.free.load(Relaxed).saturating_sub(blocks);
        Ok(Space { device: 1, free, total: 100_000_000, copies_on_write: self.copies_on_write.load(Relaxed) })
    }
}

struct CorruptingFile(Box<dyn File>);

impl File for CorruptingFile {
    fn about(&self) -> io::Result<About> {
        self.0.about()
    }
    fn read_at(&self, offset: u64, buffer: &mut [u8]) -> io::Result<usize> {
        let length = self.0.read_at(offset, buffer)?;
        buffer[0] ^= u8::from(offset == 0);
        Ok(length)
    }
    fn write_at(&self, offset: u64, bytes: &[u8]) -> io::Result<()> {
        self.0.write_at(offset, bytes)
    }
    fn punch_hole(&self, offset: u64, length: u64) -> io::Result<()> {
        self.0.punch_hole(offset, length)
    }
    fn set_size(&self, size: u64) -> io::Result<()> {
        self.0.set_size(size)
    }
    fn sync_data(&self) -> io::Result<()> {
        self.0.sync_data()
    }
}

pub(super) struct Host {
    pub(super) directory: TempDir,
    pub(super) site: Site,
    pub(super) watched: Arc<Watched>,
    pub(super) files: Arc<dyn Files>,
}

impl Host {
    pub(super) fn new(roots: &[&str]) -> Self {
        let directory = tempfile::tempdir().unwrap();
        let watched = watched(directory.path().join("own"), directory.path(), roots);
        let site = Site::new(Arc::new(SystemThreads), Arc::new(TestClock(Instant::now())));
        Self { directory, site, files: watched.clone(), watched }
    }

    pub(super) fn set_roots(&mut self, roots: &[&str]) {
        self.watched = watched(self.path("own"), self.directory.path(), roots);
        self.files = self.watched.clone();
    }

    /// Returns roots with the same names in another directory.
    pub(super) fn elsewhere(&self, directory: &Path) -> Arc<Watched> {
        let roots: Vec<&str> = self.files.roots().iter().map(String::as_str).collect();
        watched(self.path("own"), directory, &roots)
    }

    pub(super) fn path(&self, path: &str) -> PathBuf {
        self.directory.path().join(path)
    }

    pub(super) fn write(&self, path: &str, bytes: impl AsRef<[u8]>) {
        fs::create_dir_all(self.path(path).parent().unwrap()).unwrap();
        fs::write(self.path(path), bytes).unwrap();
    }

    pub(super) fn file_tree(&self) -> FileTree {
        file_tree(self.directory.path(), self.files.roots())
    }

    pub(super) async fn stand_by(&mut self, term: u64) -> Result<Record, Error> {
        self.site.stand_by(&self.files, WORKLOAD, term, None).await
    }

    pub(super) async fn kept(&mut self) -> Kept {
        self.site.kept(&self.files).await.unwrap()
    }
}

fn watched(own: PathBuf, directory: &Path, roots: &[&str]) -> Arc<Watched> {
    let roots = roots.iter().map(|name| ((*name).to_owned(), directory.join(name))).collect();
    let real = SystemFiles::new(Some(own), roots).unwrap();
    Arc::new(Watched {
        real,
        hook: Mutex::new(Box::new(|_, _| Ok(()))),
        ahead: 10.into(),
        free: 100_000_000.into(),
        copies_on_write: false.into(),
        corrupts_reads: false.into(),
        attributes: Mutex::default(),
    })
}

/// Everything that a copy preserves, by path. It is read directly, not through the copier's port.
pub(super) type FileTree = BTreeMap<PathBuf, String>;

pub(super) fn file_tree(directory: &Path, roots: &[String]) -> FileTree {
    let mut left: Vec<_> = roots.iter().map(PathBuf::from).collect();
    let mut file_tree = FileTree::new();
    let mut first_names = BTreeMap::new();
    while let Some(name) = left.pop() {
        let path = directory.join(&name);
        let Ok(about) = fs::symlink_metadata(&path) else { continue };
        let content = match about.mode() >> 12 {
            0o04 => {
                left.extend(fs::read_dir(&path).unwrap().map(|entry| name.join(entry.unwrap().file_name())));
                left.sort();
                String::new()
            }
            0o10 => {
                let mut hasher = std::hash::DefaultHasher::new();
                std::hash::Hasher::write(&mut hasher, &fs::read(&path).unwrap());
                let first = first_names.entry(about.ino()).or_insert_with(|| name.clone());
                format!("{} bytes {:x}, also {}", about.len(), std::hash::Hasher::finish(&hasher), first.display())
            }
            0o12 => fs::read_link(&path).unwrap().display().to_string(),
            0o14 => continue,
            _ => String::new(),
        };
        let mut names = [0; 1024];
        let length = rustix::fs::llistxattr(&path, &mut names[..]).unwrap_or(0);
        let mut attributes = BTreeMap::new();
        for name in names[..length].split(|byte| *byte == 0).filter(|name| !name.is_empty()) {
            let mut value = [0; 1024];
            let length = rustix::fs::lgetxattr(&path, name, &mut value[..]).unwrap();
            attributes.insert(name.escape_ascii().to_string(), value[..length].to_vec());
        }
        let owner = (about.uid(), about.gid());
        let time = (about.mtime(), about.mtime_nsec());
        file_tree.insert(name, format!("{:o} {owner:?} {time:?} {attributes:?} {content}", about.mode()));
    }
    file_tree
}

/// Waits for the kernel's clock to tick. The copier's clock is ahead, so it trusts stamps that it normally would not.
pub(super) fn tick() {
    let now = || rustix::time::clock_gettime(rustix::time::ClockId::RealtimeCoarse);
    for _ in 0..2 {
        let before = now();
        while now() == before {
            std::thread::sleep(Duration::from_millis(1));
        }
    }
}

/// The pause state that a test's writer obeys.
#[derive(Default)]
pub(super) struct Pauses {
    pub(super) is_frozen: AtomicBool,
    pub(super) count: AtomicU64,
    pub(super) is_broken: AtomicBool,
    pub(super) on_freeze: Mutex<Option<Box<dyn FnMut() + Send>>>,
}

impl Freezer for Pauses {
    fn freeze(&self, _: Duration) -> Pending<Result<(), String>> {
        self.is_frozen.store(true, Relaxed);
        self.count.fetch_add(1, Relaxed);
        if let Some(on_freeze) = &mut *self.on_freeze.lock().unwrap() {
            on_freeze();
        }
        Box::pin(async { Ok(()) })
    }

    fn thaw(&self) -> Pending<Result<Duration, String>> {
        self.is_frozen.store(false, Relaxed);
        let thawed =
            if self.is_broken.load(Relaxed) { Err("a process ran".into()) } else { Ok(Duration::from_millis(1)) };
        Box::pin(async { thawed })
    }
}

pub(super) type Outcomes = (Result<Record, Error>, Result<Record, Error>);

pub(super) struct CopierEnv {
    pub(super) owner: Host,
    pub(super) standby: Host,
    pub(super) term: u64,
    pub(super) pauses: Arc<Pauses>,
}

impl CopierEnv {
    /// The owner has a directory `data` with these files.
    pub(super) async fn new(files: &[(&str, &[u8])]) -> Self {
        let mut owner = Host::new(&["data"]);
        let mut standby = Host::new(&["data"]);
        fs::create_dir(owner.path("data")).unwrap();
        for (path, bytes) in files {
            owner.write(path, bytes);
        }
        owner.site.found(&owner.files, WORKLOAD, 1).await.unwrap();
        standby.stand_by(1).await.unwrap();
        Self { owner, standby, term: 1, pauses: Arc::default() }
    }

    /// Makes both hosts keep earlier copies of these ages.
    pub(super) fn keep(&mut self, ages: &[Duration]) {
        let keeping = Keeping { ages: ages.to_vec(), owner_since: Some(self.term), tells_counter: true };
        self.owner.site.set_keeping(keeping.clone());
        self.standby.site.set_keeping(keeping);
    }

    pub(super) fn sending(&self) -> Sending {
        Sending {
            term: self.term,
            platform: "here".into(),
            freezer: self.pauses.clone(),
            max_pause: Duration::from_secs(100),
            is_thorough: false,
            ending: Ending::Freeze,
            progress: Arc::default(),
        }
    }

    /// Passes every frame through `forward`, along with whether the owner sent it. Returning `false` closes the
    /// connection.
    pub(super) async fn through(&mut self, sending: Sending, forward: impl Fn(bool, &mut Vec<u8>) -> bool) -> Outcomes {
        let (mut owner, near) = duplex(1 << 16);
        let (far, mut standby) = duplex(1 << 16);
        let (from_owner, to_owner) = split(near);
        let (from_standby, to_standby) = split(far);
        let carry = async |is_owners, mut from: tokio::io::ReadHalf<_>, mut to: tokio::io::WriteHalf<_>| {
            let mut frame = vec![0; 8];
            while from.read_exact(&mut frame).await.is_ok() {
                let length = |at: usize| u32::from_le_bytes(frame[at..at + 4].try_into().unwrap()) as usize;
                frame.resize(8 + length(0) + length(4), 0);
                let is_read = from.read_exact(&mut frame[8..]).await.is_ok();
                if !is_read || !forward(is_owners, &mut frame) || to.write_all(&frame).await.is_err() {
                    break;
                }
                frame.resize(8, 0);
            }
            drop(to.shutdown().await);
            drop(tokio::io::copy(&mut from, &mut tokio::io::sink()).await);
        };
        let (sent, received, (), ()) = tokio::join!(
            async {
                let sent = self.owner.site.send(&self.owner.files, &mut owner, sending).await;
                drop(owner);
                sent
            },
            async {
                let received = self.standby.site.receive(&self.standby.files, &mut standby, "here").await;
                drop(standby);
                received
            },
            carry(true, from_owner, to_standby),
            carry(false, from_standby, to_owner),
        );
        tick();
        (sent, received)
    }

    pub(super) async fn try_copy(&mut self, sending: Sending) -> Outcomes {
        Box::pin(self.through(sending, |_, _| true)).await
    }

    /// Makes a copy and checks it. Returns what the standby has recorded.
    pub(super) async fn copy(&mut self) -> postroad_copier::Finished {
        self.copy_as(self.sending()).await
    }

    pub(super) async fn copy_as(&mut self, sending: Sending) -> postroad_copier::Finished {
        let (sent, received) = self.try_copy(sending).await;
        let sent = sent.unwrap().copy.unwrap();
        let received = received.unwrap().copy.unwrap();
        assert_eq!(sent.generation, received.generation);
        assert_eq!(self.owner.file_tree(), self.standby.file_tree());
        received
    }

    /// Swaps the roles of the two hosts, as after a move that finished with this copy.
    pub(super) async fn swap(&mut self, generation: postroad_copier::Generation) {
        std::mem::swap(&mut self.owner, &mut self.standby);
        self.term += 1;
        self.owner.site.take_over(&self.owner.files, generation, self.term).await.unwrap();
        let record = self.standby.site.stand_by(&self.standby.files, WORKLOAD, self.term, Some(generation)).await;
        assert_eq!(record.unwrap().copy.unwrap().generation, generation);
        tick();
    }
}
