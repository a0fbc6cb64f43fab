//! Stores the timestamps of a workload's output in a sidecar file. The log itself stays plain text, so that people can
//! read it and keepers from earlier releases can append to it. Output from those keepers has no timestamps.
//!
//! The file consists of 16-byte entries. The first entry identifies the log file. Each later entry holds the start
//! offset and end offset of a write, and its time in milliseconds.

use std::{
    fs::{File, Metadata, OpenOptions},
    io::{self, Write as _},
    ops::Range,
    os::unix::fs::{FileExt as _, MetadataExt as _, OpenOptionsExt as _},
    path::{Path, PathBuf},
    time::UNIX_EPOCH,
};

use postroad_core::time::WallTime;

const ENTRY_BYTES: u64 = 16;

/// How far out of order an entry may be. Two keepers of a workload can record their writes in the opposite order.
const DISORDER_MAX: u64 = 64;

/// Returns the path of a log file's timestamp file.
pub(super) fn path(output: &Path) -> PathBuf {
    output.with_added_extension("times")
}

/// Returns an ID that distinguishes a log file from earlier files with the same name. The inode number alone can be
/// reused.
pub(super) fn identity(output: &Metadata) -> u64 {
    let born = output.created().ok().and_then(|born| born.duration_since(UNIX_EPOCH).ok());
    output.ino().rotate_right(20) ^ born.map_or(0, |born| born.as_nanos() as u64)
}

pub(super) struct Times(File);

impl Times {
    /// Opens a log's timestamp file for writing. If it belongs to a different log file, it is cleared.
    pub(super) fn create(output: &Path, identity: u64) -> io::Result<Self> {
        let times = Self(OpenOptions::new().create(true).read(true).append(true).mode(0o600).open(path(output))?);
        if !times.belongs_to(identity) {
            times.0.set_len(0)?;
            (&times.0).write_all(&u128::from(identity).to_be_bytes())?;
        }
        Ok(times)
    }

    /// Opens a log's timestamp file for reading, if it has one.
    pub(super) fn open(output: &Path, identity: u64) -> Option<Self> {
        File::open(path(output)).ok().map(Self).filter(|times| times.belongs_to(identity))
    }

    fn belongs_to(&self, identity: u64) -> bool {
        self.entry(0) == Some(identity.into())
    }

    fn entry(&self, index: u64) -> Option<u128> {
        let mut bytes = [0; ENTRY_BYTES as usize];
        self.0.read_exact_at(&mut bytes, index * ENTRY_BYTES).ok().map(|()| u128::from_be_bytes(bytes))
    }

    pub(super) fn bytes(&self) -> u64 {
        self.0.metadata().map_or(0, |metadata| metadata.len())
    }

    pub(super) fn record(&self, written: Range<u64>, time: WallTime) -> io::Result<()> {
        let entry = u128::from(written.start) << 96 | u128::from(written.end) << 64 | u128::from(time.0);
        // On a full disk, the last entry may have been written only partly.
        let length = self.bytes();
        if !length.is_multiple_of(ENTRY_BYTES) {
            self.0.set_len(length - length % ENTRY_BYTES)?;
        }
        (&self.0).write_all(&entry.to_be_bytes())
    }

    /// Returns the time at which each position was written. `positions` must be in ascending order.
    pub(super) fn times_at(&self, positions: &[u64]) -> Vec<Option<WallTime>> {
        let mut times = vec![None; positions.len()];
        let Some(first) = positions.first() else { return times };
        let Some(last) = positions.last() else { return times };
        let count = self.bytes() / ENTRY_BYTES;
        let from = self.entries_up_to(*first, count).saturating_sub(DISORDER_MAX).max(1);
        let to = (self.entries_up_to(*last, count) + DISORDER_MAX).min(count);
        let mut bytes = vec![0; (to.saturating_sub(from) * ENTRY_BYTES) as usize];
        if self.0.read_exact_at(&mut bytes, from * ENTRY_BYTES).is_ok() {
            for entry in bytes.as_chunks().0.iter().map(|entry| u128::from_be_bytes(*entry)) {
                let index = |position: u128| positions.partition_point(|known| *known < u64::from(position as u32));
                if let Some(covered) = times.get_mut(index(entry >> 96)..index(entry >> 64)) {
                    covered.fill(Some(WallTime(entry as u64)));
                }
            }
        }
        times
    }

    /// Returns the index of the first entry that starts after `position`.
    fn entries_up_to(&self, position: u64, count: u64) -> u64 {
        let mut low = 1;
        let mut high = count;
        while low < high {
            let middle = low.midpoint(high);
            if self.entry(middle).is_some_and(|entry| entry >> 96 <= position.into()) {
                low = middle + 1;
            } else {
                high = middle;
            }
        }
        low
    }
}
