//! Creates, identifies and opens a database file, and runs its transactions. A failed or panicking transaction closes
//! the database.

use std::{
    panic::{AssertUnwindSafe, catch_unwind},
    sync::{Arc, Mutex, PoisonError},
};

use postroad_cluster::{limits, printable::cleaned};
use postroad_core::level::Level;
use redb::{ReadTransaction, ReadableDatabase, WriteTransaction};

use crate::{
    backend::{Backend, BackloggedFile, FailureLatch, HEADER_BYTES},
    disk::{Disk, DiskFile},
    error::StoreError,
};

/// The magic bytes at the start of every file. The line ending detects a copy made in text mode.
const MAGIC: &[u8; 16] = b"postroad store\r\n";
/// The header field that holds the first release that supports the file's format level. Older releases show it in
/// errors.
const RELEASE_AT: std::ops::Range<usize> = 32..32 + limits::RELEASE_CHARS_MAX;
/// The header fits in one sector, which a disk writes atomically.
const SECTOR_BYTES: usize = 512;

/// The databases of a node.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Kind {
    Log,
    State,
    Node,
}

impl Kind {
    pub(crate) const fn file(self) -> &'static str {
        match self {
            Self::Log => "log.redb",
            Self::State => "state.redb",
            Self::Node => "node.redb",
        }
    }

    const fn cache_bytes(self) -> usize {
        match self {
            Self::Log => limits::STORE_LOG_CACHE_BYTES,
            Self::State | Self::Node => limits::STORE_CACHE_BYTES,
        }
    }
}

/// The content of a file's header.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Header {
    /// The file is new, or a crash interrupted its creation. Nothing in it was ever acknowledged.
    Uninitialized,
    /// The file is fully initialized. It contains a redb database with no data above this format level.
    Initialized(Level),
}

/// An open database.
pub(crate) struct Database {
    redb: redb::Database,
    latch: Arc<FailureLatch>,
    file: Arc<BackloggedFile>,
    kind: Kind,
    /// The format level in the header.
    level: Mutex<Level>,
}

impl Database {
    /// Opens the file of `kind`. If the file is new and `create_if_new` is set, initializes it with `tables`.
    pub(crate) fn open(
        disk: &dyn Disk,
        kind: Kind,
        create_if_new: bool,
        tables: impl Fn(&WriteTransaction) -> Result<(), redb::Error>,
    ) -> Result<Self, StoreError> {
        let name = kind.file();
        let file = disk.open(name).map_err(|error| StoreError::disk(name, "open the file", &error))?;
        let file = BackloggedFile::new(file, name);
        match read_header(&*file, kind, Level::NEWEST)? {
            Header::Initialized(level) => Self::attach(&file, kind, level),
            Header::Uninitialized if create_if_new => Self::initialize(&file, kind, tables),
            Header::Uninitialized => Err(StoreError::Missing { file: name }),
        }
    }

    /// Initializes a new file. redb's own initialization is not crash-safe: it permanently rejects a file without its
    /// magic bytes, even if the file was never used. Our header therefore marks the file as `Uninitialized` first, and
    /// as `Initialized` last.
    fn initialize(
        file: &Arc<BackloggedFile>,
        kind: Kind,
        tables: impl Fn(&WriteTransaction) -> Result<(), redb::Error>,
    ) -> Result<Self, StoreError> {
        let name = kind.file();
        let failed = |tried| move |error| StoreError::disk(name, tried, &error);
        let not_synced = |error: std::io::Error| StoreError::sync(name, "sync the header", &error);
        file.set_len(SECTOR_BYTES as u64).map_err(failed("truncate the new file"))?;
        file.write(0, &header(kind, Header::Uninitialized)).map_err(failed("write the header"))?;
        file.sync().map_err(not_synced)?;
        let database = Self::attach_redb(file, kind, Level::FIRST, false)?;
        database.write(tables)?;
        file.write(0, &header(kind, Header::Initialized(Level::FIRST))).map_err(failed("write the header"))?;
        file.sync().map_err(not_synced)?;
        Ok(database)
    }

    fn attach(file: &Arc<BackloggedFile>, kind: Kind, level: Level) -> Result<Self, StoreError> {
        let name = kind.file();
        let len = file.len().map_err(|error| StoreError::disk(name, "read the length", &error))?;
        // redb would treat an empty remainder as a new database.
        if len <= HEADER_BYTES {
            return Err(StoreError::Corrupt { file: name, found: format!("truncated after {len} bytes") });
        }
        Self::attach_redb(file, kind, level, true)
    }

    fn attach_redb(file: &Arc<BackloggedFile>, kind: Kind, level: Level, check: bool) -> Result<Self, StoreError> {
        let latch = FailureLatch::new(kind.file());
        let backend = Backend::new(Arc::clone(file) as Arc<dyn DiskFile>, Arc::clone(&latch));
        // Without the integrity check, redb trusts a file that was closed cleanly and may panic if it is corrupt. The
        // check reads the whole file, which is acceptable because a node's databases are small.
        let redb = guard(&latch, "open the database", || {
            redb::Builder::new()
                .set_cache_size(kind.cache_bytes())
                .set_check_integrity_on_open(check)
                .create_with_backend(backend)
                .map_err(redb::Error::from)
        })?;
        Ok(Self { redb, latch, file: Arc::clone(file), kind, level: Mutex::new(level) })
    }

    /// Reopens the file of a closed database and runs crash recovery on it.
    pub(crate) fn reopen(&self) -> Result<Self, StoreError> {
        match read_header(&*self.file, self.kind, Level::NEWEST)? {
            Header::Initialized(level) => Self::attach(&self.file, self.kind, level),
            Header::Uninitialized => Err(StoreError::Missing { file: self.kind.file() }),
        }
    }

    pub(crate) fn level(&self) -> Level {
        *self.level.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Durably raises the format level in the header. A release that does not support the level then rejects the file
    /// before modifying it.
    pub(crate) fn raise_level(&self, level: Level) -> Result<(), StoreError> {
        let mut current = self.level.lock().unwrap_or_else(PoisonError::into_inner);
        if level > *current {
            guard(&self.latch, "write the header", || {
                self.file.write(0, &header(self.kind, Header::Initialized(level)))?;
                Ok(self.file.sync()?)
            })?;
            *current = level;
        }
        Ok(())
    }

    pub(crate) fn file(&self) -> Arc<BackloggedFile> {
        Arc::clone(&self.file)
    }

    pub(crate) fn latch(&self) -> &Arc<FailureLatch> {
        &self.latch
    }

    /// Closes the database because its content is invalid, and returns an error that names the file.
    pub(crate) fn corrupt(&self, found: String) -> StoreError {
        self.latch.close(StoreError::Corrupt { file: self.latch.file(), found })
    }

    /// Runs `act` in an atomic, durable transaction with a two-phase commit.
    ///
    /// A one-phase commit would save one of the two syncs, and also survives lost sectors by relying on checksums.
    /// However, those checksums are not cryptographic, and entries contain user-controlled data.
    pub(crate) fn write<T>(
        &self,
        act: impl FnOnce(&WriteTransaction) -> Result<T, redb::Error>,
    ) -> Result<T, StoreError> {
        guard(&self.latch, "commit", || {
            let mut transaction = self.redb.begin_write()?;
            transaction.set_two_phase_commit(true);
            let result = act(&transaction)?;
            transaction.commit()?;
            Ok(result)
        })
    }

    /// Opens a read transaction on the committed data, for use with [`Database::read`].
    pub(crate) fn begin_read(&self) -> Result<ReadTransaction, StoreError> {
        guard(&self.latch, "start a read transaction", || Ok(self.redb.begin_read()?))
    }

    /// Runs `act` in the read transaction `view`.
    pub(crate) fn read<T>(
        &self,
        view: &ReadTransaction,
        act: impl FnOnce(&ReadTransaction) -> Result<T, redb::Error>,
    ) -> Result<T, StoreError> {
        guard(&self.latch, "read", || act(view))
    }
}

/// Whether the file of `kind` is fully initialized. Fails if its level is above `reads`. The file is not modified.
pub(crate) fn is_initialized(disk: &dyn Disk, kind: Kind, reads: Level) -> Result<bool, StoreError> {
    let name = kind.file();
    let file = disk.open(name).map_err(|error| StoreError::disk(name, "open the file", &error))?;
    Ok(read_header(&*file, kind, reads)? != Header::Uninitialized)
}

/// Runs `act` unless the database is closed. If `act` fails or panics, the database is closed, because redb's in-memory
/// state can no longer be trusted.
fn guard<T>(
    latch: &FailureLatch,
    tried: &'static str,
    act: impl FnOnce() -> Result<T, redb::Error>,
) -> Result<T, StoreError> {
    latch.check()?;
    let file = latch.file();
    let error = match catch_unwind(AssertUnwindSafe(act)) {
        Ok(Ok(result)) => return Ok(result),
        Ok(Err(redb::Error::Io(error))) if error.kind() != std::io::ErrorKind::InvalidData => {
            StoreError::disk(file, tried, &error)
        }
        Ok(Err(error)) => StoreError::Corrupt { file, found: error.to_string() },
        Err(panic) => {
            let text = panic
                .downcast_ref::<String>()
                .map(String::as_str)
                .or_else(|| panic.downcast_ref::<&str>().copied())
                .unwrap_or("no message");
            StoreError::Corrupt { file, found: format!("the database panicked while trying to {tried}: {text}") }
        }
    };
    Err(latch.close(error))
}

fn header(kind: Kind, state: Header) -> [u8; SECTOR_BYTES] {
    let mut sector = [0; SECTOR_BYTES];
    sector[..16].copy_from_slice(MAGIC);
    let level = if let Header::Initialized(level) = state { level } else { Level::FIRST };
    sector[16..20].copy_from_slice(&u32::from(level.0).to_le_bytes());
    let release = level.first_release().filter(|_| level > Level::FIRST).unwrap_or_default();
    sector[RELEASE_AT][..release.len()].copy_from_slice(release.as_bytes());
    sector[20] = kind as u8;
    sector[21] = u8::from(state != Header::Uninitialized);
    let checksum = checksum(&sector[..24]);
    sector[24..32].copy_from_slice(&checksum.to_le_bytes());
    sector
}

fn read_header(file: &dyn DiskFile, kind: Kind, reads: Level) -> Result<Header, StoreError> {
    let name = kind.file();
    let failed = |error| StoreError::disk(name, "read the header", &error);
    let foreign = |found| Err(StoreError::Foreign { file: name, found });
    let len = file.len().map_err(failed)?;
    let mut sector = [0; SECTOR_BYTES];
    file.read(0, &mut sector[..len.min(SECTOR_BYTES as u64) as usize]).map_err(failed)?;
    if sector == [0; SECTOR_BYTES] {
        // A zero header is valid only in a file of at most one sector, whose first write was lost in a crash.
        return if len <= SECTOR_BYTES as u64 {
            Ok(Header::Uninitialized)
        } else {
            Err(StoreError::Corrupt { file: name, found: "its first bytes are zero".to_owned() })
        };
    }
    if sector[..16] != *MAGIC {
        return foreign(format!("it begins with \"{}\"", sector[..16].escape_ascii()));
    }
    if sector[24..32] != checksum(&sector[..24]).to_le_bytes() {
        return Err(StoreError::Corrupt { file: name, found: "the checksum of its header does not match".to_owned() });
    }
    let format = u32::from_le_bytes([sector[16], sector[17], sector[18], sector[19]]);
    let Some(level) = u8::try_from(format).ok().map(Level).filter(|level| *level >= Level::FIRST) else {
        return foreign(format!("its format level {format} is invalid"));
    };
    if level > reads {
        let release = cleaned(String::from_utf8_lossy(&sector[RELEASE_AT]).trim_end_matches('\0'), RELEASE_AT.len());
        return Err(StoreError::Newer { file: name, level, release: (!release.is_empty()).then_some(release) });
    }
    if sector[20] != kind as u8 {
        return foreign("it is one of the node's other databases".to_owned());
    }
    Ok(if sector[21] == 1 { Header::Initialized(level) } else { Header::Uninitialized })
}

/// A 64-bit FNV-1a hash, which is enough to detect accidental corruption in 24 bytes.
fn checksum(bytes: &[u8]) -> u64 {
    bytes.iter().fold(0xCBF2_9CE4_8422_2325, |hash, byte| (hash ^ u64::from(*byte)).wrapping_mul(0x0100_0000_01B3))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{Databases, WriteMode, testing::MemoryDisk};

    #[test]
    fn file_from_a_newer_release_is_rejected_with_its_version_and_left_unchanged() {
        let kinds = [Kind::Log, Kind::State, Kind::Node];
        for kind in kinds {
            let disk = MemoryDisk::default();
            drop(Databases::open(&disk, WriteMode::Inline).unwrap());
            let mut later = header(kind, Header::Initialized(Level::NEWEST.next()));
            later[RELEASE_AT][..6].copy_from_slice(b"9.1.0\x1b");
            disk.set_bytes(kind.file(), [&later[..], &disk.bytes(kind.file())[SECTOR_BYTES..]].concat());
            let before = kinds.map(|kind| disk.bytes(kind.file()));
            let error = Databases::open(&disk, WriteMode::Inline).unwrap_err();
            assert_eq!(error.code().as_str(), "LEVEL_UNSUPPORTED");
            assert!(error.to_string().ends_with("start the node with release 9.1.0· or later"), "{error}");
            assert!(kinds.map(|kind| disk.bytes(kind.file())) == before, "{kind:?}");
        }
    }
}
