//! The disk port: the traits through which a node opens, reads and writes its files.

use std::{fmt, io, sync::Arc};

/// A file in a node's data directory. The methods are blocking. Production calls them from a writer thread, and the
/// simulation calls them inline.
#[expect(clippy::len_without_is_empty, reason = "a length that can fail answers more than a question that can fail")]
pub trait DiskFile: Send + Sync + fmt::Debug + 'static {
    /// The length of the file in bytes.
    fn len(&self) -> io::Result<u64>;
    /// Fills `out` with the bytes at `offset`. Reading past the end is an error.
    fn read(&self, offset: u64, out: &mut [u8]) -> io::Result<()>;
    /// Writes `data` at `offset`. The data is not durable until [`DiskFile::sync`] has returned.
    fn write(&self, offset: u64, data: &[u8]) -> io::Result<()>;
    /// Truncates the file, or extends it with zeros.
    fn set_len(&self, len: u64) -> io::Result<()>;
    /// Returns once all earlier writes are on stable storage.
    fn sync(&self) -> io::Result<()>;
    /// Lets a simulated disk be slow without a writer thread. Returns true if the disk will call `commit` later.
    #[doc(hidden)]
    fn defer_commit(&self, _commit: Box<dyn FnOnce() + Send>) -> bool {
        false
    }
}

/// The data directory of one node. The real implementation holds a lock for its whole lifetime, so a second process
/// that uses the same directory is rejected before it opens any file.
pub trait Disk: Send + Sync + fmt::Debug + 'static {
    /// Opens the file `name`, creating an empty one (mode 0600) if there is none.
    fn open(&self, name: &str) -> io::Result<Arc<dyn DiskFile>>;
}
