//! Keeps a member running on a full disk. The member acknowledges nothing until its writes are durable, so to the rest
//! of the group it looks like a member with a very slow disk.

use postroad_store::StoreError;

use super::Consensus;

#[doc(hidden)]
impl Consensus {
    /// Makes writes wait for free space instead of stopping the member. The caller must then call
    /// [`Consensus::retry_writes`] periodically.
    pub fn wait_while_disk_is_full(&self) {
        self.0.log.store.wait_while_full();
        self.0.state_machine.store().wait_while_full();
    }

    /// Retries the writes that are waiting for free space, without blocking.
    pub fn retry_writes(&self) {
        self.0.log.store.retry();
        self.0.state_machine.store().retry();
    }

    /// Returns the disk's error while a write is waiting for free space.
    #[must_use]
    pub fn full_disk(&self) -> Option<StoreError> {
        self.0.log.store.full_disk().or_else(|| self.0.state_machine.store().full_disk())
    }

    /// The sequence number of the oldest write to the log that is not durable yet.
    #[must_use]
    pub fn oldest_pending_write(&self) -> Option<u64> {
        self.0.log.store.oldest_pending_write()
    }
}
