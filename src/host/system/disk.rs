//! The real disk port: a data directory that is locked by one process, and the files in it.

use std::{
    fmt,
    fs::{DirBuilder, File, OpenOptions},
    io::{self, Write},
    os::{
        fd::AsFd as _,
        unix::fs::{DirBuilderExt, FileExt, MetadataExt, OpenOptionsExt, PermissionsExt},
    },
    path::{Path, PathBuf},
    sync::Arc,
    time::{Duration, Instant},
};

use postroad_cluster::refusal::Kind;
use postroad_store::disk::{Disk, DiskFile};
use rustix::{
    fs::{FlockOperation, Mode, OFlags, flock, openat},
    io::Errno,
    process::{Pid, getppid, test_kill_process},
};

use super::handover::{kept, worker};
use crate::output::{errors::Failure, shell::quoted_path};

/// The file whose lock keeps a second process out.
const LOCK_FILE: &str = "lock";

/// How long to wait for the worker of a killed supervisor to exit. The worker holds the lock until then.
const ORPHAN_TIMEOUT: Duration = Duration::from_secs(5);

/// A data directory, which stays locked until this value is dropped.
pub struct DataDirectory {
    path: PathBuf,
    directory: File,
    /// Releases the lock when dropped. `None` if a supervisor holds the lock.
    _lock: Option<Lock>,
}

/// An error from opening a data directory.
#[derive(Debug)]
pub enum DiskError {
    /// Another process holds the lock.
    InUse {
        /// The locked directory.
        path: PathBuf,
        /// The process that holds the lock, if it has written its PID.
        pid: Option<u32>,
    },
    /// The directory, or a file in it, belongs to another user.
    OtherOwner {
        path: PathBuf,
        owner: u32,
        /// Our user.
        user: u32,
    },
    /// Others may read or change the directory or a file in it.
    Exposed {
        path: PathBuf,
        /// Its permission bits.
        mode: u32,
        /// What they should be.
        wanted: u32,
    },
    /// The path exists but is not a directory.
    NoDirectory(PathBuf),
    /// A system call failed.
    System { tried: &'static str, path: PathBuf, error: io::Error },
}

impl DiskError {
    /// A stable code.
    pub const fn code(&self) -> &'static str {
        match self {
            Self::InUse { .. } => "DATA_IN_USE",
            Self::OtherOwner { .. } => "DATA_OTHER_OWNER",
            Self::Exposed { .. } => "DATA_EXPOSED",
            Self::NoDirectory(_) => "DATA_NO_DIRECTORY",
            Self::System { .. } => "DATA_UNAVAILABLE",
        }
    }

    /// Suggests how to fix the error.
    pub fn hint(&self) -> String {
        match self {
            Self::InUse { pid: Some(pid), .. } => {
                format!("Stop that process ({pid}), or choose another directory with --data")
            }
            Self::InUse { pid: None, .. } => "Stop that process, or choose another directory with --data".to_owned(),
            Self::OtherOwner { path, user, .. } => {
                format!("Run the command as the owner, or change the owner: chown -R {user} {}", quoted_path(path))
            }
            Self::Exposed { path, wanted, .. } => {
                format!(
                    "Run chmod {wanted:o} {}, and renew the keys if other users may have read them",
                    quoted_path(path)
                )
            }
            Self::NoDirectory(_) => "Choose another directory with --data".to_owned(),
            Self::System { .. } => {
                "Check that the disk is mounted, has free space and is writable by this user".to_owned()
            }
        }
    }
}

impl fmt::Display for DiskError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::InUse { path, pid: Some(pid) } => {
                write!(f, "data directory {} is in use by process {pid}", path.display())
            }
            Self::InUse { path, pid: None } => {
                write!(f, "data directory {} is in use by another process", path.display())
            }
            Self::OtherOwner { path, owner, user } => {
                write!(f, "{} belongs to user {owner}, but this process runs as user {user}", path.display())
            }
            Self::Exposed { path, mode, wanted } => {
                write!(
                    f,
                    "{} has mode {mode:04o} instead of {wanted:04o}, so other users may read this node's keys",
                    path.display()
                )
            }
            Self::NoDirectory(path) => write!(f, "{} exists but is not a directory", path.display()),
            Self::System { tried, path, error } => write!(f, "could not {tried} {}: {error}", path.display()),
        }
    }
}

impl std::error::Error for DiskError {}

impl From<DiskError> for Failure {
    fn from(error: DiskError) -> Self {
        let code = error.code();
        let message = error.to_string();
        // Only system errors may be temporary. The others are violations of Postroad's own rules.
        let kind = if matches!(error, DiskError::System { .. }) { Kind::Failed } else { Kind::Refused };
        Self::new(kind, code, message).hint(error.hint())
    }
}

impl DataDirectory {
    /// Opens and locks the data directory at `path`, creating it with mode 0700 if necessary.
    ///
    /// # Errors
    /// Fails if another process holds the lock, if the directory or a file in it belongs to another user or is
    /// accessible to others, or on a system error.
    pub fn open(path: &Path) -> Result<Self, DiskError> {
        let failed = |tried, error| DiskError::System { tried, path: path.to_owned(), error };
        create(path).map_err(|error| failed("create data directory", error))?;
        let found = std::fs::metadata(path).map_err(|error| failed("read data directory", error))?;
        if !found.is_dir() {
            return Err(DiskError::NoDirectory(path.to_owned()));
        }
        let directory = File::open(path).map_err(|error| failed("open data directory", error))?;
        check_owner(path, found.uid())?;
        adopt_if_empty(path, &directory)?;
        let mode = directory.metadata().map_err(|error| failed("read data directory", error))?.mode() & 0o7777;
        if mode & 0o077 != 0 {
            return Err(DiskError::Exposed { path: path.to_owned(), mode, wanted: 0o700 });
        }
        check_files(path)?;
        let lock = lock(path)?;
        Ok(Self { path: path.to_owned(), directory, _lock: lock })
    }

    /// Opens the directory of a running node without locking it. Only the headers of its files may be read.
    ///
    /// # Errors
    /// Fails if the directory cannot be opened.
    pub fn open_unlocked(path: &Path) -> Result<Self, DiskError> {
        let failed = |error| DiskError::System { tried: "open data directory", path: path.to_owned(), error };
        Ok(Self { path: path.to_owned(), directory: File::open(path).map_err(failed)?, _lock: None })
    }

    /// Runs the checks of [`Self::open`] without taking the lock or changing anything.
    ///
    /// # Errors
    /// Returns the same errors as [`Self::open`], except for the lock.
    pub fn check(path: &Path) -> Result<(), DiskError> {
        let failed = |tried, error| DiskError::System { tried, path: path.to_owned(), error };
        let nearest = path.ancestors().find(|above| above.exists()).unwrap_or(Path::new("."));
        if !nearest.is_dir() {
            return Err(DiskError::NoDirectory(nearest.to_owned()));
        }
        if nearest != path {
            let allowed = rustix::fs::access(nearest, rustix::fs::Access::WRITE_OK);
            return allowed.map_err(|error| failed("create data directory", error.into()));
        }
        let found = std::fs::metadata(path).map_err(|error| failed("read data directory", error))?;
        check_owner(path, found.uid())?;
        let is_empty = std::fs::read_dir(path).map_err(|error| failed("list data directory", error))?.next().is_none();
        if found.mode() & 0o077 != 0 && !is_empty {
            return Err(DiskError::Exposed { path: path.to_owned(), mode: found.mode() & 0o7777, wanted: 0o700 });
        }
        check_files(path)
    }

    pub fn path(&self) -> &Path {
        &self.path
    }

    fn open_existing_or_new(&self, name: &str) -> io::Result<File> {
        let flags = OFlags::RDWR | OFlags::CLOEXEC | OFlags::NOFOLLOW;
        match openat(&self.directory, name, flags, Mode::empty()) {
            Ok(file) => Ok(File::from(file)),
            Err(Errno::NOENT) => {
                let file =
                    openat(&self.directory, name, flags | OFlags::CREATE | OFlags::EXCL, Mode::RUSR | Mode::WUSR)?;
                // The directory entry must survive a power failure, just like the content.
                self.directory.sync_all()?;
                Ok(File::from(file))
            }
            Err(error) => Err(error.into()),
        }
    }
}

impl Disk for DataDirectory {
    fn open(&self, name: &str) -> io::Result<Arc<dyn DiskFile>> {
        if name.is_empty() || name == LOCK_FILE || name.starts_with('.') || name.contains(['/', '\0']) {
            return Err(io::Error::new(
                io::ErrorKind::InvalidInput,
                format!("{name:?} is not a valid name for a data file"),
            ));
        }
        let file = self.open_existing_or_new(name).map_err(|error| {
            io::Error::new(error.kind(), format!("open {}: {error}", self.path.join(name).display()))
        })?;
        Ok(Arc::new(DataFile(file)))
    }
}

impl fmt::Debug for DataDirectory {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_tuple("DataDirectory").field(&self.path).finish()
    }
}

/// One open file of the data directory.
#[derive(Debug)]
struct DataFile(File);

impl DiskFile for DataFile {
    fn len(&self) -> io::Result<u64> {
        Ok(self.0.metadata()?.len())
    }

    fn read(&self, offset: u64, out: &mut [u8]) -> io::Result<()> {
        self.0.read_exact_at(out, offset)
    }

    fn write(&self, offset: u64, data: &[u8]) -> io::Result<()> {
        self.0.write_all_at(data, offset)
    }

    fn set_len(&self, len: u64) -> io::Result<()> {
        self.0.set_len(len)
    }

    fn sync(&self) -> io::Result<()> {
        // fdatasync includes the file length, and skips only timestamps that nothing reads.
        self.0.sync_data()
    }
}

/// Creates the directory and its parents, and makes the new directory entry durable.
fn create(path: &Path) -> io::Result<()> {
    if path.exists() {
        return Ok(());
    }
    let parent = path.parent().filter(|parent| !parent.as_os_str().is_empty()).unwrap_or(Path::new("."));
    std::fs::create_dir_all(parent)?;
    match DirBuilder::new().mode(0o700).create(path) {
        Err(error) if error.kind() != io::ErrorKind::AlreadyExists => return Err(error),
        _ => {}
    }
    File::open(parent)?.sync_all()
}

/// Restricts an empty directory to its owner. This is safe because it has no contents that others could have read.
fn adopt_if_empty(path: &Path, directory: &File) -> Result<(), DiskError> {
    let failed = |tried, error| DiskError::System { tried, path: path.to_owned(), error };
    let empty = std::fs::read_dir(path).map_err(|error| failed("list data directory", error))?.next().is_none();
    if empty {
        directory
            .set_permissions(std::fs::Permissions::from_mode(0o700))
            .map_err(|error| failed("set the mode of data directory", error))?;
    }
    Ok(())
}

fn check_owner(path: &Path, owner: u32) -> Result<(), DiskError> {
    let user = rustix::process::geteuid().as_raw();
    if owner == user { Ok(()) } else { Err(DiskError::OtherOwner { path: path.to_owned(), owner, user }) }
}

/// Checks that we own every entry in the directory and that others cannot access the files. Subdirectories may have any
/// mode, because others cannot reach them, and a standby on release 0.3.0 creates one with open permissions.
fn check_files(directory: &Path) -> Result<(), DiskError> {
    let failed = |tried, path: &Path, error| DiskError::System { tried, path: path.to_owned(), error };
    for entry in std::fs::read_dir(directory).map_err(|error| failed("list data directory", directory, error))? {
        let path = entry.map_err(|error| failed("list data directory", directory, error))?.path();
        let found = match std::fs::symlink_metadata(&path) {
            Ok(found) => found,
            // A journal or a socket of the process that holds the lock may disappear at any time.
            Err(error) if error.kind() == io::ErrorKind::NotFound => continue,
            Err(error) => return Err(failed("read", &path, error)),
        };
        check_owner(&path, found.uid())?;
        let mode = found.mode() & 0o7777;
        if !found.is_symlink() && !found.is_dir() && mode & 0o077 != 0 {
            return Err(DiskError::Exposed { path, mode, wanted: 0o600 });
        }
    }
    Ok(())
}

/// A held lock. It is released explicitly instead of by closing the file, because a child process that is being spawned
/// shares the open file until it calls exec, and would hold the lock until then.
#[derive(Debug)]
struct Lock(File);

impl Drop for Lock {
    fn drop(&mut self) {
        // If this fails, closing the file releases the lock shortly afterwards.
        let _ = flock(&self.0, FlockOperation::Unlock);
    }
}

/// Takes the lock and writes a PID into the lock file, which a second process reports in its error. A worker leaves the
/// lock with its supervisor, so that no other process can take it between two workers.
fn lock(directory: &Path) -> Result<Option<Lock>, DiskError> {
    let path = directory.join(LOCK_FILE);
    let failed = |tried, error| DiskError::System { tried, path: path.clone(), error };
    let mut file = OpenOptions::new()
        .read(true)
        .write(true)
        .create(true)
        .truncate(false)
        .mode(0o600)
        .open(&path)
        .map_err(|error| failed("open lock file", error))?;
    let found = file.metadata().map_err(|error| failed("open lock file", error))?;
    let key = format!("lock {} {}", found.dev(), found.ino());
    if let Some((_, keeping)) = kept::claim(&key).map_err(|error| failed("lock", error))? {
        keeping.keep_permanently();
        return Ok(None);
    }
    let deadline = Instant::now() + ORPHAN_TIMEOUT;
    while let Err(error) = flock(&file, FlockOperation::NonBlockingLockExclusive) {
        if error != Errno::WOULDBLOCK {
            return Err(failed("lock", error.into()));
        }
        let mut text = [0; 20];
        let length = file.read_at(&mut text, 0).unwrap_or_default();
        let pid = String::from_utf8_lossy(&text[..length]).trim().parse().ok();
        if !pid.is_some_and(has_ended) || Instant::now() >= deadline {
            return Err(DiskError::InUse { path: directory.to_owned(), pid });
        }
        std::thread::sleep(ORPHAN_TIMEOUT / 1_000);
    }
    let supervisor = worker::launch().and(getppid()).map(|pid| pid.as_raw_nonzero().get().cast_unsigned());
    match file.set_len(0).and_then(|()| writeln!(file, "{}", supervisor.unwrap_or_else(std::process::id))) {
        // The lock works without the PID, which only helps a second process to report or wait for this one.
        Err(error) if matches!(error.kind(), io::ErrorKind::StorageFull | io::ErrorKind::QuotaExceeded) => {
            tracing::warn!(%error, "could not write the process ID to the lock file, because the disk is full");
        }
        written => written.map_err(|error| failed("write lock file", error))?,
    }
    let is_kept = kept::keep(&key, file.as_fd()).map_err(|error| failed("lock", error))?.keep_permanently();
    Ok((!is_kept).then(|| Lock(file)))
}

/// Whether a process has exited or is a zombie.
fn has_ended(pid: u32) -> bool {
    let is_gone =
        Pid::from_raw(pid.try_into().unwrap_or(0)).is_some_and(|pid| test_kill_process(pid) == Err(Errno::SRCH));
    is_gone || std::fs::read_to_string(format!("/proc/{pid}/status")).is_ok_and(|status| status.contains("\nState:\tZ"))
}
