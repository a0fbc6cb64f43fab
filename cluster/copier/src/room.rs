//! Checks free disk space, and keeps part of each disk in reserve for other programs.

use std::collections::BTreeMap;

use crate::{
    error::Error,
    files::{Place, Root, Space},
    limits::{RESERVE_BYTES_MAX, RESERVE_DIVISOR, SPACE_CHECK_BYTES},
    work::Disk,
};

fn space(disk: &Disk, root: Root) -> Result<Space, Error> {
    disk.at("measure", Place { root, path: b"" }, |files| files.space(root))
}

fn reserve(space: Space) -> u64 {
    (space.total / RESERVE_DIVISOR).min(RESERVE_BYTES_MAX)
}

fn usable(space: Space) -> u64 {
    space.free.saturating_sub(reserve(space))
}

/// How much has to be freed before `bytes` may be written to a root. The disk may already be using its reserve.
pub(crate) fn shortfall(disk: &Disk, root: Root, bytes: u64) -> Result<u64, Error> {
    space(disk, root).map(|space| missing(space, bytes))
}

fn missing(space: Space, bytes: u64) -> u64 {
    bytes.saturating_add(reserve(space)).saturating_sub(space.free)
}

/// The number of bytes that may be written to a root.
pub(crate) fn available(disk: &Disk, root: Root) -> Result<u64, Error> {
    space(disk, root).map(usable)
}

/// Whether overwriting a file in this root needs as much disk space as writing a new file.
pub(crate) fn copies_on_write(disk: &Disk, root: usize) -> Result<bool, Error> {
    Ok(space(disk, Root::Data(root))?.copies_on_write)
}

fn no_space_error(disk: &Disk, root: Root, needed: u64, space: Space) -> Error {
    Error::NoRoom(format!(
        "the copy needs {} MiB more on the disk of {}, which has {} MiB free above its reserve",
        missing(space, needed).div_ceil(1 << 20),
        disk.name(Place { root, path: b"" }),
        usable(space) >> 20
    ))
}

/// Checks that all needs fit together, because roots may share a disk.
pub(crate) fn check(disk: &Disk, needs: impl IntoIterator<Item = (Root, u64)>) -> Result<(), Error> {
    let mut by_device = BTreeMap::<u64, u64>::new();
    for (root, bytes) in needs.into_iter().filter(|(_, bytes)| *bytes > 0) {
        let space = space(disk, root)?;
        let sum = by_device.entry(space.device).or_default();
        *sum = sum.saturating_add(bytes);
        if *sum > usable(space) {
            return Err(no_space_error(disk, root, *sum, space));
        }
    }
    Ok(())
}

/// The number of bytes needed in each root.
pub(crate) type Needs = Vec<(Root, u64)>;

/// Splits `needs` into those on the same disk as the copier's directory and those on other disks.
pub(crate) fn split_by_own_disk(disk: &Disk, needs: &[(Root, u64)]) -> Result<(Needs, Needs), Error> {
    let own_device = space(disk, Root::Own)?.device;
    let mut on_own = Vec::new();
    let mut elsewhere = Vec::new();
    for &(root, bytes) in needs {
        if space(disk, root)?.device == own_device {
            on_own.push((root, bytes));
        } else {
            elsewhere.push((root, bytes));
        }
    }
    Ok((on_own, elsewhere))
}

/// Tracks how much may be written before the free space has to be checked again.
#[derive(Default)]
pub(crate) struct SpaceBudget {
    device: BTreeMap<Root, u64>,
    allowed: BTreeMap<u64, u64>,
}

impl SpaceBudget {
    pub(crate) fn take(&mut self, disk: &Disk, root: Root, bytes: u64) -> Result<(), Error> {
        if let Some(allowed) = self.device.get(&root).and_then(|device| self.allowed.get_mut(device))
            && *allowed >= bytes
        {
            *allowed -= bytes;
            return Ok(());
        }
        let space = space(disk, root)?;
        let rest = usable(space).checked_sub(bytes).ok_or_else(|| no_space_error(disk, root, bytes, space))?;
        self.device.insert(root, space.device);
        self.allowed.insert(space.device, rest.min(SPACE_CHECK_BYTES));
        Ok(())
    }
}
