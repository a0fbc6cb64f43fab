//! An in-memory disk that loses unsynced writes in a crash.

use std::{
    collections::BTreeMap,
    io,
    sync::{Arc, Mutex},
};

use postroad_store::{Disk, DiskFile};

use crate::support::lock;

/// The files of one node. Unsynced writes are lost in a crash.
#[derive(Clone, Debug, Default)]
pub(crate) struct MemoryDisk(Arc<Mutex<DiskState>>);

#[derive(Debug, Default)]
struct DiskState {
    incarnation: u64,
    is_stalled: bool,
    files: BTreeMap<String, Content>,
}

#[derive(Debug, Default)]
struct Content {
    seen: Vec<u8>,
    synced: Vec<u8>,
}

#[derive(Debug)]
struct MemoryFile {
    disk: MemoryDisk,
    name: String,
    incarnation: u64,
}

impl MemoryDisk {
    /// Keeps all later commits from starting.
    pub(crate) fn stall(&self) {
        lock(&self.0).is_stalled = true;
    }

    pub(crate) fn crash(&self) {
        let mut files = lock(&self.0);
        files.incarnation += 1;
        for content in files.files.values_mut() {
            content.seen.clone_from(&content.synced);
        }
    }
}

impl Disk for MemoryDisk {
    fn open(&self, name: &str) -> io::Result<Arc<dyn DiskFile>> {
        let mut files = lock(&self.0);
        files.files.entry(name.to_owned()).or_default();
        let incarnation = files.incarnation;
        Ok(Arc::new(MemoryFile { disk: self.clone(), name: name.to_owned(), incarnation }))
    }
}

impl MemoryFile {
    fn with<T>(&self, act: impl FnOnce(&mut Content) -> io::Result<T>) -> io::Result<T> {
        let mut files = lock(&self.disk.0);
        if files.incarnation != self.incarnation {
            return Err(io::Error::other("this node has crashed"));
        }
        act(files.files.get_mut(&self.name).expect("opened before"))
    }
}

impl DiskFile for MemoryFile {
    fn len(&self) -> io::Result<u64> {
        self.with(|content| Ok(content.seen.len() as u64))
    }

    fn read(&self, offset: u64, out: &mut [u8]) -> io::Result<()> {
        self.with(|content| {
            let from = offset as usize;
            let bytes = content.seen.get(from..from + out.len()).ok_or(io::ErrorKind::UnexpectedEof)?;
            out.copy_from_slice(bytes);
            Ok(())
        })
    }

    fn write(&self, offset: u64, data: &[u8]) -> io::Result<()> {
        self.with(|content| {
            let from = offset as usize;
            let end = offset as usize + data.len();
            if content.seen.len() < end {
                content.seen.resize(end, 0);
            }
            content.seen[from..end].copy_from_slice(data);
            Ok(())
        })
    }

    fn set_len(&self, len: u64) -> io::Result<()> {
        self.with(|content| {
            content.seen.resize(len as usize, 0);
            Ok(())
        })
    }

    fn sync(&self) -> io::Result<()> {
        self.with(|content| {
            content.synced.clone_from(&content.seen);
            Ok(())
        })
    }

    fn defer_commit(&self, _commit: Box<dyn FnOnce() + Send>) -> bool {
        lock(&self.disk.0).is_stalled
    }
}
