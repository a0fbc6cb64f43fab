//! Implements the copier's `File` trait for an open regular file.

use std::{
    fs, io,
    os::{fd::AsRawFd as _, unix::fs::FileExt as _},
};

use postroad_copier::files::{About, File};
use rustix::{
    fs::{FallocateFlags, SeekFrom, fallocate, fstatfs, seek},
    io::Errno,
};

use super::metadata::{about, stat};

/// A hole smaller than a page frees no disk space.
const PAGE: u64 = 4096;

/// The file system type that `statfs` reports for ZFS.
const ZFS_MAGIC: u32 = 0x2FC1_2FC1;

pub(super) struct OpenFile(pub(super) fs::File);

impl File for OpenFile {
    fn about(&self) -> io::Result<About> {
        Ok(about(&stat(&self.0, c"")?))
    }

    fn read_at(&self, offset: u64, buffer: &mut [u8]) -> io::Result<usize> {
        let mut filled = 0;
        while filled < buffer.len() {
            match self.0.read_at(&mut buffer[filled..], offset + filled as u64) {
                Ok(0) => break,
                Ok(read) => filled += read,
                Err(error) if error.kind() == io::ErrorKind::Interrupted => {}
                Err(error) => return Err(error),
            }
        }
        Ok(filled)
    }

    fn next_data(&self, offset: u64) -> io::Result<Option<u64>> {
        let found = match seek(&self.0, SeekFrom::Data(offset)) {
            Err(Errno::NXIO) => None,
            found => Some(found?),
        };
        // Some releases of ZFS report a hole where data was just written. A backup may be downloaded to such a disk.
        if found != Some(offset) && fstatfs(&self.0)?.f_type as u32 == ZFS_MAGIC {
            return Ok(Some(offset));
        }
        Ok(found)
    }

    fn write_at(&self, offset: u64, bytes: &[u8]) -> io::Result<()> {
        self.0.write_all_at(bytes, offset)
    }

    fn punch_hole(&self, offset: u64, length: u64) -> io::Result<()> {
        if length >= PAGE {
            match fallocate(&self.0, FallocateFlags::PUNCH_HOLE | FallocateFlags::KEEP_SIZE, offset, length) {
                Err(Errno::OPNOTSUPP) => {}
                punched => return Ok(punched?),
            }
        }
        let end = offset.saturating_add(length).min(self.0.metadata()?.len());
        let zeros = [0; PAGE as usize];
        (offset..end).step_by(zeros.len()).try_for_each(|at| self.write_at(at, &zeros[..PAGE.min(end - at) as usize]))
    }

    fn allocate(&self, offset: u64, length: u64) -> io::Result<()> {
        match fallocate(&self.0, FallocateFlags::empty(), offset, length) {
            // Files without extents, as on ext2 and ext3, are allocated only when they are written.
            Err(Errno::OPNOTSUPP) => Ok(()),
            allocated => Ok(allocated?),
        }
    }

    fn set_size(&self, size: u64) -> io::Result<()> {
        self.0.set_len(size)
    }

    #[allow(unsafe_code, reason = "no safe wrapper knows sync_file_range")]
    fn begin_write_back(&self) {
        // Without a flag that waits, the call leaves the disk's errors for the next sync to report.
        // SAFETY: the call takes no pointer and changes no memory, and `self` keeps the descriptor open.
        unsafe { libc::sync_file_range(self.0.as_raw_fd(), 0, 0, libc::SYNC_FILE_RANGE_WRITE) };
    }

    fn sync_data(&self) -> io::Result<()> {
        self.0.sync_data()
    }
}
