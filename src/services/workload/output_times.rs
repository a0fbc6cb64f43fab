//! When each part of a workload's output was written, in a file beside it. The output's own file stays plain text, which
//! people read and which keepers of earlier releases append to. What those write has no time.
//!
//! The file consists of entries of 16 bytes. The first names the output's file. Each further one has the start and the
//! end of a write, and its time in milliseconds.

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

/// How far an entry may be from its place. Two keepers of a workload can note their writes in the other order.
const DISORDER_MAX: u64 = 64;

/// The file of times that belongs to a file of output.
pub(super) fn path(output: &Path) -> PathBuf {
    output.with_added_extension("times")
}

/// Tells a file of output from those that had its name before. The number of an inode alone is used again.
pub(super) fn identity(output: &Metadata) -> u64 {
    let born = output.created().ok().and_then(|born| born.duration_since(UNIX_EPOCH).ok());
    output.ino().rotate_right(20) ^ born.map_or(0, |born| born.as_nanos() as u64)
}

pub(super) struct Times(File);

impl Times {
    /// Opens the times of an output for writing, and drops those of another.
    pub(super) fn create(output: &Path, identity: u64) -> io::Result<Self> {
        let times = Self(OpenOptions::new().create(true).read(true).append(true).mode(0o600).open(path(output))?);
        if !times.belongs_to(identity) {
            times.0.set_len(0)?;
            (&times.0).write_all(&u128::from(identity).to_be_bytes())?;
        }
        Ok(times)
    }

    /// Opens them for reading, if the output has any.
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

    pub(super) fn note(&self, written: Range<u64>, time: WallTime) -> io::Result<()> {
        let entry = u128::from(written.start) << 96 | u128::from(written.end) << 64 | u128::from(time.0);
        // A full disk may have taken a part of the last one.
        let length = self.bytes();
        if !length.is_multiple_of(ENTRY_BYTES) {
            self.0.set_len(length - length % ENTRY_BYTES)?;
        }
        (&self.0).write_all(&entry.to_be_bytes())
    }

    /// The time at which each of these positions was written. They ascend.
    pub(super) fn of(&self, positions: &[u64]) -> Vec<Option<WallTime>> {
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

    /// The index of the first entry that starts after a position.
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
