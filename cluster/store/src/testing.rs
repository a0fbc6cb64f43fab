//! An in-memory disk for this crate's tests. The simulated disk, which can also crash, is in a higher-level crate.

use std::{
    collections::BTreeMap,
    io,
    sync::{Arc, Condvar, Mutex},
};

use crate::{
    disk::{Disk, DiskFile},
    queue::{Done, lock},
};

/// In-memory files whose syncs can be blocked or made to fail. Clones share the same disk.
#[derive(Clone, Debug, Default)]
pub(crate) struct MemoryDisk {
    files: Arc<Mutex<BTreeMap<String, Arc<MemoryFile>>>>,
    gate: Arc<Gate>,
}

#[derive(Debug, Default)]
struct Gate {
    state: Mutex<GateState>,
    changed: Condvar,
}

#[derive(Debug, Default)]
struct GateState {
    is_blocking: bool,
    fails: bool,
    is_full: bool,
    /// The number of syncs that are blocked.
    blocked: usize,
    syncs: u64,
}

#[derive(Debug, Default)]
struct MemoryFile {
    bytes: Mutex<Vec<u8>>,
    gate: Arc<Gate>,
}

impl MemoryDisk {
    /// Blocks or unblocks all syncs.
    pub(crate) fn block_syncs(&self, is_blocking: bool) {
        lock(&self.gate.state).is_blocking = is_blocking;
        self.gate.changed.notify_all();
    }

    pub(crate) fn fail_syncs(&self, fails: bool) {
        lock(&self.gate.state).fails = fails;
    }

    /// Makes every write and change of length fail for lack of space, or succeed again.
    pub(crate) fn fill(&self, is_full: bool) {
        lock(&self.gate.state).is_full = is_full;
    }

    pub(crate) fn await_blocked_sync(&self) {
        drop(self.gate.changed.wait_while(lock(&self.gate.state), |state| state.blocked == 0).unwrap());
    }

    pub(crate) fn syncs(&self) -> u64 {
        lock(&self.gate.state).syncs
    }

    pub(crate) fn bytes(&self, name: &str) -> Vec<u8> {
        lock(&lock(&self.files)[name].bytes).clone()
    }

    pub(crate) fn set_bytes(&self, name: &str, bytes: Vec<u8>) {
        let file = MemoryFile { bytes: Mutex::new(bytes), gate: Arc::clone(&self.gate) };
        lock(&self.files).insert(name.to_owned(), Arc::new(file));
    }

    /// A separate disk with the same files.
    pub(crate) fn copy(&self) -> Self {
        let copy = Self::default();
        for (name, file) in &*lock(&self.files) {
            copy.set_bytes(name, lock(&file.bytes).clone());
        }
        copy
    }
}

impl Disk for MemoryDisk {
    fn open(&self, name: &str) -> io::Result<Arc<dyn DiskFile>> {
        let mut files = lock(&self.files);
        let new = || Arc::new(MemoryFile { bytes: Mutex::default(), gate: Arc::clone(&self.gate) });
        Ok(Arc::clone(files.entry(name.to_owned()).or_insert_with(new)) as Arc<dyn DiskFile>)
    }
}

impl MemoryFile {
    fn check_space(&self) -> io::Result<()> {
        if lock(&self.gate.state).is_full { Err(io::ErrorKind::StorageFull.into()) } else { Ok(()) }
    }
}

impl DiskFile for MemoryFile {
    fn len(&self) -> io::Result<u64> {
        Ok(lock(&self.bytes).len() as u64)
    }

    fn read(&self, offset: u64, out: &mut [u8]) -> io::Result<()> {
        let bytes = lock(&self.bytes);
        let from = offset as usize;
        out.copy_from_slice(bytes.get(from..from + out.len()).ok_or(io::ErrorKind::UnexpectedEof)?);
        Ok(())
    }

    fn write(&self, offset: u64, data: &[u8]) -> io::Result<()> {
        self.check_space()?;
        let mut bytes = lock(&self.bytes);
        let from = offset as usize;
        let end = offset as usize + data.len();
        if bytes.len() < end {
            bytes.resize(end, 0);
        }
        bytes[from..end].copy_from_slice(data);
        Ok(())
    }

    fn set_len(&self, len: u64) -> io::Result<()> {
        self.check_space()?;
        lock(&self.bytes).resize(len as usize, 0);
        Ok(())
    }

    fn sync(&self) -> io::Result<()> {
        let mut state = lock(&self.gate.state);
        state.blocked += 1;
        self.gate.changed.notify_all();
        let mut state = self.gate.changed.wait_while(state, |state| state.is_blocking).unwrap();
        state.blocked -= 1;
        state.syncs += 1;
        if state.fails { Err(io::ErrorKind::StorageFull.into()) } else { Ok(()) }
    }
}

/// A `done` callback for calls whose return value is asserted instead.
pub(crate) fn ignore() -> Done {
    Box::new(drop)
}

/// A `done` callback that expects `Ok`.
pub(crate) fn expect_ok() -> Done {
    Box::new(|result| result.unwrap())
}
