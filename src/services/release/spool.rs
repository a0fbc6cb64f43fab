//! Stores release archives as they are transferred. A file gets its final name only after its hash is verified, so a
//! transfer can be interrupted at any byte and resumed.

use std::{
    collections::BTreeSet,
    fs::{self, File, OpenOptions},
    io::{self, Read as _, Seek as _, SeekFrom, Write as _},
    os::unix::fs::OpenOptionsExt as _,
    path::PathBuf,
    time::{Duration, SystemTime},
};

use postroad_actors::ports::release::Held;
use postroad_cluster::{
    archive::{Digest, damaged},
    limits::{ARCHIVE_BYTES_MAX, ARCHIVES_KEPT_MAX},
    refusal::Refusal,
};
use postroad_core::collect::StableSort;

use super::{
    archive,
    directory::{self, COMPLETE, Directory, PARTIAL},
};

/// How long to keep an archive that no update refers to. An archive is uploaded before its update is created.
const UNUSED_KEPT: Duration = Duration::from_hours(1);

pub(super) fn held(directory: &Directory, id: Digest) -> Held {
    let size = |ending| fs::metadata(directory.path(id, ending)).map(|found| found.len());
    // Check the partial file first, because a concurrent write of the last chunk renames it.
    let partial = size(PARTIAL).unwrap_or(0);
    size(COMPLETE).map_or(Held { bytes: partial, is_whole: false }, |bytes| Held { bytes, is_whole: true })
}

pub(super) fn read(directory: &Directory, id: Digest, offset: u64, length: u64) -> io::Result<Vec<u8>> {
    let mut file = File::open(directory.path(id, COMPLETE))?;
    let mut bytes = Vec::new();
    file.seek(SeekFrom::Start(offset))?;
    file.take(length).read_to_end(&mut bytes)?;
    Ok(bytes)
}

/// See [`postroad_actors::ports::release::ReleaseStore::append`]. Calls must not overlap.
pub(super) fn append(
    directory: &Directory,
    id: Digest,
    total: u64,
    offset: u64,
    bytes: &[u8],
) -> Result<Held, Refusal> {
    if !(1..=ARCHIVE_BYTES_MAX).contains(&total) {
        return Err(damaged(&format!("it is empty or larger than {} MiB", ARCHIVE_BYTES_MAX >> 20)));
    }
    let before = held(directory, id);
    if before.is_whole || before.bytes != offset {
        return Ok(before);
    }
    let failed = |error: io::Error| directory.failed(&error);
    directory.create().map_err(failed)?;
    if offset == 0 {
        evict_unused(directory).map_err(failed)?;
    }
    let appended =
        directory.check_space(total.saturating_sub(offset)).and_then(|()| write(directory, id, total, bytes));
    if appended.is_err() {
        // The partial file is corrupt, or uses disk space that the node needs.
        directory::removed(fs::remove_file(directory.path(id, PARTIAL))).map_err(failed)?;
    }
    appended
}

fn write(directory: &Directory, id: Digest, total: u64, bytes: &[u8]) -> Result<Held, Refusal> {
    let path = directory.path(id, PARTIAL);
    let failed = |error: io::Error| directory.failed(&error);
    let mut file = OpenOptions::new().read(true).append(true).create(true).mode(0o600).open(&path).map_err(failed)?;
    let size = file.write_all(bytes).and_then(|()| file.metadata()).map_err(failed)?.len();
    if size < total {
        return Ok(Held { bytes: size, is_whole: false });
    }
    if file.rewind().and_then(|()| archive::digest(&file)).map_err(failed)? != (id, total) {
        return Err(damaged("the received data does not match its hash"));
    }
    let full = directory.path(id, COMPLETE);
    file.sync_all()
        .and_then(|()| fs::rename(path, &full))
        .and_then(|()| directory::sync_parent(&full))
        .map_err(failed)?;
    Ok(Held { bytes: total, is_whole: true })
}

/// Lists all complete and partial archives with their modification times, oldest first.
fn by_age(directory: &Directory) -> io::Result<Vec<(SystemTime, Digest, PathBuf)>> {
    let mut all = Vec::new();
    for ending in [PARTIAL, COMPLETE] {
        for id in directory.list(ending)? {
            let path = directory.path(id, ending);
            all.push((fs::metadata(&path)?.modified()?, id, path));
        }
    }
    all.stable_sort();
    Ok(all)
}

fn evict_unused(directory: &Directory) -> io::Result<()> {
    let all = by_age(directory)?;
    let too_many = (all.len() + 1).saturating_sub(ARCHIVES_KEPT_MAX);
    all.into_iter().take(too_many).try_for_each(|(_, _, path)| fs::remove_file(path))
}

pub(super) fn retain(directory: &Directory, ids: &BTreeSet<Digest>) -> io::Result<()> {
    let is_old = |written: &SystemTime| written.elapsed().is_ok_and(|age| age > UNUSED_KEPT);
    let mut unused = by_age(directory)?.into_iter().filter(|(written, id, _)| is_old(written) && !ids.contains(id));
    unused.try_for_each(|(_, _, path)| fs::remove_file(path))
}
